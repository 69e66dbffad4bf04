//! The records of this node, by partition and key.
//!
//! The store does not use rings, peers or clocks: its caller passes in `now` and versions. It is the
//! only user of dashmap, which shards groups of sixteen neighbouring partitions. A group has a slab of
//! records, a table of their places, and a digest for each partition. So a record and the digest that
//! counts it change under one lock. Groups are used instead of single partitions because the data that
//! look-ups need of 256 groups stays in the processor's cache, and that of 4,096 partitions did not.

mod acceptor;
mod account;
mod batch;
mod catalog;
mod changes;
mod compare;
mod digests;
mod dump;
mod evict;
mod expired;
mod expiry;
mod flush;
mod in_place;
mod inventory;
mod largest;
mod listing;
mod log_entry;
mod merge;
mod moments;
mod observed;
mod packed;
mod prefetch;
mod purge;
mod saved;
mod scan;
mod settled;
mod share;
mod slab;
mod together;
mod unsaved;
mod uses;

use std::ops::DerefMut;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use digests::{DigestShare, Digests, GROUP};
use evict::{Estimate, EvictionStats, Evictions, Exempt, Followed};
use expired::ExpiryWatch;
pub use flush::HeldFlushes;
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use packed::Packed;
use slab::{Slab, SlabPlace, Slot};

use self::acceptor::pins::Pins;
use self::acceptor::promises::Promises;
use self::catalog::Catalog;
use self::changes::ChangeLog;
use self::packed::Layout;
use self::purge::{Churn, Purges};
use self::slab::Arrival;
pub use acceptor::pins::{Pin, Unpinnable};
pub use acceptor::{Accepted, Floors, Promised, PromisedRecord, Proposal};
pub use batch::Batch;
pub use compare::{Rolled, Scrubbed, States};
pub use dump::PartitionDump;
pub use evict::{EvictedRecords, Eviction, EvictionCheck, EvictionReport, Exemption, HitEstimate};
pub use expired::{ExpiredKey, ExpiryObserver};
pub use expiry::ExpiryChange;
pub use inventory::Inventory;
pub use largest::LargestValues;
pub use listing::ListedKey;
pub use log_entry::{LogEntry, base_name};
pub use merge::Merge;
pub use moments::{MomentPage, Moments};
pub use observed::ChangeObserver;
pub use packed::ReadyRecord;
pub use prefetch::PrefetchedHashes;
pub use purge::{CopySource, Origin, PurgeVote, TombstoneId};
use quorate_core::model::{
    Body, Epoch, HashedKey, KeyHasher, KeyUsage, Kind, Millis, PartitionId, Prior, Record,
    RecordRef, Summary, Tag, Version,
};
pub use saved::SavedRecord;
pub use scan::{KeyList, KeyState, ListedRecord, ScanSlice, SizedRecord};
pub use settled::{SettledState, TablePlace};
pub use share::Share;
use together::GatedGroups;
pub use together::Replacement;
pub use unsaved::Unsaved;

/// All records of one node.
#[derive(Debug)]
pub struct Store {
    hasher: KeyHasher,
    limits: Limits,
    groups: GatedGroups,
    /// The last flush of each database.
    pub flushes: Arc<HeldFlushes>,
    /// The changes that wait for the write log.
    pub unsaved: Unsaved,
    /// What backups need of earlier records.
    pub moments: Moments,
    /// The newest digest epoch that any group was advanced to.
    epoch: AtomicU64,
    keys: AtomicU64,
    tombstones: AtomicU64,
    tombstone_bytes: AtomicU64,
    /// See [`Store::leave_tombstones_until`].
    tombstones_until: AtomicU64,
    /// See [`Store::take_purged`].
    purged: AtomicU64,
    /// See [`Store::is_churning`].
    churn: std::sync::Mutex<Churn>,
    bytes: AtomicU64,
    /// The length of the longest record that was ever held.
    longest: AtomicU64,
    /// Whether a transaction may have locked some key.
    has_locked: AtomicBool,
    /// How many keys are pinned.
    pins: AtomicU64,
    /// Whether the store has ever held anything but strings.
    has_collections: AtomicBool,
    evictions: EvictionStats,
    exempt: Exempt,
    estimate: Estimate,
    changes: ChangeLog,
    observer: OnceLock<Arc<dyn ChangeObserver>>,
    expiries: ExpiryWatch,
    /// The groups in which scans have lately needed an order.
    ordered: std::sync::Mutex<Vec<u16>>,
}

