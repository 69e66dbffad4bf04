//! The operations that a batch sends to its peers, and the frames with their answers.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::Instant;

use super::reply::ReplicaReply;
use super::{Batch, State, Turn};
use crate::calls::outbox::{FrameKeys, FrameKind, OpenFrame, Outbox};
use crate::drivers::leases::requests::ReadyCall;
use crate::service::own::{SlowOperation, transfers_large};
use quorate_core::model::{NodeTag, Version};
use quorate_core::wire::{Answer, FrameError, Operation, RESPONSE_VALUES_BYTES_MAX, call, encode};
use quorate_net::{CallError, FrameContext, LARGE_BYTES, Lane, Response};
use quorate_protocol::LeaseCall;

/// What the answer to one operation is for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Expected {
    /// Which item of the batch.
    pub(super) item: usize,
    /// Which replica of that item.
    pub(super) replica: usize,
    pub(super) purpose: Purpose,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Purpose {
    /// What a replica holds, for a read.
    Held,
    /// Like `Held`, and the answer has turned out to be final.
    Final,
    /// A read repair.
    Repaired,
    /// A write of this version.
    Written(Version),
    /// A change of expiry of this version.
    Expiry(Version),
    /// A request for leases. Its `item` is its place in [`Unsent::lease_calls`].
    Leases,
    /// A request for ages. Its `item` is its place in [`Unsent::aged_reads`].
    Ages,
}

/// An operation for one replica.
#[derive(Debug)]
pub(super) struct ReplicaRequest<'a> {
    pub(super) to: NodeTag,
    /// A client waits for it.
    pub(super) is_urgent: bool,
    pub(super) operation: Operation<'a>,
    /// The value in the request; empty if there is none.
    pub(super) value: &'a Bytes,
    pub(super) expected: Expected,
    pub(super) keys: FrameKeys,
}

/// Operations on this node itself that take a while.
pub(super) type Own = Vec<(SlowOperation, Expected)>;

/// The operations that a step of a batch has caused.
pub(super) struct Unsent {
    pub(super) outbox: Outbox<Expected>,
    pub(super) own: Own,
    /// The lane for operations that a client waits for, unless they move a large value.
    lane: Lane,
    /// The requests for leases that were added to frames.
    lease_calls: Vec<LeaseCall>,
    /// The reads that each request for ages is about.
    pub(super) aged_reads: Vec<Vec<Expected>>,
    /// A home has turned out to be complete for only some partitions, or none. From now on, reads share a frame only within one.
    pub(super) is_by_partition: bool,
}

impl Unsent {
    /// Reserves space for the first operations of the given number of requests.
    pub(super) fn new(requests: usize, turn: Turn) -> Self {
        let written_bytes = if turn.takes_large { 0 } else { turn.bytes };
        // A frame then fits its limit even with one more value of the maximum length.
        let mut outbox = Outbox::new(RESPONSE_VALUES_BYTES_MAX - 1);
        outbox.usual_count = requests;
        outbox.usual_bytes = written_bytes.saturating_add(requests * OPERATION_BYTES);
        let is_medium =
            turn.lane != Lane::Foreground && turn.bytes < LARGE_BYTES && !turn.takes_large;
        Self {
            outbox,
            own: Own::new(),
            lane: if is_medium {
                Lane::Medium
            } else {
                Lane::Foreground
            },
            lease_calls: Vec::new(),
            aged_reads: Vec::new(),
            is_by_partition: false,
        }
    }

    /// Adds an operation to the frame for its peer. A large value is not copied.
    pub(super) fn push(&mut self, request: &ReplicaRequest<'_>) {
        let is_alone = transfers_large(&request.operation, request.value)
            || matches!(request.operation, Operation::State(call::State { wanted, .. }) if wanted.takes_large);
        // The reply to a hint waits for a disk, and other replies must not wait with it.
        let is_hint = matches!(
            request.operation,
            Operation::Hint(_) | Operation::HintExpiry(_)
        );
        let lane = if !request.is_urgent {
            Lane::Bulk
        } else if is_alone {
            Lane::Large
        } else {
            self.lane
        };
        let kind = FrameKind {
            lane,
            is_alone,
            is_timed: !is_hint,
            is_measured: !is_hint,
            keys: request.keys,
        };
        let frame = self.outbox.frame(request.to, kind, 0);
        frame
            .operations
            .push_sharing(request.operation, request.value);
        frame.expected.push(request.expected);
    }

