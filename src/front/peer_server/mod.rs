//! Server for peers: request frames in, response frames out.
//!
//! Every frame of a node or a native client enters at [`PeerServer::serve_frame`]. [`dispatch`] gives each of its operations
//! to a handler, and the other files of this folder are those handlers, one for each subject.

mod batches;
mod channels;
pub mod client_server;
mod deferred;
mod dispatch;
mod finals;
mod flushes;
mod hints;
mod keys;
mod large;
mod leases;
mod load;
mod older;
mod pages;
mod proxies;
mod ring;
mod runs;
mod survey;
mod updates;
mod watches;

use std::fmt;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use futures_util::FutureExt;
use smallvec::SmallVec;

use self::dispatch::{Incoming, Served};
use self::finals::FinalAnswers;
pub use self::large::TAKING_BYTES_MAX;
use self::leases::marks_for;
use self::load::FrameLoad;
use quorate_cluster::anti_entropy::Responder;

use quorate_cluster::image::Restart;
use quorate_cluster::membership::Directory;
use quorate_cluster::proxies::ProxyHost;
use quorate_cluster::sync::record_pages::PageReader;
use quorate_command::Change;
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::model::{MemoryShare, Millis, NodeTag};
use quorate_core::wire::{
    Answer, FrameError, FrameReader, LeaseMarks, OlderClient, Operation, OperationClass,
    OperationRole, RESPONSE_VALUES_BYTES_MAX, RequestHeader, ResponseFrame, ResponseHeader, call,
    encode,
};
use quorate_env::{ByteSemaphore, Now, Tasks};
use quorate_net::{LateResponse, PeerService};
use quorate_node::consensus::Proposer;
use quorate_node::replica::Replica;
use quorate_node::service::{CallerRing, Context, ReplicaService, new_hint};

/// Runs the operations that peers request from this node as a replica.
pub struct PeerServer {
    /// For frames that are served later.
    this: Weak<Self>,
    service: Arc<ReplicaService>,
    responder: Responder,
    directory: Arc<dyn Directory>,
    proposer: OnceLock<Proposer>,
    host: Arc<ProxyHost>,
    /// Limits the large values in transfer, received and sent together.
    in_transfer: ByteSemaphore,
    page_reader: Arc<PageReader>,
    load: Arc<FrameLoad>,
    tasks: Tasks,
}

impl PeerServer {
    /// A server for the data of a node. `tasks` runs what takes long.
    #[must_use]
    pub fn new(
        service: Arc<ReplicaService>,
        responder: Responder,
        directory: Arc<dyn Directory>,
        host: Arc<ProxyHost>,
        tasks: Tasks,
    ) -> Arc<Self> {
        let in_transfer = ByteSemaphore::new(
            service.replica.memory(),
            MemoryShare::Transfers,
            TAKING_BYTES_MAX,
        );
        Arc::new_cyclic(|this| Self {
            this: Weak::clone(this),
            service,
            responder,
            directory,
            proposer: OnceLock::new(),
            host,
            in_transfer,
            page_reader: Arc::default(),
            load: Arc::default(),
            tasks,
        })
    }

    /// Lets the server answer from a sealed image. Only the first call has an effect.
    pub fn set_restart(&self, restart: Arc<Restart>) {
        self.page_reader.restart.get_or_init(|| restart);
    }

    /// How many frames were answered at once since the start.
    #[must_use]
    pub fn frames_served(&self) -> u64 {
        self.load.frames()
    }

    /// Sets the proposer that applies updates. Until then, updates are refused.
    pub fn set_proposer(&self, proposer: Proposer) {
        // Later calls have no effect.
        let _set = self.proposer.set(proposer);
    }

    /// Serves a frame, up to an operation that its sender may not use. The response is appended to `out`, or comes later.
    fn serve_frame(
        &self,
        requester: Requester,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        match self.park(requester, frame) {
            Some(late) => Ok(Some(late)),
            None => self.serve_now(requester, frame, out),
        }
    }

    fn serve_now(
        &self,
        requester: Requester,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let start = out.len();
        let late = self.serve_with_marks(requester, frame, out)?;
        let replica = &self.service.replica;
        if !replica.is_log_behind() || !has_writes(frame) {
            return Ok(late);
        }
        // Only the acknowledgements wait, so one slow disk holds up no majority.
        let caught_up = replica.await_log(frame.len());
        let response = late.unwrap_or_else(|| Box::pin(std::future::ready(out.split_off(start))));
        Ok(Some(Box::pin(async move {
            let response = response.await;
            caught_up.await;
            response
        })))
    }

