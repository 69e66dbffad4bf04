//! Requests of nodes that watch keys.

use std::sync::Arc;

use serde_bytes::Bytes as ByteSlice;

use super::PeerServer;
use super::deferred::DeferredReply;
use quorate_core::wire::{Refusal, ResponseHeader, WatchRequest, call, encode};
use quorate_net::LateResponse;

impl PeerServer {
    pub(super) fn watch(
        &self,
        request: WatchRequest,
        header: ResponseHeader<'static>,
    ) -> LateResponse {
        let service = Arc::clone(&self.service);
        Box::pin(async move {
            let mut encoded = Vec::new();
            let served = service.serve_watch(request).await.ok_or(Refusal::NoSession);
            let served = served.map(|served| encode(&served, &mut encoded));
            let encoded = ByteSlice::new(&encoded);
            let mut reply = DeferredReply::new(&header);
            reply.push_to::<call::Watch<'_>>(served.map(|()| call::Watched { encoded }));
            reply.finish(&service.replica, true)
        })
    }
}
