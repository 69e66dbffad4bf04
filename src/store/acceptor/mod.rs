//! The acceptor of `CASPaxos` updates: promises a ballot, and accepts a state under one.

pub(crate) mod lineages;
pub(crate) mod pins;
pub(crate) mod promises;

use std::time::Duration;

use self::promises::oldest;
use super::{Applied, Arriving, Group, Packed, ReadyRecord, Store};
use quorate_core::model::{
    HashedKey, HlcTime, Kind, LineageScope, Millis, OwnPromise, RecordRef, Stamp, Summary, Version,
};

/// The result of a request to promise a ballot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Promised<T> {
    /// Nothing older than the ballot will be accepted from now on. Contains what is held now.
    Promised(T),
    /// Something at least as new is held, was promised, or may have been forgotten.
    Refused {
        /// What a ballot must exceed.
        by: Version,
    },
    /// The limit for the number of promises is reached.
    Full,
}

/// The record that a home holds when it promises a ballot.
#[derive(Debug, Clone, Copy)]
pub enum PromisedRecord<'a> {
    /// The whole record, with its value.
    Whole(RecordRef<'a>),
    /// The summary of a record whose value is a large collection.
    Large(Summary),
}

/// Up to which versions a home that promises a ballot knows nothing of a key.
#[derive(Debug, Clone, Copy)]
pub struct Floors {
    /// See [`Store::eviction_floor`].
    pub evicted: Version,
    /// Which results the lineage covers.
    pub scope: LineageScope,
}

/// The result of a request to accept a state under a ballot.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Accepted {
    /// The proposed state was accepted, and is what the store holds now.
    Accepted,
    /// Something newer is held, was promised, or may have been forgotten.
    Refused {
        /// What a ballot must exceed.
        by: Version,
    },
}

/// A record that results from updates.
#[derive(Debug, Clone, Copy)]
pub struct Proposal<'a> {
    /// The record; its version is the ballot.
    pub record: RecordRef<'a>,
    /// The updates that the record contains.
    pub lineage: &'a [u8],
    /// The state that the store must hold for the proposal to be accepted.
    pub base: Option<Stamp>,
    /// What the proposer found when it promised the ballot to itself, if no other home has promised the ballot yet.
    pub own: Option<OwnPromise>,
}

