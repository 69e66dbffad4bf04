//! How useful records are by what other nodes have seen. A node that copies them needs to know: if it has no room for
//! all, it keeps the useful ones.

use super::slab::Slot;
use super::{Store, group_of, table_hash};
use crate::model::HashedKey;

impl Store {
    /// How many requests count for a record, and one more if it has proved useful.
    #[must_use]
    pub fn uses(&self, key: &[u8]) -> u8 {
        let uses = self.with_slot(key, |slot| slot.uses() + u32::from(slot.is_main()));
        uses.and_then(|uses| u8::try_from(uses).ok()).unwrap_or(0)
    }

    /// Counts at least so many requests for a record.
    pub fn raise_uses(&self, key: &[u8], uses: u8) {
        self.with_slot(key, |slot| {
            (slot.uses()..uses.into()).for_each(|_| slot.add_use());
        });
    }

    /// Counts a request for the key with this hash, which another node has answered.
    pub fn touch(&self, key_hash: u64) {
        if let Some(group) = self.groups.get(&group_of(self.partition_of(key_hash))) {
            let slots = group.table.iter_hash(table_hash(key_hash));
            slots
                .filter(|slot| self.hasher.hash(group.slab.get(slot.place()).key()) == key_hash)
                .for_each(Slot::add_use);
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
