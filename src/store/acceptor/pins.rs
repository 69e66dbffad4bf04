//! Pins: a batch holds a key without changing its record. Until it ends, the key takes no record and no promise.

use std::hash::BuildHasherDefault;
use std::sync::atomic::Ordering;

use hashbrown::HashMap;

use super::PromisedRecord;
use super::promises::oldest;
use crate::{Arriving, Group, Origin, Packed, Store, group_of, table_hash};
use quorate_core::model::{HashedKey, Kind, Millis, RecordRef, Spread, Stamp, Version};

/// The pins of a group of partitions, by the hashes of their keys.
#[derive(Debug, Default)]
pub(crate) struct Pins(HashMap<u64, Pin, BuildHasherDefault<Spread>>);

/// The hold of a batch on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Pin {
    /// This home's number for the batch.
    pub holder: u64,
    /// When the batch began.
    pub ballot: Version,
}

/// Why a batch cannot use a key now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unpinnable {
    /// Another batch or an update is in progress, or the offered version is too old.
    Busy,
    /// A transaction has locked the key.
    Locked,
}

impl Pins {
    /// Most groups have no pins, which is checked first.
    #[inline]
    pub(crate) fn of(&self, key_hash: u64) -> Option<Pin> {
        if self.0.is_empty() {
            return None;
        }
        self.0.get(&key_hash).copied()
    }

    /// The ballot by which a pin keeps out a record. A home that is still syncing must get its copies all the same.
    #[inline]
    pub(crate) fn keeps_out(&self, key_hash: u64, arriving: &Arriving<'_>) -> Option<Version> {
        let pin = self.of(key_hash)?;
        (arriving.origin != Origin::Sync).then(|| pin.ballot.max(arriving.record.version))
    }

    /// About how many bytes they take.
    pub(crate) fn bytes(&self) -> usize {
        self.0.allocation_size()
    }

    /// Frees the memory of pins that have ended.
    pub(crate) fn shrink(&mut self) {
        self.0.shrink_to(2 * self.0.len());
    }
}

impl Store {
    /// Whether any key is pinned.
    #[inline]
    #[must_use]
    pub fn has_pins(&self) -> bool {
        self.pins.load(Ordering::SeqCst) > 0
    }

    /// The pin of the key with this hash.
    #[inline]
    #[must_use]
    pub fn pin_of(&self, key_hash: u64) -> Option<Pin> {
        let number = self
            .has_pins()
            .then(|| group_of(self.partition_of(key_hash)))?;
        self.groups.get(&number)?.pins.of(key_hash)
    }

