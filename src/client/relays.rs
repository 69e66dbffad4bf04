//! Calls to nodes: directly, or through another node if the client cannot reach one.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde_bytes::Bytes as ByteSlice;
use tokio::sync::watch;
use tokio::time::Instant;

use quorate_core::model::NodeTag;
use quorate_core::wire::{FrameError, FrameReader, Operation, ResponseHeader, WireRelay, call};
use quorate_net::{CallError, LARGE_BYTES, Lane, Operations, ReplySink, Response, Transport};

/// The transport of a client's coordinator. A relayed update has the same ID as a direct one, so the path can change at
/// any time.
#[derive(Debug)]
pub(super) struct RelayingTransport {
    pub(super) transport: Arc<dyn Transport>,
    pub(super) reach: watch::Receiver<Reach>,
}

/// Which nodes a client reaches, and how.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Reach {
    /// The nodes that reply to the client directly.
    pub(super) direct: BTreeSet<NodeTag>,
    /// The other nodes, each with a node that can reach it.
    pub(super) relays: BTreeMap<NodeTag, NodeTag>,
}

impl Transport for RelayingTransport {
    fn call(
        &self,
        to: NodeTag,
        lane: Lane,
        operations: &Operations,
        deadline: Instant,
        sink: Box<dyn ReplySink>,
    ) -> Result<(), CallError> {
        let Some(relay) = self.reach.borrow().relays.get(&to).copied() else {
            return self.transport.call(to, lane, operations, deadline, sink);
        };
        let count = operations.count();
        let mut wrapped = Operations::new(operations.context().clone());
        wrapped.push(Operation::Relay(WireRelay {
            to,
            is_large: lane == Lane::Large || operations.bytes() >= LARGE_BYTES,
            count,
            operations: ByteSlice::new(&operations.encoded()),
        }));
        let sink = move |response: Result<Response<'_>, CallError>| unwrap(response, count, sink);
        self.transport
            .call(relay, lane, &wrapped, deadline, Box::new(sink))
    }
}

/// Passes on the response that is inside that of a relay.
fn unwrap(
    outer: Result<Response<'_>, CallError>,
    count: u32,
    sink: Box<dyn ReplySink>,
) -> Result<(), FrameError> {
    sink.on_reply(outer.and_then(|mut outer| {
        let mut answers = match outer.reply_to::<WireRelay<'_>>() {
            Ok(Ok(call::Relayed { frame: Some(frame) })) => FrameReader::new(frame),
            // It was not sent.
            Ok(Err(call::NoReply::Refused(_))) => return Err(CallError::Unreachable),
            Ok(_) | Err(_) => return Err(CallError::ConnectionLost),
        };
        let header = answers.read::<ResponseHeader<'_>>().ok();
        let header = header
            .filter(|header| header.count == count)
            .ok_or(CallError::ConnectionLost)?;
        Ok(Response {
            frame: outer.frame,
            answers,
            count,
            clock: header.clock,
            flushes: header.flushes.map(|flushes| &flushes[..]),
            is_complete: header.is_complete,
            leases: header.leases.map(|marks| &marks[..]),
        })
    }))
}
