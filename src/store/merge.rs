//! Mergeable values: what arrives is merged with what is held.

use super::{Applied, Arriving, Store, group_of, place_in_group, table_hash};
use quorate_core::model::{
    HashedKey, Kind, Mergeable, Millis, PartitionId, Prior, Record, RecordRef, Version,
};

/// A state that is to be merged into the record of its key.
#[derive(Debug)]
pub struct Merge {
    /// The state, or a delta.
    pub state: Mergeable,
    /// The result may have so many bytes.
    pub bytes_max: usize,
    /// A majority of the homes held it when this was the eviction floor: see `CopySource::confirmed_at`.
    pub confirmed_at: Option<Version>,
}

impl Store {
    /// Merges a state into the record of a key, in time proportional to both. If that has another type, the newer one
    /// stays. `None`: the result would be too long, and nothing was changed.
    ///
    /// A store that may have evicted the key has forgotten what was removed from it. So it takes only a state that began
    /// after its eviction floor, or one that is confirmed: otherwise it would vouch for the entries of a stale replica.
    pub fn merge(&self, key: HashedKey<'_>, merge: Merge, now: Millis) -> Option<Applied> {
        for _ in 0..ATTEMPTS_WITHOUT_LOCK {
            let Some(held) = self.large_state(key, merge.state.kind()) else {
                break;
            };
            let mut state = Mergeable::of((&held).into())?;
            state.merge(merge.state.clone());
            let record = state.to_record();
            if record.value_bytes() > merge.bytes_max {
                return None;
            }
            let mut group = self.group_mut(key.partition);
            if self
                .find_in(&group, key)
                .is_some_and(|now| now.stamp() == held.stamp())
            {
                let arriving = Arriving {
                    is_merged: true,
                    ..Arriving::new(RecordRef::from(&record))
                };
                return Some(self.apply_in(&mut group, key, arriving, now));
            }
        }
        self.merge_locked(key, merge, now)
    }

    /// A copy of the record, if merging it under the lock would hold up requests for other keys.
    fn large_state(&self, key: HashedKey<'_>, kind: Kind) -> Option<Record> {
        let group = self.groups.get(&group_of(key.partition))?;
        let held = self.find_in(&group, key)?.record();
        (held.kind == kind && held.value?.len() > LOCKED_BYTES_MAX).then(|| held.to_record())
    }

    fn merge_locked(&self, key: HashedKey<'_>, merge: Merge, now: Millis) -> Option<Applied> {
        let mut state = merge.state;
        let mut group = self.group_mut(key.partition);
        let floor = group.eviction_floor(key.partition);
        let held = self.find_in(&group, key).map(|packed| packed.record());
        let same = held.filter(|held| held.kind == state.kind());
        let is_merged = same.is_some();
        if let Some(mut held) = same.and_then(Mergeable::of) {
            held.merge(state);
            state = held;
        } else if held.is_none() && !self.is_exempt(key.bytes) {
            let is_confirmed = merge.confirmed_at == Some(floor);
            if !is_confirmed && state.is_older_than(floor.hlc) {
                // The sender counts it as stored and evicted, so the floor must cover what it removes.
                let floor = floor.max(Version {
                    hlc: state.written(),
                    ..floor
                });
                group
                    .evictions
                    .get_or_insert_default()
                    .raise_floor(place_in_group(key.partition), floor);
                let by = Prior::of(floor);
                return Some(Applied::Superseded { by });
            }
            if !is_confirmed {
                state.raise_floor(floor.hlc);
            }
        }
        let record = state.to_record();
        if record.value_bytes() > merge.bytes_max {
            return None;
        }
        if let Some(by) = self.flushes.passed_by(key.bytes, record.stamp()) {
            return Some(Applied::Superseded { by });
        }
        let arriving = Arriving {
            confirmed_at: Some(floor),
            is_merged,
            ..Arriving::new(RecordRef::from(&record))
        };
        Some(self.apply_in(&mut group, key, arriving, now))
    }

    /// Whether the store holds a key with this hash. This does not count as a use of the key.
    #[must_use]
    pub fn has_hash(&self, partition: PartitionId, hash: u64) -> bool {
        self.groups.get(&group_of(partition)).is_some_and(|group| {
            let mut slots = group.table.iter_hash(table_hash(hash));
            slots.any(|slot| self.hasher.hash(group.slab.get(slot.place()).key()) == hash)
        })
    }

    /// Whether a key is never evicted.
    #[must_use]
    pub fn is_exempt(&self, key: &[u8]) -> bool {
        self.exempt.has(key)
    }
}

/// A merge of so many bytes takes some tenths of a millisecond.
const LOCKED_BYTES_MAX: usize = 128 * 1024;
/// An attempt fails if another merge of the same key ends first.
const ATTEMPTS_WITHOUT_LOCK: usize = 3;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Limits;
    use quorate_core::model::{Epoch, HlcTime, KeyHasher};

    #[test]
    fn a_change_that_is_refused_counts_as_evicted() {
        let hasher = KeyHasher::new("test");
        let store = Store::new(
            hasher,
            Limits {
                partitions: 1,
                tombstone_age: Duration::ZERO,
            },
        );
        let key = HashedKey {
            bytes: b"cart",
            hash: hasher.hash(b"cart"),
            partition: PartitionId(0),
        };
        let floor = Version {
            hlc: HlcTime(5),
            ..Version::default()
        };
        store.merge_floor(key.partition, floor, |_, _| true, Epoch(0));
        let state = Mergeable::new(Kind::Siblings)
            .delta(HlcTime(4))
            .delta(HlcTime(9));
        let merge = Merge {
            state,
            bytes_max: 1_000,
            confirmed_at: None,
        };
        std::assert_matches!(
            store.merge(key, merge, Millis(0)),
            Some(Applied::Superseded { .. })
        );
        assert_eq!(store.eviction_floor(key.partition).hlc, HlcTime(9));
    }
}
