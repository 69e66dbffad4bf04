//! Adds the marks of read leases to responses, and tells coordinators when recalls have closed.

use std::sync::Arc;

use bytes::Bytes;
use tokio::time::sleep;

use super::deferred::{self, DeferredReply};
use super::finals::FinalAnswers;
use super::{PeerServer, Requester};
use quorate_core::model::NodeTag;
use quorate_core::wire::{
    FrameError, FrameReader, LENGTH_BYTES, LeaseMarks, LeaseRequest, Refusal, ResponseHeader,
    STANDING_SINCE, call, unpack_hashes,
};
use quorate_env::Now;
use quorate_net::LateResponse;
use quorate_node::service::ReplicaService;
use quorate_protocol::SESSION_AT_HOME;

impl PeerServer {
    /// Serves a frame, up to an operation that its sender may not use.
    pub(super) fn serve_for(
        &self,
        requester: Requester,
        frame: &Bytes,
        out: &mut Vec<u8>,
    ) -> Result<Option<LateResponse>, FrameError> {
        let start = out.len();
        let now = self.service.clock.now();
        let mut finals = FinalAnswers::default();
        let Some(late) = self.serve_unmarked(requester, frame, now, &mut finals, out)? else {
            if finals.are_all && !self.service.replica.headroom().is_limited() {
                return Ok(None);
            }
            let marks = marks_for(&self.service, requester, frame, &finals, now);
            return mark(&self.service, marks, out, start);
        };
        let service = Arc::clone(&self.service);
        let frame = frame.clone();
        Ok(Some(Box::pin(async move {
            let mut out = late.await;
            let marks = marks_for(&service, requester, &frame, &finals, service.clock.now());
            match mark(&service, marks, &mut out, 0) {
                Ok(Some(later)) => later.await,
                Ok(None) | Err(_) => out,
            }
        })))
    }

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

    /// The response of another node, as a native client can read it.
    pub(super) async fn for_client(&self, frame: Bytes) -> Option<Bytes> {
        let Some(marks) = FrameReader::new(&frame)
            .read::<ResponseHeader<'_>>()
            .ok()?
            .leases
        else {
            return Some(frame);
        };
        let mut marks = LeaseMarks::decode(marks)?;
        let versions = &self.service.replica.versions;
        if versions.oldest_caller() < STANDING_SINCE {
            marks = marks.for_earlier_version();
        }
        if !versions.callers_have_leases() {
            let node = self.proposer.get()?.node();
            let recalls = std::mem::take(&mut marks).recalls;
            for of_home in Vec::from_iter(recalls.chunk_by(|a, b| a.0 == b.0)) {
                node.closed_at(
                    of_home[0].0,
                    &Vec::from_iter(of_home.iter().map(|(_, hash)| *hash)),
                )
                .await;
            }
        }
        let mut rewritten = [&[0; LENGTH_BYTES], &frame[..]].concat();
        marks.put_into(&mut rewritten, 0).ok()?;
        Some(Bytes::from(rewritten).slice(LENGTH_BYTES..))
    }
}

/// The marks of the response to a frame.
fn marks_for(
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
    let reads_marks = || caller.is_some() || service.replica.versions.callers_have_leases();
    LeaseMarks {
        headroom: Some(service.replica.headroom())
            .filter(|room| room.is_limited() && reads_marks()),
        ..marks
    }
}

/// Marks the response that begins at `start`. An earlier version cannot read marks, so it gets the response when they no
/// longer apply. That is rare, because nothing is granted while such a caller is connected.
fn mark(
    service: &Arc<ReplicaService>,
    mut marks: LeaseMarks,
    out: &mut Vec<u8>,
    start: usize,
) -> Result<Option<LateResponse>, FrameError> {
    if service.replica.versions.oldest_caller() < STANDING_SINCE {
        marks = marks.for_earlier_version();
    }
    if marks != LeaseMarks::default() && service.replica.versions.callers_have_leases() {
        return marks.put_into(out, start).map(|()| None);
    }
    if marks.headroom.is_some() {
        LeaseMarks {
            headroom: marks.headroom,
            ..LeaseMarks::default()
        }
        .put_into(out, start)?;
    }
    if marks.recalls.is_empty() {
        return Ok(None);
    }
    let service = Arc::clone(service);
    let response = out.split_off(start);
    Ok(Some(Box::pin(async move {
        wait_out(&service, marks).await;
        response
    })))
}

async fn wait_out(service: &ReplicaService, marks: LeaseMarks) {
    if marks
        .recalls
        .iter()
        .all(|(home, _)| *home == service.self_tag)
    {
        service
            .leases
            .closed(
                marks.recalls.into_iter().map(|(_, hash)| hash).collect(),
                true,
            )
            .await;
    } else {
        sleep(SESSION_AT_HOME).await;
    }
}
