//! Whether a command on several keys is so short that it may run on the thread of its request.

use super::facts::JointWork;
use super::hyperloglog::KEYS_AT_ONCE;
use super::{MultiKeyCommand, States};
use crate::effort::QUICK_BYTES;
use crate::{State, Update};

impl MultiKeyCommand {
    /// Whether the command may take longer than a millisecond even on short values.
    #[must_use]
    pub const fn is_slow(&self) -> bool {
        let work = self.operation.facts().work;
        matches!(work, JointWork::Quadratic)
            || (matches!(work, JointWork::Registers) && self.keys.len() > KEYS_AT_ONCE)
    }

    /// Whether the command takes less than a millisecond on these states. A script is checked command by command.
    pub(super) fn is_quick_in(&self, states: &mut States) -> bool {
        match self.operation.facts().work {
            JointWork::Unchecked => true,
            _ if self.is_slow() || self.keys.len() > KEYS_MAX || self.bytes() > QUICK_BYTES => {
                false
            }
            JointWork::OnEach(update) => self.keys.iter().all(|key| {
                states
                    .get(key)
                    .map_or(true, |state| update.is_quick_in(state))
            }),
            JointWork::Searching(search) => self.reads_quickly(&search.clone().into(), states),
            JointWork::Sorting(sort) => self.reads_quickly(&sort.source_read().into(), states),
            JointWork::Listing => states.count() <= KEYS_MAX,
            JointWork::Constant => {
                self.held_bytes(states);
                true
            }
            JointWork::Copying => self.held_bytes(states) <= QUICK_BYTES,
            JointWork::Combining | JointWork::Registers | JointWork::Quadratic => {
                self.held_bytes(states) <= COMBINED_BYTES_MAX
            }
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
