//! What anti-entropy needs of the store: digests, the states of all keys, freeing expired records and
//! old tombstones, and a search for damage.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::digests::{DigestShare, Digests, GROUP};
use super::{Due, Group, Held, Packed, Slot, Store, group_of, place_in_group, table_hash};
use quorate_core::model::{Digest, Epoch, HashedKey, Kind, Millis, PartitionId, RecordRef, Stamp};

/// The state of each key: the hash of the key, and a hash of its record.
pub type States = Vec<(u64, u64)>;

/// The result of [`Store::roll`] for a group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Rolled {
    /// Expired records that were freed.
    pub freed: u64,
}

/// The result of a search for damage.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scrubbed {
    /// Altered records, which were removed.
    pub damaged: u64,
    /// Partitions that have lost a record, or whose digest was wrong.
    pub partitions: Vec<PartitionId>,
}

impl Store {
    /// The number of groups of neighbouring partitions.
    #[must_use]
    pub fn groups(&self) -> u16 {
        let groups = self.limits.partitions.div_ceil(u32::from(GROUP));
        u16::try_from(groups).expect("a group has 16 partitions, whose numbers have 16 bits")
    }

    /// The group of a partition.
    #[must_use]
    pub const fn group(partition: PartitionId) -> u16 {
        group_of(partition)
    }

    /// The partitions of a group.
    pub fn partitions_of(group: u16) -> impl Iterator<Item = PartitionId> {
        let first = group * GROUP;
        (first..=first + (GROUP - 1)).map(PartitionId)
    }

    /// Until this time, all values leave tombstones when they expire.
    pub fn leave_tombstones_until(&self, until: Millis) {
        self.tombstones_until.store(until.0, Ordering::Relaxed);
    }

    fn leaves_tombstone(&self, record: RecordRef<'_>, epoch: Epoch) -> bool {
        record.covers
            || (record.kind != Kind::Tag
                && epoch.end().0 < self.tombstones_until.load(Ordering::Relaxed))
    }

    /// Advances a group's digests to an epoch that has ended, and frees the records that have expired
    /// a moment before `now`.
    pub fn roll(&self, number: u16, epoch: Epoch, now: Millis) -> Rolled {
        self.epoch.store(epoch.0, Ordering::Relaxed);
        let mut rolled = Rolled::default();
        let Some(mut group) = self.groups.get_mut(&number) else {
            return rolled;
        };
        let group = &mut *group;
        let before = group.digests.epoch();
        if epoch < before {
            // The clock was set back.
            self.recount(group, epoch);
            return rolled;
        }
        group.digests.advance(epoch);
        group.promises.expire(now);
        group.pins.shrink();
        // Freeing is not urgent: groups take turns, so that not all are scanned at once.
        let is_turn = (epoch.0 + u64::from(number)).is_multiple_of(FREE_EPOCHS);
        let expired_by = Millis(now.0.saturating_sub(EXPIRED_KEPT_MS));
        let has_to_free = is_turn && group.due.free.is_some_and(|due| due <= expired_by);
        let has_to_leave_out = group.due.leave_out.is_some_and(|due| due <= epoch.end());
        if !has_to_free && !has_to_leave_out {
            return rolled;
        }
        let epoch = group.digests.epoch();
        group.due = Due::default();
        group.table.retain(|slot| {
            let packed = group.slab.get(slot.place());
            let record = packed.record();
            let is_lasting = record.expiry.at.is_none() && record.value.is_some();
            if is_lasting || packed.is_unreadable() {
                return true;
            }
            let hash = self.hasher.hash(packed.key());
            let at = place_in_group(self.partition_of(hash));
            let share = self.share(hash, record);
            group.digests.leave_out(at, share, before);
            if record.hides_from().is_some() {
                group.has_aged |= !share.is_counted(epoch);
                group.due.note(share, record, epoch);
                return true;
            }
            let covers = self.leaves_tombstone(record, epoch);
            if covers && record.is_expired(epoch.end()) {
                // This depends on the digest epoch and not on the clock, so that all replicas do it in
                // the same epoch.
                group.expired += u64::from(self.counts_as_expired(packed, epoch.end()));
                let held = Held::of(packed);
                let tombstone = record.ended().to_record();
                let tombstone = RecordRef::from(&tombstone);
                let share_after = self.share(hash, tombstone);
                self.count(&mut group.total, held, Held::new(packed.key(), tombstone));
                slot.set_changed(group.slab.replace(slot.place(), tombstone));
                group.digests.change(at, Some(share), share_after);
                group.has_aged |= !share_after.is_counted(epoch);
                group.due.note(share_after, tombstone, epoch);
                rolled.freed += 1;
                return true;
            }
            if !covers && record.is_expired(expired_by) && !share.is_counted(epoch) {
                group.expired += u64::from(self.counts_as_expired(packed, now));
                self.count(&mut group.total, Held::of(packed), Held::default());
                group.promises.forget(record.stamp().newest());
                if let Some(evictions) = &mut group.evictions {
                    evictions.on_freed(at, record.stamp().newest());
                }
                group.slab.remove(slot.place());
                rolled.freed += 1;
                return false;
            }
            group.due.note(share, record, epoch);
            true
        });
        self.tidy(group);
        rolled
    }

