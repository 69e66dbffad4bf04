//! Finds the largest values, without a look at the groups that have only small ones.

use super::Store;
use quorate_core::model::{Database, Kind};

/// The sizes of the largest values of a store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct LargestValues {
    /// The length of the longest string.
    pub string_bytes: u64,
    /// The length of the longest collection.
    pub collection_bytes: u64,
}

impl Store {
    /// The largest values of clients. Those below `bytes_min`, or below a KiB, may be missed.
    #[must_use]
    pub fn largest(&self, bytes_min: u64) -> LargestValues {
        let mut largest = LargestValues::default();
        for number in (0..self.groups()).take_while(|_| self.longest() >= bytes_min) {
            let Some(mut group) = self
                .groups
                .get_mut(&number)
                .filter(|group| group.longest >= bytes_min)
            else {
                continue;
            };
            let mut longest = 0;
            for packed in group.slab.long_records() {
                longest = packed.bytes().max(longest);
                if packed.bytes() < bytes_min
                    || Database::split(packed.key()).0 == Database::SYSTEM
                    || self.flushes.covers(packed.key(), packed.stamp())
                {
                    continue;
                }
                let held = packed.unlocked_summary();
                let most = if matches!(held.kind, Kind::String | Kind::Cached)
                    || held.kind.is_mergeable()
                {
                    &mut largest.string_bytes
                } else {
                    &mut largest.collection_bytes
                };
                *most = held.value_bytes.unwrap_or(0).max(*most);
            }
            group.longest = longest;
        }
        largest
    }
}
