//! Sends updates to another home, which proposes them.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{Instant, timeout_at};

use super::Updater;
use super::attempt::{Attempt, CallOutcome, Replied, read_updated};
use super::budget::work_patience;
use quorate_command::{Change, Reply};
use quorate_core::model::NodeTag;
use quorate_core::msgpack::sharing;
use quorate_core::wire::{FrameReader, Operation, Refusal, WireUpdates, call, encode};
use quorate_net::{CallError, LARGE_BYTES, Lane, Operations, Response, time_budget};
use quorate_protocol::times::{SILENCE_MIN, late_after, probe_patience, transfer_patience};
use quorate_protocol::{Updated, Updates};

/// Requests that were given up, but may still get a reply. There is one for each try within the timeout.
pub(crate) type Unanswered = Vec<LateTry>;

pub(crate) struct LateTry {
    /// Whether another try may have come before it.
    is_open: bool,
    reply: BoxFuture<'static, Result<Replied, CallError>>,
}

impl Updater {
    /// Sends updates to a home, and waits for its reply until the end of this try.
    pub(super) async fn forward(
        &self,
        home: NodeTag,
        key: &Bytes,
        attempt: &mut Attempt,
        unanswered: &mut Unanswered,
    ) -> CallOutcome {
        let node = &self.0.node;
        let mut changes = attempt.updates.changes.clone();
        let mut has_names = self.0.proposer.script_names().shorten(&mut changes);
        loop {
            let Some(operations) = self.update_request(key, attempt, changes).await else {
                return CallOutcome::Unreached;
            };
            let end = attempt.end_of_try(node.env.clock.monotonic(), node.timeout);
            match self.send(home, &operations, attempt, end, unanswered).await {
                CallOutcome::HomeReply(Updated::NotApplied(why))
                    if why.refusal == Some(Refusal::NoScript) && std::mem::take(&mut has_names) =>
                {
                    changes = attempt.updates.changes.clone();
                }
                CallOutcome::HomeReply(Updated::Applied(replies))
                    if !attempt.updates.changes.iter().all(Change::only_reads) =>
                {
                    let kept = self.0.proposer.kept_replies();
                    kept.release(key, attempt.updates.id, &replies);
                    return CallOutcome::HomeReply(Updated::Applied(replies));
                }
                outcome => return outcome,
            }
        }
    }

