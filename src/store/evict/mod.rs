//! Eviction: which records a full store drops, and what it remembers of them.
//!
//! # Which records
//!
//! S3-FIFO (Yang, Zhang, Qiu, Yue, Rashmi, *FIFO queues are all you need for cache eviction*, SOSP 2023): a
//! new record is *small*. When memory is needed, the oldest small record leaves, or becomes a *main* record if it was
//! requested twice meanwhile. Main records leave in turn, but each of their last three requests saves them once. A
//! record that was evicted not long ago and is written again becomes a main record at once.
//!
//! There are no queues here: they would need an order of all records, in memory and under locks. The table of
//! a group has a count of requests and a mark *main* for each record, in bits that its place does not need. A turn
//! looks at a window of some thousand records, takes the age of small ones from their versions, and lets a
//! hand move through the main ones. It evicts a third of the window, or a quarter on a single node.
//! `benches/full.py hit-ratio` compares its hit ratio with that of the queues, on traces of real caches. Unlike a queue, the
//! hand may come to a new main record at once. To make up for that, main records leave a ghost too.
//!
//! Any home may take the next turn, so each needs the history of all turns. A home that follows an eviction notes the
//! same ghosts, and makes main records of the small ones that were requested twice.
//!
//! Three rules come before that order:
//!
//! - Where expired values and tombstones take a sixteenth of a window, only they are evicted. Fewer tombstones are left to
//!   the purge, which raises no eviction floor.
//! - Fresh locks, counters and sessions are spared: see `fresh`.
//! - If hardly any main record is in use, the unused ones compete with the small ones by age. Otherwise they would stay for
//!   ever while new keys are written only once.
//!
//! # Young records
//!
//! A record that was written within the last 50 ms (a main record: 250 ms) is evicted only if there is no other: its
//! writes to other homes may be under way. That saves work, but nothing below depends on it. A write that arrives below a
//! floor is retried with a newer version, and so is a ballot. To spare all that could still be in progress, twice
//! `request_timeout`, a node would have to refuse writes as soon as two seconds of them fill its memory. No floor is ahead
//! of the node's hybrid clock, which has passed each version that the node holds.
//!
//! # What is remembered
//!
//! The *eviction floor* of a partition: the newest version that a turn which took records from it has evicted. From then on,
//! a record with a version up to the floor is not applied, unless the store holds its key. So this holds for every
//! replica, whatever it has evicted, and however late a message arrives:
//!
//! > Once a replica has acknowledged a version of a key, it never holds an older one.
//!
//! A read returns a record only if r replicas hold it (see `protocol::read`). If a newer version was
//! acknowledged, w replicas have acknowledged it, and at most n - w < r can hold an older one. So a read
//! returns the newest version that was acknowledged, or nothing, but never an older one.
//!
//! # Why nothing older gets in
//!
//! - **Late messages and hints.** Writes, replayed hints, read repairs and records of anti-entropy are all checked
//!   against the floor, under the lock that evictions take. A stand-in's hint is not evicted. A late eviction names a
//!   version, drops nothing newer, and can only raise the floor; so it may arrive twice. If it overtakes the write of a
//!   record that it names, the home remembers the key for a moment, and refuses the write.
//! - **Repairs below the floor.** [`CopySource::confirmed_at`](crate::CopySource::confirmed_at) admits a record that a majority holds, but only if the floor is still
//!   the one that was seen together with that majority. Otherwise a newer version may have come and gone.
//! - **Expiry.** The floor takes the newest version of a record, that of its last change of expiry included, and is
//!   compared with the version of the value that arrives. Once a partition has a floor, freeing an expired record raises
//!   it too: the record that it replaced may have been evicted here, and still be held elsewhere.
//! - **Crashes.** Floors are in memory, like records. A node that has lost them is syncing, and is not counted among the
//!   r replicas until it is complete. (A read that cannot reach r complete replicas promises less: see `docs/design/memory.md`.)
//! - **Catch-up.** A syncing node copies from enough homes to meet one of each write quorum. From each it takes over the
//!   floor, and drops the records up to that floor which that home does not hold ([`Store::merge_floor`]). So each
//!   version that was acknowledged is either copied or below its floor.
//! - **Ring views.** A new home syncs in the same way before it is complete, so the floor moves with the partition.
//!   An eviction that is sent by an outdated view may miss a home. That home just keeps a record, which it may.
//! - **`FLUSHDB`.** A flush is a second bound, per database, which also drops what is held. It refuses older records by
//!   itself, so freeing flushed records needs no floor, and it never lowers one.
//! - **Updates.** A home that holds nothing promises with its floor. If no majority holds the newest state and a floor
//!   reaches it, the key counts as evicted. That is accepted by a majority before anything that depends on it is
//!   answered, so a value that was missing at `linearizable` does not come back from a home that was slow.
//!
//! Keys that are never evicted are exempt from the part of the floor that was raised since they are: see [`Exemption`].
//!
//! # Why floors alone are enough
//!
//! A ghost per evicted key, with its version, would let a replica vouch for more: it could tell a key that it has missed
//! from one that it has evicted. But ghosts are bounded, so they would have to be folded into a floor anyway, and safety
//! would rest on that floor. They could only save misses, and there are few to save: homes evict the same records, and a
//! replica that holds a record counts whatever its floor is. The ghosts of S3-FIFO here have no version; they serve the
//! policy only.
//!
//! The price is that a replica which missed a record cannot take it later if it has evicted something newer. If a
//! majority holds the record, anti-entropy restores it. If not, reads miss (`quorate_floor_misses_total`).

