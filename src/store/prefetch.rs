//! Loads the records of several keys into the processor's cache at once.
//!
//! A lookup waits for memory three times in a row: for the table's control bytes, for the slot and for the record. Here
//! each of these steps is taken for all keys before the next one, so that their waits overlap (*group prefetching*: Chen,
//! Ailamaki, Gibbons, Mowry, 2004). For a key that is not held, the places that a write of it would change are loaded.

use smallvec::SmallVec;

use super::slab::RECORD_BYTES_USUAL;
use super::{Group, Store, group_of, place_in_group, table_hash};
use quorate_core::model::cache_line::{PREFETCH_KEYS, fetch};

/// So few records stay in the processor's cache.
const CACHED_BYTES: u64 = 2 << 20;

/// The result of [`Store::prefetch`].
pub type PrefetchedHashes = Step<u64>;

type Step<T> = SmallVec<T, PREFETCH_KEYS>;

impl Store {
    /// Makes the next access to the first [`PREFETCH_KEYS`] of these keys faster. It changes nothing, and never waits for
    /// a lock. Returns the hashes of as many keys as it has looked at.
    pub fn prefetch<K: AsRef<[u8]>>(&self, keys: impl Iterator<Item = K>) -> PrefetchedHashes {
        let mut hashes = Step::new();
        if self.bytes() >= CACHED_BYTES {
            let keys = keys.take(PREFETCH_KEYS);
            hashes.extend(keys.map(|key| self.hasher.hash(key.as_ref())));
        }
        if hashes.len() > 1 {
            self.prefetch_hashed(&hashes);
        }
        hashes
    }

    /// Prefetches the records and lineages of keys whose updates this node votes on next.
    pub fn prefetch_for_votes<K: AsRef<[u8]>>(&self, keys: impl Iterator<Item = K>) {
        for hash in self.prefetch(keys) {
            let group = self
                .groups
                .ungated
                .try_get(&group_of(self.partition_of(hash)));
            if let Some(group) = group.try_unwrap() {
                group.promises.lineages.fetch(hash);
            }
        }
    }

    /// Prefetches records like `prefetch`, given the hashes of their keys.
    pub fn prefetch_by_hash(&self, hashes: impl Iterator<Item = u64>) {
        let hashes = Step::from_iter(hashes.take(PREFETCH_KEYS));
        if hashes.len() > 1 && self.bytes() >= CACHED_BYTES {
            self.prefetch_hashed(&hashes);
        }
    }

    fn prefetch_hashed(&self, hashes: &[u64]) {
        let mut groups = Step::new();
        for &hash in hashes {
            let partition = self.partition_of(hash);
            if let Some(group) = self
                .groups
                .ungated
                .try_get(&group_of(partition))
                .try_unwrap()
            {
                groups.push((group, hash, place_in_group(partition)));
            }
        }
        let mut probes = Step::new();
        let mut slots = Step::new();
        for (group, hash, place) in &groups {
            group.digests.fetch(*place);
            probes.push(group.table.iter_hash(table_hash(*hash)));
        }
        for ((group, _, place), probe) in groups.iter().zip(&mut probes) {
            let slot = probe.next();
            match slot {
                Some(slot) => fetch(slot),
                None => group.fetch_for_insert(*place),
            }
            slots.push(slot);
        }
        for ((group, hash, _), slot) in groups.iter().zip(slots) {
            match slot {
                Some(slot) => group.slab.fetch(slot.place(), RECORD_BYTES_USUAL),
                None => group.fetch_places_for(*hash),
            }
        }
    }
}

impl Group {
    /// Loads what leads to the places that a new record changes.
    fn fetch_for_insert(&self, place: usize) {
        self.slab.fetch_open();
        if let Some(evictions) = &self.evictions {
            evictions.fetch(place);
        }
    }

    /// Loads these places.
    fn fetch_places_for(&self, key_hash: u64) {
        self.slab.fetch_end(RECORD_BYTES_USUAL);
        // The new slot is near the first bucket that is probed. An empty bucket has no address.
        let first = table_hash(key_hash) as usize;
        let mask = self.table.num_buckets() - 1;
        (0..2)
            .find_map(|next| self.table.get_bucket(first.wrapping_add(next) & mask))
            .map(fetch);
        if let Some(evictions) = &self.evictions {
            evictions.fetch_ghost(key_hash);
        }
    }
}
