//! The requests of batches, and frames that wait for their pins.

use std::sync::Arc;

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;

use super::deferred::{self, DeferredReply};
use super::dispatch::Served;
use super::{PeerServer, Requester};
use quorate_core::model::Millis;
use quorate_core::wire::{Answer, Operation, ResponseHeader, call, encode};
use quorate_net::LateResponse;
use quorate_node::service::{Caller, ReplicaService};
use quorate_protocol::batch::HomeSet;

impl PeerServer {
    /// Serves a frame later if one of its keys is pinned, so that its sender need not try again. `None`: none is.
    #[inline]
    pub(super) fn park(&self, requester: Requester, frame: &Bytes) -> Option<LateResponse> {
        let service = &self.service;
        service
            .replica
            .has_pins()
            .then(|| holder_for(service, frame))??;
        let this = self.this.upgrade()?;
        let of_service = Arc::clone(service);
        let of_frame = frame.clone();
        let frame = frame.clone();
        let serve = move || {
            let mut out = Vec::new();
            let late = this.serve_now(requester, &frame, &mut out);
            late.map(|late| (late, out))
        };
        let find_holder = move || holder_for(&of_service, &of_frame);
        let served = service
            .replica
            .after_pins(&service.clock, find_holder, serve);
        Some(Box::pin(async move {
            match served.await {
                Some(Ok((Some(late), _))) => late.await,
                Some(Ok((None, out))) => out,
                // A malformed frame gets no response.
                Some(Err(_)) | None => Vec::new(),
            }
        }))
    }

    /// See [`ReplicaService::serve_batch`].
    pub(super) fn serve_batch(
        &self,
        operation: &Operation<'_>,
        wall: Millis,
        out: &mut Vec<u8>,
    ) -> Served {
        let mut found = Vec::new();
        let reply = self
            .service
            .serve_batch(operation, Caller::peer(wall), &mut found);
        encode(&Answer::of::<call::Pin<'_>>(reply), out);
        Served::Whole
    }

    /// Answers [`call::Poll`].
    pub(super) fn poll_batch(
        &self,
        call::Poll { id, version, .. }: call::Poll<'_>,
        sets: Vec<HomeSet>,
        header: ResponseHeader<'static>,
    ) -> LateResponse {
        let service = Arc::clone(&self.service);
        Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            if let Some(polled) = service.poll_batch(id, version, sets).await {
                let mut found = Vec::new();
                encode(&polled, &mut found);
                let found = ByteSlice::new(&found);
                reply.push_to::<call::Poll<'_>>(Ok(call::BatchReply::Done { found }));
            }
            reply.finish(&service.replica, true)
        })
    }
}

fn holder_for(service: &ReplicaService, frame: &Bytes) -> Option<u64> {
    let mut operations = deferred::operations(frame).ok()?.map_while(Result::ok);
    operations.find_map(|operation| service.holder_for(&operation))
}
