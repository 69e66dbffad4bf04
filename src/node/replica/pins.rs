//! The batches that have pinned keys of this home, its votes on them, and the requests that wait for them.
//!
//! Locks are taken in this order: the table, then a key in the store.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use hashlink::LruCache;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::parked::Parked;
use quorate_core::model::{
    HlcTime, MemoryLimit, MemoryShare, Millis, NodeTag, OwnedKey, PartitionId, Record, RecordRef,
    Stamp, TransactionId, Version, lock,
};
use quorate_env::{BytePermit, ByteSemaphore};
use quorate_protocol::batch::BatchMemory;
use quorate_protocol::times::PIN_SAVED_AFTER;
use quorate_store::Store;

/// The pins of one home.
#[derive(Debug)]
pub struct Pins {
    pub(super) store: Arc<Store>,
    table: Mutex<PinTable>,
    /// The memory for the keys and records of open batches.
    pub(crate) memory: ByteSemaphore,
    /// Wakes the task that looks for overdue batches.
    pub(crate) first: Notify,
    /// Signals that a batch has ended, or is stuck.
    changed: Notify,
}

/// The open batches, and the last one of each decision record.
#[derive(Debug)]
pub(crate) struct PinTable {
    /// By this home's numbers for them.
    pub(super) open: BTreeMap<u64, OpenBatch>,
    holders: HashMap<TransactionId, u64>,
    last_holder: u64,
    /// In the order in which they have ended.
    pub(super) ended: LruCache<(NodeTag, u16), EndedBatch>,
    pub(super) ends: u64,
    /// This home may have voted on batches up to this time, and has forgotten that. `None`: on any.
    forgotten: Option<HlcTime>,
    /// This process has once been complete, so further syncs do not mean that it has forgotten votes.
    has_synced: bool,
    /// A backup has read the records up to this time, so no batch may add one.
    backed_up: HlcTime,
    /// The task that looks for overdue batches will wake by itself.
    is_watched: bool,
}

/// A batch that has not ended here.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub(crate) struct OpenBatch {
    pub(crate) id: TransactionId,
    /// The version of its records, once it has offered one.
    pub(crate) ballot: Version,
    /// The version of the ring in which it was pinned.
    pub(crate) ring: u64,
    pub(crate) keys: Vec<HeldKey>,
    /// The encoded home sets of the batch, if this home has voted yes.
    pub(crate) sets: Option<Bytes>,
    /// When its coordinator last sent something, and for how long that may be silent.
    pub(crate) since: Instant,
    pub(crate) patience: Duration,
    pub(crate) memory: Vec<BytePermit>,
    /// Another home may rely on the yes.
    pub(crate) is_polled: bool,
    /// The batch is so old that the write log has it.
    pub(super) is_saved: bool,
    is_recovering: bool,
    /// An attempt to recover it has failed.
    is_stuck: bool,
    /// See [`BatchPoll::is_orphaned`](quorate_protocol::batch::BatchPoll::is_orphaned).
    pub(super) is_orphaned: bool,
    pub(super) parked: Vec<Arc<dyn Parked>>,
}

/// A key of an open batch.
#[derive(Debug)]
pub(crate) struct HeldKey {
    pub(crate) key: OwnedKey,
    /// The key has no pin, because the batch only reads it.
    pub(crate) is_read: bool,
    /// What the key held when the batch began.
    pub(crate) seen: Option<Stamp>,
    pub(crate) record: Option<Record>,
}

#[derive(Debug)]
pub(super) struct EndedBatch {
    pub(super) number: u64,
    pub(super) ballot: HlcTime,
    pub(super) is_committed: bool,
    /// How many batches had ended before.
    pub(super) place: u64,
}

impl OpenBatch {
    pub(crate) const fn new(id: TransactionId, ballot: Version, since: Instant) -> Self {
        Self {
            id,
            ballot,
            ring: 0,
            keys: Vec::new(),
            sets: None,
            since,
            patience: Duration::ZERO,
            memory: Vec::new(),
            is_polled: false,
            is_saved: false,
            is_recovering: false,
            is_stuck: false,
            is_orphaned: false,
            parked: Vec::new(),
        }
    }

    pub(crate) fn pinned(&self) -> impl Iterator<Item = &HeldKey> {
        self.keys.iter().filter(|held| !held.is_read)
    }

    fn written(&self) -> impl Iterator<Item = PartitionId> {
        let written = self.keys.iter().filter(|held| held.record.is_some());
        written.map(|held| held.key.hashed().partition)
    }
}

