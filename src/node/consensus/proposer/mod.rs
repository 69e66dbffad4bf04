//! Applies updates for any node that requests it, one after the other for each key.
//!
//! Any node may do this for any key at any time. Usually one home node does it on behalf of all:
//! then proposers do not compete, and updates that arrive together are applied together.

pub mod answer;
pub(crate) mod batch;
pub mod driver;
pub(crate) mod homes;
pub(crate) mod laggards;
pub mod large;
mod large_keys;
mod long_replies;
mod offers;
mod patient;
pub mod reply_queue;
mod rivals;
pub(crate) mod round;
mod sender;
pub(super) mod sources;

use std::collections::{HashMap, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, timeout, timeout_at};

use self::answer::HomeReply;
use self::driver::drive_alone;
use self::homes::{Homes, Senders, held_bytes, is_large};
use self::laggards::Laggards;
use self::large::{LargePromise, LargeTurns};
use self::large_keys::LargeKeys;
use self::patient::PatientProposal;
use self::reply_queue::ReplyQueue;
use self::round::Round;
use self::sender::RequestSender;
use self::sources::{Sources, have_source};
use super::KeptReplies;
use super::budget::Budget;
use super::script_names::ScriptNames;
use crate::context::NodeContext;
use crate::service::is_short_change;
use quorate_command::{Change, Limit};
use quorate_core::model::{HashedKey, HlcTime, Kind, Record, Version, counters, lock};
use quorate_core::ring::View;
use quorate_core::wire::{RESPONSE_VALUES_BYTES_MAX, Refusal};
use quorate_env::{ComputeError, Now};
use quorate_net::LARGE_BYTES;
use quorate_protocol::{
    Evaluated, Evaluation, Promise, UpdateAction, UpdateOp, UpdatePlan, Updated, Updates, Voters,
};

/// Applies updates. Clones share their queues.
#[derive(Clone)]
pub struct Proposer(Arc<Inner>);

struct Inner {
    node: Arc<NodeContext>,
    senders: Senders,
    keys: Mutex<HashMap<Bytes, Queue>>,
    large_keys: Mutex<LargeKeys>,
    is_stopping: AtomicBool,
    large: LargeTurns,
    kept_replies: Arc<KeptReplies>,
    script_names: ScriptNames,
    sources: Sources,
    stats: ProposerStats,
}

/// Updates of one key that wait for their turn.
#[derive(Debug, Default)]
struct Queue {
    waiting: VecDeque<Waiting>,
    wake: Arc<Notify>,
}

#[derive(Debug)]
struct Waiting {
    updates: Updates,
    /// The updates are not started after this time, by the hybrid clock.
    until: HlcTime,
    reply_to: oneshot::Sender<Updated>,
}

impl Proposer {
    pub(super) fn new(node: Arc<NodeContext>, sources: Sources) -> Self {
        let requests = Arc::new(RequestSender::default());
        let sending = Arc::clone(&requests).run(Arc::clone(&node));
        node.env.tasks.spawn_named("the sender of votes", sending);
        let large = LargeTurns::new(&node.memory);
        Self(Arc::new(Inner {
            senders: Senders {
                requests,
                laggards: Arc::new(Laggards::new(&node)),
            },
            kept_replies: KeptReplies::new(&node),
            script_names: ScriptNames::default(),
            sources,
            node,
            keys: Mutex::default(),
            large_keys: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            large,
            stats: ProposerStats::default(),
        }))
    }

    /// The scripts that nodes send each other by name.
    #[must_use]
    pub fn script_names(&self) -> &ScriptNames {
        &self.0.script_names
    }

    pub(super) fn sources(&self) -> &Sources {
        &self.0.sources
    }

    /// What was counted so far.
    #[must_use]
    pub fn stats(&self) -> &ProposerStats {
        &self.0.stats
    }

