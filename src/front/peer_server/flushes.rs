//! Flushes that peers request.

use std::sync::Arc;

use serde_bytes::Bytes as ByteSlice;

use super::PeerServer;
use super::deferred::DeferredReply;
use quorate_core::model::{DatabaseSet, Millis, Version};
use quorate_core::wire::{Answer, HoldWords, Refusal, ResponseHeader, encode};
use quorate_env::Now;
use quorate_net::LateResponse;

impl PeerServer {
    /// Prepares databases for a flush: see [`Replica::hold`](quorate_node::replica::Replica::hold).
    pub(super) fn hold(&self, databases: u16, number: HoldWords, wall: Millis, out: &mut Vec<u8>) {
        // Read before the clock, so that the clock is later than all that was acknowledged in these partitions.
        let complete = self.service.replica.complete_bits();
        let monotonic = self.service.clock.monotonic();
        let now = Now { wall, monotonic };
        let databases = DatabaseSet::from_bits(databases);
        let held = self.service.hold(databases, number, now);
        let answer = |newest| Answer::Held(newest, ByteSlice::new(&complete));
        encode(&held.map_or_else(Answer::Refused, answer), out);
    }

    /// Empties databases, for a frame with this operation only. The response waits for the disk: see
    /// [`keep_flushes`](quorate_node::handoff::Handoff::keep_flushes).
    pub(super) fn flush(
        &self,
        databases: DatabaseSet,
        up_to: Version,
        number: HoldWords,
        mut header: ResponseHeader<'static>,
        wall: Millis,
    ) -> LateResponse {
        let monotonic = self.service.clock.monotonic();
        let now = Now { wall, monotonic };
        let flushed = self
            .service
            .replica
            .flush_held(databases, up_to, number, now);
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
            let answer = match flushed {
                Ok(()) if stored.await => Answer::Flushed,
                Ok(()) => Answer::Refused(Refusal::HintsFailed),
                Err(refusal) => Answer::Refused(refusal),
            };
            reply.push(&answer);
            reply.finish(&replica, false)
        })
    }
}
