//! Transactions: updates of several keys that take effect together, or not at all.
//!
//! The keys can be on different nodes, and each is changed by the consensus of its own homes. A transaction locks its
//! keys, changes them, and is decided by one more record, as in Percolator (Peng and Dabek, *Large-scale Incremental
//! Processing Using Distributed Transactions and Notifications*, OSDI 2010):
//!
//! 1. **Lock.** Each key gets a lock that names the transaction; its value stays behind the lock.
//! 2. **Run** the commands on these values, on the client's node.
//! 3. **Commit.** The *decision record* of the transaction gets what it writes. This is one update of one key, so it
//!    happens or does not. From then on, the transaction is committed.
//! 4. **Unlock** each key, with its new value.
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
//! Keys that nobody uses are unlocked, too: each node looks for old locks from time to time.
//!
//! A coordinator uses a decision record again only when all keys of the transaction before are unlocked. So a lock whose
//! transaction is older than the one in the decision record comes from an attempt that was given up, and the value behind it
//! is right.
//!
//! # What else changes keys
//!
//! - A plain write below level `linearizable` replaces a key together with its lock, because it does not look at the old
//!   record. It counts as later than the transaction.
//! - A flush removes locks. A transaction that began before a flush that it learns of starts again.
//! - A locked key does not expire. Its expiry is stored with the lock, and applies again when it is unlocked.
//! - If a locked key is evicted, or its decision record expires (after an hour without any access to the key), the
//!   transaction's write of that key is evicted, too.
//!
//! # Waiting for each other
//!
//! Transactions of one node wait in turn. Those of different nodes first try to lock their keys together. If one is locked,
//! they give up the others, and then lock one key after the other, in the order of the keys. So none waits for a lock while
//! it holds one that the other waits for.

mod forgotten;
mod slots;
mod turns;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep_until, timeout_at};

use self::slots::{Slot, Slots};
use self::turns::Turns;
use super::consensus::{LockWait, UPDATED_BYTES_MAX, UpdateError, Updater};
use super::replica::Replica;
use crate::command::{Change, Context, Held, Limit, Reply, States, Step, StepReply, Write};
use crate::env::Env;
use crate::model::{
    Database, Hlc, KeyHasher, KeyLock, MemoryPart, MemoryShare, Metric, Millis, NodeTag,
    TransactionId, Version, counters,
};
use crate::protocol::QuorumNotMet;
use crate::wire::Refusal;

/// What a transaction does with the states of its keys. It may run several times, each time on other states. `Err`: nothing
/// is written, and this is the reply.
pub type Run = Box<dyn FnMut(&mut States, Context<'_>) -> Result<Reply, Reply> + Send>;

/// A transaction.
pub struct Work {
    /// The keys that it uses, as the ring knows them. It is run again with others that it has used.
    pub keys: BTreeSet<Bytes>,
    /// Whether it never changes anything.
    pub is_read: bool,
    /// Whether it may take longer than a millisecond, or has scripts.
    pub is_slow: bool,
    /// How often its commands name a key. Each time, the value may be read as a whole.
    pub uses: usize,
    /// What it does.
    pub run: Run,
}

impl fmt::Debug for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Work")
            .field("keys", &self.keys)
            .finish_non_exhaustive()
    }
}

/// What transactions need from their node.
pub(super) struct Parts {
    pub(super) updater: Updater,
    pub(super) env: Env,
    pub(super) clock: Arc<Hlc>,
    pub(super) hasher: KeyHasher,
    pub(super) replica: Arc<Replica>,
    /// The tag of this node, which differs between two starts.
    pub(super) writer: NodeTag,
    pub(super) timeout: Duration,
}

counters! {
    /// What is counted about transactions.
    pub struct TransactionStats {
        committed = "transactions", "Transactions on several keys that have changed something";
        repeated = "transactions_repeated", "Attempts of transactions on several keys that others have prevented";
    } and {}
}

/// Runs transactions. Clones share their queues.
#[derive(Clone)]
pub struct Transactions(Arc<Inner>);

struct Inner {
    parts: Parts,
    turns: Turns,
    slots: Arc<Slots>,
    /// The number of the last transaction.
    last: AtomicU64,
    stats: TransactionStats,
}

