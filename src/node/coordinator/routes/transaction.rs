//! The routes `Transaction` and `Publish`: commands on several keys, scripts that turn out to use several, and messages.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::sets::Sets;
use crate::admission::{Admitted, of_updates};
use crate::consensus::UpdateError;
use crate::coordinator::Coordinator;
use crate::coordinator::producers::check_transaction;
use crate::coordinator::request::{Action, Barrier, Outcome, Request, RequestError};
use crate::coordinator::slot::Slot;
use crate::state::pubsub::StreamId;
use crate::transactions::{Messenger, Notes, SLICE_COMMANDS, Transactions, WatchedKey, Work};
use quorate_command::{
    Change, Commands, Host, MultiKeyCommand, Pattern, Reply, RingQuery, Script, ScriptReads,
    Sighting,
};
use quorate_core::model::{Database, Level, Published, lock};
use quorate_core::wire::{MessageId, Refusal};
use quorate_protocol::Route;
use quorate_protocol::runner::{ForwardedTransaction, Served};

/// Runs one transaction after the other. `_admitted` is the turn of scripts that have begun as updates.
pub(in crate::coordinator) async fn run(
    coordinator: &Coordinator,
    slots: &mut [&mut Slot],
    _admitted: Option<Admitted>,
) {
    for slot in slots {
        let replied = if let Action::Barrier(barrier) = &mut slot.request.action
            && let Barrier::Commands(commands) = &mut **barrier
        {
            coordinator.execute(std::mem::take(commands)).await
        } else if let Some(script) = slot.request.action.script().cloned() {
            coordinator
                .run_script(&slot.request, script)
                .await
                .map_err(RequestError::Update)
        } else {
            unreachable!("only commands and scripts become transactions")
        };
        slot.fill(replied.map_or_else(Outcome::Failed, Outcome::Updated));
    }
}

/// Sends messages to the subscribers of all nodes. The outcome of each is the number of its receivers.
pub(in crate::coordinator) async fn publish(coordinator: &Coordinator, slots: &mut [&mut Slot]) {
    let messages = Vec::from_iter(
        slots
            .iter()
            .filter_map(|slot| match slot.request.barrier()? {
                Barrier::Publish(message) => Some(message.clone()),
                Barrier::Commands(_) => None,
            }),
    );
    let received = coordinator.broadcast().deliver(&messages).await;
    for (slot, clients) in slots.iter_mut().zip(received) {
        slot.fill(Outcome::Updated(Reply::integer(clients)));
    }
}

/// Commands that are executed together.
#[derive(Debug)]
pub struct Together {
    /// The commands.
    pub commands: Commands,
    /// The watched keys. If one of them has changed, nothing is executed.
    pub watched: Vec<WatchedKey>,
}

/// What commands have touched. Only the parts that are `Some` are filled in.
#[derive(Debug, Default)]
pub struct Footprint {
    /// What scripts have read.
    pub reads: Option<ScriptReads>,
    /// The keys that were changed, as they were right afterwards. After a fault, some may be missing.
    pub writes: Option<BTreeMap<Bytes, Sighting>>,
}

/// Answers what scripts ask about the whole ring. That is built on the coordinator, so the coordinator knows only this.
pub trait RingQueries: Send + Sync {
    /// The reply to `PUBSUB` or `DBSIZE`.
    fn answer<'a>(
        &'a self,
        coordinator: &'a Coordinator,
        query: &'a RingQuery,
    ) -> BoxFuture<'a, Result<Reply, RequestError>>;

    /// The keys of a database that match a pattern with this text, if one transaction can use all of them.
    fn matching<'a>(
        &self,
        coordinator: &'a Coordinator,
        database: Database,
        text: &'a Bytes,
        pattern: &'a Pattern,
    ) -> BoxFuture<'a, Result<Vec<Bytes>, RequestError>>;
}

