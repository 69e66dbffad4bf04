//! Pages of records for nodes that copy partitions.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::sleep;

use quorate_cluster::sync::buckets::Buckets;
use quorate_cluster::sync::record_pages::{Comparisons, RecordPage, RecordPages};
use quorate_core::wire::{FrameError, KEEPERS_COPY, Operation, ResponseHeader, call};
use quorate_net::LateResponse;
use quorate_store::ScanSlice;

use super::PeerServer;
use super::deferred::{self, DeferredReply};
use quorate_cluster::backup::MomentHome;
use quorate_core::wire::{FrameReader, encode};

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
            let pinned = replica.pins.await_votes_for_copy().await;
            let is_withheld =
                Vec::from_iter(wanted.iter().map(|slice| pinned.contains(&slice.partition)));
            wanted.retain(|slice| !pinned.contains(&slice.partition));
            let begun = clock.monotonic();
            let read = move || {
                let own = service.view.borrow().version();
                let is_same_ring = ring == own || ring == own | KEEPERS_COPY;
                is_same_ring
                    .then(|| reader.read_differing(&service.replica, &wanted, &compared, ring))
            };
            // An error: the node is stopping.
            let read = tasks.offload(read).await.ok().flatten();
            let RecordPages { pages, is_complete } = read.unwrap_or_default();
            header.is_complete = is_complete;
            header.clock = replica.clock.read(clock.wall());
            let mut reply = DeferredReply::new(&header);
            let withheld = RecordPage::default();
            let mut pages = pages.iter();
            let in_order = is_withheld.into_iter().map_while(|is_withheld| {
                if is_withheld {
                    Some(&withheld)
                } else {
                    pages.next()
                }
            });
            in_order.for_each(|page| reply.push(&page.answer()));
            let out = reply.finish(&replica, is_complete);
            sleep(load.pause(begun, clock.monotonic())).await;
            out
        }))
    }

    /// Answers a request for a backup, in the background.
    pub(super) fn moment(
        &self,
        request: &[u8],
        mut header: ResponseHeader<'static>,
    ) -> LateResponse {
        let request = FrameReader::new(request).read_own();
        let home = MomentHome::of(&self.service, &self.tasks);
        let service = Arc::clone(&self.service);
        Box::pin(async move {
            let mut encoded = Vec::new();
            if let Ok(request) = request {
                encode(&home.answer(request).await, &mut encoded);
            }
            header.clock = service.replica.clock.read(service.clock.wall());
            let mut reply = DeferredReply::with_capacity(&header, encoded.len() + 128);
            let encoded = serde_bytes::Bytes::new(&encoded);
            reply.push_to::<call::Moment<'_>>(Ok(call::CensusReport { encoded }));
            reply.finish(&service.replica, true)
        })
    }
}

/// More partitions than a node copies at once from one other.
const PAGES_WANTED_MAX: usize = 1_024;