mod estimate;
mod exempt;
mod follow;
mod fresh;
mod ghosts;
mod overtaken;
mod recent;
mod staying;
mod victims;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use self::ghosts::Ghosts;
use self::overtaken::Overtaken;
use self::recent::RecentTurns;
use self::victims::{Turn, choose};
use super::digests::GROUP;
use super::slab::Arrival;
use super::{Arriving, Group, Held, Store, place_in_group};
use quorate_core::model::cache_line::fetch;
use quorate_core::model::{
    Epoch, EvictionTurn, HashedKey, Mergeable, Metric, Millis, PartitionId, Stamp, Version,
};

pub use estimate::HitEstimate;
pub(super) use estimate::{Estimate, FACTORS, Followed};
pub(super) use exempt::Exempt;
pub use exempt::Exemption;
pub use follow::{Eviction, EvictionCheck};

/// The records that were evicted from a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EvictedRecords {
    /// The evicted keys: each by its partition, and by 32 bits of its hash, which identify it within its group.
    pub keys: Vec<(PartitionId, u32)>,
    /// The newest version among the evicted records.
    pub up_to: Version,
    /// How many bytes the evicted records had.
    pub bytes: u64,
    /// How many records were examined to choose them: the cost of the turn.
    pub examined: usize,
    /// The keys of the remaining records that are not newer than `up_to`. `None`: the group is too large to look at all of
    /// its records, or there are no other homes.
    pub staying: Option<Vec<(PartitionId, u32)>>,
    /// The whole keys, if somebody wants to know them: see [`Store::set_names_wanted`].
    pub names: Vec<Bytes>,
}

/// A record that is about to be removed.
#[derive(Debug, Clone, Copy)]
struct Leaving {
    bucket: usize,
    /// The hash of the record's key.
    hash: u64,
    is_expired: bool,
}

impl Leaving {
    const fn new(bucket: usize, hash: u64) -> Self {
        Self {
            bucket,
            hash,
            is_expired: false,
        }
    }
}

/// What a group remembers of its evictions.
#[derive(Debug, Default)]
pub(super) struct Evictions {
    /// For each partition of the group.
    floors: [Version; GROUP as usize],
    ghosts: Ghosts,
    /// The window whose turn is next.
    next: usize,
    /// For each window, where the hand stands: the offset of the next main record.
    hands: Vec<u16>,
    overtaken: Overtaken,
}

