//! Shows the records of partitions in the order of their key hashes.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::packed::Packed;
use super::{Store, group_of, place_in_group, table_hash};
use quorate_core::model::{
    Database, Digest, KeyLock, Kind, Millis, PartitionId, RecordRef, StoredCollection,
};

/// The part of a partition to scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanSlice {
    /// The partition.
    pub partition: PartitionId,
    /// Only keys whose hash is greater than this.
    pub after: Option<u64>,
}

/// The keys that a partition held at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct KeyList {
    /// The hashes of the keys, in ascending order.
    pub hashes: Vec<u64>,
    /// Whether the records do not add up to the digest of the partition: damage has altered or hidden some.
    pub has_gaps: bool,
    /// The states of the records that are not flushed, in any order.
    pub states: Vec<KeyState>,
}

/// What two replicas compare of a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyState {
    /// The hash of its key.
    pub hash: u64,
    /// Equal for equal records.
    pub digest: u64,
    /// From then on a replica may free it without a trace.
    pub ends: Millis,
}

impl KeyState {
    /// The inverse of [`Self::new`].
    #[must_use]
    pub fn share(&self, record: RecordRef<'_>) -> Digest {
        Digest(self.digest.wrapping_sub(record.covers.into()))
    }

    /// `share`: that of the record in the digest of its partition.
    #[must_use]
    pub fn new(hash: u64, share: Digest, record: RecordRef<'_>) -> Self {
        let ends = record
            .expiry
            .at
            .filter(|_| !record.covers && record.hides_from().is_none());
        Self {
            hash,
            digest: share.0.wrapping_add(record.covers.into()),
            ends: ends.unwrap_or(Millis(u64::MAX)),
        }
    }
}

/// The present record of a key in a [`KeyList`].
#[derive(Debug, Clone, Copy)]
pub struct ListedRecord<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The record.
    pub record: RecordRef<'a>,
    /// The record's share in the digest of its partition.
    pub digest: Digest,
}

/// A record and its sizes.
#[derive(Debug, Clone, Copy)]
pub struct SizedRecord<'a> {
    /// The partition of the key.
    pub partition: PartitionId,
    /// The key.
    pub key: &'a [u8],
    /// The record. The value of a large collection is empty here.
    pub record: RecordRef<'a>,
    /// The length of its value if that is a large collection, otherwise 0.
    pub collection_bytes: u64,
    /// The record's share of [`Store::bytes`].
    pub stored_bytes: u64,
}

