//! The interface for calls to peers. It is implemented over QUIC, and in memory for the simulator.

use std::borrow::Cow;
use std::fmt::Debug;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use serde_bytes::Bytes as ByteSlice;
use thiserror::Error;
use tokio::time::Instant;

use quorate_core::model::{HlcTime, NodeTag, Record, RecordRef};
use quorate_core::wire::call::{Call, NoReply};
use quorate_core::wire::{self, Answer, FrameError, FrameReader, Operation, RequestHeader};

/// The stream that carries a call to a peer. There are several so that background work does not
/// delay requests, and a large value does not delay small ones behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Lane {
    /// Requests that a client waits for.
    Foreground,
    /// Requests of clients whose values have several kilobytes each.
    Medium,
    /// Requests of clients, from [`LARGE_BYTES`] on.
    Large,
    /// Background work: repair after the reply to the client, the member table, transfers.
    Bulk,
}

impl Lane {
    /// The lane for so many requests of clients, which carry so many bytes in all.
    #[must_use]
    pub const fn for_requests(requests: usize, bytes: usize) -> Self {
        if bytes >= LARGE_BYTES {
            Self::Large
        } else if bytes > requests.saturating_mul(MEDIUM_BYTES) {
            Self::Medium
        } else {
            Self::Foreground
        }
    }

    /// The lane for a call that moves or rewrites a value of this length. Only large values get the time that the threads for
    /// background work may need on a busy machine.
    #[must_use]
    pub const fn for_value(bytes: usize) -> Self {
        if bytes >= LARGE_BYTES {
            Self::Large
        } else {
            Self::Medium
        }
    }

    /// Whether the time of a call says how quick its peer is, and not how long its values are.
    #[must_use]
    pub const fn shows_latency(self) -> bool {
        matches!(self, Self::Foreground | Self::Medium)
    }
}

/// Values beyond this length take several packets, and enough of them would delay probes and small requests.
const MEDIUM_BYTES: usize = 4 * 1024;
/// Requests of this size and more use their own lane: sending that much takes about a millisecond
/// at 1 Gbit/s.
pub const LARGE_BYTES: usize = 128 * 1024;

/// The timeout of an operation that transfers `bytes`, if that of a small one is `timeout`: large
/// ones get additional time at the rate `RATE_MIN`. All timeouts for large requests are derived
/// from this function.
#[must_use]
pub fn time_budget(timeout: Duration, bytes: usize) -> Duration {
    match bytes {
        LARGE_BYTES.. => timeout.saturating_add(Duration::from_millis((bytes / RATE_MIN) as u64)),
        _ => timeout,
    }
}

/// What every frame contains about its sender.
#[derive(Debug, Clone, Default)]
pub struct FrameContext {
    /// The sender's hybrid clock.
    pub clock: HlcTime,
    /// The flushes that it knows; see [`quorate_core::model::Flushes::encode`].
    pub flushes: Option<Bytes>,
    /// The version of the ring that it used to choose the home nodes, for writes of clients.
    pub ring: Option<u64>,
}

/// Operations for one peer, encoded one after the other. Large values are not copied into the
/// encoding but shared.
#[derive(Debug, Default)]
pub struct Operations {
    count: u32,
    encoded: Vec<u8>,
    /// Shared values, each with its position in `encoded`.
    shared: Vec<(usize, Bytes)>,
    shared_bytes: usize,
    context: FrameContext,
    /// The peer keeps it for seconds, until it has news. Its caller must keep the time itself: such a call does not count as
    /// waiting, so its connection is neither probed nor checked for deadlines because of it.
    pub is_held: bool,
}

impl Operations {
    /// An empty list with this context.
    #[must_use]
    pub fn new(context: FrameContext) -> Self {
        Self {
            context,
            ..Self::default()
        }
    }

    /// Reserves space for more bytes.
    pub fn reserve(&mut self, bytes: usize) {
        self.encoded.reserve(bytes);
    }

