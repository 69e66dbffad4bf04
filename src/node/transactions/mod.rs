//! Transactions: updates of several keys that take effect together, or not at all.
//!
//! The keys can be on different nodes, and each is changed by the consensus of its own homes. A transaction locks its
//! keys, changes them, and is decided by one more record, as in Percolator (Peng and Dabek, *Large-scale Incremental
//! Processing Using Distributed Transactions and Notifications*, OSDI 2010):
//!
//! 1. **Lock.** Each key gets a lock that names the transaction; its value stays behind the lock.
//! 2. **Run** the commands on these values, on the client's node. Those on a large value of other nodes run on one of its homes
//!    (`remote.rs`).
//! 3. **Commit.** The *decision record* of the transaction gets what it writes. This is one update of one key, so it
//!    happens or does not. From then on, the transaction is committed.
//! 4. **Unlock** each key, with its new value. The client need not wait for that, unless listings would show a difference: they
//!    look behind locks.
//!
//! Each step is an update of one key by consensus, which can be repeated (see `command/locks.rs`).
//!
//! # Why nobody sees half of it
//!
//! While a key is locked, no update changes it and no read returns it, except at level `one`. A node that finds a lock asks
//! the decision record: if the transaction is committed, it unlocks the key with the new value from there. If the
//! transaction was aborted, it unlocks the key with the old value. If nothing is decided, it waits; when the transaction
//! is so old that its coordinator may be gone, it aborts it. Then the coordinator can no longer commit.
//!
//! So a key shows its new value only after the commit, and its old one only before that: a lock was there when the
//! transaction was committed, because only a node that knows the decision removes one. That a record is copied by a repair,
//! a hint or a transfer changes nothing: it takes its lock along.
//!
//! Keys that nobody uses are unlocked, too: each node looks for old locks from time to time (`forgotten.rs`). Neither a lock
//! nor what it waits for expires, so no downtime and no jump of the clocks undoes a commit.
//!
//! A coordinator uses a decision record again only when all keys of the transaction before are unlocked. So a lock whose
//! transaction is older than the one in the decision record comes from an attempt that was given up, and the value behind it
//! is right.
//!
//! # What else changes keys
//!
//! - A plain write waits for the lock. Without a majority of the homes it replaces the key together with its lock, and
//!   counts as later than the transaction.
//! - A flush removes locks. A transaction that began before a flush that it learns of starts again.
//! - A locked key does not expire. Its expiry is stored with the lock, and applies again when it is unlocked.
//! - If a locked key is evicted, the transaction's write of that key is evicted, too.
//!
//! # Waiting for each other
//!
//! Transactions of one node that share a key wait in one queue (`queues.rs`) and are committed as a group (`group.rs`), which
//! is one transaction to the homes. Groups wait for each other's locks (`locks.rs`). A transaction that only reads usually
//! needs no locks (`snapshot.rs`), and neither does a short one: it takes pins (`batch/`), or nothing on a node that is alone
//! (`direct.rs`). Keys that a script declares but has never used are not locked (`key_usage.rs`).
//!
//! Nodes do not take turns on busy keys. They send such transactions to one member (`location.rs`, `sender.rs`, `forwarded.rs`), whose
//! groups keep their locks for a term (`term.rs`): see [`quorate_protocol::runner`].

mod allowance;
mod batch;
mod commit;
mod cuts;
mod direct;
mod evaluation;
mod forgotten;
mod forwarded;
mod group;
mod guesses;
mod heartbeat;
mod kept_values;
mod key_usage;
mod leased;
mod location;
mod locks;
mod messages;
mod placement;
mod plain_reads;
mod queues;
mod remote;
mod sender;
mod sequences;
mod slots;
mod snapshot;
mod stages;
mod term;
mod unlocking;
mod work;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::Semaphore;
use tokio::time::Instant;

pub use self::allowance::TransactionSize;
use self::batch::{BatchSlots, SetQueue};
pub(crate) use self::batch::{KeyWrite, RecordWriter, WeakRecordWriter};
use self::kept_values::KeptValues;
use self::key_usage::UsedKeys;
pub(crate) use self::plain_reads::PlainReader;
use self::queues::{Queues, Ticket};
use self::sender::Accounts;
use self::sequences::Sequences;
use self::slots::Slots;
use self::unlocking::Unlocking;
use self::work::Location;
pub(crate) use self::work::SLICE_COMMANDS;
pub use self::work::WatchedKey;
pub(crate) use self::work::{Messenger, Notes, Witness, Work};
use super::consensus::{UpdateError, Updater, reply_channel};
use crate::context::NodeContext;
use quorate_command::Reply;
use quorate_core::model::{MemoryShare, Metric, NodeTag, counters, lock};
use quorate_env::ByteSemaphore;
use quorate_protocol::runner::ShunnedRunners;

