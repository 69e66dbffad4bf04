//! Flushed databases: everything that was written up to the flush is ignored.
//!
//! For each database, the store holds the version of its last flush. Records up to that version are
//! ignored at once, and freed later, a group at a time. If such a record arrives again, by a hint, a
//! repair or a replica that was down, it is older than the flush and is refused.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{RwLock, RwLockReadGuard, RwLockWriteGuard};

use bytes::Bytes;

use super::{Held, Store};
use quorate_core::model::{
    Database, DatabaseSet, Flushes, KeyHasher, Millis, PartitionId, Prior, Stamp, Version,
    read_lock, write_lock,
};

/// The last flush of each database.
#[derive(Debug, Default)]
pub struct HeldFlushes {
    /// Most stores have no flush, which is checked first.
    is_any: AtomicBool,
    state: RwLock<State>,
    /// Held for reading while a record is read and replaced by one that results from it. A flush gets
    /// its version while no such replacement is in progress. So what results from a flushed record is
    /// older than the flush.
    order: RwLock<()>,
}

#[derive(Debug, Default)]
struct State {
    of: Flushes,
    /// The last flush of each database that another node has applied too: the one in `of`, or an earlier one.
    shared: Flushes,
    /// The encoded flushes, which are sent with every frame.
    encoded: Option<Bytes>,
    /// Up to which version the ring has given up each partition, and the hash that finds that of a key.
    emptied: Option<(KeyHasher, Vec<Version>)>,
}

impl State {
    fn encode(&mut self) {
        self.encoded = self.of.encode();
    }
}

impl HeldFlushes {
    /// The version that a value of this key must exceed; older values are ignored.
    #[inline]
    pub fn of(&self, key: &[u8]) -> Option<Version> {
        if !self.is_any.load(Ordering::Acquire) {
            return None;
        }
        let state = self.state();
        let emptied = state.emptied.as_ref().and_then(|(hasher, all)| {
            let number = (u128::from(hasher.hash(key)) * all.len() as u128) >> 64;
            all.get(usize::try_from(number).ok()?).copied()
        });
        Some(state.of.of(Database::split(key).0)).max(emptied)
    }

    /// Whether a flush covers the record that is held for this key. Only the version of its value
    /// matters: a later change of expiry does not save an older value from a flush.
    #[inline]
    pub fn covers(&self, key: &[u8], stamp: Stamp) -> bool {
        self.of(key).is_some_and(|by| stamp.value <= by)
    }

    /// The flush that covers this state, if it was flushed before it arrived.
    #[inline]
    pub(super) fn passed_by(&self, key: &[u8], stamp: Stamp) -> Option<Prior> {
        let by = self.of(key)?;
        (stamp.value <= by).then(|| Prior::of(by))
    }

    /// Flushes everything in a database up to this version; returns whether this changed anything.
    pub fn flush(&self, database: Database, up_to: Version) -> bool {
        self.flush_all([database].into_iter().collect(), || up_to)
    }

    /// Flushes everything in some databases up to the version that `stamp` returns. `stamp` is called
    /// while no [`Store::replace`] is in progress, so its version exceeds what those have written.
    /// Returns whether this changed anything.
    pub fn flush_all(&self, databases: DatabaseSet, stamp: impl FnOnce() -> Version) -> bool {
        let _order = write_lock(&self.order);
        let up_to = stamp();
        let mut state = self.state_mut();
        let mut is_news = false;
        for database in databases.iter() {
            is_news |= state.of.raise(database, up_to);
        }
        if is_news {
            state.encode();
            self.is_any.store(true, Ordering::Release);
        }
        is_news
    }

    /// Another node has applied this flush too: it stays valid if a later one, by a wrong clock, is
    /// forgotten.
    pub fn share(&self, database: Database, up_to: Version) {
        let mut state = self.state_mut();
        if state.of.of(database) >= up_to {
            state.shared.raise(database, up_to);
        }
    }

    /// The last flush of each database that another node has applied too.
    #[must_use]
    pub fn shared(&self) -> Flushes {
        self.state().shared
    }

    /// The version of the last flush of each database.
    #[must_use]
    pub fn all(&self) -> Flushes {
        self.state().of
    }

    /// The versions of the last flush of each database, encoded; `None`: there was no flush.
    #[must_use]
    #[inline]
    pub fn encoded(&self) -> Option<Bytes> {
        if !self.is_any.load(Ordering::Acquire) {
            return None;
        }
        self.state().encoded.clone()
    }

    /// While this is held, no flush gets its version.
    pub(super) fn hold_off(&self) -> RwLockReadGuard<'_, ()> {
        read_lock(&self.order)
    }

    fn state(&self) -> RwLockReadGuard<'_, State> {
        read_lock(&self.state)
    }

    fn state_mut(&self) -> RwLockWriteGuard<'_, State> {
        write_lock(&self.state)
    }
}

