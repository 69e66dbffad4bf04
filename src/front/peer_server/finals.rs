//! Gives final answers to the reads of other nodes and of native clients.

use smallvec::SmallVec;

use super::PeerServer;
use quorate_core::model::{Millis, Summary};
use quorate_core::wire::{Answer, Operation, encode};
use quorate_node::service::{CallerRing, Context};

/// Which answers of a response are final. They need no marks: a client of this node would not wait for any either.
#[derive(Debug, Default)]
pub(super) struct FinalAnswers {
    bits: SmallVec<u64, 2>,
    /// Whether the response is finished, and has no other answers.
    pub(super) are_all: bool,
}

impl FinalAnswers {
    pub(super) fn insert(&mut self, number: usize) {
        self.bits.resize(self.bits.len().max(number / 64 + 1), 0);
        self.bits[number / 64] |= 1 << (number % 64);
    }

    pub(super) fn contains(&self, number: usize) -> bool {
        let word = self.bits.get(number / 64);
        word.is_some_and(|word| word >> (number % 64) & 1 == 1)
    }

    /// The response is finished, and has so many answers.
    pub(super) fn finish(&mut self, answers: u32) {
        self.are_all = self.bits.iter().map(|word| word.count_ones()).sum::<u32>() == answers;
    }
}

impl PeerServer {
    /// The state that this home would serve to its own client now, if an operation accepts a final answer. The read takes effect
    /// at this moment, if its answer shows that state.
    pub(super) fn servable(
        &self,
        operation: &Operation<'_>,
        ring: &CallerRing,
        wall: Millis,
    ) -> Option<Summary> {
        if !matches!(operation, Operation::Final(_)) || !ring.is_current() {
            return None;
        }
        let key = self.service.hashed(operation.class().key?).ok()?;
        self.host.coordinator().servable_state(key, wall)
    }

    /// Answers the [`Operation::Final`] with this number in its frame. Returns whether the answer is complete.
    pub(super) fn answer_final(
        &self,
        operation: &Operation<'_>,
        context: &Context<'_>,
        number: usize,
        finals: &mut FinalAnswers,
        out: &mut Vec<u8>,
    ) -> bool {
        let servable = self.servable(operation, context.ring, context.now.wall);
        let reply = |answer: Answer<'_>, is_complete| {
            let answer = answer.final_for(servable);
            if answer.is_final() {
                finals.insert(number);
            }
            encode(&answer, out);
            is_complete
        };
        self.service.serve(&operation.plain(), context, reply)
    }
}
