//! The memory limit of a replica.
//!
//! Close to its limit, a node evicts records in the background (`cluster::workers::evictor`), and at the limit before
//! it takes a new one. For a node that may not evict, see `reserve.rs`.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use thiserror::Error;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{Replica, Written};
use quorate_core::model::{
    CacheRules, Database, Epoch, EvictionPolicy, EvictionTurn, HashedKey, MemoryLimit, Metric,
    Millis, NodeTag, PartitionId, RecordRef, Version, lock,
};
use quorate_core::wire::Refusal;
use quorate_env::{Clock, Env, trim_memory};
use quorate_store::{CopySource, EvictedRecords, Eviction, Origin, ReadyRecord, Share};

/// The evictions of this node.
#[derive(Debug, Default)]
pub(super) struct Room {
    /// The group whose turn it is.
    next: AtomicU16,
    /// Evictions that the other homes do not know yet.
    unsent: Mutex<VecDeque<Evicted>>,
    /// Wakes the task that evicts.
    full: Notify,
    /// Wakes the task that purges tombstones.
    scarce: Notify,
    /// True if the task that purges tombstones waits for memory to become scarce.
    awaits_scarcity: AtomicBool,
    /// True if the task that evicts was woken and is still at work.
    is_evicting: AtomicBool,
    /// Held while room is made for a large request: each would evict for the same lack.
    making_room: tokio::sync::Mutex<()>,
    /// The bytes that were evicted since the last search of all groups.
    evicted_since: AtomicU64,
    /// Bytes that writes may add although the limit is exceeded, because more than that was evicted for them.
    credit: AtomicU64,
    /// Writes for which there was no memory.
    pub(super) refusals: AtomicU64,
    /// Bytes sent to other homes about evictions.
    sent_bytes: AtomicU64,
    turns: Mutex<Arc<EvictionTurns>>,
    /// The last changes of these, the newest at the end, each with the newest version before it.
    former_turns: Mutex<Vec<(Arc<EvictionTurns>, Version)>>,
    kept: Mutex<Share>,
    /// When another home last kept what this node had evicted, in milliseconds.
    alone_at: AtomicU64,
}

/// What came of the eviction of another home.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Followed {
    /// This node has dropped this many records.
    Dropped(u64),
    /// This node keeps its records.
    Kept,
    /// The other home must list the keys.
    Differs,
}

/// Why no room was made for a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(super) enum NoRoom {
    #[error("eviction is turned off")]
    NoEviction,
    #[error("the value has half of max_memory or more")]
    TooBig,
    #[error("no record was found that may be evicted")]
    NoVictims,
    #[error("too few records may be evicted")]
    FewVictims,
    #[error("nearly all memory is used for other things than records")]
    FewRecords,
}

/// The result of one turn of eviction.
#[derive(Debug, Clone, Copy)]
struct Turn {
    bytes: u64,
    /// The cost of the turn, in records that were examined.
    cost: usize,
}

/// The rules of this node, and those of other members that differ. A key that any of them keeps is not evicted.
#[derive(Debug, PartialEq, Eq)]
pub struct EvictionTurns {
    /// The rules of this node.
    pub own: CacheRules,
    /// The other rules.
    pub others: Vec<CacheRules>,
}

impl EvictionTurns {
    fn of(&self, key: &[u8]) -> EvictionTurn {
        if self.others.iter().any(|rules| rules.keeps(key)) {
            return EvictionTurn::Never;
        }
        self.own.turn_of(key)
    }
}

/// Until it has rules, a replica evicts by its policy alone.
impl Default for EvictionTurns {
    fn default() -> Self {
        CacheRules::all().into()
    }
}

impl From<CacheRules> for EvictionTurns {
    fn from(own: CacheRules) -> Self {
        Self {
            own,
            others: Vec::new(),
        }
    }
}

/// Records that this node has evicted from a group.
#[derive(Debug)]
pub struct Evicted {
    /// The group.
    pub group: u16,
    /// From this digest epoch on, digests leave the records out.
    pub epoch: Epoch,
    /// The records.
    pub records: EvictedRecords,
}

impl Replica {
    /// See [`Store::forget_promises`](quorate_store::Store::forget_promises).
    #[cfg(any(debug_assertions, feature = "testing"))]
    pub fn forget_promises(&self) {
        self.store.forget_promises();
    }

