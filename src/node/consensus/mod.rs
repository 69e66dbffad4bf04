//! Atomic updates: from the client's node to the home nodes that accept them.
//!
//! The client's node queues the updates of each key. All queued updates of a key are decided together, under one number;
//! updates that arrive meanwhile are decided next.
//!
//! [`ProposerChoice`] says which node proposes them, and `choice.rs` gathers the facts for it. Usually that is the client's node,
//! which proposes them together with those of other keys: see `proposer/batch.rs`. If a node does not answer, the same updates go
//! to the next one. The state of the key shows whether they were applied before (see [`quorate_protocol::Lineage`]).

mod attempt;
mod budget;

mod choice;
mod forward;
mod kept_replies;
mod leftovers;
mod lock_owners;

mod pending;
pub mod proposer;
mod references;
mod reply_store;
mod script_names;
mod steps;
mod terms;

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use thiserror::Error;
use tokio::time::Instant;

use self::attempt::{Attempt, CallOutcome, Judged, Results, applied, lost};
pub(crate) use self::budget::work_time;
pub use self::kept_replies::KeptReplies;
pub(crate) use self::lock_owners::{INQUIRE_AFTER, LockWait, Waited, Waiter};
pub(crate) use self::pending::{PendingUpdate, ReplyTo, reply_channel};
use self::proposer::batch::{KEYS_TOGETHER_MAX, Tried};
pub use self::proposer::large::UPDATED_BYTES_MAX;
use self::proposer::sources::Sources;
pub use self::proposer::{Proposer, ProposerStats};
pub use self::script_names::ScriptNames;
pub(crate) use self::steps::{Recalls, Unlocked};
pub(crate) use self::terms::OpenTerm;
use super::peers::ring_wait::wait_for_ring;
use crate::clock::writer_after;
use crate::context::NodeContext;
use crate::trace::Wait;
use quorate_command::{Change, Reply, StepReply};
use quorate_core::model::{Backoff, Database, HlcTime, KeyLock, NodeTag, lock};
use quorate_core::wire::Refusal;
use quorate_protocol::times::{CUT_OFF_FOR, absent_after};
use quorate_protocol::{ProposerChoice, QuorumNotMet, UpdateId, Updated, Updates};

/// Why an update has no reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub enum UpdateError {
    /// The update was not applied.
    #[error(
        "{} of {} home nodes needed for the update answered{}; nothing was changed",
        .0.got, .0.need, .0.refusal.map_or_default(|refusal| format!(" ({refusal})"))
    )]
    NotApplied(QuorumNotMet),
    /// The update was refused before any home was asked to vote.
    #[error("{0}; nothing was changed")]
    Refused(Refusal),
    /// The update repeats a `SET` that has met a newer write while a home did not reply.
    #[error(
        "the write has met another one while a home node did not reply: it may have taken effect before that one, or not at all"
    )]
    Raced,
    /// The update may have been applied, or may still be.
    #[error(
        "a majority of the home nodes did not confirm the update in time: it may have taken effect or not; read the key \
         before you try again"
    )]
    Uncertain,
    /// The update was run, but its reply is lost. If it has a condition, it may have changed nothing.
    #[error("the update was run, but its reply is lost; read the key")]
    AnswerLost,
    /// Too many updates are waiting already.
    #[error("too many updates of this key are waiting; nothing was changed")]
    Busy,
    /// A transaction has locked the key for too long.
    #[error("a transaction has locked the key and does not end; nothing was changed")]
    Locked,
    /// A step of a transaction got no reply, and the transaction was aborted.
    #[error("home nodes did not answer the transaction in time; nothing was changed")]
    Unanswered,
    /// A transaction found no turn or no thread in time.
    #[error("too many transactions or scripts are waiting; nothing was changed")]
    Overloaded,
    /// The key has a mergeable value.
    #[error(
        "a mergeable key (keyspace_conflict) cannot be part of an atomic update; nothing was changed"
    )]
    Mergeable,
    /// A transaction has more keys than this limit.
    #[error("at most {0} keys can be used atomically: use fewer at a time; nothing was changed")]
    TooManyKeys(usize),
    /// The values of a transaction's keys have more bytes than this limit.
    #[error(
        "the values of these keys have more than the {0} bytes that can be used atomically: use fewer keys at a time; \
         nothing was changed"
    )]
    TooManyBytes(usize),
}

