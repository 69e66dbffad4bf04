//! Operations that transfer large values. They run on background threads, because copying such a value takes
//! milliseconds, and the bytes in transfer are limited.

use std::sync::Arc;

use bytes::Bytes;

use super::deferred::DeferredReply;
use super::{Late, PeerServer};
use quorate_core::model::{Body, Millis, RecordRef, Summary};
use quorate_core::wire::{Answer, Operation, Refusal, ResponseHeader};
use quorate_env::BytePermit;
use quorate_net::{LARGE_BYTES, LateResponse};
use quorate_node::service::large::LargeOperation;
use quorate_node::service::{Caller, CallerRing};

impl PeerServer {
    /// Runs the only operation of a frame, or refuses it if too many bytes are in transfer already.
    pub(super) fn move_large(
        &self,
        frame: &Bytes,
        operation: &Operation<'_>,
        ring: &CallerRing,
        header: ResponseHeader<'static>,
        wall: Millis,
    ) -> Late {
        let keep = |part: &[u8]| frame.slice_ref(part);
        let servable = self.servable(operation, ring, wall);
        let operation = match self.service.large(&operation.plain(), ring, keep) {
            Ok(operation) => operation,
            Err(refusal) => return Late::Refused(refusal),
        };
        let bytes = self.service.bytes_moved(&operation);
        match self.in_transfer.try_acquire(bytes) {
            Some(turn) => Late::Response(self.aside(operation, servable, turn, bytes, header)),
            None => Late::Refused(Refusal::Busy),
        }
    }

    /// Runs the operation on a background thread; the future is its response. An answer with the `servable` state is final.
    fn aside(
        &self,
        operation: LargeOperation,
        servable: Option<Summary>,
        turn: BytePermit,
        bytes: usize,
        header: ResponseHeader<'static>,
    ) -> LateResponse {
        let wall = self.service.clock.wall();
        let service = Arc::clone(&self.service);
        let is_read = matches!(
            operation,
            LargeOperation::Read(_) | LargeOperation::HintedRead(_)
        );
        let answer = move || {
            let _turn = turn;
            // Allocated once, for the value and the rest of the frame.
            let room = match is_read && bytes >= LARGE_BYTES {
                true => bytes.saturating_add(LARGE_BYTES / 2),
                false => 0,
            };
            let mut reply = DeferredReply::with_capacity(&header, room);
            if let Some((record, is_complete)) = service.shared_collection(&operation)
                && let Body::Large(large) = &record.body
            {
                let answer = |value| {
                    Answer::Record(Some(
                        RecordRef {
                            value: Some(value),
                            ..record.header()
                        }
                        .into(),
                    ))
                    .final_for(servable)
                };
                reply.push_with_parts(answer, &large.entries().parts());
                return reply.finish(&service.replica, is_complete);
            }
            let is_complete =
                service.serve_large(&operation, Caller::peer(wall), |answer, is_complete| {
                    reply.push(&answer.final_for(servable));
                    is_complete
                });
            reply.finish(&service.replica, is_complete)
        };
        let tasks = self.tasks.clone();
        let refused = Arc::clone(&self.service.replica);
        Box::pin(async move {
            let busy = |_ended| DeferredReply::new(&header).finish(&refused, false);
            tasks.offload(answer).await.unwrap_or_else(busy)
        })
    }
}

/// Large records in transfer, received from all peers and sent to them together. Operations beyond that are refused with
/// `Busy`.
pub const TAKING_BYTES_MAX: usize = 256 * 1024 * 1024;
