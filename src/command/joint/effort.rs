//! Whether a command on several keys is so short that it may run on the thread of its request.

use super::{Joint, JointOperation, States};
use crate::effort::QUICK_BYTES;
use crate::{State, Update};

impl Joint {
    /// Whether the command takes less than a millisecond on these states. A script is checked command by command.
    pub(super) fn is_quick_in(&self, states: &mut States) -> bool {
        use JointOperation as O;
        let mut on_each = |update: &Update| {
            let mut keys = self.keys.iter();
            keys.all(|key| {
                states
                    .get(key)
                    .map_or(true, |state| update.is_quick_in(state))
            })
        };
        match &self.operation {
            O::Script(_) | O::Publish(_) => true,
            _ if self.is_slow() || self.keys.len() > KEYS_MAX || self.bytes() > QUICK_BYTES => {
                false
            }
            O::One(update) | O::Pop(update) => on_each(update),
            O::StorePlaces(search, _) => self.reads_quickly(&search.clone().into(), states),
            // Its lookups of other keys check their effort themselves.
            O::Sort(sort) => self.reads_quickly(&sort.source_read().into(), states),
            // They take the same time on values of any size.
            O::Set(_) | O::SetAll(_) | O::Delete | O::Exists | O::MoveElement(..) => {
                self.held_bytes(states);
                true
            }
            O::Get | O::Rename(_) | O::Copy(..) | O::Move(_) | O::Blocking(_) | O::Streams(_) => {
                self.held_bytes(states) <= QUICK_BYTES
            }
            O::HllCount
            | O::HllMerge
            | O::Sets(_)
            | O::Ranked(_)
            | O::Bits(_)
            | O::Subsequence(_) => self.held_bytes(states) <= COMBINED_BYTES_MAX,
        }
    }

    /// Whether a read of the command's last key takes less than a millisecond.
    fn reads_quickly(&self, read: &Update, states: &mut States) -> bool {
        self.held_bytes(states);
        let source = self.keys.last().and_then(|key| states.get(key).ok());
        source.is_none_or(|state| read.is_quick_in(state))
    }

    /// The size of the command's values that are on this node. States that are found on demand are there afterwards.
    fn held_bytes(&self, states: &mut States) -> usize {
        let here = |state: &mut State| {
            if state.is_remote() {
                0
            } else {
                state.held_bytes()
            }
        };
        let keys = self.ring_keys(states.database());
        keys.iter()
            .map(|key| states.get_stored(key).map_or_default(here))
            .sum()
    }
}

const KEYS_MAX: usize = 256;
/// To combine entries takes far longer than to copy them.
const COMBINED_BYTES_MAX: usize = 16 * 1024;
