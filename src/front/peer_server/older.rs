//! Keeps streams whose names have numbers from proxies and native clients that would misread them. No such name is created while
//! one of those is connected, but it may connect later. For 0.4.0; goes in 0.6.0.

use quorate_core::model::{Body, Kind, LockedValue, StreamLog};
use quorate_core::wire::{Operation, OperationRole};

use super::{PeerServer, Requester};

impl PeerServer {
    /// Whether an operation would bring such a stream to such a sender.
    #[inline]
    pub(super) fn would_misread(&self, requester: Requester, operation: &Operation<'_>) -> bool {
        self.service.replica.versions.has_older_callers() && {
            let class = operation.class();
            let gets_value =
                class.role == OperationRole::Read || matches!(operation, Operation::Prepare(_));
            gets_value
                && class
                    .key
                    .is_some_and(|key| self.is_unreadable(requester, key))
        }
    }

    /// Whether the key holds such a stream, and the sender is such a one.
    pub(super) fn is_unreadable(&self, requester: Requester, key: &[u8]) -> bool {
        let replica = &self.service.replica;
        let caller = match requester {
            Requester::Node(node) => Some(node),
            Requester::Client => None,
        };
        let key = replica
            .versions
            .is_older(caller)
            .then(|| self.service.hashed(key));
        let Some(Ok(key)) = key else {
            return false;
        };
        if let Some(Body::Large(large)) = replica.collection(key).map(|record| record.body) {
            let value = &large.entries().collection;
            return value.kind() == Kind::Stream
                && StreamLog::has_numbers(value.kind(), &value.first_bytes(1));
        }
        let value = replica.read(key, |record| {
            let (value, kind) = match (record?.value?, record?.kind) {
                (locked, Kind::Locked) => LockedValue::behind(locked)?,
                plain => plain,
            };
            Some(StreamLog::has_numbers(kind, value))
        });
        value.unwrap_or(false)
    }
}
