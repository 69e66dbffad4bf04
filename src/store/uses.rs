//! How useful records are by what other nodes have seen. A node that copies them needs to know: if it has no room for
//! all, it keeps the useful ones.

use super::slab::Slot;
use super::{Store, group_of, table_hash};
use quorate_core::model::HashedKey;

impl Store {
    /// How many requests count for a record, and one more if it has proved useful.
    #[must_use]
    pub fn uses(&self, key: &[u8]) -> u8 {
        self.with_slot(key, Slot::usefulness).unwrap_or(0)
    }

    /// Counts at least so many requests for a record.
    pub fn raise_uses(&self, key: &[u8], uses: u8) {
        self.with_slot(key, |slot| slot.raise_uses(uses));
    }

    /// Counts a request for the key with this hash, which another node has answered.
    pub fn touch(&self, key_hash: u64) {
        self.with_slots(key_hash, Slot::add_use);
    }

    /// [`Self::uses`] by the hash of a key.
    #[must_use]
    pub fn uses_by_hash(&self, key_hash: u64) -> u8 {
        let mut uses = 0;
        self.with_slots(key_hash, |slot| uses = slot.usefulness());
        uses
    }

    /// [`Self::raise_uses`] by the hash of a key.
    pub fn raise_uses_by_hash(&self, key_hash: u64, uses: u8) {
        self.with_slots(key_hash, |slot| slot.raise_uses(uses));
    }

    fn with_slots(&self, key_hash: u64, visit: impl FnMut(&Slot)) {
        if let Some(group) = self.groups.get(&group_of(self.partition_of(key_hash))) {
            let slots = group.table.iter_hash(table_hash(key_hash));
            slots
                .filter(|slot| self.hasher.hash(group.slab.get(slot.place()).key()) == key_hash)
                .for_each(visit);
        }
    }

    fn with_slot<T>(&self, bytes: &[u8], read: impl FnOnce(&Slot) -> T) -> Option<T> {
        let hash = self.hasher.hash(bytes);
        let partition = self.partition_of(hash);
        let group = self.groups.get(&group_of(partition))?;
        group
            .find(HashedKey {
                bytes,
                hash,
                partition,
            })
            .map(|(slot, _)| read(slot))
    }
}

impl Slot {
    /// See [`Store::uses`].
    pub(super) fn usefulness(&self) -> u8 {
        self.uses() as u8 + u8::from(self.is_main())
    }

    fn raise_uses(&self, uses: u8) {
        (self.uses()..uses.into()).for_each(|_| self.add_use());
    }
}
