//! Records that were rewritten without a change, for nodes that know no content versions.

use super::slab::Slot;
use super::{Group, Held, ListedRecord, Store, group_of, place_in_group, table_hash};
use crate::model::HashedKey;

impl Store {
    /// A record of a page as older nodes need it.
    #[must_use]
    pub fn listed_for_older_nodes<'a>(&self, listed: ListedRecord<'a>) -> ListedRecord<'a> {
        let record = listed.record.for_older_nodes();
        let digest = self
            .hasher
            .digest_of(self.hasher.hash(listed.key), record.stamp());
        ListedRecord {
            record,
            digest,
            ..listed
        }
    }

    /// Converts the record of a key: see [`RecordRef::for_older_nodes`](crate::model::RecordRef::for_older_nodes).
    #[cold]
    pub fn convert_for_older_nodes(&self, key: HashedKey<'_>) {
        let Some(mut group) = self.groups.get_mut(&group_of(key.partition)) else {
            return;
        };
        let Group {
            table,
            slab,
            digests,
            total,
            ..
        } = &mut *group;
        let is_key = |slot: &Slot| slab.get(slot.place()).key() == key.bytes;
        let Some(slot) = table.find_mut(table_hash(key.hash), is_key) else {
            return;
        };
        let packed = slab.get(slot.place());
        if packed.record().for_older_nodes().stamp() == packed.stamp() {
            return;
        }
        let (held, share) = (Held::of(packed), self.share(key.hash, packed.record()));
        slot.set_place(slab.restamp(slot.place(), |record| record.for_older_nodes()));
        let packed = slab.get(slot.place());
        let new_share = self.share(key.hash, packed.record());
        digests.change(place_in_group(key.partition), Some(share), new_share);
        self.count(total, held, Held::of(packed));
    }
}