impl Together {
    /// Converts a short transaction on one key to an update of that key, which takes fewer messages.
    pub fn into_update(self) -> Result<Request, Self> {
        let Some(key) = only_key(&self.commands, &self.watched) else {
            return Err(self);
        };
        let commands = self.commands.into_iter();
        let updates = commands.filter_map(|(_, multi_key)| Some(multi_key.into_update()?.1));
        let updates = updates.collect();
        let change = match self.watched.first().map(|watched| watched.seen) {
            None => Change::Together(updates),
            Some(seen) => match seen.version {
                Some(version) if seen.is_live => Change::LiveTransaction(version, updates),
                version => Change::Transaction(version, updates),
            },
        };
        Ok(Request {
            key,
            action: Action::Update(change),
            level: Level::Quorum,
            is_sloppy: false,
        })
    }
}

/// Whether the commands name more than so many keys. Unlike a [`Work`], this sorts no more than those.
fn has_more_keys(commands: &Commands, keys_max: usize) -> bool {
    let mut named = commands
        .iter()
        .flat_map(|(database, multi_key)| multi_key.ring_keys(*database));
    let mut keys = BTreeSet::new();
    named.any(|key| keys.insert(key) && keys.len() > keys_max)
}

fn only_key(commands: &Commands, watched: &[WatchedKey]) -> Option<Bytes> {
    let multi_keys = || commands.iter().map(|(_, multi_key)| multi_key);
    let fits = commands.len() <= SLICE_COMMANDS
        // What a witness says holds only while the key is locked.
        && watched.iter().all(|watched| watched.witness.is_none())
        // A script may use other keys than the one that it names.
        && multi_keys().all(|multi_key| multi_key.has_one_key() && multi_key.script().is_none())
        && multi_keys().map(MultiKeyCommand::bytes).sum::<usize>() <= UPDATE_BYTES_MAX;
    if !fits {
        return None;
    }
    let named = commands
        .iter()
        .flat_map(|(database, multi_key)| multi_key.ring_keys(*database));
    let mut keys = named.chain(watched.iter().map(|watched| watched.key.clone()));
    keys.next().filter(|key| keys.all(|other| other == *key))
}