    /// Pins a key, or only reads it for a batch if there is no `pin`. `is_offered`: the ballot is the version of a record for
    /// it. `show` gets what is held, under its lock. Returns the stamp of that.
    ///
    /// # Errors
    /// If the key is not free.
    pub fn pin(
        &self,
        key: HashedKey<'_>,
        pin: Option<Pin>,
        is_offered: bool,
        now: Millis,
        show: impl FnOnce(Option<PromisedRecord<'_>>),
    ) -> Result<Option<Stamp>, Unpinnable> {
        let mut group = self.group_mut(key.partition);
        let group = &mut *group;
        // The write counts as the use of a pinned key.
        let found = match pin {
            Some(_) => self.find_in(group, key),
            None => self.use_in(group, key),
        };
        let held = found.map(Packed::stamp);
        if found.is_some_and(|packed| packed.kind() == Kind::Locked) {
            return Err(Unpinnable::Locked);
        }
        let is_barred = |pin: Pin| {
            group.promises.of(key.hash).is_some()
                || (is_offered && !self.is_newest(group, key, held, pin.ballot, now))
        };
        if group.pins.of(key.hash).is_some() || pin.is_some_and(is_barred) {
            return Err(Unpinnable::Busy);
        }
        show(found.map(|packed| match packed.entries() {
            Some(_) => PromisedRecord::Large(packed.summary()),
            None => PromisedRecord::Whole(packed.record()),
        }));
        if let Some(pin) = pin {
            self.add_pin(group, key, pin);
        }
        Ok(held)
    }

    /// Pins a key again after a restart, whatever it holds.
    pub fn restore_pin(&self, key: HashedKey<'_>, pin: Pin) {
        let mut group = self.group_mut(key.partition);
        if group.pins.of(key.hash).is_none() {
            self.add_pin(&mut group, key, pin);
        }
    }

    fn add_pin(&self, group: &mut Group, key: HashedKey<'_>, pin: Pin) {
        self.pins.fetch_add(1, Ordering::SeqCst);
        group.pins.0.insert(key.hash, pin);
        for slot in group.table.iter_hash_mut(table_hash(key.hash)) {
            if slot.is_settled() && group.slab.get(slot.place()).key() == key.bytes {
                slot.set_settled(false);
            }
        }
        self.tell_of_pin(group, key, pin, true);
    }

    /// Whether a key still has this stamp and no pin but that of `holder`, and would take a record of this version.
    #[must_use]
    pub fn is_as_pinned(
        &self,
        key: HashedKey<'_>,
        holder: Option<u64>,
        seen: Option<Stamp>,
        version: Version,
        now: Millis,
    ) -> bool {
        let group = self.group_mut(key.partition);
        group.pins.of(key.hash).map(|pin| pin.holder) == holder
            && self.stamp_in(&group, key) == seen
            && self.is_newest(&group, key, seen, version, now)
    }

    fn is_newest(
        &self,
        group: &Group,
        key: HashedKey<'_>,
        held: Option<Stamp>,
        version: Version,
        now: Millis,
    ) -> bool {
        let floor = self.floor_in(group, key, held).max(oldest(now));
        version > floor.max(held.unwrap_or_default().newest())
    }

    /// Ends the pin of a batch, and stores the record that it has committed.
    pub fn unpin(
        &self,
        key: HashedKey<'_>,
        holder: u64,
        record: Option<RecordRef<'_>>,
        now: Millis,
    ) {
        // Tombstones may have been purged past its version meanwhile, but none of this key.
        let mut arriving = record.map(|record| Arriving {
            origin: Origin::Sync,
            ..Arriving::new(record)
        });
        if let Some(arriving) = &mut arriving {
            arriving.pack_if_large(key);
        }
        let mut group = self.group_mut(key.partition);
        let is_current = |arriving: &Arriving<'_>| {
            let stamp = arriving.record.stamp();
            self.flushes.passed_by(key.bytes, stamp).is_none()
        };
        if let Some(arriving) = arriving.filter(is_current) {
            self.apply_in(&mut group, key, arriving, now);
        }
        if let Some(pin) = group.pins.of(key.hash).filter(|pin| pin.holder == holder) {
            group.pins.0.remove(&key.hash);
            self.tell_of_pin(&group, key, pin, false);
            self.pins.fetch_sub(1, Ordering::SeqCst);
        }
    }

    fn tell_of_pin(&self, group: &Group, key: HashedKey<'_>, pin: Pin, is_pinned: bool) {
        if let Some(observer) = self.observer.get() {
            let held = || {
                let held = self.find_in(group, key).map(Packed::summary);
                let stamp = held.map(|held| held.stamp);
                (
                    held,
                    self.floor_in(group, key, stamp)
                        .max(stamp.unwrap_or_default().newest()),
                )
            };
            observer.on_pin(key, &held, pin.ballot, is_pinned);
        }
    }

    /// A key with its hash and its partition.
    #[must_use]
    pub fn hashed<'a>(&self, bytes: &'a [u8]) -> HashedKey<'a> {
        let hash = self.hasher.hash(bytes);
        HashedKey {
            bytes,
            hash,
            partition: self.partition_of(hash),
        }
    }
}
