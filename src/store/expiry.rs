//! Changes of the expiry alone.

use super::slab::Slot;
use super::{Group, Held, Store, covers, group_of, place_in_group, table_hash};
use quorate_core::model::{Expiry, HashedKey, Millis, RecordRef, Stamp, Summary, Version};

/// The result of a change of expiry alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExpiryChange {
    /// The change took effect, or there was no live value to take effect on.
    Done {
        /// What the store holds now.
        now_held: Option<Summary>,
        /// The previous expiry of the value.
        expired_at_before: Option<Millis>,
    },
    /// The store holds a newer write or change of expiry.
    Superseded {
        /// The stamp of the newer record.
        by: Stamp,
    },
}

impl Store {
    /// Changes the expiry of a live value and nothing else. `version` is that of the change: a newer
    /// write or change of expiry wins.
    #[cfg(test)]
    pub(crate) fn change_expiry(
        &self,
        key: HashedKey<'_>,
        expiry: Expiry,
        now: Millis,
    ) -> ExpiryChange {
        self.change_expiry_of(key, expiry, None, now)
    }

    /// Changes the expiry of a live value and nothing else. If `of` gives the version of the value that is meant, a newer
    /// value is left unchanged.
    pub fn change_expiry_of(
        &self,
        key: HashedKey<'_>,
        expiry: Expiry,
        of: Option<Version>,
        now: Millis,
    ) -> ExpiryChange {
        let nothing = ExpiryChange::Done {
            now_held: None,
            expired_at_before: None,
        };
        let Some(mut group) = self.groups.get_mut(&group_of(key.partition)) else {
            return nothing;
        };
        let pin = group.pins.of(key.hash);
        let pinned = pin.map(|pin| pin.ballot.max(expiry.version));
        let promised = group.promises.of(key.hash);
        let barring = pinned.or_else(|| promised.filter(|ballot| expiry.version < *ballot));
        if let Some(by) = barring.map(Stamp::fresh) {
            return ExpiryChange::Superseded { by };
        }
        let Group {
            table,
            slab,
            due,
            digests,
            total,
            ..
        } = &mut *group;
        let is_key = |slot: &Slot| slab.get(slot.place()).key() == key.bytes;
        let Some(slot) = table.find_mut(table_hash(key.hash), is_key) else {
            return nothing;
        };
        slot.add_use();
        let packed = slab.get(slot.place());
        let held = packed.stamp();
        if self.flushes.covers(key.bytes, held) {
            return nothing;
        }
        if held.newest() > expiry.version {
            return ExpiryChange::Superseded { by: held };
        }
        if packed.is_expired(now) {
            return nothing;
        }
        let expired_at_before = packed.expires_at();
        let mut now_held = packed.summary();
        // Nothing changes: the stamp stays the same, so that no repair is needed.
        let no_change = (expired_at_before.is_none() && expiry.at.is_none())
            || of.is_some_and(|of| of < held.value)
            || !now_held.is_live(now)
            // Only an update can change that.
            || !now_held.kind.is_clear(false);
        if packed.is_value() && !no_change {
            let before = Held::of(packed);
            let share_before = self.share(key.hash, packed.record());
            let replaced = self.before_change(key, packed, expiry.version.hlc);
            let place = slab.restamp(slot.place(), |held| with_expiry(held, expiry));
            if self.unsaved.may_log(key) {
                self.unsaved.note(key, slab.get(place), replaced);
            }
            self.changes.note(key.hash);
            self.tell_observer(key, Some(slab.get(place).stamp()));
            slot.set_changed(place);
            let packed = slab.get(place);
            let changed = packed.record();
            let share = self.share(key.hash, changed);
            digests.change(place_in_group(key.partition), Some(share_before), share);
            self.count(total, before, Held::of(packed));
            now_held = self.show_change(key, now_held, packed.summary());
            due.note(share, changed, digests.epoch());
            self.compact(table, slab);
        }
        ExpiryChange::Done {
            now_held: Some(now_held),
            expired_at_before,
        }
    }
}

fn with_expiry(held: RecordRef<'_>, expiry: Expiry) -> RecordRef<'_> {
    let changed = RecordRef { expiry, ..held };
    RecordRef {
        covers: covers(changed, held),
        ..changed
    }
}
