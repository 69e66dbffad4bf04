//! This node as a replica: its own copies of records, for its own requests and those of peers.

mod flushes;
pub(crate) mod holds;
pub mod key_pages;
pub mod large;
mod late_writes;
mod merge;
mod order;
pub(crate) mod own;
mod room;
pub mod serve;
mod sync_state;
mod unlocks;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::Instant;
use tracing::{debug, warn};

use self::holds::Holds;
use self::late_writes::LateWrites;
pub use self::merge::Merging;
use self::room::Room;
pub use self::room::{Evicted, EvictionTurns, Followed};
pub use self::sync_state::{SyncState, Voting, voting_delay};
use super::clock::peer_clocks::PeerClocks;
use crate::env::{Now, give_way};
use crate::model::{
    ClockDrift, Database, Expiry, HashedKey, Hlc, HlcTime, KeyLock, Kind, MemoryLimit, Millis,
    NodeTag, PartitionId, Prior, Record, RecordRef, Stamp, Summary, Version,
};
use crate::protocol::MissedExpiry;
use crate::store::{
    Accepted, Applied, ExpiryChange, Floors, KeyList, ListedRecord, Promised, PromisedRecord,
    Proposal, ReadyRecord, ScanSlice, Store,
};
use crate::wire::{ORDER_SINCE, Refusal, WIRE_VERSION};

/// The local copy. Every write must follow its rules, wherever it comes from.
#[derive(Debug)]
pub struct Replica {
    store: Arc<Store>,
    clock: Arc<Hlc>,
    value_bytes_max: usize,
    memory: Arc<MemoryLimit>,
    sync_state: SyncState,
    peer_clocks: PeerClocks,
    drift_refusals: AtomicU64,
    room: Room,
    late_writes: LateWrites,
    /// How often the clock was reset to the wall clock: resets started, and finished.
    clock_drops: AtomicU64,
    clock_drops_done: AtomicU64,
    /// The newest plausible clock reading of any other node. As far as this node knows, no other
    /// node has accepted a newer version.
    shared: AtomicU64,
    /// How far the clock is ahead of those of most peers, in milliseconds, while they refuse it.
    refused_ahead_ms: AtomicU64,
    waits_for_room: AtomicBool,
    /// Signals that records were lost.
    lost: Notify,
    /// Signals that a database was flushed.
    flushed: Notify,
    holds: Holds,
    pub(in crate::node) unlocks: unlocks::Unlocks,
    /// See [`Replica::oldest_peer`].
    oldest_peer: AtomicU32,
    oldest_connection: AtomicU32,
}

/// The outcome of a write or of a change of expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Written {
    /// The record was applied; this was there before.
    Applied(Prior),
    /// The record was not applied: this newer one is held.
    Superseded(Prior),
    /// The record was not applied: it is older than this ballot, which was promised to an update.
    Promised(Version),
}

impl Replica {
    /// A replica that keeps its records in `store`.
    #[must_use]
    pub fn new(
        store: Arc<Store>,
        clock: Arc<Hlc>,
        value_bytes_max: usize,
        memory: Arc<MemoryLimit>,
        sync_state: SyncState,
    ) -> Self {
        let is_complete = |flag: &AtomicBool| flag.load(Ordering::Relaxed);
        store.set_copying(!sync_state.is_complete.iter().all(is_complete));
        Self {
            store,
            clock,
            value_bytes_max,
            memory,
            sync_state,
            peer_clocks: PeerClocks::default(),
            drift_refusals: AtomicU64::new(0),
            room: Room::default(),
            late_writes: LateWrites::default(),
            clock_drops: AtomicU64::new(0),
            clock_drops_done: AtomicU64::new(0),
            shared: AtomicU64::new(0),
            refused_ahead_ms: AtomicU64::new(0),
            waits_for_room: AtomicBool::new(false),
            lost: Notify::new(),
            flushed: Notify::new(),
            holds: Holds::default(),
            unlocks: unlocks::Unlocks::default(),
            oldest_peer: AtomicU32::new(WIRE_VERSION),
            oldest_connection: AtomicU32::new(WIRE_VERSION),
        }
    }

