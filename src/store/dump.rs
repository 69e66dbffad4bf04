//! All records of a node that has stopped, for its image.

use super::{Packed, Store};
use quorate_core::model::{PartitionId, RecordRef, Version};

/// What a store holds of one partition.
#[derive(Debug)]
pub struct PartitionDump<'a> {
    /// The partition.
    pub partition: PartitionId,
    /// See [`Store::eviction_floor`].
    pub floor: Version,
    /// Damaged records of its group are left out.
    pub has_gaps: bool,
    /// Hashes of keys, and places in `records`.
    order: &'a [(u64, usize)],
    records: &'a [(Packed<'a>, u8)],
}

impl PartitionDump<'_> {
    /// Shows each key with its record and its [uses](Store::uses), in the order of their hashes.
    pub fn show(&self, mut show: impl FnMut(&[u8], RecordRef<'_>, u8)) {
        for (packed, uses) in self.order.iter().map(|(_, at)| self.records[*at]) {
            packed.show(|record| show(packed.key(), record, uses));
        }
    }
}

impl Store {
    /// Passes each partition of a group to `take`, under the lock of the group.
    pub fn dump<E>(
        &self,
        number: u16,
        mut take: impl FnMut(&PartitionDump<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let group = self.groups.get(&number);
        let mut order = Vec::new();
        let mut records = Vec::new();
        let mut has_gaps = false;
        let slots = Vec::from_iter(group.iter().flat_map(|group| &group.table));
        if let Some(group) = &group {
            for (slot, packed) in group.slab.get_all(&slots, |slot| slot.place()) {
                if packed.is_unreadable() || !packed.is_intact() {
                    has_gaps = true;
                } else if !self.flushes.covers(packed.key(), packed.stamp()) {
                    order.push((self.hasher.hash(packed.key()), records.len()));
                    records.push((packed, slot.usefulness()));
                }
            }
        }
        order.sort_unstable_by_key(|(hash, _)| *hash);
        let mut rest = &order[..];
        for partition in Self::partitions_of(number) {
            let (order, later) = rest
                .split_at(rest.partition_point(|(hash, _)| self.partition_of(*hash) <= partition));
            rest = later;
            let floor = group
                .as_ref()
                .map_or_default(|group| group.eviction_floor(partition));
            take(&PartitionDump {
                partition,
                floor,
                has_gaps,
                order,
                records: &records,
            })?;
        }
        Ok(())
    }

    /// Frees a group, floors and all. The store must serve nobody any more.
    pub fn abandon(&self, number: u16) {
        self.groups.ungated.remove(&number);
    }
}