impl Store {
    /// Promises to accept nothing older than `ballot` for a key. Passes the record that is held, the lineage
    /// of the last result and the floors to `show`, which runs under the partition's lock and must be short.
    pub fn promise<T>(
        &self,
        key: HashedKey<'_>,
        ballot: Version,
        now: HlcTime,
        show: impl FnOnce(Option<PromisedRecord<'_>>, Option<&[u8]>, Floors) -> T,
    ) -> Promised<T> {
        let mut group = self.group_mut(key.partition);
        let group = &mut *group;
        let held = self.stamp_in(group, key);
        let forgotten = self.floor_in(group, key, held);
        let floor = forgotten.max(oldest(now.millis()));
        if ballot <= floor {
            return Promised::Refused { by: floor };
        }
        if let Some(pin) = group.pins.of(key.hash) {
            return Promised::Refused {
                by: pin.ballot.max(ballot),
            };
        }
        let earlier = group.promises.of(key.hash);
        if let Some(by) = earlier.filter(|by| *by > ballot) {
            return Promised::Refused { by };
        }
        if let Some(by) = held.map(|stamp| stamp.newest()).filter(|by| *by >= ballot) {
            if by.is_plain() {
                // Holds off further writes and batches, which could otherwise outrun every ballot of this proposer.
                group.promises.promise(key.hash, ballot, now.millis());
            }
            return Promised::Refused { by };
        }
        if !group.promises.promise(key.hash, ballot, now.millis()) {
            return Promised::Full;
        }
        debug_assert_eq!(
            group.promises.of(key.hash),
            Some(ballot),
            "a promise is kept before it is shown"
        );
        let found = self.use_in(group, key);
        let (lineage, mut scope) = group.lineage(key, held, forgotten);
        scope.has_rival = earlier.is_some_and(|earlier| earlier.node != ballot.node);
        let evicted = group.eviction_floor(key.partition);
        let evicted = self.exempt.floor(key.bytes, evicted);
        let record = found.map(|packed| match packed.entries() {
            Some(_) => PromisedRecord::Large(packed.summary()),
            None => PromisedRecord::Whole(packed.record()),
        });
        Promised::Promised(show(record, lineage, Floors { evicted, scope }))
    }

    /// A promised ballot was not used, and will not be.
    pub fn release(&self, key: HashedKey<'_>, ballot: Version) {
        self.group_mut(key.partition)
            .promises
            .release(key.hash, ballot);
    }

    /// Applies a write that is not decided yet. Unlike [`Store::apply`], it is refused while an update of the key is in
    /// progress or a transaction has locked it, however new the write is. Otherwise writes could starve the update.
    pub fn apply_once(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        ready: Option<ReadyRecord>,
        now: Millis,
    ) -> Applied {
        let mut group = self.group_mut(key.partition);
        if let Some(by) = self.flushes.passed_by(key.bytes, record.stamp()) {
            return Applied::Superseded { by };
        }
        let open = group.promises.of(key.hash);
        // A lock counts as a collection.
        if open.is_some() || self.may_have_collections() {
            let held = self.find_in(&group, key).map(Packed::summary);
            let lock = held.filter(|held| held.kind == Kind::Locked);
            if let Some(ballot) = open.max(lock.map(|lock| lock.stamp.value))
                && held.is_none_or(|held| held.stamp < record.stamp())
            {
                return Applied::Promised { ballot };
            }
        }
        let arriving = Arriving {
            ready,
            ..Arriving::new(record)
        };
        self.apply_in(&mut group, key, arriving, now)
    }

    /// Applies a record if it replaces the one with this stamp; returns whether it did.
    pub fn replace(
        &self,
        key: HashedKey<'_>,
        held: Option<Stamp>,
        record: RecordRef<'_>,
        ready: Option<ReadyRecord>,
        now: Millis,
    ) -> bool {
        // If a flush covers the old record meanwhile, the new one must be older than that flush too.
        let _no_flush = self.flushes.hold_off();
        let mut group = self.group_mut(key.partition);
        let group = &mut *group;
        let is_same = self.stamp_in(group, key) == held;
        is_same
            && matches!(
                self.apply_in(
                    group,
                    key,
                    Arriving {
                        ready,
                        ..Arriving::new(record)
                    },
                    now
                ),
                Applied::Applied { .. }
            )
    }

    /// The newest ballot of a key about which nothing is known: updates up to then may have been
    /// forgotten.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn floor(&self, key: HashedKey<'_>) -> Version {
        let group = self.group_mut(key.partition);
        self.floor_in(&group, key, self.stamp_in(&group, key))
    }

    pub(super) fn stamp_in(&self, group: &Group, key: HashedKey<'_>) -> Option<Stamp> {
        self.find_in(group, key).map(|packed| packed.stamp())
    }

    pub(super) fn floor_in(
        &self,
        group: &Group,
        key: HashedKey<'_>,
        held: Option<Stamp>,
    ) -> Version {
        let flushed = self.flushes.of(key.bytes).unwrap_or_default();
        let floor = group.promises.floor().max(flushed);
        // A record that is held keeps out older ballots. An evicted or purged one must still do so.
        match held {
            Some(_) => floor,
            None => floor
                .max(group.eviction_floor(key.partition))
                .max(group.purge_floor(key.partition)),
        }
    }

    /// In the group of a partition, ballots up to this one are no longer promised or accepted.
    pub fn raise_floor(&self, partition: quorate_core::model::PartitionId, floor: Version) {
        let promises = &mut self.group_mut(partition).promises;
        promises.forget(floor);
        promises.lineages.on_partition_copied(partition, floor.hlc);
    }

    /// Drops all promises as if they had never been made. No real node does this: tests must notice it.
    #[cfg(any(debug_assertions, feature = "testing"))]
    pub fn forget_promises(&self) {
        for mut group in self.groups.ungated.iter_mut() {
            group.promises = promises::Promises::default();
        }
    }