/// Sends updates to the homes that apply them. Clones share their queues.
#[derive(Clone)]
pub struct Updater(Arc<Inner>);

struct Inner {
    node: Arc<NodeContext>,
    proposer: Proposer,
    keys: Mutex<HashMap<Bytes, VecDeque<Pending>>>,
    /// Keys whose updates are to be decided together.
    fresh: Mutex<Vec<Bytes>>,

    sequence: AtomicU64,
    begun: Mutex<Begun>,
    inquiries: lock_owners::Inquiries,
    terms: terms::OpenTerms,
}

/// An update that waits to be sent.
struct Pending {
    change: Change,
    reply_to: ReplyTo,
}

impl Updater {
    pub(crate) fn new(node: Arc<NodeContext>) -> Self {
        node.follow_view();

        Self(Arc::new_cyclic(|inner| Inner {
            proposer: Proposer::new(Arc::clone(&node), Sources::new(inner, &node)),
            node,
            keys: Mutex::default(),
            fresh: Mutex::default(),

            sequence: AtomicU64::new(0),
            begun: Mutex::default(),
            inquiries: lock_owners::Inquiries::default(),
            terms: Mutex::default(),
        }))
    }

    /// What applies the updates that this node receives as a home.
    #[must_use]
    pub fn proposer(&self) -> &Proposer {
        &self.0.proposer
    }

    /// Queues an update. Updates of one key are applied in the order in which they are queued.
    pub(crate) fn submit(&self, key: &Bytes, change: Change) -> Result<PendingUpdate, UpdateError> {
        self.check_key(key)?;
        self.submit_unchecked(key, change)
    }

    /// Like [`Self::submit`], but also for a key in a mergeable keyspace.
    pub(crate) fn submit_unchecked(
        &self,
        key: &Bytes,
        change: Change,
    ) -> Result<PendingUpdate, UpdateError> {
        let (reply_to, reply_rx) = reply_channel();
        let pending = Pending { change, reply_to };
        let mut keys = self.keys();
        if let Some(queue) = keys.get_mut(key) {
            if queue.len() >= PENDING_MAX {
                return Err(UpdateError::Busy);
            }
            queue.push_back(pending);
            return Ok(reply_rx);
        }
        if keys.len() >= KEYS_MAX {
            return Err(UpdateError::Busy);
        }
        keys.insert(key.clone(), VecDeque::from([pending]));
        drop(keys);
        self.start(key.clone());
        Ok(reply_rx)
    }

    /// Whether updates of a key are in progress, and go to its first home because other nodes change it too.
    pub(crate) fn is_contended(&self, key: &Bytes) -> bool {
        let is_updating = self.keys().contains_key(key);
        is_updating
            && self.choice_for_key(key, self.0.node.env.clock.monotonic())
                == ProposerChoice::FirstHome
    }

    /// Checks that the writes of a key have an order.
    pub(crate) fn check_key(&self, key: &[u8]) -> Result<(), UpdateError> {
        let kind = self.0.node.merging.conflicts.kind_of(key);
        kind.map_or(Ok(()), |_| Err(UpdateError::Mergeable))
    }

    /// Starts to process the queue of a key.
    fn start(&self, key: Bytes) {
        let this = self.clone();
        let tasks = &self.0.node.env.tasks;
        let now = self.0.node.env.clock.monotonic();
        if self.choice_for_key(&key, now) != ProposerChoice::Own || self.0.proposer.is_active(&key)
        {
            tasks.spawn(Box::pin(async move { this.work(key, None).await }));
            return;
        }
        // std Mutex: never held across an await.
        let mut fresh = lock(&self.0.fresh);
        let is_first = fresh.is_empty();
        fresh.push(key);
        if is_first {
            tasks.spawn(Box::pin(async move { this.decide_together().await }));
        }
    }

