//! Changes a large collection under the lock of its group. Nothing else refers to it then, so no node of its tree is copied.

use super::packed::ReadyRecord;
use super::{Applied, Arriving, Held, Store, group_of};
use quorate_core::model::{
    Body, HashedKey, Kind, LARGE_COLLECTION_BYTES, Millis, Record, StoredCollection, Version,
};

impl Store {
    /// Passes the record of a live collection to `change`, if that `is_quick` and a record with the new version would be applied.
    /// `change` returns such a record, or one with the same version and entries as before. Returns whether it was called.
    pub fn change_in_place(
        &self,
        key: HashedKey<'_>,
        version: impl FnOnce() -> Version,
        now: Millis,
        is_quick: impl FnOnce(&StoredCollection) -> bool,
        change: impl FnOnce(Record, Version) -> Record,
    ) -> bool {
        // As for `replace`.
        let _no_flush = self.flushes.hold_off();
        let Some(mut group) = self.groups.get_mut(&group_of(key.partition)) else {
            return false;
        };
        let group = &mut *group;
        let fits = |entries: &StoredCollection| may_change_in_place(entries) && is_quick(entries);
        let Some((slot, packed)) = group
            .find(key)
            .filter(|(_, packed)| packed.entries().is_some_and(fits))
        else {
            return false;
        };
        let version = version();
        let held = packed.record().to_record();
        if held.is_expired(now)
            || self.flushes.covers(key.bytes, held.stamp())
            || held.stamp().newest().max(group.promises.floor()) >= version
            || group.promises.of(key.hash).is_some()
        {
            return false;
        }
        slot.add_use();
        let place = slot.place();
        let before = Held::of(packed);
        let (replaced, reopened) = self.before_change_in_place(key, packed, version.hlc);
        let Some(entries) = group.slab.swap_entries(place, None) else {
            return false;
        };
        let record = change(
            Record {
                body: Body::Large(Box::new((*entries).into())),
                ..held
            },
            version,
        );
        match record.body {
            Body::Large(same) if record.version != version => {
                group
                    .slab
                    .swap_entries(place, Some(Box::new(same.into_entries())));
                if reopened.is_some() {
                    self.unsaved.note(key, group.slab.get(place), replaced);
                }
            }
            _ => {
                let emptied = Held::of(group.slab.get(place));
                let (record, ready) = ReadyRecord::if_large(key.bytes, &record);
                self.count(&mut group.total, before, emptied);
                let applied = self.apply_in(
                    group,
                    key,
                    Arriving {
                        ready,
                        replaced,
                        ..Arriving::new(record)
                    },
                    now,
                );
                debug_assert!(
                    matches!(applied, Applied::Applied { .. }),
                    "it was checked under this lock"
                );
            }
        }
        true
    }
}

fn may_change_in_place(entries: &StoredCollection) -> bool {
    entries.head.is_empty()
        && entries.kind != Kind::String
        && entries.bytes() >= LARGE_COLLECTION_BYTES
}