    /// Accepts a record under the ballot that is its version, if nothing newer was promised. Accepting
    /// the same one twice is harmless.
    pub fn accept(&self, key: HashedKey<'_>, proposal: Proposal<'_>, now: HlcTime) -> Accepted {
        self.accept_ready(key, proposal, None, now)
    }

    /// Stores the result of an update without a vote on it. The lineage is kept: once this node votes, it may be the only
    /// one that has the result.
    pub fn store_unvoted(
        &self,
        key: HashedKey<'_>,
        proposal: Proposal<'_>,
        ready: Option<ReadyRecord>,
        now: Millis,
    ) {
        let Proposal {
            record, lineage, ..
        } = proposal;
        let until = lineage_end(record, ready.is_some(), now);
        let applied = match ready {
            Some(ready) => self.apply_ready(key, record, ready, now),
            None => self.apply(key, record, now),
        };
        let mut group = self.group_mut(key.partition);
        let held = self.stamp_in(&group, key);
        // A newer one may have come meanwhile, whose lineage must stay.
        if matches!(applied, Applied::Applied { .. })
            && held.is_some_and(|held| held.value == record.version)
        {
            let lineages = &mut group.promises.lineages;
            lineages.insert(key.hash, record.version, lineage, now, until);
        }
    }

    /// Like [`Self::accept`], for a large record that may be packed already: it is not copied.
    pub fn accept_ready(
        &self,
        key: HashedKey<'_>,
        proposal: Proposal<'_>,
        ready: Option<ReadyRecord>,
        now: HlcTime,
    ) -> Accepted {
        let Proposal {
            record,
            lineage,
            base,
            own,
        } = proposal;
        let ballot = record.version;
        let until = lineage_end(record, ready.is_some(), now.millis());
        let mut group = self.group_mut(key.partition);
        let group = &mut *group;
        let held = self.stamp_in(group, key);
        let floor = self.floor_in(group, key, held).max(oldest(now.millis()));
        if ballot <= floor {
            return Accepted::Refused { by: floor };
        }
        if let Some(by) = held.map(|stamp| stamp.newest()).filter(|by| *by > ballot) {
            return Accepted::Refused { by };
        }
        if held.is_some_and(|stamp| stamp.value == ballot) {
            // It may have come by a plain repair, without its lineage. Then a retry of one of its updates could not find
            // out that it was applied.
            let lineages = &mut group.promises.lineages;
            if lineages.get(key.hash, ballot).is_none() {
                lineages.insert(key.hash, ballot, lineage, now.millis(), until);
            }
            return Accepted::Accepted;
        }
        if let Some(own) = own {
            // An offer gives way even to an older ballot: a proposer that needs two rounds would otherwise never finish.
            let rival = group
                .promises
                .of(key.hash)
                .filter(|promised| promised.node != ballot.node);
            if rival.is_some() || !self.adds_nothing(group, key, &own, now.millis()) {
                return Accepted::Refused {
                    by: rival.unwrap_or_default(),
                };
            }
        }
        // A home that has only missed a result would otherwise refuse all that follow, for as long as the key is busy.
        let is_behind = held
            .zip(base)
            .is_some_and(|(held, base)| held.newest() < base.value);
        if base.is_some() && base != held && !is_behind {
            // There was a flush or a change of expiry in between: the record does not result from what
            // is held now.
            let by = held.map_or(floor, |stamp| stamp.newest().max(floor));
            return Accepted::Refused { by };
        }
        let arriving = Arriving {
            ready,
            ..Arriving::new(record)
        };
        match self.apply_in(group, key, arriving, now.millis()) {
            Applied::Applied { .. } => {}
            Applied::Superseded { by } => {
                let by = by.stamp.unwrap_or_default().newest();
                return Accepted::Refused { by };
            }
            Applied::Promised { ballot: by } => return Accepted::Refused { by },
        }
        debug_assert!(
            group.promises.of(key.hash) <= Some(ballot),
            "nothing is accepted below a promise"
        );
        let now = now.millis();
        group
            .promises
            .lineages
            .insert(key.hash, ballot, lineage, now, until);
        Accepted::Accepted
    }

