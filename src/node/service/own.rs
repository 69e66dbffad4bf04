//! Operations that this node sends to its own replica. They get the same answers as those of peers, but are not encoded,
//! and their values are not copied on the way.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::large::LargeOperation;
use super::{Caller, CallerRing, Context, ReplicaService, hint_answer, new_hint};
use crate::state::handoff::HintReply;
use quorate_core::model::Record;
use quorate_core::wire::{Answer, Operation, Refusal};
use quorate_env::{Now, Tasks};
use quorate_net::LARGE_BYTES;

/// An operation on one key that this node requests of itself.
#[derive(Clone, Copy)]
pub(crate) struct OwnRequest<'a> {
    pub(crate) operation: &'a Operation<'a>,
    /// The value in the operation, or [`NO_VALUE`].
    pub(crate) value: &'a Bytes,
    /// The ring by which this node was chosen.
    pub(crate) ring: &'a CallerRing,
    pub(crate) now: Now,
}

/// What has become of an [`OwnRequest`].
pub(crate) enum OwnReply<T> {
    /// The request is answered.
    Now(T),
    /// A read has found a large collection. An [`Answer`] would have to copy all its entries.
    Collection { record: Record, is_complete: bool },
    /// The request takes too long for a thread that serves requests.
    Later(SlowOperation),
}

/// An operation whose answer is still to come.
pub(crate) enum SlowOperation {
    /// An operation that copies a large value, and has not begun.
    Large(Box<LargeOperation>),
    /// A hint that is being written to disk.
    Hint(BoxFuture<'static, Vec<HintReply>>),
}

impl ReplicaService {
    /// Runs an operation for this node itself. `reply` is that of [`Self::serve`].
    #[inline]
    pub(crate) fn serve_own<T>(
        &self,
        request: OwnRequest<'_>,
        mut reply: impl FnMut(Answer<'_>, bool) -> T,
    ) -> OwnReply<T> {
        let operation = request.operation;
        let ring = request.ring;
        if let Some((record, is_complete)) = self.collection(operation, ring) {
            return OwnReply::Collection {
                record,
                is_complete,
            };
        }
        let context = Context {
            now: request.now,
            ring,
            room: usize::MAX,
            is_own: true,
        };
        match self.begin_slow(request) {
            Ok(None) => OwnReply::Now(self.serve(operation, &context, reply)),
            Ok(Some(slow)) => OwnReply::Later(slow),
            Err(refusal) => OwnReply::Now(reply(Answer::Refused(refusal), true)),
        }
    }

    /// `None`: the operation can be answered at once.
    fn begin_slow(&self, request: OwnRequest<'_>) -> Result<Option<SlowOperation>, Refusal> {
        let operation = request.operation;
        let value = request.value;
        let ring = request.ring;
        if let Some(hint) = new_hint(operation) {
            if self.refuses_hint(ring, operation, &hint) {
                return Err(Refusal::OtherRing);
            }
            let stored = Box::pin(self.keep_hints(&[hint]));
            return Ok(Some(SlowOperation::Hint(stored)));
        }
        if !transfers_large(operation, value) && !self.merges_large(operation) {
            return Ok(None);
        }
        let share = |part: &[u8]| match std::ptr::eq(part, &**value) {
            true => value.clone(),
            false => Bytes::copy_from_slice(part),
        };
        let large = self.large(operation, ring, share)?;
        Ok(Some(SlowOperation::Large(Box::new(large))))
    }
}

impl SlowOperation {
    /// Completes the operation. `reply` is that of [`ReplicaService::serve`], and may run on another thread.
    ///
    /// `None`: the node is stopping, or has too much such work.
    pub(crate) async fn finish<T: Send + 'static>(
        self,
        service: &Arc<ReplicaService>,
        tasks: &Tasks,
        reply: impl FnOnce(Answer<'_>, bool) -> T + Send + 'static,
    ) -> Option<T> {
        let operation = match self {
            Self::Hint(stored) => return Some(reply(hint_answer(stored.await.pop()?), false)),
            Self::Large(operation) => operation,
        };
        // Transfers of large values were admitted by their length, which bounds their number. Short operations on large
        // mergeable values were not.
        let needs_turn = match &*operation {
            LargeOperation::State(..) => true,
            LargeOperation::Write(_, record, _) => record.value_bytes() < LARGE_BYTES,
            LargeOperation::Read(_)
            | LargeOperation::Query(..)
            | LargeOperation::WriteOnce(..)
            | LargeOperation::HintedRead(_)
            | LargeOperation::Accept(..)
            | LargeOperation::AcceptChange(..) => false,
        };
        let caller = Caller::own(service.clock.wall());
        let service = Arc::clone(service);
        let work = move || service.serve_large(&operation, caller, reply);
        match needs_turn {
            true => tasks.compute(work).await.ok(),
            false => tasks.offload(work).await.ok(),
        }
    }
}

/// Whether an operation with this value in it carries a large value, or may be answered with one.
pub(crate) const fn transfers_large(operation: &Operation<'_>, value: &Bytes) -> bool {
    let is_read = matches!(
        operation.plain(),
        Operation::ReadLarge(_) | Operation::QueryLarge(_) | Operation::HintedReadLarge(_)
    );
    is_read || value.len() >= LARGE_BYTES
}

/// The value of an operation that has none.
pub(crate) static NO_VALUE: Bytes = Bytes::new();