/// The result of an attempt.
enum Attempted {
    Done(Reply),
    Failed(UpdateError),
    /// It has used further keys.
    Again(BTreeSet<Bytes>),
    /// Others use the same keys.
    Contended,
}

impl Transactions {
    pub(super) fn new(parts: Parts) -> Self {
        let this = Self(Arc::new(Inner {
            parts,
            turns: Turns::default(),
            slots: Arc::default(),
            last: AtomicU64::new(0),
            stats: TransactionStats::default(),
        }));
        let unlocking = this.clone().unlock_forgotten();
        this.0.parts.env.tasks.spawn(Box::pin(unlocking));
        this
    }

    /// Its rows in `/metrics`.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        self.0.stats.metrics()
    }

    /// Runs a transaction and returns its reply.
    ///
    /// # Errors
    /// If it was not committed, or this is not known.
    pub async fn run(&self, work: Work) -> Result<Reply, UpdateError> {
        let parts = &self.0.parts;
        let (reply_to, reply) = oneshot::channel();
        let this = self.clone();
        // In a task of its own: if the client disconnects, it must not stay half done.
        parts.env.tasks.spawn(Box::pin(async move {
            let _gone = reply_to.send(this.carry_out(work).await);
        }));
        // Without a reply, the node is stopping.
        reply.await.unwrap_or(Err(UpdateError::Uncertain))
    }

    async fn carry_out(&self, mut work: Work) -> Result<Reply, UpdateError> {
        let Parts { env, timeout, .. } = &self.0.parts;
        let until = env.clock.monotonic() + *timeout;
        let mut conflicts = 0;
        loop {
            if work.keys.len() > KEYS_MAX {
                return Err(UpdateError::TooManyKeys(KEYS_MAX));
            }
            for key in &work.keys {
                self.0.parts.updater.check_key(key)?;
            }
            let held = |key| self.0.parts.updater.proposer().held_bytes(key);
            self.check_read(work.keys.iter().map(held).sum())?;
            let turn = self.0.turns.take(work.keys.iter(), &self.0.parts.hasher);
            let Ok(_turn) = timeout_at(until, turn).await else {
                return Err(UpdateError::Busy);
            };
            let attempted = match work.is_read && conflicts < READS_MAX {
                true => self.read(&mut work).await,
                false => self.attempt(&mut work, conflicts, until).await,
            };
            match attempted {
                Attempted::Done(reply) => return Ok(reply),
                Attempted::Failed(error) => return Err(error),
                Attempted::Again(keys) => work.keys.extend(keys),
                Attempted::Contended => {
                    conflicts += 1;
                    self.0.stats.repeated.fetch_add(1, Ordering::Relaxed);
                    let pause = PAUSE.mul_f64(env.rng.fraction() * f64::from(conflicts.min(8)));
                    let now = env.clock.monotonic();
                    if now + pause >= until {
                        return Err(UpdateError::Locked);
                    }
                    sleep_until(now + pause).await;
                }
            }
        }
    }

    /// Reads all keys twice. If no version has changed, they had these values at the same time, between the two reads.
    async fn read(&self, work: &mut Work) -> Attempted {
        let (first, second) = match self.read_once(&work.keys).await {
            Ok(first) => (first, self.read_once(&work.keys).await),
            Err(error) => return Attempted::Failed(not_applied(error)),
        };
        let is_same = |second: &[Seen]| {
            let mut both = first.iter().zip(second);
            both.all(|(first, second)| first.version == second.version)
        };
        match second {
            Ok(second) if is_same(&second) => {}
            Ok(_) => return Attempted::Contended,
            Err(error) => return Attempted::Failed(not_applied(error)),
        }
        let ran = self.evaluate(work, first).await;
        match ran {
            Ok((_, replied)) => Attempted::Done(replied.unwrap_or_else(|reply| reply)),
            Err(attempted) => attempted,
        }
    }

    async fn read_once(&self, keys: &BTreeSet<Bytes>) -> Result<Vec<Seen>, UpdateError> {
        let submit = |key| self.0.parts.updater.submit(key, Change::Read);
        let mut seen = Vec::with_capacity(keys.len());
        for some in Vec::from_iter(keys).chunks(self.keys_at_once()) {
            let pending: Vec<_> = some.iter().copied().map(submit).collect();
            for (key, pending) in some.iter().zip(pending) {
                let reply = pending?.await.unwrap_or(Err(UpdateError::Uncertain))?;
                seen.push(Seen::of(key, reply).ok_or(UpdateError::Uncertain)?);
            }
            self.check_read(Seen::bytes(&seen))?;
        }
        Ok(seen)
    }

    /// How many values are read before their lengths are checked: few if there are long ones.
    fn keys_at_once(&self) -> usize {
        let longest = usize::try_from(self.0.parts.replica.longest()).unwrap_or(usize::MAX);
        (self.memory_share() / longest.max(1)).clamp(LONG_AT_ONCE, SHORT_AT_ONCE)
    }

    /// The bytes of this node's memory that are meant for updates.
    fn memory_share(&self) -> usize {
        MemoryPart::new(
            self.0.parts.replica.memory(),
            MemoryShare::Updates,
            UPDATED_BYTES_MAX,
        )
        .bytes()
    }

    /// Checks that a transaction may have values of so many bytes in memory.
    fn check_read(&self, bytes: usize) -> Result<(), UpdateError> {
        let replica = &self.0.parts.replica;
        // A command with a source and a target always fits.
        let bytes_max = self.memory_share().max(2 * replica.value_bytes_max());
        match bytes <= bytes_max {
            true => Ok(()),
            false => Err(UpdateError::TooManyBytes(bytes_max)),
        }
    }

    /// Runs the work on these values. Returns what it has changed, and its reply.
    async fn evaluate(&self, work: &mut Work, seen: Vec<Seen>) -> Result<Ran, Attempted> {
        let Parts {
            env,
            clock,
            replica,
            ..
        } = &self.0.parts;
        let now = clock.read(env.clock.wall()).millis();
        let (seed, value_bytes_max) = (env.rng.next_u64(), replica.result_bytes_max());
        let mut longest = 0;
        let mut states = States::new(Database::default());
        for Seen { key, held, version } in seen {
            longest = longest.max(held.as_ref().map_or(0, |held| held.value.len()));
            states.add(key, held, version, now);
        }
        let conditions = Conditions {
            now,
            value_bytes_max,
            seed,
        };
        let run_on = move |run: &mut Run, mut states: States, limit: &Limit| {
            let replied = run(&mut states, conditions.under(limit));
            let missing = states.missing();
            match missing.is_empty() {
                true => Ok((states.writes(), replied)),
                false => Err(missing),
            }
        };
        let ran = if work.is_slow || longest.saturating_mul(work.uses) > SHORT_BYTES {
            let mut run = std::mem::replace(&mut work.run, Box::new(|_, _| Err(Reply::Nil)));
            let ran = env.compute_update(move |limit| {
                let ran = run_on(&mut run, states, limit);
                (run, ran)
            });
            let Ok((run, ran)) = ran.await else {
                return Err(Attempted::Failed(refused(Refusal::Busy)));
            };
            work.run = run;
            ran
        } else {
            run_on(&mut work.run, states, &Limit::at_once())
        };
        ran.map_err(Attempted::Again)
    }

    async fn attempt(&self, work: &mut Work, conflicts: u32, until: Instant) -> Attempted {
        let Parts { env, clock, .. } = &self.0.parts;
        let number = self.0.last.fetch_add(1, Ordering::Relaxed) + 1;
        let id = |slot| TransactionId {
            coordinator: self.0.parts.writer,
            slot,
            number,
        };
        let slot = match self.slot(id, until).await {
            Ok(slot) => slot,
            Err(error) => return Attempted::Failed(error),
        };
        let lock = KeyLock {
            id: id(slot.number()),
            begun: clock.tick(env.clock.wall()),
        };
        let locked = match conflicts {
            0 => self.lock_together(&work.keys, lock, until).await,
            _ => self.lock_in_order(&work.keys, lock, until).await,
        };
        let evaluated = match locked {
            Ok(_) if self.was_flushed(&work.keys, lock) => Err(Attempted::Contended),
            Ok(seen) => self.evaluate(work, seen).await,
            Err(attempted) => Err(attempted),
        };
        let (writes, reply) = match evaluated {
            Ok((writes, Ok(reply))) => (writes, reply),
            Ok((_, Err(reply))) => {
                self.unlock(&work.keys, lock.id, &[], until).await;
                return Attempted::Done(reply);
            }
            Err(attempted) => {
                self.unlock(&work.keys, lock.id, &[], until).await;
                return attempted;
            }
        };
        if writes.is_empty() {
            // If all keys were locked until now, the reply is right.
            return match self.unlock(&work.keys, lock.id, &[], until).await {
                Unlocked::All => Attempted::Done(reply),
                Unlocked::Some | Unlocked::Unknown => Attempted::Contended,
            };
        }
        // The decision record contains all that is written.
        let bytes: usize = writes.iter().map(bytes_of).sum();
        let bytes_max = self.0.parts.replica.value_bytes_max();
        if bytes > bytes_max {
            self.unlock(&work.keys, lock.id, &[], until).await;
            return Attempted::Done(Reply::Error(format!(
                "TOOBIG the transaction writes {bytes} bytes where at most {bytes_max} (max_value_bytes) fit; nothing was \
                 written"
            )));
        }
        match self.commit(&work.keys, lock.id, writes, slot, until).await {
            Ok(true) => Attempted::Done(reply),
            Ok(false) => Attempted::Contended,
            Err(error) => Attempted::Failed(error),
        }
    }

    /// Waits for a free decision record that can be written.
    async fn slot(
        &self,
        id: impl Fn(u16) -> TransactionId,
        until: Instant,
    ) -> Result<Slot, UpdateError> {
        let Parts { updater, env, .. } = &self.0.parts;
        let reach = |slot| updater.reach(&id(slot).decision_key());
        let can_be_written = |slot| {
            let reach = reach(slot);
            reach.got >= reach.need
        };
        loop {
            let taken = Arc::clone(&self.0.slots).take(can_be_written);
            match timeout_at(until, taken).await {
                Ok(Some(slot)) => return Ok(slot),
                Ok(None) => {}
                Err(_elapsed) => return Err(UpdateError::Busy),
            }
            let now = env.clock.monotonic();
            if now >= until || !updater.is_ring_changing(now) {
                return Err(UpdateError::NotApplied(reach(0)));
            }
            sleep_until(now + PAUSE).await;
        }
    }

    /// Locks all keys without waiting for others, and returns their values.
    async fn lock_together(
        &self,
        keys: &BTreeSet<Bytes>,
        lock: KeyLock,
        until: Instant,
    ) -> Result<Vec<Seen>, Attempted> {
        let mut all = Vec::with_capacity(keys.len());
        for some in Vec::from_iter(keys).chunks(self.keys_at_once()) {
            let steps = some.iter().map(|&key| (key.clone(), Step::Lock(lock)));
            let replies = self.0.parts.updater.steps(steps.collect(), until).await;
            for (key, reply) in some.iter().zip(replies) {
                let reply = reply.map_err(|error| Attempted::Failed(not_applied(error)))?;
                all.push(Seen::of(key, reply).ok_or(Attempted::Contended)?);
            }
            self.check_read(Seen::bytes(&all))
                .map_err(Attempted::Failed)?;
        }
        Ok(all)
    }

    /// Locks one key after the other, and waits where others have locked them.
    async fn lock_in_order(
        &self,
        keys: &BTreeSet<Bytes>,
        lock: KeyLock,
        until: Instant,
    ) -> Result<Vec<Seen>, Attempted> {
        let updater = &self.0.parts.updater;
        let mut all = Vec::with_capacity(keys.len());
        for key in keys {
            let mut waited = LockWait::default();
            let seen = loop {
                match updater.step(key.clone(), Step::Lock(lock), until).await {
                    Ok(Reply::Step(StepReply::Locked(other))) => {
                        let is_over = self.0.parts.env.clock.monotonic() >= until;
                        if is_over || !updater.wait_for_unlock(key, other, &mut waited).await {
                            return Err(Attempted::Failed(UpdateError::Locked));
                        }
                    }
                    Ok(reply) => break Seen::of(key, reply),
                    Err(error) => return Err(Attempted::Failed(not_applied(error))),
                }
            };
            all.push(seen.ok_or(Attempted::Contended)?);
            self.check_read(Seen::bytes(&all))
                .map_err(Attempted::Failed)?;
        }
        Ok(all)
    }

    /// Whether a database of these keys was flushed since the transaction began: some of the values may be from before that.
    fn was_flushed(&self, keys: &BTreeSet<Bytes>, lock: KeyLock) -> bool {
        let flushes = self.0.parts.replica.flushes();
        let mut flushed = keys.iter().map(|key| flushes.of(Database::split(key).0));
        flushed.any(|up_to: Version| up_to.hlc >= lock.begun)
    }

    /// Commits a transaction and unlocks its keys. Returns `false` if it was aborted.
    async fn commit(
        &self,
        keys: &BTreeSet<Bytes>,
        id: TransactionId,
        writes: Vec<(Bytes, Write)>,
        slot: Slot,
        until: Instant,
    ) -> Result<bool, UpdateError> {
        let Parts {
            updater,
            env,
            replica,
            timeout,
            ..
        } = &self.0.parts;
        let bytes = writes.iter().map(|(_, write)| write.bytes()).sum();
        if !replica.make_room(bytes, env.clock.wall()) {
            self.unlock(keys, id, &[], until).await;
            return Err(refused(Refusal::OutOfMemory));
        }
        let decision = id.decision_key();
        let step = Step::Commit(id.number, writes.clone());
        let mut decided = updater.step(decision.clone(), step, until).await;
        let error = decided.as_ref().err().copied();
        if error.is_some() {
            // It may be committed. Nothing can be said before that is known.
            let abort = Step::Abort(id.number, Bytes::new());
            let later = env.clock.monotonic() + *timeout;
            decided = updater.step(decision, abort, later).await;
        }
        match (decided, error) {
            (Ok(Reply::Step(StepReply::Committed(_))), _) => {}
            (Ok(_), error) => {
                self.unlock(keys, id, &[], until).await;
                return error.map_or(Ok(false), |error| Err(not_applied(error)));
            }
            (Err(_), _) => {
                // A node that finds a lock asks the decision record, so nobody may use it again.
                slot.abandon();
                return Err(UpdateError::Uncertain);
            }
        }
        self.0.stats.committed.fetch_add(1, Ordering::Relaxed);
        let later = env.clock.monotonic() + *timeout;
        let unlocked = self.unlock(keys, id, &writes, later).await;
        if bytes > KEPT_BYTES || matches!(unlocked, Unlocked::Unknown) {
            let (this, keys) = (self.clone(), keys.clone());
            env.tasks.spawn(Box::pin(async move {
                this.finish(keys, writes, id, slot, unlocked).await;
            }));
        }
        Ok(true)
    }

    /// Unlocks keys of a committed transaction that could not be unlocked, and frees the memory of the decision record.
    async fn finish(
        &self,
        keys: BTreeSet<Bytes>,
        writes: Vec<(Bytes, Write)>,
        id: TransactionId,
        slot: Slot,
        mut unlocked: Unlocked,
    ) {
        let Parts {
            updater,
            env,
            timeout,
            ..
        } = &self.0.parts;
        let end = env.clock.monotonic() + FINISH_MAX;
        while matches!(unlocked, Unlocked::Unknown) {
            let now = env.clock.monotonic();
            if now >= end {
                // Others unlock them when they are used next.
                return slot.abandon();
            }
            sleep_until(now + *timeout).await;
            let until = env.clock.monotonic() + *timeout;
            unlocked = self.unlock(&keys, id, &writes, until).await;
        }
        let until = env.clock.monotonic() + *timeout;
        let finish = Step::Finish(id.number);
        let _kept_until_the_next = updater.step(id.decision_key(), finish, until).await;
    }

    /// Unlocks keys, with what was written to them.
    async fn unlock(
        &self,
        keys: &BTreeSet<Bytes>,
        id: TransactionId,
        writes: &[(Bytes, Write)],
        until: Instant,
    ) -> Unlocked {
        let steps = keys.iter().map(|key| {
            let write = writes.iter().find(|(of, _)| of == key);
            let write = write.map_or(Write::Nothing, |(_, write)| write.clone());
            (key.clone(), Step::Unlock(id, write))
        });
        let replies = self.0.parts.updater.steps(steps.collect(), until).await;
        replies
            .iter()
            .fold(Unlocked::All, |unlocked, reply| match (unlocked, reply) {
                (Unlocked::Unknown, _) | (_, Err(_)) => Unlocked::Unknown,
                (unlocked, Ok(Reply::Step(StepReply::Unlocked(true)))) => unlocked,
                (_, Ok(_)) => Unlocked::Some,
            })
    }
}

