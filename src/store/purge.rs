//! Tombstones that are purged early, and the *purge floor* that takes their place.
//!
//! A record up to the floor is refused if its key is not held: it may be what a purged tombstone had deleted. Unlike an
//! eviction floor, it casts no doubt on what other homes hold. So it is not reported to reads, and a fetch from another home
//! passes it. `cluster::workers::purger` has the protocol and the argument.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::compare::EXPIRED_KEPT_MS;
use super::digests::GROUP;
use super::{
    Applied, Arriving, Held, Packed, ReadyRecord, Slot, Store, group_of, place_in_group, table_hash,
};
use quorate_core::model::{
    Epoch, HashedKey, HlcTime, Millis, NodeTag, PartitionId, RecordRef, Version, lock,
};

/// Names a tombstone, or an expired value that is about to become one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TombstoneId {
    /// The hash of its key.
    pub key_hash: u64,
    /// A hash of its stamp.
    pub state: u64,
}

/// What a home holds of the key of a tombstone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PurgeVote {
    /// Perhaps an older record: the tombstone must stay.
    Needed = 0,
    /// The tombstone, or a newer record.
    Held = 1,
    /// Nothing.
    Absent = 2,
}

/// Where a record comes from, as far as the purge floor is concerned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// An unknown source: the record may have been in transit for any length of time.
    Unknown,
    /// Another home, while this one is syncing and so prevents all purges.
    Sync,
    /// Another home, which was asked after [`Store::set_fetching`].
    Fetch,
}

/// What a group remembers of its purges.
#[derive(Debug, Default)]
pub(super) struct Purges {
    floors: [HlcTime; GROUP as usize],
    /// The hashes of the keys that are being fetched, unless a purge has named them since.
    fetching: BTreeSet<u64>,
}

impl Purges {
    /// The purge floor of a partition. It is never a plain version, so a read does not mistake it for a write that has
    /// overtaken its repair.
    pub(super) fn floor(&self, partition: PartitionId) -> Version {
        match self.floors[place_in_group(partition)] {
            HlcTime(0) => Version::default(),
            hlc => Version {
                hlc,
                node: NodeTag(u64::MAX),
            },
        }
    }

    /// Whether a record of a key that is not held must be refused. Mergeable values leave no tombstones.
    pub(super) fn keeps_out(&self, key: HashedKey<'_>, arriving: &Arriving<'_>) -> bool {
        arriving.record.version <= self.floor(key.partition)
            && !arriving.record.kind.is_mergeable()
            && match arriving.origin {
                Origin::Unknown => true,
                Origin::Sync => false,
                Origin::Fetch => !self.fetching.contains(&key.hash),
            }
    }

    /// Versions later than this come from a wrong clock.
    pub(super) fn forget_after(&mut self, last: Version) {
        self.floors = self.floors.map(|floor| floor.min(last.hlc));
    }

    fn raise(&mut self, partition: PartitionId, key_hash: u64, up_to: HlcTime) {
        let floor = &mut self.floors[place_in_group(partition)];
        *floor = up_to.max(*floor);
        self.fetching.remove(&key_hash);
    }
}

/// The bytes that were purged lately. They count half after each second.
#[derive(Debug, Default)]
pub(super) struct Churn {
    bytes: u64,
    second: u64,
}

impl Churn {
    fn at(&mut self, now: Millis) -> &mut u64 {
        let second = now.0 / 1_000;
        self.bytes >>= second.abs_diff(self.second).min(63);
        self.second = second;
        &mut self.bytes
    }
}

impl Store {
    /// Whether the purges of the last seconds have freed a quarter as much as all records take. Then the next will free much too.
    #[must_use]
    pub fn is_churning(&self, now: Millis) -> bool {
        *lock(&self.churn).at(now) > self.bytes() / 4
    }

    /// Adds the tombstones of a group up to a time. Returns how many records it has read: none, or the whole group.
    pub fn list_tombstones(
        &self,
        number: u16,
        up_to: HlcTime,
        now: Millis,
        found: &mut Vec<TombstoneId>,
    ) -> usize {
        let Some(group) = self.groups.get(&number) else {
            return 0;
        };
        let expired_by = Millis(now.0.saturating_sub(EXPIRED_KEPT_MS)).min(up_to.millis());
        if group.total.tombstones == 0 && group.due.free.is_none_or(|due| due > expired_by) {
            return 0;
        }
        let dead = group.slab.iter().filter(|packed| {
            is_dead(*packed, up_to, expired_by) && (!packed.is_value() || packed.record().covers)
        });
        found.extend(dead.map(|packed| self.id_of(packed)));
        group.table.len()
    }

