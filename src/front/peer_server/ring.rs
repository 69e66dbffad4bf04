//! Calls about the epochs of the ring. Epochs and votes are written to the disk before the response.

use std::sync::Arc;

use serde_bytes::Bytes as ByteSlice;

use super::dispatch::{Incoming, Served, respond};
use quorate_cluster::epoch::keeper::{RingKeeper, VoteRequest};
use quorate_core::model::Stamp;
use quorate_core::ring::RingRecord;
use quorate_core::wire::{Answer, Operation, OperationRole, Refusal, call, encode};
use quorate_node::service::ReplicaService;
use quorate_protocol::RingProgress;
use serde::Serialize;

use super::deferred::DeferredReply;
use super::{PeerServer, Requester};

impl PeerServer {
    /// Receives an epoch, if the caller sends one, and replies with this node's progress.
    pub(super) fn progress(&self, call: call::Ring<'_>, incoming: &Incoming<'_>) -> Served {
        let news = call.news.map(|news| incoming.frame.slice_ref(news));
        let directory = Arc::clone(&self.directory);
        self.with_keeper(incoming, move |keeper, service, response| {
            if let Some(news) = news.and_then(|news| RingRecord::from_bytes(&news)) {
                let ring_id = news.ring;
                if keeper.may_receive(&news, || directory.has_peer_in_ring()) {
                    keeper.receive(news);
                }
                if keeper.is_of_other_ring(ring_id) {
                    // The caller would take the epoch of this ring for one of its own.
                    return response.push(&Answer::Refused(Refusal::OtherRing));
                }
            }
            let RingProgress {
                epoch,
                disk,
                missing,
                hints,
            } = service.ring_progress(keeper.disk_id());
            response.push_to::<call::Ring<'_>>(Ok(call::Progress {
                epoch,
                disk,
                missing,
                hints,
            }));
        })
    }

    /// Votes on the next epoch.
    pub(super) fn vote(&self, request: VoteRequest, incoming: &Incoming<'_>) -> Served {
        self.with_keeper(incoming, move |keeper, service, response| {
            // A promise is stored: one for a ballot in the far future would keep out all later ones.
            let ballot = Stamp {
                value: request.ballot,
                ..Stamp::default()
            };
            match service.replica.clock.admit(ballot, service.clock.wall()) {
                Ok(()) => keeper.vote(&request, |voted| response.push(&voted)),
                Err(refusal) => response.push(&Answer::Refused(refusal)),
            }
        })
    }

    /// Answers the only operation of a frame on a thread that may wait for the disk.
    fn with_keeper(
        &self,
        incoming: &Incoming<'_>,
        answer: impl FnOnce(&RingKeeper, &ReplicaService, &mut DeferredReply) + Send + 'static,
    ) -> Served {
        let directory = Arc::clone(&self.directory);
        let service = Arc::clone(&self.service);
        let replica = Arc::clone(&service.replica);
        let tasks = self.tasks.clone();
        incoming.if_alone(|header| {
            Box::pin(async move {
                let answered = tasks.offload(move || {
                    let mut response = DeferredReply::new(&header);
                    if let Some(keeper) = directory.keeper() {
                        answer(&keeper, &service, &mut response);
                    }
                    response
                });
                let response = answered
                    .await
                    .unwrap_or_else(|_| DeferredReply::new(&header));
                response.finish(&replica, false)
            })
        })
    }

    pub(super) fn confirm(
        &self,
        call: call::Permit,
        incoming: &Incoming<'_>,
    ) -> Result<call::Confirmed, Refusal> {
        let keeper = self.directory.keeper().ok_or(Refusal::Busy)?;
        let now = incoming.context.now;
        let is_confirmed = keeper.confirm(
            incoming.from,
            call,
            now.monotonic,
            self.service.replica.clock.read(now.wall),
        );
        is_confirmed
            .then_some(call::Confirmed)
            .ok_or(Refusal::OtherRing)
    }

    /// Replies with the census that `take` makes.
    pub(super) fn census<T: Serialize>(
        &self,
        take: fn(&ReplicaService, &RingKeeper) -> T,
        out: &mut Vec<u8>,
    ) -> Served {
        let Some(keeper) = self.directory.keeper() else {
            return Served::Refused(Refusal::Busy);
        };
        let mut census = Vec::new();
        encode(&take(&self.service, &keeper), &mut census);
        let encoded = ByteSlice::new(&census);
        respond(call::Census, Ok(call::CensusReport { encoded }), out)
    }

    /// Reports the state of the write log, once that of the last run has been read.
    pub(super) fn log_census(&self, out: &mut Vec<u8>) -> Served {
        let Some(report) = self
            .page_reader
            .restart
            .get()
            .and_then(|restart| restart.log_report())
        else {
            return Served::Refused(Refusal::Busy);
        };
        let mut census = Vec::new();
        encode(&report, &mut census);
        let encoded = ByteSlice::new(&census);
        respond(call::LogCensus, Ok(call::CensusReport { encoded }), out)
    }

    /// If a node's frame is for another epoch, whichever of the two is behind will get the later one. `epoch` is that of the
    /// frame's header. Proposers leave it out, and name one in each operation.
    pub(super) fn check_epoch(
        &self,
        requester: Requester,
        epoch: Option<u64>,
        first: &Operation<'_>,
    ) {
        let epoch = match first.class().role {
            OperationRole::Vote(epoch) => Some(epoch),
            _ => epoch,
        };
        let (Requester::Node(node), Some(epoch)) = (requester, epoch) else {
            return;
        };
        let own = self.service.view.borrow().version();
        if epoch != own
            && let Some(keeper) = self.directory.keeper()
        {
            keeper.gaps().on_request(node, epoch, own);
        }
    }
}