    /// Sets whether the sync from other homes waits for free memory. Returns whether this is a change.
    pub fn set_waiting_for_room(&self, waits: bool) -> bool {
        self.waits_for_room.swap(waits, Ordering::Relaxed) != waits
    }

    /// Whether the sync from other homes waits for free memory.
    #[must_use]
    pub fn is_waiting_for_room(&self) -> bool {
        self.waits_for_room.load(Ordering::Relaxed)
    }

    /// Resolves when records must be evicted, or when evictions must be sent to the other homes.
    pub fn full(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.room.is_evicting.store(false, Ordering::Relaxed);
            if !self.is_full() {
                self.room.full.notified().await;
            }
            self.room.is_evicting.store(true, Ordering::Relaxed);
        })
    }

    /// Resolves when a record arrives while memory is scarce, or at once if tombstones fill it.
    pub fn scarce(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.store.tombstones() == 0 || !self.memory.is_scarce(self.store.bytes()) {
                self.room.awaits_scarcity.store(true, Ordering::Relaxed);
                self.room.scarce.notified().await;
            }
        })
    }

    /// Changes when records are evicted.
    pub fn set_eviction_turns(&self, turns: EvictionTurns, wall: Millis) {
        let turns = Arc::new(turns);
        *lock(&self.room.turns) = Arc::clone(&turns);
        // Until now, any key may have been evicted, by this node or by the one that it copies its records from.
        let until = Version {
            hlc: self.clock.read(wall),
            node: NodeTag(u64::MAX),
        };
        let mut history = lock(&self.room.former_turns);
        if history.last().is_some_and(|(last, _)| *last == turns) {
            return;
        }
        history.push((turns, until));
        let first = history.len().saturating_sub(FORMER_TURNS);
        history.drain(..first);
        let since = history.clone();
        self.store.exempt(Box::new(move |key| {
            if Database::split(key).0 == Database::SYSTEM {
                return Some(Version::default());
            }
            // Those that were never evicted before the last changes either keep their time.
            let newest_first = since.iter().rev();
            let exempt = newest_first.take_while(|(turns, _)| turns.of(key) == EvictionTurn::Never);
            exempt.last().map(|(_, until)| *until)
        }));
    }

    /// Whether records must be evicted.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.memory.policy() != EvictionPolicy::None && self.memory.is_to_evict(self.store.bytes())
    }

    /// Whether eviction should wait, because the limit is not reached yet and a purge is about to free much.
    #[must_use]
    pub fn awaits_purge(&self, wall: Millis) -> bool {
        self.has_room(1) && self.store.is_churning(self.clock.read(wall).millis())
    }

    /// `false`: eviction is turned off, or this node is full of records that must stay.
    #[must_use]
    #[inline]
    pub fn can_evict(&self) -> bool {
        let has_no_victims = self.memory.has_no_victims() && self.is_full();
        self.memory.policy() != EvictionPolicy::None && !has_no_victims
    }

    /// The number of turns that it takes to look at every group.
    #[must_use]
    pub fn eviction_turns(&self) -> u16 {
        self.store.groups()
    }

    /// Sets whether a search of all groups has found nothing to evict. Until records are evicted again, writes do not search.
    /// While this node copies its records, there is no search, and writes do.
    pub fn set_no_victims(&self, has_no_victims: bool) {
        let has_no_victims = has_no_victims && !self.is_copying();
        self.room.evicted_since.store(0, Ordering::Relaxed);
        self.memory.set_no_victims(has_no_victims);
    }

    /// Wakes the task that evicts, if necessary.
    pub fn check_fullness(&self) {
        if self.memory.has_no_victims() && !self.memory.headroom(self.store.bytes()).is_limited() {
            self.set_no_victims(false);
        }
        if !self.room.is_evicting.load(Ordering::Relaxed) && self.is_full() {
            self.room.full.notify_one();
        }
    }

    /// Evicts records from the next group, ahead of need. Returns how many bytes they had. The other homes must learn of
    /// them: see [`Replica::unsent_evictions`].
    pub fn evict(&self, wall: Millis) -> u64 {
        match self.is_copying() {
            // It would evict what it has just copied. The other homes evict too, and this node follows.
            true => 0,
            false => self.evict_now(wall).bytes,
        }
    }

    /// Evicts records for the copies that a request makes of so many bytes, if the spare memory of a full node is too little
    /// for them. The other homes follow the evictions, so they get room too. It takes a second at most.
    pub(crate) async fn make_room_ahead(&self, bytes: usize, env: &Env) {
        let Some(buffers) = self.memory.room_for_buffers(bytes) else {
            return;
        };
        let room = async {
            let _alone = self.room.making_room.lock().await;
            if self.evict_ahead(buffers, &*env.clock).await > 0 {
                // An error means that the node is stopping.
                let _ended = env.tasks.offload(trim_memory).await;
                sleep(MEASURED_WITHIN).await;
            }
        };
        // Boxed because it is rarely needed.
        let _timed_out = Box::pin(timeout(ROOM_WAIT_MAX, room)).await;
    }

    /// Evicts until `free` bytes are free, and lets other tasks run in between. Returns the bytes that were evicted.
    async fn evict_ahead(&self, free: u64, clock: &dyn Clock) -> u64 {
        // Computed once: until freed memory is returned to the system, measurements count it as used.
        let wanted = self.memory.used(self.store.bytes()).saturating_add(free);
        let lack = wanted.saturating_sub(self.memory.bytes().unwrap_or(u64::MAX));
        let mut evicted = 0;
        let mut fruitless = 0;
        while evicted < lack
            && fruitless < self.store.groups()
            && self.memory.may_evict(self.store.bytes())
            && !self.memory.has_no_victims()
        {
            let bytes = self.evict(clock.wall());
            fruitless = if bytes == 0 { fruitless + 1 } else { 0 };
            evicted += bytes;
            // The other homes must learn of it.
            self.room.full.notify_one();
            tokio::task::yield_now().await;
        }
        evicted
    }

    /// Whether this node is still copying its records from others: then it does not know which of them are in use.
    fn is_copying(&self) -> bool {
        self.store.is_copying()
    }

    fn evict_now(&self, wall: Millis) -> Turn {
        let groups = self.store.groups().max(1);
        let group = self.room.next.fetch_add(1, Ordering::Relaxed) % groups;
        let policy = self.memory.policy();
        let turns = Arc::clone(&lock(&self.room.turns));
        let turn_of = |key: &[u8], has_end: bool| match policy {
            EvictionPolicy::All => turns.of(key),
            EvictionPolicy::Volatile if has_end => turns.of(key),
            EvictionPolicy::Volatile | EvictionPolicy::None => EvictionTurn::Never,
        };
        let now = self.clock.read(wall).millis();
        let records = self.store.evict(group, now, turn_of);
        let bytes = records.bytes;
        let cost = TURN_COST + records.examined;
        // A few victims among protected records do not make room for producers.
        if self.room.evicted_since.fetch_add(bytes, Ordering::Relaxed) + bytes
            > self.memory.bytes().unwrap_or(0) / 64
        {
            self.memory.set_no_victims(false);
        }
        if bytes > 0 && self.is_copying() {
            self.set_evicts_alone(wall);
        } else if bytes > 0 {
            let mut unsent = lock(&self.room.unsent);
            if unsent.len() >= UNSENT_MAX {
                // Anti-entropy finds the difference.
                unsent.pop_front();
            }
            let epoch = Epoch::of(now);
            unsent.push_back(Evicted {
                group,
                epoch,
                records,
            });
        }
        Turn { bytes, cost }
    }

    /// See [`Store::set_only_home`](quorate_store::Store::set_only_home).
    pub fn set_only_home(&self, is_only_home: bool) {
        self.store.set_only_home(is_only_home);
    }

    /// The evictions that the other homes do not know yet.
    #[must_use]
    pub fn unsent_evictions(&self) -> VecDeque<Evicted> {
        std::mem::take(&mut *lock(&self.room.unsent))
    }

    /// Counts a message about evictions.
    pub fn count_eviction_bytes(&self, bytes: usize) {
        self.room
            .sent_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed);
    }

    /// Another home keeps what this node has evicted.
    pub fn set_evicts_alone(&self, wall: Millis) {
        self.room.alone_at.store(wall.0, Ordering::Relaxed);
    }

    /// Whether this node has evicted records lately that other homes keep. Then it holds less than they do, and its
    /// digests differ from theirs without need for repair.
    #[must_use]
    pub fn evicts_alone(&self, wall: Millis) -> bool {
        let alone_at = Millis(self.room.alone_at.load(Ordering::Relaxed));
        // If the clock was set back since, this is not known.
        alone_at > Millis(0) && (alone_at..alone_at.saturating_add(ALONE)).contains(&wall)
    }

    /// Drops the records that another home has evicted, unless this node may use much more memory than that one.
    /// `memory`: the limit of the other home; 0: the records are dropped in any case.
    pub(crate) fn follow_eviction(
        &self,
        eviction: &Eviction<'_>,
        memory: u64,
        wall: Millis,
    ) -> Followed {
        let own = self.memory.bytes().unwrap_or(u64::MAX);
        if memory > 0 && own / 4 * 3 > memory {
            return Followed::Kept;
        }
        // No record here is newer than the clock, and no floor may be.
        let now = Version {
            hlc: self.clock.read(wall),
            node: NodeTag(u64::MAX),
        };
        let eviction = &Eviction {
            up_to: eviction.up_to.min(now),
            ..*eviction
        };
        // Without a limit, it was decided by all homes together.
        let dropped = self.store.follow_eviction(eviction, memory > 0);
        if memory > 0 && dropped > Some(0) {
            // The home with the least room may take all turns. The others are just as short of memory.
            self.store.note_evicted_age(eviction.up_to, wall);
        }
        let listed = eviction.keys.len() as u64;
        let count = eviction.all_but.map_or(listed, |check| check.count.into());
        // With less than half a turn, the other home has few partitions of this node.
        let is_turn = count * u64::from(self.store.groups()) * 8 >= self.store.keys();
        if memory > 0 && is_turn && count >= SHORT_LIST {
            self.keep_away_from(eviction.group, wall);
        }
        dropped.map_or(Followed::Differs, Followed::Dropped)
    }

    /// Skips some groups if another home has just had its turn close to the next one here. Homes that evict the same
    /// records at once must list the keys. They would go on like that, because neither frees memory for the other.
    fn keep_away_from(&self, group: u16, wall: Millis) {
        let groups = self.store.groups().max(1);
        let ahead = self.room.next.load(Ordering::Relaxed).wrapping_sub(group) % groups;
        let near = groups / 8;
        if ahead.min(groups - ahead) < near {
            // The other home may skip too, at another time. Fibonacci hashing makes it land somewhere else.
            let [.., random] = wall.0.wrapping_mul(0x9e37_79b9_7f4a_7c15).to_le_bytes();
            let skipped = 2 * near + u16::from(random) % (4 * near);
            self.room.next.fetch_add(skipped, Ordering::Relaxed);
        }
    }

    /// Whether records may grow by this many bytes. Evicts others if necessary.
    ///
    /// If the limit was lowered, or clients suddenly need much memory for something else, it takes seconds to evict
    /// enough. Writes are not refused meanwhile. Each evicts twice the bytes that it adds, so that records still shrink.
    #[must_use]
    pub(crate) fn make_room(&self, growth: usize, wall: Millis) -> bool {
        self.try_make_room(growth, wall).is_ok()
    }

    pub(super) fn try_make_room(&self, growth: usize, wall: Millis) -> Result<(), NoRoom> {
        if self.memory.is_scarce(self.store.bytes())
            && self.room.awaits_scarcity.load(Ordering::Relaxed)
        {
            self.room.awaits_scarcity.store(false, Ordering::Relaxed);
            self.room.scarce.notify_one();
        }
        self.check_fullness();
        if self.has_room(growth) {
            Ok(())
        } else if self.memory.policy() == EvictionPolicy::None {
            Err(NoRoom::NoEviction)
        } else if self.memory.is_too_big(growth) {
            Err(NoRoom::TooBig)
        } else if self.memory.has_no_victims() && !self.store.is_churning(wall) {
            Err(NoRoom::NoVictims)
        } else {
            // The credit is this write's own meanwhile: many small writes would use it up before a large one has enough.
            let mut credit = self.take_credit(growth as u64);
            let evicted = self.evict_for(growth, &mut credit, wall);
            self.room.credit.fetch_add(credit, Ordering::Relaxed);
            evicted
        }
    }

    /// Takes up to `bytes` from the credit.
    fn take_credit(&self, bytes: u64) -> u64 {
        let less = |credit: u64| Some(credit.saturating_sub(bytes));
        let credit = &self.room.credit;
        let before = credit.try_update(Ordering::Relaxed, Ordering::Relaxed, less);
        before.map_or_default(|before| before.min(bytes))
    }

    /// Evicts until there is room, or enough credit, which is then spent. Its time is linear in `growth`: a few
    /// milliseconds for a value that is written on a thread that serves requests.
    fn evict_for(&self, growth: usize, credit: &mut u64, wall: Millis) -> Result<(), NoRoom> {
        let mut cost = 0;
        let mut fruitless_cost = 0;
        let mut fruitless_turns = 0;
        loop {
            if let Some(rest) = credit.checked_sub(growth as u64) {
                *credit = rest;
                return Ok(());
            }
            if self.has_room(growth) {
                return Ok(());
            }
            if !self.memory.may_evict(self.store.bytes()) {
                // Buffers fill the memory, for a moment. Records keep their least share, and writes are slowed.
                let is_all = self.memory.policy() == EvictionPolicy::All;
                let fits = is_all && !self.memory.may_evict(growth as u64);
                return fits.ok_or(NoRoom::FewRecords);
            }
            let has_seen_all = fruitless_turns > self.store.groups().max(FRUITLESS_MIN);
            if has_seen_all || fruitless_cost > SEARCH_COST_MAX {
                return Err(NoRoom::NoVictims);
            }
            if cost > SEARCH_COST_MAX + growth / BYTES_PER_EXAMINED {
                return Err(NoRoom::FewVictims);
            }
            let turn = self.evict_now(wall);
            cost += turn.cost;
            if turn.bytes == 0 {
                fruitless_cost += turn.cost;
                fruitless_turns += 1;
            } else {
                fruitless_cost = 0;
                fruitless_turns = 0;
                *credit += turn.bytes / 2;
                // The other homes must learn of it.
                self.room.full.notify_one();
            }
        }
    }

    /// Applies a record that another home holds, while this node copies its partition.
    ///
    /// The record may be older than others that this node has evicted since it started. One of those could have been a
    /// newer one of the same key, so it is not applied then ([`Store::eviction_floor`](quorate_store::Store::eviction_floor)).
    /// But a key that is never evicted was not among them, and nobody would write it again.
    ///
    /// # Errors
    /// As for [`Replica::write`].
    pub fn copy(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        wall: Millis,
    ) -> Result<Written, Refusal> {
        self.copy_ready(key, record, None, wall)
    }

    /// Like [`Self::copy`], for a record that may be packed already.
    ///
    /// # Errors
    /// As for [`Replica::write`].
    pub fn copy_ready(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
        ready: Option<ReadyRecord>,
        wall: Millis,
    ) -> Result<Written, Refusal> {
        let turn = lock(&self.room.turns).of(key.bytes);
        let origin = if self.is_complete(key.partition) {
            Origin::Unknown
        } else {
            Origin::Sync
        };
        let source = |confirmed_at| CopySource {
            origin,
            confirmed_at,
        };
        if turn != EvictionTurn::Never {
            return self.write_ready_copy(key, record, ready, source(None), wall);
        }
        let floor = self.eviction_floor(key.partition);
        let written = self.write_ready_copy(key, record, ready, source(Some(floor)), wall)?;
        let is_superseded = matches!(written, Written::Superseded(_));
        if is_superseded && self.eviction_floor(key.partition) > floor {
            // Others were evicted in this moment: it is copied again.
            return Err(Refusal::Busy);
        }
        Ok(written)
    }

    /// See [`Store::merge_floor`](quorate_store::Store::merge_floor). Keys that are never evicted stay: the other home has
    /// missed them.
    pub fn merge_floor(
        &self,
        partition: PartitionId,
        floor: Version,
        is_held: impl Fn(u64) -> bool,
        wall: Millis,
    ) {
        let epoch = Epoch::of(self.clock.read(wall).millis());
        let turns = Arc::clone(&lock(&self.room.turns));
        let stays = |key: &[u8], hash| turns.of(key) == EvictionTurn::Never || is_held(hash);
        self.store.merge_floor(partition, floor, stays, epoch);
    }

    /// Whether this key is never evicted.
    #[must_use]
    pub fn never_evicts(&self, key: &[u8]) -> bool {
        lock(&self.room.turns).of(key) == EvictionTurn::Never
    }

    /// The prefixes that decide [`Self::never_evicts`].
    #[must_use]
    pub fn exemptions(&self) -> Vec<(Vec<u8>, bool)> {
        self.cache_rules().exemptions()
    }

    /// This node's own rules.
    #[must_use]
    pub fn cache_rules(&self) -> CacheRules {
        lock(&self.room.turns).own.clone()
    }

    /// How much of its memory limit this node could not free by eviction, in percent. `None`: it has much room.
    ///
    /// Where only some keys are a cache, each call measures a few groups of partitions again.
    pub fn measure_kept(&self) -> Option<u8> {
        let memory = &self.memory;
        let limit = memory
            .bytes()
            .filter(|_| memory.is_scarce(self.store.bytes()))?;
        let turns = Arc::clone(&lock(&self.room.turns));
        let policy = memory.policy();
        let kept = if policy == EvictionPolicy::None {
            self.store.bytes()
        } else if policy == EvictionPolicy::All && *turns == EvictionTurns::default() {
            return None;
        } else {
            let is_kept = |key: &[u8], has_end: bool| {
                (policy == EvictionPolicy::Volatile && !has_end)
                    || turns.of(key) == EvictionTurn::Never
            };
            self.store
                .measure_share(&mut lock(&self.room.kept), is_kept)
        };
        Some((100 * (kept + memory.overhead()) / limit.max(1)).min(100) as u8)
    }

    /// See [`Store::uses`](quorate_store::Store::uses).
    #[must_use]
    pub fn uses(&self, key: &[u8]) -> u8 {
        self.store.uses(key)
    }

    /// See [`Store::raise_uses`](quorate_store::Store::raise_uses).
    pub fn raise_uses(&self, key: &[u8], uses: u8) {
        self.store.raise_uses(key, uses);
    }

    /// The uses of the keys with these hashes; empty if none is in use.
    #[must_use]
    pub fn uses_by_hashes(&self, hashes: &[u64]) -> Vec<u8> {
        let uses = Vec::from_iter(hashes.iter().map(|hash| self.store.uses_by_hash(*hash)));
        if uses.iter().any(|uses| *uses > 0) {
            uses
        } else {
            Vec::new()
        }
    }

    /// Takes over the result of [`Self::uses_by_hashes`] on another home.
    pub fn raise_uses_by_hashes(&self, hashes: &[u64], uses: &[u8]) {
        for (hash, uses) in hashes.iter().zip(uses).filter(|(_, uses)| **uses > 0) {
            self.store.raise_uses_by_hash(*hash, *uses);
        }
    }

    /// The memory limit of this node.
    #[must_use]
    pub const fn memory(&self) -> &Arc<MemoryLimit> {
        &self.memory
    }

    /// Whether records may grow by this many bytes.
    #[must_use]
    pub fn has_room(&self, growth: usize) -> bool {
        growth == 0
            || self
                .memory
                .has_room(self.store.bytes().saturating_add(growth as u64))
    }

    /// Whether a write is slowed: see [`MemoryLimit::slows`].
    #[must_use]
    pub(crate) fn slows(&self, growth: usize) -> bool {
        self.memory.slows(self.store.bytes(), growth as u64)
    }

    /// The rows about memory in `/metrics`.
    #[must_use]
    pub fn memory_metrics(&self) -> Vec<Metric> {
        let limit = self.memory.bytes();
        let limit =
            limit.map(|limit| Metric::gauge("memory_limit_bytes", "The limit max_memory", limit));
        let help = "Writes refused because there was no memory for them";
        let refused = self.room.refusals.load(Ordering::Relaxed);
        let refused = Metric::count("writes_out_of_memory", help, refused);
        let help = "Bytes sent to other home nodes about evictions";
        let sent = Metric::counter("eviction_sent_bytes", help, &self.room.sent_bytes);
        let evictions = self.store.eviction_metrics();
        let help = "How much of max_memory eviction cannot free. Below 75, it may show as 0";
        let kept = Metric::gauge(
            "kept_memory_percent",
            help,
            self.measure_kept().map_or_default(u64::from),
        );
        limit
            .into_iter()
            .chain([refused, sent, kept])
            .chain(self.size_metrics())
            .chain(evictions)
            .collect()
    }
}

