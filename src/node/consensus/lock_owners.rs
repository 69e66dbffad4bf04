//! Waits for the transaction that holds the lock of a key, and ends it if its coordinator is gone.
//!
//! A transaction may hold its locks for 150 ms, or for ten round trips. For more it needs a *heartbeat*: a small record
//! that its coordinator renews. Safety does not depend on heartbeats; without one, a transaction is only aborted
//! sooner.
//!
//! The runner of a term is asked to end it, and says when it has.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Updater;
use super::steps::Unlocked;
use super::terms::TermEnd;
use crate::trace::{self, Wait};
use quorate_command::{Change, Reply, Step, StepReply, Write};
use quorate_core::model::{KeyLock, Kind, Millis, NodeTag, TransactionId, lock};
use quorate_protocol::runner::gap_for;
use quorate_protocol::times::owner_patience;

/// How long a task has waited for locks.
#[derive(Default)]
pub(crate) struct LockWait {
    pub(crate) waiter: Waiter,
    since: Option<Instant>,
    owner: Option<Owner>,
}

/// Who waits for a lock.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Waiter {
    /// A reader can look behind the next lock.
    #[default]
    Reader,
    /// A writer must find the key free.
    Writer,
    /// A writer with locks of its own, which must notice a deadlock soon.
    Owner,
}

/// The transaction that a task waits for.
struct Owner {
    /// Resolves when the runner has ended its term.
    term_end: Option<TermEnd>,
    id: TransactionId,
    found_at: Instant,
    /// When the transaction was last known to be running.
    alive_at: Instant,
    inquiry: Option<Arc<Inquiry>>,
}

/// The result of waiting for a moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Waited {
    /// The keys may be free now.
    Retry,
    /// The owner itself waits for a younger transaction.
    OwnerBlocked,
    TimedOut,
}

/// What is known of a transaction.
#[derive(Debug, Clone)]
enum Status {
    Unknown,
    Alive {
        is_blocked: bool,
    },
    /// The transaction is decided, and has these writes. An aborted one has written nothing.
    Ended(Arc<BTreeMap<Bytes, Write>>),
}

/// The latest status of a transaction, and when it was learned. All tasks of a node that wait for it share one.
type Inquiry = tokio::sync::Mutex<Option<(Status, Instant)>>;

/// One entry for each transaction that a task waits for.
#[derive(Debug, Default)]
pub(crate) struct Inquiries(Mutex<HashMap<TransactionId, Weak<Inquiry>>>);

impl LockWait {
    /// For how long the task has waited.
    pub(crate) fn time(&self, now: Instant) -> Duration {
        self.since.map_or_default(|since| now - since)
    }
}

impl Inquiries {
    fn about(&self, id: TransactionId) -> Arc<Inquiry> {
        // std Mutex: never held across an await.
        let mut all = lock(&self.0);
        all.get(&id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let inquiry = Arc::default();
            all.retain(|_, inquiry| inquiry.strong_count() > 0);
            all.insert(id, Arc::downgrade(&inquiry));
            inquiry
        })
    }
}

impl Updater {
    /// Waits a moment for a key that is locked. Returns `false` if that has lasted too long.
    pub(crate) async fn wait_for_unlock(
        &self,
        key: &Bytes,
        lock: KeyLock,
        waited: &mut LockWait,
    ) -> bool {
        let keys = std::slice::from_ref(key);
        self.wait_for_owner(keys, lock, waited).await != Waited::TimedOut
    }

