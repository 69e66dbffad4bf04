//! The keys of a store in figures. The largest ones are found by a scan, so that neither writes nor records pay for it.

use super::Store;
use super::packed::Packed;
use quorate_core::model::{Database, KeyLabel, Kind, LargeKey, Millis, PartitionKeys, TOP_KEYS};

/// What a store holds for clients. Its size does not depend on the number of records.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The keys of each partition that was counted.
    pub partitions: Vec<PartitionKeys>,
    /// At most [`TOP_KEYS`], the largest first.
    pub largest: Vec<LargeKey>,
    /// Values that have expired since the start, whether they were freed or not.
    pub expired: u64,
    /// How many records were scanned.
    pub records: u64,
}

impl Store {
    /// Adds the counts of a group to an inventory. Once that has read many records, expired keys may count until they
    /// are freed, as in Redis: many clients send `INFO` when they connect, and must not wait.
    pub fn take_inventory(&self, number: u16, now: Millis, inventory: &mut Inventory) {
        self.add_counts(number, now, inventory.records < READ_MAX, inventory);
    }

    /// Adds the counts of a group to an inventory, and never counts an expired key.
    pub fn take_exact_inventory(&self, number: u16, now: Millis, inventory: &mut Inventory) {
        self.add_counts(number, now, true, inventory);
    }

    fn add_counts(&self, number: u16, now: Millis, is_exact: bool, inventory: &mut Inventory) {
        let (expired, read) = self.count_keys(number, now, is_exact, &mut inventory.partitions);
        inventory.expired += expired;
        inventory.records += read as u64;
    }

    /// Adds its largest keys. It goes through all records of the group under its lock.
    pub fn find_largest(&self, number: u16, now: Millis, inventory: &mut Inventory) {
        let Some(group) = self.groups.get(&number) else {
            return;
        };
        for packed in group.slab.iter() {
            inventory.records += 1;
            let key = packed.key();
            if !Database::split(key).0.is_hidden()
                && packed.is_live(now)
                && !self.flushes.covers(key, packed.stamp())
            {
                inventory.rank(packed);
            }
        }
    }

    /// Whether a record is a client's value that has reached its expiry by `now`, and before any flush of it.
    pub(super) fn counts_as_expired(&self, packed: Packed<'_>, now: Millis) -> bool {
        let Some(at) = packed
            .expires_at()
            .filter(|at| *at <= now && packed.is_value())
        else {
            return false;
        };
        let key = packed.key();
        let record = packed.record();
        let flush = self.flushes.of(key).filter(|by| record.version <= *by);
        // The expiries of these kinds also stand for deletions and for locks that end.
        !matches!(record.kind, Kind::Locked | Kind::Pending)
            && !record.kind.is_mergeable()
            && !Database::split(key).0.is_hidden()
            && flush.is_none_or(|by| at <= by.hlc.millis())
    }
}

impl Inventory {
    fn rank(&mut self, packed: Packed<'_>) {
        let summary = packed.summary();
        let kind = summary.kind;
        let bytes = summary.value_bytes.unwrap_or(0);
        if self
            .largest
            .get(TOP_KEYS - 1)
            .is_some_and(|least| least.bytes >= bytes)
        {
            return;
        }
        let (database, key) = Database::split(packed.key());
        let mut label = KeyLabel::default();
        label.set(database, key);
        let place = self.largest.partition_point(|known| known.bytes >= bytes);
        self.largest.insert(place, LargeKey { label, kind, bytes });
        self.largest.truncate(TOP_KEYS);
    }
}

/// Some milliseconds of work.
const READ_MAX: u64 = 100_000;
