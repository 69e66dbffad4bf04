//! Evictions that another home has decided.

use std::sync::atomic::Ordering;

use super::super::slab::{SlabPlace, Slot};
use super::super::{Group, Store, place_in_group, table_hash};
use super::victims::{WINDOW, promote};
use super::{KEY_SHIFT, Leaving, raise_floors};
use quorate_core::model::{Epoch, PartitionId, Version};

/// An eviction that another home of the same partitions has decided.
#[derive(Debug, Clone, Copy)]
pub struct Eviction<'a> {
    /// The group of the partitions.
    pub group: u16,
    /// When the eviction was decided: from this digest epoch on, digests leave the records out.
    pub epoch: Epoch,
    /// Newer records of the same keys stay.
    pub up_to: Version,
    /// The keys: see [`EvictedRecords::keys`](super::EvictedRecords::keys).
    pub keys: &'a [u32],
    /// `Some`: the keys are those that stay, and all others are dropped.
    pub all_but: Option<EvictionCheck>,
}

/// Which records an [`Eviction`] drops that lists only those that stay.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct EvictionCheck {
    /// Only records of these partitions: a bit for each of the group.
    pub partitions: u16,
    /// How many records are dropped. If the first so many that are found here are others, nothing is dropped.
    pub count: u32,
    /// The sum of their keys.
    pub sum: u64,
}

impl EvictionCheck {
    /// Adds a record that is dropped.
    pub fn add(&mut self, partition: PartitionId, key: u32) {
        self.partitions |= 1 << place_in_group(partition);
        self.count += 1;
        self.sum = self.sum.wrapping_add(u64::from(key));
    }

    /// Whether records of this partition are dropped.
    #[must_use]
    pub fn covers(&self, partition: PartitionId) -> bool {
        self.partitions >> place_in_group(partition) & 1 == 1
    }
}

impl Store {
    /// Drops the records that another home has evicted. Returns how many there were. `None`: the records here differ from
    /// those of the other home, so that it must list the keys.
    ///
    /// `is_turn`: that home has made room for itself. Then keys that are never evicted here stay.
    pub fn follow_eviction(&self, eviction: &Eviction<'_>, is_turn: bool) -> Option<u64> {
        let mut group = self.groups.get_mut(&eviction.group)?;
        let group = &mut *group;
        let is_large = eviction.all_but.is_some() && group.table.num_buckets() > FOLLOWED_MAX;
        if is_large || eviction.keys.len() > FOLLOWED_MAX {
            // No home sends this: it would hold the lock for too long.
            return None;
        }
        let leaving = match eviction.all_but {
            Some(check) => self.all_but(group, eviction, check)?,
            None => self.listed(group, eviction, is_turn),
        };
        // Otherwise the records that are missing here have not been copied yet.
        let may_be_late = is_turn && !self.is_copying();
        if may_be_late
            && eviction.all_but.is_some()
            && leaving.is_empty()
            && !has_evicted(group, eviction.up_to)
        {
            // None of the records has arrived yet.
            return None;
        }
        if may_be_late && eviction.all_but.is_none() {
            expect_late_writes(group, eviction, &leaving);
        }
        if is_turn && let Some(first) = leaving.first() {
            promote(group, first.bucket);
            let evictions = group.evictions.get_or_insert_default();
            evictions.ghosts.resize(group.table.len());
        }
        let evicted = self.remove(group, &leaving, eviction.epoch);
        if may_be_late {
            raise_floors(group, &evicted, eviction.up_to);
        }
        let count = evicted.keys.len() as u64;
        self.evictions.followed.fetch_add(count, Ordering::Relaxed);
        Some(count)
    }

    /// The records that are not newer, except for some keys.
    fn all_but(
        &self,
        group: &Group,
        eviction: &Eviction<'_>,
        check: EvictionCheck,
    ) -> Option<Vec<Leaving>> {
        let mut stay = eviction.keys.to_vec();
        stay.sort_unstable();
        let mut found = EvictionCheck::default();
        let mut places = Vec::new();
        self.exempt.with(|is_exempt| {
            for (place, packed) in group.slab.not_newer(eviction.up_to) {
                let hash = self.hasher.hash(packed.key());
                let partition = self.partition_of(hash);
                let key = Self::key_in_group(hash);
                if check.covers(partition)
                    && stay.binary_search(&key).is_err()
                    && !is_exempt(packed.key())
                {
                    found.add(partition, key);
                    places.push((hash, place));
                }
                if found.count == check.count {
                    break;
                }
            }
        });
        // None is left if this store has evicted the same records meanwhile. A list would not find any either.
        if found.count > 0 && (found.count != check.count || found.sum != check.sum) {
            return None;
        }
        Some(leaving_at(group, places))
    }

    /// The records with these keys that are not newer.
    fn listed(&self, group: &Group, eviction: &Eviction<'_>, spares: bool) -> Vec<Leaving> {
        let buckets_of = |key: u32| {
            let hash = table_hash(u64::from(key) << KEY_SHIFT);
            let buckets = group.table.iter_hash_buckets(hash);
            buckets.filter_map(move |bucket| Some((key, bucket, group.table.get_bucket(bucket)?)))
        };
        let candidates: Vec<_> = eviction.keys.iter().copied().flat_map(buckets_of).collect();
        let mut leaving = Vec::new();
        self.exempt.with(|is_exempt| {
            let records = group.slab.get_all(&candidates, |(_, _, slot)| slot.place());
            for (&(key, bucket, _), packed) in records {
                let hash = self.hasher.hash(packed.key());
                if !packed.is_unreadable()
                    && Self::key_in_group(hash) == key
                    && packed.stamp().newest() <= eviction.up_to
                    // Its hash may be the same as that of the evicted key.
                    && !(spares && is_exempt(packed.key()))
                {
                    leaving.push(Leaving::new(bucket, hash));
                }
            }
        });
        leaving
    }
}

/// Whether a record as new as this was evicted from a group.
fn has_evicted(group: &Group, version: Version) -> bool {
    let floors = group.evictions.iter().flat_map(|past| past.floors);
    floors.max() >= Some(version)
}

/// Notes the listed keys that were not found.
fn expect_late_writes(group: &mut Group, eviction: &Eviction<'_>, leaving: &[Leaving]) {
    // Both are in the order of the list.
    let found = leaving.iter().map(|one| Store::key_in_group(one.hash));
    let mut found = found.peekable();
    let is_missing = |key: &u32| std::iter::from_fn(|| found.next_if_eq(key)).count() == 0;
    let missing = eviction.keys.iter().copied().filter(is_missing);
    let evictions = group.evictions.get_or_insert_default();
    evictions.overtaken.add(eviction.up_to, missing);
}

/// The records at these places, each with the hash of its key.
fn leaving_at(group: &Group, places: Vec<(u64, SlabPlace)>) -> Vec<Leaving> {
    let leaving = places.into_iter().filter_map(|(hash, place)| {
        let is_it = |slot: &Slot| slot.place() == place;
        let bucket = group.table.find_bucket_index(table_hash(hash), is_it)?;
        Some(Leaving::new(bucket, hash))
    });
    leaving.collect()
}

/// Keys or buckets that are looked at for one eviction of another home. Its table may be half as large as this one.
pub(super) const FOLLOWED_MAX: usize = 2 * WINDOW;
