//! Which records a home may serve under standing grants. That takes one bit of each entry in the table.

use super::slab::Slot;
use super::{Group, Store, group_of, table_hash};
use quorate_core::model::{HashedKey, Stamp, Summary};

/// A record, as standing grants see it.
#[derive(Debug)]
pub struct SettledState<'a> {
    /// The summary of the record.
    pub held: Summary,
    /// The era in which the record was settled, if it has not changed since.
    pub era: Option<u64>,
    slot: &'a Slot,
    value: Option<&'a [u8]>,
}

impl SettledState<'_> {
    /// How many requests eviction counts for the record.
    #[must_use]
    pub fn uses(&self) -> u32 {
        self.slot.uses()
    }

    /// The value of the record; reading it counts as a use. `None`: only [`Store::read`] can return the value.
    #[must_use]
    pub fn read(&self) -> Option<&[u8]> {
        self.value.inspect(|_| self.slot.add_use())
    }
}

/// Where a pass through all records goes on. If the store changes meanwhile, the pass may miss or repeat some.
#[derive(Debug, Clone, Copy, Default)]
pub struct TablePlace {
    group: u16,
    bucket: usize,
}

impl Store {
    /// Shows the state of a key under its lock.
    pub fn settled<T>(
        &self,
        key: HashedKey<'_>,
        show: impl FnOnce(Option<SettledState<'_>>) -> T,
    ) -> T {
        let Some(group) = self.groups.get(&group_of(key.partition)) else {
            return show(None);
        };
        let found = group.find(key).map(|(slot, packed)| SettledState {
            held: packed.summary(),
            era: slot.is_settled().then_some(group.settled_in),
            slot,
            value: packed
                .record()
                .value
                .filter(|_| packed.entries().is_none() && !self.estimate.follows(key.hash)),
        });
        show(found.filter(|found| !self.flushes.covers(key.bytes, found.held.stamp)))
    }

    /// The stamp of the record with this key hash. `None` also if it is mergeable or pinned, or if several keys have the hash.
    #[must_use]
    pub fn stamp_by_hash(&self, key_hash: u64) -> Option<Stamp> {
        let group = self.groups.get(&group_of(self.partition_of(key_hash)))?;
        group.pins.of(key_hash).is_none().then_some(())?;
        let mut found = group
            .table
            .iter_hash(table_hash(key_hash))
            .map(|slot| group.slab.get(slot.place()))
            .filter(|packed| self.hasher.hash(packed.key()) == key_hash);
        let packed = found
            .next()
            .filter(|packed| !packed.kind().is_mergeable() && found.next().is_none())?;
        Some(packed.stamp()).filter(|stamp| !self.flushes.covers(packed.key(), *stamp))
    }

    /// Whether there is a record with this key hash that was not settled in this era.
    #[must_use]
    pub fn is_unsettled(&self, key_hash: u64, era: u64) -> bool {
        let group = self.groups.get(&group_of(self.partition_of(key_hash)));
        group.is_some_and(|group| {
            group.table.iter_hash(table_hash(key_hash)).any(|slot| {
                !group.is_settled(slot, era)
                    && self.hasher.hash(group.slab.get(slot.place()).key()) == key_hash
            })
        })
    }

    /// Shows the keys of the next few records that were not settled in this era, under their lock. Returns where to go on.
    pub fn list_unsettled(
        &self,
        from: TablePlace,
        era: u64,
        mut show: impl FnMut(&[u8], Summary),
    ) -> Option<TablePlace> {
        if let Some(group) = self.groups.get(&from.group) {
            let end = group.table.num_buckets().min(from.bucket + BUCKETS_AT_ONCE);
            let slots = (from.bucket..end).filter_map(|bucket| group.table.get_bucket(bucket));
            for slot in slots.filter(|slot| !group.is_settled(slot, era)) {
                let packed = group.slab.get(slot.place());
                show(packed.key(), packed.summary());
            }
            if end < group.table.num_buckets() {
                return Some(TablePlace {
                    bucket: end,
                    ..from
                });
            }
        }
        let group = from.group + 1;
        (group < self.groups()).then_some(TablePlace { group, bucket: 0 })
    }

    /// Settles the record with this key hash and stamp, if there is one and `era` returns one under its lock. Each new era
    /// costs one pass through the table of the group.
    pub fn settle(&self, key_hash: u64, stamp: Stamp, era: impl FnOnce() -> Option<u64>) {
        let Some(mut group) = self.groups.get_mut(&group_of(self.partition_of(key_hash))) else {
            return;
        };
        let Group {
            table,
            slab,
            settled_in,
            pins,
            ..
        } = &mut *group;
        let Some(era) = pins.of(key_hash).is_none().then(era).flatten() else {
            return;
        };
        if std::mem::replace(settled_in, era) != era {
            table.iter_mut().for_each(|slot| slot.set_settled(false));
        }
        for slot in table.iter_hash_mut(table_hash(key_hash)) {
            let packed = slab.get(slot.place());
            if packed.stamp() == stamp && self.hasher.hash(packed.key()) == key_hash {
                slot.set_settled(true);
            }
        }
    }

    /// Unsettles the record with this key hash if it is below a stamp. Then, or if there is none, `on_behind` runs under its lock.
    pub fn unsettle_below(&self, key_hash: u64, stamp: Stamp, on_behind: impl FnOnce()) {
        let mut group = self.group_mut(self.partition_of(key_hash));
        let Group { table, slab, .. } = &mut *group;
        let mut is_behind = None;
        for slot in table.iter_hash_mut(table_hash(key_hash)) {
            let packed = slab.get(slot.place());
            if self.hasher.hash(packed.key()) == key_hash {
                let is_older = packed.stamp() < stamp;
                slot.set_settled(slot.is_settled() && !is_older);
                is_behind = is_behind.max(Some(is_older));
            }
        }
        if is_behind != Some(false) {
            on_behind();
        }
    }
}

impl Group {
    fn is_settled(&self, slot: &Slot, era: u64) -> bool {
        slot.is_settled() && self.settled_in == era
    }
}

const BUCKETS_AT_ONCE: usize = 128;