    /// Ends the frame for a home with a request for leases. Returns the request if there is no such frame.
    pub(super) fn attach(&mut self, ready: ReadyCall) -> Option<ReadyCall> {
        let (call, request) = ready;
        let kind = FrameKind {
            lane: self.lane,
            is_alone: false,
            is_timed: true,
            is_measured: true,
            keys: FrameKeys::Any,
        };
        let has_room = |frame: &&mut OpenFrame<Expected>| {
            let last = frame.expected.last().map(|last| last.purpose);
            frame.operations.bytes() < LARGE_BYTES && !matches!(last, Some(Purpose::Leases))
        };
        let Some(frame) = self.outbox.last_frame(call.home, kind, 0).filter(has_room) else {
            return Some((call, request));
        };
        let mut encoded = Vec::with_capacity(2 * OPERATION_BYTES);
        encode(&request, &mut encoded);
        frame.operations.push(call::Lease {
            request: serde_bytes::Bytes::new(&encoded),
        });
        frame.expected.push(Expected {
            item: self.lease_calls.len(),
            replica: 0,
            purpose: Purpose::Leases,
        });
        self.lease_calls.push(call);
        None
    }
}

impl State {
    fn has_several_partitions(&self, all: &[Expected]) -> bool {
        let on_keys = all
            .iter()
            .filter(|expected| !matches!(expected.purpose, Purpose::Leases | Purpose::Ages));
        let mut partitions = on_keys.map(|expected| self.items[expected.item].partition);
        partitions
            .next()
            .is_some_and(|first| partitions.any(|other| other != first))
    }

    /// Whether an answer comes from a home, for a read that has no outcome yet.
    fn needs_vote(&self, expected: Expected) -> bool {
        let item = &self.items[expected.item];
        matches!(expected.purpose, Purpose::Held)
            && item.stand_in(expected.replica).is_none()
            && item.read().is_some_and(|op| op.outcome().is_none())
    }
}

impl Batch {
    /// Sends what is unsent. A failure to send is handled like a reply, and may cause further operations. Each replica of each
    /// item fails once, so this ends.
    pub(super) fn send_frames(self: &Arc<Self>, state: &mut State, deadline: Instant) {
        loop {
            // From now on there are only follow-ups to replies, which are few in most cases.
            state.unsent.outbox.usual_count = 0;
            state.unsent.outbox.usual_bytes = 0;
            let frames = state.unsent.outbox.take();
            if !state.unsent.own.is_empty() {
                self.finish_own(std::mem::take(&mut state.unsent.own), deadline);
            }
            if frames.is_empty() {
                return;
            }
            // Operations on this node and encoding took some time, which must not be attributed to the peers.
            state.now = self.shared.node.env.clock.now();
            for frame in frames {
                self.send_frame(state, frame, deadline);
            }
        }
    }

    fn send_frame(
        self: &Arc<Self>,
        state: &mut State,
        frame: OpenFrame<Expected>,
        deadline: Instant,
    ) {
        let node = &self.shared.node;
        let context = FrameContext {
            ring: Some(self.view.version()),
            ..node.flushes.frame_context(state.now.wall)
        };
        // Work after the replies to the clients has a timeout of its own.
        let deadline = if state.unanswered == 0 {
            state.now.monotonic + self.timeout
        } else {
            deadline
        };
        let batch = Arc::clone(self);
        let to = frame.to;
        let is_timed = frame.kind.is_timed && frame.kind.lane.shows_latency();
        let sent = frame.send(node, context, deadline, move |expected, reply| {
            batch.on_frame(to, is_timed, expected, reply)
        });
        if let Err(unsent) = sent {
            let is_to_retry =
                unsent.error == CallError::Unreachable && self.is_missed_for_a_moment(to);
            // Without a response, none can be malformed.
            let _no_response = self.on_answers(state, &unsent.expected, None, is_to_retry);
        }
    }