    fn serve_with_marks(
        &self,
        requester: Requester,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let start = out.len();
        let now = self.service.clock.now();
        let mut finals = FinalAnswers::default();
        let Some(late) = self.serve_operations(requester, frame, now, &mut finals, out)? else {
            if !finals.are_all || self.service.replica.headroom().is_limited() {
                add_marks(
                    &marks_for(&self.service, requester, frame, &finals, now),
                    out,
                    start,
                );
            }
            return Ok(None);
        };
        let service = Arc::clone(&self.service);
        let frame = frame.clone();
        Ok(Some(Box::pin(async move {
            let mut out = late.await;
            let marks = marks_for(&service, requester, &frame, &finals, service.clock.now());
            add_marks(&marks, &mut out, 0);
            out
        })))
    }

    /// Decodes the next few of the `left` operations of a frame, and prefetches their records.
    fn read_ahead<'a>(
        &self,
        operations: &mut FrameReader<'a>,
        left: u32,
        ahead: &mut Ahead<'a>,
    ) -> Result<(), FrameError> {
        ahead.clear();
        for _ in 0..PREFETCH_KEYS.min(left as usize) {
            ahead.push(operations.read()?);
        }
        if ahead.len() > 1 {
            self.service.replica.prefetch_for(ahead);
        }
        Ok(())
    }

    /// Notes the clock and the flushes of a request, and returns the header of its response.
    fn receive(
        &self,
        requester: Requester,
        request: &RequestHeader<'_>,
        wall: Millis,
    ) -> Result<ResponseHeader<'static>, FrameError> {
        let replica = &self.service.replica;
        let is_in_epoch = matches!(requester, Requester::Node(from) if self.service.view.borrow().member(from).is_some());
        replica.clock.note_of(is_in_epoch, request.clock, wall);
        self.service.leases.begin_ages();
        // Before any operation runs: a caller that knows of a flush must not see the values that it removed.
        let flushes = request.flushes.map(|flushes| &flushes[..]);
        replica.flushes.merge(flushes, || wall)?;
        Ok(ResponseHeader {
            id: request.id,
            count: request.count,
            clock: replica.clock.read(wall),
            flushes: None,
            is_complete: true,
            leases: None,
        })
    }

    /// Runs the operations of a frame, and writes the response without its marks.
    fn serve_operations(
        &self,
        requester: Requester,
        frame: &Bytes,
        now: Now,
        finals: &mut FinalAnswers,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let mut operations = FrameReader::new(frame);
        let request = operations.read_request()?;
        let count = request.count;
        let wall = now.wall;
        let replica = &self.service.replica;
        self.tasks.activity().on_input(frame.len());
        let header = self.receive(requester, &request, wall)?;
        let ring = CallerRing::of(request.ring, &self.service.view);
        let started = ResponseFrame::start(&header, out);
        let mut is_complete = true;
        let from = match requester {
            Requester::Node(node) => node,
            Requester::Client => NodeTag::default(),
        };
        let mut ahead = Ahead::new();
        for number in 0..count {
            let place = number as usize % PREFETCH_KEYS;
            if place == 0 {
                self.read_ahead(&mut operations, count - number, &mut ahead)?;
            }
            let operation = &ahead[place];
            if requester == Requester::Client && !operation.is_for_clients() {
                return Err(FrameError::Forbidden);
            }
            if number == 0 {
                self.check_epoch(requester, request.ring, operation);
            }
            let follows_reads = matches!(operation, Operation::Lease(_)) && number + 1 == count;
            if count > 1 && !follows_reads && operation.class().has(OperationClass::ALONE) {
                return Err(FrameError::Mixed);
            }
            let context = Context {
                now,
                ring: &ring,
                room: RESPONSE_VALUES_BYTES_MAX.saturating_sub(started.bytes(out)),
                is_own: false,
            };
            let incoming = Incoming {
                from,
                requester,
                frame,
                header: &header,
                number: number as usize,
                context,
            };
            match self.dispatch(operation, &incoming, finals, out)? {
                Served::Whole => {}
                Served::Incomplete => is_complete = false,
                Served::Refused(refusal) => encode(&Answer::Refused(refusal), out),
                Served::Later(mut late) => {
                    started.cancel(out);
                    // Unless a proxy gets it, a message needs no task.
                    if operation.is_message()
                        && let Some(response) = late.as_mut().now_or_never()
                    {
                        out.extend(response);
                        return Ok(None);
                    }
                    return Ok(Some(late));
                }
            }
        }
        finals.finish(count);
        finish(started, replica, is_complete, out);
        self.load.on_frame();
        Ok(None)
    }
}