    /// The length of the value that this node holds of a key; 0 if no value in the store is long enough to matter.
    #[must_use]
    pub fn held_bytes(&self, key: &Bytes) -> usize {
        held_bytes(&self.0.node, key)
    }

    /// The length of a key's value by [`Self::held_bytes`] or, if that is 0, the length that a home has reported lately.
    pub(crate) fn known_bytes(&self, key: &Bytes, now: Instant) -> usize {
        let node = &self.0.node;
        match self.held_bytes(key) {
            0 => lock(&self.0.large_keys)
                .large_bytes(node.hasher.hash(key), now)
                .unwrap_or(0),
            held => held,
        }
    }

    /// A home has reported a large value.
    pub(crate) fn note_large(&self, key: &[u8], bytes: usize) {
        let node = &self.0.node;
        lock(&self.0.large_keys).on_large(
            node.hasher.hash(key),
            bytes.min(node.collections.record_bytes),
            node.env.clock.monotonic(),
        );
    }

    /// True if this proposer is applying updates of the key now, or expects more.
    pub(super) fn is_active(&self, key: &Bytes) -> bool {
        self.keys().contains_key(key)
    }

    /// Queues updates of a key. They are not started after `until`.
    pub fn submit(
        &self,
        key: Bytes,
        updates: Updates,
        until: HlcTime,
    ) -> Result<oneshot::Receiver<Updated>, Refusal> {
        if have_source(&updates) {
            return self.0.sources.submit(key, updates, until);
        }
        let (reply_to, reply) = oneshot::channel();
        let waiting = Waiting {
            updates,
            until,
            reply_to,
        };
        let mut keys = self.keys();
        if let Some(queue) = keys.get_mut(&key) {
            if queue.waiting.len() >= WAITING_MAX {
                return Err(Refusal::Busy);
            }
            queue.waiting.push_back(waiting);
            queue.wake.notify_one();
            return Ok(reply);
        }
        if keys.len() >= KEYS_MAX {
            return Err(Refusal::Busy);
        }
        let mut queue = Queue::default();
        queue.waiting.push_back(waiting);
        let wake = Arc::clone(&queue.wake);
        keys.insert(key.clone(), queue);
        drop(keys);
        let this = self.clone();
        let tasks = &self.0.node.env.tasks;
        // Boxed: its state takes kilobytes, which would be copied while the task is spawned.
        tasks.spawn(Box::pin(async move { this.work(key, wake).await }));
        Ok(reply)
    }

    /// Processes a key's queue, until nothing has arrived for a while.
    async fn work(&self, key: Bytes, wake: Arc<Notify>) {
        let mut turns = 0_u32;
        loop {
            let batch = self.take(&key);
            if !batch.is_empty() {
                self.apply(&key, batch).await;
                turns = turns.saturating_add(1);
                continue;
            }
            // If many keys are updated, most of them get only an occasional update. So wait for
            // more only where several have followed each other.
            let keys = self.keys().len();
            let is_followed = turns > 1 || keys <= FEW_KEYS;
            if keys <= LINGERING_MAX
                && is_followed
                && timeout(LINGER, wake.notified()).await.is_ok()
            {
                continue;
            }
            let mut keys = self.keys();
            if keys.get(&key).is_some_and(|queue| queue.waiting.is_empty()) {
                keys.remove(&key);
                return;
            }
        }
    }

    /// What the proposer shares with the rest of its node.
    pub fn node(&self) -> &NodeContext {
        &self.0.node
    }

    pub(super) fn parts(&self) -> (&Arc<NodeContext>, &Senders) {
        (&self.0.node, &self.0.senders)
    }

    /// Sends all requests to peers that wait to be sent.
    pub(super) fn flush(&self) {
        self.0.senders.requests.flush(&self.0.node);
    }

    /// Sends the releases of unused promises now, so that they reach the homes before the plain writes that follow.
    pub(crate) fn flush_notices(&self) {
        self.0.senders.requests.flush_notices(&self.0.node);
    }