    /// Adds one operation.
    pub fn push<'a>(&mut self, operation: impl Into<Operation<'a>>) {
        wire::encode(&operation.into(), &mut self.encoded);
        self.count += 1;
    }

    /// Adds one operation that is encoded already.
    pub fn push_encoded(&mut self, operation: &[u8]) {
        self.encoded.extend_from_slice(operation);
        self.count += 1;
    }

    /// Adds one operation that contains `value`. A large value is shared, not copied.
    pub fn push_sharing<'a>(&mut self, operation: impl Into<Operation<'a>>, value: &Bytes) {
        if value.len() < LARGE_BYTES {
            return self.push(operation);
        }
        let before = self.shared.len();
        let mut writer = Sharing { into: self, value };
        wire::encode_to(&operation.into(), &mut writer);
        let shared = self.shared[before..].iter().map(|(_, value)| value.len());
        self.shared_bytes += shared.sum::<usize>();
        self.count += 1;
    }

    /// Adds the `operation` whose value is the encoding of `inner`. The large `value` in that is shared, not copied.
    pub fn push_nested<'a>(
        &mut self,
        operation: impl FnOnce(&'a [u8]) -> Operation<'a>,
        inner: &impl serde::Serialize,
        value: &Bytes,
    ) {
        /// A placeholder for the encoding. Its length is written in four bytes, right before it.
        static STAND_IN: [u8; LARGE_BYTES] = [0; LARGE_BYTES];
        let mut nested = Self::default();
        let into = &mut nested;
        wire::encode_to(inner, &mut Sharing { into, value });
        let pieces = nested.pieces(Vec::new());
        let bytes: usize = pieces.iter().map(Bytes::len).sum();
        self.push_sharing(operation(&STAND_IN), &Bytes::from_static(&STAND_IN));
        let (place, _) = self.shared.pop().expect("the operation has its value");
        let length = u32::try_from(bytes).expect("values are far below 4 GiB");
        self.encoded[place - size_of::<u32>()..place].copy_from_slice(&length.to_be_bytes());
        self.shared_bytes = self.shared_bytes - LARGE_BYTES + bytes;
        self.shared
            .extend(pieces.into_iter().map(|piece| (place, piece)));
    }

    /// Adds one operation that may contain `record`. A large value of the record is shared, not copied.
    pub fn push_with_record<'a>(
        &mut self,
        operation: impl Into<Operation<'a>>,
        record: Option<&Record>,
    ) {
        match record.and_then(Record::whole) {
            Some(value) => self.push_sharing(operation, value),
            None => self.push(operation),
        }
    }

    /// How many there are.
    #[must_use]
    pub const fn count(&self) -> u32 {
        self.count
    }

    /// What the frame of these operations contains about its sender.
    #[must_use]
    pub const fn context(&self) -> &FrameContext {
        &self.context
    }

    /// Sets the context.
    pub fn set_context(&mut self, context: FrameContext) {
        self.context = context;
    }

    /// The header of the frame that carries them.
    #[must_use]
    pub fn header(&self, id: u64, budget_ms: u32) -> RequestHeader<'_> {
        RequestHeader {
            id,
            budget_ms,
            count: self.count,
            clock: self.context.clock,
            flushes: self.context.flushes.as_deref().map(ByteSlice::new),
            ring: self.context.ring,
        }
    }

    /// The length of their encoding.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.encoded.len() + self.shared_bytes
    }

    /// The encoded operations in one piece. The bytes are copied if values are shared.
    #[must_use]
    pub fn encoded(&self) -> Cow<'_, [u8]> {
        if self.shared.is_empty() {
            return Cow::Borrowed(&self.encoded);
        }
        let mut whole = Vec::with_capacity(self.bytes());
        let mut at = 0;
        for (place, value) in &self.shared {
            whole.extend_from_slice(&self.encoded[at..*place]);
            whole.extend_from_slice(value);
            at = *place;
        }
        whole.extend_from_slice(&self.encoded[at..]);
        Cow::Owned(whole)
    }

    /// The encoded operations in pieces that must be sent in this order. The first piece begins with `head`.
    pub(super) fn pieces(&self, mut head: Vec<u8>) -> Vec<Bytes> {
        let mut pieces = Vec::with_capacity(2 * self.shared.len() + 1);
        let mut at = 0;
        for (place, value) in &self.shared {
            head.extend_from_slice(&self.encoded[at..*place]);
            pieces.push(Bytes::from(std::mem::take(&mut head)));
            pieces.push(value.clone());
            at = *place;
        }
        head.extend_from_slice(&self.encoded[at..]);
        pieces.push(Bytes::from(head));
        pieces
    }
}

