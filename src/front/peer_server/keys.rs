//! Lists and counts keys.

use std::sync::Arc;

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;

use super::PeerServer;
use super::deferred::{self, DeferredReply};
use quorate_core::model::Database;
use quorate_core::wire::{
    FrameError, FrameReader, KeysRequest, Operation, ResponseHeader, call, encode,
};
use quorate_net::LateResponse;
use quorate_node::replica::key_pages::{KeysWanted, key_pages};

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

    /// Lists the keys of some partitions, for a frame that contains only such requests. This takes a while:
    /// responses to later frames can be sent before it. The caller asks again for partitions that are left out.
    pub(super) fn keys(
        &self,
        frame: &Bytes,
        mut header: ResponseHeader<'static>,
    ) -> Result<LateResponse, FrameError> {
        let mut wanted = Vec::new();
        for operation in deferred::operations(frame)? {
            let Operation::Keys(call::Keys {
                partition,
                after,
                limit,
            }) = operation?
            else {
                return Err(FrameError::Mixed);
            };
            if wanted.len() < KEYS_WANTED_MAX {
                wanted.push(KeysWanted {
                    partition,
                    after,
                    limit: usize::try_from(limit).unwrap_or(usize::MAX),
                });
            }
        }
        header.is_complete = false;
        let replica = Arc::clone(&self.service.replica);
        Ok(Box::pin(async move {
            let pages = key_pages(&replica, &wanted).await;
            let mut reply = DeferredReply::new(&header);
            for page in &pages {
                let mut entries = Vec::new();
                for (key, held) in &page.entries {
                    encode(&(ByteSlice::new(key), held), &mut entries);
                }
                let count = u32::try_from(page.entries.len()).unwrap_or(u32::MAX);
                reply.push_to::<call::Keys>(Ok(call::KeysOfPartition {
                    count,
                    entries: ByteSlice::new(&entries),
                    next: page.next,
                }));
            }
            let is_complete = |wanted: &KeysWanted| replica.is_complete(wanted.partition);
            let is_complete = wanted.iter().take(pages.len()).all(is_complete);
            reply.finish(&replica, is_complete)
        }))
    }

    /// Counts the live keys of a database. This takes a while: responses to later frames can be sent before it.
    pub(super) fn count(&self, database: u8, header: ResponseHeader<'static>) -> LateResponse {
        let replica = Arc::clone(&self.service.replica);
        let wall = self.service.clock.wall();
        Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            let mut counts = Vec::new();
            if let Ok(database) = Database::try_from(i64::from(database)) {
                for (partition, count) in replica.count_live(database, wall).await {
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

/// Twice as many partitions as a coordinator asks for at once.
const KEYS_WANTED_MAX: usize = 1_024;
