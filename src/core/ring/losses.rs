//! The epochs with which a ring gives up what it has lost. `docs/design/losses.md` has the argument.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Loans;
use crate::model::{HlcTime, PartitionId};

/// What a ring remembers that has `on_loss = "continue"`, may lend partitions, or has emptied some.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// Nobody serves in this epoch.
    pub is_closed: bool,
    /// The closed epoch that came before `reopened_in`.
    pub closed_in: u64,
    /// The last epoch that followed a closed one; 0 if there was none.
    pub reopened_in: u64,
    /// The partitions that were given up, by epoch. Each partition is in at most one entry.
    pub emptied: Vec<Emptied>,
    /// `Some` in a ring that lends the partitions whose homes are away. 0.4.0 cannot read such an epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub loans: Option<Loans>,
}

/// Partitions that were given up together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Emptied {
    /// The epoch in which they were emptied.
    pub epoch: u64,
    /// Records of these partitions up to this time are void.
    pub up_to: HlcTime,
    /// The partitions that were emptied.
    pub partitions: BTreeSet<PartitionId>,
}

/// How an epoch deals with losses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LossState {
    /// The ring waits for lost members.
    #[default]
    Waits,
    /// The ring gives up lost members and continues without them.
    Continues,
    /// The ring is about to give up lost members: no node serves in this epoch.
    Closed,
    /// The ring has just given up lost members: homes have changed before their data was copied.
    Reopened,
}

impl Losses {
    /// Whether the ring has `on_loss = "continue"`. Any other one empties partitions without being closed and reopened.
    pub(super) const fn continues(&self) -> bool {
        self.loans.is_none() && (self.emptied.is_empty() || self.reopened_in > 0)
    }
    /// Records that the ring has reopened after the closed epoch `closed_in`, and which partitions it has emptied.
    pub(super) fn reopened(mut self, closed_in: u64, emptied: Emptied) -> Self {
        self.is_closed = false;
        self.closed_in = closed_in;
        self.reopened_in = emptied.epoch;
        self.with(emptied)
    }

    pub(super) fn with(mut self, emptied: Emptied) -> Self {
        for earlier in &mut self.emptied {
            earlier.partitions = &earlier.partitions - &emptied.partitions;
        }
        self.emptied.push(emptied);
        self.emptied
            .retain(|emptied| !emptied.partitions.is_empty());
        self
    }
}