impl Coordinator {
    /// Executes commands together. Replies with an array. Otherwise nothing was changed: the reply is [`Reply::NoArray`] if a
    /// watched key has changed, and an error if the commands exceed a limit.
    ///
    /// # Errors
    /// If nothing was changed, or this is not known.
    pub fn run_commands(&self, together: Together) -> BoxFuture<'_, Result<Reply, RequestError>> {
        self.run_at(Level::Quorum, together)
    }

    /// Like [`Self::run_commands`]. At level `linearizable`, no read of the commands uses a lease.
    ///
    /// # Errors
    /// If nothing was changed, or this is not known.
    pub fn run_at(
        &self,
        level: Level,
        together: Together,
    ) -> BoxFuture<'_, Result<Reply, RequestError>> {
        Box::pin(async move {
            if together.watched.is_empty()
                && self.may_set_together()
                && let Some(sets) = Sets::default().with(self, &together.commands)
                && let Some(replied) = self.run_sets(sets).await
            {
                self.count_route(Route::Transaction, 1);
                self.0.count_update(&replied.clone().map_err(of_query));
                return replied;
            }
            let adjust = |work: &mut Work| work.is_linearizable = level == Level::Linearizable;
            let (reply, _) = self.run_adjusted(together, adjust).await?;
            self.0.count_update(&reply);
            reply.map_err(RequestError::Update)
        })
    }

    /// Executes commands as [`Self::run_commands`] does, and reports what they have touched.
    ///
    /// # Errors
    /// If nothing was changed, or this is not known.
    pub fn run_noting<'f>(
        &'f self,
        together: Together,
        footprint: &'f mut Footprint,
    ) -> BoxFuture<'f, Result<Reply, RequestError>> {
        Box::pin(async move {
            let adjust = |work: &mut Work| {
                work.notes_writes = footprint.writes.is_some();
                if footprint.reads.is_some() {
                    lock(&work.notes).host.collect_reads();
                }
            };
            let (reply, notes) = self.run_adjusted(together, adjust).await?;
            if let Some(reads) = &mut footprint.reads {
                *reads = lock(&notes).host.take_reads();
            }
            if let Some(writes) = &mut footprint.writes {
                writes.append(&mut lock(&notes).written);
            }
            self.0.count_update(&reply);
            reply.map_err(RequestError::Update)
        })
    }

    /// Admits and runs a transaction, after `adjust` has seen it.
    pub(super) async fn run_adjusted(
        &self,
        together: Together,
        adjust: impl FnOnce(&mut Work),
    ) -> Result<(Result<Reply, UpdateError>, Arc<Mutex<Notes>>), RequestError> {
        let checked = self.0.node.check_clock(|| false).await;
        checked.map_err(RequestError::ClockRefused)?;
        if self.0.node.has_full_member() {
            Box::pin(check_transaction(&self.0.node, &together.commands)).await?;
        }
        let uses: usize = together
            .commands
            .iter()
            .map(|(_, multi_key)| multi_key.uses())
            .sum();
        let (mut work, held) = if uses + together.watched.len() > FEW_KEYS {
            let this = self.clone();
            let keys_max = self.0.transactions.keys_max();
            let plan = move || {
                let is_too_large = uses > keys_max && has_more_keys(&together.commands, keys_max);
                (!is_too_large).then(|| this.work(together))
            };
            let planned = self.tasks().compute(plan).await;
            let Some(planned) = planned.map_err(|_| RequestError::Overloaded)? else {
                return Ok((Err(UpdateError::TooManyKeys(keys_max)), Arc::default()));
            };
            planned
        } else {
            self.work(together)
        };

        self.0.wait_for_memory(work.bytes).await;
        let demand = of_updates(turns(uses), held.saturating_add(work.bytes));
        let Ok(_admitted) = self.0.node.admission.admit(demand).await else {
            return Err(RequestError::Overloaded);
        };
        let notes = Arc::clone(&work.notes);
        adjust(&mut work);
        let replied = self.transact(work).await;
        self.0.writes_ended.fetch_add(1, Ordering::Relaxed);
        Ok((replied, notes))
    }

    /// Reads the versions of keys. `WATCH` needs more: see `Followers::watch`.
    ///
    /// # Errors
    /// If one of them cannot be read.
    pub fn watch(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<WatchedKey>, RequestError>> {
        Box::pin(async move {
            let admitted = self
                .0
                .node
                .admission
                .admit(of_updates(turns(keys.len()), 0));
            let Ok(_admitted) = admitted.await else {
                return Err(RequestError::Overloaded);
            };
            Ok(self.0.transactions.sightings(&keys).await?)
        })
    }

    /// What runs this node's transactions.
    #[must_use]
    pub fn transactions(&self) -> &Transactions {
        &self.0.transactions
    }

    /// Executes commands together: as one update if that is possible.
    pub fn execute(&self, commands: Commands) -> BoxFuture<'_, Result<Reply, RequestError>> {
        let together = Together {
            commands,
            watched: Vec::new(),
        };
        match together.into_update() {
            Ok(request) => self.run_update(request),
            Err(together) => self.run_commands(together),
        }
    }

    /// Runs the update that a transaction on one key has become.
    pub fn run_update(&self, request: Request) -> BoxFuture<'_, Result<Reply, RequestError>> {
        Box::pin(async move {
            let mut requests = std::iter::once(request);
            match self.stream(&mut requests, usize::MAX).next().await {
                Some(Outcome::Updated(reply)) => Ok(reply),
                Some(Outcome::Failed(error)) => Err(error),
                // One request has one outcome, and this one is an update.
                _ => Err(UpdateError::AnswerLost.into()),
            }
        })
    }

    /// Runs a script that needs more than the key that it has named. It was admitted as an update, and must not wait for that again.
    async fn run_script(&self, request: &Request, script: Script) -> Result<Reply, UpdateError> {
        let (mut work, _) = self.work(Together {
            commands: vec![(
                Database::split(&request.key).0,
                MultiKeyCommand::of_script(script),
            )],
            watched: Vec::new(),
        });
        work.is_linearizable = request.level == Level::Linearizable;
        Ok(match self.transact(work).await? {
            Reply::Array(replies) => replies.into_iter().next().unwrap_or(Reply::Nil),
            reply => reply,
        })
    }

    /// The transaction, and about how many bytes of values it copies.
    pub(super) fn work(&self, together: Together) -> (Work, usize) {
        let work = Work::new(
            together.commands,
            together.watched,
            self.random(),
            self.messenger(),
        );
        lock(&work.notes).host = Host::new(self.is_notifying());
        let updater = &self.0.updater;
        let held: usize = work.read_keys().map(|key| updater.copied_bytes(key)).sum();
        (work, held.min(self.0.node.value_bytes_max))
    }

    fn messenger(&self) -> Arc<dyn Messenger> {
        Arc::new(ConnectionMessenger {
            coordinator: self.clone(),
            stream: StreamId::current(),
        })
    }

    /// Runs a transaction of another node, which has arrived in so many bytes.
    ///
    /// # Errors
    /// If this node takes no forwarded transactions now.
    pub fn run_forwarded(
        &self,
        forwarded: ForwardedTransaction,
        bytes: usize,
    ) -> BoxFuture<'_, Result<Served, Refusal>> {
        Box::pin(
            self.0
                .transactions
                .run_forwarded(forwarded, bytes, self.messenger()),
        )
    }

    /// Runs a transaction until its scripts have all that they need from the ring.
    async fn transact(&self, mut work: Work) -> Result<Reply, UpdateError> {
        self.count_route(Route::Transaction, 1);
        loop {
            let mut reply = self.0.transactions.run(work.clone(), self).await?;
            if work.is_redirected() {
                continue;
            }
            let unlisted = std::mem::take(&mut lock(&work.notes).unlisted);
            let query = lock(&work.notes).host.take_query();
            if let Some(query) = query {
                let answer = self
                    .0
                    .ring_queries
                    .answer(self, &query)
                    .await
                    .map_err(of_query)?;
                lock(&work.notes).host.on_answer(query, answer);
            } else if unlisted.is_empty() {
                if reply.is_out_of_memory() {
                    self.0.node.count_refusal();
                    return Err(UpdateError::Refused(Refusal::OutOfMemory));
                }
                if let Reply::Array(replies) = &mut reply {
                    work.fill_in_receivers(replies);
                    let events = lock(&work.notes).host.take_events();
                    for (event, key) in events {
                        self.0.channels.key_events().note(event, &key);
                    }
                }
                return Ok(reply);
            }
            for (database, text) in unlisted {
                let pattern = match Pattern::new(&text) {
                    Ok(pattern) => pattern,
                    Err(error) => return Ok(Reply::Error(format!("TOOBIG {error}"))),
                };
                let keys = self
                    .0
                    .ring_queries
                    .matching(self, database, &text, &pattern)
                    .await
                    .map_err(of_query)?;
                work.add_listing((database, text), keys);
            }
        }
    }
}

