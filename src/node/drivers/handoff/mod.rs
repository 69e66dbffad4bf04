//! Replays hints to their home nodes.
//!
//! A reachable home gets its hints in batches, the oldest first. A hint is removed once the home has
//! acknowledged it. The home treats it like any other write and keeps a newer record. The pause after a batch
//! is what the rate limit requires, or six times the time that the batch took, whichever is longer: a home
//! that replies slowly is busy with its clients.
//!
//! Hints for a node that was removed go to the present homes of their keys, at the same pace. They are stored again only for
//! the homes that do not acknowledge them.
//!
//! A node that leaves the ring cannot wait for a home that is down. It sends that one's hints to the other homes of their
//! keys, from which the home gets them by sync or anti-entropy.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use serde_bytes::Bytes as ByteSlice;
use thiserror::Error;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use tracing::{debug, info};

use crate::context::NodeContext;
use crate::service::{CallerRing, Context, ReplicaService};
use crate::state::handoff::Handoff;
use quorate_core::model::{Backoff, Millis, NodeTag, PartitionId, RecordRef, Stamp, lock};
use quorate_core::ring::{Member, MemberState, Phase, View};
use quorate_core::wire::{Answer, FrameError, Operation, Refusal, call, to_wire};
use quorate_net::{CallError, FrameContext, Lane, Operations, Response};
use quorate_protocol::Missed;

/// The replay task of one node.
#[derive(Debug, Clone)]
pub struct Replay {
    /// The node.
    pub node: NodeContext,
    /// The hints.
    pub handoff: Arc<Handoff>,
    /// This node's own replica, for hints whose home it is now.
    pub service: Arc<ReplicaService>,
}

