//! Shows the records of partitions in the order of their key hashes.

use std::sync::atomic::Ordering;

use bytes::Bytes;

use super::packed::Packed;
use super::{Store, group_of};
use crate::model::{KeyLock, Kind, LockedValue, Millis, PartitionId, RecordRef};

/// The part of a partition to scan.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ScanSlice {
    /// The partition.
    pub partition: PartitionId,
    /// Only keys whose hash is greater than this.
    pub after: Option<u64>,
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
        let slice = ScanSlice { partition, after };
        let mut next = None;
        self.scan_group(
            &[slice],
            |_, key, record| show(key, record),
            |_, n| next = n,
        );
        next
    }

    /// The same for several partitions of one group, under one lock and in one pass through the group.
    /// `show` gets the number of the slice with each record. `end` is called at the end of each slice,
    /// with the hash to continue after. Returns how many bytes of keys and headers were read.
    pub fn scan_group(
        &self,
        slices: &[ScanSlice],
        mut show: impl FnMut(usize, &[u8], RecordRef<'_>) -> bool,
        end: impl FnMut(usize, Option<u64>),
    ) -> usize {
        self.scan_packed(
            slices,
            |number, packed| packed.show(|record| show(number, packed.key(), record)),
            end,
        )
    }

    /// The same for records that are copied to another node, which would give them new checksums. So these are verified:
    /// `show` gets `None` for a damaged record.
    pub fn scan_verified(
        &self,
        slices: &[ScanSlice],
        mut show: impl FnMut(usize, &[u8], Option<RecordRef<'_>>) -> bool,
        end: impl FnMut(usize, Option<u64>),
    ) {
        let show = |number, packed: Packed<'_>| match packed.is_intact() {
            true => packed.show(|record| show(number, packed.key(), Some(record))),
            false => show(number, packed.key(), None),
        };
        self.scan_packed(slices, show, end);
    }

    fn scan_packed(
        &self,
        slices: &[ScanSlice],
        mut show: impl FnMut(usize, Packed<'_>) -> bool,
        mut end: impl FnMut(usize, Option<u64>),
    ) -> usize {
        let group = slices.first().map(|slice| group_of(slice.partition));
        let Some(group) = group.and_then(|group| self.groups.get(&group)) else {
            (0..slices.len()).for_each(|number| end(number, None));
            return 0;
        };
        let mut of: Vec<Vec<(u64, Packed<'_>)>> = slices.iter().map(|_| Vec::new()).collect();
        let mut bytes_read = 0;
        for packed in group.slab.iter() {
            bytes_read += packed.key().len() + HEADER_BYTES;
            let hash = self.hasher.hash(packed.key());
            let partition = self.partition_of(hash);
            for (slice, found) in slices.iter().zip(&mut of) {
                if slice.partition == partition && slice.after.is_none_or(|after| hash > after) {
                    found.push((hash, packed));
                }
            }
        }
        for (number, mut found) in of.into_iter().enumerate() {
            found.sort_unstable_by_key(|(hash, _)| *hash);
            let next = self.show_in_order(&found, |packed| show(number, packed));
            end(number, next);
        }
        bytes_read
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
        let records = group
            .slab
            .iter()
            .map(|packed| (packed.key(), packed.record()));
        let mut locked = records
            .filter(|(_, record)| record.kind == Kind::Locked)
            // The younger ones must be looked at later.
            .inspect(|_| self.has_locked.store(true, Ordering::Relaxed));
        let old = locked.by_ref().filter_map(|(key, record)| {
            let value = record
                .value
                .filter(|_| record.version.hlc.millis() < before)?;
            let locked = LockedValue::decode(&Bytes::copy_from_slice(value))?;
            Some((Bytes::copy_from_slice(key), locked.lock))
        });
        old.take(LOCKED_MAX).collect()
    }

    /// The keys of a group that have expired after one time, up to another, with their partitions. If there are very many,
    /// only some of them.
    #[must_use]
    pub fn expired(&self, number: u16, after: Millis, until: Millis) -> Vec<(PartitionId, Bytes)> {
        let Some(group) = self.groups.get(&number) else {
            return Vec::new();
        };
        let expired = group.slab.iter().filter(|packed| {
            let ends = packed.expires_at();
            ends.is_some_and(|at| at > after && at <= until)
                && packed.is_value()
                && !self.flushes.covers(packed.key(), packed.stamp())
        });
        let mut bytes = 0;
        let expired = expired.take_while(|packed| {
            bytes += packed.key().len() + HEADER_BYTES;
            bytes <= EXPIRED_BYTES_MAX
        });
        let found = expired.map(|packed| {
            let partition = self.partition_of(self.hasher.hash(packed.key()));
            (partition, Bytes::copy_from_slice(packed.key()))
        });
        found.collect()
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

/// The cost of reading a record in addition to its key, in bytes.
const HEADER_BYTES: usize = 32;
/// The most keys that have expired and are found at once, in bytes.
const EXPIRED_BYTES_MAX: usize = 1024 * 1024;
/// The most keys that are found at once.
const LOCKED_MAX: usize = 64;