    pub(super) fn hashed<'a>(&self, key: &'a Bytes, view: &View) -> HashedKey<'a> {
        let hash = self.0.node.hasher.hash(key);
        HashedKey {
            bytes: key,
            hash,
            partition: view.params().partitions.of(hash),
        }
    }

    /// Takes as many waiting updates as are applied together.
    fn take(&self, key: &Bytes) -> Vec<Waiting> {
        let mut keys = self.keys();
        let Some(queue) = keys.get_mut(key) else {
            return Vec::new();
        };
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(waiting) = queue.waiting.front() {
            let changes = waiting.updates.changes.iter();
            bytes += changes.map(Change::bytes).sum::<usize>();
            if !taken.is_empty() && (bytes > TOGETHER_BYTES_MAX || taken.len() >= TOGETHER_MAX) {
                break;
            }
            taken.extend(queue.waiting.pop_front());
        }
        taken
    }

    /// Refuses the updates that cannot be started any more, and returns the others.
    fn timely(&self, batch: Vec<Waiting>) -> Vec<Waiting> {
        let node = &self.0.node;
        let now = node.clock.read(node.env.clock.wall());
        let mut timely = Vec::with_capacity(batch.len());
        for waiting in batch {
            let refusal = match self.observe_moment(waiting.updates.begun) {
                Ok(()) if waiting.until > now => {
                    timely.push(waiting);
                    continue;
                }
                Ok(()) => Refusal::TooLate,
                Err(refusal) => refusal,
            };
            // The caller may have given up.
            let _gone = waiting.reply_to.send(Updated::refused(refusal));
        }
        timely
    }

    /// About how much of a value these updates copy. A short change of a collection shares the rest.
    fn copied_bytes(&self, key: &Bytes, batch: &[Waiting]) -> usize {
        let node = &self.0.node;
        let held = self.held_bytes(key);
        if held <= node.value_bytes_max {
            return held;
        }
        let updates = batch
            .iter()
            .flat_map(|waiting| &waiting.updates.changes)
            .flat_map(Change::updates);
        let bytes = updates.map(|update| node.reply_bytes(key, update).unwrap_or(held));
        bytes.max().unwrap_or(0).min(node.value_bytes_max)
    }

    /// Applies updates together and replies to their callers.
    async fn apply(&self, key: &Bytes, batch: Vec<Waiting>) {
        let node = &self.0.node;
        let changes = batch.iter().flat_map(|waiting| &waiting.updates.changes);
        let added = match changes.map(Change::made_bytes).max() {
            Some(made @ LARGE_BYTES..) => made.saturating_sub(self.held_bytes(key)),
            _ => 0,
        };
        let bytes = self.copied_bytes(key, &batch).max(added);
        let _turn = self.0.large.take(bytes).await;

        let timely = self.timely(batch);
        if timely.is_empty() {
            return;
        }
        let view = Arc::clone(&node.view.borrow());
        let hashed = self.hashed(key, &view);
        let moment = node.env.clock.now();
        let reach = node
            .liveness(&view, moment.monotonic)
            .reach(hashed.partition);
        let homes = Homes::new(node, &self.0.senders, &view, hashed, moment);
        let is_behind = self.is_behind(hashed.hash, &homes);
        if reach.got < reach.need || is_behind {
            // The callers get a reply at once, nothing was started.
            let refused = match is_behind {
                true => Updated::refused(Refusal::OtherBase),
                false => Updated::NotApplied(reach),
            };
            for waiting in timely {
                let _gone = waiting.reply_to.send(refused.clone());
            }
            return;
        }
        let begun = homes.now.monotonic;
        let plan = self.plan(&homes, reach.need);
        let (updates, senders): (Vec<_>, Vec<_>) = timely
            .into_iter()
            .map(|waiting| (waiting.updates, waiting.reply_to))
            .unzip();
        let own = node.clock.writer(node.writer);
        let is_own = updates
            .iter()
            .all(|updates| updates.id.coordinator.of_plain_writes() == own);
        let budget = Budget::new(begun, node.timeout);
        let mut round = Round::new(key, homes, reach.need, budget, ReplyQueue::default());
        round.is_own = is_own;
        let proposal = PatientProposal::new(self, UpdateOp::new(plan, updates), round);
        let Some(ended) = drive_alone(proposal, &*node.env.clock).await else {
            return;
        };
        let PatientProposal { op, round, .. } = *ended;
        if op.has_met_rival() {
            self.hand_over(key);
        }
        for ballot in op.unused() {
            round.homes.release(Voters::EVERYONE, ballot);
        }
        for (reply_to, (updates, updated)) in senders.into_iter().zip(op.outcomes()) {
            self.stats().count(&updates, &updated);
            self.reply(reply_to, updates.id, updated, &round);
        }
    }

    pub(crate) fn plan(&self, homes: &Homes<'_>, need: u8) -> UpdatePlan {
        UpdatePlan {
            homes: homes.count(),
            need,
            voters: homes.voters(),
            database: homes.database(),
            lead: self.0.node.lead(),
            value_bytes_max: self.0.node.result_bytes_max(),
            ring: homes.ring(),
            is_ordered: true,
        }
    }

    /// Continues with the present homes, if the ring has changed since the last round.
    fn follow_ring<'a>(&'a self, op: &mut UpdateOp, round: &mut Round<'a>) {
        let node = &self.0.node;
        let view = Arc::clone(&node.view.borrow());
        if view.version() != round.homes.ring() {
            let key = self.hashed(round.key, &view);
            round.need = node
                .liveness(&view, round.homes.now.monotonic)
                .reach(key.partition)
                .need;
            round.homes = Homes::new(node, &self.0.senders, &view, key, round.homes.now);
            op.on_other_homes(self.plan(&round.homes, round.need));
        }
    }

    /// Requests the promises that are due, of these homes at most. Returns the reply of this node's own copy.
    fn send_prepare(
        &self,
        op: &UpdateOp,
        among: Voters,
        round: &mut Round<'_>,
    ) -> Option<HomeReply> {
        let due = op.to_ask();
        let asked = Voters::those(round.homes.count(), |home| {
            due.contains(home) && among.contains(home)
        });
        if round.homes.peers(asked).next().is_some() {
            self.0.stats.prepares.fetch_add(1, Ordering::Relaxed);
        }
        round.begin_request(0);
        let own = round.send_prepare(asked, op.ballot());
        // Afterwards, because a home compares epochs by the first operation of a frame.
        if op.deletes() && round.homes.own().is_none() {
            round.homes.recall_cached(round.end);
        }
        own
    }

    /// Sends the result to the homes. Returns the reply of this node's own copy.
    ///
    /// The own copy gets a large result last. The transfer to the other homes may take seconds, and
    /// acknowledgements count together only if they come within a short time.
    pub(super) fn send_accept(&self, op: &UpdateOp, round: &mut Round<'_>) -> Option<HomeReply> {
        let proposed = op.proposal()?;
        let stats = &self.0.stats;
        stats.accepts.fetch_add(1, Ordering::Relaxed);
        let change = proposed.change.as_ref();
        let whole = proposed.record.value_bytes();
        let bytes = change.map_or(whole, |(_, change)| change.len());
        let has_change = change.is_some();
        // A home rebuilds the index of a collection, unless little has changed.
        if whole >= LARGE_BYTES
            && proposed.record.kind != Kind::String
            && change.is_none_or(|(_, change)| !is_short_change([change]))
        {
            round.budget.on_work(round.homes.now.monotonic, whole);
        }
        round.begin_request(bytes);
        let lineage = proposed.lineage.encode();
        if let Some(own) = op.offered() {
            let lineage = Bytes::from(lineage);
            stats.fast_accepts.fetch_add(1, Ordering::Relaxed);
            round.own_waits = Some(lineage.clone());
            round
                .homes
                .offer(proposed, lineage, own, round.end, &round.replies);
            return None;
        }
        if has_change {
            let own = round.homes.accept_here(proposed, &lineage, &round.replies);
            if let Some(HomeReply::Preempted { ballot, by, .. }) = own {
                // If others took it, this node or they would need the whole record before the next update.
                for (home, _) in round.homes.peers(Voters::EVERYONE) {
                    round
                        .replies
                        .push(HomeReply::Preempted { home, ballot, by });
                }
            } else {
                round
                    .homes
                    .send_accept(proposed, &lineage, round.end, &round.replies);
            }
            return own;
        }
        round
            .homes
            .send_accept(proposed, &lineage, round.end, &round.replies);
        if is_large(proposed) && round.need > 1 {
            round.own_waits = Some(lineage.into());
            return None;
        }
        round.homes.accept_here(proposed, &lineage, &round.replies)
    }

    /// Applies the updates to the current state: directly if that is fast, otherwise on the pool
    /// for slow work, so that requests for other keys do not wait for a script of this one.
    async fn evaluate(&self, op: &mut UpdateOp, round: &mut Round<'_>) -> UpdateAction {
        let Some(evaluation) = self.evaluation(op, round).map(Box::new) else {
            return op.on_deadline();
        };
        let is_slow = evaluation.is_slow();
        let brief = evaluation
            .brief_copy()
            .filter(|_| is_slow)
            .and_then(|copy| {
                let paced = self.0.node.env.briefly();
                let evaluated = copy.run(&paced.limit);
                (!paced.limit.is_outgrown()).then(|| {
                    paced.report();
                    evaluated
                })
            });
        let mut evaluated = if let Some(evaluated) = brief {
            evaluated
        } else if is_slow {
            let env = &self.0.node.env;
            round
                .budget
                .on_work(round.homes.now.monotonic, evaluation.work_bytes());
            let work = Box::pin(env.compute_update(move |limit| {
                let evaluated = evaluation.run(limit);
                let proposed = evaluated.proposed();
                if evaluated.is_news() && proposed.change.is_none() {
                    // Here, because it takes milliseconds. The record keeps it.
                    let _whole = proposed.record.whole();
                }
                evaluated
            }));
            match timeout_at(round.budget.deadline(), work).await {
                Ok(Ok(evaluated)) => evaluated,
                // Nothing was proposed.
                Ok(Err(ComputeError::Busy | ComputeError::Ended)) => {
                    return op.on_refused(Refusal::Busy);
                }
                Err(_elapsed) => return op.on_deadline(),
            }
        } else {
            evaluation.run(&Limit::at_once())
        };
        let long = std::mem::take(&mut evaluated.long_replies);
        if !long.unrecorded.is_empty() || !long.lost.is_empty() {
            Box::pin(self.send_ahead(long, evaluated.proposed(), round)).await;
        }
        self.propose(op, evaluated, round)
    }

    /// Applies the updates to the current state on this thread, or gives up if that would take too long. `None`: there
    /// is nothing to apply.
    pub(super) fn evaluate_at_once(
        &self,
        op: &mut UpdateOp,
        round: &Round<'_>,
    ) -> Option<UpdateAction> {
        let evaluation = self.evaluation(op, round)?;
        if evaluation.is_slow() {
            return Some(op.on_deadline());
        }
        let mut evaluated = evaluation.run(&Limit::at_once());
        self.send_short_ahead(
            std::mem::take(&mut evaluated.long_replies.unrecorded),
            round,
        );
        Some(self.propose(op, evaluated, round))
    }

    /// Proposes the result, unless this home would refuse it. Only now is it certain that nothing was changed.
    fn propose(&self, op: &mut UpdateOp, evaluated: Evaluated, round: &Round<'_>) -> UpdateAction {
        self.0.node.env.tasks.panics().count(evaluated.panics);
        let bytes = evaluated.proposed().record.value_bytes();
        if let Some(replica) = self.0.node.replica()
            && replica.memory().is_too_big(bytes)
            && replica.is_beyond_eviction(bytes.saturating_sub(self.held_bytes(round.key)))
        {
            return op.on_refused(Refusal::ExceedsMemory);
        }
        op.on_evaluated(evaluated)
            .unwrap_or_else(|| op.on_deadline())
    }

    /// What applies the updates to the current state. `None`: there is nothing to apply.
    fn evaluation(&self, op: &mut UpdateOp, round: &Round<'_>) -> Option<Evaluation> {
        let node = &self.0.node;
        // The flushes are read after the homes have promised, so that they include all that were acknowledged before the ballot.
        let mut evaluation = op.evaluation(self.now(), node.flushes.all())?;
        evaluation.bounds = node.bounds(node.headroom_of([round.key]));
        // A reply must fit into a frame.
        let framed = node.collections.record_bytes + RESPONSE_VALUES_BYTES_MAX;
        evaluation.bounds.reply_bytes = evaluation.bounds.reply_bytes.min(framed);
        Some(evaluation)
    }

    pub(super) fn on_reply(
        &self,
        op: &mut UpdateOp,
        answer: HomeReply,
        round: &mut Round<'_>,
    ) -> Option<UpdateAction> {
        if let HomeReply::Failed {
            home,
            refusal: Some(Refusal::NoVote),
            ..
        } = answer
        {
            round.homes.on_syncing(home);
        }
        let action = self.count_reply(op, answer, round);
        if action.is_none() {
            self.end_soon(op, round);
        }
        action
    }

    fn count_reply(
        &self,
        op: &mut UpdateOp,
        answer: HomeReply,
        round: &mut Round<'_>,
    ) -> Option<UpdateAction> {
        let node = &self.0.node;
        match answer {
            HomeReply::Promised {
                home,
                ballot,
                mut promise,
            } => {
                if let Some(up_to) = node.flushes.of(round.key) {
                    promise.on_flush(up_to);
                    op.on_flush(up_to);
                }
                let newest = promise
                    .record
                    .as_ref()
                    .map(|record| record.stamp().newest());
                match self.observe_moment(newest.unwrap_or_default().hlc) {
                    Ok(()) => op.on_promise(home, ballot, promise),
                    Err(refusal) => op.on_failed(home, ballot, Some(refusal)),
                }
            }
            HomeReply::PromisedLarge { ballot, promise } => {
                self.on_promised_large(op, ballot, promise, round)
            }
            HomeReply::Fetched {
                home,
                ballot,
                record,
            } => self.on_fetched(op, home, ballot, record, round),
            HomeReply::Accepted { home, ballot } => {
                if ballot == op.ballot() && round.on_acknowledged(node.timeout) {
                    return op.on_slow();
                }
                op.on_accepted(home, ballot).or_else(|| {
                    let own = Self::store_here(op, round)?;
                    self.on_reply(op, own, round)
                })
            }
            HomeReply::Preempted { home, ballot, by } => {
                if ballot == op.ballot() {
                    round.on_preempted();
                }
                match self.observe_moment(by.hlc) {
                    Ok(()) => op.on_preempted(home, ballot, by),
                    Err(refusal) => op.on_failed(home, ballot, Some(refusal)),
                }
            }
            HomeReply::Failed {
                ballot,
                refusal: Some(Refusal::OtherBase),
                ..
            } => {
                if let Some(proposed) = op.proposal().filter(|_| ballot == op.ballot()) {
                    round.on_lagging(proposed.record.value_bytes());
                }
                None
            }
            HomeReply::Failed {
                home,
                ballot,
                refusal,
            } => match round.large.stamp_of(home) {
                Some(_) if ballot == op.ballot() => {
                    self.fetch_elsewhere(op, home, round);
                    op.on_failed(home, ballot, refusal)
                }
                _ => op.on_failed(home, ballot, refusal),
            },
        }
    }

    /// Gives this node's own copy the result that waits, as soon as its acknowledgement is the last one needed.
    fn store_here(op: &UpdateOp, round: &mut Round<'_>) -> Option<HomeReply> {
        let proposed = op
            .proposal()
            .filter(|_| round.acknowledged.saturating_add(1) >= round.need)?;
        let lineage = round.own_waits.take()?;
        round.homes.accept_here(proposed, &lineage, &round.replies)
    }

    /// A home that holds a large value has promised.
    fn on_promised_large(
        &self,
        op: &mut UpdateOp,
        ballot: Version,
        promise: LargePromise,
        round: &mut Round<'_>,
    ) -> Option<UpdateAction> {
        let home = promise.home;
        if ballot != op.ballot() || !op.is_preparing() {
            return None;
        }
        let flushed = self.0.node.flushes.of(round.key);
        if let Some(up_to) = flushed.filter(|up_to| promise.held.stamp.value <= *up_to) {
            let mut lineage = promise.lineage;
            lineage.on_flush(up_to, true);
            let promise = Promise {
                record: None,
                lineage,
                floor: Version::default(),
            };
            let reply = HomeReply::Promised {
                home,
                ballot,
                promise,
            };
            return self.on_reply(op, reply, round);
        }
        if let Err(refusal) = self.observe_moment(promise.held.stamp.newest().hlc) {
            return op.on_failed(home, ballot, Some(refusal));
        }
        let at_hand = if op.has_newer(promise.held.stamp) {
            Some(Record::without_value(promise.held))
        } else {
            round
                .large
                .value_of(&promise)
                .cloned()
                .or_else(|| round.homes.own_record(promise.held.stamp))
        };
        if let Some(record) = at_hand {
            let reply = HomeReply::Promised {
                home,
                ballot,
                promise: Promise {
                    record: Some(record),
                    lineage: promise.lineage,
                    floor: Version::default(),
                },
            };
            return self.on_reply(op, reply, round);
        }
        if self.gives_way(op, &promise, round) {
            return Some(op.on_refused(Refusal::OtherBase));
        }
        let bytes = promise.bytes;
        if let Some(home) = round.large.add(promise) {
            self.fetch(op.ballot(), home, bytes, round);
        }
        None
    }

    /// A large value has arrived. It completes the promises of all homes that hold it.
    fn on_fetched(
        &self,
        op: &mut UpdateOp,
        home: usize,
        ballot: Version,
        record: Option<Record>,
        round: &mut Round<'_>,
    ) -> Option<UpdateAction> {
        if ballot != op.ballot() {
            return None;
        }
        let held = record.as_ref().map(Record::stamp);
        if let Some(record) = record
            && let Some(stamp) = round
                .large
                .stamp_of(home)
                .filter(|stamp| held == Some(*stamp))
        {
            let mut action = None;
            round.large.keep(record.clone());
            for LargePromise { home, lineage, .. } in round.large.take(stamp) {
                let promise = Promise {
                    record: Some(record.clone()),
                    lineage,
                    floor: Version::default(),
                };
                let reply = HomeReply::Promised {
                    home,
                    ballot,
                    promise,
                };
                let next = self.on_reply(op, reply, round);
                action = action.or(next);
            }
            return action;
        }
        // The home holds something newer by now, or nothing.
        self.fetch_elsewhere(op, home, round);
        let by = held.map(|stamp| stamp.newest());
        match by.filter(|by| self.observe_moment(by.hlc).is_ok()) {
            Some(by) => op.on_preempted(home, ballot, by),
            None => op.on_failed(home, ballot, None),
        }
    }

    fn fetch(&self, ballot: Version, home: usize, bytes: usize, round: &mut Round<'_>) {
        if !round.homes.is_own(home) {
            round.extend(bytes);
        }
        round
            .homes
            .fetch(home, ballot, bytes, round.end, &round.replies);
    }

    /// Fetches the value that this home has promised with from another home.
    fn fetch_elsewhere(&self, op: &UpdateOp, home: usize, round: &mut Round<'_>) {
        if let Some((other, bytes)) = round.large.on_failed(home) {
            self.fetch(op.ballot(), other, bytes, round);
        }
    }

    pub(crate) fn now(&self) -> quorate_core::model::Millis {
        let node = &self.0.node;
        node.clock.read(node.env.clock.wall()).millis()
    }

    pub(super) fn stamp_past(&self, past: Version, now: Now) -> Result<Version, Refusal> {
        let node = &self.0.node;
        self.observe_moment(past.hlc)?;
        let ballot = Version {
            hlc: node.clock.tick(now.wall),
            node: node.clock.writer(node.writer).of_updates(),
        };
        // No other home would promise it, and in this node's copy it would block other proposers.
        if !node.clock.may_keep(ballot, now.monotonic) {
            return Err(Refusal::ClockDrift);
        }
        Ok(ballot)
    }

    fn observe_moment(&self, moment: HlcTime) -> Result<(), Refusal> {
        let node = &self.0.node;
        if node.clock.hlc.has_passed(moment) {
            return Ok(());
        }
        let seen = node.clock.hlc.observe(moment, node.env.clock.wall());
        seen.map_err(|_| Refusal::ClockDrift)
    }

    fn keys(&self) -> MutexGuard<'_, HashMap<Bytes, Queue>> {
        // std Mutex: never held across an await.
        lock(&self.0.keys)
    }
}