/// The most records that a write examines in search of room, plus an allowance for its size. That many take a few
/// milliseconds.
const SEARCH_COST_MAX: usize = 32 * 1024;
/// Fewer keys cost little to list. And where victims are so rare, a search must not skip any group.
const SHORT_LIST: u64 = 16;
/// A turn in an empty group takes about as long as examining this many records.
const TURN_COST: usize = 4;
/// Enough to evict a million records.
const ROOM_WAIT_MAX: Duration = Duration::from_secs(1);
/// Close to its limit, a node measures its memory every 20 ms.
const MEASURED_WITHIN: Duration = Duration::from_millis(25);
/// A record has at least 16 bytes, a turn evicts at least a quarter of what it examines, and half of that is credit.
const BYTES_PER_EXAMINED: usize = 2;
/// A turn may only promote records, so a store with few groups needs more than one turn in each.
const FRUITLESS_MIN: u16 = 8;
/// How many changes of the eviction turns are remembered.
const FORMER_TURNS: usize = 16;
/// For this long after it has evicted alone, a node publishes no digests.
const ALONE: Duration = Duration::from_secs(60);
/// Evictions that wait to be sent: more than a node makes while it waits for its peers.
const UNSENT_MAX: usize = 1_024;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::replica::SyncState;
    use quorate_core::model::{Expiry, Hlc, HlcTime, KeyHasher, Kind};
    use quorate_core::ring::Partitions;
    use quorate_store::{Limits, Store};

    /// A replica with a limit of one megabyte.
    fn replica(hasher: KeyHasher, partitions: Partitions) -> Replica {
        let limits = Limits {
            partitions: partitions.count(),
            tombstone_age: Duration::from_secs(3_600),
        };
        let memory = Arc::new(MemoryLimit::new(Some(1_000_000)));
        memory.set_policy(EvictionPolicy::All);
        Replica::new(
            Arc::new(Store::new(hasher, limits)),
            Arc::new(Hlc::new(Duration::from_secs(10))),
            1_000_000,
            memory,
            SyncState::complete(partitions),
        )
    }

    #[test]
    fn homes_that_have_their_turns_in_the_same_group_move_apart() {
        let next_after = |group, wall| {
            let replica = replica(KeyHasher::new("test"), Partitions::new(4_096).unwrap());
            let eviction = Eviction {
                group,
                epoch: Epoch(0),
                up_to: Version::default(),
                keys: &[1; 16],
                all_but: None,
            };
            replica.follow_eviction(&eviction, 1_000_000, Millis(wall));
            replica.room.next.load(Ordering::Relaxed)
        };
        assert_eq!([32, 128, 224].map(|far| next_after(far, 1)), [0; 3]);
        for near in [0, 31, 225] {
            let one = next_after(near, 1);
            let other = next_after(near, 2);
            assert!((64..192).contains(&one) && (64..192).contains(&other) && one != other);
        }
    }

    #[test]
    fn a_write_finds_its_victim_among_many_empty_groups() {
        let hasher = KeyHasher::new("test");
        let partitions = Partitions::new(4_096).unwrap();
        let replica = replica(hasher, partitions);
        let value = vec![b'v'; 100_000];
        for number in 1..100_u64 {
            let bytes = &number.to_le_bytes();
            let version = Version {
                hlc: HlcTime(number),
                node: NodeTag(1),
            };
            let hash = hasher.hash(bytes);
            let key = HashedKey {
                bytes,
                hash,
                partition: partitions.of(hash),
            };
            let record = RecordRef {
                version,
                expiry: Expiry { version, at: None },
                value: Some(&value),
                kind: Kind::String,
                covers: false,
            };
            let written = replica.write(key, record, Millis(500));
            std::assert_matches!(written, Ok(Written::Applied(_)), "{number}");
        }
        assert!(replica.store.keys() <= 10);
    }
}
