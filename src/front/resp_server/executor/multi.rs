//! `WATCH`, and the commands between `MULTI` and `EXEC`. Those on keys take effect together, or not at all.

use std::collections::{HashSet, VecDeque};
use std::hash::BuildHasher;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::resp_server::Shared;
use crate::resp_server::buffers::output::Closed;
use crate::resp_server::executor::Executor;
use crate::resp_server::executor::barriers::message_of;
use crate::resp_server::executor::transaction::NotExecuted;
use crate::resp_server::replies;
use crate::resp_server::replies::replier::Replier;
use crate::resp_server::replies::retry::Retry;
use crate::resp_server::state::scripts::NotRun;
use crate::resp_server::state::session::{Next, Queue, Session};
use quorate_command::{
    ClientCommand, Command, CommandError, Commands, Keys, KeysQuery, MultiKeyCommand, Reply,
    RingCommand, SessionCommand, TrackingCommand,
};
use quorate_core::model::Database;
use quorate_core::resp::{Received, RequestQueue};
use quorate_node::transactions::{KEYS_MAX, TransactionSize, WatchedKey};

/// What the commands on keys of a `MULTI` amount to.
#[derive(Debug, Default)]
struct Extent {
    size: TransactionSize,
    /// How often the commands name a key, or a whole database. `mergeable_uses` counts only the mergeable keys.
    uses: usize,
    mergeable_uses: usize,
    /// How many requests there are up to the last one that writes. An estimate after that, such as a count of all keys, runs
    /// after the transaction. So it need not use each key.
    writes_end: usize,
    /// Whether the transaction has a `PUBLISH`. `may_lock` says whether its only key could be locked to order the
    /// messages.
    has_messages: bool,
    may_lock: bool,
}

/// How a queued request gets its reply.
enum Place {
    /// The request runs by itself, after the transaction.
    Apart,
    /// The request was executed in the transaction.
    Together,
    NotRun(Box<NotRun>),
}

/// Remembers the versions of keys, so that a transaction fails if they change.
pub(super) async fn watch(
    keys: Keys<'_>,
    session: &mut Session,
    shared: &Shared,
    mut out: Replier<'_>,
) -> bool {
    if keys.len() > KEYS_MAX {
        session.fail_watch();
        return out.error(TOO_MANY_WATCHED);
    }
    let database = session.database();
    let keys = Vec::from_iter(
        keys.iter()
            .map(|key| Bytes::copy_from_slice(&database.key(key))),
    );
    let error = match shared.gateway.followers.watch(keys).await {
        Ok(watched) => {
            if watched.into_iter().all(|key| session.watch(key)) {
                return out.simple("OK");
            }
            TOO_MANY_WATCHED.to_owned()
        }
        Err(error) => out.retry.error(error),
    };
    session.fail_watch();
    out.error(&error)
}