    /// Waits a moment for keys that one transaction has locked. The timeout begins again with each owner and with each
    /// sign of its progress, up to [`Self::lock_wait_max`].
    pub(crate) async fn wait_for_owner(
        &self,
        keys: &[Bytes],
        lock: KeyLock,
        waited: &mut LockWait,
    ) -> Waited {
        let node = &self.0.node;
        let now = node.env.clock.monotonic();
        let since = *waited.since.get_or_insert(now);
        let end = since + self.lock_wait_max();
        let waiter = waited.waiter;
        waited.owner.take_if(|owner| owner.id != lock.id);
        let owner = waited.owner.get_or_insert_with(|| {
            let gap = match keys.first().filter(|_| waiter != Waiter::Reader) {
                Some(key) if lock.id.may_be_term() => gap_for(self.round_trip(key), now - since),
                Some(_) | None => Duration::ZERO,
            };
            let runner = self.runner_of(lock.id);
            Owner {
                term_end: runner.map(|runner| self.ask_to_end(runner, lock.id, gap)),
                id: lock.id,
                found_at: now,
                alive_at: now,
                inquiry: None,
            }
        });
        let held_for = now - owner.found_at;
        let is_woken = self.pause(keys, lock, owner, waiter, held_for).await;
        trace::note_wait(Wait::Lock, node.env.clock.monotonic() - now);
        let patience = if is_woken {
            INSPECT_AFTER
        } else {
            INQUIRE_AFTER
        };
        // A term is short, so an old one has probably lost its runner.
        if held_for >= patience || (lock.id.may_be_term() && self.is_overdue(lock)) {
            let inquiry = owner
                .inquiry
                .get_or_insert_with(|| self.0.inquiries.about(lock.id));
            let until = now + node.timeout;
            match self.inquire(lock, inquiry, held_for, until).await {
                Status::Unknown => {}
                Status::Alive { is_blocked } => {
                    owner.alive_at = node.env.clock.monotonic();
                    if is_blocked && now < end {
                        return Waited::OwnerBlocked;
                    }
                }
                Status::Ended(writes) => {
                    if self.unlock_for(keys, lock.id, &writes).await {
                        owner.alive_at = node.env.clock.monotonic();
                    }
                }
            }
        }
        // By the time at which the lock was seen: during a slow inquiry it may have been removed.
        if now >= end.min(owner.alive_at + node.timeout) {
            return Waited::TimedOut;
        }
        Waited::Retry
    }

    /// Sleeps before the next try. Returns whether the keys are probably free.
    async fn pause(
        &self,
        keys: &[Bytes],
        lock: KeyLock,
        owner: &mut Owner,
        waiter: Waiter,
        held_for: Duration,
    ) -> bool {
        let node = &self.0.node;
        let is_asked = owner.term_end.is_some() && !self.is_overdue(lock);
        // A node whose own copy is locked is woken by the unlock, and need not poll for it.
        let is_locked_here = keys.first().is_some_and(|key| self.is_locked_here(key));
        let pause = if is_asked && waiter != Waiter::Owner {
            PAUSE_MAX / 2
        } else if is_asked || is_locked_here {
            held_for.max(INQUIRE_AFTER)
        } else {
            held_for / 4
        };
        let pause = pause.clamp(PAUSE_MIN, PAUSE_MAX);
        let pause = pause.mul_f64(0.5 + node.env.rng.fraction());
        let key_hash = keys.first().map_or_default(|key| node.hasher.hash(key));
        let unlocked = async {
            match node.replica() {
                Some(replica) => replica.unlocks.next(key_hash).await,
                None => std::future::pending().await,
            }
        };
        let term_ended = async {
            match &mut owner.term_end {
                Some(end) => end.await,
                None => std::future::pending().await,
            }
            owner.term_end = None;
        };
        tokio::select! {
            biased;
            () = term_ended => true,
            () = unlocked => true,
            () = sleep(pause) => false,
        }
    }

    /// The time by which keys expire.
    pub(crate) fn expiry_time(&self) -> Millis {
        self.0.proposer.now()
    }

    /// The longest wait for transactions that make progress.
    #[must_use]
    pub fn lock_wait_max(&self) -> Duration {
        self.0.node.timeout * TIMEOUTS_WAITED_MAX
    }