/// The settings of a store.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// How many partitions there are.
    pub partitions: u32,
    /// The age from which a tombstone may be purged: from then on digests leave it out. It must be the
    /// same on all nodes.
    pub tombstone_age: Duration,
}

/// The result of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applied {
    /// The write was applied, and is what the store holds now.
    Applied {
        /// The state that the write replaced.
        prior: Prior,
    },
    /// The store holds a newer record, and keeps it.
    Superseded {
        /// The newer state that the store holds.
        by: Prior,
    },
    /// The store holds nothing newer, but has promised to accept nothing older than this.
    Promised {
        /// The ballot.
        ballot: Version,
    },
}

impl Store {
    /// An empty store that hashes keys with `hasher`.
    #[must_use]
    pub fn new(hasher: KeyHasher, limits: Limits) -> Self {
        Self {
            hasher,
            limits,
            groups: GatedGroups::default(),
            flushes: Arc::default(),
            unsaved: Unsaved::default(),
            moments: Moments::default(),
            epoch: AtomicU64::new(0),
            keys: AtomicU64::new(0),
            tombstones: AtomicU64::new(0),
            tombstone_bytes: AtomicU64::new(0),
            purged: AtomicU64::new(0),
            tombstones_until: AtomicU64::new(0),
            churn: std::sync::Mutex::default(),
            bytes: AtomicU64::new(0),
            longest: AtomicU64::new(0),
            has_locked: AtomicBool::new(false),
            pins: AtomicU64::new(0),
            has_collections: AtomicBool::new(false),
            evictions: EvictionStats::default(),
            exempt: Exempt::default(),
            estimate: Estimate::default(),
            changes: ChangeLog::default(),
            observer: OnceLock::new(),
            expiries: ExpiryWatch::default(),
            ordered: std::sync::Mutex::default(),
        }
    }