    /// Reads a record in place; see [`Store::read`]. Expired records are returned too: the
    /// coordinator decides what has expired, by one clock for all replicas.
    pub fn read<T>(&self, key: HashedKey<'_>, read: impl FnOnce(Option<RecordRef<'_>>) -> T) -> T {
        self.store.read(key, Millis(0), read)
    }

    /// The same. `read` also gets the eviction floor; see [`Store::eviction_floor`].
    pub fn read_with_floor<T>(
        &self,
        key: HashedKey<'_>,
        read: impl FnOnce(Option<RecordRef<'_>>, Version) -> T,
    ) -> T {
        self.store.read_with_floor(key, Millis(0), read)
    }

    /// The record of a key, if its value is a large collection: see [`Store::collection`].
    #[must_use]
    pub fn collection(&self, key: HashedKey<'_>) -> Option<Record> {
        self.store.collection(key, Millis(0))
    }

    /// The summary of the record held for a key, and the eviction floor of its partition.
    #[must_use]
    pub fn summary_with_floor(&self, key: HashedKey<'_>) -> (Option<Summary>, Version) {
        self.store.summary_with_floor(key, Millis(0))
    }

    /// Some keys that transactions have locked before this time, if there may be any. `group` is the next one to look at.
    #[must_use]
    pub fn locked(&self, group: u16, before: Millis) -> Vec<(Bytes, KeyLock)> {
        self.store.locked(group, before)
    }

    /// How many groups there are to look at; none if no key can be locked.
    #[must_use]
    pub fn groups_with_locks(&self) -> u16 {
        match self.store.take_has_locked() {
            true => self.store.groups(),
            false => 0,
        }
    }

    /// See [`Store::takes_change`].
    #[must_use]
    pub fn takes_change(&self, key: HashedKey<'_>, change: RecordRef<'_>) -> bool {
        self.store.takes_change(key, change)
    }

    /// The least version of the messages of all nodes. Until all of them are upgraded, some values cannot be written.
    #[must_use]
    pub fn oldest_peer(&self) -> u32 {
        let published = self.oldest_peer.load(Ordering::Relaxed);
        published.min(self.oldest_connection.load(Ordering::Relaxed))
    }

    /// Sets the least version that was negotiated on the open connections to peers.
    pub fn set_oldest_connection(&self, wire_version: u32) {
        self.oldest_connection
            .store(wire_version, Ordering::Relaxed);
    }

    /// Sets what the other nodes have published.
    pub fn set_oldest_peer(&self, wire_version: u32) {
        self.oldest_peer.store(wire_version, Ordering::Relaxed);
    }

    /// See [`Store::eviction_floor`].
    #[must_use]
    pub fn eviction_floor(&self, partition: PartitionId) -> Version {
        self.store.eviction_floor(partition)
    }

    /// The maximum length of a value, in bytes.
    #[must_use]
    pub const fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    /// The maximum length of the result of an update, in bytes: see [`MemoryLimit::longest_value`].
    #[must_use]
    pub fn result_bytes_max(&self) -> usize {
        self.memory.longest_value(self.value_bytes_max)
    }

    /// The summary of the record held for a key; see [`Replica::read`]. It does not count as a use.
    #[must_use]
    pub fn summary(&self, key: HashedKey<'_>) -> Option<Summary> {
        self.store.usage(key).map(|usage| usage.summary)
    }

    /// See [`Store::longest`].
    #[must_use]
    pub fn longest(&self) -> u64 {
        self.store.longest()
    }

    /// Whether it holds everything that it ever acknowledged in this partition.
    #[must_use]
    pub fn is_complete(&self, partition: PartitionId) -> bool {
        let flag = self.sync_state.of(partition);
        flag.is_some_and(|is_complete| is_complete.load(Ordering::Acquire))
    }

    /// The same for all partitions, one bit each from the lowest one on, in the wire format.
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
                let floor = Version {
                    hlc: self.now(wall),
                    node: NodeTag(u64::MAX),
                };
                self.store.raise_floor(partition, floor);
            }
            flag.store(is_complete, Ordering::Release);
            self.set_no_source(partition);
        }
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
        }
    }

    /// This node can no longer be a sync source of a partition of which it is not a home.
    pub fn set_no_source(&self, partition: PartitionId) {
        if let Some(former_in) = self.sync_state.former_in.get(usize::from(partition.0)) {
            former_in.store(0, Ordering::Release);
        }
    }

    /// Whether other nodes can sync a partition from this one: it is a complete home, or was one
    /// until the ring of this version replaced it. The homes of later rings may have accepted
    /// writes that it has never seen.
    #[must_use]
    pub fn is_source(&self, partition: PartitionId, ring: u64) -> bool {
        let former_in = self.sync_state.former_in.get(usize::from(partition.0));
        let former_in = former_in.map_or(0, |ring| ring.load(Ordering::Acquire));
        self.is_complete(partition) || (former_in != 0 && former_in == ring)
    }

    /// Sets whether some partition that this node is a home of is not complete.
    pub fn set_copying(&self, is_copying: bool) {
        self.store.set_copying(is_copying);
    }

    /// This node becomes a home of these partitions, in their order. What it still holds from an earlier time as their home
    /// may have been deleted since.
    pub fn begin(&self, partitions: &[PartitionId]) {
        let restart = |&partition: &PartitionId| self.restart_copy(partition);
        for of_group in partitions.chunk_by(|a, b| Store::group(*a) == Store::group(*b)) {
            of_group.iter().for_each(restart);
            self.store.clear(of_group);
            // What was copied meanwhile may have been cleared too.
            of_group.iter().for_each(restart);
        }
    }

    /// Marks a partition as incomplete, so that a copy which is in progress does not complete it.
    fn restart_copy(&self, partition: PartitionId) {
        if let Some(mut begun) = self.sync_state.begun(partition) {
            *begun += 1;
            self.set_complete(partition, false, Millis(0));
        }
    }

    /// A number that [`Self::begin`] and [`Self::set_lost`] change for a partition: what was copied before does not count.
    #[must_use]
    pub fn begun(&self, partition: PartitionId) -> u64 {
        self.sync_state.begun(partition).map_or(0, |begun| *begun)
    }

    /// Marks a partition as complete, unless [`Self::begun`] has changed since its copy began. Returns whether it did.
    pub fn set_copied(&self, partition: PartitionId, begun: u64, wall: Millis) -> bool {
        let present = self.sync_state.begun(partition);
        let is_same = present.as_deref() == Some(&begun);
        if is_same {
            self.set_complete(partition, true, wall);
        }
        is_same
    }

    /// Records of a partition were lost: it must be synced again.
    pub fn set_lost(&self, partition: PartitionId) {
        self.restart_copy(partition);
        self.lost.notify_one();
    }

    /// Resolves when records are lost, or have been lost since the last call.
    pub async fn lost(&self) {
        self.lost.notified().await;
    }

    /// Shows the records of a partition; see [`Store::scan`].
    pub fn scan(
        &self,
        partition: PartitionId,
        after: Option<u64>,
        show: impl FnMut(&[u8], RecordRef<'_>) -> bool,
    ) -> Option<u64> {
        self.store.scan(partition, after, show)
    }

    /// Shows the records of several partitions of a group; see [`Store::scan_group`].
    pub fn scan_group(
        &self,
        slices: &[ScanSlice],
        show: impl FnMut(usize, &[u8], RecordRef<'_>) -> bool,
        end: impl FnMut(usize, Option<u64>),
    ) -> usize {
        self.store.scan_group(slices, show, end)
    }

    /// How many values and tombstones a group of partitions holds on average.
    #[must_use]
    pub fn records_per_group(&self) -> u64 {
        (self.store.keys() + self.store.tombstones()) / u64::from(self.store.groups().max(1))
    }

    /// See [`Store::list`].
    #[must_use]
    pub fn list(&self, partitions: &[PartitionId]) -> Vec<KeyList> {
        self.store.list(partitions)
    }

    /// See [`Store::read_listed`].
    pub fn read_listed(
        &self,
        partition: PartitionId,
        hashes: &[u64],
        mut show: impl FnMut(Option<ListedRecord<'_>>) -> bool,
    ) -> usize {
        if self.oldest_peer() >= ORDER_SINCE {
            return self.store.read_listed(partition, hashes, show);
        }
        self.store.read_listed(partition, hashes, |listed| {
            show(listed.map(|listed| self.store.listed_for_older_nodes(listed)))
        })
    }

    /// This node's reading of the cluster's clock. It decides what has expired, so that an expired
    /// value does not reappear because another node's wall clock is behind.
    #[must_use]
    pub fn now(&self, wall: Millis) -> HlcTime {
        self.clock.read(wall)
    }

    /// Moves this node's clock past another node's, unless that is too far ahead.
    pub fn note_clock(&self, seen: HlcTime, wall: Millis) {
        if let Err(drift) = self.clock.observe(seen, wall) {
            // Counted and logged when that node tries to write.
            debug!(%drift, "ignored another node's clock");
            // This node's wall clock may have been corrected since the other node followed it, so
            // compare with the hybrid clock too.
            if self.clock.check(seen, self.now(wall).millis()).is_err() {
                return;
            }
        }
        if seen.0 > self.shared.load(Ordering::Acquire) {
            self.shared.fetch_max(seen.0, Ordering::AcqRel);
        }
    }

    /// Notes the clock reading in a peer's reply.
    pub fn note_peer_clock(&self, peer: NodeTag, clock: HlcTime, now: Instant) {
        self.peer_clocks.note(peer, clock, now);
    }

    /// Whether this copy may accept a version that this node itself created: only if at least one
    /// other node would accept it too, as far as their clocks are known. Otherwise the other homes
    /// would refuse it, while here it would replace acknowledged writes.
    #[must_use]
    pub fn may_keep(&self, version: Version, now: Instant) -> bool {
        let furthest = self.peer_clocks.furthest(now);
        furthest.is_none_or(|furthest| self.clock.check(version.hlc, furthest).is_ok())
    }

    /// Whether a node whose clock reads `clock` would accept this version.
    #[must_use]
    pub fn is_acceptable(&self, version: Version, clock: HlcTime) -> bool {
        self.clock.check(version.hlc, clock.millis()).is_ok()
    }

    /// Applies a record if it is newer and its version is not too far ahead of the clock.
    pub fn write(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        wall: Millis,
    ) -> Result<Written, Refusal> {
        if record.kind.is_mergeable() {
            return self.merge(key, record, None, wall);
        }
        self.admit(record, wall)?;
        self.check_room(key, record, 0, wall)?;
        let now = self.now(wall).millis();
        let applied = self.store.apply(key, record, now);
        Ok(self.written(key, record.version, applied, wall))
    }

    /// The same for a large value, which is copied and checksummed before its partition is locked.
    /// That takes milliseconds, so call it on a background thread. `is_moved`: whether the key has
    /// moved to other homes meanwhile.
    pub fn write_large(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        wall: Millis,
        is_moved: impl FnOnce() -> bool,
    ) -> Result<Written, Refusal> {
        if record.kind.is_mergeable() {
            let written = self.merge(key, record, None, wall)?;
            return (!is_moved()).then_some(written).ok_or(Refusal::OtherRing);
        }
        self.admit(record, wall)?;
        self.check_room(key, record, 0, wall)?;
        let ready = ReadyRecord::in_parts(key.bytes, record, give_way);
        if is_moved() {
            return Err(Refusal::OtherRing);
        }
        let now = self.now(wall).millis();
        let applied = self.store.apply_ready(key, record, ready, now);
        Ok(self.written(key, record.version, applied, wall))
    }

    /// Applies a record only if the current one has the stamp `held` (compare and swap). Returns whether it did.
    pub fn replace(
        &self,
        key: HashedKey<'_>,
        held: Option<Stamp>,
        record: &Record,
        wall: Millis,
    ) -> Result<bool, Refusal> {
        let (record, ready) = ReadyRecord::if_large(key.bytes, record);
        self.admit(record, wall)?;
        let bytes = ready.as_ref().map_or(0, ReadyRecord::value_bytes);
        self.check_room(key, record, bytes, wall)?;
        let now = self.now(wall).millis();
        Ok(self.store.replace(key, held, record, ready, now))
    }

    /// Applies a record that a majority of the homes holds; see [`Store::restore`].
    pub fn restore(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        floor: Version,
        wall: Millis,
    ) -> Result<Written, Refusal> {
        if record.kind.is_mergeable() {
            return self.merge(key, record, Some(floor), wall);
        }
        self.admit(record, wall)?;
        self.check_room(key, record, 0, wall)?;
        let now = self.now(wall).millis();
        let applied = self.store.restore(key, record, floor, now);
        Ok(self.written(key, record.version, applied, wall))
    }

    #[inline]
    fn written(
        &self,
        key: HashedKey<'_>,
        version: Version,
        applied: Applied,
        wall: Millis,
    ) -> Written {
        if matches!(applied, Applied::Superseded { .. }) {
            self.note_superseded(key, version, wall);
        }
        written(applied)
    }

    /// How many live values it holds of a database, by partition.
    pub async fn count_live(&self, database: Database, wall: Millis) -> Vec<(PartitionId, u32)> {
        let now = self.now(wall).millis();
        let mut counts = Vec::new();
        for group in 0..self.store.groups() {
            counts.extend(self.store.count_live(group, database, now));
            tokio::task::yield_now().await;
        }
        counts
    }

    /// Promises to accept nothing older than `ballot` for a key, and passes the current record, its
    /// lineage and the floors to `show`.
    pub fn promise<T>(
        &self,
        key: HashedKey<'_>,
        ballot: Version,
        voting: Voting,
        show: impl FnOnce(Option<PromisedRecord<'_>>, Option<&[u8]>, Floors) -> T,
    ) -> Result<Promised<T>, Refusal> {
        let Now {
            wall,
            monotonic: now,
        } = voting.now;
        if !self.votes(key.partition, voting) {
            return Err(Refusal::NoVote);
        }
        self.observe(Stamp::fresh(ballot), wall)?;
        if self.is_held(key, ballot, now) {
            // The flush arrives within a round trip, so the proposer should retry.
            return Ok(Promised::Refused { by: ballot });
        }
        if self.oldest_peer() < ORDER_SINCE {
            self.store.convert_for_older_nodes(key);
        }
        Ok(self.store.promise(key, ballot, self.now(wall), show))
    }

    /// Releases a promised ballot that will not be used; see [`Store::release`].
    pub fn release(&self, key: HashedKey<'_>, ballot: Version) {
        self.store.release(key, ballot);
    }

    /// Accepts the result of an update.
    pub fn accept(
        &self,
        key: HashedKey<'_>,
        proposal: Proposal<'_>,
        voting: Voting,
    ) -> Result<Accepted, Refusal> {
        self.accept_ready(key, proposal, None, voting)
    }

    pub(super) fn accept_ready(
        &self,
        key: HashedKey<'_>,
        proposal: Proposal<'_>,
        ready: Option<ReadyRecord>,
        voting: Voting,
    ) -> Result<Accepted, Refusal> {
        let Now {
            wall,
            monotonic: now,
        } = voting.now;
        self.admit(proposal.record, wall)?;
        let bytes = ready.as_ref().map_or(0, ReadyRecord::value_bytes);
        self.check_room(key, proposal.record, bytes, wall)?;
        if !self.votes(key.partition, voting) {
            // This node may have promised another ballot before it restarted without its data, so
            // it must not vote. It stores the record all the same, and need not sync it later.
            let millis = self.now(wall).millis();
            self.store.store_unvoted(key, proposal, ready, millis);
            return Err(Refusal::NoVote);
        }
        // Otherwise the key could not be updated until the clock has reached that ballot.
        let is_sane = |next: &Version| self.clock.check(next.hlc, wall).is_ok();
        let is_held = |next: &Version| self.is_held(key, *next, now);
        let next = proposal.next.filter(is_sane);
        let next = next.filter(|next| !is_held(next));
        let proposal = Proposal { next, ..proposal };
        let is_locked = proposal.record.kind == Kind::Locked;
        let accepted = self
            .store
            .accept_ready(key, proposal, ready, self.now(wall));
        if !is_locked {
            self.unlocks.on_unlocked(key.hash);
        }
        Ok(accepted)
    }

    /// Whether no ballots are promised for a key because a flush of its database is in progress. A
    /// flush that starts now takes this ballot into account.
    fn is_held(&self, key: HashedKey<'_>, ballot: Version, now: Instant) -> bool {
        self.holds.note_ballot(ballot.hlc);
        self.holds.contains(key.bytes, now)
    }

    /// Whether this copy votes on updates of a partition: it is complete, or its state is not used, and proposers with
    /// promises that it has forgotten have given up.
    #[must_use]
    pub fn votes(&self, partition: PartitionId, voting: Voting) -> bool {
        let has_state = voting.is_other || self.is_complete(partition);
        has_state && self.has_waited(voting.now.monotonic)
    }

    /// Whether it started so long ago that it may vote.
    #[must_use]
    pub fn has_waited(&self, now: Instant) -> bool {
        self.sync_state.votes_from.is_none_or(|from| from <= now)
    }

    /// Checks that the value is not too long and the version not too far ahead of the clock, and
    /// moves this node's clock past that version.
    pub fn admit(&self, record: RecordRef<'_>, wall: Millis) -> Result<(), Refusal> {
        let bytes_max = self.value_bytes_max + record.kind.added_bytes();
        if record.value.is_some_and(|value| value.len() > bytes_max) {
            return Err(Refusal::TooBig);
        }
        self.observe(record.stamp(), wall)
    }

    /// Changes when a live value expires.
    pub fn change_expiry(
        &self,
        key: HashedKey<'_>,
        expiry: Expiry,
        wall: Millis,
    ) -> Result<ExpiryChange, Refusal> {
        self.change_expiry_of(key, MissedExpiry { expiry, of: None }, wall)
    }

    /// The same, but only for the value of this version, if that is known.
    pub fn change_expiry_of(
        &self,
        key: HashedKey<'_>,
        MissedExpiry { expiry, of }: MissedExpiry,
        wall: Millis,
    ) -> Result<ExpiryChange, Refusal> {
        self.observe(Stamp::fresh(expiry.version), wall)?;
        let now = self.now(wall).millis();
        Ok(self.store.change_expiry_of(key, expiry, of, now))
    }

    /// How far this node's clock is ahead of most peers, if they refuse its writes. It must not
    /// coordinate requests then.
    #[must_use]
    pub fn refused_ahead_ms(&self) -> Option<u64> {
        let ahead_ms = self.refused_ahead_ms.load(Ordering::Relaxed);
        (ahead_ms > 0).then_some(ahead_ms)
    }

    /// Sets how far this node's clock is ahead of most peers, which refuse its writes; `None` if
    /// they accept them. Returns whether the state changed.
    pub fn set_refused(&self, ahead_ms: Option<u64>) -> bool {
        let ahead_ms = ahead_ms.map_or(0, |ms| ms.max(1));
        let before = self.refused_ahead_ms.swap(ahead_ms, Ordering::Relaxed);
        (before == 0) != (ahead_ms == 0)
    }

    /// The writer ID in versions of plain writes, derived from the ID of this start. It changes
    /// when the clock is reset, so that no version is used twice.
    #[must_use]
    pub fn writer(&self, writer: NodeTag) -> NodeTag {
        writer_after(writer, self.clock_drops.load(Ordering::Acquire)).of_plain_writes()
    }

    /// How often the clock was reset. Times from before a reset must not be used after it. Read this counter
    /// before the clock, so that the time read is from after the resets that it counts.
    #[must_use]
    pub fn clock_drops(&self) -> u64 {
        self.clock_drops_done.load(Ordering::Acquire)
    }

    /// Resets this node's clock to the wall clock, because peers have refused all versions that it created. Its own
    /// records with such versions are deleted, and their partitions are synced again from other homes.
    ///
    /// Returns `false` and does nothing if another node's clock has, as far as this node knows, passed the
    /// reset point: that node may have accepted such a version, and it may be acknowledged.
    pub fn drop_clock(&self, wall: Millis) -> bool {
        let last = Version {
            hlc: HlcTime::from_millis(wall.saturating_add(self.clock.drift_max())),
            node: NodeTag(u64::MAX),
        };
        if self.shared.load(Ordering::Acquire) > last.hlc.0 {
            return false;
        }
        // Change the writer ID first, so that the reset clock never creates a version under the old one.
        self.clock_drops.fetch_add(1, Ordering::AcqRel);
        self.clock.drop_to(wall);
        for group in 0..self.store.groups() {
            for partition in self.store.forget_after(group, last) {
                self.set_lost(partition);
            }
        }
        // The promises of these ballots are gone, and this node no longer accepts them.
        self.holds.forget_after(last.hlc);
        self.clock_drops_done.fetch_add(1, Ordering::AcqRel);
        true
    }

    /// How far ahead of its clock a replica accepts writes, in milliseconds.
    #[must_use]
    pub fn clock_drift_max_ms(&self) -> i64 {
        i64::try_from(self.clock.drift_max().as_millis()).unwrap_or(i64::MAX)
    }

    /// Whether the clock is further ahead of the wall clock than peers accept, and by how much.
    #[must_use]
    pub fn clock_ahead(&self, wall: Millis) -> Option<ClockDrift> {
        self.clock.check(self.now(wall), wall).err()
    }

    /// Writes refused because their clock was too far ahead.
    #[must_use]
    pub fn drift_refusals(&self) -> u64 {
        self.drift_refusals.load(Ordering::Relaxed)
    }

    /// Moves this node's clock past a version, unless that is too far ahead.
    pub fn observe(&self, stamp: Stamp, now: Millis) -> Result<(), Refusal> {
        self.clock
            .observe(stamp.newest().hlc, now)
            .map_err(|drift| self.refuse(stamp, drift))
    }

    fn refuse(&self, stamp: Stamp, drift: ClockDrift) -> Refusal {
        let refused = self.drift_refusals.fetch_add(1, Ordering::Relaxed) + 1;
        // 1, 2, 4, 8, ...: a broken clock must not flood the log as well.
        if refused.is_power_of_two() {
            let writer = stamp.newest().node.0;
            warn!(%drift, writer = format_args!("{writer:x}"), refused, "refused a write; check the clocks (max_clock_drift)");
        }
        Refusal::ClockDrift
    }
}

/// Odd, so that the writer IDs of one start do not repeat. (The golden ratio, in 64 bits.)
const WRITER_STEP: u64 = 0x9e37_79b9_7f4a_7c15;

/// The ID of a writer after `drops` resets of its clock.
pub(super) const fn writer_after(writer: NodeTag, drops: u64) -> NodeTag {
    NodeTag(writer.0.wrapping_add(drops.wrapping_mul(WRITER_STEP)))
}

fn written(applied: Applied) -> Written {
    match applied {
        Applied::Applied { prior } => Written::Applied(prior),
        Applied::Superseded { by } => Written::Superseded(by),
        Applied::Promised { ballot } => Written::Promised(ballot),
    }
}