/// Writes an encoding. Records the position of the large value instead of copying it.
struct Sharing<'a> {
    into: &'a mut Operations,
    value: &'a Bytes,
}

impl io::Write for Sharing<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        // The encoder passes a value on as the same slice, so it is recognised by its address.
        let is_value = bytes.as_ptr() == self.value.as_ptr() && bytes.len() == self.value.len();
        if is_value {
            let place = self.into.encoded.len();
            self.into.shared.push((place, self.value.clone()));
        } else {
            self.into.encoded.extend_from_slice(bytes);
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Calls to peers. Shared by all requests of a node.
pub trait Transport: Debug + Send + Sync + 'static {
    /// Queues operations for a peer and returns at once.
    ///
    /// If and only if this returns `Ok`, `sink` is called exactly once, with the response or an
    /// error, at `deadline` at the latest. It is never called from within this function.
    ///
    /// The peer gets the operations at most once. Updates rely on that: a home's reply that it has not applied them would
    /// not hold for a second delivery.
    fn call(
        &self,
        to: NodeTag,
        lane: Lane,
        operations: &Operations,
        deadline: Instant,
        sink: Box<dyn ReplySink>,
    ) -> Result<(), CallError>;

    /// Identifies the connection to a peer. Once either side has restarted or lost the connection, no call gets through
    /// until this number has changed. `None`: there is no connection, or this transport cannot promise that.
    fn connection(&self, _to: NodeTag) -> Option<u64> {
        None
    }

    /// The usual round trip to a connected peer, if this transport knows it.
    fn round_trip(&self, _to: NodeTag) -> Option<Duration> {
        None
    }

    /// Ends the [`connection`](Self::connection) to a peer.
    fn disconnect(&self, _from: NodeTag) {}
}

/// Receives the response to a call. Runs on the lane's task, so it must not block.
pub trait ReplySink: Send {
    /// Called with the response, which has one answer for each operation, in the same order, or
    /// with an error. Returns an error if the response is malformed: then the connection is closed.
    fn on_reply(self: Box<Self>, reply: Result<Response<'_>, CallError>) -> Result<(), FrameError>;
}

impl<F> ReplySink for F
where
    F: FnOnce(Result<Response<'_>, CallError>) -> Result<(), FrameError> + Send,
{
    fn on_reply(self: Box<Self>, reply: Result<Response<'_>, CallError>) -> Result<(), FrameError> {
        self(reply)
    }
}

/// The response to one call.
#[derive(Debug)]
pub struct Response<'a> {
    /// The whole frame. To keep data that `answers` borrows without a copy, slice this.
    pub frame: &'a Bytes,
    /// Reads the answers.
    pub answers: FrameReader<'a>,
    /// How many there are.
    pub count: u32,
    /// The peer's clock.
    pub clock: HlcTime,
    /// See [`ResponseHeader::flushes`](wire::ResponseHeader::flushes).
    pub flushes: Option<&'a [u8]>,
    /// See [`ResponseHeader::is_complete`](wire::ResponseHeader::is_complete).
    pub is_complete: bool,
    /// See [`ResponseHeader::leases`](wire::ResponseHeader::leases).
    pub leases: Option<&'a [u8]>,
}

impl<'a> Response<'a> {
    /// Reads the next answer as the reply to a request of type `C`.
    pub fn reply_to<C: Call>(&mut self) -> Result<Result<C::Reply<'a>, NoReply>, FrameError> {
        Ok(self.answers.read::<Answer<'a>>()?.reply_to::<C>())
    }

    /// Converts a record from the answers to an owned one. Its value is a slice of the frame, not a
    /// copy.
    #[must_use]
    pub fn keep(&self, record: RecordRef<'_>) -> Record {
        record.to_record_with(|value| self.frame.slice_ref(value))
    }
}

/// Replies to administration requests.
pub trait AdminService: Debug + Send + Sync + 'static {
    /// Handles one request. Request and reply are encoded.
    fn answer(self: Arc<Self>, request: Vec<u8>) -> AdminAnswer;
}

/// See [`AdminService::answer`].
pub type AdminAnswer = Pin<Box<dyn Future<Output = Vec<u8>> + Send>>;