impl Store {
    /// Flushes these partitions of all databases up to a version. Returns whether this changed anything.
    pub fn empty(&self, partitions: &BTreeSet<PartitionId>, up_to: Version) -> bool {
        let mut state = self.flushes.state_mut();
        let mut is_news = false;
        let (_, all) = state.emptied.get_or_insert_with(|| {
            (
                self.hasher,
                vec![Version::default(); self.limits.partitions as usize],
            )
        });
        for partition in partitions {
            if let Some(last) = all
                .get_mut(usize::from(partition.0))
                .filter(|last| **last < up_to)
            {
                *last = up_to;
                is_news = true;
            }
        }
        self.flushes.is_any.store(true, Ordering::Release);
        if is_news && self.keys() > 0 {
            self.unsaved.on_dropped();
            self.moments.end_all();
        }
        is_news
    }

    /// Forgets which partitions were emptied, and the floors of evictions and purges.
    pub fn forget_floors(&self) {
        self.flushes.state_mut().emptied = None;
        for mut group in self.groups.ungated.iter_mut() {
            group.purges = None;
            if let Some(evictions) = &mut group.evictions {
                evictions.forget_after(Version::default());
            }
        }
    }

    /// Forgets everything in a group with a later version than this, which no other node has. Returns
    /// the partitions that have lost records that way; promises are dropped in all of them.
    pub fn forget_after(&self, number: u16, last: Version) -> Vec<PartitionId> {
        let mut state = self.flushes.state_mut();
        let State { of, shared, .. } = &mut *state;
        shared.forget_after(last, &Flushes::default());
        if of.forget_after(last, shared) {
            state.encode();
        }
        drop(state);
        let Some(mut group) = self.groups.get_mut(&number) else {
            return Vec::new();
        };
        let group = &mut *group;
        let mut lost = Vec::new();
        group.promises.forget_after(last);
        if let Some(purges) = &mut group.purges {
            purges.forget_after(last);
        }
        if let Some(evictions) = &mut group.evictions {
            evictions.forget_after(last);
        }
        group.table.retain(|slot| {
            let packed = group.slab.get(slot.place());
            let is_later = packed.stamp().newest() > last;
            if is_later {
                self.count(&mut group.total, Held::of(packed), Held::default());
                lost.push(self.partition_of(self.hasher.hash(packed.key())));
                group.slab.remove(slot.place());
            }
            !is_later
        });
        if !lost.is_empty() {
            self.unsaved.on_dropped();
            self.moments.end_all();
            let epoch = group.digests.epoch();
            self.recount(group, epoch);
            self.tidy(group);
        }
        lost.sort_unstable();
        lost.dedup();
        lost
    }

    /// Frees the flushed records of a group. Returns how many there were.
    pub fn free_flushed(&self, number: u16) -> u64 {
        let Some(mut group) = self.groups.get_mut(&number) else {
            return 0;
        };
        let group = &mut *group;
        let mut freed = 0;
        group.table.retain(|slot| {
            let packed = group.slab.get(slot.place());
            let is_over =
                !packed.is_unreadable() && self.flushes.covers(packed.key(), packed.stamp());
            if is_over {
                group.expired += u64::from(self.counts_as_expired(packed, Millis(u64::MAX)));
                self.count(&mut group.total, Held::of(packed), Held::default());
                group.promises.forget(packed.stamp().newest());
                group.slab.remove(slot.place());
                freed += 1;
            }
            !is_over
        });
        if freed > 0 {
            let epoch = group.digests.epoch();
            self.recount(group, epoch);
            self.tidy(group);
        }
        freed
    }