impl Executor<'_> {
    /// Runs the commands of a `MULTI`, to their end even if the client leaves.
    ///
    /// The queue holds arguments and not commands, which take far more memory: millions may be queued.
    pub(crate) fn run_transaction<'f>(&'f mut self, queued: &'f Queue) -> BoxFuture<'f, Next> {
        match self.session.take_watched() {
            Some(watched) => Box::pin(self.run_watched(queued, watched)),
            None => Box::pin(async {
                self.flush().await;
                self.replier().send(&Reply::NoArray).await;
                Next::Go
            }),
        }
    }

    async fn run_watched(&mut self, queued: &Queue, watched: Vec<WatchedKey>) -> Next {
        if watched.is_empty() && Box::pin(self.plan_transaction(queued)).await {
            return Next::Go;
        }
        self.flush().await;
        // A client would repeat it without its `WATCH`.
        let retry = Retry(self.config.tryagain && watched.is_empty());
        self.is_ordered = true;
        let mut next = Next::Go;
        match self.execute_queued(queued, watched).await {
            Ok((places, replies)) => {
                self.reply().array(queued.requests.len());
                next = self.reply_to_queued(queued, places, replies.into()).await;
                self.flush().await;
            }
            Err(why) => _ = self.replier().send(&why.into_reply(retry)).await,
        }
        self.output.release();
        self.is_ordered = false;
        next
    }

    /// Executes the commands that belong together. Returns the places of the first requests, and the replies of those commands.
    async fn execute_queued(
        &mut self,
        queued: &Queue,
        watched: Vec<WatchedKey>,
    ) -> Result<(Vec<Place>, Vec<Reply>), NotExecuted> {
        let extent = self.measure(&queued.requests).await;
        let is_watched = !watched.is_empty();
        if !is_watched && !extent.needs_transaction() {
            return Ok(Default::default());
        }
        let transactions = self.shared.coordinator.transactions();
        transactions
            .check_size(extent.size)
            .map_err(NotExecuted::Unfit)?;
        let (places, commands) = self.gather(queued, extent.writes_end).await;
        match self.read_or_transact(commands, watched).await {
            Err(NotExecuted::Refused(error)) if places.len() == 1 && !is_watched => {
                Ok((places, vec![error]))
            }
            replies => Ok((places, replies?)),
        }
    }

    /// Whether this node has ended the connection, by `CLIENT KILL` or a shutdown. Only that stops the commands of a `MULTI`
    /// that run by themselves.
    pub(crate) const fn is_stopping(&self) -> bool {
        matches!(
            self.output.closed(),
            Some(Closed::Killed | Closed::Draining)
        )
    }

    /// Measures the queued commands. Takes time linear in the queue, and memory linear in the limit for keys.
    async fn measure(&mut self, queue: &RequestQueue) -> Extent {
        let keys_max = self.shared.coordinator.transactions().keys_max();
        let mut extent = Extent::default();
        let mut hashes = HashSet::new();
        // The estimates since the last write.
        let mut estimates = 0;
        let mut reader = queue.reader();
        while let Some(Received { args, bytes }) = reader.read() {
            let mut is_write = false;
            match Command::parse(args) {
                Ok(Command::Data(_, command)) => {
                    extent.may_lock = extent.size.commands == 0
                        && command.keys().next().is_some_and(|key| self.may_lock(key));
                    let mut uses = 0;
                    for key in command.keys().take(keys_max + 1) {
                        uses += 1;
                        extent.mergeable_uses += usize::from(self.is_mergeable(key));
                        if hashes.len() <= keys_max {
                            hashes.insert(hashes.hasher().hash_one(key));
                        }
                    }
                    extent.add(1, uses);
                    extent.size.keys = extent.size.keys.max(uses).max(hashes.len());
                    extent.size.bytes += bytes;
                    is_write = !command.is_read();
                }
                Ok(Command::Ring(_, RingCommand::Publish { .. })) => extent.has_messages = true,
                Ok(Command::Ring(_, command)) if is_estimate(&command) => estimates += 1,
                Ok(Command::Ring(
                    _,
                    command @ (RingCommand::Keys(_) | RingCommand::Flush { .. }),
                )) => {
                    extent.add(1, 1);
                    is_write = matches!(command, RingCommand::Flush { .. });
                }
                Ok(_) | Err(_) => {}
            }
            if is_write {
                extent.writes_end = queue.len() - reader.remaining();
                extent.add(estimates, std::mem::take(&mut estimates));
            }
            self.pause_after(bytes).await;
        }
        extent
    }

    /// The place of each request, and the commands that are executed together.
    async fn gather(&mut self, queue: &Queue, writes_end: usize) -> (Vec<Place>, Commands) {
        let mut places = Vec::with_capacity(queue.requests.len());
        let mut commands = Vec::new();
        let mut database = self.session.database();
        // A message must not overtake a subscription of its own client.
        let mut takes_messages = true;
        let mut reader = queue.requests.reader();
        while let Some(Received { args, bytes }) = reader.read() {
            let mut together = None;
            match queue.parse(args) {
                Ok(Command::Data(kind, command)) => {
                    self.track(database, kind, &command);
                    together = Some(match command.multi_key() {
                        Some(multi_key) => self.prepare(multi_key).await,
                        None => Err(NotRun::Unknown),
                    });
                }
                Ok(Command::Session(_, SessionCommand::Select(number))) => {
                    // An index out of range is an error and selects nothing.
                    database = Database::try_from(number).unwrap_or(database);
                }
                Ok(Command::Session(
                    _,
                    SessionCommand::Client(ClientCommand::Tracking(TrackingCommand::Caching(
                        Some(true),
                    ))),
                )) => self.opt_in_early(),
                Ok(Command::Session(
                    _,
                    SessionCommand::Subscribe(..) | SessionCommand::Unsubscribe(..),
                )) => takes_messages = false,
                Ok(ref command)
                    if takes_messages && let Some(message) = message_of(command, usize::MAX) =>
                {
                    together = Some(Ok(MultiKeyCommand::of_message(message)));
                }
                Ok(Command::Ring(_, command))
                    if places.len() < writes_end || !is_estimate(&command) =>
                {
                    self.written.has_more |= matches!(command, RingCommand::Flush { .. });
                    together = MultiKeyCommand::of_keyspace(&command).map(Ok);
                }
                Ok(_) | Err(_) => {}
            }
            places.push(match together {
                None => Place::Apart,
                Some(Err(why)) => Place::NotRun(Box::new(why)),
                Some(Ok(multi_key)) => {
                    commands.push((database, multi_key));
                    Place::Together
                }
            });
            self.pause_after(bytes).await;
        }
        (places, commands)
    }

    /// Replies to the queued requests. Those that have no result yet run now.
    async fn reply_to_queued(
        &mut self,
        queue: &Queue,
        places: Vec<Place>,
        mut replies: VecDeque<Reply>,
    ) -> Next {
        let mut next = Next::Go;
        let mut places = places.into_iter();
        let mut reader = queue.requests.reader();
        while let Some(Received { args, bytes }) = reader.read() {
            self.begin_again();
            let command = queue.parse(args);
            self.meter_queued(&command, Received { args, bytes });
            let result = match places.next() {
                Some(Place::Together) => replies.pop_front().or(Some(Reply::Nil)),
                Some(Place::NotRun(why)) => Some((*why).into()),
                Some(Place::Apart) | None => None,
            };
            match (command, result) {
                (Err(CommandError::Denied(denial)), _) => {
                    self.note_denial(&denial);
                    self.refuse(format!("NOPERM ACLs rules changed since MULTI: {denial}"))
                        .await;
                }
                (Err(error), _) => self.refuse(error.to_string()).await,
                (Ok(command), Some(reply)) => {
                    let kind = command.kind();
                    self.flush().await;
                    let is_ok = !matches!(reply, Reply::Error(_));
                    self.shared.stats.count(kind, is_ok);
                    replies::send(&reply, &mut self.output, self.session.protocol()).await;
                }
                (Ok(command), None) if self.output.closed().is_some() && !has_effect(&command) => {}
                (Ok(command), None) => next = next.max(self.run(command, bytes).await),
            }
            self.pause_after(bytes).await;
            if self.is_stopping() {
                break;
            }
        }
        next
    }

    /// Executes commands together: on this node's cached values if that is possible.
    async fn read_or_transact(
        &mut self,
        commands: Commands,
        watched: Vec<WatchedKey>,
    ) -> Result<Vec<Reply>, NotExecuted> {
        let multi_keys = Vec::from_iter(
            commands
                .iter()
                .map(|(database, multi_key)| (*database, multi_key)),
        );
        if !multi_keys.is_empty()
            && watched.is_empty()
            && self.has_leases_for(&multi_keys).await
            && let Some(replies) = self.read_leased(commands.clone()).await
        {
            return Ok(replies);
        }
        self.transact(commands, watched).await
    }
}

impl Extent {
    const fn add(&mut self, commands: usize, uses: usize) {
        self.size.commands += commands;
        self.uses += uses;
    }

    /// Whether the commands need a transaction. One command on one key is atomic anyway. Mergeable values have no order that a
    /// transaction could keep, so it refuses them, unless it only reads them or has nothing but one such key.
    const fn needs_transaction(&self) -> bool {
        let is_merging = self.uses > 0 && self.mergeable_uses == self.uses;
        (self.size.commands > 1 || self.uses > 1 || (self.has_messages && self.may_lock))
            && !(is_merging && (self.size.keys == 1 || self.writes_end == 0))
    }
}

/// Whether a command counts or samples the keys of a database, which shows no single moment outside of a transaction either.
const fn is_estimate(command: &RingCommand<'_>) -> bool {
    matches!(
        command,
        RingCommand::DatabaseSize | RingCommand::Keys(KeysQuery::Scan { .. } | KeysQuery::Random)
    )
}

/// Whether a command matters although nobody receives its reply.
const fn has_effect(command: &Command<'_>) -> bool {
    command.may_write() || matches!(command, Command::Session(_, SessionCommand::Select(_)))
}

const TOO_MANY_WATCHED: &str = "ERR too many keys are watched";
