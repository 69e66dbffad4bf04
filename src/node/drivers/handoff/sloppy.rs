//! Delivers the hints of writes that no majority of the homes has decided.
//!
//! Updates may have missed such a write, and stored the replaced content under newer versions. So it is offered to all homes.
//! If they all take it, there was no such update, and none is in progress. Otherwise it becomes an update itself:
//! [`Step::Replay`]. Both need a majority, but not the home that the hint is for. Afterwards it is a hint like any other.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{sleep_until, timeout};

use super::{BATCH_BYTES, MOVE_PAUSE_MAX, MOVE_PAUSE_MIN, PAUSE_FACTOR, Replay};
use crate::consensus::Recalls;
use crate::consensus::{UpdateError, Updater};
use crate::peers::ring_wait::wait_for_ring;
use crate::state::handoff::{Handoff, STRANDED_AFTER};
use quorate_command::{Reply, Step};
use quorate_core::model::{Backoff, Millis, NodeTag, PartitionId, Record, RecordRef, Stamp, lock};
use quorate_core::ring::View;
use quorate_core::wire::{Operation, Refusal, call};
use quorate_net::{FrameContext, Lane, Operations, Response, time_budget};
use quorate_protocol::{Contact, Hint};

/// A hint whose homes can vote.
struct Due<'a> {
    key: &'a Bytes,
    partition: PartitionId,
    record: &'a Record,
    stamp: Stamp,
    /// How many homes have taken it.
    taken: usize,
}

impl Handoff {
    /// True if this node holds the hint of a write that updates may miss.
    #[must_use]
    pub fn has_sloppy(&self) -> bool {
        self.queues().sloppy_homes() > 0
    }

    /// Whether a change of the ring should wait for such hints from before `time`. Those without a majority may get one only
    /// by that change, so only a node that leaves waits for them, and not for long.
    pub(crate) fn holds_up_with_sloppy(&self, time: Millis, is_leaving: bool) -> bool {
        let patience = if is_leaving {
            STRANDED_AFTER
        } else {
            Duration::ZERO
        };
        let now = self.clock.now();
        let stuck_since = *lock(&self.sloppy.stuck_since);
        let has_hope = stuck_since.is_none_or(|since| now.monotonic < since + patience)
            || (is_leaving && now.wall < time.saturating_add(patience));
        has_hope && self.queues().has_older_sloppy(time, now.wall)
    }
}

