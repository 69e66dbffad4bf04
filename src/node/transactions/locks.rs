//! Takes the locks of one attempt.
//!
//! An attempt locks all keys that are free, and keeps them while it waits for the others. If it has many keys, it goes through
//! them in order, one window at a time. That makes deadlocks rare, and cheap to resolve.
//!
//! # Deadlocks
//!
//! An attempt that waits for a younger one says so in its heartbeat. An attempt that waits for an older one with such a
//! heartbeat releases its locks and starts again, keeping its age. The oldest member of a cycle waits for a younger
//! one, so the member that waits for it gives way. Nobody aborts a transaction whose coordinator is alive.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tokio::time::Instant;

use super::allowance::LargeTurn;
use super::heartbeat::Heartbeat;
use super::remote::Needed;
use super::snapshot::bytes_wanted;
use super::work::Need;
use super::{KEYS_AT_ONCE, RetryReason, Transactions, not_applied};
use crate::consensus::{INQUIRE_AFTER, LockWait, Recalls, UpdateError, Waited, Waiter};
use quorate_command::{Reply, State, States, Step, StepReply};
use quorate_core::model::{Database, HlcTime, KeyLock, Kind, Millis, NodeTag, lock};
use quorate_protocol::runner::Ledger;

/// What an attempt does when it meets the lock of another.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum OnLock {
    Wait,
    /// The group's transactions go to a runner.
    Leave,
    /// The first group of a term leaves for a runner that it defers to, and waits for others, but not for long.
    Defer,
    /// A later group begins a new term instead. So a term is short, and is in no deadlock once it has committed.
    EndTerm,
}

/// The locks that an attempt holds and wants.
pub(super) struct LockSet<'a> {
    pub(super) on_lock: OnLock,
    pub(super) recalls: Recalls,
    /// The ledgers among the keys, once they are needed. `None`: the key holds none.
    pub(super) ledgers: BTreeMap<Bytes, Option<Ledger>>,
    transactions: &'a Transactions,
    heartbeat: &'a Heartbeat<'a>,
    /// The keys that the attempt may have locked, and what it knows of them.
    pub(super) held: BTreeMap<Bytes, Need>,
    pub(super) states: States,
    /// The size of the keys and values in `states` when they were locked.
    pub(super) bytes: usize,
    /// The part of `bytes` that was copied or received.
    moved: usize,
    /// What the transactions that were evaluated add to the records.
    pub(super) grown: usize,
    /// See [`Transactions::staged_bytes_max`]. A group that is too large is divided instead.
    pub(super) staged_bytes_max: usize,
    turn: &'a LargeTurn,
    /// See [`State::listed`]: as the keys were locked.
    listed: Vec<(Bytes, Option<(Kind, bool)>)>,
    wanted: BTreeMap<Bytes, WantedKey>,
    /// The last key of the window, and how many keys the next window has.
    window_end: Option<Bytes>,
    window_keys: usize,
    wait: LockWait,
    /// The lock that the attempt has last waited for, and since when.
    blocker: Option<(KeyLock, Instant)>,
}

struct WantedKey {
    need: Need,
    /// No transaction needs it yet, so nothing waits for it.
    is_guess: bool,
    /// The lock that was last found on it.
    owner: Option<KeyLock>,
}

impl<'a> LockSet<'a> {
    pub(super) fn new(
        transactions: &'a Transactions,
        heartbeat: &'a Heartbeat<'a>,
        turn: &'a LargeTurn,
        on_lock: OnLock,
    ) -> Self {
        Self {
            on_lock,
            recalls: Recalls::default(),
            ledgers: BTreeMap::new(),
            transactions,
            heartbeat,
            held: BTreeMap::new(),
            states: States::new(Database::default()),
            bytes: 0,
            moved: 0,
            grown: 0,
            staged_bytes_max: 0,
            turn,
            listed: Vec::new(),
            wanted: BTreeMap::new(),
            window_end: None,
            window_keys: WINDOW_KEYS_MIN,
            wait: LockWait::default(),
            blocker: None,
        }
    }

    /// Adds the keys of a transaction to those that [`Self::advance`] locks. A key that was locked without its value is
    /// locked again to get it.
    pub(super) fn want(&mut self, keys: &mut dyn Iterator<Item = (&Bytes, Need)>) {
        for (key, need) in keys {
            let is_written = self.states.of(key).is_some_and(State::is_changed);
            if is_written || self.held.get(key) >= Some(&need) {
                continue;
            }
            let wanted = self.wanted.entry(key.clone()).or_insert_with(|| WantedKey {
                need,
                is_guess: false,
                owner: None,
            });
            wanted.need = wanted.need.max(need);
        }
    }