/// What a store has evicted so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EvictionReport {
    /// Records that it evicted to make room for others.
    pub evicted: u64,
    /// Records that had expired when their turn came.
    pub expired: u64,
    /// Records that another home node had evicted.
    pub followed: u64,
    /// Records that were written again soon after their eviction.
    pub returned: u64,
    /// The age of the youngest record that was evicted last, in milliseconds.
    pub age_ms: u64,
}

/// What a store counts about evictions.
#[derive(Debug, Default)]
pub(super) struct EvictionStats {
    are_names_wanted: AtomicBool,
    is_only_home: AtomicBool,
    is_copying: AtomicBool,
    recent: RecentTurns,
    evicted: AtomicU64,
    expired: AtomicU64,
    followed: AtomicU64,
    bytes: AtomicU64,
    returned: AtomicU64,
    /// The age of the youngest record that was evicted last, in milliseconds.
    age_ms: AtomicU64,
    has_age: AtomicBool,
}

impl EvictionStats {
    pub(super) fn report(&self) -> EvictionReport {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        EvictionReport {
            evicted: load(&self.evicted),
            expired: load(&self.expired),
            followed: load(&self.followed),
            returned: load(&self.returned),
            age_ms: load(&self.age_ms),
        }
    }
}

impl Evictions {
    /// The memory that this takes.
    pub(super) fn bytes(&self) -> usize {
        size_of::<Self>()
            + self.ghosts.bytes()
            + size_of::<u16>() * self.hands.capacity()
            + self.overtaken.bytes()
    }

    pub(super) const fn floor(&self, place: usize) -> Version {
        self.floors[place]
    }

    pub(super) fn raise_floor(&mut self, place: usize, floor: Version) {
        self.floors[place] = self.floors[place].max(floor);
    }

    /// An expired record was freed. Something older may be held elsewhere, and this store may have evicted what
    /// would have covered it.
    pub(super) fn on_freed(&mut self, place: usize, newest: Version) {
        if self.floors[place] > Version::default() {
            self.raise_floor(place, newest);
        }
    }

    /// Versions later than this come from a wrong clock, and no other node has them.
    pub(super) fn forget_after(&mut self, last: Version) {
        for floor in &mut self.floors {
            *floor = (*floor).min(last);
        }
        self.overtaken.forget_after(last);
    }

    /// Checks a record of a key that the store does not hold: its version must be above the floor, which is returned
    /// otherwise.
    ///
    /// `floor_of` returns the part of the floor that counts for this key: see [`Exempt`].
    pub(super) fn admit(
        &mut self,
        key: HashedKey<'_>,
        arriving: &Arriving<'_>,
        floor_of: impl Fn(Version) -> Version,
        now: Millis,
        stats: &EvictionStats,
    ) -> Result<Arrival, Version> {
        let version = arriving.record.version;
        let place = place_in_group(key.partition);
        if self.overtaken.take(key.hash, version) {
            // As if it had arrived in time, and had been evicted.
            self.raise_floor(place, version);
        }
        let floor = self.floor(place);
        if version <= floor && arriving.confirmed_at != Some(floor) {
            let floor = floor_of(floor);
            if version <= floor && arriving.confirmed_at != Some(floor) {
                return Err(floor);
            }
        }
        if version.hlc.millis().saturating_add(LATE) < now {
            return Ok(Arrival::Useful);
        }
        if !self.ghosts.take(key.hash) {
            return Ok(Arrival::New);
        }
        stats.returned.fetch_add(1, Ordering::Relaxed);
        Ok(Arrival::Useful)
    }

    /// Begins to load a floor into the processor's cache, and what [`Self::fetch_ghost`] reads.
    pub(super) fn fetch(&self, place: usize) {
        fetch(&self.floors[place]);
        fetch(&self.ghosts);
    }

