//! Pages of records for nodes that copy partitions.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::sleep;

use quorate_cluster::sync::buckets::Buckets;
use quorate_cluster::sync::record_pages::{Comparisons, RecordPages};
use quorate_core::wire::{FrameError, Operation, ResponseHeader, call};
use quorate_net::LateResponse;
use quorate_store::ScanSlice;

use super::PeerServer;
use super::deferred::{self, DeferredReply};

impl PeerServer {
    /// Answers with pages of partitions' records, for a frame that contains only such requests. They are read in the
    /// background. The caller asks again for partitions that are left out.
    pub(super) fn pages(
        &self,
        frame: &Bytes,
        mut header: ResponseHeader<'static>,
    ) -> Result<LateResponse, FrameError> {
        let mut wanted = Vec::new();
        let mut compared = Comparisons::new();
        let mut ring = 0;
        for operation in deferred::operations(frame)? {
            let (partition, after, of_ring) = match operation? {
                Operation::Scan(call::Scan {
                    partition,
                    after,
                    ring,
                }) => (partition, after, ring),
                Operation::ScanDiffering(of) => {
                    compared.insert(of.partition, Buckets::received(&of));
                    (of.partition, of.after, of.ring)
                }
                _ => return Err(FrameError::Mixed),
            };
            if !wanted.is_empty() && of_ring != ring {
                return Err(FrameError::Mixed);
            }
            if wanted.len() < PAGES_WANTED_MAX {
                wanted.push(ScanSlice { partition, after });
                ring = of_ring;
            }
        }
        let service = Arc::clone(&self.service);
        let tasks = self.tasks.clone();
        let load = Arc::clone(&self.load);
        let reader = Arc::clone(&self.page_reader);
        Ok(Box::pin(async move {
            let replica = Arc::clone(&service.replica);
            let clock = Arc::clone(&service.clock);
            let begun = clock.monotonic();
            let read = move || {
                let is_same_ring = ring == service.view.borrow().version();
                is_same_ring
                    .then(|| reader.read_differing(&service.replica, &wanted, &compared, ring))
            };
            // An error: the node is stopping.
            let read = tasks.offload(read).await.ok().flatten();
            let RecordPages { pages, is_complete } = read.unwrap_or_default();
            header.is_complete = is_complete;
            header.clock = replica.clock.read(clock.wall());
            let mut reply = DeferredReply::new(&header);
            for page in &pages {
                reply.push(&page.answer());
            }
            let out = reply.finish(&replica, is_complete);
            sleep(load.pause(begun, clock.monotonic())).await;
            out
        }))
    }
}

/// More partitions than a node copies at once from one other.
const PAGES_WANTED_MAX: usize = 1_024;