    /// Reads a record in place: `read` runs under the partition's lock and must be short. It gets
    /// `None` if there is no record, or one that has expired at `now`. Tombstones are records.
    pub fn read<T>(
        &self,
        key: HashedKey<'_>,
        now: Millis,
        read: impl FnOnce(Option<RecordRef<'_>>) -> T,
    ) -> T {
        self.read_with_floor(key, now, |record, _floor| read(record))
    }

    /// Reads a record in place like `Store::read`, and also passes the eviction floor of the partition to `read`: see
    /// [`Store::eviction_floor`].
    pub fn read_with_floor<T>(
        &self,
        key: HashedKey<'_>,
        now: Millis,
        read: impl FnOnce(Option<RecordRef<'_>>, Version) -> T,
    ) -> T {
        let shown = self.look_up(key, now, |found, floor| match found {
            Some(packed) if packed.is_long_collection() => {
                Err((read, shared(packed).map(Box::new), floor))
            }
            Some(packed) => Ok(packed.show(|record| read(Some(record), floor))),
            None => Ok(read(None, floor)),
        });
        shown
            .unwrap_or_else(|(read, long, floor)| read(long.as_deref().map(RecordRef::from), floor))
    }

    fn look_up<T>(
        &self,
        key: HashedKey<'_>,
        now: Millis,
        read: impl FnOnce(Option<Packed<'_>>, Version) -> T,
    ) -> T {
        let Some(group) = self.groups.get(&group_of(key.partition)) else {
            return read(None, Version::default());
        };
        let found = self.use_in(&group, key);
        let found = found.filter(|packed| !packed.is_expired(now));
        if self.estimate.follows(key.hash) {
            let value = found.filter(|packed| packed.is_value());
            self.estimate.on_read(key.hash, value.map(Followed::of));
        }
        let floor = group.eviction_floor(key.partition);
        let floor = match found {
            Some(_) => floor,
            None => self.exempt.floor(key.bytes, floor),
        };
        read(found, floor)
    }

    /// The record of a key, unless it was flushed.
    fn find_in<'a>(&self, group: &'a Group, key: HashedKey<'_>) -> Option<Packed<'a>> {
        let (_, found) = group.find(key)?;
        (!self.flushes.covers(key.bytes, found.stamp())).then_some(found)
    }

    /// The record of a key, unless it was flushed. Eviction counts the call as a use: a read makes one such call, and so
    /// does each round of an update. A transaction counts when it locks the key, and not again.
    #[inline(always)]
    fn use_in<'a>(&self, group: &'a Group, key: HashedKey<'_>) -> Option<Packed<'a>> {
        let (slot, found) = group.find(key)?;
        if found.kind() != Kind::Locked {
            slot.add_use();
        }
        // Usually nothing was flushed, and the stamp need not be read.
        let flush = self.flushes.of(key.bytes);
        flush
            .is_none_or(|by| found.stamp().value > by)
            .then_some(found)
    }

    /// What eviction knows of a key. Unlike a read, this does not count as a use.
    #[must_use]
    pub fn usage(&self, key: HashedKey<'_>) -> Option<KeyUsage> {
        let group = self.groups.get(&group_of(key.partition))?;
        let (slot, packed) = group.find(key)?;
        let summary = packed.summary();
        (!self.flushes.covers(key.bytes, summary.stamp)).then(|| KeyUsage {
            summary,
            is_used: slot.uses() > 0,
            is_main: slot.is_main(),
        })
    }

    /// The record of a key, if its value is a large collection or a long string. It shares the memory of the store.
    #[must_use]
    pub fn collection(&self, key: HashedKey<'_>, now: Millis) -> Option<Record> {
        {
            // Another value is read next, which must count as one use.
            let group = self.groups.get(&group_of(key.partition))?;
            self.find_in(&group, key)?.entries()?;
        }
        self.look_up(key, now, |found, _| shared(found?))
    }

    /// Whether a key holds a large collection to which the difference in this record applies entry by entry.
    #[must_use]
    pub fn takes_change(&self, key: HashedKey<'_>, change: RecordRef<'_>) -> bool {
        let group = self.groups.get(&group_of(key.partition));
        let held = group
            .as_ref()
            .and_then(|group| self.find_in(group, key)?.entries());
        held.zip(change.value)
            .is_some_and(|(held, value)| held.takes(change.kind, value))
    }

    /// The state of a key, without its value.
    #[must_use]
    pub fn summary(&self, key: HashedKey<'_>, now: Millis) -> Option<Summary> {
        self.summary_with_floor(key, now).0
    }

    /// The lock that a transaction has on a key.
    #[must_use]
    pub fn lock_of(&self, key: HashedKey<'_>) -> Option<quorate_core::model::KeyLock> {
        let group = self.groups.get(&Self::group(key.partition))?;
        self.find_in(&group, key)?.lock()
    }

    /// The state of a key without its value, and the eviction floor of its partition: see [`Store::eviction_floor`].
    #[must_use]
    pub fn summary_with_floor(
        &self,
        key: HashedKey<'_>,
        now: Millis,
    ) -> (Option<Summary>, Version) {
        self.look_up(key, now, |found, floor| (found.map(Packed::summary), floor))
    }

    /// Applies a record if it is newer than the one that is held, and than any promise for the key.
    /// Applying the same one twice is harmless.
    pub fn apply(&self, key: HashedKey<'_>, record: RecordRef<'_>, now: Millis) -> Applied {
        self.apply_arriving(key, Arriving::new(record), now)
    }

    /// Applies a large record like `apply`. It is already packed in `ready`, so it is not copied.
    pub fn apply_ready(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        ready: ReadyRecord,
        now: Millis,
    ) -> Applied {
        let arriving = Arriving {
            ready: Some(ready),
            ..Arriving::new(record)
        };
        self.apply_arriving(key, arriving, now)
    }

    fn apply_arriving(
        &self,
        key: HashedKey<'_>,
        mut arriving: Arriving<'_>,
        now: Millis,
    ) -> Applied {
        arriving.pack_if_large(key);
        let mut group = self.group_mut(key.partition);
        // Under the lock: once a flush has freed the older records of this group, no older one can be
        // added.
        if let Some(by) = self.flushes.passed_by(key.bytes, arriving.record.stamp()) {
            return Applied::Superseded { by };
        }
        let version = arriving.record.version;
        let applied = self.apply_in(&mut group, key, arriving, now);
        if !version.is_plain() && matches!(applied, Applied::Applied { .. }) {
            group.on_copied(key.hash, version, now);
        }
        applied
    }

    #[inline]
    fn apply_in(
        &self,
        group: &mut Group,
        key: HashedKey<'_>,
        arriving: Arriving<'_>,
        now: Millis,
    ) -> Applied {
        let summary = |group: &Group| self.find_in(group, key).map(|packed| packed.summary());
        if let Some(ballot) = group.pins.keeps_out(key.hash, &arriving)
            && summary(group).is_none_or(|held| held.stamp < arriving.record.stamp())
        {
            return Applied::Promised { ballot };
        }
        self.note_kind(arriving.record.kind);
        let watched = self.comparer().map(|observer| (observer, summary(group)));
        let applied = self.write_in(group, key, arriving, now);
        if let (Some((observer, before)), Applied::Applied { .. }) = (watched, &applied) {
            observer.on_record(key, before, summary(group));
        }
        applied
    }

    fn write_in(
        &self,
        group: &mut Group,
        key: HashedKey<'_>,
        mut arriving: Arriving<'_>,
        now: Millis,
    ) -> Applied {
        let Group {
            table,
            slab,
            digests,
            promises,
            evictions,
            purges,
            expired,
            ..
        } = group;
        let record = arriving.pack_if_large(key).record;
        let time = record.stamp().newest().hlc;
        if table.len() == table.capacity() {
            self.rebuild(table, slab);
        }
        let is_key = |slot: &Slot| slab.get(slot.place()).key() == key.bytes;
        let rehash = |slot: &Slot| table_hash(self.hasher.hash(slab.get(slot.place()).key()));
        let (changed, place, replaced) = match table.entry(table_hash(key.hash), is_key, rehash) {
            Entry::Vacant(vacant) => {
                self.moments.before_change(key, None, time);
                if let Some(purges) = purges.as_ref().filter(|all| all.keeps_out(key, &arriving)) {
                    let by = Prior::of(purges.floor(key.partition));
                    return Applied::Superseded { by };
                }
                let floor = |floor| self.exempt.floor(key.bytes, floor);
                let admitted = match evictions {
                    Some(past) => past.admit(key, &arriving, floor, now, &self.evictions),
                    None => Ok(Arrival::New),
                };
                let arrival = match admitted.map_err(Prior::of) {
                    Ok(arrival) => arrival,
                    Err(by) => return Applied::Superseded { by },
                };
                if let Some(ballot) = promises.keeps_out(key.hash, record, None) {
                    return Applied::Promised { ballot };
                }
                let after = Held::arriving(key.bytes, &arriving);
                let place = insert(slab, key.bytes, record, arriving.ready);
                vacant.insert(Slot::new(place, arrival));
                let share = self.share(key.hash, record);
                digests.change(place_in_group(key.partition), None, share);
                let changed = Changed {
                    prior: Prior::default(),
                    before: Held::default(),
                    after,
                    share: Some(share),
                };
                (changed, place, None)
            }
            Entry::Occupied(mut occupied) => {
                let replaced = self.before_change(key, slab.get(occupied.get().place()), time);
                let replaced = arriving.replaced.take().or(replaced);
                let of_group = GroupParts {
                    slab,
                    digests,
                    promises,
                    expired,
                };
                match self.replace_in(of_group, occupied.get_mut(), key, arriving, now) {
                    Ok(changed) => (changed, occupied.get().place(), replaced),
                    Err(refused) => return refused,
                }
            }
        };
        if self.unsaved.may_log(key) {
            self.unsaved.note(key, slab.get(place), replaced);
        }
        self.end_write(group, key, record, &changed)
    }

    /// Accounts for a record that a key has taken.
    #[inline]
    fn end_write(
        &self,
        group: &mut Group,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        changed: &Changed,
    ) -> Applied {
        if let Some(share) = changed.share {
            let epoch = group.digests.epoch();
            group.due.note(share, record, epoch);
            group.has_aged |= record.hides_from().is_some() && !share.is_counted(epoch);
        }
        self.on_written(key, record, changed.after.bytes);
        group.promises.on_taken(key.hash, record.stamp());
        self.compact(&mut group.table, &mut group.slab);
        self.count(&mut group.total, changed.before, changed.after);
        group.longest = group.longest.max(changed.after.bytes);
        let prior = changed.prior;
        Applied::Applied { prior }
    }

    /// Tells all who follow changes of a record that takes so many bytes.
    fn on_written(&self, key: HashedKey<'_>, record: RecordRef<'_>, bytes: u64) {
        let key_hash = key.hash;
        self.changes.note(key_hash);
        self.tell_observer(key, (!record.kind.is_mergeable()).then(|| record.stamp()));
        if self.estimate.follows(key_hash) {
            self.estimate
                .on_write(key_hash, Followed::written(record, bytes));
        }
    }

    /// A cheap check that saves [`Store::collection`] where there are only strings.
    #[must_use]
    pub fn may_have_collections(&self) -> bool {
        self.has_collections.load(Ordering::Relaxed)
    }

    fn note_kind(&self, kind: Kind) {
        if kind != Kind::String && !self.may_have_collections() {
            self.has_collections.store(true, Ordering::Relaxed);
        }
        if kind == Kind::Locked {
            self.has_locked.store(true, Ordering::Relaxed);
        }
    }

    /// Replaces the record in a slot, if it is not newer.
    #[inline]
    fn replace_in(
        &self,
        GroupParts {
            slab,
            digests,
            promises,
            expired,
        }: GroupParts<'_>,
        slot: &mut Slot,
        key: HashedKey<'_>,
        arriving: Arriving<'_>,
        now: Millis,
    ) -> Result<Changed, Applied> {
        let after = Held::arriving(key.bytes, &arriving);
        let Arriving {
            record,
            ready,
            is_merged,
            ..
        } = arriving;
        let place = slot.place();
        let packed = slab.get(place);
        let prior = self.prior(packed, now);
        let held = packed.record();
        if held.kind != Kind::Locked {
            slot.add_use();
        }
        if held.stamp() > record.stamp() && !is_merged {
            self.cover(key, record, slab, digests, slot);
            return Err(Applied::Superseded { by: prior });
        }
        let too_old = promises.keeps_out(key.hash, record, Some(held.version));
        if let Some(ballot) = too_old.filter(|_| held.stamp() != record.stamp()) {
            return Err(Applied::Promised { ballot });
        }
        if !prior.live {
            self.note_overwritten(key, packed, record, now);
            // A record that keeps the expiry is counted when it is freed.
            let is_gone = record.value.is_none() || record.expiry.at != held.expiry.at;
            *expired += u64::from(is_gone && self.counts_as_expired(packed, now));
        }
        let before = Held::of(packed);
        let share = if packed.is_plain() && record.is_plain() {
            // By far the most common overwrite.
            self.overwrite(digests, key, held.version, record.version);
            slot.set_changed(put(slab, place, record, ready));
            None
        } else {
            let share_before = self.share(key.hash, held);
            let record = RecordRef {
                covers: covers(record, held),
                ..record
            };
            slot.set_changed(put(slab, place, record, ready));
            let share = self.share(key.hash, record);
            digests.change(place_in_group(key.partition), Some(share_before), share);
            Some(share)
        };
        Ok(Changed {
            prior,
            before,
            after,
            share,
        })
    }

    /// Updates the digest when one plain record replaces another.
    #[inline]
    fn overwrite(&self, digests: &mut Digests, key: HashedKey<'_>, old: Version, new: Version) {
        let digest = |version| self.hasher.digest_of_write(key.hash, version);
        let epoch = Epoch::of(new.hlc.millis());
        digests.overwrite(
            place_in_group(key.partition),
            epoch,
            digest(old),
            digest(new),
        );
    }

    fn prior(&self, packed: Packed<'_>, now: Millis) -> Prior {
        if self.flushes.covers(packed.key(), packed.stamp()) {
            return Prior::default();
        }
        Prior {
            stamp: Some(packed.stamp()),
            live: packed.is_live(now),
        }
    }

    /// Records in the held record that an older one was seen that may expire later: the older one must
    /// not come back when the held one has expired.
    fn cover(
        &self,
        key: HashedKey<'_>,
        older: RecordRef<'_>,
        slab: &mut Slab,
        digests: &mut Digests,
        slot: &mut Slot,
    ) {
        let held = slab.get(slot.place()).record();
        if !covers(held, older) {
            return;
        }
        let before = self.share(key.hash, held);
        let place = slab.restamp(slot.place(), |held| RecordRef {
            covers: true,
            ..held
        });
        slot.set_place(place);
        let after = self.share(key.hash, slab.get(place).record());
        digests.change(place_in_group(key.partition), Some(before), after);
    }

    /// The group of a partition. Most exist already, so look first, and create it only if needed.
    fn group_mut(&self, partition: PartitionId) -> impl DerefMut<Target = Group> {
        let number = group_of(partition);
        match self.groups.get_mut(&number) {
            Some(group) => group,
            None => {
                let epoch = Epoch(self.epoch.load(Ordering::Relaxed));
                let new = || Group::new(epoch, Catalog::new(self.hasher, self.limits.partitions));
                let entry = || self.groups.ungated.entry(number).or_insert_with(new);
                quorate_core::model::Changing(self.groups.enter(entry))
            }
        }
    }

    /// The share of a record in the digest of its partition.
    #[inline]
    fn share(&self, key_hash: u64, record: RecordRef<'_>) -> DigestShare {
        let stamp = record.stamp();
        // The clock of the newer of the two versions.
        let written = stamp.value.hlc.max(stamp.expiry.hlc).millis();
        let until = match (record.hides_from(), record.expiry.at) {
            (Some(from), _) => Some(from.saturating_add(self.limits.tombstone_age)),
            // It will leave a tombstone when it expires, so it is counted like one from the start.
            (None, Some(_)) if record.covers => None,
            (None, Some(at)) => Some(left_out_from(at, self.partition_of(key_hash))),
            (None, None) => None,
        };
        DigestShare {
            digest: self.hasher.digest_of(key_hash, stamp),
            epoch: Epoch::of(written),
            until,
        }
    }

    /// Replaces a table by one with room for at least an eighth more.
    ///
    /// hashbrown would do it by itself, but it would wait for each record in turn. And in a full cache, where the marks of
    /// removed entries use up the room, it would double a table whose records do not become more.
    #[cold]
    fn rebuild(&self, table: &mut HashTable<Slot>, slab: &Slab) {
        let slots: Vec<Slot> = std::mem::take(table).into_iter().collect();
        *table = HashTable::with_capacity(slots.len() + slots.len() / 8 + 1);
        let hash_of = |record: Packed<'_>| table_hash(self.hasher.hash(record.key()));
        for (slot, record) in slab.get_all(&slots, Slot::place) {
            table.insert_unique(hash_of(record), slot.copy(), |slot| {
                hash_of(slab.get(slot.place()))
            });
        }
    }

    /// Closes the holes that removals and replacements have left, if there are many.
    fn compact(&self, table: &mut HashTable<Slot>, slab: &mut Slab) {
        slab.compact(|key, from, to| {
            let hash = table_hash(self.hasher.hash(key));
            if let Some(slot) = table.find_mut(hash, |slot| slot.place() == from) {
                slot.set_place(to);
            }
        });
    }

    /// The partition of a key's hash: its top bits.
    fn partition_of(&self, hash: u64) -> PartitionId {
        // The upper half of the product is less than the number of partitions.
        let number = (u128::from(hash) * u128::from(self.limits.partitions)) >> 64;
        PartitionId(number as u16)
    }

    /// The number of values held; expired ones are counted until they are freed.
    #[must_use]
    pub fn keys(&self) -> u64 {
        self.keys.load(Ordering::Relaxed)
    }

    /// The number of tombstones held.
    #[must_use]
    pub fn tombstones(&self) -> u64 {
        self.tombstones.load(Ordering::Relaxed)
    }

    /// The part of [`Store::bytes`] that tombstones take.
    #[must_use]
    pub fn tombstone_bytes(&self) -> u64 {
        self.tombstone_bytes.load(Ordering::Relaxed)
    }

    /// Bytes of all records: headers, keys and values.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// An upper limit for the length of any record that is held, with its header and its key: a cheap
    /// check that often saves reading the record.
    #[must_use]
    pub fn longest(&self) -> u64 {
        self.longest.load(Ordering::Relaxed)
    }

    /// Updates the counters after a change of one key. An overwrite by a value of the same length, the
    /// most common case, touches no counter.
    fn count(&self, total: &mut Held, before: Held, after: Held) {
        if after.bytes > self.longest() {
            self.longest.fetch_max(after.bytes, Ordering::Relaxed);
        }
        // Wrapping: to subtract, add the two's complement, in one atomic step.
        for (counter, of_group, before, after) in [
            (&self.keys, &mut total.values, before.values, after.values),
            (
                &self.tombstones,
                &mut total.tombstones,
                before.tombstones,
                after.tombstones,
            ),
            (
                &self.tombstone_bytes,
                &mut total.tombstone_bytes,
                before.tombstone_bytes,
                after.tombstone_bytes,
            ),
            (&self.bytes, &mut total.bytes, before.bytes, after.bytes),
        ] {
            if before != after {
                let change = after.wrapping_sub(before);
                counter.fetch_add(change, Ordering::Relaxed);
                *of_group = of_group.wrapping_add(change);
            }
        }
    }
}

/// A record that is to be applied.
struct Arriving<'a> {
    record: RecordRef<'a>,
    /// The packed form of `record`, if it was packed in advance.
    ready: Option<ReadyRecord>,
    /// A majority of the homes held it when this was the eviction floor: see `CopySource::confirmed_at`.
    confirmed_at: Option<Version>,
    /// Whether the arriving record includes the one that is held, whatever their stamps are.
    is_merged: bool,
    origin: Origin,
    /// What the key held, if that was changed in place.
    replaced: Option<batch::Replaced>,
}

impl<'a> Arriving<'a> {
    const fn new(record: RecordRef<'a>) -> Self {
        Self {
            record,
            ready: None,
            confirmed_at: None,
            is_merged: false,
            origin: Origin::Unknown,
            replaced: None,
        }
    }

    #[inline]
    fn pack_if_large(&mut self, key: HashedKey<'_>) -> &Self {
        if self.ready.is_none() && ReadyRecord::is_kept_apart(self.record) {
            self.ready = Some(ReadyRecord::new(key.bytes, self.record));
        }
        self
    }
}

/// What has changed when a record was applied.
struct Changed {
    /// What was there.
    prior: Prior,
    before: Held,
    after: Held,
    /// `None`: a plain record replaced another.
    share: Option<DigestShare>,
}

/// The parts of a group that replacing a record needs, while its table is borrowed.
struct GroupParts<'a> {
    slab: &'a mut Slab,
    digests: &'a mut Digests,
    promises: &'a Promises,
    expired: &'a mut u64,
}

/// A record that shares the memory of its value, if that is stored apart.
fn shared(packed: Packed<'_>) -> Option<Record> {
    let body = Body::Large(Box::new(packed.entries()?.clone().into()));
    Some(Record {
        body,
        ..packed.record().to_record()
    })
}

fn insert(
    slab: &mut Slab,
    key: &[u8],
    record: RecordRef<'_>,
    ready: Option<ReadyRecord>,
) -> SlabPlace {
    match ready {
        Some(ready) => slab.insert_long(ready.into_long(record.covers)),
        None => slab.insert(key, record),
    }
}

fn put(
    slab: &mut Slab,
    place: SlabPlace,
    record: RecordRef<'_>,
    ready: Option<ReadyRecord>,
) -> SlabPlace {
    match ready {
        Some(ready) => slab.replace_by_long(place, ready.into_long(record.covers)),
        None => slab.replace(place, record),
    }
}

/// Whether `newer` must leave a tombstone when it expires, because of `older`, which it replaces. A
/// replica that missed `newer` may hold `older` or an earlier record, which would come back.
fn covers(newer: RecordRef<'_>, older: RecordRef<'_>) -> bool {
    if newer.value.is_none() {
        return false;
    }
    let Some(at) = newer.expiry.at else {
        return false;
    };
    let is_other = newer.stamp() != older.stamp() && !Tag::is_same(newer, older);
    let outlasts = is_other && older.expiry.at.is_none_or(|end| end > at);
    newer.covers || older.covers || older.value.is_none() || outlasts
}

/// A group of neighbouring partitions.
#[derive(Debug)]
struct Group {
    table: HashTable<Slot>,
    slab: Slab,
    due: Due,
    digests: Digests,
    /// There may be tombstones that are old enough to be purged.
    has_aged: bool,
    promises: Promises,
    pins: Pins,
    /// The share of its records in the counters. It is needed because a damaged record does not show
    /// what it was.
    total: Held,
    /// No record takes more memory than this.
    longest: u64,
    /// `None`: nothing was ever evicted.
    evictions: Option<Box<Evictions>>,
    /// `None`: no tombstone was ever purged early.
    purges: Option<Box<Purges>>,
    /// How many values were freed or replaced after their expiry.
    expired: u64,
    /// See [`Store::settle`].
    settled_in: u64,
}

impl Group {
    fn new(epoch: Epoch, catalog: Catalog) -> Self {
        Self {
            table: HashTable::new(),
            slab: Slab::new(catalog),
            due: Due::default(),
            digests: Digests::new(epoch),
            has_aged: false,
            promises: Promises::default(),
            pins: Pins::default(),
            total: Held::default(),
            longest: 0,
            evictions: None,
            purges: None,
            expired: 0,
            settled_in: 0,
        }
    }

