//! For which partitions this node holds everything that it ever acknowledged.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::Instant;

use super::{Lent, Replica};

use quorate_core::model::{Millis, NodeTag, PartitionId, Version, lock};
use quorate_core::ring::{Emptied, Partitions, epoch_of};
use quorate_core::wire::KEEPERS_COPY;
use quorate_env::Now;
use quorate_store::Store;

/// For which partitions a replica is complete, that is, holds everything that it ever acknowledged.
///
/// A node starts with an empty store, but may have acknowledged writes before. So a missing key
/// means nothing until its partition has been synced from other homes (see `cluster::sync`).
#[derive(Debug)]
pub struct SyncState {
    pub(super) is_complete: Box<[AtomicBool]>,
    /// For partitions that were complete when this node stopped being their home: the ring version
    /// since then. 0: it was not complete, or other homes have accepted writes since.
    pub(super) former_in: Box<[AtomicU64]>,
    /// For each partition, a number that changes when this node becomes a home of it. Its flag in `is_complete` is set
    /// under this lock, so that no earlier sync counts.
    begun: Box<[Mutex<u64>]>,
    pub(super) votes_from: Option<Instant>,
    /// See [`Replica::vote_at_once`].
    votes_at_once: AtomicBool,
    /// Incremented after each change of `is_complete` or `former_in`.
    changes: AtomicU64,
    /// Partitions that are complete as soon as this node acts by the epoch in which they begin empty.
    fresh: Mutex<BTreeMap<PartitionId, u64>>,
    /// See [`View::collects`](quorate_core::ring::View::collects): the last epoch for which that is done.
    collected_in: AtomicU64,
    /// See [`Replica::saw_reopening`].
    saw_reopening: AtomicBool,
}

impl SyncState {
    /// The state of a node that has just started.
    #[must_use]
    pub fn syncing(partitions: Partitions) -> Self {
        Self::all(partitions, false)
    }

    /// The state of a node that has never lost its data.
    #[must_use]
    pub fn complete(partitions: Partitions) -> Self {
        Self::all(partitions, true)
    }

    fn all(partitions: Partitions, is_complete: bool) -> Self {
        let new = |_| AtomicBool::new(is_complete);
        Self {
            is_complete: partitions.all().map(new).collect(),
            former_in: partitions.all().map(|_| AtomicU64::new(0)).collect(),
            begun: partitions.all().map(|_| Mutex::new(0)).collect(),
            votes_from: None,
            votes_at_once: AtomicBool::new(false),
            changes: AtomicU64::new(0),
            fresh: Mutex::default(),
            collected_in: AtomicU64::new(0),
            saw_reopening: AtomicBool::new(false),
        }
    }

    /// The node does not vote on updates before this time. By then, all proposers with a promise
    /// from before its restart have given up.
    #[must_use]
    pub fn voting_from(self, moment: Instant) -> Self {
        Self {
            votes_from: Some(moment),
            ..self
        }
    }

    pub(super) fn begun(&self, partition: PartitionId) -> Option<MutexGuard<'_, u64>> {
        self.begun.get(usize::from(partition.0)).map(lock)
    }

    pub(super) fn of(&self, partition: PartitionId) -> Option<&AtomicBool> {
        self.is_complete.get(usize::from(partition.0))
    }
}

impl Replica {
    /// True if this replica holds everything that it ever acknowledged in this partition.
    #[must_use]
    pub fn is_complete(&self, partition: PartitionId) -> bool {
        let flag = self.sync_state.of(partition);
        flag.is_some_and(|is_complete| is_complete.load(Ordering::Acquire))
    }

    /// [`Self::is_complete`] for all partitions, one bit each from the lowest one on, in the wire format.
    #[must_use]
    pub fn complete_bits(&self) -> Vec<u8> {
        let bit = |is_complete: &AtomicBool| u8::from(is_complete.load(Ordering::Acquire));
        let byte = |some: &[AtomicBool]| some.iter().rev().fold(0, |bits, is| bits << 1 | bit(is));
        self.sync_state.is_complete.chunks(8).map(byte).collect()
    }

    /// Marks a partition as complete or incomplete. Promises from before the sync are unknown, so
    /// their ballots are no longer accepted.
    pub fn set_complete(&self, partition: PartitionId, is_complete: bool, wall: Millis) {
        if let Some(flag) = self.sync_state.of(partition) {
            if is_complete {
                self.void_promises(partition, wall);
                self.pins.on_complete(self.clock.read(wall));
                self.store.unsaved.on_complete(partition);
            }
            flag.store(is_complete, Ordering::Release);
            self.set_no_source(partition);
        }
    }

