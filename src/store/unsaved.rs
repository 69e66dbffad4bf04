//! The changes that wait for the write log, in the order in which they were made.
//!
//! A cut of the log falls only on a multiple of [`CUT_GRID_MS`]. So of the changes of a key between two such times only the last
//! one is needed, and a busy value is written a few times per second however often it changes.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::fmt;
use std::hash::BuildHasherDefault;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock};

use bytes::Bytes;

use super::log_entry::{LogEntry, Pieces, base_name};
use super::packed::Packed;
use super::{SavedRecord, Store, group_of};
use quorate_core::model::{
    CUT_GRID_MS, CacheRules, Database, DatabaseSet, HashedKey, HlcTime, PartitionId, Spread, Stamp,
    StoredCollection, lock,
};

/// The buffer between a store and its log.
#[derive(Default)]
pub struct Unsaved {
    is_on: AtomicBool,
    /// The databases of which no key is logged, so that their writes need no lock.
    skipped: AtomicU16,
    /// The size of the batch, and its limit.
    bytes: AtomicUsize,
    bytes_max: AtomicUsize,
    is_slow: AtomicBool,
    is_failing: AtomicBool,
    state: Mutex<State>,
    wake: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Debug, Default)]
struct State {
    /// The keys that these rules keep are logged.
    rules: CacheRules,
    batch: Batch,
    /// The place of the latest long entry of each key, by its hash.
    latest: HashMap<u64, usize, BuildHasherDefault<Spread>>,
    is_woken: bool,
    /// Of the batches that were taken, all records up to this time survive any crash.
    saved_until: HlcTime,
}

/// The changes for one frame of the log.
#[derive(Debug, Default)]
pub struct Batch {
    short: Vec<u8>,
    long: Vec<Long>,
    entries: Vec<(PartitionId, Place)>,
    bytes: usize,
    largest: usize,
    oldest: Option<HlcTime>,
    /// No record of the batch is newer.
    pub newest: HlcTime,
    /// The partitions whose earlier records are void, each with the number of entries that came before that.
    cleared: BTreeMap<PartitionId, usize>,
    /// The partitions that are complete with this batch.
    pub completed: BTreeSet<PartitionId>,
    /// Changes are missing, so the log cannot go on without a new image.
    pub has_gap: bool,
    /// The log holds records that it should not, or lacks keys that are logged from now on.
    pub wants_image: bool,
}

#[derive(Debug)]
enum Place {
    Short(Range<usize>),
    Long(usize),
}

/// An entry that a later change of its key may replace.
#[derive(Debug)]
struct Long {
    /// The encoded entry, without a value that is stored apart.
    encoded: Vec<u8>,
    stamp: Stamp,
    value: Option<StoredCollection>,
    before: Option<Replaced>,
    bytes: usize,
}

/// The record that a change has replaced.
#[derive(Debug)]
pub(super) struct Replaced {
    pub(super) stamp: Stamp,
    pub(super) value: Option<StoredCollection>,
}

impl Unsaved {
    /// Sets what is called when the first change of a batch arrives, and again when the batch is large.
    pub fn set_waker(&self, wake: Box<dyn Fn() + Send + Sync>) {
        self.wake.get_or_init(|| wake);
    }

    /// Begins or ends the logging.
    pub fn set_on(&self, is_on: bool) {
        self.is_on.store(is_on, Ordering::SeqCst);
    }

