//! What a read of a mergeable value asks the replicas for, and what they have sent.

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;

use quorate_core::model::{HlcTime, NodeTag, Summary};
use quorate_core::wire::StatePart;
use quorate_protocol::Source;

/// What a read of a mergeable value asks for, and what it has got.
#[derive(Debug, Clone, Default)]
pub(super) struct StateRead {
    /// The hashes of the members that the request is about, if it is not about the whole value.
    pub(super) members: Option<Vec<u8>>,
    /// Whether the request only reads. An edit needs no more than the lengths of the entries.
    pub(super) is_read: bool,
    /// Whether a home must reply: stand-ins know only of recent writes.
    pub(super) needs_home: bool,
    /// How many replies the level of the request needs.
    pub(super) need: u8,
    pub(super) replies: Vec<StateReply>,
}

/// A replica's reply to a read of a mergeable value, with the state that it holds.
#[derive(Debug, Clone)]
pub(super) struct StateReply {
    pub(super) from: NodeTag,
    /// The place of the replica in the preference list.
    pub(super) number: usize,
    pub(super) source: Source,
    /// The encoded part of the state, and the summary of the whole.
    pub(super) held: Option<(Bytes, Summary)>,
    /// If the replica holds nothing, up to when it has evicted records.
    pub(super) evicted: HlcTime,
}

impl StateRead {
    /// The part of the state that the replicas are asked for.
    pub(super) fn part(&self) -> StatePart<'_> {
        match &self.members {
            Some(members) => StatePart::Members(ByteSlice::new(members)),
            None if self.is_read => StatePart::Whole,
            None => StatePart::Lengths,
        }
    }
}