impl fmt::Debug for Proposer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Proposer")
            .field("keys", &self.keys().len())
            .finish_non_exhaustive()
    }
}

counters! {
    /// What a proposer counts.
    pub struct ProposerStats {
        applied = "updates_applied", "Atomic updates that this node has applied for any node's clients, or that changed nothing";
        not_applied = "updates_not_applied", "Atomic updates that this node could not apply";
        prepares = "update_prepares", "Round trips in which home nodes were to promise a ballot. One goes to a majority first, and counts again if the others have to be asked";
        accepts = "update_accepts", "Round trips in which home nodes were to accept a result";
        fast_accepts = "update_fast_accepts", "Accepts that needed no prepare, because a home node proposed them";
        retries = "update_retries", "Rounds of updates that were retried because of other updates or missing replies";
        preemptions = "update_preemptions", "Rounds of this node's clients that another proposer has preempted";
        handovers = "update_handovers", "Contended keys that were handed over to their first home node";
    } and {
        /// Updates of which it is not known whether they were applied.
        pub uncertain: AtomicU64,
    }
}

impl ProposerStats {
    /// Counts the outcome of updates.
    pub(crate) fn count(&self, updates: &Updates, updated: &Updated) {
        let counter = match updated {
            Updated::Applied(_) | Updated::Lost(_) => &self.applied,
            Updated::NotApplied(_) => &self.not_applied,
            Updated::Unknown => &self.uncertain,
            Updated::TooOld => return,
        };
        counter.fetch_add(updates.changes.len() as u64, Ordering::Relaxed);
    }
}

/// Keys with updates in progress.
const KEYS_MAX: usize = 100_000;
/// Waiting requests for one key; each may contain hundreds of updates.
const WAITING_MAX: usize = 1_024;
/// Requests that are applied together, under one ballot.
const TOGETHER_MAX: usize = 64;
const TOGETHER_BYTES_MAX: usize = 1024 * 1024;
/// How long a key's queue waits for further updates. Those of this node's clients join it, and so preempt none.
const LINGER: Duration = Duration::from_millis(20);
/// With more keys in progress than this, no queue waits.
const LINGERING_MAX: usize = 1_000;
const FEW_KEYS: usize = 32;