    /// In a term: also wants the keys that will probably follow those that are wanted.
    pub(super) fn want_next(&mut self) {
        let is_term = matches!(self.on_lock, OnLock::Defer | OnLock::EndTerm);
        let inner = &self.transactions.0;
        let wanted = self.wanted.keys().take_while(|_| is_term);
        let next = Vec::from_iter(wanted.flat_map(|key| inner.sequences.after(key)));
        for key in next {
            let has_room = self.held.len() + self.wanted.len() < KEYS_AT_ONCE;
            if has_room && !self.held.contains_key(&key) && inner.updater.check_key(&key).is_ok() {
                self.wanted.entry(key).or_insert(WantedKey {
                    need: Need::Value,
                    is_guess: true,
                    owner: None,
                });
            }
        }
    }

    /// Locks the keys that it can, and waits a moment if others are left. Returns whether it has them all.
    pub(super) async fn advance(&mut self) -> Result<bool, RetryReason> {
        let count = self.window();
        let window = self.wanted.iter().take(count);
        let keys = Vec::from_iter(window.map(|(key, wanted)| (key.clone(), wanted.need)));
        self.try_lock(&keys).await?;
        self.wanted.retain(|_, wanted| !wanted.is_guess);
        let Some((key, wanted)) = self.wanted.first_key_value() else {
            self.heartbeat.set_blocked(false);
            return Ok(true);
        };
        if let Some(owner) = wanted.owner {
            self.may_wait_for(key, owner)?;
            Box::pin(self.wait_for(key.clone(), owner)).await?;
        }
        Ok(false)
    }

    /// The keys whose values any script of the group may use without declaring them. With many, to offer them to each would
    /// cost more than it saves.
    pub(super) fn shared(&self) -> Vec<Bytes> {
        let held = self
            .held
            .iter()
            .take_while(|_| self.held.len() <= SHARED_KEYS_MAX);
        held.filter(|(_, need)| **need == Need::Value)
            .map(|(key, _)| key.clone())
            .collect()
    }

    /// See [`Transactions::supply`].
    pub(super) async fn supply(&mut self, wanted: Needed) -> Result<bool, RetryReason> {
        Box::pin(self.transactions.supply(
            &mut self.states,
            Some(self.heartbeat.lock),
            wanted,
            self.turn,
        ))
        .await
    }

    /// True if listings are certain to show the same before and after the unlock.
    pub(super) fn keeps_listings(&self) -> bool {
        self.states.remote().next().is_none()
            && self
                .listed
                .iter()
                .all(|(key, before)| self.states.of(key).map(State::listed) == Some(*before))
    }

    /// Whether a database of the keys was flushed since the attempt began: some of the values may be from before that.
    pub(super) fn was_flushed(&self) -> bool {
        let flushes = self.transactions.0.node.flushes.all();
        let mut flushed = self
            .held
            .keys()
            .map(|key| flushes.of(Database::split(key).0));
        flushed.any(|up_to| up_to.hlc >= self.heartbeat.lock.begun)
    }

    /// How many of the first wanted keys may be locked now. The window moves on when all its keys are held.
    fn window(&mut self) -> usize {
        let inner = &self.transactions.0;
        if self.held.len() + self.wanted.len() <= FEW_KEYS {
            return FEW_KEYS;
        }
        let is_inside = |key: &&Bytes| Some(*key) <= self.window_end.as_ref();
        let left = self.wanted.keys().take_while(is_inside).count();
        if left > 0 {
            return left;
        }
        let is_calm =
            !lock(&inner.node.busy_keys).has_waited_for_locks(inner.node.env.clock.monotonic());
        let count = if is_calm {
            KEYS_AT_ONCE
        } else {
            self.window_keys
        };
        self.window_end = self.wanted.keys().take(count).max().cloned();
        self.window_keys = KEYS_AT_ONCE.min(2 * count);
        count
    }

    /// Locks those of these keys that are free.
    async fn try_lock(&mut self, keys: &[(Bytes, Need)]) -> Result<(), RetryReason> {
        let transactions = self.transactions;
        let lock = self.heartbeat.lock;
        let updater = &transactions.0.updater;
        for round in keys.chunks(KEYS_AT_ONCE) {
            let is_lazy = transactions.room_for_copies(self.moved, self.turn) == 0;
            let steps = Vec::from_iter(round.iter().map(|(key, need)| {
                let step = Step::LockUpTo(lock, if is_lazy { 0 } else { bytes_wanted(*need) });
                (key.clone(), step)
            }));
            let replies = updater
                .steps(steps, transactions.step_deadline(), &self.recalls)
                .await;
            let mut failed = BTreeSet::new();
            let mut error = None;
            for ((key, need), reply) in round.iter().zip(replies) {
                if let Err(why) = self.on_reply(key, *need, reply).await {
                    failed.insert(key.clone());
                    error = Some(not_applied(why));
                }
            }
            if let Some(error) = error {
                return Err(RetryReason::Unavailable(failed, error));
            }
            transactions.reserve(self.moved, self.held.len() + self.wanted.len(), self.turn)?;
        }
        Ok(())
    }