counters! {
    /// What is counted about transactions.
    pub(crate) struct TransactionStats {
        committed = "transactions", "Transactions on several keys that have changed something";
        groups = "transaction_groups", "Groups in which transactions on several keys were committed";
        batches = "batches", "Groups of transactions or pipelined commands that were committed with pins instead of locks";
        batches_decided = "batches_decided", "Batches that needed their decision record, because a home did not vote for them in time";
        batches_recovered = "batches_recovered", "Batches that this member had to end itself, because their coordinator was silent";
        repeated = "transactions_repeated", "Attempts of transactions on several keys that others have prevented";
        reruns = "transaction_reruns", "Times that a transaction was evaluated again because a script had used undeclared keys";
        sent = "transactions_sent", "Transactions on busy keys that another member has run for this node";
        terms = "transaction_terms", "Terms in which this member has kept its locks for the groups on busy keys";
        runners_lost = "transaction_runners_lost", "Times that a member left transactions of this node unanswered, so that their receipts had to be read";
    } and {}
}

/// Runs transactions. Clones share their queues.
#[derive(Clone)]
pub struct Transactions(Arc<Inner>);

struct Inner {
    node: Arc<NodeContext>,
    updater: Updater,
    queues: Queues,
    slots: Arc<Slots>,
    term_slots: Arc<Slots>,
    batch_slots: Arc<BatchSlots>,
    record_writer: WeakRecordWriter,
    sets: SetQueue,
    witnesses: Mutex<cuts::Witnesses>,
    shunned: Mutex<ShunnedRunners<Instant>>,
    /// Set while this node may know of a busy key, so that single updates need not look.
    has_runners: AtomicBool,
    accounts: Mutex<Accounts>,
    kept_values: KeptValues,
    sequences: Sequences,
    /// The memory for the transactions of other nodes.
    forwarded: ByteSemaphore,
    key_usage: UsedKeys,
    /// See [`Transactions::turn_to_publish`].
    publishing: tokio::sync::Mutex<()>,
    unlocking: Unlocking,
    /// One permit: see [`allowance::LargeTurn`].
    large: Arc<Semaphore>,
    /// The number of the last transaction.
    last: AtomicU64,
    stats: TransactionStats,
}

/// Why an attempt of a group has no replies.
enum RetryReason {
    /// Another transaction or a flush came between. It is tried again.
    Conflict,
    /// The attempt gives way to the older transaction that has locked this key, and is tried again after that.
    Deadlock(Bytes),
    /// This key is busy, and the transactions are to go to this runner.
    Busy(Bytes, NodeTag),
    /// The group needs a term of its own.
    TermOver,
    /// The attempt cannot lock these keys.
    Unavailable(BTreeSet<Bytes>, UpdateError),
    /// The transactions may fit one by one. A single one gets this result.
    TooLarge(Result<Reply, UpdateError>),
    /// Another transaction uses the memory that the attempt needs. It is tried again after that.
    NoTurn,
    Failed(UpdateError),
}

impl From<UpdateError> for RetryReason {
    fn from(error: UpdateError) -> Self {
        Self::Failed(error)
    }
}

impl Transactions {
    pub(crate) fn new(
        node: Arc<NodeContext>,
        updater: Updater,
        record_writer: WeakRecordWriter,
    ) -> Self {
        let this = Self(Arc::new(Inner {
            queues: Queues::new(node.hasher),
            forwarded: ByteSemaphore::new(
                &node.memory,
                MemoryShare::Updates,
                forwarded::WAITING_BYTES_MAX,
            ),
            kept_values: KeptValues::new(&node.memory),
            batch_slots: BatchSlots::new(&node.memory),
            record_writer,
            sets: SetQueue::default(),
            node,
            updater,
            slots: Arc::default(),
            term_slots: Arc::default(),
            witnesses: Mutex::default(),
            shunned: Mutex::default(),
            has_runners: AtomicBool::new(false),
            accounts: Mutex::default(),
            sequences: Sequences::default(),
            key_usage: UsedKeys::default(),
            publishing: tokio::sync::Mutex::default(),
            unlocking: Unlocking::default(),
            large: Arc::new(Semaphore::new(1)),
            last: AtomicU64::new(0),
            stats: TransactionStats::default(),
        }));
        let unlocking = this.clone().unlock_forgotten();
        let tasks = &this.0.node.env.tasks;
        tasks.spawn_named("the unlocker", Box::pin(unlocking));
        if let Some(service) = &this.0.node.service {
            let ending = this.clone().end_awaited_terms(Arc::clone(&service.replica));
            tasks.spawn_named("the closer of terms", Box::pin(ending));
            let recovering = this.clone().recover_batches(Arc::clone(service));
            tasks.spawn_named("the closer of batches", Box::pin(recovering));
        }
        this
    }

