//! Operations that transfer large values. They run on background threads, because copying such a value takes
//! milliseconds, and the bytes in transfer are limited.

use std::sync::Arc;

use bytes::Bytes;

use super::PeerServer;
use super::deferred::DeferredReply;
use super::dispatch::Served;
use quorate_core::model::{Body, Millis, RecordRef, Summary};
use quorate_core::wire::{Answer, Operation, OperationClass, Refusal, ResponseHeader, call};
use quorate_env::BytePermit;
use quorate_net::{LARGE_BYTES, LateResponse};
use quorate_node::service::large::LargeOperation;
use quorate_node::service::{Caller, CallerRing};

impl PeerServer {
    /// Whether the only operation of a frame is for [`Self::move_large`].
    #[inline]
    pub(super) fn moves_large(&self, operation: &Operation<'_>, frame: &Bytes) -> bool {
        match operation {
            // The others are served in the order of arrival: each change is made to the result of the one before.
            Operation::AcceptChange(_) | Operation::AcceptChanges(_) => {
                !self.service.changes_at_once(operation)
            }
            Operation::Write(_) | Operation::WriteOnce(_) | Operation::Accept(_)
                if frame.len() >= LARGE_BYTES =>
            {
                true
            }
            Operation::Write(_) | Operation::State(_) => self.service.merges_large(operation),
            _ => operation.class().has(OperationClass::LARGE_ANSWER),
        }
    }

    /// Runs the only operation of a frame, or refuses it if too many bytes are in transfer already.
    pub(super) fn move_large(
        &self,
        frame: &Bytes,
        operation: &Operation<'_>,
        ring: &CallerRing,
        header: ResponseHeader<'static>,
        wall: Millis,
    ) -> Served {
        let keep = |part: &[u8]| frame.slice_ref(part);
        let servable = self.servable(operation, ring, wall);
        let operation = match self.service.large(&operation.plain(), ring, keep) {
            Ok(operation) => operation,
            Err(refusal) => return Served::Refused(refusal),
        };
        let bytes = self.service.bytes_moved(&operation);
        match self.in_transfer.try_acquire(bytes) {
            Some(turn) => Served::Later(self.aside(operation, servable, turn, bytes, header)),
            None => Served::Refused(Refusal::Busy),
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
                    let record = RecordRef {
                        value: Some(value),
                        ..record.header()
                    };
                    let record = Some(record.into());
                    Answer::from(call::ReadReply::Record { record }).final_for(servable)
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
