//! How large collections may be, and how close to their limits the values of a replica are.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use super::Replica;
use quorate_core::model::{CollectionSizes, MemoryLimit, Metric};

/// The limit of collections. Any member may become a home of any key, so the smallest member decides.
#[derive(Debug)]
pub struct CollectionLimit {
    /// The longest record that this node takes: `max_value_bytes`, if that is a size.
    pub record_bytes: usize,
    /// The least [`CollectionSizes`] of the other members.
    others_grown: AtomicUsize,
    others_taken: AtomicUsize,
    is_member: AtomicBool,
}

impl CollectionLimit {
    /// The limit of a node that knows of no other yet.
    #[must_use]
    pub fn new(record_bytes: usize) -> Self {
        Self {
            record_bytes,
            others_grown: record_bytes.into(),
            others_taken: record_bytes.into(),
            is_member: true.into(),
        }
    }

    /// Follows what the other members publish.
    pub fn follow(&self, others: &[CollectionSizes], is_member: bool) {
        let least = |of: fn(&CollectionSizes) -> usize| {
            others.iter().map(of).fold(self.record_bytes, usize::min)
        };
        self.others_grown
            .store(least(|sizes| sizes.grown), Ordering::Relaxed);
        self.others_taken
            .store(least(|sizes| sizes.taken), Ordering::Relaxed);
        self.is_member
            .store(is_member || others.is_empty(), Ordering::Relaxed);
    }

    /// What this node would allow by itself.
    #[must_use]
    pub fn own(&self, memory: &MemoryLimit) -> CollectionSizes {
        CollectionSizes {
            grown: memory.longest_value(self.record_bytes),
            taken: self.record_bytes,
        }
    }

    /// What all members allow.
    #[inline]
    #[must_use]
    pub fn of_ring(&self, memory: &MemoryLimit) -> CollectionSizes {
        let grown = self.others_grown.load(Ordering::Relaxed);
        CollectionSizes {
            grown: if self.is_member.load(Ordering::Relaxed) {
                memory.longest_value(grown)
            } else {
                grown
            },
            taken: self.others_taken.load(Ordering::Relaxed),
        }
    }
}

impl Replica {
    /// Keeps room for copies of the largest collection. Returns how much of its limit the value uses that is closest to that,
    /// in percent.
    pub fn measure_values(&self) -> u64 {
        let strings = self.memory.longest_value(self.value_bytes_max).max(1) as u64;
        let collections = self.collections.of_ring(&self.memory).grown.max(1) as u64;
        let negligible = self.memory.bytes().unwrap_or(u64::MAX) / NEGLIGIBLE_PART;
        let mut largest = self
            .store
            .largest(negligible.min(strings.min(collections) / 2));
        if largest.string_bytes > strings {
            // It has grown in parts, and so has the limit of a collection.
            let grown = std::mem::take(&mut largest.string_bytes);
            largest.collection_bytes = largest.collection_bytes.max(grown);
        }
        // Eviction makes room for the copies of a string when they are needed.
        let string_bytes = largest.string_bytes * u64::from(!self.memory.has_victims());
        self.memory
            .on_largest(largest.collection_bytes.max(string_bytes));
        (100 * largest.string_bytes / strings).max(100 * largest.collection_bytes / collections)
    }

    pub(super) fn size_metrics(&self) -> [Metric; 2] {
        let limit = self.collections.of_ring(&self.memory).grown as u64;
        let of_limit = "The size to which a collection may grow";
        let of_largest =
            "How close the largest value is to its size limit. Below 50, it may show as 0";
        [
            Metric::gauge("collection_limit_bytes", of_limit, limit),
            Metric::gauge("largest_value_percent", of_largest, self.measure_values()),
        ]
    }
}

/// What a transaction may write however small `max_value_bytes` is. Short values are written whole, and a worker must be able to
/// move an entry between two that are full.
pub(crate) const DECISION_BYTES_MIN: usize = 64 * 1024;
/// The copies of a value with this part of the memory limit need no room of their own.
const NEGLIGIBLE_PART: u64 = 256;