    /// See [`Store::eviction_floor`].
    fn eviction_floor(&self, partition: PartitionId) -> Version {
        let floor = |evictions: &Evictions| evictions.floor(place_in_group(partition));
        let evictions = self.evictions.as_deref();
        evictions.map_or_default(floor)
    }

    /// See [`Store::purge_floor`].
    fn purge_floor(&self, partition: PartitionId) -> Version {
        let purges = self.purges.as_deref();
        purges.map_or_default(|purges| purges.floor(partition))
    }

    #[inline(always)]
    fn find(&self, key: HashedKey<'_>) -> Option<(&Slot, Packed<'_>)> {
        for slot in self.table.iter_hash(table_hash(key.hash)) {
            let packed = self.slab.get(slot.place());
            if packed.key() == key.bytes {
                return Some((slot, packed));
            }
        }
        None
    }
}

/// The start of the first digest epoch that leaves out a record with this expiry. All records of a
/// group are left out in the same few epochs, so that only one epoch in eight needs a pass through the
/// group. The groups take turns.
fn left_out_from(end: Millis, partition: PartitionId) -> Millis {
    let soon = Epoch::of(Millis(end.0.saturating_sub(ENDS_SOON_MS))).0;
    let turn = u64::from(group_of(partition)) % LEAVE_OUT_EPOCHS;
    let round = (soon + turn) / LEAVE_OUT_EPOCHS * LEAVE_OUT_EPOCHS;
    Epoch(round.saturating_sub(turn)).begin()
}

const fn group_of(partition: PartitionId) -> u16 {
    partition.0 / GROUP
}

const fn place_in_group(partition: PartitionId) -> usize {
    (partition.0 % GROUP) as usize
}

/// All keys of a group share the top bits of their hash, and hashbrown tags entries with the top seven
/// bits. Rotating brings other bits to the top; otherwise every probe would compare keys.
const fn table_hash(key_hash: u64) -> u64 {
    key_hash.rotate_left(32)
}

/// Before these times nothing has to be done for any record of a group.
#[derive(Debug, Clone, Copy, Default)]
struct Due {
    /// The end of the first digest epoch that must leave a record out.
    leave_out: Option<Millis>,
    /// The earliest expiry of a record.
    free: Option<Millis>,
}

impl Due {
    fn note(&mut self, share: DigestShare, record: RecordRef<'_>, epoch: Epoch) {
        if share.is_counted(epoch) {
            self.leave_out = earlier(self.leave_out, share.until);
        }
        if !record.kind.is_mergeable() {
            self.free = earlier(self.free, record.expiry.at);
        }
    }
}

fn earlier(a: Option<Millis>, b: Option<Millis>) -> Option<Millis> {
    match (a, b) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    }
}