    /// Whether a proposer would have made the same result if it had also had this home's promise.
    fn adds_nothing(
        &self,
        group: &Group,
        key: HashedKey<'_>,
        own: &OwnPromise,
        now: Millis,
    ) -> bool {
        let found = self.find_in(group, key).map(Packed::summary);
        let held = found.map(|held| held.stamp);
        let mut gone = self.flushes.of(key.bytes).unwrap_or_default();
        if held.is_none() {
            gone = gone.max(
                self.exempt
                    .floor(key.bytes, group.eviction_floor(key.partition)),
            );
        }
        // Only the third home can tell whether such a write counts.
        let passes_lock = found.is_some_and(|held| held.kind == Kind::Locked)
            && own.held.is_some_and(|base| base.value.is_sent_once());
        let (_, scope) = group.lineage(key, held, self.floor_in(group, key, held));
        held <= own.held
            && scope.newest <= own.results
            && !passes_lock
            && own.held.map_or(gone <= own.floor, |base| gone < base.value)
            && own.is_current(now, self.flushes.all().digest())
    }
}

/// Until when the lineage of a result is kept. `is_packed`: its large value is not in `record`.
fn lineage_end(record: RecordRef<'_>, is_packed: bool, now: Millis) -> Millis {
    match is_packed || record.value_bytes() >= LONG_VALUE_BYTES {
        true => now.saturating_add(LONG_LINEAGE_TIME),
        false => now.saturating_add(LINEAGE_TIME),
    }
}

impl Group {
    /// The lineage of the last result that was accepted for a key. If no record is held, none was newer than `forgotten`.
    fn lineage(
        &self,
        key: HashedKey<'_>,
        held: Option<Stamp>,
        forgotten: Version,
    ) -> (Option<&[u8]>, LineageScope) {
        let lineages = &self.promises.lineages;
        let latest = lineages.latest(key.hash);
        let known = latest.filter(|(_, encoded)| !encoded.is_empty());
        let missed = match held.map(|held| held.value) {
            Some(version) if !version.is_plain() => version,
            version => version
                .unwrap_or(forgotten)
                .min(lineages.horizon(key.partition)),
        };
        let scope = LineageScope {
            ballot: known.map(|(ballot, _)| ballot),
            newest: latest.map_or(missed, |(ballot, _)| ballot.max(missed)),
            has_rival: false,
        };
        (known.map(|(_, encoded)| encoded), scope)
    }

    /// The result of an update was copied to this home without its lineage. That must stay known after a plain write.
    pub(super) fn on_copied(&mut self, key_hash: u64, ballot: Version, now: Millis) {
        let lineages = &mut self.promises.lineages;
        if ballot <= oldest(now) {
            lineages.on_missed(ballot);
        } else if lineages
            .latest(key_hash)
            .is_none_or(|(last, _)| last < ballot)
        {
            lineages.insert(key_hash, ballot, &[], now, now.saturating_add(LINEAGE_TIME));
        }
    }
}

/// Several times as long as updates are retried with the default timeout. It is checked once in a digest epoch, so
/// nothing is left of an update after ten seconds.
pub(super) const LINEAGE_TIME: Duration = Duration::from_secs(5);
/// Updates of long values have more time.
const LONG_LINEAGE_TIME: Duration = Duration::from_secs(20);
const LONG_VALUE_BYTES: usize = 64 * 1024;

#[cfg(test)]
mod tests {
    use super::promises::BALLOT_AGE_MS_MAX;
    use bytes::Bytes;

    use super::super::{ExpiryChange, Limits};
    use super::*;
    use quorate_core::model::{Expiry, KeyHasher, NodeTag, PartitionId, Record};

