//! What a node reports when its ring may have to give something up, or when another member wants to stop.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::model::{NodeTag, PartitionId};

/// The reply to [`Operation::Census`](super::Operation::Census).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeCensus {
    /// The epoch that the node acts by.
    pub epoch: u64,
    /// The number of its data directory.
    pub disk: u64,
    /// One bit for each partition, from the lowest on: set if the node has a complete replica.
    #[serde(with = "serde_bytes")]
    pub sources: Vec<u8>,
    /// The nodes whose permits it has confirmed lately. `None`: it has not been a voter among the same ones for that long.
    pub permits: Option<Vec<NodeTag>>,
    /// Read leases that the node has granted in an earlier epoch may be in use.
    pub has_leases: bool,
    /// The node has not restarted since the ring reopened, so it can copy from former homes.
    pub saw_reopening: bool,
    /// The node's complete replicas hold all acknowledged writes by themselves, without the replicas of other nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_proven: bool,
}

/// What a member reports before a loan begins or moves on.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoanCensus {
    /// The epoch that the member acts by.
    pub epoch: u64,
    /// The number of its data directory.
    pub disk: u64,
    /// See [`NodeCensus::permits`].
    pub permits: Option<Vec<NodeTag>>,
    /// What it has of each partition of which it is a keeper.
    pub keeping: BTreeMap<PartitionId, Keeping>,
    /// The lent partitions of which it is a complete home.
    pub ready: BTreeSet<PartitionId>,
    /// The returning partitions that it has also copied from their keepers.
    pub copied: BTreeSet<PartitionId>,
}

/// What a keeper has of the records of a loan.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Keeping {
    /// The keeper has restarted, and has not read its disk yet.
    #[serde(rename = "l")]
    Loading,
    /// The keeper has restarted without them.
    #[serde(rename = "n")]
    Nothing,
    /// The keeper has what it had saved before its restart.
    #[serde(rename = "s")]
    Saved,
    /// The keeper has all that it has acknowledged.
    #[serde(rename = "c")]
    Complete,
}

/// Added to the epoch in a request for pages: the source is asked as a keeper, not as a home.
pub const KEEPERS_COPY: u64 = 1 << 62;

/// Whether a member means to go on. It follows the [`NodeCensus`] in the reply to
/// [`Operation::StopCensus`](super::Operation::StopCensus).
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum StopIntent {
    /// The member has just started, and does not vote on updates yet.
    #[serde(rename = "n")]
    Starts,
    /// The member was not told to stop.
    #[default]
    #[serde(rename = "s")]
    Stays,
    /// The member wants to stop, but will ask the others again before it does.
    #[serde(rename = "w")]
    Waits,
    /// The member may stop without asking again.
    #[serde(rename = "g")]
    Goes,
}

impl NodeCensus {
    /// Whether the node has a complete replica of a partition.
    #[must_use]
    pub fn has(&self, partition: PartitionId) -> bool {
        self.sources
            .get(usize::from(partition.0 / 8))
            .is_some_and(|bits| bits >> (partition.0 % 8) & 1 == 1)
    }
}