/// What was written, and the reply. `Err`: nothing is to be written.
type Ran = (Vec<(Bytes, Write)>, Result<Reply, Reply>);

/// What commands depend on, apart from the states.
#[derive(Debug, Clone, Copy)]
struct Conditions {
    now: Millis,
    value_bytes_max: usize,
    seed: u64,
}

impl Conditions {
    fn under(self, limit: &Limit) -> Context<'_> {
        Context {
            now: self.now,
            database: Database::default(),
            value_bytes_max: self.value_bytes_max,
            seed: self.seed,
            limit,
        }
    }
}

/// What came of unlocking the keys of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Unlocked {
    All,
    /// Others have unlocked, overwritten or flushed some of them before.
    Some,
    /// Some may still be locked.
    Unknown,
}

/// The value of a key when it was read or locked.
struct Seen {
    key: Bytes,
    held: Option<Held>,
    version: Option<Version>,
}

impl Seen {
    /// The total length of these values.
    fn bytes(all: &[Self]) -> usize {
        let held = all.iter().filter_map(|seen| seen.held.as_ref());
        held.map(|held| held.value.len()).sum()
    }

    /// `None`: it was not read.
    fn of(key: &Bytes, reply: Reply) -> Option<Self> {
        let Reply::Seen(seen, version) = reply else {
            return None;
        };
        let held = seen.map(|(value, kind, expires_at)| Held {
            value,
            kind,
            expires_at,
        });
        Some(Self {
            key: key.clone(),
            held,
            version,
        })
    }
}