/// The share of a record, or of a whole group, in the counters.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Held {
    values: u64,
    tombstones: u64,
    tombstone_bytes: u64,
    bytes: u64,
}

impl Held {
    fn of(packed: Packed<'_>) -> Self {
        let values = u64::from(packed.is_value());
        Self {
            values,
            tombstones: 1 - values,
            tombstone_bytes: (1 - values) * packed.bytes(),
            bytes: packed.bytes(),
        }
    }

    const fn plus(self, other: Self) -> Self {
        Self {
            values: self.values + other.values,
            tombstones: self.tombstones + other.tombstones,
            tombstone_bytes: self.tombstone_bytes + other.tombstone_bytes,
            bytes: self.bytes + other.bytes,
        }
    }

    fn arriving(key: &[u8], arriving: &Arriving<'_>) -> Self {
        let held = Self::new(key, arriving.record);
        match &arriving.ready {
            Some(ready) => Self {
                tombstone_bytes: held.tombstones * ready.bytes(),
                bytes: ready.bytes(),
                ..held
            },
            None => held,
        }
    }

    fn new(key: &[u8], record: RecordRef<'_>) -> Self {
        let values = u64::from(record.value.is_some());
        let bytes = Layout::of(key, record).total() as u64;
        Self {
            values,
            tombstones: 1 - values,
            tombstone_bytes: (1 - values) * bytes,
            bytes,
        }
    }
}

/// Digests leave out records that expire within this time after a digest epoch, or a round of epochs
/// later: they are not worth a repair. It is longer than the digest epoch lags behind the clock.
const ENDS_SOON_MS: u64 = 25_000;
const LEAVE_OUT_EPOCHS: u64 = 8;

#[cfg(test)]
mod tests;
