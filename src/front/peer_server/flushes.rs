//! Flushes that peers request.

use std::sync::Arc;

use serde_bytes::Bytes as ByteSlice;

use super::PeerServer;
use super::deferred::DeferredReply;
use super::dispatch::{Served, respond};
use quorate_core::model::{DatabaseSet, Millis};
use quorate_core::wire::call::Call;
use quorate_core::wire::{Refusal, ResponseHeader, call};
use quorate_env::Now;
use quorate_net::LateResponse;

impl PeerServer {
    /// Prepares databases for a flush: see [`Replica::hold`](quorate_node::replica::Replica::hold).
    pub(super) fn hold(&self, call: call::Hold, wall: Millis, out: &mut Vec<u8>) -> Served {
        // Read before the clock, so that the clock is later than all that was acknowledged in these partitions.
        let complete = self.service.replica.complete_bits();
        let monotonic = self.service.clock.monotonic();
        let now = Now { wall, monotonic };
        let held = self
            .service
            .hold(DatabaseSet::from_bits(call.databases), call.flush, now);
        let complete = ByteSlice::new(&complete);
        respond(
            call,
            held.map(|newest| call::Holding { newest, complete }),
            out,
        )
    }

    /// Empties databases, for a frame with this operation only. The response waits for the disk: see
    /// [`keep_flushes`](quorate_node::state::handoff::Handoff::keep_flushes).
    pub(super) fn flush(
        &self,
        call: call::Flush,
        mut header: ResponseHeader<'static>,
        wall: Millis,
    ) -> LateResponse {
        let databases = DatabaseSet::from_bits(call.databases);
        let up_to = call.up_to.into();
        let monotonic = self.service.clock.monotonic();
        let now = Now { wall, monotonic };
        let flushed = self
            .service
            .replica
            .flush_held(databases, up_to, call.flush, now);
        self.service.replica.flushes.share(databases, up_to);
        let stored = self.service.handoff.keep_flushes();
        header.is_complete = false;
        let replica = Arc::clone(&self.service.replica);
        let followers = self.host.followers().clone();
        Box::pin(async move {
            if let Some(watching) = followers.watching() {
                watching.report_flush().await;
            }
            let mut reply = DeferredReply::new(&header);
            reply.push(&call.answer(match flushed {
                Ok(()) if stored.await => Ok(call::Flushed),
                Ok(()) => Err(Refusal::HintsFailed),
                Err(refusal) => Err(refusal),
            }));
            reply.finish(&replica, false)
        })
    }
}
