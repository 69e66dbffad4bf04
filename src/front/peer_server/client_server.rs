//! Server for native clients. They send the same operations on keys as coordinators do, and nothing that concerns the
//! ring or its repair.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64;

use super::{PeerServer, Requester, check_frame};
use quorate_cluster::status::NodeStatus;
use quorate_core::model::{Flushes, NodeTag, PartitionId};
use quorate_core::wire::{
    Answer, FrameError, FrameReader, LogPosition, OPERATIONS_MAX, Operation, OperationClass,
    Refusal, RequestHeader, ResponseFrame, ResponseHeader, WIRE_VERSION_OLDEST, WireRelay, call,
    encode,
};
use quorate_net::{
    CLIENTS_MAX, CallError, FrameContext, Lane, LateResponse, Operations, PeerService, Response,
    Transport,
};
use quorate_node::replica::Replica;
use quorate_node::state::handoff::Owed;
use quorate_protocol::{ClientSettings, Description};

/// Runs the operations that native clients request.
#[derive(Debug)]
pub struct ClientServer {
    parts: Arc<Parts>,
    /// Limits the clients that wait for a change of the ring.
    waiting: Arc<Semaphore>,
    /// Limits the frames that are being relayed.
    relaying: Arc<Semaphore>,
}

/// What the server needs from its node.
#[derive(Debug)]
pub struct Parts {
    /// The node.
    pub status: NodeStatus,
    /// Runs the operations on keys.
    pub peer_server: Arc<PeerServer>,
    /// Calls to peers.
    pub transport: Arc<dyn Transport>,
    /// Which nodes hold hints, as it changes.
    pub owed: watch::Receiver<Arc<Owed>>,
    /// The settings, as they change.
    pub settings: watch::Receiver<ClientSettings>,
}

impl ClientServer {
    /// A server for this node.
    #[must_use]
    pub fn new(parts: Parts) -> Self {
        Self {
            parts: Arc::new(parts),
            waiting: Arc::new(Semaphore::new(WAITING_MAX)),
            relaying: Arc::new(Semaphore::new(RELAYED_MAX)),
        }
    }

    /// Describes the cluster. If the client knows that description, the response waits a moment for the ring to change.
    fn describe(&self, id: u64, known: u64) -> Result<LateResponse, Refusal> {
        let turn = take(&self.waiting, 1)?;
        let parts = Arc::clone(&self.parts);
        Ok(Box::pin(async move {
            let _turn = turn;
            let mut view = parts.status.membership.view();
            let mut owed = parts.owed.clone();
            view.mark_unchanged();
            owed.mark_unchanged();
            let mut description = parts.description().encode();
            if xxh3_64(&description) == known {
                let changed = async {
                    tokio::select! {
                        biased;
                        _ = view.changed() => {}
                        _ = owed.changed() => {}
                    }
                };
                description = match timeout(DESCRIBE_WAIT, changed).await {
                    Ok(()) => parts.description().encode(),
                    Err(_unchanged) => Vec::new(),
                };
            }
            let wall = parts.status.env.clock.wall();
            let encoded = ByteSlice::new(&description);
            parts.response::<call::Describe>(id, Ok(call::ClusterDescription { encoded, wall }))
        }))
    }

    /// Lists the keys that have changed in the partitions whose bits are set.
    fn changes(&self, id: u64, since: Option<LogPosition>, partitions: &[u8]) -> Vec<u8> {
        let status = &self.parts.status;
        let log = status.membership.incarnation();
        let since = since.filter(|since| since.log == log);
        let is_wanted = |PartitionId(number)| {
            let bits = partitions.get(usize::from(number / 8));
            bits.is_some_and(|bits| bits >> (number % 8) & 1 == 1)
        };
        let (changes, hashes) = status
            .store
            .changes(since.map(|since| since.changes), is_wanted);
        let hashes: Option<Vec<u8>> =
            hashes.map(|hashes| hashes.into_iter().flat_map(u64::to_le_bytes).collect());
        let hashes = hashes.as_deref().map(ByteSlice::new);
        let position = LogPosition { log, changes };
        self.parts
            .response::<call::Changes<'_>>(id, Ok(call::ChangedKeys { position, hashes }))
    }

    /// Passes operations on to a node that the client cannot reach.
    fn relay(
        &self,
        request: &RequestHeader<'_>,
        to: NodeTag,
        lane: Lane,
        operations: &Operations,
    ) -> Result<LateResponse, Refusal> {
        let turn = take(
            &self.relaying,
            if lane == Lane::Large { LARGE_WEIGHT } else { 1 },
        )?;
        let parts = Arc::clone(&self.parts);
        let id = request.id;
        let budget = Duration::from_millis(request.budget_ms.into()).min(RELAY_WAIT_MAX);
        let deadline = parts.status.env.clock.monotonic() + budget;
        let (sender, receiver) = oneshot::channel();
        let sink = move |response: Result<Response<'_>, CallError>| {
            // An error means that the client has disconnected.
            drop(sender.send((response.ok().map(|response| response.frame.clone()), turn)));
            Ok(())
        };
        let called = parts
            .transport
            .call(to, lane, operations, deadline, Box::new(sink));
        called.or(Err(Refusal::Busy))?;
        Ok(Box::pin(async move {
            let frame = receiver.await.ok().and_then(|(frame, _turn)| frame);
            let frame = frame.as_deref().map(ByteSlice::new);
            parts.response::<WireRelay<'_>>(id, Ok(call::Relayed { frame }))
        }))
    }
}