    /// Some of the keys whose processing has just started. If there are more, another task decides them.
    fn take_fresh(&self) -> Vec<Bytes> {
        // std Mutex: never held across an await.
        let mut fresh = lock(&self.0.fresh);
        let count = fresh.len().min(KEYS_TOGETHER_MAX);
        let rest = fresh.split_off(count);
        if !rest.is_empty() {
            let this = self.clone();
            let decide = Box::pin(async move { this.decide_together().await });
            self.0.node.env.tasks.spawn(decide);
        }
        std::mem::replace(&mut *fresh, rest)
    }

    /// Decides the first updates of keys whose processing has just started.
    async fn decide_together(&self) {
        // Lets all connections that are ready add theirs first.
        tokio::task::yield_now().await;
        let fresh = self.take_fresh();
        let mut batch = Vec::with_capacity(fresh.len());
        let mut senders = Vec::with_capacity(fresh.len());
        let are_few = fresh.len() <= FORWARDED_TOGETHER_MAX;
        for key in fresh {
            let (changes, reply_to) = self.take_changes(&key);
            if changes.is_empty() {
                continue;
            }
            let mut attempt = self.attempt(&key, changes);
            attempt.has_rival = false;
            let goes_near = || {
                matches!(
                    self.first_choice(&key, &attempt),
                    ProposerChoice::NearHome(_)
                )
            };
            if attempt.is_alone() || (are_few && goes_near()) {
                self.decide_alone(key, attempt, reply_to);
                continue;
            }
            senders.push(Some((key.clone(), attempt.started, reply_to)));
            batch.push((key, attempt.updates));
        }
        let report = |place: usize, tried| {
            let Some((key, started, reply_to)) = senders.get_mut(place).and_then(Option::take)
            else {
                return;
            };
            match tried {
                Tried::Applied(updates, updated) => {
                    let results = match updated {
                        Updated::Applied(replies) => Ok(applied(replies)),
                        Updated::Lost(count) => Ok(lost(count, updates.changes.len())),
                        Updated::NotApplied(_) | Updated::Unknown | Updated::TooOld => {
                            Err(UpdateError::Uncertain)
                        }
                    };
                    match self.deliver(&key, updates.changes, reply_to, results) {
                        None => self.go_on(key),
                        Some(lock) => self.go_on_unlocked(key, lock),
                    }
                }
                Tried::Left {
                    updates,
                    is_preempted,
                } => {
                    if is_preempted {
                        self.0.proposer.on_preempted(&key);
                    }
                    let attempt = Attempt {
                        // Only this node's copy may know of a result that it has proposed. If homes did not vote, another
                        // one would wait for them too, and nobody would know whether it had succeeded.
                        has_rival: is_preempted && !updates.is_open,
                        ..self.attempt_of(&key, updates, started)
                    };
                    self.decide_alone(key, attempt, reply_to);
                }
            }
        };
        self.0.proposer.try_together(batch, report).await;
    }

    /// Has a home decide these updates, and then processes the rest of the queue in the same way.
    fn decide_alone(&self, key: Bytes, attempt: Attempt, reply_to: Vec<ReplyTo>) {
        let this = self.clone();
        self.0.node.env.tasks.spawn(Box::pin(async move {
            let lock = this.carry_out_and_deliver(&key, attempt, reply_to).await;
            this.work(key, lock).await;
        }));
    }

    /// Processes the rest of a key's queue.
    fn go_on(&self, key: Bytes) {
        let mut keys = self.keys();
        if keys.get(&key).is_some_and(VecDeque::is_empty) {
            keys.remove(&key);
            return;
        }
        drop(keys);
        self.start(key);
    }