    /// The digest of one partition, at the digest epoch of its group.
    #[must_use]
    pub fn digest(&self, partition: PartitionId) -> Digest {
        let at = place_in_group(partition);
        let group = self.groups.get(&group_of(partition));
        group.map_or_default(|group| group.digests.at_epoch(at))
    }

    /// The digest of everything that a partition holds now.
    #[must_use]
    pub fn present(&self, partition: PartitionId) -> Digest {
        let at = place_in_group(partition);
        let group = self.groups.get(&group_of(partition));
        group.map_or_default(|group| group.digests.present(at))
    }

    /// The newest digest epoch.
    #[must_use]
    pub fn digest_epoch(&self) -> Epoch {
        Epoch(self.epoch.load(Ordering::Relaxed))
    }

    /// The state of each key of a partition: the hash of the key, and a hash of its record. Records
    /// that the digest of this epoch leaves out, because they expire soon, are left out.
    #[must_use]
    pub fn states(&self, partition: PartitionId, epoch: Epoch) -> States {
        let mut of_group = self.group_states(group_of(partition), epoch);
        of_group.remove(&partition).unwrap_or_default()
    }

    /// The key states, as `states` returns them, of all non-empty partitions of a group. Takes a single pass through the
    /// group, just as one partition does.
    #[must_use]
    pub fn group_states(&self, group: u16, epoch: Epoch) -> BTreeMap<PartitionId, States> {
        let mut states: BTreeMap<PartitionId, States> = BTreeMap::new();
        let Some(group) = self.groups.get(&group) else {
            return states;
        };
        for packed in group.slab.iter() {
            let hash = self.hasher.hash(packed.key());
            let record = packed.record();
            let share = self.share(hash, record);
            // Other replicas may still need tombstones that are old enough to be purged.
            if record.hides_from().is_some() || share.is_counted(epoch) {
                let of_partition = states.entry(self.partition_of(hash)).or_default();
                of_partition.push((hash, share.digest.0));
            }
        }
        states
    }

    /// Shows the records whose key has this hash: usually one. If `has_stubs`, they may be [stubs](RecordRef::is_stub).
    pub fn find(
        &self,
        partition: PartitionId,
        hash: u64,
        has_stubs: bool,
        mut show: impl FnMut(&[u8], RecordRef<'_>),
    ) {
        let Some(group) = self.groups.get(&group_of(partition)) else {
            return;
        };
        for slot in group.table.iter_hash(table_hash(hash)) {
            let packed = group.slab.get(slot.place());
            if self.hasher.hash(packed.key()) == hash {
                packed.show_or_stub(has_stubs, |record| show(packed.key(), record));
            }
        }
    }

    /// Passes the keys that have this hash to `show`, without their records: usually one.
    pub fn find_keys(&self, partition: PartitionId, hash: u64, show: impl FnMut(&[u8])) {
        let Some(group) = self.groups.get(&group_of(partition)) else {
            return;
        };
        let slots = group.table.iter_hash(table_hash(hash));
        let keys = slots.map(|slot| group.slab.get(slot.place()).key());
        keys.filter(|key| self.hasher.hash(key) == hash)
            .for_each(show);
    }

    /// The hashes of the keys in these partitions of one group that are never evicted, or whose tombstones are old enough
    /// to be purged. It goes through all records of the group under its lock.
    #[must_use]
    pub fn lasting(&self, partitions: &[PartitionId]) -> Vec<u64> {
        let group = partitions.first().map(|first| group_of(*first));
        let Some(group) = group.and_then(|group| self.groups.get(&group)) else {
            return Vec::new();
        };
        let hash_if_lasting = |packed: Packed<'_>| {
            let record = packed.record();
            let is_tombstone = record.hides_from().is_some();
            if !is_tombstone && !self.exempt.has(packed.key()) {
                return None;
            }
            let hash = self.hasher.hash(packed.key());
            // Digests leave out old tombstones, and values that expire too soon to be worth a repair.
            let is_counted = self.share(hash, record).is_counted(group.digests.epoch());
            let is_lasting = match is_tombstone {
                true => !is_counted || self.exempt.has(packed.key()),
                false => is_counted,
            };
            (is_lasting && partitions.contains(&self.partition_of(hash))).then_some(hash)
        };
        group.slab.iter().filter_map(hash_if_lasting).collect()
    }

