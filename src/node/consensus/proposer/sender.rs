//! Sends the requests of all proposers of a node. What they have for one peer at about the same time goes in one frame.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::reply_queue::Waiting;
use crate::calls::outbox::{FrameKeys, FrameKind, OpenFrame, Outbox};
use crate::context::NodeContext;
use quorate_core::model::{NodeTag, RecordRef, lock};
use quorate_core::wire::{Operation, call, encode};
use quorate_net::{LARGE_BYTES, Lane, Operations};

/// Requests of proposers that wait to be sent.
#[derive(Debug)]
pub(crate) struct RequestSender {
    unsent: Mutex<UnsentRequests>,
    wake: Notify,
    /// Requests wait whose replies are not needed.
    has_notices: AtomicBool,
    on_notice: Notify,
}

#[derive(Debug)]
struct UnsentRequests {
    /// Each request has a deadline. That of a frame is the latest one.
    outbox: Outbox<(Waiting, Instant)>,
    /// The last small request. It is encoded once for all peers.
    encoded: Vec<u8>,
}

/// Where a frame goes, and until when its reply is awaited.
#[derive(Clone, Copy)]
pub(super) struct Call {
    pub(super) to: NodeTag,
    pub(super) lane: Lane,
    pub(super) deadline: Instant,
}

impl Default for RequestSender {
    fn default() -> Self {
        let mut outbox = Outbox::new(FRAME_BYTES_MAX);
        outbox.usual_bytes = USUAL_BYTES;
        outbox.usual_count = USUAL_BYTES / OVERHEAD_BYTES;
        Self {
            unsent: Mutex::new(UnsentRequests {
                outbox,
                encoded: Vec::new(),
            }),
            wake: Notify::new(),
            has_notices: AtomicBool::new(false),
            on_notice: Notify::new(),
        }
    }
}

impl RequestSender {
    /// Sends a request, with the value in it, to these peers in the next frames. Each `Waiting` gets exactly one reply.
    pub(crate) fn send(
        &self,
        to: impl Iterator<Item = (NodeTag, Waiting)>,
        operation: &Operation<'_>,
        value: &Bytes,
        deadline: Instant,
    ) {
        self.unsent().add(to, operation, value, deadline);
        self.wake.notify_one();
    }

    /// Sends a frame with one request at once.
    pub(super) fn send_alone(
        node: &Arc<NodeContext>,
        Call { to, lane, deadline }: Call,
        operations: Operations,
        waiting: Waiting,
    ) {
        let frame = OpenFrame {
            to,
            kind: kind_of(lane),
            operations,
            expected: vec![(waiting, deadline)],
        };
        send(node, frame);
    }

    /// Sends a request whose reply is not needed, along with the next frame. A frame is sent for
    /// these alone when there are many, or after a moment: until they arrive, their homes refuse plain writes.
    pub(super) fn send_along(
        &self,
        to: impl Iterator<Item = NodeTag>,
        operation: &Operation<'_>,
        node: &NodeContext,
    ) {
        let deadline = node.env.clock.monotonic() + node.timeout;
        let to = to.map(|peer| (peer, Waiting::default()));
        if self.unsent().add(to, operation, &Bytes::new(), deadline) >= ALONG_MAX {
            self.wake.notify_one();
        }
        if !self.has_notices.swap(true, Ordering::AcqRel) {
            self.on_notice.notify_one();
        }
    }

    /// Sends all frames now, if [`Self::send_along`] has added to them.
    pub(super) fn flush_notices(&self, node: &Arc<NodeContext>) {
        if self.has_notices.load(Ordering::Acquire) {
            self.flush(node);
        }
    }

    /// Sends the frames, for as long as the tasks of the node run.
    pub(crate) async fn run(self: Arc<Self>, node: Arc<NodeContext>) {
        loop {
            tokio::select! {
                biased;
                () = self.wake.notified() => {}
                () = self.on_notice.notified() => {
                    let _elapsed = timeout(ALONG_WAIT_MAX, self.wake.notified()).await;
                }
            }
            // Lets other proposers that are ready add their requests to these frames first.
            tokio::task::yield_now().await;
            self.flush(&node);
        }
    }