    /// Begins to load the ghost of a key into the processor's cache.
    pub(super) fn fetch_ghost(&self, key_hash: u64) {
        self.ghosts.fetch(key_hash);
    }
}

/// Homes drop any version of these keys up to that of the turn. So one of them must not take such a version later, although
/// it is newer than the one that it has dropped itself.
fn raise_floors(group: &mut Group, evicted: &EvictedRecords, up_to: Version) {
    let evictions = group.evictions.get_or_insert_default();
    for (partition, _) in &evicted.keys {
        evictions.raise_floor(place_in_group(*partition), up_to);
    }
}

impl Store {
    /// Evicts about a third of a window of this group: at most a few thousand records, in about a millisecond.
    /// Records that were written within the last fifty milliseconds stay if possible, as their other replicas may still be
    /// on their way. `turn_of` gets a key, and whether it has an expiry or is deleted.
    pub fn evict(
        &self,
        number: u16,
        now: Millis,
        turn_of: impl Fn(&[u8], bool) -> EvictionTurn,
    ) -> EvictedRecords {
        let Some(mut group) = self.groups.get_mut(&number) else {
            return EvictedRecords::default();
        };
        let group = &mut *group;
        let is_only_home = self.evictions.is_only_home.load(Ordering::Relaxed);
        let turn = Turn {
            is_only_home,
            now,
            groups: self.groups(),
            recent: &self.evictions.recent,
        };
        let victims = choose(group, turn, &turn_of);
        let evictions = group.evictions.get_or_insert_default();
        evictions.ghosts.resize(group.table.len());
        let mut leaving = Vec::new();
        let kinds = [
            (&victims.small, false),
            (&victims.main, false),
            (&victims.expired, true),
        ];
        for (buckets, is_expired) in kinds {
            let found = buckets
                .iter()
                .filter_map(|bucket| self.leaving(group, *bucket));
            leaving.extend(found.map(|one| Leaving { is_expired, ..one }));
        }
        self.treat_twins_alike(group, &mut leaving, &turn_of);
        let name = |one: &Leaving| {
            let slot = group
                .table
                .get_bucket(one.bucket)
                .filter(|_| !one.is_expired)?;
            Some(Bytes::copy_from_slice(group.slab.get(slot.place()).key()))
        };
        let names = match self.evictions.are_names_wanted.load(Ordering::Relaxed) {
            true => leaving.iter().filter_map(name).collect(),
            false => Vec::new(),
        };
        let all = victims.all.filter(|_| !is_only_home);
        let evicted = EvictedRecords {
            examined: victims.examined,
            staying: all.and_then(|all| self.staying(group, &all, &leaving)),
            names,
            ..self.remove(group, &leaving, Epoch::of(now))
        };
        if !self.is_copying() {
            raise_floors(group, &evicted, evicted.up_to);
        }
        let count = evicted.keys.len() as u64;
        let expired = leaving.iter().filter(|one| one.is_expired).count() as u64;
        let stats = &self.evictions;
        stats.expired.fetch_add(expired, Ordering::Relaxed);
        stats.evicted.fetch_add(count - expired, Ordering::Relaxed);
        if count > expired {
            self.note_evicted_age(evicted.up_to, now);
        }
        evicted
    }

    /// Notes the newest version that a turn has evicted for lack of memory, here or at another home.
    pub fn note_evicted_age(&self, newest: Version, now: Millis) {
        let age_ms = now.0.saturating_sub(newest.hlc.millis().0);
        self.evictions.age_ms.store(age_ms, Ordering::Relaxed);
        self.evictions.has_age.store(true, Ordering::Relaxed);
    }

    /// 32 bits of the hash of a key. All keys of a group share the bits above them. The table of a group needs no others.
    #[must_use]
    pub fn key_in_group(key_hash: u64) -> u32 {
        // The shift and the mask leave 32 bits.
        ((key_hash >> KEY_SHIFT) & u64::from(u32::MAX)) as u32
    }