impl Parts {
    fn description(&self) -> Description {
        let status = &self.status;
        let view = status.coordinator.view();
        let owed = Arc::clone(&self.owed.borrow());
        Description {
            settings: self.settings.borrow().clone(),
            ring_id: view.ring_id(),
            version: view.version(),
            phase: view.phase(),
            loss_state: view.loss_state(),
            loans: view.loans().to_vec(),
            members: view.members().to_vec(),
            hints: owed.pairs().collect(),

            oldest_peer: status.replica.versions.oldest(),
            oldest_client: WIRE_VERSION_OLDEST,
            collections: status.replica.collections.of_ring(status.replica.memory()),
            is_stopping: status.is_stopping.load(Ordering::Relaxed),
        }
    }

    /// A response frame with one answer.
    fn response<C: call::Call>(&self, id: u64, reply: Result<C::Reply<'_>, Refusal>) -> Vec<u8> {
        let replica: &Replica = &self.status.replica;
        let header = ResponseHeader {
            id,
            count: 1,
            clock: replica.clock.read(self.status.env.clock.wall()),
            flushes: None,
            is_complete: false,
            leases: None,
        };
        let mut out = Vec::new();
        let frame = ResponseFrame::start(&header, &mut out);
        encode(&Answer::of::<C>(reply), &mut out);
        frame.finish(false, replica.flushes.encoded().as_deref(), &mut out);
        out
    }
}

impl PeerService for ClientServer {
    fn serve(
        &self,
        _from: NodeTag,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let mut operations = FrameReader::new(frame);
        let request = operations.read_request()?;
        let late = match (request.count, operations.read()?) {
            (1, Operation::Describe(call::Describe { known })) => self.describe(request.id, known),
            (1, Operation::Changes(call::Changes { since, partitions })) => {
                out.extend(self.changes(request.id, since, partitions));
                return Ok(None);
            }
            (1, Operation::Relay(relay)) => {
                let mut operations = Operations::new(FrameContext {
                    clock: request.clock,
                    flushes: request.flushes.map(|flushes| frame.slice_ref(flushes)),
                    ring: request.ring,
                });
                // The other node would close the connection to this one if the frame were malformed.
                Flushes::decode(request.flushes.map_or(&[], |flushes| flushes))?;
                let mut is_large = relay.is_large;
                for operation in relayed(relay.count, relay.operations)? {
                    is_large |= has_large_answer(&operation);
                    operations.push(operation);
                }
                let lane = if is_large {
                    Lane::Large
                } else {
                    Lane::Foreground
                };
                self.relay(&request, relay.to, lane, &operations)
            }
            _ => {
                return self
                    .parts
                    .peer_server
                    .serve_frame(Requester::Client, frame, out);
            }
        };
        let refuse = |refusal| {
            out.extend(
                self.parts
                    .response::<WireRelay<'_>>(request.id, Err(refusal)),
            );
        };
        Ok(late.map_err(refuse).ok())
    }

    fn is_bulk(&self, frame: &Bytes) -> bool {
        let mut operations = FrameReader::new(frame);
        let first = operations.read_request().and_then(|_| operations.read());
        first.is_ok_and(|first| match first {
            Operation::Relay(relay) => FrameReader::new(relay.operations)
                .read()
                .is_ok_and(|first| has_large_answer(&first)),
            first => has_large_answer(&first),
        })
    }
}

fn has_large_answer(operation: &Operation<'_>) -> bool {
    operation.class().has(OperationClass::LARGE_ANSWER)
}

/// Decodes operations that are to be relayed, and checks that they are a valid frame of a client.
fn relayed(count: u32, encoded: &[u8]) -> Result<Vec<Operation<'_>>, FrameError> {
    let mut encoded = FrameReader::new(encoded);
    let operations = (0..count.min(OPERATIONS_MAX)).map(|_| encoded.read());
    let operations: Vec<Operation<'_>> = operations.collect::<Result<_, _>>()?;
    if !operations.iter().all(Operation::is_for_clients) {
        return Err(FrameError::Forbidden);
    }
    check_frame(&operations)?;
    Ok(operations)
}

fn take(turns: &Arc<Semaphore>, count: u32) -> Result<OwnedSemaphorePermit, Refusal> {
    Arc::clone(turns)
        .try_acquire_many_owned(count)
        .or(Err(Refusal::Busy))
}

/// A response after this time shows the client that the node is alive.
const DESCRIBE_WAIT: Duration = Duration::from_millis(400);
/// Two for each client that can be connected.
const WAITING_MAX: usize = 2 * CLIENTS_MAX;
const RELAYED_MAX: usize = 1_024;
/// How many relayed requests a large value counts as, so that eight large values are relayed at a time.
const LARGE_WEIGHT: u32 = 128;
const RELAY_WAIT_MAX: Duration = Duration::from_secs(60);
