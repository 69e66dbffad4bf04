//! Loads the records of several keys into the processor's cache at once.
//!
//! A lookup waits for memory three times in a row: for the table's control bytes, for the slot and for the record. Here
//! each of these steps is taken for all keys before the next one, so that their waits overlap (*group prefetching*: Chen,
//! Ailamaki, Gibbons, Mowry, 2004).

use std::hint::black_box;

use smallvec::SmallVec;

use super::{Store, group_of, place_in_group, table_hash};

/// About as many loads as a processor has in flight.
pub const PREFETCH_KEYS: usize = 16;

type Step<T> = SmallVec<[T; PREFETCH_KEYS]>;

impl Store {
    /// Makes the next access to the first [`PREFETCH_KEYS`] of these keys faster. It changes nothing, and never waits for
    /// a lock.
    pub fn prefetch<K: AsRef<[u8]>>(&self, keys: impl Iterator<Item = K>) {
        let (mut hashes, mut groups) = (Step::new(), Step::new());
        hashes.extend(
            keys.take(PREFETCH_KEYS)
                .map(|key| self.hasher.hash(key.as_ref())),
        );
        if hashes.len() < 2 {
            return;
        }
        for &hash in &hashes {
            let partition = self.partition_of(hash);
            if let Some(group) = self.groups.try_get(&group_of(partition)).try_unwrap() {
                groups.push((group, table_hash(hash), place_in_group(partition)));
            }
        }
        let (mut probes, mut places, mut records) = (Step::new(), Step::new(), Step::new());
        for (group, hash, place) in &groups {
            black_box(group.digests.at_epoch(*place));
            probes.push((&group.slab, group.table.iter_hash(*hash)));
        }
        for (slab, probe) in &mut probes {
            if let Some(slot) = probe.next() {
                places.push((*slab, slot.place()));
            }
        }
        for (slab, place) in &places {
            records.push(slab.bytes_from(*place));
        }
        for record in &records {
            black_box(CACHE_LINES.map(|offset| record.get(offset).copied().unwrap_or(0)));
        }
    }
}

/// The beginning of a record. The processor loads the rest of a longer one by itself.
const CACHE_LINES: [usize; 3] = [0, 64, 128];
