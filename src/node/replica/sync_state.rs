//! For which partitions this node holds everything that it ever acknowledged.

use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::env::Now;
use crate::model::{PartitionId, lock};
use crate::ring::Partitions;

/// For which partitions a replica is complete, that is, holds everything that it ever acknowledged.
///
/// A node starts with an empty store, but may have acknowledged writes before. So a missing key
/// means nothing until its partition has been synced from other homes (see [`crate::cluster::sync`]).
#[derive(Debug)]
pub struct SyncState {
    pub(super) is_complete: Box<[AtomicBool]>,
    /// For partitions that were complete when this node stopped being their home: the ring version
    /// since then. 0: it was not complete, or other homes have accepted writes since.
    pub(super) former_in: Box<[AtomicU64]>,
    /// For each partition, a number that changes when this node becomes a home of it. Its flag in `is_complete` is set
    /// under this lock, so that no copy from before counts.
    begun: Box<[Mutex<u64>]>,
    pub(super) votes_from: Option<Instant>,
}

impl SyncState {
    /// The state of a node that has just started.
    #[must_use]
    pub fn syncing(partitions: Partitions) -> Self {
        Self::all(partitions, false)
    }

    /// The state of a node that has never lost its data.
    #[must_use]
    pub fn complete(partitions: Partitions) -> Self {
        Self::all(partitions, true)
    }

    fn all(partitions: Partitions, is_complete: bool) -> Self {
        let new = |_| AtomicBool::new(is_complete);
        Self {
            is_complete: partitions.all().map(new).collect(),
            former_in: partitions.all().map(|_| AtomicU64::new(0)).collect(),
            begun: partitions.all().map(|_| Mutex::new(0)).collect(),
            votes_from: None,
        }
    }

    /// The node does not vote on updates before this time. By then, all proposers with a promise
    /// from before its restart have given up.
    #[must_use]
    pub fn voting_from(self, moment: Instant) -> Self {
        Self {
            votes_from: Some(moment),
            ..self
        }
    }

    pub(super) fn begun(&self, partition: PartitionId) -> Option<MutexGuard<'_, u64>> {
        self.begun.get(usize::from(partition.0)).map(lock)
    }

    pub(super) fn of(&self, partition: PartitionId) -> Option<&AtomicBool> {
        self.is_complete.get(usize::from(partition.0))
    }
}

/// When a home votes on an update, and what for.
#[derive(Debug, Clone, Copy)]
pub struct Voting {
    /// The time.
    pub now: Now,
    /// Proposers need its vote, but do not use its state, which may be incomplete; see
    /// [`View::is_other`](crate::ring::View::is_other).
    pub is_other: bool,
}

/// How long a node does not vote on updates after it has started. Proposers with a promise from
/// before the restart can no longer use it then.
#[must_use]
pub fn voting_delay(timeout: Duration) -> Duration {
    2 * timeout
}
