//! Commands on several keys together, and transactions: the commands between `MULTI` and `EXEC`.

use std::collections::{HashSet, VecDeque};
use std::hash::BuildHasher;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tracing::warn;

use crate::resp_server::Shared;
use crate::resp_server::buffers::output::{BYTES_PER_COMMAND, Closed};
use crate::resp_server::executor::Executor;
use crate::resp_server::executor::barriers::message_of;
use crate::resp_server::replies;
use crate::resp_server::replies::replier::Replier;
use crate::resp_server::replies::retry::{Retry, has_no_effect};
use crate::resp_server::state::levels::level_of;
use crate::resp_server::state::scripts::NotRun;
use crate::resp_server::state::session::{Next, Queue, Session};
use quorate_command::{
    ClientCommand, Command, CommandError, CommandKind, Commands, DataCommand, Keys,
    MultiKeyCommand, OUT_OF_MEMORY, Reply, RingCommand, SessionCommand, TrackingCommand,
};
use quorate_core::model::{Database, Level, WriteRole};
use quorate_core::resp::{QueueReader, Received, RequestQueue};
use quorate_net::LARGE_BYTES;
use quorate_node::consensus::UpdateError;
use quorate_node::coordinator::{RequestError, Together, error_text};
use quorate_node::transactions::{KEYS_MAX, WatchedKey};

/// How the commands on keys of a `MULTI` are executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Grouping {
    Whole,
    /// In parts that are each atomic, because the whole exceeds a limit.
    Parts,
    /// Like commands outside of a transaction, but each waits for the one before it.
    Single,
}

/// What the commands on keys of a `MULTI` amount to.
#[derive(Debug, Default)]
struct Extent {
    commands: usize,
    /// How often the commands name a key. `mergeable_uses` counts only the mergeable keys.
    uses: usize,
    mergeable_uses: usize,
    bytes: usize,
    has_writes: bool,
    /// How many commands take entries out of collections, and how many add data.
    takers: usize,
    producers: usize,
    /// Whether the transaction has a `PUBLISH`. `may_lock` says whether its only key could be locked to order the
    /// messages.
    has_messages: bool,
    may_lock: bool,
    /// Describes the limit that the commands exceed, if any.
    excess: Option<String>,
}

/// Queued requests whose commands on keys are executed together, before the others.
#[derive(Default)]
struct Part {
    requests: usize,
    /// For each command on keys, why it is not executed, if so.
    refused: VecDeque<Option<String>>,
    /// The replies to the commands that were executed together. `None`: the commands run one by one instead.
    replies: Option<VecDeque<Reply>>,
    /// How many of the part's first `PUBLISH` commands are executed together with its commands on keys.
    messages: usize,
}

/// Why commands have no replies.
enum NotExecuted {
    /// A watched key has changed.
    Changed,
    /// The commands cannot run atomically. Holds the error reply.
    Unfit(String),
    /// One of the commands exceeds a limit, as it would by itself.
    Refused(Reply),
    Failed(RequestError),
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
    /// Runs a command on several keys.
    pub(crate) async fn run_multi_key(&mut self, kind: CommandKind, multi_key: MultiKeyCommand) {
        let multi_key = match self.prepare(multi_key).await {
            Ok(multi_key) => multi_key,
            Err(error) => {
                self.shared.stats.count(kind, false);
                return self.refuse(error.to_string()).await;
            }
        };
        self.run_prepared(kind, multi_key).await;
    }

    /// Makes a command ready to run: a script needs its source, and `SORT` the rule of cluster mode.
    pub(super) async fn prepare(
        &self,
        mut multi_key: MultiKeyCommand,
    ) -> Result<MultiKeyCommand, NotRun> {
        if self.config.topology.is_cluster {
            multi_key.keep_to_slot();
        }
        let Shared { scripts, env, .. } = self.shared;
        scripts.prepare(multi_key, &env.tasks).await
    }

    /// Runs a command on several keys whose script, if it has one, is known by its source.
    pub(super) async fn run_prepared(&mut self, kind: CommandKind, multi_key: MultiKeyCommand) {
        if multi_key.seems_to_read() && Box::pin(self.run_leased(kind, &multi_key)).await {
            return;
        }
        if self.may_plan(&multi_key) {
            self.plan.push_multi_key(kind, multi_key);
            return self.flush_if_full().await;
        }
        let reply = self.transact_one(multi_key).await;
        self.send_result(kind, None, reply).await;
    }

