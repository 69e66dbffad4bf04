//! Batches requests to peers: what the proposers of many keys send to one peer at about the same
//! time goes in one frame.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::reply_queue::Waiting;
use crate::admission::MeasuredCall;
use crate::context::NodeContext;
use quorate_core::model::{NodeTag, RecordRef, lock};
use quorate_core::wire::{FrameError, Operation, encode};
use quorate_net::{CallError, LARGE_BYTES, Lane, Operations, ReplySink, Response};

/// Requests that wait to be sent.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    waiting: Mutex<Batches>,
    wake: Notify,
    /// Requests wait whose replies are not needed.
    has_notices: AtomicBool,
    on_notice: Notify,
}

#[derive(Debug, Default)]
struct Batches {
    of_peers: BTreeMap<NodeTag, Vec<PeerBatch>>,
    /// The last small request. It is encoded once for all peers.
    encoded: Vec<u8>,
}

/// Requests to one peer.
#[derive(Debug)]
struct PeerBatch {
    operations: Operations,
    /// The latest deadline of these requests.
    deadline: Instant,
    waiting: Vec<Waiting>,
}

/// Where a frame goes, and until when its reply is awaited.
#[derive(Clone, Copy)]
pub(super) struct Call {
    pub(super) to: NodeTag,
    pub(super) lane: Lane,
    pub(super) deadline: Instant,
}

impl Outbox {
    /// Sends a request, with the value in it, to these peers in the next frames. Each `Waiting` gets exactly one reply.
    pub(crate) fn send(
        &self,
        to: impl Iterator<Item = (NodeTag, Waiting)>,
        operation: &Operation<'_>,
        value: &Bytes,
        deadline: Instant,
    ) {
        self.batches().add(to, operation, value, deadline);
        self.wake.notify_one();
    }

    /// Sends a frame with one request at once.
    pub(super) fn send_alone(
        node: &Arc<NodeContext>,
        Call { to, lane, deadline }: Call,
        operations: Operations,
        waiting: Waiting,
    ) {
        let batch = PeerBatch {
            operations,
            deadline,
            waiting: vec![waiting],
        };
        send(node, to, batch, lane);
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
        if self.batches().add(to, operation, &Bytes::new(), deadline) >= ALONG_MAX {
            self.wake.notify_one();
        }
        if !self.has_notices.swap(true, Ordering::AcqRel) {
            self.on_notice.notify_one();
        }
    }

    /// Sends all batches now, if [`Self::send_along`] has added to them.
    pub(super) fn flush_notices(&self, node: &Arc<NodeContext>) {
        if self.has_notices.load(Ordering::Acquire) {
            self.flush(node);
        }
    }

    /// Sends the batches, for as long as the tasks of the node run.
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

    /// Sends all batches now.
    pub(super) fn flush(&self, node: &Arc<NodeContext>) {
        self.has_notices.store(false, Ordering::Release);
        let batches = std::mem::take(&mut self.batches().of_peers);
        if !batches.is_empty() {
            node.send_notices();
        }
        for (to, batches) in batches {
            for batch in batches {
                let lane = match batch.operations.bytes() {
                    LARGE_BYTES.. => Lane::Large,
                    _ => Lane::Foreground,
                };
                send(node, to, batch, lane);
            }
        }
    }

    fn batches(&self) -> MutexGuard<'_, Batches> {
        // std Mutex: never held across an await. Each proposer has one round of requests in progress.
        lock(&self.waiting)
    }
}

impl Batches {
    /// Adds a request to the last batch for each of these peers. Returns how many the fullest of these then holds.
    fn add(
        &mut self,
        to: impl Iterator<Item = (NodeTag, Waiting)>,
        operation: &Operation<'_>,
        value: &Bytes,
        deadline: Instant,
    ) -> usize {
        let (bytes, mut most) = (bytes(operation), 0);
        self.encoded.clear();
        for (peer, waiting) in to {
            let batches = self.of_peers.entry(peer).or_default();
            // Large requests are sent alone. Small ones must not wait for them or fail with them, and
            // all together may not fit into a frame.
            let fits = |batch: &&mut PeerBatch| batch.operations.bytes() + bytes <= BATCH_BYTES_MAX;
            let batch = match batches.last_mut().filter(fits) {
                Some(batch) => batch,
                None => batches.push_mut(PeerBatch::new(deadline)),
            };
            if bytes > USUAL_BYTES {
                batch.operations.push_sharing(operation, value);
            } else {
                if self.encoded.is_empty() {
                    encode(operation, &mut self.encoded);
                }
                batch.operations.push_encoded(&self.encoded);
            }
            batch.deadline = batch.deadline.max(deadline);
            batch.waiting.push(waiting);
            most = most.max(batch.waiting.len());
        }
        most
    }
}