    /// Reports what is held of a key. Unless the tombstone is needed, nothing up to that time can take its place afterwards.
    pub fn vote_on_purge(&self, tombstone: TombstoneId, up_to: HlcTime) -> PurgeVote {
        let partition = self.partition_of(tombstone.key_hash);
        let mut group = self.group_mut(partition);
        let mut vote = PurgeVote::Absent;
        for slot in group.table.iter_hash(table_hash(tombstone.key_hash)) {
            let packed = group.slab.get(slot.place());
            let held = self.id_of(packed);
            if held.key_hash != tombstone.key_hash {
                continue;
            }
            if held != tombstone && packed.stamp().value.hlc <= up_to {
                return PurgeVote::Needed;
            }
            vote = PurgeVote::Held;
        }
        let purges = group.purges.get_or_insert_default();
        purges.raise(partition, tombstone.key_hash, up_to);
        vote
    }

    /// Removes tombstones that no home needs, from this digest epoch on. It never removes a live value.
    pub fn purge_tombstones(
        &self,
        tombstones: &[TombstoneId],
        up_to: HlcTime,
        epoch: Epoch,
        now: Millis,
    ) {
        let partition_of = |tombstone: &TombstoneId| self.partition_of(tombstone.key_hash);
        for of_group in
            tombstones.chunk_by(|a, b| group_of(partition_of(a)) == group_of(partition_of(b)))
        {
            let mut group = self.group_mut(partition_of(&of_group[0]));
            let group = &mut *group;
            let mut gone = Held::default();
            for tombstone in of_group {
                let hash = tombstone.key_hash;
                let partition = partition_of(tombstone);
                let is_it = |slot: &Slot| {
                    let packed = group.slab.get(slot.place());
                    is_dead(packed, up_to, up_to.millis()) && self.id_of(packed) == *tombstone
                };
                let Ok(entry) = group.table.find_entry(table_hash(hash), is_it) else {
                    continue;
                };
                let place = entry.remove().0.place();
                let packed = group.slab.get(place);
                let share = self.share(hash, packed.record());
                group
                    .digests
                    .remove(place_in_group(partition), share, epoch);
                group
                    .purges
                    .get_or_insert_default()
                    .raise(partition, hash, up_to);
                gone = gone.plus(Held::of(packed));
                group.expired += u64::from(self.counts_as_expired(packed, up_to.millis()));
                group.slab.remove(place);
            }
            self.purged
                .fetch_add(gone.values + gone.tombstones, Ordering::Relaxed);
            self.count(&mut group.total, gone, Held::default());
            *lock(&self.churn).at(now) += gone.bytes;
            self.tidy(group);
        }
    }

    /// How many tombstones [`Store::purge_tombstones`] has removed since the last call.
    pub fn take_purged(&self) -> u64 {
        self.purged.swap(0, Ordering::Relaxed)
    }

    /// Drops the lineages of a group that are older than `age`, if its updates take more than so many bytes.
    pub fn trim_lineages(&self, number: u16, bytes_max: u64, age: Duration, now: Millis) {
        if let Some(mut group) = self.groups.get_mut(&number)
            && group.promises.bytes() as u64 > bytes_max
        {
            let early = super::acceptor::LINEAGE_TIME.saturating_sub(age);
            group.promises.lineages.expire(now.saturating_add(early));
        }
    }

    /// Sets whether a key is being fetched from another home. There must be only one fetch of a key at a time.
    pub fn set_fetching(&self, key: HashedKey<'_>, is_fetching: bool) {
        if let Some(purges) = &mut self.group_mut(key.partition).purges {
            if is_fetching {
                purges.fetching.insert(key.hash);
            } else {
                purges.fetching.remove(&key.hash);
            }
        }
    }

    /// Applies the record of another home.
    pub fn apply_copy(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        ready: Option<ReadyRecord>,
        source: CopySource,
        now: Millis,
    ) -> Applied {
        let arriving = Arriving {
            ready,
            origin: source.origin,
            confirmed_at: source.confirmed_at,
            ..Arriving::new(record)
        };
        self.apply_arriving(key, arriving, now)
    }

    /// No tombstone that was purged early from a partition is newer than this.
    #[must_use]
    pub fn purge_floor(&self, partition: PartitionId) -> Version {
        let group = self.groups.get(&group_of(partition));
        group.map_or_default(|group| group.purge_floor(partition))
    }

    fn id_of(&self, packed: Packed<'_>) -> TombstoneId {
        let key_hash = self.hasher.hash(packed.key());
        let state = self.hasher.digest_of(key_hash, packed.stamp()).0;
        TombstoneId { key_hash, state }
    }
}

/// What lets a record that is copied from another home pass the floors.
#[derive(Debug, Clone, Copy)]
pub struct CopySource {
    /// For the purge floor.
    pub origin: Origin,
    /// Admits a record although its version is not above the eviction floor. The caller has seen that a majority of the
    /// homes holds it, while the floor was this one and this store did not hold the key. If the floor has risen since,
    /// this store may have acknowledged and evicted a newer version.
    pub confirmed_at: Option<Version>,
}

fn is_dead(packed: Packed<'_>, up_to: HlcTime, expired_by: Millis) -> bool {
    !packed.is_unreadable()
        && (!packed.is_value() || packed.is_expired(expired_by))
        && packed.stamp().newest().hlc <= up_to
        && !packed.record().kind.is_mergeable()
}