/// About the size of a write in the decision record.
const fn bytes_of(written: &(Bytes, Write)) -> usize {
    let (key, write) = written;
    key.len() + write.bytes() + WRITE_BYTES
}

const fn refused(refusal: Refusal) -> UpdateError {
    UpdateError::NotApplied(QuorumNotMet {
        need: 1,
        got: 0,
        refusal: Some(refusal),
    })
}

/// The error of a transaction that is not committed. Whether one of its steps was carried out does not matter then.
const fn not_applied(error: UpdateError) -> UpdateError {
    match error {
        UpdateError::NotApplied(_)
        | UpdateError::Busy
        | UpdateError::Locked
        | UpdateError::Mergeable
        | UpdateError::TooManyKeys(_)
        | UpdateError::TooManyBytes(_) => error,
        UpdateError::Uncertain | UpdateError::AnswerLost => UpdateError::NotApplied(QuorumNotMet {
            need: 1,
            got: 0,
            refusal: None,
        }),
    }
}

impl fmt::Debug for Transactions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Transactions")
            .field("last", &self.0.last)
            .finish_non_exhaustive()
    }
}

/// The most keys of one transaction.
pub const KEYS_MAX: usize = 1_024;
const SHORT_AT_ONCE: usize = 128;
const LONG_AT_ONCE: usize = 8;
/// So often a transaction that only reads is tried without locks.
const READS_MAX: u32 = 4;
/// Commands on values of this length take less than a millisecond.
const SHORT_BYTES: usize = 256 * 1024;
/// Decision records with more are emptied after use.
const KEPT_BYTES: usize = 4 * 1024;
/// How long a node tries to unlock the keys of a committed transaction itself.
const FINISH_MAX: Duration = Duration::from_secs(60);
/// About how much longer the encoding of a write is than its key and value.
const WRITE_BYTES: usize = 64;
const PAUSE: Duration = Duration::from_millis(1);
