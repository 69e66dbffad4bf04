//! Requests of nodes that watch keys.

use std::sync::Arc;

use serde_bytes::Bytes as ByteSlice;

use super::PeerServer;
use super::deferred::DeferredReply;
use quorate_core::wire::{Answer, Refusal, ResponseHeader, WatchRequest, encode};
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
            let answer = match service.serve_watch(request).await {
                Some(reply) => {
                    encode(&reply, &mut encoded);
                    Answer::Watch(ByteSlice::new(&encoded))
                }
                None => Answer::Refused(Refusal::NoSession),
            };
            let mut reply = DeferredReply::new(&header);
            reply.push(&answer);
            reply.finish(&service.replica, true)
        })
    }
}
