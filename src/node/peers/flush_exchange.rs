//! Every response carries the flushes (`FLUSHDB`, `FLUSHALL`) that the replica knows of. The caller merges
//! them before it evaluates the answers.
//!
//! A flush is acknowledged when a majority of each key's home nodes knows of it. So every quorum of
//! answers includes a home that knows of it, and old records from a home that missed it are ignored.

use std::sync::Arc;

use tokio::time::Instant;

use crate::flushes::KnownFlushes;
use quorate_core::model::NodeTag;
use quorate_core::wire::FrameError;
use quorate_env::Clock;
use quorate_net::{CallError, Lane, Operations, ReplySink, Response, Transport};

/// A transport that merges the flushes of each response into the known ones.
#[derive(Debug)]
pub(crate) struct FlushExchange {
    transport: Arc<dyn Transport>,
    known: Arc<Known>,
}

#[derive(Debug)]
struct Known {
    flushes: Arc<KnownFlushes>,
    clock: Arc<dyn Clock>,
}

impl FlushExchange {
    /// Wraps a transport.
    pub(crate) fn over(
        transport: Arc<dyn Transport>,
        flushes: &Arc<KnownFlushes>,
        clock: &Arc<dyn Clock>,
    ) -> Arc<dyn Transport> {
        let known = Arc::new(Known {
            flushes: Arc::clone(flushes),
            clock: Arc::clone(clock),
        });
        Arc::new(Self { transport, known })
    }
}

impl Transport for FlushExchange {
    fn connection(&self, to: NodeTag) -> Option<u64> {
        self.transport.connection(to)
    }

    fn round_trip(&self, to: NodeTag) -> Option<std::time::Duration> {
        self.transport.round_trip(to)
    }

    fn disconnect(&self, from: NodeTag) {
        self.transport.disconnect(from);
    }

    fn call(
        &self,
        to: NodeTag,
        lane: Lane,
        operations: &Operations,
        deadline: Instant,
        sink: Box<dyn ReplySink>,
    ) -> Result<(), CallError> {
        let known = Arc::clone(&self.known);
        let merge = move |reply: Result<Response<'_>, CallError>| -> Result<(), FrameError> {
            let Known { flushes, clock } = &*known;
            if let Ok(response) = &reply
                && let Err(malformed) = flushes.merge(response.flushes, || clock.wall())
            {
                // The caller sees a lost connection; the error ends the connection to the malfunctioning peer.
                sink.on_reply(Err(CallError::ConnectionLost))?;
                return Err(malformed.into());
            }
            sink.on_reply(reply)
        };
        self.transport
            .call(to, lane, operations, deadline, Box::new(merge))
    }
}