    const KEY: HashedKey<'static> = HashedKey {
        bytes: b"k",
        hash: 7,
        partition: PartitionId(0),
    };

    fn store() -> Store {
        let limits = Limits {
            partitions: 16,
            tombstone_age: Duration::from_secs(600),
        };
        Store::new(KeyHasher::new("test"), limits)
    }

    /// A version this many ticks after the tenth second.
    fn version(ticks: u64) -> Version {
        Version {
            hlc: HlcTime(now().0 + ticks),
            node: NodeTag(1),
        }
    }

    fn now() -> HlcTime {
        HlcTime::from_millis(Millis(10_000))
    }

    fn record(ticks: u64, text: &'static str) -> Record {
        Record::value(version(ticks), None, Bytes::from_static(text.as_bytes()))
    }

    fn promise(store: &Store, ticks: u64) -> Promised<(bool, bool)> {
        store.promise(KEY, version(ticks), now(), |record, lineage, _| {
            (record.is_some(), lineage.is_some())
        })
    }

    fn accept(store: &Store, ticks: u64) -> Accepted {
        let record = record(ticks, "v");
        let proposal = Proposal {
            record: (&record).into(),
            lineage: b"how",
            base: None,
            own: None,
        };
        store.accept(KEY, proposal, now())
    }

    fn preempted(by: u64) -> Promised<(bool, bool)> {
        Promised::Refused { by: version(by) }
    }

    const ACCEPTED: Accepted = Accepted::Accepted;

    /// If the lineage stayed, a proposer that becomes a home again would mistake its own undecided update for an applied
    /// one.
    #[test]
    fn a_cleared_partition_keeps_no_lineage() {
        let store = store();
        let hash = store.hasher.hash(KEY.bytes);
        let key = HashedKey {
            hash,
            partition: store.partition_of(hash),
            ..KEY
        };
        let record = record(5, "v");
        let proposal = Proposal {
            record: (&record).into(),
            lineage: b"how",
            base: None,
            own: None,
        };
        assert_eq!(store.accept(key, proposal, now()), ACCEPTED);
        assert_eq!(store.clear(&[key.partition]), 1);
        let promised = store.promise(key, version(6), now(), |record, lineage, floors| {
            (record.is_some(), lineage.is_some(), floors.scope.newest)
        });
        assert_eq!(promised, Promised::Promised((false, false, version(5))));
    }

    #[test]
    fn nothing_older_than_a_promise_is_accepted() {
        let store = store();
        assert_eq!(promise(&store, 5), Promised::Promised((false, false)));
        assert_eq!(promise(&store, 4), preempted(5));
        let ballot = version(5);
        let older = record(4, "plain");
        let taken = store.apply(KEY, (&older).into(), now().millis());
        assert_eq!(taken, Applied::Promised { ballot });
        assert_eq!(accept(&store, 4), Accepted::Refused { by: ballot });
        let expiry = Expiry {
            version: version(4),
            at: None,
        };
        let by = Stamp::fresh(ballot);
        let changed = store.change_expiry(KEY, expiry, now().millis());
        assert_eq!(changed, ExpiryChange::Superseded { by });
        assert_eq!(accept(&store, 5), ACCEPTED);
        // A second time, as if a message arrived twice.
        assert_eq!(accept(&store, 5), ACCEPTED);
        assert_eq!(promise(&store, 5), preempted(5));
        assert_eq!(promise(&store, 6), Promised::Promised((true, true)));
        assert_eq!(accept(&store, 5), ACCEPTED, "it is held already");
    }

    #[test]
    fn a_newer_write_is_applied_and_replaces_the_promise() {
        let store = store();
        promise(&store, 5);
        let newer = record(6, "plain");
        let taken = store.apply(KEY, (&newer).into(), now().millis());
        std::assert_matches!(taken, Applied::Applied { .. });
        let by = version(6);
        assert_eq!(accept(&store, 5), Accepted::Refused { by });
        // The lineage of a plain write is not known.
        assert_eq!(promise(&store, 7), Promised::Promised((true, false)));
    }

    #[test]
    fn ballots_up_to_the_floor_or_too_old_are_refused() {
        let store = store();
        store.raise_floor(PartitionId(3), version(5));
        assert_eq!(promise(&store, 5), preempted(5));
        assert_eq!(accept(&store, 5), Accepted::Refused { by: version(5) });
        assert_eq!(accept(&store, 6), ACCEPTED);
        // A copy of a record that is held elsewhere is not a vote.
        let older = record(4, "copy");
        let other = HashedKey {
            bytes: b"other",
            hash: 8,
            ..KEY
        };
        let taken = store.apply(other, (&older).into(), now().millis());
        std::assert_matches!(taken, Applied::Applied { .. });
        let later = HlcTime::from_millis(Millis(10_001 + BALLOT_AGE_MS_MAX));
        let late = store.promise(other, version(9), later, |_, _, _| ());
        std::assert_matches!(late, Promised::Refused { by } if by > version(9));
    }

    #[test]
    fn a_full_table_drops_old_promises_and_refuses_new_ones() {
        let store = store();
        let key = |hash| HashedKey { hash, ..KEY };
        let all = |from: u64| {
            (from..).take_while(|hash| {
                let promised = store.promise(key(*hash), version(1), now(), |_, _, _| ());
                promised == Promised::Promised(())
            })
        };
        let stored = all(100).count();
        assert!(stored >= 1_000, "{stored}");
        let promised = store.promise(key(1), version(1), now(), |_, _, _| ());
        assert_eq!(promised, Promised::Full);
        // Half a minute later these can no longer be used.
        let later = HlcTime::from_millis(Millis(41_000));
        let ballot = Version {
            hlc: later,
            ..version(1)
        };
        let promised = store.promise(key(1), ballot, later, |_, _, _| ());
        assert_eq!(promised, Promised::Promised(()));
        assert_eq!(store.floor(KEY), version(1));
        // The sweeper does the same, even if there is room.
        store.roll(0, quorate_core::model::Epoch(9), Millis(80_000));
        assert_eq!(store.floor(KEY), ballot);
    }

    #[test]
    fn promises_that_are_not_used_leave_room_for_others() {
        let store = store();
        let key = |hash| HashedKey { hash, ..KEY };
        for hash in 100..5_000 {
            let promised = store.promise(key(hash), version(1), now(), |_, _, _| ());
            assert_eq!(promised, Promised::Promised(()), "{hash}");
            store.release(key(hash), version(1));
        }
        assert_eq!(store.floor(KEY), Version::default());
    }

    #[test]
    fn an_earlier_promise_outlives_a_later_unused_one() {
        let store = store();
        let expect = |ticks| {
            let older = record(ticks - 1, "plain");
            let taken = store.apply(KEY, (&older).into(), now().millis());
            let ballot = version(ticks);
            assert_eq!(taken, Applied::Promised { ballot });
        };
        promise(&store, 5);
        promise(&store, 7);
        store.release(KEY, version(7));
        expect(5);
        promise(&store, 7);
        promise(&store, 9);
        // Of three promises, the one in the middle is no longer known.
        store.release(KEY, version(9));
        expect(9);
        // One that is older, and one that was never promised.
        store.release(KEY, version(7));
        store.release(KEY, version(8));
        expect(9);
    }

    #[test]
    fn promises_too_old_to_be_used_make_room() {
        let store = store();
        let key = |hash| HashedKey { hash, ..KEY };
        for hash in 100..1_124 {
            store.promise(key(hash), version(1), now(), |_, _, _| ());
        }
        let later = HlcTime::from_millis(Millis(10_000 + BALLOT_AGE_MS_MAX + 1));
        let ballot = Version {
            hlc: later,
            ..version(1)
        };
        let promised = store.promise(key(1), ballot, later, |_, _, _| ());
        assert_eq!(promised, Promised::Promised(()));
        // No newer ballot is refused because of it.
        assert_eq!(store.floor(KEY), version(1));
    }

    #[test]
    fn a_state_that_was_repaired_first_still_gets_its_lineage() {
        let store = store();
        promise(&store, 5);
        let repaired = record(5, "v");
        let taken = store.apply(KEY, (&repaired).into(), now().millis());
        std::assert_matches!(taken, Applied::Applied { .. });
        assert_eq!(accept(&store, 5), ACCEPTED);
        // Nor does a later repair remove it.
        store.apply(KEY, (&repaired).into(), now().millis());
        assert_eq!(promise(&store, 6), Promised::Promised((true, true)));
    }

    #[test]
    fn a_state_whose_base_is_no_longer_held_is_refused() {
        let store = store();
        let base = Stamp::fresh(version(5));
        let updated = record(7, "made");
        let propose = || {
            let proposal = Proposal {
                record: (&updated).into(),
                lineage: b"how",
                base: Some(base),
                own: None,
            };
            store.accept(KEY, proposal, now())
        };
        std::assert_matches!(propose(), Accepted::Refused { .. }, "nothing is held");
        accept(&store, 5);
        let expiry = Expiry {
            version: version(7),
            at: Some(Millis(99_000)),
        };
        store.change_expiry(KEY, expiry, now().millis());
        assert_eq!(propose(), Accepted::Refused { by: version(7) });
    }

    #[test]
    fn a_result_without_a_prepare_is_refused_if_this_home_knows_more() {
        let store = store();
        accept(&store, 3);
        let plain = Version {
            node: NodeTag(2),
            ..version(5)
        };
        store.apply(
            KEY,
            (&Record::value(plain, None, "set".into())).into(),
            now().millis(),
        );
        let result = record(7, "made");
        let offer = |own| {
            store.accept(
                KEY,
                Proposal {
                    record: (&result).into(),
                    lineage: b"how",
                    base: None,
                    own: Some(own),
                },
                now(),
            )
        };
        let same = OwnPromise {
            held: Some(Stamp::fresh(plain)),
            results: version(3),
            ..OwnPromise::default()
        };
        for own in [
            OwnPromise { held: None, ..same },
            OwnPromise {
                held: Some(Stamp::fresh(version(3))),
                ..same
            },
            OwnPromise {
                results: version(2),
                ..same
            },
            OwnPromise {
                expires_at: Some(now().millis()),
                ..same
            },
            OwnPromise { flushes: 1, ..same },
        ] {
            assert_ne!(offer(own), ACCEPTED, "{own:?}");
        }
        promise(&store, 8);
        assert_eq!(offer(same), Accepted::Refused { by: version(8) });
        store.release(KEY, version(8));
        assert_eq!(offer(same), ACCEPTED);
    }

    #[test]
    fn the_bytes_of_lineages_are_limited() {
        let store = store();
        let key = |hash| HashedKey { hash, ..KEY };
        let lineage = vec![7; 2_000];
        for hash in 0..1_000 {
            let bytes = hash.to_string();
            let updated = record(1, "v");
            let proposal = Proposal {
                record: (&updated).into(),
                lineage: &lineage,
                base: None,
                own: None,
            };
            let key = HashedKey {
                bytes: bytes.as_bytes(),
                ..key(hash)
            };
            store.accept(key, proposal, now());
        }
        let stored = |hash: &u64| {
            let bytes = hash.to_string();
            let key = HashedKey {
                bytes: bytes.as_bytes(),
                ..key(*hash)
            };
            let promised = store.promise(key, version(2), now(), |_, lineage, _| lineage.is_some());
            promised == Promised::Promised(true)
        };
        let stored = (0..1_000).filter(stored).count();
        assert!((10..=70).contains(&stored), "{stored}");
    }

    #[test]
    fn nothing_is_left_of_an_update_after_some_seconds() {
        let store = store();
        promise(&store, 5);
        accept(&store, 5);
        let bytes_at = |at| {
            store.roll(0, quorate_core::model::Epoch::of(Millis(at)), Millis(at));
            store.group_mut(KEY.partition).promises.bytes()
        };
        assert!(bytes_at(14_000) > 0);
        assert_eq!(bytes_at(15_000), 0);
    }

    #[test]
    fn a_record_is_replaced_only_if_it_is_unchanged() {
        let store = store();
        let first = record(1, "a");
        let second = record(2, "b");
        let now = now().millis();
        assert!(store.replace(KEY, None, (&first).into(), None, now));
        assert!(!store.replace(KEY, None, (&second).into(), None, now));
        assert!(store.replace(KEY, Some(first.stamp()), (&second).into(), None, now));
    }
}