/// Why a replay is interrupted. It is retried after a pause.
#[derive(Debug, PartialEq, Eq, Error)]
pub(crate) enum ReplayError {
    #[error("the home node's clock is far ahead of this one")]
    ClockAhead,
    #[error("this node cannot apply the hints at the moment")]
    RefusedHere,
    #[error("the home node refuses the hints (its clock may be behind)")]
    RefusedByHome,
    #[error("this node leaves the ring, and most home nodes of the keys are down")]
    HomesDown,
    #[error("the ring has changed")]
    RingChanged,
    #[error(transparent)]
    Call(#[from] CallError),
}

impl Handoff {
    /// Replays the hints for a home now, without waiting for the next regular attempt. `false` if there are none.
    pub fn replay_now(&self, home: NodeTag) -> bool {
        let has_hints = self.summaries().contains_key(&home);
        if has_hints {
            let mut progress = self.progress();
            let progress = progress.entry(home).or_default();
            progress.next = None;
            progress.failures = 0;
            self.notify();
        }
        has_hints
    }
}

impl Replay {
    /// Replays hints for as long as the environment's tasks run.
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.handoff.loaded().await;
            self.node = self.node.exchanging_flushes();
            let mut expire_at = self.node.env.clock.monotonic();
            let mut generation = 0;
            loop {
                let now = self.node.env.clock.monotonic();
                let view = Arc::clone(&self.node.view.borrow());
                // Purges have not waited for a node that was removed.
                let was_removed =
                    self.is_outside(&view) && lock(&self.handoff.spared_until).take().is_some();
                if now >= expire_at || was_removed {
                    let wall = self.node.env.clock.wall();
                    self.handoff
                        .expire(self.handoff.replica.clock.read(wall).millis());
                    expire_at = now + EXPIRE_INTERVAL;
                }
                self.handoff.drop_flushed();
                let health = self.handoff.journal.health();
                if health.generation != generation {
                    generation = health.generation;
                    self.handoff.rewrite();
                }
                for home in self.due(&view, now) {
                    let this = self.clone();
                    self.node
                        .env
                        .tasks
                        .spawn(async move { this.replay(home).await });
                }
                if self.handoff.count() == 0 {
                    drop(timeout(EXPIRE_INTERVAL, self.handoff.wake.notified()).await);
                } else {
                    // Poll: members and the times of the next attempts change, and a check is cheap.
                    sleep(POLL_INTERVAL).await;
                }
            }
        })
    }

    /// Whether this node is no member of a decided ring, or only about to become one.
    fn is_outside(&self, view: &View) -> bool {
        let own = view.member(self.node.self_tag);
        view.epoch().is_some()
            && own.is_none_or(|own| matches!(own.state, MemberState::Joining | MemberState::Left))
    }

    /// The homes to which a replay begins now. They are marked as running.
    fn due(&self, view: &View, now: Instant) -> Vec<NodeTag> {
        if view.waits_for_ring() {
            // Keys have no homes yet, and a node drops what it holds of a partition when it becomes one.
            return Vec::new();
        }
        let homes = self.handoff.summaries();
        let mut due = Vec::new();
        let mut progress = self.handoff.progress();
        progress.retain(|home, progress| progress.is_running || homes.contains_key(home));
        for home in homes.into_keys() {
            let progress = progress.entry(home).or_default();
            let member = view.member(home);
            let is_removed = is_removed(member);
            if !is_removed {
                progress.absent = None;
            }
            let is_due = progress.next.is_none_or(|next| next <= now) && !progress.is_running;
            if !is_due {
                continue;
            }
            if is_removed {
                // Wait a while: a node that has just started learns of the other members one by one.
                let absent = *progress.absent.get_or_insert(now);
                if now >= absent + ABSENT_MIN || member.is_some() {
                    progress.is_running = true;
                    due.push(home);
                }
            } else if self.is_bypassed(view, home) {
                progress.is_running = true;
                due.push(home);
            } else if member.is_some_and(|member| member.reachable) {
                progress.is_running = true;
                progress.replayed = 0;
                progress.bytes = 0;
                progress.since = Some(now);
                progress.lasted = Duration::ZERO;
                due.push(home);
            }
        }
        due
    }

    /// Whether a home is down and stays in the ring, while this node leaves it.
    fn is_bypassed(&self, view: &View, home: NodeTag) -> bool {
        let own = view.member(self.node.self_tag);
        let home = view.member(home);
        own.is_some_and(|own| own.state == MemberState::Leaving)
            && home.is_some_and(|home| !home.reachable)
            && !is_removed(home)
    }

    /// Replays hints to one home until there are none left or an attempt fails.
    async fn replay(&self, home: NodeTag) {
        let pace = &self.handoff.pace;
        let is_bypassed = || self.is_bypassed(&self.node.view.borrow(), home);
        let was_bypassed = is_bypassed();
        let theirs = match was_bypassed {
            true => None,
            false => self.clock_of(home).await,
        };
        let mut readdressed = 0;
        let mut recipients = Recipients::new();
        let result = loop {
            if theirs.is_some_and(|theirs| self.is_behind(theirs)) {
                break Err(ReplayError::ClockAhead);
            }
            if was_bypassed != is_bypassed() {
                break Err(ReplayError::RingChanged);
            }
            let is_moved = was_bypassed || is_removed(self.node.view.borrow().member(home));
            let batch = if is_moved { MOVED_BYTES } else { BATCH_BYTES };
            let hints = self.handoff.queues().oldest(home, batch);
            if hints.is_empty() {
                break Ok(());
            }
            let begun = self.node.env.clock.monotonic();
            if is_moved {
                match self.readdress(home, &hints, &mut recipients).await {
                    0 if was_bypassed => break Err(ReplayError::HomesDown),
                    0 => break Err(ReplayError::RefusedHere),
                    count => readdressed += count,
                }
                let now = self.node.env.clock.monotonic();
                let pause = now.saturating_duration_since(begun) * PAUSE_FACTOR;
                let pause = pause.clamp(MOVE_PAUSE_MIN, MOVE_PAUSE_MAX);
                sleep_until(pace.take(0, now).max(now + pause)).await;
                continue;
            }
            let result = self.send_batch(home, &hints).await;
            let now = self.node.env.clock.monotonic();
            let took = now.saturating_duration_since(begun);
            match result {
                Ok((count, bytes)) => {
                    self.note(home, count, bytes, now);
                    let pause = pace.take(bytes, begun).max(now + took * PAUSE_FACTOR);
                    sleep_until(pause).await;
                }
                Err(why) => break Err(why),
            }
        };
        if readdressed > 0 {
            info!(
                hints = readdressed,
                home = %self.name(home),
                "readdressed hints for a node that is removed or down to the other home nodes"
            );
        }
        self.note_end(home, result, readdressed);
    }

    fn note_end(&self, home: NodeTag, result: Result<(), ReplayError>, readdressed: usize) {
        let mut all = self.handoff.progress();
        let progress = all.entry(home).or_default();
        progress.is_running = false;
        let is_stranded = readdressed == 0 && matches!(result, Err(ReplayError::HomesDown));
        let since = progress
            .stranded_since
            .unwrap_or_else(|| self.node.env.clock.monotonic());
        progress.stranded_since = is_stranded.then_some(since);
        match result {
            Ok(()) => {
                progress.failures = 0;
                progress.last_error = None;
                info!(home = %self.name(home), hints = progress.replayed, "replayed all hints");
            }
            Err(why) => {
                let pause = BACKOFF
                    .after(progress.failures)
                    .mul_f64(1.0 - self.node.env.rng.fraction() / 2.0);
                debug!(home = %self.name(home), %why, ?pause, "cannot replay hints");
                progress.failures += 1;
                progress.last_error = Some(why.to_string());
                progress.next = Some(self.node.env.clock.monotonic() + pause);
            }
        }
    }

    /// Whether this node's clock is far behind that of a home. If this machine was suspended, its hints may be far too old.
    /// The clock is corrected soon, and then they are dropped.
    pub(crate) fn is_behind(&self, theirs: Millis) -> bool {
        let now = self
            .handoff
            .replica
            .clock
            .read(self.node.env.clock.wall())
            .millis();
        theirs > now.saturating_add(AHEAD_MAX)
    }

    /// The clock that a home has agreed on with others; `None`: it does not reply.
    pub(crate) async fn clock_of(&self, home: NodeTag) -> Option<Millis> {
        let deadline = self.node.env.clock.monotonic() + CALL_MAX;
        let call = self.node.call(home, Lane::Bulk, deadline);
        call.ask(call::Clock, |clocks| Some(clocks.agreed)).await
    }

    /// Sends one batch. Returns how many hints and bytes the home acknowledged.
    pub(crate) async fn send_batch(
        &self,
        home: NodeTag,
        hints: &[(bytes::Bytes, Missed)],
    ) -> Result<(u64, u64), ReplayError> {
        let wall = self.node.env.clock.wall();
        let now = self.handoff.replica.clock.read(wall);
        let is_over = |(_, missed): &&(bytes::Bytes, Missed)| missed.is_over(now.millis());
        let (over, hints): (Vec<_>, Vec<_>) = hints.iter().partition(is_over);
        let ended: Vec<_> = over.iter().map(|hint| key_and_stamp(hint)).collect();
        self.handoff.remove(home, &ended);
        self.handoff
            .stats
            .expired
            .fetch_add(over.len() as u64, Ordering::Relaxed);
        if hints.is_empty() {
            return Ok((0, 0));
        }
        let epoch = self.node.view.borrow().epoch();
        let sent = hints.iter().map(|(key, missed)| (key, missed));
        let (replied, bytes) = self.send(home, epoch, sent)?;
        self.settle(home, &hints, &replied.await?, bytes)
    }

    /// Sends hints to a home. Returns its reply to each of them, and the bytes sent.
    fn send<'a, H: Iterator<Item = (&'a bytes::Bytes, &'a Missed)>>(
        &self,
        home: NodeTag,
        epoch: Option<u64>,
        hints: H,
    ) -> Result<
        (
            impl Future<Output = Result<Vec<Ack>, CallError>> + use<H>,
            u64,
        ),
        CallError,
    > {
        let mut operations = Operations::new(FrameContext {
            // If the home has lost the partition in a later epoch, it refuses: see `share`.
            ring: epoch,
            ..self
                .handoff
                .replica
                .flushes
                .frame_context(self.node.env.clock.wall())
        });
        let mut counts = Vec::new();
        for (key, missed) in hints {
            let before = operations.count();
            for operation in operations_of(key, missed) {
                operations.push_with_record(operation, missed.write());
            }
            counts.push(operations.count() - before);
        }
        let deadline = self.node.env.clock.monotonic() + CALL_MAX;
        let read = move |response: &mut Response<'_>| read_acks(response, &counts);
        let replied = self
            .node
            .call(home, Lane::Bulk, deadline)
            .send(&operations, read)?;
        Ok((replied, operations.bytes() as u64))
    }

    /// Removes hints that were acknowledged, and those that the home will never accept.
    pub(crate) fn settle(
        &self,
        home: NodeTag,
        hints: &[&(bytes::Bytes, Missed)],
        acks: &[Ack],
        bytes: u64,
    ) -> Result<(u64, u64), ReplayError> {
        let with = |wanted: Ack| -> Vec<(&[u8], Stamp)> {
            let pairs = hints.iter().zip(acks);
            let answered = pairs.filter(|(_, ack)| **ack == wanted);
            answered.map(|(hint, _)| key_and_stamp(hint)).collect()
        };
        let mut taken = with(Ack::Taken);
        let never = with(Ack::Never);
        // These stay, and are replayed again: there is no other hint for this node's replica.
        let refused_here = self.share(home, hints, &taken);
        taken.retain(|hint| !refused_here.contains(hint));
        let taken_count = taken.len() as u64;
        let never_count = never.len() as u64;
        self.handoff.remove(home, &taken);
        self.handoff.remove(home, &never);
        let stats = &self.handoff.stats;
        stats.replayed.fetch_add(taken_count, Ordering::Relaxed);
        stats.dropped.fetch_add(never_count, Ordering::Relaxed);
        let later = with(Ack::Later);
        if !later.is_empty() || !refused_here.is_empty() {
            let mut queues = self.handoff.queues();
            for (key, _) in later.iter().chain(&refused_here) {
                queues.postpone(home, key);
            }
            if taken_count + never_count == 0 {
                return Err(match later.is_empty() {
                    true => ReplayError::RefusedHere,
                    false => ReplayError::RefusedByHome,
                });
            }
        }
        stats.replayed_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok((taken_count, bytes))
    }

    /// Addresses what a home has just received to the homes that may have copied the partition before: while it gets
    /// other homes, or if that one is no home any more. Returns those that this node, as such a home, cannot apply now.
    fn share<'a>(
        &self,
        home: NodeTag,
        hints: &[&(bytes::Bytes, Missed)],
        taken: &[(&'a [u8], Stamp)],
    ) -> HintSet<'a> {
        let view = Arc::clone(&self.node.view.borrow());
        let is_former = |partition| !view.writers(partition).contains(&home);
        let taken: HintSet<'a> = taken.iter().copied().collect();
        let is_shared = |hint: &&(bytes::Bytes, Missed)| {
            let partition = view.params().partitions.of(self.node.hasher.hash(&hint.0));
            (view.others(partition).is_some() || is_former(partition))
                && taken.contains(&key_and_stamp(hint))
        };
        let hints: Vec<_> = hints.iter().copied().filter(is_shared).cloned().collect();
        // A hint for one of these would be readdressed to `home` again, without end.
        let is_gone = |other| is_removed(view.member(other)) || self.is_bypassed(&view, other);
        // If `home` is being replaced by one of these, the other next homes must have the write instead.
        let is_passed_by = |partition| {
            let next = next_homes(&view, partition);
            view.phase() == Phase::Copying
                && !next.contains(&home)
                && next.iter().any(|other| is_gone(*other))
        };
        let (moved, done) = self.addressed(&view, &hints, |partition, other| {
            let is_next = view.is_other(partition, other) && !view.is_other(partition, home);
            let stays = || next_homes(&view, partition).contains(&other);
            (is_next || is_former(partition) || (is_passed_by(partition) && stays()))
                && !is_gone(other)
        });
        if !moved.is_empty() {
            drop(self.handoff.readdress(home, &moved, &[]));
        }
        let done: HintSet<'_> = done.into_iter().collect();
        let shared = hints.iter().map(key_and_stamp);
        let refused: HintSet<'_> = shared.filter(|hint| !done.contains(hint)).collect();
        taken
            .into_iter()
            .filter(|hint| refused.contains(hint))
            .collect()
    }

    /// Readdresses hints for a node that is no longer in the ring, or is bypassed, to the present homes of their keys.
    /// Returns how many it could; the others are tried again last.
    pub(crate) async fn readdress(
        &self,
        removed: NodeTag,
        hints: &[(bytes::Bytes, Missed)],
        recipients: &mut Recipients,
    ) -> usize {
        let view = Arc::clone(&self.node.view.borrow());
        // Otherwise hints would go back and forth between two homes that are removed together.
        let stays = |_, home| home != removed && !is_removed(view.member(home));
        let is_up = |home| {
            home != self.node.self_tag && view.member(home).is_some_and(|member| member.reachable)
        };
        let movable: Vec<_>;
        let (moved, done) = if self.is_bypassed(&view, removed) {
            let can_move = |(key, _): &&(bytes::Bytes, Missed)| {
                let next = next_homes(
                    &view,
                    view.params().partitions.of(self.node.hasher.hash(key)),
                );
                // With fewer, the hint may be one of the last copies. It stays here, and is replayed if this node still runs.
                2 * next.iter().filter(|home| is_up(**home)).count() >= next.len().max(1)
            };
            movable = hints.iter().filter(can_move).cloned().collect();
            self.addressed(&view, &movable, |_, home| is_up(home))
        } else {
            self.addressed(&view, hints, stays)
        };
        if done.len() < hints.len() {
            let done: HintSet<'_> = done.iter().copied().collect();
            let mut queues = self.handoff.queues();
            let is_left = |hint: &&(bytes::Bytes, Missed)| !done.contains(&key_and_stamp(hint));
            let left = hints.iter().filter(is_left);
            left.for_each(|(key, _)| queues.postpone(removed, key));
        }
        let moved = self.deliver(&view, moved, recipients).await;
        if self.node.view.borrow().version() != view.version() {
            // A new home may have copied the partition before they arrived. They stay, and go to the homes of that ring.
            return done.len();
        }
        if moved.is_empty() {
            self.handoff.remove(removed, &done);
            let readdressed = &self.handoff.stats.readdressed;
            readdressed.fetch_add(done.len() as u64, Ordering::Relaxed);
        } else {
            // A retry stores them again, which replaces them: a home has one hint per key.
            let stored = self.handoff.readdress(removed, &moved, &done);
            // Waits for the disk, so that its queue does not fill up. An error is in the journal's health.
            let _stored = stored.await;
        }
        done.len()
    }

    /// Sends hints to the homes that they are addressed to. Returns those that were not acknowledged and have not expired.
    ///
    /// To store them first would triple the work of the disk. And reads would not count these homes until the replay has ended.
    async fn deliver<'a>(
        &self,
        view: &View,
        hints: Vec<Addressed<'a>>,
        recipients: &mut Recipients,
    ) -> Vec<Addressed<'a>> {
        let now = self
            .handoff
            .replica
            .clock
            .read(self.node.env.clock.wall())
            .millis();
        let mut of_homes: BTreeMap<NodeTag, Vec<Addressed<'a>>> = BTreeMap::new();
        let mut left = Vec::new();
        for hint @ (home, ..) in hints.into_iter().filter(|hint| !hint.2.is_over(now)) {
            match view.member(home).is_some_and(|member| member.reachable) {
                true => of_homes.entry(home).or_default().push(hint),
                false => left.push(hint),
            }
        }
        let deliveries = of_homes.into_iter().map(|(home, hints)| {
            let is_willing = recipients.get(&home).copied();
            async move {
                let acks = self.offer(view, home, &hints, is_willing).await;
                (home, hints, acks)
            }
        });
        for (home, hints, acks) in join_all(deliveries).await {
            recipients.insert(home, acks.is_some());
            let mut acks = acks.into_iter().flatten();
            left.extend(
                hints
                    .into_iter()
                    .filter(|_| acks.next() != Some(Ack::Taken)),
            );
        }
        left
    }

    /// Sends a home the hints of another one. `is_willing`: see [`Recipients`]. `None`: it has not replied, or was not asked.
    async fn offer(
        &self,
        view: &View,
        home: NodeTag,
        hints: &[Addressed<'_>],
        is_willing: Option<bool>,
    ) -> Option<Vec<Ack>> {
        let is_willing = match is_willing {
            Some(is_willing) => is_willing,
            None => !self.is_behind(self.clock_of(home).await?),
        };
        if !is_willing {
            return None;
        }
        let sent = hints.iter().map(|(_, key, missed)| (*key, *missed));
        let (replied, bytes) = self.send(home, view.epoch(), sent).ok()?;
        let acks = replied.await.ok()?;
        let taken = acks.iter().filter(|ack| **ack == Ack::Taken).count();
        let stats = &self.handoff.stats;
        stats.replayed.fetch_add(taken as u64, Ordering::Relaxed);
        stats.replayed_bytes.fetch_add(bytes, Ordering::Relaxed);
        // `replay` waits for it.
        self.handoff
            .pace
            .take(bytes, self.node.env.clock.monotonic());
        Some(acks)
    }

    /// Hints, addressed to those homes of their keys for which `is_wanted` is true. If this node is one of them, it applies
    /// them at once. Also returns the hints for which that was possible.
    fn addressed<'a>(
        &self,
        view: &View,
        hints: &'a [(bytes::Bytes, Missed)],
        is_wanted: impl Fn(PartitionId, NodeTag) -> bool,
    ) -> (Vec<Addressed<'a>>, Vec<(&'a [u8], Stamp)>) {
        let mut moved = Vec::new();
        let mut done = Vec::new();
        for hint in hints {
            let (key, missed) = hint;
            let mut is_done = true;
            let mut homes = Vec::new();
            let partition = view.params().partitions.of(self.node.hasher.hash(key));
            let writers = view.writers(partition).iter().copied();
            for home in writers.filter(|home| is_wanted(partition, *home)) {
                if home == self.node.self_tag {
                    is_done &= self.apply(key, missed) != Ack::Later;
                } else {
                    homes.push((home, key, missed));
                }
            }
            if is_done {
                done.push(key_and_stamp(hint));
            }
            // The other homes need it even if this node cannot take it now.
            moved.extend(homes);
        }
        (moved, done)
    }

    /// Delivers a hint to this node's own replica.
    fn apply(&self, key: &[u8], missed: &Missed) -> Ack {
        let context = Context {
            now: self.node.env.clock.now(),
            ring: &CallerRing::default(),
            room: 0,
            is_own: false,
        };
        let serve = |operation| {
            self.service
                .serve(&operation, &context, |answer, _| Ack::of(&answer))
        };
        operations_of(key, missed)
            .map(serve)
            .fold(Ack::Taken, Ack::max)
    }

    fn note(&self, home: NodeTag, count: u64, bytes: u64, now: Instant) {
        let mut all = self.handoff.progress();
        let progress = all.entry(home).or_default();
        progress.replayed += count;
        progress.bytes += bytes;
        progress.failures = 0;
        progress.last_error = None;
        progress.lasted = progress
            .since
            .map_or_default(|since| now.saturating_duration_since(since));
    }

    fn name(&self, home: NodeTag) -> String {
        let view = self.node.view.borrow();
        let member = view.member(home);
        member.map_or_else(
            || format!("{:016x}", home.0),
            |member| member.id.to_string(),
        )
    }
}

