//! Runs operations on this node's own records and hints, for peers and for this node itself.

pub(crate) mod batches;
mod differences;
pub mod large;
mod leases;
mod listing;
pub(crate) mod own;
mod permission;
mod purge;
mod queries;
mod standing;
mod votes;
mod watches;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;

pub(crate) use self::differences::is_short_change;
use self::votes::Vote;
use crate::replica::merge::{Merging, reply_with_state};
use crate::replica::{Followed, PermitUse, Replica, Written};
use crate::state::handoff::{Handoff, HintReply, MissedRef, NewHint};
use crate::state::leases::Leases;
use quorate_command::Effort;
use quorate_core::model::cache_line::PREFETCH_KEYS;
use quorate_core::model::{
    HashedKey, KeyHasher, Kind, Millis, NodeTag, PartitionId, Record, RecordRef, Summary, Version,
    check_key, lock,
};
use quorate_core::not_on_replica;
use quorate_core::ring::{MemberState, Partitions, Phase, RingRecord, View};
use quorate_core::wire::call::{
    Call as _, EvictReply, ExpiryReply, ReadReply, StateReply, WriteReply,
};
use quorate_core::wire::differences::Differences;
use quorate_core::wire::{
    Answer, DotsWanted, Operation, OperationClass, OperationRole, Refusal, StateWanted,
    WireEviction, WireProposal, call, from_wire,
};
use quorate_env::{Clock, Now};
use quorate_net::LARGE_BYTES;
use quorate_protocol::{MissedExpiry, RingProgress};
use quorate_store::{Accepted, Eviction, EvictionCheck, ExpiryChange, PrefetchedHashes, Proposal};

/// Serves this node's records and hints.
#[derive(Debug)]
pub struct ReplicaService {
    /// This node.
    pub self_tag: NodeTag,
    /// The copies that this node holds as a home.
    pub replica: Arc<Replica>,
    /// The hints that this node holds as a stand-in.
    pub handoff: Arc<Handoff>,
    /// Time.
    pub clock: Arc<dyn Clock>,
    /// The cluster's hash.
    pub hasher: KeyHasher,
    /// How the keys of the cluster are partitioned.
    pub partitions: Partitions,
    /// The ring, as it changes.
    pub view: watch::Receiver<Arc<View>>,
    /// The version of the ring for which this node was last asked for its progress, and when that began.
    pub ring_since: Mutex<(u64, Millis)>,
    /// What mergeable values need.
    pub merging: Arc<Merging>,
    /// This node's read leases.
    pub leases: Arc<Leases>,
}

/// The context of an operation.
#[derive(Debug)]
pub struct Context<'a> {
    /// When the operation arrived.
    pub now: Now,
    /// The ring by which the caller chose the home nodes.
    pub ring: &'a CallerRing,
    /// How many more bytes fit into the reply.
    pub room: usize,
    /// Whether this node itself is the caller. A version that other nodes would refuse must not
    /// replace acknowledged writes here.
    pub is_own: bool,
}

/// Who has requested an operation, and when.
#[derive(Debug, Clone, Copy)]
pub struct Caller {
    /// When the request arrived.
    pub wall: Millis,
    /// See [`Context::is_own`].
    pub is_own: bool,
}

impl Caller {
    /// This node itself.
    #[must_use]
    pub(crate) const fn own(wall: Millis) -> Self {
        Self { wall, is_own: true }
    }

    /// Another node, or a native client.
    #[must_use]
    pub const fn peer(wall: Millis) -> Self {
        let is_own = false;
        Self { wall, is_own }
    }
}

impl Context<'_> {
    const fn caller(&self) -> Caller {
        Caller {
            wall: self.now.wall,
            is_own: self.is_own,
        }
    }
}

/// The ring by which a caller chose the home nodes.
#[derive(Debug, Default)]
pub struct CallerRing {
    pub(super) version: Option<u64>,
    /// The current ring, if it is a different one.
    other: Option<Arc<View>>,
}

impl Replica {
    /// See [`Store::prefetch`](quorate_store::Store::prefetch).
    pub fn prefetch<K: AsRef<[u8]>>(&self, keys: impl Iterator<Item = K>) -> PrefetchedHashes {
        self.store.prefetch(keys)
    }