    /// Processes the rest of a key's queue as soon as the key is unlocked.
    fn go_on_unlocked(&self, key: Bytes, lock: KeyLock) {
        let this = self.clone();
        let work = Box::pin(async move { this.work(key, Some(lock)).await });
        self.0.node.env.tasks.spawn(work);
    }

    /// Processes a key's queue until it is empty. `lock`: a transaction has locked the key.
    async fn work(&self, key: Bytes, mut lock: Option<KeyLock>) {
        let mut waited = LockWait::default();
        loop {
            let is_unlocked = match lock {
                Some(lock) => Box::pin(self.hold_queue(&key, lock, &mut waited)).await,
                None => {
                    waited = LockWait::default();
                    true
                }
            };
            let (changes, reply_to) = self.take_changes(&key);
            if changes.is_empty() {
                return;
            }
            if !is_unlocked {
                let results = Err(UpdateError::Locked);
                lock = self.deliver(&key, changes, reply_to, results);
                continue;
            }

            let mut attempt = self.attempt(&key, changes);
            attempt.has_rival = self.0.proposer.has_rival(&key, attempt.started);
            lock = self.carry_out_and_deliver(&key, attempt, reply_to).await;
        }
    }

    /// Lets the queued updates of a locked key wait for a moment. Returns `false` if they have waited too long.
    async fn hold_queue(&self, key: &Bytes, lock: KeyLock, waited: &mut LockWait) -> bool {
        let clock = &self.0.node.env.clock;
        let begun = clock.monotonic();
        if let Some(queue) = self.keys().get_mut(key) {
            let only_reads = queue.iter().all(|pending| pending.change.is_read());
            waited.waiter = if only_reads {
                Waiter::Reader
            } else {
                Waiter::Writer
            };
        }
        let is_in_time = self.wait_for_unlock(key, lock, waited).await;
        let time = clock.monotonic() - begun;
        for pending in self.keys().get_mut(key).into_iter().flatten() {
            pending.reply_to.waits.add(Wait::Lock, time);
        }
        is_in_time
    }

    async fn carry_out_and_deliver(
        &self,
        key: &Bytes,
        attempt: Attempt,
        reply_to: Vec<ReplyTo>,
    ) -> Option<KeyLock> {
        let changes = attempt.updates.changes.clone();
        let results = self.carry_out(key, attempt).await;
        self.deliver(key, changes, reply_to, results)
    }

    /// Sends the results of updates to those that wait for them. If a transaction has locked the key, those that must wait
    /// for its end are put back, and its lock is returned.
    fn deliver(
        &self,
        key: &Bytes,
        changes: Vec<Change>,
        reply_to: Vec<ReplyTo>,
        results: Result<Results, UpdateError>,
    ) -> Option<KeyLock> {
        let results = match results {
            Ok(results) if results.len() <= reply_to.len() => results,
            Ok(_) => vec![Err(UpdateError::AnswerLost); reply_to.len()],
            Err(error) => vec![Err(error); reply_to.len()],
        };
        let mut waiting = Vec::new();
        let mut locked_by = None;
        let mut pending = changes.into_iter().zip(reply_to);
        let closed = self.recalls_closed([key]);
        let mut held_back = Vec::new();
        for (result, (change, reply_to)) in results.into_iter().zip(pending.by_ref()) {
            let mut result =
                result.and_then(|reply| change.unless_raced(reply).ok_or(UpdateError::Raced));
            if result.as_ref().is_ok_and(Reply::is_out_of_memory) && !change.is_script() {
                self.0.node.count_refusal();
                result = Err(UpdateError::NotApplied(QuorumNotMet {
                    need: 1,
                    got: 0,
                    refusal: Some(Refusal::OutOfMemory),
                }));
            }
            if let Ok(Reply::Step(StepReply::Locked(lock))) = result {
                locked_by = Some(lock);
                // A client may have sent a write before its read.
                let is_read = |before: &Pending| before.change.is_read();
                let change = change.after(lock, waiting.iter().all(is_read));
                waiting.push(Pending { change, reply_to });
            } else if closed.is_some() {
                held_back.push((reply_to, result));
            } else {
                reply_to.send(result);
            }
        }
        if let Some(closed) = closed {
            let clock = Arc::clone(&self.0.node.env.clock);
            self.0.node.env.tasks.spawn(async move {
                let begun = clock.monotonic();
                closed.await;
                let waited = clock.monotonic() - begun;
                for (mut reply_to, result) in held_back {
                    reply_to.waits.add(Wait::Recall, waited);
                    reply_to.send(result);
                }
            });
        }
        waiting.extend(pending.map(|(change, reply_to)| Pending { change, reply_to }));
        if !waiting.is_empty() {
            self.put_back(key, waiting.into_iter());
        }
        locked_by
    }

