//! Reads of mergeable values. They follow the protocol of all reads, but keep the state of each replica that replies.

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;

use super::reply::ReplicaReply;
use super::{Batch, Expected, State};
use crate::coordinator::slot::Deferred;
use quorate_core::model::{HlcTime, NodeTag, Summary};
use quorate_core::wire::StatePart;
use quorate_protocol::{ReadOp, Source};

/// What a read of a mergeable value asks for, and what it has got.
#[derive(Debug, Clone, Default)]
pub(in crate::coordinator) struct StateRead {
    /// The hashes of the members that the request is about, if it is not about the whole value.
    pub(in crate::coordinator) members: Option<Vec<u8>>,
    /// Whether the request only reads. An edit needs no more than the lengths of the entries.
    pub(in crate::coordinator) is_read: bool,
    /// Whether a home must reply: stand-ins know only of recent writes.
    pub(in crate::coordinator) needs_home: bool,
    /// How many replies the level of the request needs.
    pub(in crate::coordinator) need: u8,
    pub(in crate::coordinator) replies: Vec<StateReply>,
}

/// A replica's reply to a read of a mergeable value, with the state that it holds.
#[derive(Debug, Clone)]
pub(in crate::coordinator) struct StateReply {
    pub(in crate::coordinator) from: NodeTag,
    /// The place of the replica in the preference list.
    pub(in crate::coordinator) number: usize,
    pub(in crate::coordinator) source: Source,
    /// The encoded part of the state, and the summary of the whole.
    pub(in crate::coordinator) held: Option<(Bytes, Summary)>,
    /// If the replica holds nothing, up to when it has evicted records.
    pub(in crate::coordinator) evicted: HlcTime,
}

impl StateRead {
    /// The part of the state that the replicas are asked for.
    pub(in crate::coordinator) fn part(&self) -> StatePart<'_> {
        match &self.members {
            Some(members) => StatePart::Members(ByteSlice::new(members)),
            None if self.is_read => StatePart::Whole,
            None => StatePart::Lengths,
        }
    }
}

impl Batch {
    /// Keeps the state in an answer, and returns the answer as the state machine needs it. `None`: there is nothing to pass on.
    pub(super) fn on_state(
        &self,
        state: &mut State,
        expected: Expected,
        reply: ReplicaReply,
    ) -> Option<ReplicaReply> {
        let Expected {
            item: number,
            replica,
            ..
        } = expected;
        if state.items[number]
            .read()
            .and_then(ReadOp::outcome)
            .is_some()
        {
            return None;
        }
        let (read, bytes) = match reply {
            ReplicaReply::State(read, bytes) => (read, Some(bytes)),
            ReplicaReply::Read(read) if read.held.is_none() => (read, None),
            ReplicaReply::Larger(bytes) if !self.takes_large => {
                state.defer(number, Deferred::Large { bytes });
                return None;
            }
            ReplicaReply::Failed(_) => return Some(reply),
            // Not a valid answer to this request: the same as none.
            _ => return Some(ReplicaReply::Failed(None)),
        };
        let newest = read.held.map_or(read.floor, |held| held.stamp.value);
        if let Err(refusal) = self.observe_time(newest.hlc) {
            return Some(ReplicaReply::Failed(Some(refusal)));
        }
        let from = self.replica(state, number, replica);
        let item = &mut state.items[number];
        let source = if item.stand_in(replica).is_some() {
            Source::StandIn
        } else if read.is_complete && self.owed.holders(from).is_empty() {
            Source::CompleteHome
        } else {
            Source::IncompleteHome
        };
        let replies = &mut item.states.as_mut()?.replies;
        replies.retain(|earlier| earlier.number != replica);
        replies.push(StateReply {
            from,
            number: replica,
            source,
            held: bytes.zip(read.held),
            evicted: read.floor.hlc,
        });
        Some(ReplicaReply::Read(read))
    }
}