    /// The rows about transactions in `/metrics`.
    #[must_use]
    pub(crate) fn metrics(&self) -> Vec<Metric> {
        self.0.stats.metrics()
    }

    /// Resolves when the homes have stored what this node's transactions have committed so far.
    pub fn until_stored(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.0.batch_slots.until_stored())
    }

    pub(crate) fn unlocking(&self) -> &Unlocking {
        &self.0.unlocking
    }

    /// Runs a transaction and returns the array of its replies. With any other reply, nothing was changed:
    /// [`Reply::NoArray`] if a watched key has changed, an error if a limit was exceeded, and [`Reply::Nil`] if a script
    /// needs something that is in its notes, or if it [is redirected](Work::is_redirected).
    ///
    /// # Errors
    /// If it was not committed, or this is not known.
    pub(crate) async fn run(
        &self,
        mut work: Work,
        reader: &dyn PlainReader,
    ) -> Result<Reply, UpdateError> {
        let updater = &self.0.updater;
        let env = &self.0.node.env;
        let until = env.clock.monotonic() + updater.lock_wait_max();
        work.keys_max = self.keys_max();
        self.check(&work)?;
        if let Some(reply) = self.run_directly(&mut work, until).await? {
            return Ok(reply);
        }
        if work.is_short_pipeline() && !(self.has_pins() && work.suits_pins()) {
            return Ok(Reply::NoArray);
        }
        work.place = self.place(&work);
        if let Location::Runner(runner) = work.place {
            if runner != self.0.node.self_tag {
                return Box::pin(self.send(runner, work)).await;
            }
        } else if work.is_update {
            return Ok(Reply::Nil);
        } else if work.is_read {
            if let Some(reply) = Box::pin(self.read(&mut work, reader, until)).await? {
                return Ok(reply);
            }
        } else if work.seems_to_read && work.watched.is_empty() {
            // If it writes after all, it begins again with locks.
            let mut trial = work.clone();
            if let Some(reply) = Box::pin(self.read(&mut trial, reader, until)).await? {
                return Ok(reply);
            }
        } else if self.is_outdated(&work.watched).await? {
            // It must not lock anything: that would only hold up those that can still succeed.
            return Ok(Reply::NoArray);
        }
        self.0.key_usage.predict(&mut work);
        let (reply_to, reply) = reply_channel();
        let mut ticket = Ticket::new(work, env.clock.monotonic(), until, reply_to);
        ticket.suits_pins =
            !ticket.work.is_of_term() && self.has_pins() && ticket.work.suits_pins();
        self.enqueue(ticket);
        // Without a reply, the node is stopping.
        reply.await.unwrap_or(Err(UpdateError::Uncertain))
    }

    /// Each queue has a task of its own: if a client disconnects, its transaction must not stay half done.
    fn enqueue(&self, ticket: Ticket) {
        if let Some(queue) = self.0.queues.push(ticket) {
            self.0.node.env.tasks.spawn(self.clone().serve(queue));
        }
    }

    /// Checks that one transaction can use all these keys.
    fn check(&self, work: &Work) -> Result<(), UpdateError> {
        if work.keys.len() > work.keys_max {
            return Err(UpdateError::TooManyKeys(work.keys_max));
        }
        let mut keys = work.keys.keys();
        keys.try_for_each(|key| self.0.updater.check_key(key))
    }

    /// The deadline of a step that begins now.
    fn step_deadline(&self) -> Instant {
        self.0.node.env.clock.monotonic() + self.0.node.timeout
    }
}

/// The error of a transaction that is not committed. Whether one of its steps was carried out does not matter then.
const fn not_applied(error: UpdateError) -> UpdateError {
    match error {
        UpdateError::Uncertain | UpdateError::AnswerLost | UpdateError::Raced => {
            UpdateError::Unanswered
        }
        UpdateError::Busy => UpdateError::Overloaded,
        UpdateError::NotApplied(_)
        | UpdateError::Locked
        | UpdateError::Refused(_)
        | UpdateError::Unanswered
        | UpdateError::Overloaded
        | UpdateError::Mergeable
        | UpdateError::TooManyKeys(_)
        | UpdateError::TooManyBytes(_) => error,
    }
}

impl fmt::Debug for Transactions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transactions")
            .field("last", &self.0.last)
            .finish_non_exhaustive()
    }
}

/// The most keys of `WATCH`. A transaction may use as many on any node.
pub const KEYS_MAX: usize = 32_768;
/// Keys that are locked or read in one round: about a millisecond of work.
const KEYS_AT_ONCE: usize = 128;
/// Commands on values of this length take less than a millisecond.
const SHORT_BYTES: usize = 256 * 1024;
const PAUSE: Duration = Duration::from_millis(1);