/// Hints by key and stamp. A batch has many, and each one is looked up.
type HintSet<'a> = BTreeSet<(&'a [u8], Stamp)>;

/// A hint for a home.
type Addressed<'a> = (NodeTag, &'a bytes::Bytes, &'a Missed);

/// The homes to which a replay has sent readdressed hints, and whether each has replied. The replay does not wait for a silent
/// home again: it stores that home's hints.
pub(crate) type Recipients = BTreeMap<NodeTag, bool>;

/// Whether a home will not come back, as far as the ring shows.
fn is_removed(member: Option<&Member>) -> bool {
    member.is_none_or(|member| match member.state {
        MemberState::Left => true,
        MemberState::Leaving => !member.reachable,
        MemberState::Joining | MemberState::Up => false,
    })
}

/// The homes of a partition after the present change.
fn next_homes(view: &View, partition: PartitionId) -> &[NodeTag] {
    let copying = view
        .others(partition)
        .filter(|_| view.phase() == Phase::Copying);
    copying.unwrap_or_else(|| view.homes(partition))
}

fn key_and_stamp(hint: &(bytes::Bytes, Missed)) -> (&[u8], Stamp) {
    let (key, missed) = hint;
    (key, missed.stamp())
}

/// A home's reply to one hint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Ack {
    /// The home holds the hint's record or a newer one.
    Taken,
    /// The home will never accept the hint.
    Never,
    /// The home does not accept the hint now.
    Later,
}

