//! Calls between nodes of one process, for tests and simulations.
//!
//! The frames are the same as over QUIC. Links can be cut; a cut link loses the messages in flight.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::time::{Instant, sleep, sleep_until};

use super::transport::{CallError, Lane, Operations, PeerService, ReplySink, Response, Transport};
use quorate_core::model::{NodeTag, lock};
use quorate_core::wire::{FrameReader, ResponseHeader, finish_frame, split_frame, start_frame};
use quorate_env::{SeededRng, Tasks};

/// A network in memory. Clones share it.
#[derive(Debug, Clone)]
pub struct MemoryNetwork {
    state: Arc<Mutex<State>>,
    tasks: Tasks,
    delay: Duration,
}

#[derive(Debug, Default)]
struct State {
    services: BTreeMap<NodeTag, Arc<dyn PeerService>>,
    /// Pairs of sender and receiver.
    cut: BTreeSet<(NodeTag, NodeTag)>,
    unconnected: BTreeSet<NodeTag>,
    /// The transfer rate of each frame.
    bytes_per_s: Option<u32>,
    /// The most that is added to the delay of a frame, and what draws it.
    jitter: Option<(Duration, SeededRng)>,
    carried_bytes: usize,
}

/// One node's end of a [`MemoryNetwork`].
#[derive(Clone)]
pub struct MemoryTransport {
    network: MemoryNetwork,
    from: NodeTag,
}

impl MemoryNetwork {
    /// A network that delivers each message after `delay`.
    #[must_use]
    pub fn new(tasks: Tasks, delay: Duration) -> Self {
        Self {
            state: Arc::default(),
            tasks,
            delay,
        }
    }

    /// Connects a node, or replaces its service after a restart.
    pub fn connect(&self, node: NodeTag, service: Arc<dyn PeerService>) {
        self.lock().services.insert(node, service);
    }

    /// The transport of a node.
    #[must_use]
    pub fn transport(&self, from: NodeTag) -> MemoryTransport {
        MemoryTransport {
            network: self.clone(),
            from,
        }
    }

    /// Loses all messages from one node to another, from now on.
    pub fn cut(&self, from: NodeTag, to: NodeTag) {
        self.lock().cut.insert((from, to));
    }

    /// Undoes [`MemoryNetwork::cut`].
    pub fn heal(&self, from: NodeTag, to: NodeTag) {
        self.lock().cut.remove(&(from, to));
    }

    /// Sets whether a node has connections. Without them its calls fail at once.
    pub fn set_connected(&self, node: NodeTag, is_connected: bool) {
        let unconnected = &mut self.lock().unconnected;
        match is_connected {
            true => unconnected.remove(&node),
            false => unconnected.insert(node),
        };
    }

    /// Limits the transfer rate of each frame from now on.
    pub fn set_rate(&self, bytes_per_s: u32) {
        self.lock().bytes_per_s = Some(bytes_per_s);
    }

    /// Adds a random time of up to `most` to the delay of each frame from now on.
    pub fn set_jitter(&self, most: Duration, seed: u64) {
        self.lock().jitter = Some((most, SeededRng::from_seed(seed)));
    }

    /// The total size of all frames so far.
    #[must_use]
    pub fn carried_bytes(&self) -> usize {
        self.lock().carried_bytes
    }

    fn jitter(&self) -> Duration {
        let state = self.lock();
        let jitter = state.jitter.as_ref();
        jitter.map_or_default(|(most, rng)| most.mul_f64(rng.fraction()))
    }

    /// Waits for as long as a frame of this size takes.
    async fn travel(&self, bytes: usize) {
        self.lock().carried_bytes += bytes;
        let rate = self.lock().bytes_per_s;
        let transfer = rate.map_or_default(|rate| {
            Duration::from_millis(bytes as u64 * 1_000 / u64::from(rate.max(1)))
        });
        sleep(self.delay + self.jitter() + transfer).await;
    }

    fn service(&self, from: NodeTag, to: NodeTag) -> Option<Arc<dyn PeerService>> {
        let state = self.lock();
        let is_cut = state.cut.contains(&(from, to));
        state.services.get(&to).filter(|_| !is_cut).cloned()
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The response frame without its length prefix; `None` if it was lost.
    async fn carry(&self, from: NodeTag, to: NodeTag, request: Bytes) -> Option<Bytes> {
        self.travel(request.len()).await;
        let service = self.service(from, to)?;
        let mut out = Vec::new();
        if let Some(late) = service.serve(from, &request, &mut out).ok()? {
            out = late.await;
        }
        self.travel(out.len()).await;
        self.service(to, from)?;
        split_frame(&mut BytesMut::from(&out[..]), usize::MAX)
            .ok()
            .flatten()
    }
}

impl Transport for MemoryTransport {
    fn call(
        &self,
        to: NodeTag,
        _lane: Lane,
        operations: &Operations,
        deadline: Instant,
        sink: Box<dyn ReplySink>,
    ) -> Result<(), CallError> {
        if self.network.lock().unconnected.contains(&self.from) {
            return Err(CallError::Unreachable);
        }
        let mut frame = Vec::new();
        let start = start_frame(&operations.header(0, 0), &mut frame);
        frame.extend_from_slice(&operations.encoded());
        finish_frame(start, &mut frame);
        let request = Bytes::from(frame).slice(quorate_core::wire::LENGTH_BYTES..);
        let Self { network, from } = self.clone();
        self.network.tasks.spawn(async move {
            let reply = tokio::select! {
                biased;
                reply = network.carry(from, to, request) => reply,
                () = sleep_until(deadline) => None,
            };
            let Some(frame) = reply else {
                sleep_until(deadline).await;
                drop(sink.on_reply(Err(CallError::TimedOut)));
                return;
            };
            let mut answers = FrameReader::new(&frame);
            if let Ok(ResponseHeader {
                count,
                clock,
                flushes,
                is_complete,
                leases,
                ..
            }) = answers.read()
            {
                drop(sink.on_reply(Ok(Response {
                    frame: &frame,
                    answers,
                    count,
                    clock,
                    flushes: flushes.map(|flushes| &flushes[..]),
                    is_complete,
                    leases: leases.map(|marks| &marks[..]),
                })));
            }
        });
        Ok(())
    }
}

impl fmt::Debug for MemoryTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MemoryTransport({:x})", self.from.0)
    }
}