    /// Whether a command is an `MGET` or `MSET` of several keys, of which one has the level `linearizable`, or an `MSET`
    /// that a full home might refuse half of.
    pub(crate) fn must_be_atomic(&self, command: &DataCommand<'_>, bytes: usize) -> bool {
        let is_linearizable = |key| {
            let levels = self.session.levels().of(key, &self.config.levels);
            level_of(command, levels) == Level::Linearizable
        };
        let keys = || command.keys().take(KEYS_MAX);
        matches!(command, DataCommand::MGet { .. } | DataCommand::MSet { .. })
            && !self.is_ordered
            && keys().nth(1).is_some()
            && (keys().any(is_linearizable)
                || !(command.is_read() || self.shared.coordinator.node().all_take(bytes)))
            && !keys().any(|key| self.is_mergeable(key))
    }

    /// Runs an `MGET` or `MSET` as a transaction. Returns `false` if it is too large for that, and has not run.
    pub(crate) async fn run_atomically(
        &mut self,
        kind: CommandKind,
        command: &DataCommand<'_>,
    ) -> bool {
        let copy = if let DataCommand::MGet { keys } = *command {
            (keys.len() <= KEYS_MAX).then_some(DataCommand::MGet { keys })
        } else if let DataCommand::MSet { pairs } = *command {
            (pairs.len() <= KEYS_MAX).then_some(DataCommand::MSet { pairs })
        } else {
            None
        };
        let reply = match copy.and_then(DataCommand::multi_key) {
            Some(multi_key) => self.transact_one(multi_key).await,
            None => Err(NotExecuted::Unfit(format!(
                "it has more than {KEYS_MAX} keys"
            ))),
        };
        if let Err(NotExecuted::Unfit(why)) = &reply {
            self.output.release();
            self.note_not_atomic(why);
            return false;
        }
        self.send_result(kind, Some(Level::Linearizable), reply)
            .await;
        true
    }

    /// Runs a write as a transaction, which knows the version that it has made. Returns `false` if it has not run.
    pub(crate) async fn run_own_write(
        &mut self,
        kind: CommandKind,
        command: DataCommand<'_>,
    ) -> bool {
        let Some(multi_key) = command.multi_key() else {
            return false;
        };
        match self.transact_one(multi_key).await {
            Err(NotExecuted::Failed(error)) if has_no_effect(error) => {}
            Err(NotExecuted::Unfit(_)) => {}
            reply => {
                self.send_result(kind, None, reply).await;
                return true;
            }
        }
        self.output.release();
        false
    }

    async fn transact_one(&mut self, multi_key: MultiKeyCommand) -> Result<Reply, NotExecuted> {
        self.flush().await;
        let commands = vec![(self.session.database(), multi_key)];
        let mut replies = self.transact(commands, Vec::new()).await?;
        Ok(replies.pop().unwrap_or(Reply::Nil))
    }

    async fn send_result(
        &mut self,
        kind: CommandKind,
        level: Option<Level>,
        reply: Result<Reply, NotExecuted>,
    ) {
        let reply = reply.unwrap_or_else(|why| why.into_reply(self.retry()));
        self.shared
            .stats
            .count(kind, !matches!(reply, Reply::Error(_)));
        self.tally.add(kind, level);
        replies::send(&reply, &mut self.output, self.session.protocol()).await;
        self.output.release();
    }

    /// Runs the commands of a `MULTI`, to their end even if the client leaves.
    ///
    /// Those on keys are executed together. A command that is about the whole ring, such as `FLUSHDB`, runs between those
    /// before it and those behind it. The queue holds arguments and not commands, which take far more memory:
    /// millions may be queued.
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