impl Ack {
    /// `answer` is that to a write or to a change of expiry.
    fn of(answer: &Answer<'_>) -> Self {
        match answer.reply_to::<call::Write<'_>>() {
            Ok(call::WriteReply::Applied { .. } | call::WriteReply::Superseded { .. }) => {
                Self::Taken
            }
            Err(call::NoReply::Refused(Refusal::TooBig)) => Self::Never,
            // If the value was evicted, nothing is left that could expire.
            _ if answer.reply_to::<call::Expire<'_>>().is_ok() => Self::Taken,
            _ => Self::Later,
        }
    }
}

/// The operations that deliver a hint. Their order matters: see `Missed::ExpiryThenWrite`.
fn operations_of<'a>(key: &'a [u8], missed: &'a Missed) -> impl Iterator<Item = Operation<'a>> {
    let key = ByteSlice::new(key);
    let expire = missed.expiry().map(|missed| {
        Operation::Expire(call::Expire {
            key,
            expiry: missed.expiry.into(),
            of: missed.of.map(to_wire),
        })
    });
    let write = missed.write().map(|record| {
        Operation::Write(call::Write {
            key,
            record: RecordRef::from(record).into(),
        })
    });
    expire.into_iter().chain(write)
}

fn read_acks(response: &mut Response<'_>, operations: &[u32]) -> Result<Vec<Ack>, FrameError> {
    let mut acks = Vec::with_capacity(operations.len());
    for &count in operations {
        // A hint with two operations is acknowledged when both are.
        let mut ack = Ack::Taken;
        for _ in 0..count {
            ack = ack.max(Ack::of(&response.answers.read()?));
        }
        acks.push(ack);
    }
    Ok(acks)
}