    /// See [`NodeContext::recalls_closed`].
    fn recalls_closed(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Option<BoxFuture<'static, ()>> {
        let node = &self.0.node;
        // No lease serves the records of the nodes themselves. So a lost holder does not delay the end of its transactions.
        let keys = keys.into_iter();
        let leased = keys.filter(|key| Database::split(key.as_ref()).0 != Database::SYSTEM);
        node.recalls_closed(leased.map(|key| node.hasher.hash(key.as_ref())))
    }

    /// Puts back updates that were not started because the replies to the earlier ones are long.
    /// They are sent next, under a new number, before those that came later.
    fn put_back(&self, key: &Bytes, rest: impl DoubleEndedIterator<Item = Pending>) {
        let mut keys = self.keys();
        // The queue exists for as long as this task processes it.
        let queue = keys.entry(key.clone()).or_default();
        rest.rev().for_each(|pending| queue.push_front(pending));
    }

    /// The queued updates that are decided together, and who waits for them. If there are none, removes the queue.
    fn take_changes(&self, key: &Bytes) -> (Vec<Change>, Vec<ReplyTo>) {
        let mut keys = self.keys();
        let Some(queue) = keys.get_mut(key).filter(|queue| !queue.is_empty()) else {
            keys.remove(key);
            return (Vec::new(), Vec::new());
        };
        let count = sent_together(queue);
        let mut taken = (Vec::with_capacity(count), Vec::with_capacity(count));
        taken.extend(
            queue
                .drain(..count)
                .map(|pending| (pending.change, pending.reply_to)),
        );
        taken
    }

    fn attempt(&self, key: &Bytes, changes: Vec<Change>) -> Attempt {
        let (id, begun) = self.begin();
        let updates = Updates {
            id,
            begun,
            is_open: false,
            proposed: Vec::new(),
            reply_bytes: None,
            changes,
        };
        self.attempt_of(key, updates, self.0.node.env.clock.monotonic())
    }

    /// An attempt that began at this time to apply these updates.
    fn attempt_of(&self, key: &Bytes, updates: Updates, started: Instant) -> Attempt {
        let node = &self.0.node;
        let made = match updates.changes.iter().map(Change::made_bytes).max() {
            Some(made @ 1..) => made.min(node.collections.of_ring(&node.memory).grown),
            _ => 0,
        };
        // This node's own copy may be a different one, but usually has about that length.
        let known = self.0.proposer.known_bytes(key, started);
        let is_step = updates.changes.iter().all(Change::is_step);
        Attempt {
            started,
            has_rival: true,
            is_first_try: true,
            is_near: false,
            value_bytes: known.max(made),
            source_bytes: if is_step { made } else { 0 },
            sent_bytes: updates.changes.iter().map(Change::bytes).sum(),
            doubts: updates.is_open.into(),
            updates,
            is_renewed: false,
            refused_for_good: 0,
            not_applied: QuorumNotMet {
                need: 0,
                got: 0,
                refusal: None,
            },
        }
    }

