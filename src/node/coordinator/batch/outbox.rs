//! The operations that a batch sends to its peers, one frame per peer.

use bytes::Bytes;

use crate::service::own::{SlowOperation, transfers_large};
use quorate_core::model::{NodeTag, Version};
use quorate_core::wire::{
    LeaseRequest, OPERATIONS_MAX, Operation, RESPONSE_VALUES_BYTES_MAX, WantedGrant, encode,
};
use quorate_net::{LARGE_BYTES, Lane, Operations};
use quorate_protocol::LeaseCall;

/// What the answer to one operation is for.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Expected {
    /// Which item of the batch.
    pub(crate) item: usize,
    /// Which replica of that item.
    pub(crate) replica: usize,
    pub(super) purpose: Purpose,
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Purpose {
    /// What a replica holds, for a read.
    Held,
    /// A read repair.
    Repaired,
    /// A write of this version.
    Written(Version),
    /// A change of expiry of this version.
    Expiry(Version),
}

/// An operation for one replica.
#[derive(Debug)]
pub(crate) struct ReplicaRequest<'a> {
    pub(crate) to: NodeTag,
    /// A client waits for it.
    pub(super) is_urgent: bool,
    pub(crate) operation: Operation<'a>,
    /// The value in it; empty if there is none.
    pub(crate) value: &'a Bytes,
    pub(super) expected: Expected,
}

/// Operations for one peer, and what their answers are for.
#[derive(Debug)]
pub(crate) struct PeerBatch {
    pub(crate) to: NodeTag,
    is_urgent: bool,
    /// It contains hints only. Their replies wait for a disk, and other replies must not wait with them.
    pub(super) has_hints: bool,
    /// The lane for the values that its requests send or expect. A batch for [`Lane::Large`] has one operation.
    size: Lane,

    pub(crate) operations: Operations,
    pub(super) expected: Vec<Expected>,
    /// The request for leases that ends the frame.
    pub(super) lease: Option<LeaseCall>,
}

impl PeerBatch {
    pub(crate) fn lane(&self) -> Lane {
        match self.operations.bytes() {
            _ if !self.is_urgent => Lane::Bulk,
            LARGE_BYTES.. => Lane::Large,
            _ => self.size,
        }
    }
}

/// Operations on this node itself that take a while.
pub(crate) type Own = Vec<(SlowOperation, Expected)>;

/// Collects operations in batches, one or more per peer.
#[derive(Default)]
pub(crate) struct Outbox {
    batches: Vec<PeerBatch>,
    pub(crate) own: Own,
    /// How many operations, and bytes of values, the first batches are likely to contain.
    expected: (usize, usize),
    /// The requests send or expect values that are too long for the foreground lane.
    is_medium: bool,
}

impl Outbox {
    /// Reserves space for this many operations, and bytes of values, in the first batches.
    pub(super) fn for_about(operations: usize, bytes: usize, is_medium: bool) -> Self {
        Self {
            batches: Vec::new(),
            own: Own::default(),
            expected: (operations, bytes),
            is_medium,
        }
    }

    /// Adds an operation to the peer's batch. A large value is not copied.
    pub(crate) fn push(&mut self, request: &ReplicaRequest<'_>) {
        let batch = self.batch(request);
        batch
            .operations
            .push_sharing(&request.operation, request.value);
        batch.expected.push(request.expected);
    }

    /// Ends a batch for the same home with a request for leases. Returns the request if there is no such batch.
    pub(super) fn attach(
        &mut self,
        call: LeaseCall,
        keys: Vec<WantedGrant>,
    ) -> Option<(LeaseCall, Vec<WantedGrant>)> {
        let fits = |batch: &&mut PeerBatch| {
            batch.to == call.home
                && batch.lane() == Lane::Foreground
                && !batch.has_hints
                && batch.lease.is_none()
                && batch.operations.count() < OPERATIONS_MAX
        };
        let Some(batch) = self.batches.iter_mut().find(fits) else {
            return Some((call, keys));
        };
        let mut encoded = Vec::new();
        encode(&LeaseRequest::Renew(call.renewal, keys), &mut encoded);
        batch
            .operations
            .push(&Operation::Lease(serde_bytes::Bytes::new(&encoded)));
        batch.lease = Some(call);
        None
    }

    /// The batch that an operation is sent in.
    fn batch(&mut self, request: &ReplicaRequest<'_>) -> &mut PeerBatch {
        let (to, is_urgent) = (request.to, request.is_urgent);
        let is_large = transfers_large(&request.operation, request.value);
        let has_hints = matches!(
            request.operation,
            Operation::Hint(..) | Operation::HintExpiry(..)
        );
        let fits = |batch: &PeerBatch| {
            batch.to == to
                && batch.is_urgent == is_urgent
                && batch.has_hints == has_hints
                && !is_large
                && batch.size != Lane::Large
                && batch.lease.is_none()
                // It fits into a frame even with one more value of the maximum length.
                && batch.operations.bytes() < RESPONSE_VALUES_BYTES_MAX
                && batch.operations.count() < OPERATIONS_MAX
        };
        match self.batches.iter().position(fits) {
            Some(place) => &mut self.batches[place],
            None => {
                let mut operations = Operations::default();
                let (count, bytes) = self.expected;
                if !is_large {
                    let bytes = bytes.saturating_add(count * OPERATION_BYTES);
                    operations.reserve(bytes.min(RESERVED_BYTES_MAX));
                }
                self.batches.push_mut(PeerBatch {
                    to,
                    is_urgent,
                    has_hints,
                    size: match (is_large, self.is_medium) {
                        (true, _) => Lane::Large,
                        (false, true) => Lane::Medium,
                        (false, false) => Lane::Foreground,
                    },

                    operations,
                    lease: None,
                    expected: Vec::with_capacity(if is_large { 1 } else { count }),
                })
            }
        }
    }

    /// Takes all batches out, and the operations on this node itself.
    pub(crate) fn take(&mut self) -> (Vec<PeerBatch>, Own) {
        // From now on there are only follow-ups to replies, which are few in most cases.
        self.expected = (0, 0);
        (
            std::mem::take(&mut self.batches),
            std::mem::take(&mut self.own),
        )
    }
}

/// The size of an operation without its value, with a key of the usual length.
const OPERATION_BYTES: usize = 64;
/// Longer batches grow as needed.
const RESERVED_BYTES_MAX: usize = LARGE_BYTES;