    /// Unlocks a key if the transaction that has locked it is decided. If its coordinator seems to be gone, it is aborted
    /// first.
    pub(crate) async fn settle(&self, key: &Bytes, lock: KeyLock, until: Instant) {
        let inquiry = self.0.inquiries.about(lock.id);
        let status = self.inquire(lock, &inquiry, Duration::MAX, until).await;
        if let Status::Ended(writes) = status {
            self.unlock_for(std::slice::from_ref(key), lock.id, &writes)
                .await;
        }
    }

    /// For how long others wait for a transaction that gives no sign of life.
    pub(crate) fn patience_for(&self, id: TransactionId) -> Duration {
        owner_patience(self.round_trip(&heartbeat_key(id)), self.0.node.timeout)
    }

    /// How soon a majority of a key's homes nearly always answers this node.
    pub(crate) fn round_trip(&self, key: &[u8]) -> Duration {
        let node = &self.0.node;
        let view = Arc::clone(&node.view.borrow());
        let homes = view.homes(node.hashed(&view, key).partition);
        let time_of = |home: &NodeTag| match *home == node.self_tag {
            true => Some(Duration::ZERO),
            false => node.contacts.known_slow_after([*home].into_iter()),
        };
        let mut times = Vec::from_iter(homes.iter().filter_map(time_of));
        times.sort_unstable();
        let deciding = times.get(homes.len() / 2).or_else(|| times.last());
        deciding.copied().unwrap_or_default().max(PAUSE_MIN)
    }

    /// Renews the heartbeat of this node's transaction, without waiting for the result. `is_blocked`: it waits for a
    /// younger one.
    pub(crate) fn renew_heartbeat(&self, id: TransactionId, is_blocked: bool, lasts: Duration) {
        let node = &self.0.node;
        let now = node.clock.read(node.env.clock.wall()).millis();
        let expires_at = Some(now.saturating_add(lasts));
        let renewal = Change::Set(heartbeat_value(id, is_blocked), expires_at);
        drop(self.submit(&heartbeat_key(id), renewal));
    }

    fn is_locked_here(&self, key: &Bytes) -> bool {
        let node = &self.0.node;
        let key = self.0.proposer.hashed(key, &node.view.borrow());
        node.replica()
            .and_then(|replica| replica.summary(key))
            .is_some_and(|held| held.kind == Kind::Locked)
    }

    /// The status of a transaction whose lock was found `held_for` ago.
    async fn inquire(
        &self,
        lock: KeyLock,
        inquiry: &Inquiry,
        held_for: Duration,
        until: Instant,
    ) -> Status {
        let clock = &self.0.node.env.clock;
        let asked_at = clock.monotonic();
        let Ok(mut latest) = timeout_at(until, inquiry.lock()).await else {
            return Status::Unknown;
        };
        match &*latest {
            Some((status @ Status::Ended(..), _)) => return status.clone(),
            Some((status, learned_at)) if asked_at < *learned_at + PAUSE_MIN => {
                return status.clone();
            }
            Some(_) | None => {}
        }
        let status = match self.read_heartbeat(lock.id).await {
            Some(status) => status,
            None if held_for < INSPECT_AFTER && !self.is_overdue(lock) => Status::Unknown,
            None => self.read_decision(lock, self.is_overdue(lock), until).await,
        };
        *latest = Some((status.clone(), clock.monotonic()));
        status
    }

    /// Reads the heartbeat of a transaction. `None`: it has none, or the heartbeat cannot be read.
    async fn read_heartbeat(&self, id: TransactionId) -> Option<Status> {
        let pending = self.submit(&heartbeat_key(id), Change::Read).ok()?;
        let read = timeout(self.0.node.timeout / 2, pending).await;
        let Ok(Ok(Ok(Reply::Seen(Some((value, ..)), _)))) = read else {
            return None;
        };
        let mut flags = [false, true].into_iter();
        let is_blocked = flags.find(|is_blocked| value == heartbeat_value(id, *is_blocked))?;
        Some(Status::Alive { is_blocked })
    }

