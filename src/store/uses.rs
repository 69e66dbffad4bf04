//! How useful records are, for a node that copies them. If it has no room for all, it keeps the useful ones.

use super::slab::Slot;
use super::{Store, group_of};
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
