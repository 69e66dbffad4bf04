//! The partitions whose records are still in a sealed image: see `cluster::image`.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use quorate_core::model::PartitionId;

/// What a restart has left of each partition.
#[derive(Debug)]
pub struct Seals {
    partitions: Box<[Restored]>,
    count: AtomicUsize,
}

#[derive(Debug, Default)]
struct Restored {
    is_sealed: AtomicBool,
    is_wanted: AtomicBool,
}

impl Seals {
    pub(super) fn new(partitions: usize) -> Self {
        Self {
            partitions: (0..partitions).map(|_| Restored::default()).collect(),
            count: AtomicUsize::new(0),
        }
    }

    /// How many partitions are sealed.
    #[must_use]
    pub fn count(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// Whether a partition is sealed. Then this node answers no read of it: a miss would be wrong.
    #[must_use]
    pub fn has(&self, partition: PartitionId) -> bool {
        self.count() > 0
            && self
                .of(partition)
                .is_some_and(|seal| seal.is_sealed.load(Ordering::Acquire))
    }

    /// Like [`Self::has`], for a request: a sealed partition is also marked to be restored ahead of others.
    pub(crate) fn holds_back(&self, partition: PartitionId) -> bool {
        self.has(partition)
            && self
                .of(partition)
                .inspect(|seal| seal.is_wanted.store(true, Ordering::Relaxed))
                .is_some()
    }

    /// Whether a request has been held back.
    #[must_use]
    pub fn is_wanted(&self, partition: PartitionId) -> bool {
        self.of(partition)
            .is_some_and(|seal| seal.is_wanted.load(Ordering::Relaxed))
    }

    /// Seals a partition, or ends that.
    pub fn set(&self, partition: PartitionId, is_sealed: bool) {
        match self
            .of(partition)
            .map(|seal| seal.is_sealed.swap(is_sealed, Ordering::AcqRel))
        {
            Some(false) if is_sealed => _ = self.count.fetch_add(1, Ordering::AcqRel),
            Some(true) if !is_sealed => _ = self.count.fetch_sub(1, Ordering::AcqRel),
            Some(_) | None => {}
        }
    }

    fn of(&self, partition: PartitionId) -> Option<&Restored> {
        self.partitions.get(usize::from(partition.0))
    }
}