    /// Sends short steps of one transaction to a home, all in one frame. `None`: that step may have to be repeated.
    pub(super) async fn forward_together(
        &self,
        home: NodeTag,
        steps: &[(&Bytes, Attempt)],
    ) -> Vec<Option<Reply>> {
        let node = &self.0.node;
        let now = node.env.clock.now();
        let mut operations = node.frame(now.wall);
        for (key, attempt) in steps {
            self.probe_passed_over(key, home, now.monotonic);
            let changes = encoded(&attempt.updates.changes, node.received_bytes_max());
            self.push_update(&mut operations, key, attempt, &changes);
        }
        let read_all = |response: &mut Response<'_>| {
            let replies = (0..response.count).map(|_| read_updated(response));
            replies.collect::<Result<Vec<_>, _>>()
        };
        let lane = Lane::for_requests(steps.len(), operations.bytes());
        let first = &steps[0].1;
        let end = first.end_of_try(now.monotonic, node.timeout);
        let call = node.call_on_keys(home, lane, end).measured(true);
        let mut replies = Vec::new();
        if let Ok(replied) = call.send(&operations, read_all) {
            if lane.shows_latency() {
                node.contacts.on_sent(home, now.monotonic);
            }
            if let Some(Ok(all)) = self.reply_while_alive(home, first, end, replied).await {
                node.contacts.on_sign(home);
                replies.extend(all.into_iter().map(|replied| match replied {
                    Replied::Read(CallOutcome::HomeReply(Updated::Applied(mut one))) => one.pop(),
                    Replied::Read(_) | Replied::Long(_) => None,
                }));
            }
        }
        replies.resize(steps.len(), None);
        replies
    }

    async fn send(
        &self,
        home: NodeTag,
        operations: &Operations,
        attempt: &Attempt,
        end: Instant,
        unanswered: &mut Unanswered,
    ) -> CallOutcome {
        let node = &self.0.node;
        let is_short = attempt.updates.changes.iter().all(Change::has_short_reply);
        // Otherwise the reply may be as long as the value.
        let reply_bytes = if is_short { 0 } else { attempt.value_bytes };
        let lane = Lane::for_requests(
            attempt.updates.changes.len(),
            operations.bytes().max(reply_bytes),
        );
        let is_on_large = attempt.value_bytes >= LARGE_BYTES;
        let sent = node.env.clock.monotonic();
        let deadline = attempt.started + attempt.time(node.timeout) + attempt.work_time();
        let is_quick = !is_on_large && !attempt.has_script();
        let called = node
            .call_on_keys(home, lane, deadline)
            .measured(is_quick)
            .send(operations, read_updated);
        let Ok(replied) = called else {
            return CallOutcome::Unreached;
        };
        if lane.shows_latency() && !is_on_large {
            node.contacts.on_sent(home, sent);
        }
        let mut reply = Box::pin(replied);
        let replied = self.reply_while_alive(home, attempt, end, &mut reply).await;
        let Some(replied) = replied else {
            let is_open = attempt.updates.is_open;
            unanswered.push(LateTry { is_open, reply });
            return CallOutcome::Silent;
        };
        match replied {
            Err(CallError::ConnectionLost | CallError::TimedOut) => return CallOutcome::Silent,
            Ok(_) | Err(_) => node.contacts.on_sign(home),
        }
        self.outcome_of(replied).await
    }

    /// Probes the late homes that come before this proposer. While some nodes have noticed that one is back and others have
    /// not, two homes propose and preempt each other.
    pub(super) fn probe_passed_over(&self, key: &Bytes, proposer: NodeTag, now: Instant) {
        let node = &self.0.node;
        let view = Arc::clone(&node.view.borrow());
        let homes = view.homes(node.hashed(&view, key).partition).iter();
        for &home in homes.take_while(|home| **home != proposer) {
            if node.contacts.needs_probe(home, now) && view.is_reachable(home) {
                drop(node.probe(home));
            }
        }
    }

    /// The replies to updates that were applied, from a home that was only slow. It is the only one that knows long ones.
    pub(super) async fn late_replies(
        &self,
        tries: Unanswered,
        attempt: &Attempt,
    ) -> Option<CallOutcome> {
        let counts = |late: &LateTry| attempt.has_recorded(late.is_open);
        let mut unanswered =
            Vec::from_iter(tries.into_iter().filter(counts).map(|late| late.reply));
        while !unanswered.is_empty() {
            let (replied, _, rest) = select_all(unanswered).await;
            let outcome = self.outcome_of(replied).await;
            if matches!(outcome, CallOutcome::HomeReply(Updated::Applied(_))) {
                return Some(outcome);
            }
            unanswered = rest;
        }
        None
    }

    /// The replies that have come to requests that were given up. After their deadline this waits for the transport,
    /// which is about to end them, but first reads the replies that have come during a pause of this process.
    pub(super) async fn arrived(
        &self,
        unanswered: Unanswered,
        attempt: &Attempt,
    ) -> Vec<CallOutcome> {
        let node = &self.0.node;
        let deadline = attempt.started + attempt.time(node.timeout) + attempt.work_time();
        let is_overdue = node.env.clock.monotonic() >= deadline;
        let mut outcomes = Vec::new();
        for LateTry { reply, .. } in unanswered {
            let replied = match is_overdue {
                true => Some(reply.await),
                false => reply.now_or_never(),
            };
            if let Some(replied) = replied {
                outcomes.push(self.outcome_of(replied).await);
            }
        }
        outcomes
    }

    async fn outcome_of(&self, replied: Result<Replied, CallError>) -> CallOutcome {
        match replied {
            Ok(Replied::Read(outcome)) => outcome,
            Ok(Replied::Long(updated)) => self.read(updated).await,
            Err(_) => CallOutcome::Unreached,
        }
    }

    /// Waits for the reply of a home for as long as it answers probes. The updates may be slow or wait for slow ones, and a
    /// second proposer would only preempt the first. `None`: none came until `end`.
    async fn reply_while_alive<T>(
        &self,
        home: NodeTag,
        attempt: &Attempt,
        end: Instant,
        reply: impl Future<Output = T>,
    ) -> Option<T> {
        let node = &self.0.node;
        // A long request may fill the link, and so delay a probe.
        let excess = attempt.sent_bytes.saturating_sub(PASSED_BYTES);
        let p95 = node.contacts.slow_after([home].into_iter());
        let brought = attempt.sent_bytes.max(attempt.source_bytes);
        let patience = if brought > PASSED_BYTES && !attempt.work_time().is_zero() {
            work_patience(node.timeout, brought)
        } else if excess > 0 || attempt.has_script() {
            transfer_patience(node.timeout)
        } else if attempt.is_alone() {
            probe_patience(p95, node.timeout)
        } else {
            late_after(p95)
        };
        let silence = node.silence_of(home, time_budget(SILENCE_MIN, excess), patience);
        tokio::select! {
            biased;
            reply = timeout_at(end, reply) => reply.ok(),
            () = silence => None,
        }
    }

    /// Decodes long replies on a background thread: all fields of a large hash take milliseconds.
    async fn read(&self, updated: Bytes) -> CallOutcome {
        let read = move || sharing(&updated, || FrameReader::new(&updated).read::<Updated>());
        match self.0.node.env.tasks.offload(read).await {
            Ok(Ok(updated)) => CallOutcome::HomeReply(updated),
            // The home runs another version, or this node is stopping: the same as no answer.
            Ok(Err(_)) | Err(_) => CallOutcome::HomeReply(Updated::Unknown),
        }
    }

    /// The request to a home. The time that it takes to encode a long one does not count. `None`: this node is stopping.
    async fn update_request(
        &self,
        key: &Bytes,
        attempt: &mut Attempt,
        all: Vec<Change>,
    ) -> Option<Operations> {
        let node = &self.0.node;
        if let Some(value) = all.iter().find_map(Change::replacement)
            && all.iter().all(Change::has_short_reply)
        {
            let mut operations = node.frame(node.env.clock.wall());
            operations.push_nested(|changes| self.update(key, attempt, changes), &all, value);
            return Some(operations);
        }
        let reply_bytes = node.received_bytes_max();
        let encode_all = move || encoded(&all, reply_bytes);
        let changes = match attempt.sent_bytes {
            // This takes milliseconds. Large updates are subject to admission control, so there are few.
            LARGE_BYTES.. => {
                let begun = node.env.clock.monotonic();
                let changes = node.env.tasks.offload(encode_all).await.ok()?;
                attempt.started += node.env.clock.monotonic() - begun;
                changes
            }
            _ => encode_all(),
        };
        let mut operations = node.frame(node.env.clock.wall());
        self.push_update(&mut operations, key, attempt, &changes);
        Some(operations)
    }

    fn push_update(&self, to: &mut Operations, key: &Bytes, attempt: &Attempt, changes: &Bytes) {
        to.push_sharing(self.update(key, attempt, changes), changes);
    }

    fn update<'a>(&self, key: &'a [u8], attempt: &Attempt, changes: &'a [u8]) -> Operation<'a> {
        let Updates {
            id, begun, is_open, ..
        } = attempt.updates;
        Operation::Update(call::Update {
            key: ByteSlice::new(key),
            updates: WireUpdates {
                coordinator: id.coordinator,
                sequence: id.sequence,
                begun,
                until: self.until(attempt),
                is_open,
                value_bytes: attempt.value_bytes as u64,
                changes: ByteSlice::new(changes),
                is_near: attempt.is_near,
            },
        })
    }
}

/// See [`WireUpdates::changes`].
fn encoded(changes: &[Change], reply_bytes: usize) -> Bytes {
    let mut encoded = Vec::new();
    encode(&changes, &mut encoded);
    if !changes.iter().all(Change::has_short_reply) {
        encode(&reply_bytes, &mut encoded);
    }
    encoded.into()
}

/// A probe gets past this much of a request in time, even on a link of 100 Mbit/s.
const PASSED_BYTES: usize = 2 * 1024 * 1024;
