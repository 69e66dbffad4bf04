//! Counts the partitions of a node by their state, once after each change.

use std::sync::Mutex;

use quorate_core::model::{NodeTag, lock};
use quorate_core::ring::{Phase, View};
use quorate_node::replica::Replica;

/// The last counts.
#[derive(Debug, Default)]
pub struct PartitionCensus(Mutex<Option<PartitionCounts>>);

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PartitionCounts {
    ring: u64,
    sync_changes: u64,
    /// Partitions that the node holds a complete replica of, as their home or as a former home.
    pub(super) stored: u32,
    /// Partitions that the node is a home of and is still syncing.
    pub(super) syncing: usize,
    /// Partitions that the node gets by a change of the ring, and has not copied yet.
    pub(super) missing: u64,
}

impl PartitionCensus {
    pub(super) fn counts(&self, own: NodeTag, view: &View, replica: &Replica) -> PartitionCounts {
        let ring = view.version();
        let sync_changes = replica.sync_changes();
        let mut last = lock(&self.0);
        if let Some(counts) =
            last.filter(|counts| counts.ring == ring && counts.sync_changes == sync_changes)
        {
            return counts;
        }
        let mut counts = PartitionCounts {
            ring,
            sync_changes,
            ..PartitionCounts::default()
        };
        for partition in view.params().partitions.all() {
            counts.stored += u32::from(replica.is_source(partition, ring));
            if !replica.is_complete(partition) {
                counts.syncing += usize::from(view.own_homes(partition).contains(&own));
                counts.missing +=
                    u64::from(view.phase() == Phase::Copying && view.is_other(partition, own));
            }
        }
        *last.insert(counts)
    }
}