    async fn run_watched(&mut self, queued: &Queue, mut watched: Vec<WatchedKey>) -> Next {
        let queue = &queued.requests;
        if watched.is_empty() && Box::pin(self.plan_transaction(queued)).await {
            return Next::Go;
        }
        self.flush().await;
        // A client would repeat it without its `WATCH`.
        let retry = Retry(self.config.tryagain && watched.is_empty());
        let extent = self.measure(queue).await;
        let may_split = watched.is_empty() && extent.may_split();
        let Some(mut grouping) = self.grouping(&extent, &watched).await else {
            return Next::Go;
        };
        let mut is_first = true;
        let mut next = Next::Go;
        let mut reader = queue.reader();
        self.is_ordered = true;
        while is_first || (reader.remaining() > 0 && !self.is_stopping()) {
            let (mut part, commands) = self.gather(queued, reader.clone(), grouping).await;
            let count = commands.len();
            if count > 0 || grouping == Grouping::Whole {
                part.replies = match self
                    .read_or_transact(commands, std::mem::take(&mut watched))
                    .await
                {
                    Ok(replies) => Some(replies.into()),
                    Err(NotExecuted::Unfit(_) | NotExecuted::Refused(_))
                        if grouping == Grouping::Parts =>
                    {
                        None
                    }
                    Err(NotExecuted::Refused(error)) if queue.len() == 1 && may_split => {
                        Some([error].into())
                    }
                    Err(NotExecuted::Unfit(why)) if may_split => {
                        if is_first && !self.admits_parts(&extent).await {
                            break;
                        }
                        self.note_not_atomic(&why);
                        grouping = Grouping::Parts;
                        continue;
                    }
                    Err(why) if is_first => {
                        self.replier().send(&why.into_reply(retry)).await;
                        break;
                    }
                    // The commands before these have run.
                    Err(why) => Some(vec![why.into_reply(Retry::NEVER); count].into()),
                };
            }
            if std::mem::take(&mut is_first) {
                self.reply().array(queue.len());
            }
            next = next.max(self.reply_to_part(queued, &mut reader, part).await);
            self.flush().await;
        }
        self.output.release();
        self.is_ordered = false;
        next
    }

    /// Whether this node has ended the connection, by `CLIENT KILL` or a shutdown. Only that stops a transaction that runs in
    /// parts.
    pub(crate) const fn is_stopping(&self) -> bool {
        matches!(
            self.output.closed(),
            Some(Closed::Killed | Closed::Draining)
        )
    }

    /// How a transaction begins to run. `None`: it is too large, and has got its error.
    async fn grouping(&mut self, extent: &Extent, watched: &[WatchedKey]) -> Option<Grouping> {
        Some(match &extent.excess {
            Some(why) if watched.is_empty() && !extent.may_move_entries() => {
                self.admits_parts(extent).await.then_some(())?;
                self.note_not_atomic(why);
                Grouping::Parts
            }
            Some(why) => {
                let which = if watched.is_empty() {
                    "that moves entries"
                } else {
                    "after WATCH"
                };
                self.reply().error(&format!(
                    "ERR a transaction {which} is too large: {why}; nothing was changed"
                ));
                return None;
            }
            None if watched.is_empty() && !extent.needs_transaction() => Grouping::Single,
            None => Grouping::Whole,
        })
    }

    /// Whether the members have room for all parts of a transaction, which cannot be undone. If not, it has got its error.
    async fn admits_parts(&mut self, extent: &Extent) -> bool {
        let coordinator = &self.shared.coordinator;
        let is_admitted = extent.producers == 0 || coordinator.admits_spread(extent.bytes).await;
        if !is_admitted {
            self.reply().error(OUT_OF_MEMORY);
        }
        is_admitted
    }

    fn note_not_atomic(&self, why: &str) {
        self.shared.coordinator.transactions().count_not_atomic();
        let client = self.session.client().address();
        warn!(
            client,
            why,
            "a transaction cannot be atomic and runs in parts: other clients may see it half done"
        );
    }

    /// Measures the queued commands. Takes time linear in the queue, and memory linear in the limit for keys.
    async fn measure(&mut self, queue: &RequestQueue) -> Extent {
        // Commands are longer than what they write. If that does not fit, the commit says so.
        let bytes_max = PART_BYTES_MAX.max(2 * self.limits().value_bytes_max);
        let mut extent = Extent::default();
        let mut hashes = HashSet::new();
        let mut reader = queue.reader();
        while let Some(Received { args, bytes }) = reader.read() {
            let mut uses = 0;
            let parsed = Command::parse(args);
            extent.has_messages |=
                matches!(parsed, Ok(Command::Ring(_, RingCommand::Publish { .. })));
            if let Ok(Command::Data(_, command)) = parsed {
                extent.may_lock = extent.commands == 0
                    && command.keys().next().is_some_and(|key| self.may_lock(key));
                for key in command.keys().take(KEYS_MAX + 1) {
                    uses += 1;
                    extent.mergeable_uses += usize::from(self.is_mergeable(key));
                    if extent.excess.is_none() {
                        hashes.insert(hashes.hasher().hash_one(key));
                    }
                }
                extent.commands += 1;
                extent.uses += uses;
                extent.bytes += bytes;
                extent.has_writes |= !command.is_read();
                if !command.is_read() && uses <= PART_USES_MAX && bytes <= PART_BYTES_MAX {
                    let multi_key = command.multi_key();
                    extent.takers += usize::from(
                        multi_key
                            .as_ref()
                            .is_some_and(MultiKeyCommand::takes_entries),
                    );
                    extent.producers +=
                        usize::from(multi_key.is_some_and(|multi_key| {
                            multi_key.role() == Some(WriteRole::Producer)
                        }));
                } else {
                    extent.producers += usize::from(!command.is_read());
                }
            }
            if hashes.len() > KEYS_MAX || uses > KEYS_MAX {
                let why = || format!("it has more than {KEYS_MAX} keys");
                extent.excess.get_or_insert_with(why);
            } else if extent.bytes > bytes_max {
                let why = || format!("its commands have more than {bytes_max} bytes");
                extent.excess.get_or_insert_with(why);
            }
            self.pause_after(bytes).await;
        }
        extent
    }