    /// Reads the decision of a transaction without a heartbeat. If there is none and it is overdue, aborts it.
    async fn read_decision(&self, lock: KeyLock, is_overdue: bool, until: Instant) -> Status {
        let number = lock.id.number;
        let decision = lock.id.decision_key();
        let step = if is_overdue {
            Step::Abort(number, decision.clone())
        } else {
            Step::Inspect(number, decision.clone())
        };
        match self.step(decision, step, until).await {
            Ok(Reply::Step(StepReply::Committed(_))) => {
                self.recover(lock).await.unwrap_or(Status::Unknown)
            }
            // Also if the decision was lost with its partition: the fate of a key depends only on its own homes.
            Ok(Reply::Step(StepReply::Finished | StepReply::Aborted)) => {
                Status::Ended(Arc::default())
            }
            Ok(_) | Err(_) => Status::Unknown,
        }
    }

    /// Whether a transaction is so old that it needs a heartbeat.
    pub(crate) fn is_overdue(&self, lock: KeyLock) -> bool {
        let node = &self.0.node;
        let now = node.clock.read(node.env.clock.wall()).millis();
        now > lock
            .begun
            .millis()
            .saturating_add(self.patience_for(lock.id))
    }

    /// Reads what a committed transaction has written. If its coordinator seems to be gone, all these keys are unlocked in the
    /// background, so that the decision is not read again for each of them.
    async fn recover(&self, lock: KeyLock) -> Option<Status> {
        let writes = self.committed_writes(lock.id).await?;
        let tasks = &self.0.node.env.tasks;
        let status = Status::Ended(Arc::new(writes.iter().cloned().collect()));
        if self.is_overdue(lock) {
            let this = self.clone();
            let inquiry = self.0.inquiries.about(lock.id);
            tasks.spawn(async move {
                this.unlock(lock.id, &writes).await;
                drop(inquiry);
            });
        }
        Some(status)
    }

    /// Unlocks keys of a transaction that has ended with these writes. Returns whether they are unlocked.
    async fn unlock_for(
        &self,
        keys: &[Bytes],
        id: TransactionId,
        writes: &BTreeMap<Bytes, Write>,
    ) -> bool {
        let write = |key| writes.get(key).unwrap_or(&Write::Nothing).clone();
        let writes = Vec::from_iter(keys.iter().map(|key| (key.clone(), write(key))));
        self.unlock(id, &writes).await != Unlocked::Unknown
    }
}

#[cfg(any(debug_assertions, feature = "testing"))]
impl Updater {
    /// Ends the transaction that has locked the first of these keys, as a node does that wrongly takes it for silent.
    pub fn suspect_holder<'f>(
        &'f self,
        keys: &'f [Bytes],
    ) -> futures_util::future::BoxFuture<'f, ()> {
        Box::pin(async move {
            // Past the queue of the key, which would wait for the lock.
            let read = self.attempt(&keys[0], vec![Change::ReadUpTo(0, None)]);
            let replies = self.carry_out(&keys[0], read).await.unwrap_or_default();
            let until = self.0.node.env.clock.monotonic() + self.0.node.timeout;
            if let Some(&Ok(Reply::Step(StepReply::Locked(lock)))) = replies.first()
                && let Status::Ended(writes) = self.read_decision(lock, true, until).await
            {
                self.unlock_for(keys, lock.id, &writes).await;
            }
        })
    }
}

fn heartbeat_key(id: TransactionId) -> Bytes {
    [&id.decision_key()[..], b"l"].concat().into()
}

fn heartbeat_value(id: TransactionId, is_blocked: bool) -> Bytes {
    [&id.number.to_be_bytes()[..], &[is_blocked.into()]]
        .concat()
        .into()
}

/// Most transactions end within a few round trips. After this time, the owner's heartbeat is read.
pub(crate) const INQUIRE_AFTER: Duration = Duration::from_millis(3);
/// After this time the owner's decision is read too, which may be large.
const INSPECT_AFTER: Duration = Duration::from_millis(50);
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(50);
const TIMEOUTS_WAITED_MAX: u32 = 30;
