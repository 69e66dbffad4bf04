//! Which homes decide updates of a key.

use super::votes::Vote;
use crate::JointVoters;
use quorate_core::model::{Database, Lead};

/// The settings of an [`UpdateOp`](super::UpdateOp), which do not change while it runs.
#[derive(Debug, Clone, Copy)]
pub struct UpdatePlan {
    /// How many homes there are.
    pub homes: usize,
    /// How many of `voters` are a majority.
    pub need: u8,
    /// The homes whose replies count. While they change, the state is read from those that reads ask too: the others may
    /// lack some of it.
    pub voters: JointVoters,
    /// The database of the key.
    pub database: Database,
    /// See [`quorate_command::Context::lead`].
    pub lead: Lead,
    /// The longest value that homes accept.
    pub value_bytes_max: usize,
    /// The ring whose homes these are.
    pub ring: u64,
    /// Plain writes may replace results, so lineages are kept apart from records. Only the epochs of a ring have none.
    pub is_ordered: bool,
}

impl UpdatePlan {
    /// How many homes are so: the fewest in any group.
    pub(super) fn count<T>(
        &self,
        votes: &[Option<Vote<T>>],
        is_so: impl Fn(&Option<Vote<T>>) -> bool,
    ) -> u8 {
        self.voters.count(votes.len(), |home| is_so(&votes[home]))
    }

    /// Whether the state that this home returns is taken into account.
    pub(super) const fn informs(&self, home: usize) -> bool {
        self.voters.homes.contains(home)
    }
}