    /// The record in a bucket.
    fn leaving(&self, group: &Group, bucket: usize) -> Option<Leaving> {
        let slot = group.table.get_bucket(bucket)?;
        let hash = self.hasher.hash(group.slab.get(slot.place()).key());
        Some(Leaving::new(bucket, hash))
    }

    /// Evicts a record if it is not newer than this.
    pub fn evict_key(&self, key: HashedKey<'_>, up_to: Version, epoch: Epoch) -> bool {
        let eviction = Eviction {
            group: Self::group(key.partition),
            epoch,
            up_to,
            keys: &[Self::key_in_group(key.hash)],
            all_but: None,
        };
        self.follow_eviction(&eviction, false) > Some(0)
    }

    /// No record that was ever evicted from a partition is newer than this: about absent keys with older versions, this
    /// store knows nothing. The zero version if nothing was evicted.
    #[must_use]
    pub fn eviction_floor(&self, partition: PartitionId) -> Version {
        let group = self.groups.get(&Self::group(partition));
        group.map_or_default(|group| group.eviction_floor(partition))
    }

    /// Another home of this partition has this eviction floor, and holds the keys with these hashes. A store that is
    /// copying the partition may have acknowledged, before it lost its data, what the other home has evicted since. So
    /// it drops all other keys with a version up to that floor. `stays` gets a key and its hash.
    pub fn merge_floor(
        &self,
        partition: PartitionId,
        floor: Version,
        stays: impl Fn(&[u8], u64) -> bool,
        epoch: Epoch,
    ) -> u64 {
        if floor == Version::default() {
            return 0;
        }
        let mut group = self.group_mut(partition);
        let group = &mut *group;
        let is_dropped = |bucket: &usize| {
            let slot = group.table.get_bucket(*bucket);
            slot.is_some_and(|slot| {
                let packed = group.slab.get(slot.place());
                let hash = self.hasher.hash(packed.key());
                let record = packed.record();
                // A new write does not replace the old parts of a mergeable value.
                let state = record.value.filter(|_| record.kind.is_mergeable());
                let has_old_parts =
                    state.is_some_and(|state| Mergeable::is_value_older_than(state, floor.hlc));
                !packed.is_unreadable()
                    && (packed.stamp().value <= floor || has_old_parts)
                    && self.partition_of(hash) == partition
                    && !stays(packed.key(), hash)
            })
        };
        let buckets = group.table.iter_buckets().filter(is_dropped);
        let leaving: Vec<_> = buckets
            .filter_map(|bucket| self.leaving(group, bucket))
            .collect();
        let dropped = self.remove(group, &leaving, epoch).keys.len() as u64;
        let evictions = group.evictions.get_or_insert_default();
        evictions.raise_floor(place_in_group(partition), floor);
        dropped
    }

    /// Removes these records, from this digest epoch on.
    fn remove(&self, group: &mut Group, leaving: &[Leaving], epoch: Epoch) -> EvictedRecords {
        let mut evicted = EvictedRecords::default();
        let evictions = group.evictions.get_or_insert_default();
        let mut gone = Held::default();
        evicted.keys.reserve_exact(leaving.len());
        for &Leaving {
            bucket,
            hash,
            is_expired,
            ..
        } in leaving
        {
            let Ok(entry) = group.table.get_bucket_entry(bucket) else {
                continue;
            };
            let place = entry.get().place();
            let packed = group.slab.get(place);
            let partition = self.partition_of(hash);
            let at = place_in_group(partition);
            let newest = packed.stamp().newest();
            let share = self.share(hash, packed.record());
            group.digests.remove(at, share, epoch);
            evictions.raise_floor(at, newest);
            evicted.keys.push((partition, Self::key_in_group(hash)));
            evicted.up_to = evicted.up_to.max(newest);
            evicted.bytes += packed.bytes();
            gone = gone.plus(Held::of(packed));
            group.expired +=
                u64::from(is_expired && self.counts_as_expired(packed, Millis(u64::MAX)));
            // More memory would not have kept what has expired.
            if !is_expired {
                evictions.ghosts.note(hash);
            }
            let above = Stamp {
                expiry: Version::MAX,
                ..packed.stamp()
            };
            let key = HashedKey {
                bytes: packed.key(),
                hash,
                partition,
            };
            let is_live = packed.is_value() && !is_expired;
            self.tell_observer(key, is_live.then_some(above));
            if let Some(observer) = self.comparer().filter(|_| is_live) {
                observer.on_record(key, Some(packed.summary()), None);
            }
            group.slab.remove(place);
            entry.remove();
        }
        evictions.overtaken.on_evicted(evicted.up_to);
        self.count(&mut group.total, gone, Held::default());
        if !evicted.keys.is_empty() {
            self.evictions
                .bytes
                .fetch_add(evicted.bytes, Ordering::Relaxed);
            self.tidy(group);
        }
        evicted
    }