    /// Sends changes to one home after the other, until one has applied them.
    async fn carry_out(&self, key: &Bytes, mut attempt: Attempt) -> Result<Results, UpdateError> {
        let node = &self.0.node;
        let mut tried = Vec::new();
        let mut backoff = BACKOFF;
        let mut cut_off_at = None;
        let mut unanswered = Vec::new();
        loop {
            let now = node.env.clock.monotonic();
            let deadline = attempt.started + attempt.time(node.timeout);
            let reach = self.reach(key);
            attempt.not_applied.need = reach.need;
            if now >= deadline {
                break;
            }
            if reach.got >= reach.need || node.contacts.is_settling(now) {
                cut_off_at = None;
            } else if now >= *cut_off_at.get_or_insert(now + CUT_OFF_FOR) {
                // No majority is reachable, and waiting does not help.
                attempt.not_applied = reach;
                break;
            }
            // If this node is cut off, no other home could reach a majority either.
            let home = cut_off_at
                .is_none()
                .then(|| self.next_proposer(key, &mut attempt, &tried));
            let Some(home) = home.flatten() else {
                if attempt.refused_for_good > 0 && attempt.refused_for_good == tried.len() {
                    // All of them would refuse again. A home that was tried before may have applied it.
                    break;
                }
                if self.is_hopeless(key, &attempt) {
                    break;
                }
                // All homes were tried. Meanwhile the membership may change, or a home may complete its sync.
                tried.clear();
                attempt.refused_for_good = 0;
                wait_for_ring(&node.view, (now + backoff.take()).min(deadline)).await;
                continue;
            };
            self.probe_passed_over(key, home, now);
            let mut outcome = match home == node.self_tag {
                true => self.submit_here(key, &attempt).await,
                false => self.forward(home, key, &mut attempt, &mut unanswered).await,
            };
            if attempt.is_near && outcome.is_declined() {
                self.0.proposer.hand_over(key);
                continue;
            }
            tried.push(home);
            let late_from = now + attempt.time(absent_after(node.timeout));
            self.avoid(home, &outcome, late_from);
            if matches!(outcome, CallOutcome::HomeReply(Updated::Lost(_))) {
                let late = self.late_replies(std::mem::take(&mut unanswered), &attempt);
                outcome = late.await.unwrap_or(outcome);
            }
            let value_bytes_max = node.collections.record_bytes;
            match attempt.judge(outcome, value_bytes_max, || self.renewed()) {
                Judged::Over(result) => return result,
                Judged::SameAgain => _ = tried.pop(),
                Judged::Next => {}
            }
        }
        attempt.last_result(Box::pin(self.arrived(unanswered, &attempt)).await)
    }

    /// Whether homes have refused updates for a reason that will not pass in a moment.
    fn is_hopeless(&self, key: &Bytes, attempt: &Attempt) -> bool {
        let node = &self.0.node;
        let view = Arc::clone(&node.view.borrow());
        let liveness = node.liveness(&view, node.env.clock.monotonic());
        match attempt.not_applied.refusal {
            Some(Refusal::NoVote) => {
                liveness.has_lost_home(node.hashed(&view, key).partition)
                    && node.presence(key, false).is_stalled()
            }
            Some(Refusal::OtherRing) => liveness.is_shut_out(),
            _ => false,
        }
    }

    /// How many homes of a key can be reached, and how many an update needs.
    pub fn reach(&self, key: &Bytes) -> QuorumNotMet {
        let node = &self.0.node;
        let view = node.view.borrow();
        node.liveness(&view, node.env.clock.monotonic())
            .reach(node.hashed(&view, key).partition)
    }

    /// Prefers other homes for a while, if this one has failed. `end`: from when on it was late.
    fn avoid(&self, home: NodeTag, outcome: &CallOutcome, end: Instant) {
        let now = self.0.node.env.clock.monotonic();
        if let Some(time) = Attempt::avoided_for(outcome, now >= end) {
            self.0.node.contacts.avoid(home, now + time);
        }
    }