    /// The next part, and its commands on keys. It ends with a command that is about the whole ring.
    async fn gather(
        &mut self,
        queue: &Queue,
        mut reader: QueueReader<'_>,
        grouping: Grouping,
    ) -> (Part, Commands) {
        let mut part = Part::default();
        let mut commands = Vec::new();
        if grouping == Grouping::Single {
            part.requests = reader.remaining();
            return (part, commands);
        }
        let mut uses = 0;
        let mut all_bytes = 0;
        let mut database = self.session.database();
        // A message must not overtake a subscription of its own client.
        let mut takes_messages = grouping == Grouping::Whole;
        while let Some(Received { args, bytes }) = reader.read() {
            match queue.parse(args) {
                Ok(Command::Data(kind, command)) => {
                    uses += command.keys().take(PART_USES_MAX + 1).count().max(1);
                    all_bytes += bytes;
                    if grouping == Grouping::Parts
                        && (uses > PART_USES_MAX || all_bytes > PART_BYTES_MAX)
                    {
                        // A command that is larger than a part runs by itself.
                        part.requests = part.requests.max(1);
                        break;
                    }
                    self.track(database, kind, &command);
                    let multi_key = match command.multi_key() {
                        Some(multi_key) => self.prepare(multi_key).await,
                        None => Err(NotRun::Unknown),
                    };
                    part.refused
                        .push_back(multi_key.as_ref().err().map(NotRun::to_string));
                    commands.extend(multi_key.map(|multi_key| (database, multi_key)));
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
                    part.messages += 1;
                    part.refused.push_back(None);
                    commands.push((database, MultiKeyCommand::of_message(message)));
                }
                Ok(Command::Ring(_, command)) if is_about_keys(&command) => {
                    part.requests += 1;
                    break;
                }
                Ok(_) | Err(_) => {}
            }
            part.requests += 1;
            self.pause_after(bytes).await;
        }
        (part, commands)
    }

    /// Replies to the requests of a part. Those that have no result yet run now.
    async fn reply_to_part(
        &mut self,
        queue: &Queue,
        reader: &mut QueueReader<'_>,
        mut part: Part,
    ) -> Next {
        let mut next = Next::Go;
        for _ in 0..part.requests {
            let Some(Received { args, bytes }) = reader.read() else {
                break;
            };
            self.begin_again();
            let command = queue.parse(args);
            self.meter_queued(&command, Received { args, bytes });
            match (command, &mut part.replies) {
                (Err(CommandError::Denied(denial)), _) => {
                    self.note_denial(&denial);
                    self.refuse(format!("NOPERM ACLs rules changed since MULTI: {denial}"))
                        .await;
                }
                (Err(error), _) => self.refuse(error.to_string()).await,
                (Ok(command), Some(replies)) if is_executed(&command, &mut part.messages) => {
                    let kind = command.kind();
                    self.flush().await;
                    let reply = match part.refused.pop_front().flatten() {
                        None => replies.pop_front().unwrap_or(Reply::Nil),
                        Some(text) => Reply::Error(text),
                    };
                    let is_ok = !matches!(reply, Reply::Error(_));
                    self.shared.stats.count(kind, is_ok);
                    replies::send(&reply, &mut self.output, self.session.protocol()).await;
                }
                (Ok(command), _) if self.output.closed().is_some() && !has_effect(&command) => {}
                (Ok(command), _) => next = next.max(self.run(command, bytes).await),
            }
            self.pause_after(bytes).await;
            if self.is_stopping() {
                break;
            }
        }
        next
    }

