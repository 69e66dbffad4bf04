//! This node as a replica: its own copies of records, for its own requests and those of peers.

mod backlog;
mod flushes;
pub(crate) mod holds;
mod late_writes;
mod lending;
pub(crate) mod merge;
mod parked;
mod permit;
pub(crate) mod pins;
mod reserve;
mod room;
mod saved_pins;
mod seals;
mod sizes;
pub mod survey;
mod sync_state;
pub(crate) mod terms;
mod unlocks;
mod votes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::holds::Holds;
use self::late_writes::LateWrites;
pub use self::lending::{Lending, Lent};
pub use self::merge::Merging;
pub use self::permit::{PermitUse, RingPermit};
pub use self::pins::Pins;
pub(crate) use self::room::Followed;
use self::room::Room;
pub use self::room::{Evicted, EvictionTurns};
pub use self::saved_pins::{LoggedPins, SavedPins};
pub use self::seals::Seals;
pub use self::sizes::CollectionLimit;
pub(crate) use self::sizes::DECISION_BYTES_MIN;
use self::survey::SurveySources;
pub use self::sync_state::{SyncState, Voting, voting_delay};
use super::clock::NodeClock;
use super::flushes::KnownFlushes;
use super::peers::versions::WireVersions;
use quorate_core::model::{
    Database, Expiry, HashedKey, Hlc, HlcTime, KeyLock, Kind, MemoryLimit, Millis, OwnPromise,
    PartitionId, Prior, Record, RecordRef, Stamp, Summary, Version,
};
pub use quorate_core::wire::differences::Differences;
use quorate_core::wire::{Refusal, StopIntent};
use quorate_env::{Now, give_way};
use quorate_protocol::DifferenceLog;
use quorate_protocol::MissedExpiry;
use quorate_store::{
    Accepted, Applied, CopySource, ExpiryChange, Floors, KeyList, ListedRecord, Origin, Promised,
    PromisedRecord, Proposal, ReadyRecord, Replacement, Store,
};

/// The local replica. Every write must follow its rules, wherever it comes from.
#[derive(Debug)]
pub struct Replica {
    /// The backups that are in progress, by their moments.
    pub moments: Mutex<BTreeMap<HlcTime, OpenMoment>>,
    /// When partitions last came back without enough of their copies, in the ring's time, and which have so far.
    losses: Mutex<(Millis, BTreeSet<PartitionId>)>,
    /// The time of this node.
    pub clock: Arc<NodeClock>,
    /// What the other nodes can read.
    pub versions: Arc<WireVersions>,
    /// The flushed databases.
    pub flushes: Arc<KnownFlushes>,
    /// Says whether this node may answer for keys.
    pub permit: RingPermit,
    /// The partitions that are lent.
    pub lending: Lending,
    /// Whether this node takes what is left of a partition that most homes have lost, instead of having it emptied.
    pub takes_last_copies: AtomicBool,
    /// The batches that hold keys.
    pub pins: Pins,
    /// What waits in an image.
    pub seals: Seals,
    /// What this node reports in surveys.
    pub survey: SurveySources,
    /// How large collections may be.
    pub collections: Arc<CollectionLimit>,
    /// Whether this node means to go on, as it tells members that want to stop.
    pub stop_intent: Mutex<StopIntent>,

    pub(crate) store: Arc<Store>,
    value_bytes_max: usize,
    memory: Arc<MemoryLimit>,
    sync_state: SyncState,
    room: Room,
    late_writes: LateWrites,
    waits_for_room: AtomicBool,
    /// Signals that records were lost.
    lost: Notify,
    pub(crate) holds: Holds,
    /// Shared with this node's proposer.
    pub(crate) differences: Arc<Mutex<DifferenceLog>>,
    pub(crate) unlocks: unlocks::Unlocks,
    terms: terms::LockingTerms,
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

/// What a home remembers of a backup, besides the records in its store.
#[derive(Debug)]
pub struct OpenMoment {
    /// The ring must have this version until the first page is read.
    pub ring: Option<u64>,
    /// The partitions that were complete at the beginning, each with its [`Replica::begun`].
    pub complete: BTreeMap<PartitionId, u64>,
    /// Whether there was a request lately.
    pub is_used: bool,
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
        let has_synced = sync_state.is_complete.iter().all(is_complete);
        store.set_copying(!has_synced);
        let clock = Arc::new(NodeClock::new(clock));
        Self {
            pins: Pins::new(Arc::clone(&store), &memory, has_synced),
            survey: SurveySources::default(),
            collections: Arc::new(CollectionLimit::new(value_bytes_max)),
            seals: Seals::new(sync_state.is_complete.len()),
            versions: Arc::default(),
            stop_intent: Mutex::default(),
            flushes: Arc::new(KnownFlushes::new(
                Arc::clone(&store.flushes),
                Arc::clone(&clock),
            )),
            store,
            clock,
            value_bytes_max,
            memory,
            moments: Mutex::default(),
            losses: Mutex::default(),
            sync_state,
            room: Room::default(),
            permit: RingPermit::default(),
            lending: Lending::default(),
            takes_last_copies: AtomicBool::new(true),
            late_writes: LateWrites::default(),
            waits_for_room: AtomicBool::new(false),
            lost: Notify::new(),
            holds: Holds::default(),
            differences: Arc::default(),
            unlocks: unlocks::Unlocks::default(),
            terms: terms::LockingTerms::default(),
        }
    }

