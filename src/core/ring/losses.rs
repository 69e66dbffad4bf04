//! The epochs with which a ring gives up what it has lost. `docs/design/losses.md` has the argument.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::{HlcTime, PartitionId};

/// What a ring with `on_loss = "continue"` remembers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Losses {
    /// Nobody serves in this epoch.
    pub is_closed: bool,
    /// The closed epoch that came before `reopened_in`.
    pub closed_in: u64,
    /// The last epoch that followed a closed one; 0 if there was none.
    pub reopened_in: u64,
    /// Each partition is in at most one of them.
    pub emptied: Vec<Emptied>,
}

/// Partitions that were given up together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Emptied {
    /// The epoch in which they were emptied.
    pub epoch: u64,
    /// Their records up to this time are void.
    pub up_to: HlcTime,
    /// Their numbers.
    pub partitions: BTreeSet<PartitionId>,
}

/// How an epoch deals with losses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LossState {
    /// It waits for lost members.
    #[default]
    Waits,
    /// It gives them up.
    Continues,
    /// The same, and it is about to: nobody serves.
    Closed,
    /// The same, and it just has: homes have changed before their data was copied.
    Reopened,
}

impl Losses {
    /// The same after this closed epoch.
    pub(super) fn reopened(mut self, closed_in: u64, emptied: Emptied) -> Self {
        for earlier in &mut self.emptied {
            earlier.partitions = &earlier.partitions - &emptied.partitions;
        }
        (self.is_closed, self.closed_in, self.reopened_in) = (false, closed_in, emptied.epoch);
        self.emptied.push(emptied);
        self.emptied.retain(|of| !of.partitions.is_empty());
        self
    }
}