    /// See [`Store::prefetch_for_votes`](quorate_store::Store::prefetch_for_votes).
    pub(crate) fn prefetch_for_votes<K: AsRef<[u8]>>(&self, keys: impl Iterator<Item = K>) {
        self.store.prefetch_for_votes(keys);
    }

    /// Prefetches for operations. Those that come together are mostly of one kind.
    pub fn prefetch_for(&self, operations: &[Operation<'_>]) {
        let keys = operations
            .iter()
            .filter_map(|operation| operation.class().key);
        let keys = keys.filter(|key| check_key(key).is_ok());
        match operations.first().map(|first| first.class().role) {
            Some(OperationRole::Vote(_)) => self.prefetch_for_votes(keys),
            _ => drop(self.prefetch(keys)),
        }
    }
}

impl ReplicaService {
    /// Runs an operation on one key. `reply` gets the answer, and whether this node's copy is
    /// complete. It may run under a lock and must be short.
    ///
    /// Operations that are not [`on_replica`](quorate_core::on_replica), or that need [`Self::serve_large`], are refused with
    /// [`Refusal::Busy`].
    #[expect(clippy::too_many_lines, reason = "one arm for each operation")]
    pub fn serve<T>(
        &self,
        operation: &Operation<'_>,
        context: &Context<'_>,
        mut reply: impl FnMut(Answer<'_>, bool) -> T,
    ) -> T {
        let wall = context.now.wall;
        let mut refuse = |refusal| reply(Answer::Refused(refusal), true);
        let key = match operation.class().key.map(|key| self.hashed(key)) {
            Some(Ok(key)) => key,
            Some(Err(refusal)) => return refuse(refusal),
            None => return refuse(Refusal::Busy),
        };
        if self.has_other_homes(context.ring, operation, key) {
            return refuse(Refusal::OtherRing);
        }
        match *operation {
            Operation::Read(call) => self.read(key, None, context, |read, is_complete| {
                reply(call.answer(Ok(read)), is_complete)
            }),
            Operation::Query(call) => {
                self.read(key, Some(call.queries), context, |read, is_complete| {
                    reply(call.answer(Ok(read)), is_complete)
                })
            }
            Operation::Summary(call) => {
                // Checked before the read, because the partition may become complete meanwhile.
                let is_complete = self.is_complete_for(key);
                reply(call.answer(Ok(self.read_summary(key))), is_complete)
            }
            Operation::HintedRead(call) => self.read_hint(key.bytes, |record| {
                reply(
                    call.answer(Ok(short_reply(record, Version::default(), context))),
                    false,
                )
            }),
            Operation::HintedSummary(call) => {
                let held = self.read_hint(key.bytes, |record| record.map(Summary::of));
                reply(call.answer(Ok(ReadReply::Summary { held })), false)
            }
            Operation::Write(call) => reply(
                call.answer(self.write(key, call.record.into(), context)),
                true,
            ),
            Operation::WriteOnce(call) => {
                let written = self.write_once(key, call.record.into(), None, context.caller());
                reply(call.answer(written), true)
            }
            Operation::Restore(call) => {
                let written =
                    self.replica
                        .restore(key, call.record.into(), call.floor.into(), wall);
                reply(call.answer(written.map(Into::into)), true)
            }
            Operation::Expire(call) => {
                let is_complete = self.is_complete_for(key);
                reply(
                    call.answer(self.change_expiry(key, call, context)),
                    is_complete,
                )
            }
            Operation::State(call) if context.room > 0 => {
                self.read_state(key, call.wanted, |state, is_complete| {
                    reply(call.answer(Ok(state)), is_complete)
                })
            }
            Operation::Issue(call) => reply(call.answer(self.issue(key, call.wanted, wall)), true),
            Operation::Usage(call) => {
                let usage = self.replica.store.usage(key);
                reply(call.answer(Ok(call::KnownUsage { usage })), true)
            }
            Operation::Prepare(call) => {
                self.promise(key, call.ballot, call.ring, context, |vote| {
                    reply(call.answer(vote.map(Vote::prepared)), true)
                })
            }
            Operation::Accept(call) => reply(
                accept_answer(self.accept(key, call.proposal, call.ring, context)),
                true,
            ),
            Operation::AcceptChange(call::AcceptChange {
                proposal,
                base,
                ring,
                ..
            })
            | Operation::AcceptChanges(call::AcceptChanges {
                proposal,
                base,
                ring,
                ..
            }) => {
                let accepted = Differences::of(operation, base).and_then(|changes| {
                    self.change_entries(key, proposed(&proposal), &changes, ring, context.caller())
                });
                reply(accept_answer(accepted), true)
            }
            Operation::Release(call) => {
                self.replica.release(key, call.ballot.into());
                reply(call.answer(Ok(call::Noted)), true)
            }
            Operation::RecallCopies(call) => {
                let held = self.replica.summary(key);
                if held.is_some_and(|held| held.value_bytes.is_some()) {
                    self.leases.recall_cached(key.hash);
                }
                reply(call.answer(Ok(call::Noted)), true)
            }
            // Callers make final reads plain first. The others need a frame of their own, or room in it.
            Operation::Final(_)
            | Operation::ReadLarge(_)
            | Operation::QueryLarge(_)
            | Operation::HintedReadLarge(_)
            | Operation::FetchLarge(_)
            | Operation::State(_)
            | not_on_replica!() => refuse(Refusal::Busy),
        }
    }

    #[inline]
    fn read<T>(
        &self,
        key: HashedKey<'_>,
        queries: Option<&[u8]>,
        context: &Context<'_>,
        reply: impl FnOnce(ReadReply<'_>, bool) -> T,
    ) -> T {
        if let Some(queries) = queries.filter(|_| context.room > 0)
            && let Some(queried) = self.query(key, queries, context.now.wall, Effort::Quick)
        {
            return reply(queried.reply(), queried.is_complete);
        }
        // Checked before the read, because the partition may become complete meanwhile.
        let is_complete = self.is_complete_for(key);
        match self.large_summary(key) {
            held @ Some(_) => reply(ReadReply::Summary { held }, is_complete),
            None => self.replica.read_with_floor(key, |record, floor| {
                reply(short_reply(record, floor, context), is_complete)
            }),
        }
    }

    #[inline]
    fn write(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        context: &Context<'_>,
    ) -> Result<WriteReply, Refusal> {
        self.check(record.version, context.is_own)?;
        Ok(self.replica.write(key, record, context.now.wall)?.into())
    }

    fn issue(
        &self,
        key: HashedKey<'_>,
        wanted: DotsWanted,
        wall: Millis,
    ) -> Result<call::Issued, Refusal> {
        let replica = &*self.replica;
        let range = self
            .merging
            .issue(&replica.clock, Some(replica), key.hash, wanted, wall)?;
        Ok(call::Issued { range })
    }

    fn read_summary(&self, key: HashedKey<'_>) -> ReadReply<'static> {
        match self.replica.summary_with_floor(key) {
            (None, up_to) if up_to > Version::default() => ReadReply::Evicted { up_to },
            (held, _) => ReadReply::Summary { held },
        }
    }

    /// Replies with a part of a mergeable value, in time proportional to the whole.
    pub(super) fn read_state<T>(
        &self,
        key: HashedKey<'_>,
        wanted: StateWanted<'_>,
        reply: impl FnOnce(StateReply<'_>, bool) -> T,
    ) -> T {
        let is_complete = !wanted.is_hinted && self.replica.has_whole(key.partition);
        if !wanted.is_hinted
            && let Some(held) = self
                .replica
                .summary(key)
                .filter(|held| !held.kind.is_mergeable())
        {
            // It was written without the rule. The caller must know that it exists, but needs no value.
            let part = serde_bytes::Bytes::new(&[]);
            return reply(StateReply::State { part, held }, is_complete);
        }
        let held = match wanted.is_hinted {
            true => self
                .handoff
                .read_merged(key.bytes)
                .ok_or_else(Version::default),
            false => self.replica.mergeable(key),
        };
        match held {
            Ok(record) => reply_with_state(&record, wanted, |answer| reply(answer, is_complete)),
            Err(evicted) => reply(StateReply::Missing { evicted }, is_complete),
        }
    }

    /// Whether an operation works on a large mergeable value, however short it is itself.
    #[inline]
    #[must_use]
    pub fn merges_large(&self, operation: &Operation<'_>) -> bool {
        let key = match *operation {
            Operation::State(call::State { key, .. }) => key,
            Operation::Write(call::Write { key, record })
                if RecordRef::from(record).kind.is_mergeable() =>
            {
                key
            }
            _ => return false,
        };
        self.hashed(key)
            .is_ok_and(|key| self.replica.mergeable_bytes(key) >= LARGE_BYTES)
    }

    /// The summary of the record of a key, if its value is too long for a reply with others. The value is not touched.
    pub(super) fn large_summary(&self, key: HashedKey<'_>) -> Option<Summary> {
        if self.replica.longest() < LARGE_BYTES as u64 {
            return None;
        }
        let held = self.replica.summary(key);
        held.filter(|held| {
            held.value_bytes
                .is_some_and(|bytes| bytes >= LARGE_BYTES as u64)
        })
    }

    /// The record that a read of this node itself returns, if it is a large collection, and whether this node's copy is
    /// complete. It is not copied.
    pub(super) fn collection(
        &self,
        operation: &Operation<'_>,
        ring: &CallerRing,
    ) -> Option<(Record, bool)> {
        let (key, is_whole) = match operation {
            Operation::Read(call::Read { key }) | Operation::ReadLarge(call::ReadLarge { key }) => {
                (key, true)
            }
            Operation::Query(call::Query { key, .. })
            | Operation::QueryLarge(call::QueryLarge { key, .. }) => (key, false),
            _ => return None,
        };
        if is_whole && !self.replica.store.may_have_collections() {
            return None;
        }
        let key = self.hashed(key).ok()?;
        if self.has_other_homes(ring, operation, key) {
            return None;
        }
        // Checked before the read, because the partition may become complete meanwhile.
        let is_complete = self.is_complete_for(key);
        let record = self.replica.collection(key)?;
        // A whole string is admitted and put together like one from a peer.
        (!is_whole || record.kind != Kind::String).then_some((record, is_complete))
    }

    fn change_expiry(
        &self,
        key: HashedKey<'_>,
        call: call::Expire<'_>,
        context: &Context<'_>,
    ) -> Result<ExpiryReply, Refusal> {
        let change = MissedExpiry {
            expiry: call.expiry.into(),
            of: call.of.map(from_wire),
        };
        self.check(change.expiry.version, context.is_own)?;
        let changed = self
            .replica
            .change_expiry_of(key, change, context.now.wall)?;
        // Read after the change, so that it includes whatever was evicted before.
        if let ExpiryChange::Done { now_held: None, .. } = changed
            && let (_, up_to) = self.replica.summary_with_floor(key)
            && up_to > Version::default()
        {
            return Ok(ExpiryReply::Evicted { up_to });
        }
        Ok(expiry_reply(changed))
    }

    /// Whether each of this node's complete partitions holds all acknowledged writes: see [`View::collects`].
    #[must_use]
    pub fn is_proven(&self, view: &View) -> bool {
        view.collects(self.self_tag) && self.replica.has_collected(view.version())
    }

    /// How far this node is with the present change of the ring. `disk` is the number of its data directory.
    #[must_use]
    pub fn ring_progress(&self, disk: u64) -> RingProgress {
        let view = self.view.borrow().unlent();
        let is_missing = |partition: &PartitionId| {
            let writers = view.writers(*partition);
            writers.contains(&self.self_tag) && !self.replica.is_complete(*partition)
        };
        // A node that does not vote yet is not ready for any partition.
        let is_waiting = !self.replica.has_waited(self.clock.monotonic());
        let missing = view.params().partitions.all().filter(is_missing).count();
        let is_collecting =
            view.takes_over(self.self_tag) && !self.replica.has_collected(view.version());
        let missing = missing + usize::from(is_waiting || is_collecting);
        let wall = self.clock.wall();
        let since = {
            let mut ring_since = lock(&self.ring_since);
            if ring_since.0 != view.version() {
                *ring_since = (
                    view.version(),
                    wall.saturating_add(Duration::from_millis(1)),
                );
            }
            ring_since.1
        };
        // Later ones do not matter: while homes change, a write needs a quorum on both sides. There can be a new one at any
        // moment, so a change would never end if it waited for them.
        let is_leaving = |tag| {
            view.member(tag)
                .is_some_and(|m| m.state == MemberState::Leaving)
        };
        let is_waited_for = |home: &NodeTag| {
            // A node that leaves is stopped afterwards, so it passes on the hints for homes that are down or removed.
            // It does not wait until that is possible: the removal of these homes would wait for the leave.
            let is_passed_on = is_leaving(self.self_tag) && !self.handoff.is_stranded(*home);
            let matters = is_passed_on
                || view
                    .member(*home)
                    .is_some_and(|m| m.reachable || m.state == MemberState::Leaving);
            matters && self.handoff.has_older(*home, since)
        };
        // Read first: hints that are loaded afterwards would be missing below.
        let is_loaded = self.handoff.is_loaded();

        let homes = self.handoff.summaries().into_keys();
        let hints = homes.filter(is_waited_for).count() as u64 + u64::from(!is_loaded);
        // Leases hold up the change like hints: the next homes could not recall them.
        let hints = hints
            + u64::from(view.phase() == Phase::Copying && self.has_leases_before(view.version()));
        RingProgress {
            epoch: view.epoch().unwrap_or(0),
            disk,
            missing: missing as u32,
            hints,
        }
    }

    /// Drops the records that another home has evicted.
    #[must_use]
    pub fn evict(&self, eviction: &WireEviction<'_>) -> EvictReply {
        // For 0.4.0; goes in 0.6.0.
        if eviction.is_filter {
            return EvictReply::NeedsList;
        }
        let (keys, _rest) = eviction.keys.as_chunks();
        let keys: Vec<u32> = keys.iter().map(|key| u32::from_le_bytes(*key)).collect();
        let followed = Eviction {
            group: eviction.group,
            epoch: eviction.epoch,
            up_to: from_wire(eviction.up_to),
            keys: &keys,
            all_but: eviction
                .all_but
                .map(|(partitions, count, sum)| EvictionCheck {
                    partitions,
                    count,
                    sum,
                }),
        };
        match self
            .replica
            .follow_eviction(&followed, eviction.memory, self.clock.wall())
        {
            Followed::Dropped(count) => EvictReply::Dropped { count },
            Followed::Kept => EvictReply::Kept,
            Followed::Differs => EvictReply::NeedsList,
        }
    }

    /// The keys with these hashes were read without asking this home.
    pub fn on_touched(&self, hashes: &[u64]) {
        for some in hashes.chunks(PREFETCH_KEYS) {
            self.replica.store.prefetch_by_hash(some.iter().copied());
            some.iter().for_each(|hash| self.replica.touch(*hash));
        }
    }

    /// Checks a key and finds its hash and partition.
    ///
    /// # Errors
    /// When it is too long, or empty.
    pub fn hashed<'a>(&self, key: &'a [u8]) -> Result<HashedKey<'a>, Refusal> {
        check_key(key).map_err(|_| Refusal::TooBig)?;
        let hash = self.hasher.hash(key);
        Ok(HashedKey {
            bytes: key,
            hash,
            partition: self.partitions.of(hash),
        })
    }

    /// Passes the newest hint for a key to `read`, unless it was flushed.
    pub(super) fn read_hint<T>(
        &self,
        key: &[u8],
        read: impl FnOnce(Option<RecordRef<'_>>) -> T,
    ) -> T {
        self.handoff.read(key, |record| {
            let record = record.map(RecordRef::from);
            read(record.filter(|record| !self.replica.flushes.covers(key, record.stamp())))
        })
    }

    /// This node is about to act by an epoch, in which it must copy some partitions again, and others begin empty.
    pub fn prepare_for(&self, record: &RingRecord, cleared: &[PartitionId], fresh: &[PartitionId]) {
        self.replica.begin(cleared);
        if let Some(purpose) = PermitUse::of(record) {
            self.replica.permit.require(Some(purpose));
        }
        let emptied = record
            .losses
            .as_ref()
            .map_or(&[][..], |losses| &losses.emptied);
        self.replica.give_up(emptied, self.clock.wall());
        self.replica.set_fresh(fresh, record.epoch);
        let Some(losses) = &record.losses else { return };
        let before = Arc::clone(&self.view.borrow());
        if before.version().checked_add(1) == Some(record.epoch) && self.is_proven(&before) {
            self.replica.set_collected(record.epoch);
        }
        let has_emptied = emptied
            .last()
            .is_some_and(|last| last.epoch > before.version());
        if losses.is_closed || losses.reopened_in > before.version() || has_emptied {
            self.leases.revoke_all();
        }
    }

    /// Whether an operation was sent to the homes that a key had in another ring, and the current
    /// homes must answer it instead. A read of a pinned key is refused in the same way.
    pub(super) fn has_other_homes(
        &self,
        ring: &CallerRing,
        operation: &Operation<'_>,
        key: HashedKey<'_>,
    ) -> bool {
        let class = operation.class();
        if self.refuses_all() && class.role != OperationRole::Notice {
            return true;
        }
        // The store itself refuses writes and promises.
        if class.role == OperationRole::Read && self.replica.store.pin_of(key.hash).is_some() {
            return true;
        }
        if let Some(is_refused) = self.is_refused_by_loan(ring, operation, key) {
            return is_refused;
        }
        let needs_image = || {
            class.has(OperationClass::NEEDS_IMAGE)
                || (class.has(OperationClass::NEEDS_ONLY_IMAGE)
                    && self.view.borrow().params().n == 1)
        };
        // Callers of all versions ask the other homes then, and retry.
        if self.replica.seals.holds_back(key.partition) && needs_image() {
            return true;
        }
        match class.role {
            OperationRole::Write => {
                // A node that does not know yet that it is a home would delete the write when it becomes one.
                let is_home = |now: &View| now.writers(key.partition).contains(&self.self_tag);
                ring.is_refused(|now, theirs| {
                    now.accepts_writes_of(theirs, key.partition)
                        && (now.epoch().is_none() || is_home(now))
                        && !now.may_lose_before(theirs, key.partition)
                })
            }
            OperationRole::Read => {
                ring.is_refused(|now, theirs| now.answers_reads_of(theirs, key.partition))
            }
            // The homes wait for the hints of earlier rings before they change. No others may follow.
            OperationRole::Hint => {
                ring.is_refused(|now, theirs| now.accepts_writes_of(theirs, key.partition))
            }
            // Votes are checked against their own ring version.
            OperationRole::Vote(_) | OperationRole::Notice | OperationRole::Other => false,
        }
    }

    /// Whether a hint comes from an earlier ring, in which its key had other homes.
    #[must_use]
    pub fn refuses_hint(
        &self,
        ring: &CallerRing,
        operation: &Operation<'_>,
        hint: &NewHint<'_>,
    ) -> bool {
        let key = self.hashed(hint.key);
        key.is_ok_and(|key| self.has_other_homes(ring, operation, key))
    }

    /// Stores hints as a stand-in. The future resolves to the results once they are on disk.
    pub fn keep_hints(&self, hints: &[NewHint<'_>]) -> BoxFuture<'static, Vec<HintReply>> {
        let view = Arc::clone(&self.view.borrow());
        Box::pin(self.handoff.keep_in(&view, &self.hasher, hints))
    }

    /// Refuses a version that this node itself created and no other node would accept.
    pub(super) fn check(&self, version: Version, is_own: bool) -> Result<(), Refusal> {
        if is_own && !self.replica.clock.may_keep(version, self.clock.monotonic()) {
            return Err(Refusal::ClockDrift);
        }
        Ok(())
    }
}

impl CallerRing {
    /// The ring of this version.
    #[must_use]
    pub fn of(version: Option<u64>, view: &watch::Receiver<Arc<View>>) -> Self {
        let now = view.borrow();
        let is_other = version.is_some_and(|version| version != now.version());
        Self {
            version,
            other: is_other.then(|| Arc::clone(&now)),
        }
    }

    /// Whether the caller has named the ring by which this node acts.
    #[must_use]
    pub const fn is_current(&self) -> bool {
        self.version.is_some() && self.other.is_none()
    }

    /// True if the caller's ring is too different from the current one. `is_fit` decides that, from the current ring
    /// and the caller's version.
    fn is_refused(&self, is_fit: impl FnOnce(&View, u64) -> bool) -> bool {
        let now_and_theirs = self.other.as_ref().zip(self.version);
        now_and_theirs.is_some_and(|(now, theirs)| !is_fit(now, theirs))
    }
}

/// The record, or else up to which version the replica has evicted others.
pub(super) fn record_reply(record: Option<RecordRef<'_>>, floor: Version) -> ReadReply<'_> {
    match record {
        None if floor > Version::default() => ReadReply::Evicted { up_to: floor },
        record => ReadReply::Record {
            record: record.map(Into::into),
        },
    }
}

/// Like [`record_reply`], but only the summary if the record is large or the response has no room. The caller then requests
/// what it still needs.
fn short_reply<'a>(
    record: Option<RecordRef<'a>>,
    floor: Version,
    context: &Context<'_>,
) -> ReadReply<'a> {
    match record {
        Some(record) if context.room == 0 || record.value_bytes() >= LARGE_BYTES => {
            ReadReply::Summary {
                held: Some(Summary::of(record)),
            }
        }
        record => record_reply(record, floor),
    }
}

impl From<Written> for WriteReply {
    fn from(written: Written) -> Self {
        match written {
            Written::Applied(prior) => Self::Applied { prior },
            Written::Superseded(by) => Self::Superseded { by },
            Written::Promised(ballot) => Self::Promised { ballot },
        }
    }
}

const fn expiry_reply(changed: ExpiryChange) -> ExpiryReply {
    match changed {
        ExpiryChange::Done {
            now_held,
            expired_at_before,
        } => ExpiryReply::Done {
            now_held,
            expired_at_before,
        },
        ExpiryChange::Superseded { by } => ExpiryReply::Superseded { by },
    }
}

/// The answer of a home that was asked to accept a result.
pub(crate) fn accept_answer(accepted: Result<Accepted, Refusal>) -> Answer<'static> {
    Answer::of::<call::Accept<'_>>(accepted.map(|accepted| match accepted {
        Accepted::Accepted => call::AcceptReply::Accepted {
            promises_next: false,
        },
        Accepted::Refused { by } => call::AcceptReply::Preempted { by },
    }))
}

/// The answer to a [`call::Hint`] or a [`call::HintExpiry`].
#[must_use]
pub fn hint_answer(reply: HintReply) -> Answer<'static> {
    match reply {
        HintReply::Written(written) => Answer::of::<call::Hint<'_>>(Ok(written.into())),
        HintReply::Expiry(change) => Answer::of::<call::HintExpiry<'_>>(Ok(expiry_reply(change))),
        HintReply::Refused(refusal) => Answer::Refused(refusal),
    }
}

/// The hint that an operation asks to store; `None` for other operations, and for an invalid key.
#[must_use]
pub fn new_hint<'a>(operation: &Operation<'a>) -> Option<NewHint<'a>> {
    let (home, key, missed) = match *operation {
        Operation::Hint(call::Hint { home, key, record }) => {
            (home, key, MissedRef::Write(record.into()))
        }
        Operation::HintExpiry(call::HintExpiry {
            home,
            key,
            expiry,
            of,
        }) => {
            let expiry = MissedExpiry {
                expiry: expiry.into(),
                of: of.map(from_wire),
            };
            (home, key, MissedRef::Expiry(expiry))
        }
        _ => return None,
    };
    check_key(key).ok()?;
    Some(NewHint { home, key, missed })
}

/// The result of an update, as a proposer has sent it.
pub(super) fn proposed<'a>(proposal: &WireProposal<'a>) -> Proposal<'a> {
    Proposal {
        record: RecordRef::from(proposal.record),
        lineage: proposal.lineage,
        base: None,
        own: proposal.own_promise(),
    }
}