impl PeerService for PeerServer {
    fn serve(
        &self,
        from: NodeTag,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        self.serve_frame(Requester::Node(from), frame, out)
    }

    /// Clients without a pipeline cause a frame for each request.
    fn prefetch(&self, frames: &[Bytes]) {
        let mut first = Ahead::new();
        first.extend(frames.iter().filter_map(first_operation));
        self.service.replica.prefetch_for(&first);
    }

    fn is_bulk(&self, frame: &Bytes) -> bool {
        first_operation(frame).is_some_and(|first| first.class().has(OperationClass::SCANS))
    }

    fn is_in_own_zone(&self, peer: NodeTag) -> Option<bool> {
        self.host.is_in_own_zone(peer)
    }

    fn on_older_peers(&self, peers: Vec<(NodeTag, u32)>) {
        let versions = &self.service.replica.versions;
        versions.set_older_peers(peers, &self.service.view);
    }

    fn on_older_clients(&self, clients: Vec<OlderClient>) {
        self.service.replica.versions.set_older_clients(clients);
    }
}

impl fmt::Debug for PeerServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PeerServer")
            .field("replica", &self.service.replica)
            .finish_non_exhaustive()
    }
}

/// Checks that a node would not take a frame with these operations of a client for malformed.
fn check_frame(operations: &[Operation<'_>]) -> Result<(), FrameError> {
    for operation in operations {
        let fits = match (&operations[0], operation) {
            (Operation::Hint(_) | Operation::HintExpiry(_), _) => new_hint(operation).is_some(),
            (Operation::Update(_), Operation::Update(call::Update { updates, .. })) => {
                FrameReader::new(updates.changes)
                    .read::<Vec<Change>>()
                    .is_ok()
            }
            (first, _) if first.is_message() => operation.is_message(),
            (Operation::Update(_), _) => false,
            _ => operations.len() == 1 || !operation.class().has(OperationClass::ALONE),
        };
        if !fits {
            return Err(FrameError::Mixed);
        }
    }
    Ok(())
}

/// `None`: the frame is empty or malformed.
fn first_operation(frame: &Bytes) -> Option<Operation<'_>> {
    let mut operations = FrameReader::new(frame);
    operations.read_request().ok()?;
    operations.read().ok()
}

/// Whether a frame writes records of this node.
fn has_writes(frame: &Bytes) -> bool {
    let mut operations = FrameReader::new(frame);
    let count = operations
        .read_request()
        .map_or_default(|request| request.count);
    (0..count)
        .map_while(|_| operations.read().ok())
        .any(|operation: Operation<'_>| {
            matches!(
                operation.class().role,
                OperationRole::Write | OperationRole::Vote(_)
            ) && !matches!(operation, Operation::Prepare(_))
        })
}

/// Operations that are decoded, and are served next.
type Ahead<'a> = SmallVec<Operation<'a>, PREFETCH_KEYS>;

/// Adds marks to the response that begins at `start` and ends `out`.
fn add_marks(marks: &LeaseMarks, out: &mut Vec<u8>, start: usize) {
    if *marks != LeaseMarks::default() {
        marks
            .put_into(out, start)
            .expect("this node has written the response");
    }
}

/// Completes a response with all flushes that this node knows of now. That includes every flush that its answers
/// reflect, even one that arrived while they were written.
fn finish(frame: ResponseFrame, replica: &Replica, is_complete: bool, out: &mut Vec<u8>) {
    let flushes = replica.flushes.encoded();
    frame.finish(is_complete, flushes.as_deref(), out);
}

/// The sender of a frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requester {
    Node(NodeTag),
    /// A native client. It may use only some operations, and fetches epochs itself.
    Client,
}
