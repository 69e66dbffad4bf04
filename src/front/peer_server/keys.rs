//! Lists and counts keys.

use std::sync::Arc;

use serde_bytes::Bytes as ByteSlice;

use super::PeerServer;
use super::deferred::DeferredReply;
use quorate_core::model::Database;
use quorate_core::wire::{FrameReader, KeysRequest, Refusal, ResponseHeader, call, encode};
use quorate_net::LateResponse;

impl PeerServer {
    /// Answers an `Operation::List`.
    pub(super) fn list(&self, request: &[u8], mut header: ResponseHeader<'static>) -> LateResponse {
        header.is_complete = false;
        let request = FrameReader::new(request).read::<KeysRequest>();
        let service = Arc::clone(&self.service);
        Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            let Some(request) = request
                .ok()
                .filter(|request| request.partitions.is_sorted_by(|a, b| a < b))
            else {
                return reply.finish(&service.replica, false);
            };
            let (listed, is_complete) = service.list_keys(&request).await;
            let mut encoded = Vec::new();
            encode(&listed, &mut encoded);
            let encoded = ByteSlice::new(&encoded);
            reply.push_to::<call::List<'_>>(Ok(call::Listed { encoded }));
            reply.finish(&service.replica, is_complete)
        })
    }

    /// Counts the live keys of a database. This takes a while: responses to later frames can be sent before it.
    pub(super) fn count(&self, database: u8, header: ResponseHeader<'static>) -> LateResponse {
        let replica = Arc::clone(&self.service.replica);
        let wall = self.service.clock.wall();
        Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            let mut counts = Vec::new();
            if let Ok(database) = Database::try_from(i64::from(database)) {
                let Some(live) = replica.count_live(database, wall).await else {
                    reply.push_to::<call::Count>(Err(Refusal::Busy));
                    return reply.finish(&replica, true);
                };
                for (partition, count) in live {
                    if replica.is_complete(partition) {
                        encode(&(partition, count), &mut counts);
                    }
                }
            }
            let pairs = ByteSlice::new(&counts);
            reply.push_to::<call::Count>(Ok(call::Counts { pairs }));
            reply.finish(&replica, true)
        })
    }
}