    /// The number of live values of a database in a group, by partition.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn count_live(
        &self,
        number: u16,
        database: Database,
        now: Millis,
    ) -> Vec<(PartitionId, u32)> {
        let mut counted = Vec::new();
        self.count_keys(number, now, true, &mut counted);
        counted
            .iter()
            .map(|keys| (keys.partition, keys.count(database)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;

    use super::super::{Applied, ExpiryChange, Limits};
    use super::*;
    use quorate_core::model::{Digest, Expiry, HashedKey, HlcTime, KeyHasher, NodeTag, Record};

    fn version(hlc: u64) -> Version {
        Version {
            hlc: HlcTime(hlc),
            node: NodeTag(1),
        }
    }

    #[test]
    fn versions_of_a_wrong_clock_are_forgotten() {
        let hasher = KeyHasher::new("test");
        let limits = Limits {
            partitions: 16,
            tombstone_age: Duration::from_secs(600),
        };
        let store = Store::new(hasher, limits);
        let key = |bytes: &'static [u8]| {
            let hash = hasher.hash(bytes);
            HashedKey {
                bytes,
                hash,
                partition: store.partition_of(hash),
            }
        };
        let put = |name, hlc| {
            let record = Record::value(version(hlc), None, Bytes::from_static(b"v"));
            store.apply(key(name), (&record).into(), Millis(1))
        };
        put(b"sane", 5);
        put(b"future", 500);
        // Other nodes have applied the first flush, but not the second one.
        put(b"flushed", 3);
        for hlc in [4, 400] {
            store.flushes.flush(Database::default(), version(hlc));
            if hlc == 4 {
                store.flushes.share(Database::default(), version(hlc));
            }
        }
        store.flushes.share(Database::default(), version(900));
        assert_eq!(
            store.forget_after(0, version(9)),
            [key(b"future").partition]
        );
        assert!(store.summary(key(b"sane"), Millis(1)).is_some());
        assert!(store.summary(key(b"future"), Millis(1)).is_none());
        assert_eq!(store.flushes.of(b"any"), Some(version(4)));
        assert!(store.summary(key(b"flushed"), Millis(1)).is_none());
        assert_eq!((store.free_flushed(0), store.keys()), (1, 1));
        let prior = Prior::default();
        assert_eq!(put(b"future", 6), Applied::Applied { prior });
    }

    #[test]
    fn a_flush_takes_effect_at_once_and_older_writes_are_refused() {
        let hasher = KeyHasher::new("test");
        let limits = Limits {
            partitions: 16,
            tombstone_age: Duration::from_secs(600),
        };
        let store = Store::new(hasher, limits);
        let key = |bytes: &'static [u8]| {
            let hash = hasher.hash(bytes);
            HashedKey {
                bytes,
                hash,
                partition: store.partition_of(hash),
            }
        };
        let now = Millis(1);
        let put = |name, hlc| {
            let record = Record::value(version(hlc), None, Bytes::from_static(b"v"));
            store.apply(key(name), (&record).into(), now)
        };
        let is_there = |name| store.summary(key(name), now).is_some();
        let mine = &b"mine"[..];
        let other = &b"\xfe\x01other"[..];
        put(mine, 5);
        put(other, 5);
        assert!(store.flushes.flush(Database::default(), version(7)));
        assert!(!store.flushes.flush(Database::default(), version(6)));
        assert!(!is_there(mine) && is_there(other));
        let by = Prior::of(version(7));
        assert_eq!(put(mine, 6), Applied::Superseded { by });
        let count = |database| -> u32 {
            let counts = store.count_live(0, database, now);
            counts.iter().map(|(_, count)| count).sum()
        };
        let one = Database::try_from(1).unwrap();
        assert_eq!((count(Database::default()), count(one)), (0, 1));
        assert_eq!(
            (store.keys(), store.free_flushed(0), store.keys()),
            (2, 1, 1)
        );
        let prior = Prior::default();
        assert_eq!(put(mine, 8), Applied::Applied { prior });
        assert!(is_there(mine));
        store.flushes.flush(one, version(9));
        store.flushes.flush(Database::default(), version(9));
        assert_eq!(store.free_flushed(0), 2);
        let digests = Store::partitions_of(0).map(|partition| store.present(partition));
        assert!(
            digests
                .into_iter()
                .all(|digest| digest == Digest::default())
        );
    }

    #[test]
    fn a_change_of_expiry_does_not_save_a_value_from_an_earlier_flush() {
        let hasher = KeyHasher::new("test");
        let limits = Limits {
            partitions: 16,
            tombstone_age: Duration::from_secs(600),
        };
        let key = HashedKey {
            bytes: b"k",
            hash: 7,
            partition: PartitionId(0),
        };
        let now = Millis(1);
        // It missed the flush, and applies a newer change of expiry.
        let missed = Store::new(hasher, limits);
        let old = Record::value(version(5), None, Bytes::from_static(b"old"));
        missed.apply(key, (&old).into(), now);
        let expiry = Expiry {
            version: version(150),
            at: Some(Millis(9_000)),
        };
        missed.change_expiry(key, expiry, now);
        let changed = missed.read(key, now, |record| record.unwrap().to_record());
        assert_eq!(changed.stamp().newest(), version(150));
        // A store that knows the flush does not apply the value, and does not keep it.
        let knows = Store::new(hasher, limits);
        knows.flushes.flush(Database::default(), version(60));
        let by = Prior::of(version(60));
        let taken = knows.apply(key, (&changed).into(), now);
        assert_eq!(taken, Applied::Superseded { by });
        missed.flushes.flush(Database::default(), version(60));
        assert!(missed.flushes.covers(key.bytes, changed.stamp()));
        assert_eq!(missed.summary(key, now), None);
        // One more change of expiry does not restore it.
        let later = Expiry {
            version: version(151),
            at: None,
        };
        let nothing = ExpiryChange::Done {
            now_held: None,
            expired_at_before: None,
        };
        assert_eq!(missed.change_expiry(key, later, now), nothing);
        assert_eq!((missed.free_flushed(0), missed.keys()), (1, 0));
    }
}