impl PinTable {
    /// The number for the next batch.
    pub(crate) const fn next_holder(&mut self) -> u64 {
        self.last_holder += 1;
        self.last_holder
    }

    /// An open batch, with its number.
    pub(crate) fn find(&mut self, id: TransactionId) -> Option<(u64, &mut OpenBatch)> {
        let holder = *self.holders.get(&id)?;
        Some((holder, self.open.get_mut(&holder)?))
    }

    /// What this home remembers of a batch that is not open. `None`: it has not arrived.
    pub(crate) fn memory_of(&self, id: TransactionId, ballot: Version) -> Option<BatchMemory> {
        match self.ended.peek(&(id.coordinator, id.slot)) {
            Some(last) if last.number > id.number => Some(BatchMemory::Finished),
            Some(last) if last.number == id.number && last.is_committed => {
                Some(BatchMemory::Committed)
            }
            Some(last) if last.number == id.number => Some(BatchMemory::No),
            _ => self
                .forgotten
                .is_none_or(|forgotten| ballot.hlc <= forgotten)
                .then_some(BatchMemory::Forgotten),
        }
    }

    /// Whether a backup has read past a version.
    pub(crate) fn is_backed_up(&self, version: Version) -> bool {
        version.hlc <= self.backed_up
    }

    pub(super) fn remember(&mut self, id: TransactionId, ballot: HlcTime, is_committed: bool) {
        let slot = (id.coordinator, id.slot);
        if self
            .ended
            .peek(&slot)
            .is_some_and(|last| last.number > id.number)
        {
            return;
        }
        let ended = EndedBatch {
            number: id.number,
            ballot,
            is_committed,
            place: self.ends,
        };
        self.ends += 1;
        self.ended.insert(slot, ended);
        if self.ended.len() > ENDED_MAX
            && let Some((_, oldest)) = self.ended.remove_lru()
        {
            self.forgotten = self.forgotten.map(|forgotten| forgotten.max(oldest.ballot));
        }
    }
}

impl Pins {
    pub(super) fn new(store: Arc<Store>, memory: &Arc<MemoryLimit>, has_synced: bool) -> Self {
        Self {
            store,
            table: Mutex::new(PinTable {
                open: BTreeMap::new(),
                holders: HashMap::new(),
                last_holder: 0,
                ended: LruCache::new_unbounded(),
                ends: 0,
                forgotten: has_synced.then_some(HlcTime(0)),
                has_synced,
                backed_up: HlcTime(0),
                is_watched: false,
            }),
            memory: ByteSemaphore::new(memory, MemoryShare::Updates, PINNED_BYTES_MAX),
            first: Notify::new(),
            changed: Notify::new(),
        }
    }