/// Why a call failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Error)]
pub enum CallError {
    /// There is no connection to the peer.
    #[error("no connection to the peer")]
    Unreachable,
    /// Too much is already queued for the peer.
    #[error("the queue to the peer is full")]
    Busy,
    /// The operations do not fit into a frame.
    #[error("the request is larger than a frame can be")]
    TooLong,
    /// The connection ended before the response arrived. The operations may have been executed.
    #[error("the connection ended before the response arrived")]
    ConnectionLost,
    /// The response did not arrive in time. The operations may have been executed.
    #[error("no response in time")]
    TimedOut,
}

/// Processes the request frames of peers.
pub trait PeerService: Debug + Send + Sync + 'static {
    /// Processes one request frame of a node or a native client. Appends the response frame to `out`, or returns a future
    /// that yields it later.
    ///
    /// # Errors
    /// If the frame is malformed. The connection is then closed, and the peer gets the reason.
    fn serve(
        &self,
        from: NodeTag,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError>;

    /// Announces the frames that are served next, so that a service can load what they need together.
    fn prefetch(&self, _frames: &[Bytes]) {}

    /// Whether the response to a frame is much larger than the frame. Few of these are made at the same time: a peer that
    /// does not read them could fill the memory otherwise.
    fn is_bulk(&self, _frame: &Bytes) -> bool {
        false
    }

    /// Whether a peer is in the zone of this node, if that is known.
    fn is_in_own_zone(&self, _peer: NodeTag) -> Option<bool> {
        None
    }

    /// Reports the peers whose connections have an older wire version than this node, each with that version. It is called
    /// before such a connection is used, and must not wait.
    fn on_older_peers(&self, _peers: Vec<(NodeTag, u32)>) {}

    /// Reports the connected native clients with an older wire version than this node, the oldest first. It is called before
    /// a new such client is served, and must not wait.
    fn on_older_clients(&self, _clients: Vec<wire::OlderClient>) {}
}

/// A response frame that waits for a disk. Later responses may be sent before it.
pub type LateResponse = Pin<Box<dyn Future<Output = Vec<u8>> + Send>>;

/// The assumed minimum transfer rate of a large value, in bytes per millisecond: 4 MB/s. This is a
/// third of a 100 Mbit/s link, which two copies of the value share.
const RATE_MIN: usize = 4 * 1024 * 1024 / 1_000;

#[cfg(test)]
mod tests {
    use serde_bytes::Bytes as ByteSlice;

    use super::*;
    use quorate_core::model::{Expiry, Kind, Version};
    use quorate_core::wire::{Operation, call};

    #[test]
    fn a_shared_value_makes_the_encoding_that_a_copied_one_makes() {
        for len in [0, 100, LARGE_BYTES - 1, LARGE_BYTES, 3 * LARGE_BYTES] {
            let value = Bytes::from(vec![7; len]);
            let version = Version::default();
            let record = RecordRef {
                version,
                expiry: Expiry { version, at: None },
                value: Some(&value),
                kind: Kind::String,
                covers: false,
            };
            let write = Operation::Write(call::Write {
                key: ByteSlice::new(b"key"),
                record: record.into(),
            });
            let mut copied = Operations::default();
            let mut shared = Operations::default();
            for _ in 0..2 {
                copied.push(write);
                shared.push_sharing(write, &value);
            }
            assert_eq!(copied.encoded(), shared.encoded());
            assert_eq!(copied.bytes(), shared.bytes());
            assert_eq!(shared.shared.len(), if len < LARGE_BYTES { 0 } else { 2 });
            let mut head = vec![1, 2];
            let pieces = shared.pieces(head.clone()).concat();
            head.extend_from_slice(&copied.encoded());
            assert_eq!(pieces, head);
        }
    }

    #[test]
    fn time_grows_with_size_and_not_for_small_requests() {
        let second = Duration::from_secs(1);
        assert_eq!(time_budget(second, LARGE_BYTES - 1), second);
        let large = time_budget(second, 16 * 1024 * 1024);
        assert!(
            (Duration::from_secs(4)..Duration::from_secs(6)).contains(&large),
            "{large:?}"
        );
        assert!(time_budget(Duration::MAX, usize::MAX) == Duration::MAX);
    }
}