    /// Sends all frames now.
    pub(super) fn flush(&self, node: &Arc<NodeContext>) {
        self.has_notices.store(false, Ordering::Release);
        let frames = self.unsent().outbox.take();
        if !frames.is_empty() {
            node.send_notices();
        }
        for frame in frames {
            send(node, frame);
        }
    }

    fn unsent(&self) -> MutexGuard<'_, UnsentRequests> {
        // std Mutex: never held across an await. Each proposer has one round of requests in progress.
        lock(&self.unsent)
    }
}

impl UnsentRequests {
    /// Adds a request to the last frame for each of these peers. Returns how many the fullest of these then holds.
    fn add(
        &mut self,
        to: impl Iterator<Item = (NodeTag, Waiting)>,
        operation: &Operation<'_>,
        value: &Bytes,
        deadline: Instant,
    ) -> usize {
        let bytes = bytes(operation);
        let mut most = 0;
        self.encoded.clear();
        for (peer, waiting) in to {
            let frame = self.outbox.frame(peer, kind_of(Lane::Foreground), bytes);
            if bytes > USUAL_BYTES {
                frame.operations.push_sharing(operation, value);
            } else {
                if self.encoded.is_empty() {
                    encode(operation, &mut self.encoded);
                }
                frame.operations.push_encoded(&self.encoded);
            }
            frame.expected.push((waiting, deadline));
            most = most.max(frame.expected.len());
        }
        most
    }
}

/// The time that a long value takes says nothing about the latency of the peer.
fn kind_of(lane: Lane) -> FrameKind {
    FrameKind {
        lane,
        is_alone: false,
        is_timed: lane == Lane::Foreground,
        is_measured: true,
        keys: FrameKeys::Any,
    }
}

/// About how many bytes a request has.
fn bytes(operation: &Operation<'_>) -> usize {
    match operation {
        Operation::Accept(call::Accept { key, proposal, .. }) => {
            let value = RecordRef::from(proposal.record)
                .value
                .map_or_default(<[u8]>::len);
            key.len() + value + proposal.lineage.len() + OVERHEAD_BYTES
        }
        _ => operation.class().key.map_or_default(<[u8]>::len) + OVERHEAD_BYTES,
    }
}

fn send(node: &Arc<NodeContext>, frame: OpenFrame<(Waiting, Instant)>) {
    let Some(deadline) = frame.expected.iter().map(|(_, deadline)| *deadline).max() else {
        return;
    };
    let context = node.flushes.frame_context(node.env.clock.wall());
    let clock = Arc::clone(&node.clock);
    let sent = frame.send(node, context, deadline, move |expected, reply| {
        // With a clock that is in doubt, an update would be evaluated at a time long past.
        let mut response = reply
            .ok()
            .filter(|response| !clock.is_in_doubt(response.clock));
        let mut malformed = Ok(());
        for (waiting, _) in expected {
            // After a malformed answer it is unknown where the next one begins.
            match response.as_mut().filter(|_| malformed.is_ok()) {
                Some(response) => malformed = waiting.read(response),
                None => waiting.fail(),
            }
        }
        malformed
    });
    if let Err(unsent) = sent {
        for (waiting, _) in unsent.expected.iter() {
            waiting.on_unsent();
        }
    }
}

/// The maximum size of a frame with more than one request. A large request is sent alone: small ones must not wait for it.
const FRAME_BYTES_MAX: usize = LARGE_BYTES / 2;
/// The requests of some clients without a pipeline.
const USUAL_BYTES: usize = 1_536;
const OVERHEAD_BYTES: usize = 128;
/// Requests whose replies are not needed are sent in a frame of their own once this many are waiting.
const ALONG_MAX: usize = 32;
const ALONG_WAIT_MAX: Duration = Duration::from_millis(1);
