//! Counts keys and finds the largest ones by a scan, so that neither writes nor records pay for it.

use super::digests::GROUP;
use super::packed::Packed;
use super::{Store, place_in_group};
use crate::model::{
    Database, KeyCounts, KeyLabel, Kind, LargeKey, Millis, PartitionKeys, TOP_KEYS,
};

/// What a store holds for clients. Its size does not depend on the number of records.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The keys of each partition that was scanned.
    pub partitions: Vec<PartitionKeys>,
    /// At most [`TOP_KEYS`], the largest first.
    pub largest: Vec<LargeKey>,
    /// Values that have expired since the start, whether they were freed or not.
    pub expired: u64,
    /// How many records were scanned.
    pub records: u64,
}

impl Store {
    /// Adds a group to an inventory. It goes through all records of the group under its lock.
    pub fn take_inventory(&self, number: u16, now: Millis, inventory: &mut Inventory) {
        let mut counts = [[KeyCounts::default(); Database::COUNT]; GROUP as usize];
        if let Some(group) = self.groups.get(&number) {
            inventory.expired += group.expired;
            for packed in group.slab.iter() {
                inventory.records += 1;
                let key = packed.key();
                let database = Database::split(key).0;
                if database.is_hidden()
                    || !packed.is_live(now)
                    || self.flushes.covers(key, packed.stamp())
                {
                    inventory.expired += u64::from(self.counts_as_expired(packed, now));
                    continue;
                }
                let place = place_in_group(self.partition_of(self.hasher.hash(key)));
                let ttl_ms = packed.expires_at().map(|at| at.0.saturating_sub(now.0));
                counts[place][database.number()].add(KeyCounts {
                    keys: 1,
                    expires: ttl_ms.is_some().into(),
                    ttl_ms: ttl_ms.unwrap_or(0),
                });
                inventory.rank(packed);
            }
        }
        let partitions =
            Self::partitions_of(number).filter(|of| u32::from(of.0) < self.limits.partitions);
        for (partition, counts) in partitions.zip(&counts) {
            let databases = counts.iter().copied().enumerate();
            let databases = databases.filter(|(_, counts)| counts.keys > 0).collect();
            inventory.partitions.push(PartitionKeys {
                partition,
                databases,
            });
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
        let (key, record) = (packed.key(), packed.record());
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
        let (kind, bytes) = (summary.kind, summary.value_bytes.unwrap_or(0));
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