    /// Purges the tombstone of a key if it has this stamp and is old enough. Returns whether it did.
    pub fn purge_key(&self, key: HashedKey<'_>, stamp: Stamp) -> bool {
        let Some(mut group) = self.groups.get_mut(&group_of(key.partition)) else {
            return false;
        };
        let group = &mut *group;
        let is_key = |slot: &Slot| group.slab.get(slot.place()).key() == key.bytes;
        let Ok(entry) = group.table.find_entry(table_hash(key.hash), is_key) else {
            return false;
        };
        let place = entry.get().place();
        let packed = group.slab.get(place);
        let record = packed.record();
        let is_counted = self
            .share(key.hash, record)
            .is_counted(group.digests.epoch());
        if record.stamp() != stamp || record.hides_from().is_none() || is_counted {
            return false;
        }
        self.count(&mut group.total, Held::of(packed), Held::default());
        group.promises.forget(stamp.newest());
        group.slab.remove(place);
        entry.remove();
        self.tidy(group);
        true
    }

    /// Removes everything in these partitions of one group. Returns the number of records. If there may be any, it goes through
    /// all records of the group under its lock, which takes a millisecond for each ten thousand.
    pub fn clear(&self, partitions: &[PartitionId]) -> u64 {
        let Some(group) = partitions.first().map(|first| group_of(*first)) else {
            return 0;
        };
        let group = self.groups.get_mut(&group);
        self.unsaved.on_cleared(partitions);
        let Some(mut group) = group else {
            return 0;
        };
        let group = &mut *group;
        let may_hold = |partition: &PartitionId| group.digests.may_hold(place_in_group(*partition));
        if !partitions.iter().any(may_hold) {
            // As usual when this node becomes their home. Requests wait for the new ring meanwhile.
            return 0;
        }
        let before = group.table.len();
        group.table.retain(|slot| {
            let packed = group.slab.get(slot.place());
            if packed.is_unreadable() {
                return true;
            }
            let hash = self.hasher.hash(packed.key());
            let is_other = !partitions.contains(&self.partition_of(hash));
            if !is_other {
                self.count(&mut group.total, Held::of(packed), Held::default());
                group.promises.forget(packed.stamp().newest());
                group.promises.lineages.on_lost(hash);
                group.slab.remove(slot.place());
            }
            is_other
        });
        let cleared = before - group.table.len();
        for &partition in partitions {
            group.digests.clear(place_in_group(partition));
        }
        self.tidy(group);
        cleared as u64
    }

    /// Whether a partition, or one of its neighbours, may hold tombstones that can be purged.
    #[must_use]
    pub fn has_aged(&self, partition: PartitionId) -> bool {
        let group = self.groups.get(&group_of(partition));
        group.is_some_and(|group| group.has_aged)
    }

    /// Purges the tombstones of these partitions of one group that are old enough at its digest epoch.
    /// Returns how many there were.
    pub fn purge(&self, partitions: &[PartitionId]) -> u64 {
        let Some(group) = partitions.first().map(|first| group_of(*first)) else {
            return 0;
        };
        let Some(mut group) = self.groups.get_mut(&group) else {
            return 0;
        };
        let group = &mut *group;
        let epoch = group.digests.epoch();
        let mut purged = 0;
        group.has_aged = false;
        group.table.retain(|slot| {
            let packed = group.slab.get(slot.place());
            let record = packed.record();
            let is_old = || {
                let hash = self.hasher.hash(packed.key());
                let is_aged = !self.share(hash, record).is_counted(epoch);
                (is_aged, partitions.contains(&self.partition_of(hash)))
            };
            if record.hides_from().is_none() || packed.is_unreadable() {
                return true;
            }
            let (is_aged, is_of_these) = is_old();
            if is_aged && is_of_these {
                self.count(&mut group.total, Held::of(packed), Held::default());
                group.promises.forget(record.stamp().newest());
                group.slab.remove(slot.place());
                purged += 1;
                return false;
            }
            group.has_aged |= is_aged;
            true
        });
        self.tidy(group);
        purged
    }

