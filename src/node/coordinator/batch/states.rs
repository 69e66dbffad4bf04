//! Reads of mergeable values. They follow the protocol of all reads, but keep the state of each replica that replies.

use super::reply::ReplicaReply;
use super::{Batch, Expected, State};
use crate::coordinator::slot::Deferred;
use crate::coordinator::state_read::StateReply;
use quorate_protocol::{ReadOp, Source};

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
        } else if read.is_complete && self.owed.stand_ins(from).is_empty() {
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