    /// Accepts no earlier ballot in a partition that was copied: promises and lineages do not travel.
    pub fn void_promises(&self, partition: PartitionId, wall: Millis) {
        let floor = Version {
            hlc: self.clock.read(wall),
            node: NodeTag(u64::MAX),
        };
        self.store.raise_floor(partition, floor);
    }

    /// This node is not a home of a partition in the ring of this version. `stays`: the previous
    /// ring had the same homes, so a sync source in that ring stays one in this ring.
    pub fn set_former(&self, partition: PartitionId, ring: u64, stays: bool) {
        let place = usize::from(partition.0);
        if let (Some(is_complete), Some(former_in)) = (
            self.sync_state.is_complete.get(place),
            self.sync_state.former_in.get(place),
        ) {
            if is_complete.load(Ordering::Acquire) {
                // Set first, so that the node is a sync source all the time.
                former_in.store(ring, Ordering::Release);
                is_complete.store(false, Ordering::Release);
            } else if former_in.load(Ordering::Acquire) != 0 {
                former_in.store(if stays { ring } else { 0 }, Ordering::Release);
            }
            self.sync_state.changes.fetch_add(1, Ordering::Release);
        }
    }

    /// This node can no longer be a sync source of a partition of which it is not a home.
    pub fn set_no_source(&self, partition: PartitionId) {
        if let Some(former_in) = self.sync_state.former_in.get(usize::from(partition.0)) {
            former_in.store(0, Ordering::Release);
            self.sync_state.changes.fetch_add(1, Ordering::Release);
        }
    }

    /// Whether other nodes can sync a partition from this one: it is a complete home, or was one
    /// until the ring of this version replaced it. The homes of later rings may have accepted
    /// writes that it has never seen.
    #[must_use]
    pub fn is_source(&self, partition: PartitionId, ring: u64) -> bool {
        if epoch_of(ring).is_some_and(|epoch| epoch & KEEPERS_COPY != 0) {
            return self.lending.of(partition).is_some_and(Lent::is_source);
        }
        let former_in = self.sync_state.former_in.get(usize::from(partition.0));
        let former_in = former_in.map_or_default(|ring| ring.load(Ordering::Acquire));
        self.is_complete(partition) || (former_in != 0 && former_in == ring)
    }

    /// While this number stays the same, so do [`Self::is_complete`] and [`Self::is_source`].
    #[must_use]
    pub fn sync_changes(&self) -> u64 {
        self.sync_state.changes.load(Ordering::Acquire)
    }

    /// Sets whether some partition that this node is a home of is not complete.
    pub fn set_copying(&self, is_copying: bool) {
        self.store.set_copying(is_copying);
        if !is_copying {
            self.pins.on_synced();
        }
    }

    /// This node becomes a home of these partitions, in their order. What it still holds from an earlier time as their home
    /// may have been deleted since.
    pub fn begin(&self, partitions: &[PartitionId]) {
        let restart = |&partition: &PartitionId| self.restart_sync(partition);
        for of_group in partitions.chunk_by(|a, b| Store::group(*a) == Store::group(*b)) {
            of_group.iter().for_each(restart);
            self.store.clear(of_group);
            // What was copied meanwhile may have been cleared too.
            of_group.iter().for_each(restart);
        }
    }

    /// Marks a partition as incomplete, so that a sync that is in progress does not complete it.
    fn restart_sync(&self, partition: PartitionId) {
        if let Some(mut begun) = self.sync_state.begun(partition) {
            *begun += 1;
            self.seals.set(partition, false);
            self.lending.on_lost(partition);
            lock(&self.sync_state.fresh).remove(&partition);
            self.set_complete(partition, false, Millis(0));
        }
    }

    /// A number that [`Self::begin`] and [`Self::set_lost`] change for a partition: what was copied before does not count.
    #[must_use]
    pub fn begun(&self, partition: PartitionId) -> u64 {
        self.sync_state
            .begun(partition)
            .map_or_default(|begun| *begun)
    }

    /// Marks a partition as complete, unless [`Self::begun`] has changed since its sync began. Returns whether it did.
    pub fn set_copied(&self, partition: PartitionId, begun: u64, wall: Millis) -> bool {
        let present = self.sync_state.begun(partition);
        let is_same = present.as_deref() == Some(&begun);
        // A home that only collects has forgotten no promise. To void them would leave updates in progress uncertain.
        if is_same && !self.is_complete(partition) {
            self.set_complete(partition, true, wall);
            lock(&self.sync_state.fresh).remove(&partition);
        }
        is_same
    }