    async fn submit_here(&self, key: &Bytes, attempt: &Attempt) -> CallOutcome {
        let updates = attempt.updates.clone();
        let until = self.until(attempt);
        match self.0.proposer.submit(key.clone(), updates, until) {
            Ok(reply_rx) => reply_rx
                .await
                .map_or(CallOutcome::Silent, CallOutcome::HomeReply),
            Err(refusal) => CallOutcome::HomeReply(Updated::refused(refusal)),
        }
    }

    /// The deadline of an attempt by the hybrid clock, which may have jumped to that of a faster node since it began.
    fn until(&self, attempt: &Attempt) -> HlcTime {
        let node = &self.0.node;
        let now = node.env.clock.now();
        let deadline = attempt.started + attempt.time(node.timeout);
        let left = deadline.saturating_duration_since(now.monotonic);
        HlcTime::from_millis(node.clock.read(now.wall).millis().saturating_add(left))
    }

    /// The ID and the start time of updates.
    fn begin(&self) -> (UpdateId, HlcTime) {
        let node = &self.0.node;
        let mut before = self.begun();
        let now = node.clock.tick(node.env.clock.wall());
        let begun = before.begin_at(now);
        let id = UpdateId {
            // Under one coordinator ID, start times never decrease as sequence numbers grow.
            coordinator: writer_after(node.writer, before.clock_drops),
            sequence: self.0.sequence.fetch_add(1, Ordering::Relaxed),
        };
        (id, begun)
    }

    /// A new start time, later than everything this node has seen, for updates that were refused as too old.
    fn renewed(&self) -> HlcTime {
        let node = &self.0.node;
        let mut before = self.begun();
        before.begin_at(node.clock.tick(node.env.clock.wall()))
    }

    /// The latest start time. It is forgotten when the clock is reset.
    fn begun(&self) -> MutexGuard<'_, Begun> {
        // std Mutex: never held across an await.
        let mut begun = lock(&self.0.begun);
        let clock_drops = self.0.node.clock.resets();
        if begun.clock_drops != clock_drops {
            *begun = Begun {
                clock_drops,
                latest: HlcTime::default(),
            };
        }
        begun
    }

    fn keys(&self) -> MutexGuard<'_, HashMap<Bytes, VecDeque<Pending>>> {
        // std Mutex: never held across an await.
        lock(&self.0.keys)
    }
}

/// How many of the first updates of a queue are sent together: at least one.
fn sent_together(queue: &VecDeque<Pending>) -> usize {
    let mut bytes = 0;
    let fits = |pending: &&Pending| {
        bytes += pending.change.bytes();
        // Scripts are sent separately, so that one that takes too long does not make other updates fail.
        bytes <= TOGETHER_BYTES_MAX && pending.change.is_script() == queue[0].change.is_script()
    };
    queue
        .iter()
        .take(TOGETHER_MAX)
        .take_while(fits)
        .count()
        .max(1)
}

impl fmt::Debug for Updater {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Updater")
            .field("keys", &self.keys().len())
            .finish_non_exhaustive()
    }
}

/// The latest start time of updates since the last reset of the clock.
#[derive(Debug, Default)]
pub(crate) struct Begun {
    pub(super) clock_drops: u64,
    pub(super) latest: HlcTime,
}

impl Begun {
    /// Returns the start time for new updates, and remembers it: `moment`, or the latest start time so far if that is
    /// later.
    pub(super) fn begin_at(&mut self, moment: HlcTime) -> HlcTime {
        self.latest = self.latest.max(moment);
        self.latest
    }
}

/// Keys with updates in progress.
const KEYS_MAX: usize = 100_000;
/// Waiting updates of one key.
const PENDING_MAX: usize = 16_384;
/// Updates that are sent together.
const TOGETHER_MAX: usize = 256;
const TOGETHER_BYTES_MAX: usize = 1024 * 1024;
/// With more keys, this node proposes even if a home is near: their shared messages save more than a round trip costs.
const FORWARDED_TOGETHER_MAX: usize = 32;
const BACKOFF: Backoff = Backoff::millis(10, 100);

#[cfg(test)]
mod tests;