    /// Reads a record in place; see [`Store::read`]. Expired records are returned too: the
    /// coordinator decides what has expired, by one clock for all replicas.
    pub fn read<T>(&self, key: HashedKey<'_>, read: impl FnOnce(Option<RecordRef<'_>>) -> T) -> T {
        self.store.read(key, Millis(0), read)
    }

    /// Like [`Self::read`], but `read` also gets the eviction floor; see [`Store::eviction_floor`].
    pub(crate) fn read_with_floor<T>(
        &self,
        key: HashedKey<'_>,
        read: impl FnOnce(Option<RecordRef<'_>>, Version) -> T,
    ) -> T {
        self.store.read_with_floor(key, Millis(0), read)
    }

    /// Like [`Store::hold_still`], if this replica is complete and no flush of the key is in progress.
    pub(crate) fn vouch_for<T>(
        &self,
        key: HashedKey<'_>,
        now: Instant,
        look: impl FnOnce(Option<Summary>, &dyn Fn() -> Option<Bytes>, bool) -> Option<T>,
    ) -> Option<T> {
        if !self.has_whole(key.partition) || self.holds.contains(key.bytes, now) {
            return None;
        }
        self.store.hold_still(key, look)
    }

    /// A time at least as new as everything that this replica has accepted or promised.
    #[must_use]
    pub fn newest_time(&self, wall: Millis) -> HlcTime {
        self.clock.read(wall).max(self.holds.newest_ballot())
    }

    /// See [`Store::has_pins`].
    #[inline]
    #[must_use]
    pub fn has_pins(&self) -> bool {
        self.store.has_pins()
    }

    /// See [`Store::touch`].
    pub fn touch(&self, key_hash: u64) {
        self.store.touch(key_hash);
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
    pub(crate) fn locked(&self, group: u16, before: Millis) -> Vec<(Bytes, KeyLock)> {
        self.store.locked(group, before)
    }

    /// How many groups there are to look at; none if no key can be locked.
    #[must_use]
    pub(crate) fn groups_with_locks(&self) -> u16 {
        match self.store.take_has_locked() {
            true => self.store.groups(),
            false => 0,
        }
    }

    /// See [`Store::takes_change`].
    #[must_use]
    pub(crate) fn takes_change(&self, key: HashedKey<'_>, change: RecordRef<'_>) -> bool {
        self.store.takes_change(key, change)
    }

    /// See [`Store::eviction_floor`].
    #[must_use]
    pub fn eviction_floor(&self, partition: PartitionId) -> Version {
        self.store.eviction_floor(partition)
    }

    /// The maximum length of a string, in bytes.
    #[must_use]
    pub const fn value_bytes_max(&self) -> usize {
        self.value_bytes_max
    }

    /// The summary of the record held for a key; see [`Replica::read`]. It does not count as a use.
    #[must_use]
    pub fn summary(&self, key: HashedKey<'_>) -> Option<Summary> {
        self.store.usage(key).map(|usage| usage.summary)
    }

    /// The records.
    #[must_use]
    pub fn shared_store(&self) -> Arc<Store> {
        Arc::clone(&self.store)
    }

    /// See [`Store::longest`].
    #[must_use]
    pub(crate) fn longest(&self) -> u64 {
        self.store.longest()
    }

    /// The store, for a change that needs at most `bytes` of memory and that no other node sees. `None`: it has no
    /// room, or no collections.
    pub(crate) fn store_with_room(&self, bytes: usize, wall: Millis) -> Option<&Store> {
        (self.store.may_have_collections() && self.make_room(bytes, wall)).then_some(&*self.store)
    }

    /// How many values and tombstones a group of partitions holds on average.
    #[must_use]
    pub fn records_per_group(&self) -> u64 {
        (self.store.keys() + self.store.tombstones()) / u64::from(self.store.groups().max(1))
    }

    /// The average size of this replica's records, in bytes.
    #[must_use]
    pub fn bytes_per_record(&self) -> usize {
        (self.store.bytes() / (self.store.keys() + self.store.tombstones()).max(1)) as usize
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
        has_stubs: bool,
        show: impl FnMut(Option<ListedRecord<'_>>) -> bool,
    ) -> usize {
        self.store.read_listed(partition, hashes, has_stubs, show)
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
        let now = self.clock.read(wall).millis();
        let applied = self.store.apply(key, record, now);
        Ok(self.written(key, record.version, applied, wall))
    }

    /// Like [`Self::write`], for a large value, which is copied and checksummed before its partition is locked.
    /// That takes milliseconds, so call it on a background thread. `is_moved`: whether the key has
    /// moved to other homes meanwhile.
    pub(crate) fn write_large(
        &self,
        key: HashedKey<'_>,
        shared: &Record,
        wall: Millis,
        is_moved: impl FnOnce() -> bool,
    ) -> Result<Written, Refusal> {
        let record = RecordRef::from(shared);
        if record.kind.is_mergeable() {
            let written = self.merge(key, record, None, wall)?;
            return (!is_moved()).then_some(written).ok_or(Refusal::OtherRing);
        }
        self.admit(record, wall)?;
        self.check_room(key, record, 0, wall)?;
        let ready = ReadyRecord::of_shared(key.bytes, shared, give_way);
        if is_moved() {
            return Err(Refusal::OtherRing);
        }
        let now = self.clock.read(wall).millis();
        let applied = self.store.apply_ready(key, record, ready, now);
        Ok(self.written(key, record.version, applied, wall))
    }

    /// Applies a record only if the current one has the stamp `held` (compare and swap). Returns whether it did.
    pub(crate) fn replace(
        &self,
        key: HashedKey<'_>,
        held: Option<Stamp>,
        record: &Record,
        wall: Millis,
    ) -> Result<bool, Refusal> {
        let (record, ready) = ReadyRecord::if_large(key.bytes, record);
        self.admit(record, wall)?;
        let bytes = ready.as_ref().map_or_default(ReadyRecord::value_bytes);
        self.check_room(key, record, bytes, wall)?;
        let now = self.clock.read(wall).millis();
        Ok(self.store.replace(key, held, record, ready, now))
    }

    /// See [`Store::replace_together`]. `None`: a record would be refused.
    pub(crate) fn replace_together(
        &self,
        all: &[Replacement<'_>],
        growth: usize,
        wall: Millis,
    ) -> Option<bool> {
        let mut records = all.iter().filter_map(|record| record.record.as_ref());
        let is_admitted = records.all(|record| self.clock.admit(record.stamp(), wall).is_ok());
        (is_admitted && (growth == 0 || self.make_room(growth, wall))).then(|| {
            self.store
                .replace_together(all, self.clock.read(wall).millis())
        })
    }

    /// Applies a record that a majority of the homes holds; see `CopySource::confirmed_at`.
    pub(crate) fn restore(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        floor: Version,
        wall: Millis,
    ) -> Result<Written, Refusal> {
        let source = CopySource {
            origin: Origin::Unknown,
            confirmed_at: Some(floor),
        };
        self.write_copy(key, record, source, wall)
    }

    /// Applies the record of another home; see [`Store::apply_copy`].
    pub fn write_copy(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        source: CopySource,
        wall: Millis,
    ) -> Result<Written, Refusal> {
        self.write_ready_copy(key, record, None, source, wall)
    }

    fn write_ready_copy(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        ready: Option<ReadyRecord>,
        source: CopySource,
        wall: Millis,
    ) -> Result<Written, Refusal> {
        if record.kind.is_mergeable() {
            return self.merge(key, record, source.confirmed_at, wall);
        }
        self.admit(record, wall)?;
        self.check_room_as(true, key, record, 0, wall)?;
        let now = self.clock.read(wall).millis();
        let applied = self.store.apply_copy(key, record, ready, source, now);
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

    /// How many live values it holds of a database, by partition. `None`: a term hides some.
    pub fn count_live(
        &self,
        database: Database,
        wall: Millis,
    ) -> BoxFuture<'_, Option<Vec<(PartitionId, u32)>>> {
        Box::pin(async move {
            self.await_terms(database).await.is_empty().then_some(())?;
            let inventory = self
                .go_through_groups(wall, Store::take_exact_inventory)
                .await;
            let partitions = inventory.partitions.iter();
            Some(Vec::from_iter(
                partitions.map(|keys| (keys.partition, keys.count(database))),
            ))
        })
    }

    /// Promises to accept nothing older than `ballot` for a key, and passes the current record, its
    /// lineage and the floors to `show`.
    pub(crate) fn promise<T>(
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
        if self.is_unknown(key) {
            // For 0.4.0, which cannot read the other refusal; goes in 0.6.0.
            return Err(if self.versions.has_older_callers() {
                Refusal::NoVote
            } else {
                Refusal::Unknown
            });
        }
        self.clock.admit(Stamp::fresh(ballot), wall)?;
        if self.is_held(key, ballot, now) {
            // The flush arrives within a round trip, so the proposer should retry.
            return Ok(Promised::Refused { by: ballot });
        }
        Ok(self.store.promise(key, ballot, self.clock.read(wall), show))
    }

    /// Releases a promised ballot that will not be used; see [`Store::release`].
    pub(crate) fn release(&self, key: HashedKey<'_>, ballot: Version) {
        self.store.release(key, ballot);
    }

    /// Accepts the result of an update.
    pub(crate) fn accept(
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
        let bytes = ready.as_ref().map_or_default(ReadyRecord::value_bytes);
        self.check_room(key, proposal.record, bytes, wall)?;
        self.admit_lent(key, proposal.record)?;
        if !self.votes(key.partition, voting) {
            // This node may have promised another ballot before it restarted without its data, so
            // it must not vote. It stores the record all the same, unless no majority has promised its ballot.
            let millis = self.clock.read(wall).millis();
            if proposal.own.is_none() {
                self.store.store_unvoted(key, proposal, ready, millis);
            }
            return Err(Refusal::NoVote);
        }
        let ballot = proposal.record.version;
        if proposal.own.is_some() && self.is_held(key, ballot, now) {
            return Ok(Accepted::Refused { by: ballot });
        }
        let has_new_expiry = |own: OwnPromise| {
            let at = proposal.record.expiry.at;
            (at.is_some() && at != own.expires_at) || proposal.record.kind == Kind::TimedHash
        };
        if proposal.own.is_some_and(has_new_expiry)
            && self.clock.outdates(proposal.record, wall).is_some()
        {
            // The proposer evaluates again, after it has seen this node's clock.
            let by = Version::default();
            return Ok(Accepted::Refused { by });
        }
        let is_locked = proposal.record.kind == Kind::Locked;
        let accepted = self
            .store
            .accept_ready(key, proposal, ready, self.clock.read(wall));
        if is_locked {
            self.note_lock(key);
        } else {
            self.unlocks.on_unlocked(key.hash);
        }
        Ok(accepted)
    }

    /// Whether no ballots are promised for a key because a flush of its database is in progress. A
    /// flush that starts now takes this ballot into account.
    pub(crate) fn is_held(&self, key: HashedKey<'_>, ballot: Version, now: Instant) -> bool {
        self.holds.note_ballot(ballot.hlc);
        self.holds.contains(key.bytes, now)
    }

    /// Checks that the value is not too long and the version not too far ahead of the clock, and
    /// moves this node's clock past that version.
    pub fn admit(&self, record: RecordRef<'_>, wall: Millis) -> Result<(), Refusal> {
        let is_update = record.version.node == record.version.node.of_updates();
        let least = if is_update { DECISION_BYTES_MIN } else { 0 };
        let bytes_max = least.max(self.collections.record_bytes + record.kind.added_bytes());
        if record.value.is_some_and(|value| value.len() > bytes_max) {
            return Err(Refusal::TooBig);
        }
        self.clock.admit(record.stamp(), wall)
    }

    /// Changes when a live value expires.
    pub(crate) fn change_expiry(
        &self,
        key: HashedKey<'_>,
        expiry: Expiry,
        wall: Millis,
    ) -> Result<ExpiryChange, Refusal> {
        self.change_expiry_of(key, MissedExpiry { expiry, of: None }, wall)
    }

    /// Like [`Self::change_expiry`], but only for the value of the given version, if that is known.
    pub(crate) fn change_expiry_of(
        &self,
        key: HashedKey<'_>,
        MissedExpiry { expiry, of }: MissedExpiry,
        wall: Millis,
    ) -> Result<ExpiryChange, Refusal> {
        self.clock.admit(Stamp::fresh(expiry.version), wall)?;
        let now = self.clock.read(wall).millis();
        Ok(self.store.change_expiry_of(key, expiry, of, now))
    }

    /// Resets this node's clock to the wall clock, because peers have refused all versions that it created. Its own
    /// records with such versions are deleted, and their partitions are synced again from other homes.
    ///
    /// Returns `false` and does nothing if another node's clock has, as far as this node knows, passed the
    /// reset point: that node may have accepted such a version, and it may be acknowledged.
    pub fn drop_clock(&self, wall: Millis) -> bool {
        self.clock.reset(wall, |last| {
            for group in 0..self.store.groups() {
                for partition in self.store.forget_after(group, last) {
                    self.set_lost(partition);
                }
            }
            // The promises of these ballots are gone, and this node no longer accepts them.
            self.holds.forget_after(last.hlc);
            self.pins.forget_after(last.hlc);
        })
    }
}

fn written(applied: Applied) -> Written {
    match applied {
        Applied::Applied { prior } => Written::Applied(prior),
        Applied::Superseded { by } => Written::Superseded(by),
        Applied::Promised { ballot } => Written::Promised(ballot),
    }
}