/// About a millisecond of work for the home.
pub(crate) const BATCH_BYTES: u64 = 16 * 1024;
/// Several homes share these.
const MOVED_BYTES: u64 = 2 * BATCH_BYTES;
/// Meanwhile, others can store hints.
pub(crate) const MOVE_PAUSE_MIN: Duration = Duration::from_millis(1);
/// One home that does not reply must not hold up the hints for all others.
pub(crate) const MOVE_PAUSE_MAX: Duration = Duration::from_millis(250);
const CALL_MAX: Duration = Duration::from_secs(5);
/// Clocks that differ more are wrong, or one of the machines was suspended.
const AHEAD_MAX: Duration = Duration::from_secs(60);
/// Measured with 206,000 hints and all cores busy, compared with no replay: with a factor of 3 the p99 of
/// requests was 1.3 to 1.5 times as high, with 6 it was the same.
pub(crate) const PAUSE_FACTOR: u32 = 6;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const EXPIRE_INTERVAL: Duration = Duration::from_secs(10);
const ABSENT_MIN: Duration = Duration::from_secs(10);
const BACKOFF: Backoff = Backoff::millis(100, 10_000);

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: such a hint was replayed until it was too old, and changes of the ring waited for it.
    #[test]
    fn a_change_of_expiry_is_delivered_to_a_home_that_has_evicted_the_key() {
        assert_eq!(Ack::of(&Answer::Evicted((1, 1))), Ack::Taken);
    }
}