    /// Voids what the ring has given up.
    pub(crate) fn give_up(&self, emptied: &[Emptied], wall: Millis) {
        for Emptied {
            up_to, partitions, ..
        } in emptied
        {
            self.clock.note(*up_to, wall);
            self.note_loss(partitions.iter().copied(), up_to.millis());
            if self.store.empty(
                partitions,
                Version {
                    hlc: *up_to,
                    node: NodeTag(u64::MAX),
                },
            ) {
                self.flushes.flushed.notify_one();
            }
        }
    }

    /// Notes partitions that have come back at this time with too few of their copies, so they may lack any key.
    pub fn note_loss(&self, partitions: impl IntoIterator<Item = PartitionId>, at: Millis) {
        let (last, all) = &mut *lock(&self.losses);
        *last = at.max(*last);
        all.extend(partitions);
    }

    /// When partitions last came back like that, and how many have since this node's start.
    pub fn last_loss(&self) -> Option<(Millis, usize)> {
        let (last, all) = &*lock(&self.losses);
        (!all.is_empty()).then_some((*last, all.len()))
    }

    /// Forgets what this node's former ring has given up, evicted or purged: the next one may have older records.
    pub fn forget_floors(&self) {
        self.store.forget_floors();
    }

    /// Notes that these partitions begin empty in this epoch, and this node has acknowledged nothing in it yet.
    pub(crate) fn set_fresh(&self, partitions: &[PartitionId], epoch: u64) {
        let lacking = partitions
            .iter()
            .filter(|partition| !self.is_complete(**partition));
        lock(&self.sync_state.fresh).extend(lacking.map(|partition| (*partition, epoch)));
    }

    /// Whether a partition needs no sync to be complete in this epoch.
    #[must_use]
    pub fn is_fresh(&self, partition: PartitionId, epoch: u64) -> bool {
        lock(&self.sync_state.fresh)
            .get(&partition)
            .is_some_and(|from| *from <= epoch)
    }

    /// The ring has reopened while this process ran.
    pub fn on_reopening(&self) {
        self.sync_state.saw_reopening.store(true, Ordering::Release);
    }

    /// True if this replica still holds all that it has acknowledged since the ring reopened. Only then can former
    /// homes, which have got no write since, complete its copy.
    #[must_use]
    pub fn saw_reopening(&self) -> bool {
        self.sync_state.saw_reopening.load(Ordering::Acquire)
    }

    /// Notes that this replica has copied what the other homes held in this epoch.
    pub fn set_collected(&self, epoch: u64) {
        self.sync_state.collected_in.store(epoch, Ordering::Release);
    }

    /// See [`Self::set_collected`].
    #[must_use]
    pub fn has_collected(&self, epoch: u64) -> bool {
        self.sync_state.collected_in.load(Ordering::Acquire) >= epoch
    }

    /// Records of a partition were lost: it must be synced again.
    pub fn set_lost(&self, partition: PartitionId) {
        self.restart_sync(partition);
        self.lost.notify_one();
    }

    /// Seals have ended, so the sync may have partitions to copy.
    pub fn wake_sync(&self) {
        self.lost.notify_one();
    }

    /// Resolves when records are lost, or have been lost since the last call.
    pub fn lost(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.lost.notified().await;
        })
    }

    /// Whether this replica votes on updates of a partition: it is complete, or its state is not used, and proposers with
    /// promises that it has forgotten have given up.
    #[must_use]
    pub fn votes(&self, partition: PartitionId, voting: Voting) -> bool {
        let has_state = voting.is_other || self.serves(partition);
        has_state && self.has_waited(voting.now.monotonic)
    }

    /// True if this node started so long ago that it may vote.
    #[must_use]
    pub fn has_waited(&self, now: Instant) -> bool {
        self.sync_state.votes_from.is_none_or(|from| from <= now)
            || self.sync_state.votes_at_once.load(Ordering::Acquire)
    }

    /// Ends the [`voting_delay`]. The clock must have passed every ballot that this node promised before its restart: then
    /// [`Self::set_complete`] voids those promises.
    pub fn vote_at_once(&self) {
        self.sync_state.votes_at_once.store(true, Ordering::Release);
    }
}

/// When a home votes on an update, and what for.
#[derive(Debug, Clone, Copy)]
pub struct Voting {
    /// The time.
    pub now: Now,
    /// True if proposers need this replica's vote, but do not use its state, which may be incomplete; see
    /// [`View::is_other`](quorate_core::ring::View::is_other).
    pub is_other: bool,
}

/// How long a node does not vote on updates after it has started. Proposers with a promise from
/// before the restart can no longer use it then.
#[must_use]
pub fn voting_delay(timeout: Duration) -> Duration {
    2 * timeout
}
