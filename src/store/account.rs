//! What the memory of a store is used for, and what another limit would change.

use super::evict::FACTORS;
use super::{EvictionReport, HitEstimate, Slot, Store};
use quorate_core::model::{MemoryLimit, MemoryUse, Millis};

impl Store {
    /// The memory that it takes, by use.
    #[must_use]
    pub fn memory_uses(&self) -> [(MemoryUse, u64); 6] {
        let mut gaps = 0;
        let mut index = 0;
        let mut evictions = 0;
        for group in &self.groups.ungated {
            gaps += group.slab.gaps();
            // A byte of control data for each place, as hashbrown has it.
            index += group.table.num_buckets() * (size_of::<Slot>() + 1);
            evictions += group
                .evictions
                .as_ref()
                .map_or_default(|evictions| evictions.bytes());
        }
        let tombstones = self.tombstone_bytes();
        let remembered = evictions as u64 + self.estimate.bytes();
        [
            (MemoryUse::Records, self.bytes().saturating_sub(tombstones)),
            (MemoryUse::Tombstones, tombstones),
            (MemoryUse::Gaps, gaps as u64),
            (MemoryUse::Index, index as u64),
            (MemoryUse::Evictions, remembered),
            (MemoryUse::Updates, self.update_bytes()),
        ]
    }

    /// The memory of promises and lineages.
    #[must_use]
    pub fn update_bytes(&self) -> u64 {
        self.groups
            .ungated
            .iter()
            .map(|group| (group.promises.bytes() + group.pins.bytes()) as u64)
            .sum()
    }

    /// What the store has evicted so far.
    #[must_use]
    pub fn evictions(&self) -> EvictionReport {
        self.evictions.report()
    }

    /// The hit ratio that it would have with other memory limits. Empty while most of the memory is free: then all of
    /// them give the same.
    #[must_use]
    pub fn hit_estimates(&self) -> Vec<HitEstimate> {
        self.estimate.report()
    }

    /// Adapts the estimate of hit ratios to what the store holds now. Call it some times per second.
    pub fn follow_hits(&self, limit: &MemoryLimit, now: Millis) {
        let bytes = self.bytes();
        let used = limit.used(bytes);
        let most = limit.bytes().filter(|most| {
            // Not the same fraction, or it would begin again and again.
            let part = if self.estimate.is_running() { 4 } else { 2 };
            used > most / part
        });
        let held = most.map(|most| {
            // What is not records does not change with the limit.
            let others = used - bytes;
            let room = |factor: f64| MemoryLimit::fill_of(most, factor).saturating_sub(others);
            (self.keys(), FACTORS.map(room))
        });
        self.estimate.resize(held, now);
    }
}