impl Replay {
    /// Delivers sloppy hints for as long as the environment's tasks run.
    pub fn run_sloppy(mut self, updater: Updater) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.handoff.loaded().await;
            self.node = self.node.exchanging_flushes();
            let shared = &self.handoff.sloppy;
            let mut backoff = BACKOFF;
            loop {
                let delivered = self.pass(&updater).await;
                let now = self.node.env.clock.monotonic();
                let is_done = !self.handoff.has_sloppy();
                if delivered > 0 || is_done {
                    *lock(&shared.stuck_since) = None;
                    backoff = BACKOFF;
                    self.handoff.changed.notify_one();
                } else {
                    lock(&shared.stuck_since).get_or_insert(now);
                }
                if is_done {
                    shared.wake.notified().await;
                }
                // A new hint waits too: its coordinator may not have finished.
                wait_for_ring(
                    &self.node.view,
                    self.node.env.clock.monotonic() + backoff.take(),
                )
                .await;
            }
        })
    }

    /// Tries each hint once. Returns how many are delivered.
    async fn pass(&self, updater: &Updater) -> usize {
        let clock = &self.node.env.clock;
        let mut delivered = 0;
        let mut is_clock_checked = false;
        for (home, summary) in self.handoff.summaries() {
            let mut left = summary.sloppy;
            while left > 0 {
                let hints = self.handoff.queues().next_sloppy(home, BATCH_BYTES);
                if hints.is_empty() {
                    break;
                }
                left = left.saturating_sub(hints.len() as u64);
                let view = Arc::clone(&self.node.view.borrow());
                let begun = clock.monotonic();
                let mut due = Vec::from_iter(
                    hints
                        .iter()
                        .filter_map(|(key, hint)| self.if_due(&view, key, hint)),
                );
                if let Some(first) = due.first().filter(|_| !is_clock_checked) {
                    if !self.is_clock_sound(&view, first.partition).await {
                        return 0;
                    }
                    is_clock_checked = true;
                }
                self.offer_to_all(&view, &mut due).await;
                delivered += self.conclude(updater, &view, home, &due).await;
                if delivered > 0 {
                    *lock(&self.handoff.sloppy.stuck_since) = None;
                }
                let now = clock.monotonic();
                let pause = ((now - begun) * PAUSE_FACTOR).clamp(MOVE_PAUSE_MIN, MOVE_PAUSE_MAX);
                let bytes = due
                    .iter()
                    .map(|hint| hint.bytes() * view.writers(hint.partition).len() as u64)
                    .sum();
                sleep_until(self.handoff.pace.take(bytes, begun).max(now + pause)).await;
            }
        }
        delivered
    }

    fn if_due<'a>(&self, view: &View, key: &'a Bytes, hint: &'a Hint) -> Option<Due<'a>> {
        let node = &self.node;
        let record = hint.missed.write()?;
        let now = node.clock.read(node.env.clock.wall()).millis();
        let is_valid = now <= hint.since.saturating_add(self.handoff.config.limits.window)
            || self.handoff.is_spared(key);
        (is_valid && !view.waits_for_ring() && node.presence(key, false).has_voters()).then(|| {
            Due {
                key,
                partition: node.hashed(view, key).partition,
                record,
                stamp: hint.missed.stamp(),
                taken: 0,
            }
        })
    }

    /// See [`Self::is_behind`].
    async fn is_clock_sound(&self, view: &View, partition: PartitionId) -> bool {
        let liveness = self.node.liveness(view, self.node.env.clock.monotonic());
        let peers = view
            .homes(partition)
            .iter()
            .filter(|home| **home != self.node.self_tag);
        let Some(&peer) = peers.max_by_key(|home| liveness.contact(**home)) else {
            return true;
        };
        !matches!(timeout(self.node.timeout, self.clock_of(peer)).await, Ok(Some(theirs)) if self.is_behind(theirs))
    }

    /// Sends hints to all homes of their keys, if these are peers that answer, and counts which take them.
    async fn offer_to_all(&self, view: &View, hints: &mut [Due<'_>]) {
        let node = &self.node;
        let now = node.env.clock.now();
        let liveness = node.liveness(view, now.monotonic);
        let context = || FrameContext {
            ring: Some(view.version()),
            ..node.flushes.frame_context(now.wall)
        };
        let mut frames = BTreeMap::new();
        for (number, hint) in hints.iter().enumerate() {
            let homes = view.writers(hint.partition);
            if homes
                .iter()
                .all(|home| *home != node.self_tag && liveness.contact(*home) >= Contact::Late)
            {
                for &home in homes {
                    let (operations, numbers) = frames
                        .entry(home)
                        .or_insert_with(|| (Operations::new(context()), Vec::new()));
                    let write = Operation::WriteOnce(call::WriteOnce {
                        key: ByteSlice::new(hint.key),
                        record: RecordRef::from(hint.record).into(),
                    });
                    operations.push_with_record(write, Some(hint.record));
                    numbers.push((number, hint.record.version));
                }
            }
        }
        let calls = frames.into_iter().map(|(home, (operations, numbers))| {
            let deadline = now.monotonic + time_budget(node.timeout, operations.bytes());
            node.call(home, Lane::Bulk, deadline).send(
                &operations,
                move |response: &mut Response<'_>| {
                    let mut taken = Vec::new();
                    for (number, version) in numbers {
                        let holds = match response.reply_to::<call::WriteOnce<'_>>()? {
                            Ok(call::WriteReply::Applied { .. }) => true,
                            // Only its expiry is newer.
                            Ok(call::WriteReply::Superseded { by: held }) => {
                                held.live && held.stamp.is_some_and(|held| held.value == version)
                            }
                            _ => false,
                        };
                        taken.extend(holds.then_some(number));
                    }
                    Ok(taken)
                },
            )
        });
        for reply in Vec::from_iter(calls.flatten()) {
            for number in reply.await.unwrap_or_default() {
                hints[number].taken += 1;
            }
        }
    }

    /// Runs the hints that not all homes have taken as updates. Returns how many are delivered, in either way.
    async fn conclude(
        &self,
        updater: &Updater,
        view: &View,
        home: NodeTag,
        hints: &[Due<'_>],
    ) -> usize {
        let (taken, others): (Vec<_>, Vec<_>) = hints
            .iter()
            .partition(|hint| hint.taken == view.writers(hint.partition).len());
        // A change of another value's expiry is still to be sent.
        let (finished, mut ordered): (Vec<_>, Vec<_>) = taken
            .into_iter()
            .partition(|hint| hint.stamp == hint.record.stamp());
        if !finished.is_empty() {
            self.handoff.remove(
                home,
                &Vec::from_iter(finished.iter().map(|hint| (&hint.key[..], hint.stamp))),
            );
            let stats = &self.handoff.stats;
            stats
                .replayed
                .fetch_add(finished.len() as u64, Ordering::Relaxed);
            stats.replayed_bytes.fetch_add(
                finished.iter().map(|hint| hint.bytes()).sum(),
                Ordering::Relaxed,
            );
        }
        if !others.is_empty() {
            let steps = others
                .iter()
                .map(|hint| (hint.key.clone(), updater.replay_step(hint.record)));
            let steps: Vec<(Bytes, Step)> = steps.collect();
            let now = self.node.env.clock.monotonic();
            let recalls = Recalls::default();
            let replies = Box::pin(updater.steps(steps, now, &recalls)).await;
            recalls.closed().await;
            for (hint, reply) in others.into_iter().zip(replies) {
                // What no home will ever take is dropped by the usual replay.
                let is_too_big = matches!(reply, Err(UpdateError::NotApplied(why)) if why.refusal == Some(Refusal::TooBig));
                ordered.extend((reply == Ok(Reply::Ok) || is_too_big).then_some(hint));
            }
        }
        for hint in &ordered {
            self.handoff.queues().unmark(home, hint.key, hint.stamp);
        }
        finished.len() + ordered.len()
    }
}

impl Due<'_> {
    fn bytes(&self) -> u64 {
        (self.key.len() + self.record.value_bytes()) as u64
    }
}

const BACKOFF: Backoff = Backoff::millis(100, 1_000);