/// Publishes for a connection, on whichever task its transaction is committed.
#[derive(Debug)]
struct ConnectionMessenger {
    coordinator: Coordinator,
    stream: StreamId,
}

impl Messenger for ConnectionMessenger {
    fn deliver<'a>(
        &'a self,
        messages: &'a [Published],
        ids: &'a [Option<MessageId>],
    ) -> BoxFuture<'a, Vec<u64>> {
        Box::pin(
            self.stream
                .scope(self.coordinator.broadcast().deliver_as(messages, ids)),
        )
    }

    fn count<'a>(&'a self, messages: &'a [Published]) -> BoxFuture<'a, Vec<u64>> {
        Box::pin(self.coordinator.broadcast().count(messages))
    }
}

/// The error of a transaction whose query of the ring has failed.
pub(in crate::coordinator) fn of_query(error: RequestError) -> UpdateError {
    match error {
        RequestError::Update(error) => error,
        RequestError::Read(why) | RequestError::Write(why) => UpdateError::NotApplied(why),
        RequestError::Overloaded => UpdateError::Overloaded,
        RequestError::Contended
        | RequestError::TooLong(_)
        | RequestError::ClockRefused(_)
        | RequestError::Unsaved
        | RequestError::AfterFailure(_)
        | RequestError::DeletedUnknown
        | RequestError::Merge(_) => UpdateError::Unanswered,
    }
}

/// How many turns of updates a transaction with the given number of keys takes. It works on few keys at a time, and
/// mostly waits: with a turn for each key, a large one would shut out all other updates.
fn turns(keys: usize) -> usize {
    (keys / 16).clamp(1, 16)
}

/// The number of keys that can be sorted or listed in less than a millisecond.
const FEW_KEYS: usize = 1_024;
/// A longer transaction is not sent as one update.
const UPDATE_BYTES_MAX: usize = 1024 * 1024;