    async fn on_reply(
        &mut self,
        key: &Bytes,
        need: Need,
        reply: Result<Reply, UpdateError>,
    ) -> Result<(), UpdateError> {
        if let Ok(Reply::Step(StepReply::Locked(owner))) = reply {
            if let Some(wanted) = self.wanted.get_mut(key) {
                wanted.owner = Some(owner);
            }
            return Ok(());
        }
        // Even a step that has failed may have locked it.
        self.held.insert(key.clone(), need);
        self.wanted.remove(key);
        let lock = Some(self.heartbeat.lock);
        let has_value = matches!(reply, Ok(Reply::Seen(..)));
        let room = self.transactions.room_for_copies(self.moved, self.turn);
        let reply = reply?;
        let may_be_kept = !has_value && self.heartbeat.lock.id.may_be_term();
        let kept = may_be_kept.then(|| self.transactions.0.kept_values.state_of(key, &reply));
        let state = match kept.flatten() {
            Some(kept) => kept,
            None => {
                let found = self.transactions.state_of(key, need, reply, lock, room);
                found.await?
            }
        };
        if has_value {
            self.held.insert(key.clone(), need.max(Need::Value));
        }
        if self
            .states
            .of(key)
            .is_some_and(|before| before.sighting().version != state.sighting().version)
        {
            // The attempt was so slow that others have aborted it, and it has now locked another value.
            return Err(UpdateError::Unanswered);
        }
        self.bytes += key.len() + state.held_bytes();
        self.moved += key.len() + state.copied_bytes();
        self.listed.push((key.clone(), state.listed()));
        // Each transaction of the group applies expiry at its own time.
        self.states.insert(key.clone(), state, Millis(0));
        Ok(())
    }

    fn may_wait_for(&self, key: &Bytes, owner: KeyLock) -> Result<(), RetryReason> {
        let transactions = self.transactions;
        let node = &transactions.0.node;
        let runner = match self.on_lock {
            OnLock::Wait => None,
            OnLock::EndTerm => return Err(RetryReason::TermOver),
            // The last transaction of the same client may still be unlocking its keys.
            OnLock::Leave if owner.id.coordinator == node.writer => None,
            OnLock::Leave => transactions.runner_after(key, owner),
            // The other transactions of its senders wait too, whatever their keys are.
            OnLock::Defer if self.wait.time(node.env.clock.monotonic()) > node.timeout / 2 => {
                let locked = self
                    .wanted
                    .iter()
                    .filter(|(_, wanted)| wanted.owner.is_some());
                let locked = locked.map(|(key, _)| key.clone()).collect();
                return Err(RetryReason::Unavailable(locked, UpdateError::Locked));
            }
            OnLock::Defer => transactions.senior_runner(owner),
        };
        runner.map_or(Ok(()), |runner| Err(RetryReason::Busy(key.clone(), runner)))
    }

    async fn wait_for(&mut self, key: Bytes, owner: KeyLock) -> Result<(), RetryReason> {
        let node = &self.transactions.0.node;
        let now = node.env.clock.monotonic();
        self.window_keys = WINDOW_KEYS_MIN;
        lock(&node.busy_keys).on_lock_wait(now);
        self.blocker.take_if(|(lock, _)| *lock != owner);
        let (_, since) = *self.blocker.get_or_insert((owner, now));
        let is_older = seniority(self.heartbeat.lock) < seniority(owner);
        let holds_some = !self.held.is_empty();
        self.heartbeat
            .set_blocked(is_older && holds_some && now >= since + INQUIRE_AFTER);
        self.wait.waiter = if holds_some {
            Waiter::Owner
        } else {
            Waiter::Writer
        };
        let of_owner = self
            .wanted
            .iter()
            .filter(|(_, wanted)| wanted.owner == Some(owner));
        let keys = Vec::from_iter(of_owner.map(|(key, _)| key.clone()));
        match self
            .transactions
            .0
            .updater
            .wait_for_owner(&keys, owner, &mut self.wait)
            .await
        {
            Waited::OwnerBlocked if !is_older && holds_some => Err(RetryReason::Deadlock(key)),
            Waited::OwnerBlocked | Waited::Retry => Ok(()),
            Waited::TimedOut => Err(RetryReason::Unavailable(
                BTreeSet::from_iter(keys),
                UpdateError::Locked,
            )),
        }
    }
}

/// A total order of attempts, the oldest first.
const fn seniority(lock: KeyLock) -> (HlcTime, NodeTag, u64) {
    (lock.begun, lock.id.coordinator, lock.id.number)
}

/// The most keys that are locked without windows.
const FEW_KEYS: usize = 64;
pub(super) const SHARED_KEYS_MAX: usize = 256;
/// The window after a wait. It doubles while no key is found locked.
const WINDOW_KEYS_MIN: usize = 16;