impl Store {
    /// Passes the records of one partition to `show`, in the order of their key hashes, starting after
    /// `after`, until `show` returns `false`. Records with the same hash are shown together. Returns
    /// the hash to continue after; `None` at the end.
    ///
    /// It runs under the partition's lock, so only a page at a time.
    pub fn scan(
        &self,
        partition: PartitionId,
        after: Option<u64>,
        mut show: impl FnMut(&[u8], RecordRef<'_>) -> bool,
    ) -> Option<u64> {
        let group = self.groups.get(&group_of(partition))?;
        let hashed = group
            .slab
            .iter()
            .map(|packed| (self.hasher.hash(packed.key()), packed));
        let mut found = Vec::from_iter(hashed.filter(|(hash, _)| {
            self.partition_of(*hash) == partition && after.is_none_or(|after| *hash > after)
        }));
        found.sort_unstable_by_key(|(hash, _)| *hash);
        self.show_in_order(&found, |packed| {
            packed.show(|record| show(packed.key(), record))
        })
    }

    /// The keys of these partitions of one group, for [`Self::read_listed`]. It reads the keys of the whole group under its
    /// lock, which takes a millisecond for each ten thousand.
    #[must_use]
    pub fn list(&self, partitions: &[PartitionId]) -> Vec<KeyList> {
        let mut lists = vec![KeyList::default(); partitions.len()];
        let group = partitions.first().map(|first| group_of(*first));
        if let Some(group) = group.and_then(|group| self.groups.get(&group)) {
            let epoch = group.digests.epoch();
            let mut sums = vec![Digest::default(); partitions.len()];
            for packed in group.slab.iter() {
                let hash = self.hasher.hash(packed.key());
                let partition = self.partition_of(hash);
                for at in (0..partitions.len()).filter(|at| partitions[*at] == partition) {
                    lists[at].hashes.push(hash);
                    let record = packed.record();
                    let share = self.share(hash, record);
                    if !self.flushes.covers(packed.key(), record.stamp()) {
                        lists[at]
                            .states
                            .push(KeyState::new(hash, share.digest, record));
                    }
                    if share.is_counted(epoch) {
                        sums[at] = sums[at].plus(share.digest);
                    }
                }
            }
            for ((list, sum), partition) in lists.iter_mut().zip(sums).zip(partitions) {
                list.has_gaps = sum != group.digests.present(place_in_group(*partition));
            }
        }
        for list in &mut lists {
            list.hashes.sort_unstable();
            list.hashes.dedup();
        }
        lists
    }

    /// Shows the present records of the first few of these key hashes, until `show` returns `false`. Returns how many hashes
    /// that were: at least one, and so few that requests hardly wait for the lock.
    ///
    /// It is for records that are copied to another node, which would give them new checksums. So these are verified:
    /// `show` gets `None` for a damaged record.
    pub fn read_listed(
        &self,
        partition: PartitionId,
        hashes: &[u64],
        has_stubs: bool,
        mut show: impl FnMut(Option<ListedRecord<'_>>) -> bool,
    ) -> usize {
        let Some(group) = self.groups.get(&group_of(partition)) else {
            return hashes.len();
        };
        let mut bytes = 0;
        let mut goes_on = true;
        for (number, &hash) in hashes.iter().enumerate() {
            if !goes_on || bytes >= LOCKED_BYTES_MAX {
                return number;
            }
            bytes += LOOK_UP_BYTES;
            for slot in group.table.iter_hash(table_hash(hash)) {
                let packed = group.slab.get(slot.place());
                let key = packed.key();
                bytes += packed.len() + packed.entries().map_or_default(StoredCollection::bytes);
                // First, because the damage may be in the key.
                if packed.is_unreadable() || !packed.is_intact() {
                    goes_on &= show(None);
                } else if self.hasher.hash(key) == hash && !self.flushes.covers(key, packed.stamp())
                {
                    let digest = self.hasher.digest_of(hash, packed.stamp());
                    goes_on &= packed.show_or_stub(has_stubs, |record| {
                        show(Some(ListedRecord {
                            key,
                            record,
                            digest,
                        }))
                    });
                }
            }
        }
        hashes.len()
    }

    /// Shows the records of a group that are not flushed, in any order. It takes as long as [`Self::list`], under the same lock.
    pub fn sizes(&self, number: u16, mut show: impl FnMut(SizedRecord<'_>)) {
        let Some(group) = self.groups.get(&number) else {
            return;
        };
        for packed in group.slab.iter() {
            let key = packed.key();
            if !self.flushes.covers(key, packed.stamp()) {
                show(SizedRecord {
                    partition: self.partition_of(self.hasher.hash(key)),
                    key,
                    record: packed.record(),
                    collection_bytes: packed.entries().map_or_default(|all| all.bytes() as u64),
                    stored_bytes: packed.bytes(),
                });
            }
        }
    }

    /// Whether a transaction may have locked a key since this was asked last.
    pub fn take_has_locked(&self) -> bool {
        self.has_locked.swap(false, Ordering::Relaxed)
    }

    /// Some keys of a group that transactions have locked before this time, with their locks.
    #[must_use]
    pub fn locked(&self, number: u16, before: Millis) -> Vec<(Bytes, KeyLock)> {
        let Some(group) = self.groups.get(&number) else {
            return Vec::new();
        };
        let locked = group
            .slab
            .iter()
            .filter(|packed| packed.record().kind == Kind::Locked)
            // The younger ones must be looked at later.
            .inspect(|_| self.has_locked.store(true, Ordering::Relaxed));
        let old = locked
            .filter(|packed| packed.stamp().value.hlc.millis() < before)
            .filter_map(|packed| Some((Bytes::copy_from_slice(packed.key()), packed.lock()?)));
        old.take(LOCKED_MAX).collect()
    }

    /// The keys of the hidden database in a group whose values do not expire, and were written before this time.
    #[must_use]
    pub fn lasting_hidden(&self, number: u16, before: Millis) -> Vec<Bytes> {
        let Some(group) = self.groups.get(&number) else {
            return Vec::new();
        };
        let lasting = group.slab.iter().filter(|packed| {
            Database::split(packed.key()).0 == Database::SYSTEM
                && packed.is_value()
                && packed.record().expiry.at.is_none()
                && packed.stamp().value.hlc.millis() < before
        });
        let keys = lasting.map(|packed| Bytes::copy_from_slice(packed.key()));
        keys.take(LOCKED_MAX).collect()
    }

    fn show_in_order(
        &self,
        found: &[(u64, Packed<'_>)],
        mut show: impl FnMut(Packed<'_>) -> bool,
    ) -> Option<u64> {
        let mut last = None;
        for &(hash, packed) in found {
            if let Some((shown, false)) = last
                && shown != hash
            {
                return Some(shown);
            }
            if self.flushes.covers(packed.key(), packed.stamp()) {
                continue;
            }
            last = Some((hash, show(packed)));
        }
        None
    }
}

/// How much is read under one lock, except for the last record: some ten microseconds.
const LOCKED_BYTES_MAX: usize = 16 * 1024;
/// The cost of finding a record by its hash, in bytes.
const LOOK_UP_BYTES: usize = 256;
/// The most keys that are found at once.
const LOCKED_MAX: usize = 64;