    /// A call has ended.
    fn on_frame(
        self: &Arc<Self>,
        from: NodeTag,
        is_timed: bool,
        expected: &[Expected],
        reply: Result<Response<'_>, CallError>,
    ) -> Result<(), FrameError> {
        let node = &self.shared.node;
        let now = node.env.clock.now();
        if is_timed && reply.as_ref().is_ok_and(|response| !response.is_complete) {
            node.contacts.on_no_vote(from, now.monotonic);
        }
        let is_to_retry =
            matches!(reply, Err(CallError::ConnectionLost)) && self.is_missed_for_a_moment(from);
        let mut malformed = Ok(());
        self.with_state(now, now.monotonic + self.timeout, |batch, state| {
            malformed = batch.on_answers(state, expected, reply.ok(), is_to_retry);
        });
        malformed
    }

    /// Passes the answers of a response to their items. Without a response, each operation has failed.
    fn on_answers(
        &self,
        state: &mut State,
        all: &[Expected],
        mut response: Option<Response<'_>>,
        is_to_retry: bool,
    ) -> Result<(), FrameError> {
        let mut malformed = Ok(());
        let is_ambiguous = response
            .as_ref()
            .is_some_and(|response| !response.is_complete)
            && state.has_several_partitions(all);
        for &expected in all {
            let read = if matches!(expected.purpose, Purpose::Leases) {
                self.on_leases(&state.unsent.lease_calls[expected.item], response.as_mut())
            } else if matches!(expected.purpose, Purpose::Ages) {
                self.on_ages(state, expected.item, response.as_mut())
            } else if is_ambiguous
                && state.needs_vote(expected)
                && let Some(response) = &mut response
            {
                self.ask_apart(state, expected, response)
            } else {
                state.items[expected.item].is_to_retry |= is_to_retry;
                self.on_answer(state, expected, response.as_mut())
            };
            if read.is_err() {
                // After a malformed answer it is unknown where the next one begins.
                response = None;
                malformed = read;
            }
        }
        malformed
    }

    fn on_answer(
        &self,
        state: &mut State,
        mut expected: Expected,
        response: Option<&mut Response<'_>>,
    ) -> Result<(), FrameError> {
        let item = &state.items[expected.item];
        let room = &mut state.parts[item.part].room;
        let has_room = |bytes| match item.read() {
            Some(op) if op.is_unneeded(bytes) => false,
            _ => !item.may_be_deferred() || room.fits(bytes),
        };
        let (reply, malformed) =
            match response.map(|response| ReplicaReply::read(response, has_room)) {
                Some(Ok((reply, is_final))) => {
                    if matches!(expected.purpose, Purpose::Held) {
                        if item.final_from == Some(expected.replica) {
                            self.shared
                                .final_odds
                                .on_answer(is_final, self.view.has_zones());
                        }
                        if is_final {
                            expected.purpose = Purpose::Final;
                        }
                    }
                    (reply, Ok(()))
                }
                Some(Err(error)) => (ReplicaReply::Failed(None), Err(error)),
                None => (ReplicaReply::Failed(None), Ok(())),
            };
        self.on_reply(state, expected, reply);
        malformed
    }

    /// Skips an answer, and repeats its read in a frame for its partition. The home may be complete for that one.
    fn ask_apart(
        &self,
        state: &mut State,
        expected: Expected,
        response: &mut Response<'_>,
    ) -> Result<(), FrameError> {
        let skipped = response.answers.read::<Answer<'_>>().map(drop);
        state.unsent.is_by_partition = true;
        let read = state.items[expected.item].read();
        let whole = read.is_some_and(|op| op.is_read_in_full(expected.replica));
        self.send_read(state, expected.item, expected.replica, whole);
        skipped
    }

    fn on_leases(
        &self,
        call: &LeaseCall,
        response: Option<&mut Response<'_>>,
    ) -> Result<(), FrameError> {
        let answer = response
            .map(Response::reply_to::<call::Lease<'_>>)
            .transpose()?
            .and_then(Result::ok);
        self.shared
            .node
            .leases()
            .map_or(Ok(()), |leases| leases.on_answer(call, answer))
    }

    /// Whether a peer without a connection is likely to have one within the timeout of a request.
    fn is_missed_for_a_moment(&self, peer: NodeTag) -> bool {
        let now = self.shared.node.env.clock.monotonic();
        self.shared.node.contacts.on_unreachable(peer, now)
    }
}

/// The size of an operation without its value, with a key of the usual length.
const OPERATION_BYTES: usize = 96;