    /// Lets other connections run now and then, also if this one was killed.
    async fn pause_after(&mut self, bytes: usize) {
        self.output.spend(bytes / BYTES_PER_COMMAND);
        self.output.relieve().await;
        if self.output.closed().is_some() {
            tokio::task::consume_budget().await;
        }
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

    /// Executes commands together.
    async fn transact(
        &mut self,
        commands: Commands,
        watched: Vec<WatchedKey>,
    ) -> Result<Vec<Reply>, NotExecuted> {
        if commands.is_empty() && watched.is_empty() {
            return Ok(Vec::new());
        }
        let coordinator = &self.shared.coordinator;
        // The replies may contain the values.
        let mut held = 0;
        let mut seen = HashSet::new();
        for (database, multi_key) in &commands {
            if multi_key.is_blind() {
                continue;
            }
            for key in multi_key.ring_keys(*database) {
                let bytes = coordinator.updater().proposer().held_bytes(&key);
                held += if bytes > 0 && seen.insert(key) {
                    bytes
                } else {
                    0
                };
                self.pause_after(0).await;
            }
        }
        if held >= LARGE_BYTES {
            self.output
                .reserve(held.min(2 * self.config.value_bytes_max))
                .await;
        }
        self.output.await_room().await;
        if self.has_unfollowed() {
            Box::pin(self.follow_planned()).await;
        }
        let together = Together { commands, watched };
        let replied = if self.needs_footprint(&together.commands) {
            Box::pin(self.run_tracked(together)).await
        } else {
            match together.into_update() {
                Ok(request) => coordinator.run_update(request).await,
                Err(together) => coordinator.run_commands(together).await,
            }
        };
        match replied {
            Ok(Reply::Array(replies)) => {
                self.output.hold(replies.iter().map(Reply::memory).sum());
                Ok(replies)
            }
            Ok(error @ Reply::Error(_)) if !error.asks_for_parts() => {
                Err(NotExecuted::Refused(error))
            }
            Ok(Reply::Error(text)) => Err(NotExecuted::Unfit(text)),
            Ok(_) => Err(NotExecuted::Changed),
            Err(
                error @ RequestError::Update(
                    UpdateError::TooManyKeys(_)
                    | UpdateError::TooManyBytes(_)
                    | UpdateError::Mergeable,
                ),
            ) => Err(NotExecuted::Unfit(error_text(error))),
            Err(error) => Err(NotExecuted::Failed(error)),
        }
    }
}

impl Extent {
    /// Whether the commands need a transaction. One command on one key is atomic anyway, and changes of mergeable
    /// values have no order that a transaction could keep.
    const fn needs_transaction(&self) -> bool {
        (self.commands > 1 || self.uses > 1 || (self.has_messages && self.may_lock))
            && (self.uses == 0 || self.mergeable_uses < self.uses)
    }

    /// Whether the transaction may run in parts if it cannot be atomic. A few short commands that write get an error
    /// instead.
    const fn may_split(&self) -> bool {
        let is_short = self.uses <= PART_USES_MAX && self.bytes <= PART_BYTES_MAX;
        (!is_short || !self.has_writes || self.commands == 1) && !self.may_move_entries()
    }

    /// Whether entries could be lost if only a part of the commands ran.
    const fn may_move_entries(&self) -> bool {
        self.takers > 0 && self.producers > 0
    }
}

impl NotExecuted {
    fn into_reply(self, retry: Retry) -> Reply {
        match self {
            Self::Changed => Reply::NoArray,
            Self::Refused(error) => error,
            Self::Unfit(text) => Reply::Error(text),
            Self::Failed(error) => Reply::Error(retry.error(error)),
        }
    }
}

/// Whether a command was executed together with its part. `messages` counts down the part's executed `PUBLISH`
/// commands.
const fn is_executed(command: &Command<'_>, messages: &mut usize) -> bool {
    match command {
        Command::Ring(_, RingCommand::Publish { .. }) if *messages > 0 => {
            *messages -= 1;
            true
        }
        _ => matches!(command, Command::Data(..)),
    }
}

/// Whether a command matters although nobody receives its reply.
const fn has_effect(command: &Command<'_>) -> bool {
    command.may_write() || matches!(command, Command::Session(_, SessionCommand::Select(_)))
}

/// Whether a command on the whole ring reads or changes keys.
const fn is_about_keys(command: &RingCommand<'_>) -> bool {
    match command {
        RingCommand::Keys(_) | RingCommand::DatabaseSize | RingCommand::Flush { .. } => true,
        RingCommand::Export { .. } | RingCommand::Backup { .. } => true,
        RingCommand::Publish { .. } | RingCommand::Channels(_) | RingCommand::TransferFacts => {
            false
        }
    }
}

const TOO_MANY_WATCHED: &str = "ERR too many keys are watched";
/// The limits for each part of a transaction that runs in parts.
const PART_USES_MAX: usize = 256;
const PART_BYTES_MAX: usize = 1024 * 1024;