impl PeerBatch {
    fn new(deadline: Instant) -> Self {
        let mut operations = Operations::default();
        operations.reserve(USUAL_BYTES);
        Self {
            operations,
            deadline,
            waiting: Vec::with_capacity(USUAL_BYTES / OVERHEAD_BYTES),
        }
    }
}

/// About how many bytes a request has.
fn bytes(operation: &Operation<'_>) -> usize {
    match operation {
        Operation::Accept(key, proposal, _) => {
            let value = RecordRef::from(proposal.record)
                .value
                .map_or(0, <[u8]>::len);
            key.len() + value + proposal.lineage.len() + OVERHEAD_BYTES
        }
        _ => operation.class().key.map_or(0, <[u8]>::len) + OVERHEAD_BYTES,
    }
}

/// The maximum size of a frame with more than one request.
const BATCH_BYTES_MAX: usize = LARGE_BYTES / 2;
/// The requests of some clients without a pipeline.
const USUAL_BYTES: usize = 1_536;
const OVERHEAD_BYTES: usize = 128;
/// This many requests whose replies are not needed are sent in a frame of their own.
const ALONG_MAX: usize = 32;
const ALONG_WAIT_MAX: Duration = Duration::from_millis(1);

fn send(node: &Arc<NodeContext>, to: NodeTag, batch: PeerBatch, lane: Lane) {
    let PeerBatch {
        mut operations,
        deadline,
        waiting,
    } = batch;
    let env = &node.env;
    operations.set_context(node.flushes.frame_context(env.clock.wall()));
    let sent = env.clock.monotonic();
    // The time that a large value takes says nothing about the latency of the peer.
    let is_timed = lane == Lane::Foreground;
    if is_timed {
        node.contacts.on_sent(to, sent);
    }
    // The call takes ownership of the sink: keep what is needed if the call is refused.
    let waiting = Arc::new(waiting);
    let refused = Arc::clone(&waiting);
    let sink = Box::new(BatchSink {
        node: Arc::clone(node),
        to,
        sent,
        is_timed,
        measured: node.admission.on_sent(to, lane, operations.bytes(), sent),
        waiting,
    });
    if node
        .transport
        .call(to, lane, &operations, deadline, sink)
        .is_err()
    {
        refused.iter().for_each(Waiting::on_unsent);
    }
}

struct BatchSink {
    node: Arc<NodeContext>,
    to: NodeTag,
    sent: Instant,
    /// Whether its duration counts as a sample of the peer's latency.
    is_timed: bool,
    measured: Option<MeasuredCall>,
    waiting: Arc<Vec<Waiting>>,
}

impl ReplySink for BatchSink {
    fn on_reply(self: Box<Self>, reply: Result<Response<'_>, CallError>) -> Result<(), FrameError> {
        let Self {
            node,
            to,
            sent,
            is_timed,
            measured,
            waiting,
        } = *self;
        let clock = &node.env.clock;
        let now = clock.monotonic();
        if let Some(call) = measured {
            node.on_call_end(call, &reply, now);
        }
        let Ok(mut response) = reply else {
            waiting.iter().for_each(Waiting::fail);
            return Ok(());
        };
        if is_timed {
            let took = now.saturating_duration_since(sent);
            node.contacts.on_answer(to, took, now);
        }
        node.note_lease_marks(&response);
        node.clock.note_peer(to, response.clock, now);
        node.clock.note(response.clock, clock.wall());
        if node.clock.is_in_doubt(response.clock) {
            // An update would be evaluated at a time long past.
            waiting.iter().for_each(Waiting::fail);
            return Ok(());
        }
        let mut malformed = Ok(());
        for waiting in waiting.iter() {
            // After a malformed answer it is unknown where the next one begins.
            match malformed {
                Ok(()) => malformed = waiting.read(&mut response),
                Err(_) => waiting.fail(),
            }
        }
        malformed
    }
}
