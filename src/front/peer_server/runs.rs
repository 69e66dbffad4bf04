//! Transactions that other nodes pass to this one as their runner.

use std::sync::Arc;
use std::time::Duration;

use serde_bytes::Bytes as ByteSlice;

use super::PeerServer;
use super::deferred::DeferredReply;
use quorate_core::wire::{ResponseHeader, call, encode};
use quorate_net::LateResponse;
use quorate_protocol::runner::ForwardedTransaction;

impl PeerServer {
    /// Runs a forwarded transaction that has arrived in so many bytes.
    pub(super) fn run(
        &self,
        forwarded: ForwardedTransaction,
        bytes: usize,
        header: ResponseHeader<'static>,
    ) -> LateResponse {
        let coordinator = self.host.coordinator().clone();
        let replica = Arc::clone(&self.service.replica);
        Box::pin(async move {
            let served = coordinator.run_forwarded(forwarded, bytes).await;
            let mut outcome = Vec::new();
            let encoded = served.map(|served| encode(&served, &mut outcome));
            let outcome = ByteSlice::new(&outcome);
            let mut reply = DeferredReply::new(&header);
            reply.push_to::<call::Run<'_>>(encoded.map(|()| call::Ran { outcome }));
            reply.finish(&replica, false)
        })
    }

    pub(super) fn end_term(
        &self,
        call: call::EndTerm,
        header: ResponseHeader<'static>,
    ) -> LateResponse {
        let gap = Duration::from_micros(call.gap_us.into());
        let ended = self.host.coordinator().updater().end_term(call.id, gap);
        let replica = Arc::clone(&self.service.replica);
        Box::pin(async move {
            ended.await;
            let mut reply = DeferredReply::new(&header);
            reply.push_to::<call::EndTerm>(Ok(call::Noted));
            reply.finish(&replica, false)
        })
    }
}
