//! Sends updates to another home, which proposes them.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use futures_util::future::{BoxFuture, select_all};
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{Instant, timeout_at};

use super::Updater;
use super::attempt::{Attempt, CallOutcome, Replied, read_updated};
use quorate_command::Change;
use quorate_core::model::{LARGE_COLLECTION_BYTES, NodeTag};
use quorate_core::wire::{FrameReader, Operation, WireUpdates, encode};
use quorate_net::{CallError, LARGE_BYTES, Lane, Operations, Response, time_budget};
use quorate_protocol::times::{SILENCE_CHECK, SILENCE_MIN, probe_patience, transfer_patience};
use quorate_protocol::{Updated, Updates};

/// Requests that were given up, but may still get a reply. There is one for each try within the timeout.
pub(crate) type Unanswered = Vec<BoxFuture<'static, Result<Replied, CallError>>>;

/// The short replies to such requests that have come by now.
pub(super) fn arrived(unanswered: Unanswered) -> impl Iterator<Item = CallOutcome> {
    unanswered
        .into_iter()
        .filter_map(|reply| match reply.now_or_never()?.ok()? {
            Replied::Read(outcome) => Some(outcome),
            Replied::Long(_) => None,
        })
}

impl Updater {
    /// Sends updates to a home, and waits for its reply until `end`.
    pub(super) async fn forward(
        &self,
        home: NodeTag,
        key: &Bytes,
        attempt: &Attempt,
        end: Instant,
        unanswered: &mut Unanswered,
    ) -> CallOutcome {
        let node = &self.0.node;
        let Some(operations) = self.update_request(key, attempt).await else {
            return CallOutcome::Unreached;
        };
        let is_short = attempt.updates.changes.iter().all(Change::has_short_reply);
        // Otherwise the reply may be as long as the value.
        let lane = match operations
            .bytes()
            .max(if is_short { 0 } else { attempt.value_bytes })
        {
            LARGE_BYTES.. => Lane::Large,
            _ => Lane::Foreground,
        };
        let is_on_large = attempt.value_bytes >= LARGE_BYTES;
        let this = Arc::clone(node);
        let read = move |response: &mut Response<'_>| {
            this.clock.note(response.clock, this.env.clock.wall());
            this.note_lease_marks(response);
            read_updated(response)
        };
        let sent = node.env.clock.monotonic();
        let deadline = attempt.started + attempt.time(node.timeout);
        let called = node.call(home, lane, deadline).send(&operations, read);
        let Ok(replied) = called else {
            return CallOutcome::Unreached;
        };
        if lane == Lane::Foreground && !is_on_large {
            node.contacts.on_sent(home, sent);
        }
        let mut reply = Box::pin(replied);
        let replied = if lane == Lane::Foreground && !is_on_large && !attempt.is_slow() {
            // A second proposer would have to fetch the value, and would preempt the first again and again.
            let asks_first = attempt.value_bytes >= LARGE_COLLECTION_BYTES;
            self.reply_by(home, end, asks_first, &mut reply).await
        } else {
            self.reply_while_alive(home, attempt, end, &mut reply).await
        };
        let Some(replied) = replied else {
            unanswered.push(reply);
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
    pub(super) async fn late_replies(&self, mut unanswered: Unanswered) -> Option<CallOutcome> {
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

    async fn outcome_of(&self, replied: Result<Replied, CallError>) -> CallOutcome {
        match replied {
            Ok(Replied::Read(outcome)) => outcome,
            Ok(Replied::Long(updated)) => self.read(updated).await,
            Err(_) => CallOutcome::Unreached,
        }
    }

    /// Waits for the reply of a home until `end`, but not if it has stopped replying to any request. `None`: none came.
    /// With `asks_first`, it is given up only after it has failed to answer a probe as well.
    async fn reply_by<T>(
        &self,
        home: NodeTag,
        end: Instant,
        asks_first: bool,
        reply: impl Future<Output = T>,
    ) -> Option<T> {
        let node = &self.0.node;
        let (mut reply, mut is_probed) = (pin!(reply), false);
        let mut next = node.env.clock.monotonic() + SILENCE_MIN;
        loop {
            if let Ok(reply) = timeout_at(next.min(end), reply.as_mut()).await {
                return Some(reply);
            }
            let now = node.env.clock.monotonic();
            // If this node itself has stalled, replies may be waiting in its socket.
            let is_on_time = now < next + SILENCE_CHECK;
            let is_asked = is_probed || !asks_first;
            if now >= end || (is_asked && is_on_time && node.contacts.is_late(home, now)) {
                return None;
            }
            if !std::mem::replace(&mut is_probed, true) {
                // A reply to an earlier request may have been its last, and this node may have nothing else to send it.
                drop(node.probe(home));
            }
            next = now + if is_asked { SILENCE_CHECK } else { SILENCE_MIN };
        }
    }

    /// Waits for the reply to a slow update or to one of a large value, for as long as its home answers other requests.
    /// These may take long, and a second proposer would only preempt the first.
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
        let patience = if excess > 0 || attempt.has_script() {
            transfer_patience(node.timeout)
        } else {
            probe_patience(node.contacts.slow_after([home].into_iter()), node.timeout)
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
        let read = move || FrameReader::new(&updated).read::<Updated>();
        match self.0.node.env.tasks.offload(read).await {
            Ok(Ok(updated)) => CallOutcome::HomeReply(updated),
            // The home runs another version, or this node is stopping: the same as no answer.
            Ok(Err(_)) | Err(_) => CallOutcome::HomeReply(Updated::Unknown),
        }
    }

    /// The request to a home. `None`: this node is stopping.
    async fn update_request(&self, key: &Bytes, attempt: &Attempt) -> Option<Operations> {
        let node = &self.0.node;
        let all = attempt.updates.changes.clone();
        let encode_all = move || {
            let mut changes = Vec::new();
            encode(&all, &mut changes);
            Bytes::from(changes)
        };
        let changes = match attempt.sent_bytes {
            // This takes milliseconds. Large updates are subject to admission control, so there are few.
            LARGE_BYTES.. => node.env.tasks.offload(encode_all).await.ok()?,
            _ => encode_all(),
        };
        let mut operations = node.frame(node.env.clock.wall());
        let Updates {
            id, begun, is_open, ..
        } = attempt.updates;
        let update = Operation::Update(
            ByteSlice::new(key),
            WireUpdates {
                coordinator: id.coordinator,
                sequence: id.sequence,
                begun,
                until: self.until(attempt),
                is_open,
                value_bytes: attempt.value_bytes as u64,
                changes: ByteSlice::new(&changes),
            },
        );
        operations.push_sharing(&update, &changes);
        Some(operations)
    }
}

/// A probe gets past this much of a request in time, even on a link of 100 Mbit/s.
const PASSED_BYTES: usize = 2 * 1024 * 1024;