    /// Searches a group for damage like [`Store::scrub`], but locks it for a short time only, unless damage is found: values
    /// are read a few at a time.
    pub fn scrub_in_parts(&self, number: u16) -> Scrubbed {
        let check = |part| {
            let group = self.groups.get(&number)?;
            group.slab.is_part_intact(part)
        };
        match (0..).map_while(check).all(|is_intact| is_intact) {
            true => self.scrub_all(number, false),
            false => self.scrub(number),
        }
    }

    /// Checks every record of a group for damage, removes damaged ones, and recomputes the digests. It reads the whole group
    /// under its lock.
    pub(crate) fn scrub(&self, number: u16) -> Scrubbed {
        self.scrub_all(number, true)
    }

    /// `has_to_read`: the values have not been read yet.
    fn scrub_all(&self, number: u16, has_to_read: bool) -> Scrubbed {
        let mut scrubbed = Scrubbed::default();
        let Some(mut group) = self.groups.get_mut(&number) else {
            return scrubbed;
        };
        let group = &mut *group;
        let before: [Digest; GROUP as usize] =
            std::array::from_fn(|place| group.digests.present(place));
        let mut present = [Digest::default(); GROUP as usize];
        let epoch = group.digests.epoch();
        group.table.retain(|slot| {
            let packed = group.slab.get(slot.place());
            // The table never points to a dead record: the flag is damaged.
            if packed.is_dead() || (has_to_read && !packed.is_intact()) {
                // The version in a damaged record cannot be trusted. But a replica that lost something
                // is not a voter until it has synced, and then forgets all promises.
                group.slab.remove(slot.place());
                scrubbed.damaged += 1;
                return false;
            }
            let (at, share) = self.share_of(packed.key(), packed.record());
            if share.is_counted(epoch) {
                present[at] = present[at].plus(share.digest);
            }
            true
        });
        if scrubbed.damaged > 0 || (has_to_read && !group.slab.is_whole()) {
            group.promises.lineages.on_any_lost();

            group.slab.rescue(&mut group.table);
            let slots = group.table.iter();
            let held = slots.map(|slot| Held::of(group.slab.get(slot.place())));
            let after = held.fold(Held::default(), Held::plus);
            let before = group.total;
            self.count(&mut group.total, before, after);
        }
        if present != before {
            self.recount(group, epoch);
            let first = number * GROUP;
            let places = (first..).zip(present.iter().zip(&before));
            let wrong = places.filter(|(_, (present, before))| present != before);
            scrubbed.partitions = wrong.map(|(number, _)| PartitionId(number)).collect();
        }
        self.tidy(group);
        scrubbed
    }

    /// Alters the bytes of a record directly, as a memory fault would: flags, lengths, checksum, stamp,
    /// key and value, in this order. For tests. Returns whether the record exists.
    #[cfg(any(debug_assertions, feature = "testing"))]
    pub fn alter(&self, key: HashedKey<'_>, alter: impl FnOnce(&mut [u8])) -> bool {
        let Some(mut group) = self.groups.get_mut(&group_of(key.partition)) else {
            return false;
        };
        let Group { table, slab, .. } = &mut *group;
        let is_key = |slot: &Slot| slab.get(slot.place()).key() == key.bytes;
        let slot = table.find(table_hash(key.hash), is_key);
        slot.is_some_and(|slot| {
            alter(slab.bytes_mut(slot.place()));
            true
        })
    }

    /// Recomputes the digests for this epoch.
    pub(super) fn recount(&self, group: &mut Group, epoch: Epoch) {
        group.digests = Digests::new(epoch);
        for packed in group.slab.iter() {
            let record = packed.record();
            let (at, share) = self.share_of(packed.key(), record);
            group.digests.change(at, None, share);
            group.due.note(share, record, epoch);
        }
    }

    fn share_of(&self, key: &[u8], record: RecordRef<'_>) -> (usize, DigestShare) {
        let hash = self.hasher.hash(key);
        let at = place_in_group(self.partition_of(hash));
        (at, self.share(hash, record))
    }

    /// Returns memory to the allocator after removals.
    pub(super) fn tidy(&self, group: &mut Group) {
        let Group { table, slab, .. } = group;
        if table.capacity() > 64 && table.len() < table.capacity() / 4 {
            self.rebuild(table, slab);
        }
        self.compact(table, slab);
    }
}

/// Expired records are freed after at most this many epochs, twelve seconds. They are never returned.
const FREE_EPOCHS: u64 = 3;
/// How long an expired record is kept before the `FREE_EPOCHS` begin to count: keyspace notifications are sent only for
/// records that are still there.
pub(super) const EXPIRED_KEPT_MS: u64 = 1_500;