    /// Whether changes are logged.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.is_on.load(Ordering::Relaxed)
    }

    /// Sets the limit of a batch. Its largest entry does not count.
    pub fn set_bytes_max(&self, bytes: usize) {
        self.bytes_max.store(bytes, Ordering::Relaxed);
    }

    /// From now on, the keys that these rules keep are logged.
    pub fn set_rules(&self, rules: CacheRules) {
        let mut state = lock(&self.state);
        if state.rules != rules {
            self.skipped
                .store(rules.whole_databases().bits(), Ordering::Relaxed);
            state.rules = rules;
            drop(state);
            self.change(|batch| batch.wants_image = true);
        }
    }

    /// See [`Self::set_rules`].
    pub fn rules(&self) -> CacheRules {
        lock(&self.state).rules.clone()
    }

    /// Something that a frame records besides entries has changed.
    pub fn touch(&self) {
        self.change(|_| {});
    }

    /// The store holds all of a partition, so what earlier runs have saved of it is not needed.
    pub fn on_complete(&self, partition: PartitionId) {
        self.change(|batch| _ = batch.completed.insert(partition));
    }

    pub(super) fn on_cleared(&self, partitions: &[PartitionId]) {
        self.change(|batch| {
            for partition in partitions {
                batch.completed.remove(partition);
                batch.cleared.insert(*partition, batch.entries.len());
            }
        });
    }

    /// Records were dropped that must not come back.
    pub(super) fn on_dropped(&self) {
        self.change(|batch| batch.wants_image = true);
    }

    /// What a change is about to replace, if it is logged.
    #[inline]
    pub(super) fn replaced(&self, key: HashedKey<'_>, held: Packed<'_>) -> Option<Replaced> {
        let is_long = held.entries().is_some() || held.len() >= LONG_BYTES;
        (is_long && self.may_log(key)).then(|| Replaced {
            stamp: held.stamp(),
            value: held.entries().cloned(),
        })
    }

    #[inline]
    pub(super) fn may_log(&self, key: HashedKey<'_>) -> bool {
        let skipped = || DatabaseSet::from_bits(self.skipped.load(Ordering::Relaxed));
        self.is_on() && !skipped().contains(Database::split(key.bytes).0)
    }

    /// Notes what a key holds now. Call it under the lock of the key.
    pub(super) fn note(&self, key: HashedKey<'_>, held: Packed<'_>, before: Option<Replaced>) {
        let mut guard = lock(&self.state);
        let state = &mut *guard;
        if !state.rules.keeps(key.bytes) || state.batch.has_gap {
            return;
        }
        let saved = SavedRecord {
            key: key.bytes,
            record: held.record(),
            uses: 0,
        };
        let entry = LogEntry {
            partition: key.partition,
            base: None,
            saved,
        };
        let batch = &mut state.batch;
        let time = held.stamp().newest().hlc;
        batch.newest = batch.newest.max(time);
        batch.oldest = Some(batch.oldest.map_or(time, |oldest| oldest.min(time)));
        let bytes_before = batch.counted();
        let mut outdated = None;
        if held.entries().is_none() && held.len() < LONG_BYTES {
            batch.add_short(entry);
        } else {
            let place = state.latest.entry(key.hash).or_insert(usize::MAX);
            outdated = batch.add_long(entry, held.entries(), before, place);
        }
        let bytes = batch.counted();
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        batch.has_gap = bytes > bytes_max;
        self.bytes.store(bytes, Ordering::Relaxed);
        let is_large = (bytes_before..bytes).contains(&(bytes_max / 4));
        let wakes = !std::mem::replace(&mut state.is_woken, true) || is_large;
        drop(guard);
        drop(outdated);
        if wakes {
            self.wake_writer();
        }
    }

    fn change(&self, change: impl FnOnce(&mut Batch)) {
        if !self.is_on() {
            return;
        }
        let mut state = lock(&self.state);
        change(&mut state.batch);
        if !std::mem::replace(&mut state.is_woken, true) {
            drop(state);
            self.wake_writer();
        }
    }

    fn wake_writer(&self) {
        if let Some(wake) = self.wake.get() {
            wake();
        }
    }

    /// How many changes the batch has.
    pub fn entries(&self) -> usize {
        lock(&self.state).batch.entries.len()
    }

    /// Whether the batch should be written without waiting for more. Copies of partitions wait meanwhile.
    pub fn is_large(&self) -> bool {
        self.bytes.load(Ordering::Relaxed) > self.bytes_max.load(Ordering::Relaxed) / 4
    }

    /// Whether writes should be slowed, so that the log catches up.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
            || self.bytes.load(Ordering::Relaxed) > self.bytes_max.load(Ordering::Relaxed) / 2
    }

    /// Sets whether a sync is overdue.
    pub fn set_slow(&self, is_slow: bool) {
        self.is_slow.store(is_slow, Ordering::Relaxed);
    }

    /// Sets whether the disk refuses the log.
    pub fn set_failing(&self, is_failing: bool) {
        self.is_failing.store(is_failing, Ordering::Relaxed);
    }

    /// See [`Self::set_failing`].
    #[inline]
    pub fn is_failing(&self) -> bool {
        self.is_failing.load(Ordering::Relaxed)
    }

    /// Of the batches that were taken, all records up to this time survive any crash.
    pub fn on_saved(&self, until: HlcTime) {
        lock(&self.state).saved_until = until;
    }

    /// Every logged record of the store up to this time survives any crash.
    pub fn saved_until(&self) -> HlcTime {
        if self.is_on() {
            lock(&self.state).saved_until()
        } else {
            HlcTime(u64::MAX)
        }
    }
}

impl State {
    fn saved_until(&self) -> HlcTime {
        let oldest = if self.batch.has_gap {
            Some(HlcTime(0))
        } else {
            self.batch.oldest
        };
        oldest.map_or(self.saved_until, |oldest| {
            HlcTime(oldest.0.saturating_sub(1)).min(self.saved_until)
        })
    }
}

impl Batch {
    const fn counted(&self) -> usize {
        self.bytes.saturating_sub(self.largest)
    }

    fn add_short(&mut self, entry: LogEntry<'_>) {
        let start = self.short.len();
        entry.write(&mut self.short);
        self.entries
            .push((entry.partition, Place::Short(start..self.short.len())));
        self.bytes += self.short.len() - start + size_of::<(PartitionId, Place)>();
    }