    /// Sets which keys are never evicted.
    pub fn exempt(&self, exemption: Exemption) {
        self.exempt.set(exemption);
    }

    /// Sets whether [`EvictedRecords`] contain whole keys.
    pub fn set_names_wanted(&self, are_wanted: bool) {
        let wanted = &self.evictions.are_names_wanted;
        wanted.store(are_wanted, Ordering::Relaxed);
    }

    /// Sets whether there are no other homes. Then [`EvictedRecords`] do not say what stays.
    pub fn set_only_home(&self, is_only_home: bool) {
        let flag = &self.evictions.is_only_home;
        flag.store(is_only_home, Ordering::Relaxed);
    }

    /// Sets whether records are being copied from other homes. Then old records are still to come, so no floor rises further
    /// than it must.
    pub fn set_copying(&self, is_copying: bool) {
        let flag = &self.evictions.is_copying;
        flag.store(is_copying, Ordering::Relaxed);
    }

    /// See [`Store::set_copying`].
    #[must_use]
    pub fn is_copying(&self) -> bool {
        self.evictions.is_copying.load(Ordering::Relaxed)
    }

    /// How many records this store has evicted by its own decision.
    #[must_use]
    pub fn evicted(&self) -> u64 {
        self.evictions.evicted.load(Ordering::Relaxed)
    }

    /// How old the youngest record was that was evicted last; `None`: none was evicted.
    #[must_use]
    pub fn evicted_age(&self) -> Option<Duration> {
        let age = Duration::from_millis(self.evictions.age_ms.load(Ordering::Relaxed));
        self.evictions
            .has_age
            .load(Ordering::Relaxed)
            .then_some(age)
    }

    /// The rows about evictions in `/metrics`.
    #[must_use]
    pub fn eviction_metrics(&self) -> Vec<Metric> {
        let stats = &self.evictions;
        let help = "Records evicted. Reason: memory (this node decided it), expired or followed (another home node decided it)";
        let by_reason = [
            ("memory", &stats.evicted),
            ("expired", &stats.expired),
            ("followed", &stats.followed),
        ];
        let by_reason = by_reason.map(|(reason, counter)| {
            Metric::counter("evictions", help, counter).of("reason", reason)
        });
        let help = "Bytes of evicted records";
        let bytes = Metric::counter("evicted_bytes", help, &stats.bytes);
        let help =
            "Records written again soon after their eviction: more memory would have kept them";
        let returned = Metric::counter("evicted_records_returned", help, &stats.returned);
        let help = "The age of the youngest record that was evicted last, in seconds";
        let age = self.evicted_age().unwrap_or_default().as_secs_f64();
        let age = Metric::fraction("evicted_age_seconds", help, age);
        by_reason
            .into_iter()
            .chain([bytes, returned, age])
            .collect()
    }
}

/// The table tags entries with the seven bits above this one.
const KEY_SHIFT: u32 = 25;
/// A record that arrives this long after it was written is taken to be copied from another node, not newly written.
const LATE: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests;
