//! Answers requests about read leases, and finds the marks of a response: the recalls that its caller must wait for.

use std::sync::Arc;

use bytes::Bytes;

use super::deferred::{self, DeferredReply};
use super::finals::FinalAnswers;
use super::{PeerServer, Requester};
use quorate_core::model::NodeTag;
use quorate_core::wire::{LeaseMarks, LeaseRequest, Refusal, ResponseHeader, call, unpack_hashes};
use quorate_env::Now;
use quorate_net::LateResponse;
use quorate_node::service::ReplicaService;

impl PeerServer {
    /// Answers a request about read leases. A far member gets none: the writes of the near ones would wait for it.
    pub(super) fn serve_lease<'r>(
        &self,
        from: NodeTag,
        request: LeaseRequest,
        encoded: &'r mut Vec<u8>,
    ) -> Result<call::LeaseReply<'r>, Refusal> {
        let is_renewal = matches!(
            request,
            LeaseRequest::Renew(..)
                | LeaseRequest::RenewLasting(..)
                | LeaseRequest::RenewStanding(_)
        );
        if is_renewal && self.host.coordinator().node().is_far_member(from) {
            return Err(Refusal::NoSession);
        }
        self.service.serve_lease(from, request, encoded)
    }

    /// Answers when the recalls of the keys with these hashes have closed.
    pub(super) fn await_recalls(
        &self,
        hashes: &[u8],
        with_standing: bool,
        header: ResponseHeader<'static>,
    ) -> LateResponse {
        let service = Arc::clone(&self.service);
        let hashes = unpack_hashes(hashes).collect();
        Box::pin(async move {
            service.recalls_closed(hashes, with_standing).await;
            let mut reply = DeferredReply::new(&header);
            reply.push_to::<call::AwaitRecalls<'_>>(Ok(call::RecallsClosed));
            reply.finish(&service.replica, true)
        })
    }
}

/// The marks of the response to a frame.
pub(super) fn marks_for(
    service: &ReplicaService,
    requester: Requester,
    frame: &Bytes,
    finals: &FinalAnswers,
    now: Now,
) -> LeaseMarks {
    let operations = std::iter::once_with(|| deferred::operations(frame))
        .flatten()
        .flatten();
    let caller = match requester {
        Requester::Node(node) => Some(node),
        Requester::Client => None,
    };
    let numbered = operations.map_while(Result::ok).enumerate();
    let others =
        numbered.filter_map(|(number, operation)| (!finals.contains(number)).then_some(operation));
    let marks = if finals.are_all {
        LeaseMarks::default()
    } else {
        service.lease_marks(caller, others, now)
    };
    LeaseMarks {
        headroom: Some(service.replica.headroom()).filter(|room| room.is_limited()),
        ..marks
    }
}
