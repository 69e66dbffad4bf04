//! The changes that wait for the write log, in the order in which they were made.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicUsize, Ordering};
use std::sync::{Mutex, OnceLock, PoisonError, RwLock, RwLockReadGuard};

use super::batch::{Batch, Replaced};
use super::log_entry::LogEntry;
use super::packed::Packed;
use super::{SavedRecord, Store};
use quorate_core::model::{
    CacheRules, Database, DatabaseSet, HashedKey, HlcTime, PartitionId, lock,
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
    /// See [`Self::set_bytes_due`].
    bytes_due: AtomicUsize,
    is_slow: AtomicBool,
    is_failing: AtomicBool,
    state: Mutex<State>,
    /// Shared while an entry of the batch lacks its value.
    reopened: RwLock<()>,
    wake: OnceLock<Box<dyn Fn() + Send + Sync>>,
}

#[derive(Debug, Default)]
struct State {
    /// The keys that these rules keep are logged.
    rules: CacheRules,
    batch: Batch,
    is_woken: bool,
    /// Of the batches that were taken, all records up to this time survive any crash.
    saved_until: HlcTime,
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

    /// Whether any key of a client is logged.
    pub fn logs_clients(&self) -> bool {
        self.is_on() && self.keeps_clients()
    }

    /// Whether the rules keep any key of a client.
    pub fn keeps_clients(&self) -> bool {
        self.skipped.load(Ordering::Relaxed) != DatabaseSet::ALL.bits()
    }

    /// Sets from which size on a batch [is large](Self::is_large).
    pub fn set_bytes_due(&self, bytes: usize) {
        self.bytes_due.store(bytes, Ordering::Relaxed);
    }

    /// The size of the batch.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Sets the limit of a batch while a sync is overdue. Its largest entry does not count.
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
                batch.clear(*partition);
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
            outdated = batch.add_long(key.hash, entry, held.entries(), before);
        }
        let bytes = batch.counted();
        let bytes_max = self.bytes_max.load(Ordering::Relaxed);
        // Writers that have waited for the log go on together.
        batch.has_gap = bytes
            > bytes_max
                * if self.is_slow.load(Ordering::Relaxed) {
                    1
                } else {
                    BURST_FACTOR
                };
        self.bytes.store(bytes, Ordering::Relaxed);
        let is_large = (bytes_before..bytes).contains(&self.bytes_due.load(Ordering::Relaxed));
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
        lock(&self.state).batch.entries
    }

    /// Whether the batch should be written without waiting for more. Copies of partitions wait meanwhile.
    pub fn is_large(&self) -> bool {
        self.bytes() > self.bytes_due.load(Ordering::Relaxed)
    }

    /// Whether writes should be slowed, so that the log catches up.
    #[inline]
    pub fn is_behind(&self) -> bool {
        self.is_slow.load(Ordering::Relaxed)
            || self.bytes() > 2 * self.bytes_due.load(Ordering::Relaxed)
    }

    /// Whether further writes may soon cause a gap.
    pub fn is_far_behind(&self) -> bool {
        self.bytes() > self.bytes_max.load(Ordering::Relaxed) / 2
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

    /// Like [`Self::before_change`]. If the batch has the value, it lets go of it, because each change would copy a path of
    /// its tree. Then there is a guard: [note](Unsaved::note) the key before dropping it.
    pub(super) fn before_change_in_place(
        &self,
        key: HashedKey<'_>,
        held: Packed<'_>,
        time: HlcTime,
    ) -> (Option<Replaced>, Option<RwLockReadGuard<'_, ()>>) {
        let Unsaved {
            reopened, state, ..
        } = &self.unsaved;
        let stamp = held.stamp();
        if self.unsaved.may_log(key) {
            let guard = reopened.read().unwrap_or_else(PoisonError::into_inner);
            if lock(state).batch.reopen(key.hash, stamp, time).is_some() {
                self.moments.before_change(key, Some(held), time);
                return (Some(Replaced { stamp, value: None }), Some(guard));
            }
        }
        (self.before_change(key, held, time), None)
    }

    /// Takes the changes since the last call. A transaction of a node that is alone is in one batch.
    pub fn take_unsaved(&self) -> Batch {
        let _no_transaction = self.groups.hold_gate();
        let _all_values = self
            .unsaved
            .reopened
            .write()
            .unwrap_or_else(PoisonError::into_inner);
        let mut state = lock(&self.unsaved.state);
        state.saved_until = state.saved_until();
        state.is_woken = false;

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
const BURST_FACTOR: usize = 4;
