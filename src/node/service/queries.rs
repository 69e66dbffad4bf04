//! Evaluates reads of a large value for their coordinator, which confirms the state with other homes as for any read.

use serde_bytes::Bytes as ByteSlice;

use super::ReplicaService;
use quorate_command::{Effort, Queries};
use quorate_core::model::Panic;
use quorate_core::model::{Body, HashedKey, Millis, Summary};
use quorate_core::wire::{FrameReader, call, encode};
use quorate_net::LARGE_BYTES;

/// A state, and what queries have found in it.
pub(super) struct Queried {
    held: Summary,
    replies: Option<Vec<u8>>,
    pub(super) is_complete: bool,
}

impl ReplicaService {
    /// `None`: the caller gets the record instead.
    pub(super) fn query(
        &self,
        key: HashedKey<'_>,
        queries: &[u8],
        wall: Millis,
        effort: Effort,
    ) -> Option<Queried> {
        // Checked before the read, because the partition may become complete meanwhile.
        let is_complete = self.is_complete_for(key);
        let (held, replies) = match &self.replica.collection(key) {
            Some(record) if let Body::Large(value) = &record.body => {
                let queries = FrameReader::new(queries).read::<Queries>().ok();
                let now = self.replica.clock.read(wall).millis();
                let reply_bytes = self.replica.memory().reply_bytes();
                let answer = || queries?.answer(value, now, self.clock.lead(), effort, reply_bytes);
                // After a panic the caller gets the record, so that only its client's request fails.
                (record.summary(), Panic::contain(answer).flatten())
            }
            _ => (self.large_summary(key)?, None),
        };
        let replies = replies.map(|replies| {
            let mut encoded = Vec::new();
            encode(&replies, &mut encoded);
            encoded
        });
        let is_put_off = effort == Effort::Quick && held.value_bytes >= Some(LARGE_BYTES as u64);
        (replies.is_some() || is_put_off).then_some(Queried {
            held,
            replies,
            is_complete,
        })
    }
}

impl Queried {
    pub(super) fn reply(&self) -> call::ReadReply<'_> {
        call::ReadReply::Replies {
            held: self.held,
            replies: self.replies.as_deref().map(ByteSlice::new),
        }
    }
}