    /// `place`: that of the key's latest long entry. Returns a value that is no longer needed.
    fn add_long(
        &mut self,
        entry: LogEntry<'_>,
        value: Option<&StoredCollection>,
        before: Option<Replaced>,
        place: &mut usize,
    ) -> Option<StoredCollection> {
        let record = entry.saved.record;
        let step = |stamp: Stamp| stamp.newest().hlc.millis().0 / CUT_GRID_MS;
        // Mergeable values may differ although their stamps do not.
        let follows = |last: &Long| {
            before
                .as_ref()
                .is_some_and(|before| before.stamp == last.stamp)
                && step(last.stamp) == step(record.stamp())
                && !record.kind.is_mergeable()
        };
        if !self.long.get(*place).is_some_and(follows) {
            *place = self.long.len();
            self.entries.push((entry.partition, Place::Long(*place)));
            self.long.push(Long {
                encoded: Vec::new(),
                stamp: record.stamp(),
                value: None,
                // A plain write has nothing in common with it.
                before: before.filter(|_| {
                    !record.version.is_plain() || record.version != record.expiry.version
                }),
                bytes: 0,
            });
        }
        let long = &mut self.long[*place];
        long.stamp = record.stamp();
        long.encoded.clear();
        long.encoded
            .reserve_exact(record.value_bytes() + entry.saved.key.len() + HEAD_BYTES);
        entry.write(&mut long.encoded);
        let base = long
            .before
            .as_ref()
            .and_then(|before| before.value.as_ref());
        let changed = value.map_or_default(|value| {
            value
                .bytes()
                .abs_diff(base.map_or_default(StoredCollection::bytes))
        });
        let bytes = size_of::<Long>() + long.encoded.len() + changed;
        self.bytes = self.bytes - std::mem::replace(&mut long.bytes, bytes) + bytes;
        self.largest = self.largest.max(bytes);
        std::mem::replace(&mut long.value, value.cloned())
    }

    /// The partitions whose earlier records are void.
    pub fn cleared(&self) -> impl Iterator<Item = PartitionId> {
        self.cleared.keys().copied()
    }

    /// Whether there are entries.
    #[must_use]
    pub const fn has_entries(&self) -> bool {
        !self.entries.is_empty()
    }

    /// The encoded entries of each group of partitions.
    #[must_use]
    pub fn into_chunks(mut self) -> Vec<(u16, Vec<Bytes>)> {
        let mut groups = Vec::<Option<Pieces>>::new();
        for (number, (partition, place)) in self.entries.iter().enumerate() {
            if self
                .cleared
                .get(partition)
                .is_some_and(|before| number < *before)
            {
                continue;
            }
            let group = usize::from(group_of(*partition));
            if groups.len() <= group {
                groups.resize_with(group + 1, Option::default);
            }
            let out = groups[group].get_or_insert_default();
            match place {
                Place::Short(range) => out.open.extend_from_slice(&self.short[range.clone()]),
                Place::Long(place) => out.extend(self.long[*place].take_parts()),
            }
        }
        let chunks = (0..).zip(groups);
        Vec::from_iter(chunks.filter_map(|(group, pieces)| Some((group, pieces?.finish()))))
    }
}

impl Long {
    fn take_parts(&mut self) -> Vec<Bytes> {
        let encoded = std::mem::take(&mut self.encoded);
        let Some(value) = &self.value else {
            return vec![encoded.into()];
        };
        let entry = LogEntry {
            base: self.before.as_ref().map(|before| base_name(before.stamp)),
            ..LogEntry::read(&mut &encoded[..]).expect("it was encoded here")
        };
        entry.parts(
            value,
            self.before
                .as_ref()
                .and_then(|before| before.value.as_ref()),
        )
    }
}

impl Store {
    /// A record of this time may replace what a key holds. Returns what the log needs of that.
    #[inline]
    pub(super) fn before_change(
        &self,
        key: HashedKey<'_>,
        held: Packed<'_>,
        time: HlcTime,
    ) -> Option<Replaced> {
        self.moments.before_change(key, Some(held), time);
        self.unsaved.replaced(key, held)
    }
    /// Takes the changes since the last call. A transaction of a node that is alone is in one batch.
    pub fn take_unsaved(&self) -> Batch {
        let _no_transaction = self.groups.hold_gate();
        let mut state = lock(&self.unsaved.state);
        state.saved_until = state.saved_until();
        state.is_woken = false;
        state.latest = HashMap::default();
        self.unsaved.bytes.store(0, Ordering::Relaxed);
        std::mem::take(&mut state.batch)
    }
}

impl fmt::Debug for Unsaved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Unsaved")
            .field("bytes", &self.bytes)
            .finish_non_exhaustive()
    }
}

/// To replace a shorter entry would cost more than to write it.
const LONG_BYTES: usize = 384;
/// An entry is at most this much longer than its key and value.
const HEAD_BYTES: usize = 62;
