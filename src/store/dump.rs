//! The records of a node, for its images.

use bytes::Bytes;

use super::log_entry::Pieces;
use super::{Packed, SavedRecord, Store};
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

    /// The partitions of a group, in parts that [`Self::copy_out`] copies in about a millisecond.
    #[must_use]
    pub fn parts_of(&self, number: u16) -> Vec<Vec<PartitionId>> {
        let bytes = self
            .groups
            .get(&number)
            .map_or_default(|group| group.total.bytes);
        let all = Vec::from_iter(
            Self::partitions_of(number)
                .filter(|partition| u32::from(partition.0) < self.limits.partitions),
        );
        let count = all.len().div_ceil((bytes / COPIED_BYTES_MAX) as usize + 1);
        Vec::from_iter(all.chunks(count.max(1)).map(<[_]>::to_vec))
    }

    /// The encoded records of neighbouring partitions in one group, while the store is in use. Large values are not copied, and
    /// damaged records are left out.
    pub fn copy_out(
        &self,
        partitions: &[PartitionId],
        is_wanted: impl Fn(&[u8]) -> bool,
    ) -> Vec<Vec<Bytes>> {
        let mut all = Vec::from_iter(partitions.iter().map(|_| Pieces::default()));
        let mut large = Vec::new();
        let group = partitions
            .first()
            .and_then(|first| self.groups.get(&Self::group(*first)));
        for packed in group.iter().flat_map(|group| group.slab.iter()) {
            if packed.is_unreadable() || !is_wanted(packed.key()) {
                continue;
            }
            let partition = self.partition_of(self.hasher.hash(packed.key()));
            let Ok(place) = partitions.binary_search(&partition) else {
                continue;
            };
            if !packed.is_intact() || self.flushes.covers(packed.key(), packed.stamp()) {
                continue;
            }
            let saved = SavedRecord {
                key: packed.key(),
                record: packed.record(),
                uses: 0,
            };
            match packed.entries() {
                Some(value) => {
                    let mut head = Vec::new();
                    saved.write_head(value.bytes(), &mut head);
                    large.push((place, head, value.clone()));
                }
                None => saved.write(&mut all[place].open),
            }
        }
        drop(group);
        for (place, head, value) in large {
            all[place].open.extend(head);
            all[place].extend(value.parts());
        }
        Vec::from_iter(all.into_iter().map(Pieces::finish))
    }

    /// Frees a group, floors and all. The store must serve nobody any more.
    pub fn abandon(&self, number: u16) {
        self.groups.ungated.remove(&number);
    }
}

const COPIED_BYTES_MAX: u64 = 2 * 1024 * 1024;