    pub(crate) fn table(&self) -> MutexGuard<'_, PinTable> {
        // std Mutex: never held across an await.
        lock(&self.table)
    }

    /// A partition has become complete. Its other homes have seen each version that an earlier process has voted for.
    pub(super) fn on_complete(&self, clock: HlcTime) {
        let mut table = self.table();
        if !table.has_synced {
            table.forgotten = table.forgotten.max(Some(clock));
        }
    }

    /// All partitions are complete.
    pub(super) fn on_synced(&self) {
        let mut table = self.table();
        table.has_synced = table.forgotten.is_some();
    }

    /// Times after this one have come from a wrong clock.
    pub(super) fn forget_after(&self, last: HlcTime) {
        let mut table = self.table();
        table.forgotten = table.forgotten.map(|forgotten| forgotten.min(last));
        table.backed_up = table.backed_up.min(last);
    }

    /// Adds a batch whose keys are pinned under this number.
    pub(crate) fn add(&self, table: &mut PinTable, holder: u64, batch: OpenBatch) {
        table.holders.insert(batch.id, holder);
        table.open.insert(holder, batch);
        if !std::mem::replace(&mut table.is_watched, true) {
            self.first.notify_one();
        }
    }

    /// Ends a batch for good, whether it is open or not, and then serves the requests that have waited for it. Without an offer,
    /// it stores nothing. Returns what this home remembers of it from now on.
    pub(crate) fn end(
        &self,
        mut table: MutexGuard<'_, PinTable>,
        id: TransactionId,
        ballot: Version,
        is_committed: bool,
        now: Millis,
    ) -> BatchMemory {
        let holder = table.holders.remove(&id);
        let Some((holder, batch)) = holder.and_then(|holder| table.open.remove_entry(&holder))
        else {
            return table.memory_of(id, ballot).unwrap_or_else(|| {
                table.remember(id, ballot.hlc, false);
                BatchMemory::No
            });
        };
        let is_committed = is_committed && batch.sets.is_some();
        self.unpin(holder, &batch.keys, is_committed, now);
        table.remember(id, ballot.max(batch.ballot).hlc, is_committed);
        drop(table);
        if batch.is_saved {
            self.store.unsaved.touch();
        }
        self.changed.notify_waiters();
        batch.parked.into_iter().for_each(Parked::resume);
        if is_committed {
            BatchMemory::Committed
        } else {
            BatchMemory::No
        }
    }

    /// Removes the pins of these keys.
    pub(crate) fn unpin(&self, holder: u64, keys: &[HeldKey], is_committed: bool, now: Millis) {
        for held in keys.iter().filter(|held| !held.is_read) {
            let record = held.record.as_ref().filter(|_| is_committed);
            self.store
                .unpin(held.key.hashed(), holder, record.map(RecordRef::from), now);
        }
    }

    /// Takes the batches that have just become overdue. Returns them, and when to call this again; `None`: after [`Self::first`].
    pub(crate) fn take_overdue(&self, now: Instant) -> (Vec<TransactionId>, Option<Instant>) {
        let mut table = self.table();
        let mut overdue = Vec::new();
        let mut next = None;
        for batch in table.open.values_mut() {
            let saved_at = batch.since + PIN_SAVED_AFTER;
            let due_at = batch.since + batch.patience;
            if batch.sets.is_some() && now >= saved_at && !batch.is_saved {
                batch.is_saved = true;
                self.store.unsaved.touch();
            }
            if now >= due_at && !std::mem::replace(&mut batch.is_recovering, true) {
                overdue.push(batch.id);
            }
            let times = [saved_at, due_at].into_iter().filter(|at| *at > now);
            next = times.chain(next).min();
        }
        table.is_watched = next.is_some();
        (overdue, next.map(|next| next.min(now + PIN_SAVED_AFTER)))
    }

    /// An attempt to recover a batch has failed. Returns whether it is still open.
    pub(crate) fn on_stuck(&self, id: TransactionId, is_orphaned: bool) -> bool {
        let mut table = self.table();
        let Some((_, batch)) = table.find(id) else {
            return false;
        };
        batch.is_stuck = true;
        batch.is_orphaned = is_orphaned;
        self.changed.notify_waiters();
        true
    }

    /// Waits a moment for the batches that this home has voted for so far. Returns the partitions whose records may still lack
    /// a write of theirs that was acknowledged.
    pub fn await_votes(&self) -> BoxFuture<'_, BTreeSet<PartitionId>> {
        self.await_those(Box::new(|_| true))
    }

    /// Like [`Self::await_votes`], for a node that copies partitions.
    pub fn await_votes_for_copy(&self) -> BoxFuture<'_, BTreeSet<PartitionId>> {
        self.await_those(Box::new(|batch| !batch.is_orphaned))
    }

    /// Like [`Self::await_votes`], for a backup of this moment. This home votes for no more batches up to then.
    pub fn await_votes_until(&self, moment: HlcTime) -> BoxFuture<'_, BTreeSet<PartitionId>> {
        let mut table = self.table();
        table.backed_up = table.backed_up.max(moment);
        drop(table);
        self.await_those(Box::new(move |batch| batch.ballot.hlc <= moment))
    }

    fn await_those(&self, counts: BatchFilter) -> BoxFuture<'_, BTreeSet<PartitionId>> {
        let last = self.table().last_holder;
        let is_found = move |holder: &u64, batch: &OpenBatch| {
            *holder <= last && batch.sets.is_some() && counts(batch)
        };
        Box::pin(async move {
            let is_awaited =
                |(holder, batch): (&u64, &OpenBatch)| is_found(holder, batch) && !batch.is_stuck;
            let ended = async {
                loop {
                    let changed = self.changed.notified();
                    if !self.table().open.iter().any(is_awaited) {
                        return;
                    }
                    changed.await;
                }
            };
            let _elapsed = timeout(AWAITED_MAX, ended).await;
            let table = self.table();
            let left = table
                .open
                .iter()
                .filter(|(holder, batch)| is_found(holder, batch));
            left.flat_map(|(_, batch)| batch.written()).collect()
        })
    }
}

type BatchFilter = Box<dyn Fn(&OpenBatch) -> bool + Send + Sync>;

/// However much memory there is.
const PINNED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// About a megabyte. A node uses as many decision records as it has batches in progress.
const ENDED_MAX: usize = 16_384;
/// Enough to recover the pins of a coordinator that has died, and less than the caller waits.
const AWAITED_MAX: Duration = Duration::from_millis(400);
