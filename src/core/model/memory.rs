//! The memory limit of a node, and the levels at which a node that fills up evicts and refuses.
//!
//! | 64ths of the limit | what happens there |
//! | --- | --- |
//! | 60 | eviction begins |
//! | 61 | if nothing can be evicted, producers are refused: the node is *full*, and the rest is its reserve |
//! | 64, 65 | workers are refused, then consumers that add something |
//! | 66, 67 | the replica refuses what coordinators should not have admitted, and then even repairs |
//!
//! Room for copies of the largest collection counts as used, and so does a margin of a few megabytes on a node without a cache.
//! The reserve is measured in records alone, so neither buffers nor
//! a lowered limit take it away.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};

use super::Headroom;

/// The least memory limit, in bytes: with less, an empty node would already be close to its limit.
pub const MEMORY_MIN: u64 = 64 * 1024 * 1024;

/// No value is longer, whatever the settings are.
pub const COLLECTION_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Which records may be evicted when there is no memory for new ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum EvictionPolicy {
    /// None: writes are refused instead.
    #[default]
    None,
    /// Only records that have an expiry.
    Volatile,
    /// All.
    All,
}

impl EvictionPolicy {
    /// All policies, in the order of their numbers.
    pub const EVERY: [Self; 3] = [Self::None, Self::Volatile, Self::All];

    /// The word for it in the setting `eviction`.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Volatile => "volatile",
            Self::All => "s3-fifo",
        }
    }
}

/// How much memory a node may use, and how much it uses for anything but records.
///
/// The memory of the process is measured a few times per second. The memory of records is known at any moment and is
/// added, so that writes cannot exceed the limit between two measurements.
#[derive(Debug)]
pub struct MemoryLimit {
    /// `u64::MAX`: no limit.
    bytes: AtomicU64,
    /// What the process used besides records when it was last measured.
    others: AtomicU64,
    /// The part of `others` that has come with the records. The rest is work in progress, which uses the room for copies.
    steady: AtomicU64,
    /// `others` without short peaks: it falls at once, and rises slowly.
    resting: AtomicU64,
    /// The room that is kept free for copies of the largest collection.
    copies: AtomicU64,
    /// The bytes of records at the last measurement.
    records: AtomicU64,
    /// The bytes of records above which the reserve begins. It falls only as fast as the records do.
    reserve_from: AtomicU64,
    /// The total memory that the process used when it was last measured.
    resident: AtomicU64,
    /// The total bytes of large values that are about to arrive: see [`Announced`].
    announced: AtomicU64,
    /// The position of the policy in `EvictionPolicy::EVERY`.
    policy: AtomicU8,
    has_no_victims: AtomicBool,
}

impl MemoryLimit {
    /// A limit in bytes; `None`: no limit.
    #[must_use]
    pub fn new(bytes: Option<u64>) -> Self {
        Self {
            bytes: AtomicU64::new(bytes.unwrap_or(u64::MAX)),
            others: AtomicU64::new(0),
            steady: AtomicU64::new(0),
            resting: AtomicU64::new(0),
            copies: AtomicU64::new(0),
            records: AtomicU64::new(0),
            reserve_from: AtomicU64::new(0),
            resident: AtomicU64::new(0),
            announced: AtomicU64::new(0),
            policy: AtomicU8::new(0),
            has_no_victims: AtomicBool::new(false),
        }
    }

    /// Changes which records may be evicted.
    pub fn set_policy(&self, policy: EvictionPolicy) {
        self.policy.store(policy as u8, Ordering::Relaxed);
    }

    /// Which records may be evicted.
    #[must_use]
    pub fn policy(&self) -> EvictionPolicy {
        let policy = usize::from(self.policy.load(Ordering::Relaxed));
        EvictionPolicy::EVERY
            .get(policy)
            .copied()
            .unwrap_or_default()
    }

    /// Whether a search of all records has found nothing to evict.
    #[must_use]
    #[inline]
    pub fn has_no_victims(&self) -> bool {
        self.has_no_victims.load(Ordering::Relaxed)
    }

    /// See [`Self::has_no_victims`].
    pub fn set_no_victims(&self, has_none: bool) {
        self.has_no_victims.store(has_none, Ordering::Relaxed);
    }

    /// Whether some of these bytes of records must be evicted, so that there is room for what comes.
    #[must_use]
    pub fn is_to_evict(&self, records: u64) -> bool {
        let limit = self.bytes.load(Ordering::Relaxed);
        let wanted = records.saturating_add(self.set_aside(self.announced_bytes()));
        wanted > limit - limit / SPARE_PART && self.may_evict(records)
    }

    /// What is used or kept free besides records, if so many more bytes are about to be in use.
    #[inline]
    fn set_aside(&self, coming: u64) -> u64 {
        let copies = self.copies.load(Ordering::Relaxed);
        // What comes uses the room for copies first.
        self.used(coming.saturating_sub(copies))
            .max(self.steady.load(Ordering::Relaxed) + copies)
    }

    /// Notes the memory that the largest collection takes. A repair or a read of all of it must find room for copies.
    pub fn on_largest(&self, bytes: u64) {
        let most = self.bytes.load(Ordering::Relaxed) / COPIES_PART;
        self.copies.store(
            bytes.saturating_mul(TRANSFER_COPIES).min(most),
            Ordering::Relaxed,
        );
    }

    /// The bytes of records with which the node is full.
    fn full_at(&self) -> u64 {
        (self.bytes.load(Ordering::Relaxed) / 64 * FULL_64THS)
            .saturating_sub(self.set_aside(0) + self.margin())
    }

    /// What a node without a cache keeps free besides its reserve, because what a request will need is only an estimate.
    #[inline]
    fn margin(&self) -> u64 {
        let limit = self.bytes.load(Ordering::Relaxed);
        let margin = (limit.saturating_sub(EMPTY_NODE_BYTES) / MARGIN_PART).min(MARGIN_BYTES_MAX);
        margin * u64::from(self.policy() == EvictionPolicy::None)
    }

    /// The bytes of records that use so many 64ths of the limit as their reserve.
    fn with_reserve(&self, parts: u64) -> u64 {
        let from = self
            .full_at()
            .max(self.reserve_from.load(Ordering::Relaxed));
        from.saturating_add(self.bytes.load(Ordering::Relaxed) / 64 * parts)
    }

    /// What requests may add to these bytes of records, if none can be evicted.
    #[must_use]
    pub fn headroom(&self, records: u64) -> Headroom {
        let full_at = self.full_at();
        if full_at.saturating_sub(records)
            > (self.bytes.load(Ordering::Relaxed) / 4).min(COLLECTION_BYTES_MAX as u64)
        {
            return Headroom::UNLIMITED;
        }
        let levels = [
            self.with_reserve(CONSUMERS_64THS),
            self.with_reserve(WORKERS_64THS),
            full_at,
        ];
        Headroom(levels.map(|level| level.saturating_sub(records)))
    }

    /// The memory that the records left free at the last measurement. Work may use it without causing evictions.
    #[must_use]
    pub fn unused(&self) -> usize {
        let limit = self.bytes.load(Ordering::Relaxed);
        let taken = self.records.load(Ordering::Relaxed)
            + self.steady.load(Ordering::Relaxed).max(EMPTY_NODE_BYTES);
        usize::try_from((limit - limit / SPARE_PART).saturating_sub(taken)).unwrap_or(usize::MAX)
    }

    /// What the process needs besides its records and its present work.
    #[must_use]
    pub fn overhead(&self) -> u64 {
        self.steady.load(Ordering::Relaxed)
    }

    /// Whether eviction can free memory.
    #[must_use]
    #[inline]
    pub fn has_victims(&self) -> bool {
        self.policy() != EvictionPolicy::None && !self.has_no_victims()
    }

    /// The memory that one request may take with all its copies. It has no limit of its own if eviction can make room, or on a node
    /// that is nearly empty, like a proxy. Otherwise it is what is left of the limit, but always enough to read and to move the largest value.
    #[must_use]
    #[inline]
    pub fn request_bytes(&self) -> usize {
        let limit = self.bytes.load(Ordering::Relaxed);
        let records = self.records.load(Ordering::Relaxed);
        if self.has_victims() || records < limit / 8 {
            return usize::MAX;
        }
        let taken = records + self.resting.load(Ordering::Relaxed);
        let left = limit.saturating_sub(taken + self.margin());
        let least = self.copies.load(Ordering::Relaxed) / TRANSFER_COPIES * COPIES;
        let least = (least + REQUEST_BYTES_MIN).max(limit / 32);
        usize::try_from(left.max(least)).unwrap_or(usize::MAX)
    }

    /// The unit in which the limits of one large request are set: a quarter of the unused memory, but at least what a full cache
    /// keeps spare.
    #[must_use]
    pub fn work_bytes(&self) -> usize {
        let spare = self.bytes.load(Ordering::Relaxed).max(MEMORY_MIN) / SPARE_PART;
        (self.unused() / 4)
            .max(usize::try_from(spare).unwrap_or(usize::MAX))
            .min(COLLECTION_BYTES_MAX)
            .min(self.request_bytes() / 4)
    }

    /// The memory that one reply may take: the working memory, but at least the largest value and some short ones.
    #[must_use]
    pub fn reply_bytes(&self) -> usize {
        self.work_bytes()
            .max(self.longest_value(COLLECTION_BYTES_MAX) + SHORT_REPLIES_BYTES)
            .min(self.request_bytes() / COPIES as usize)
    }

    /// Whether more than three quarters of the limit are used, with these bytes of records. The rest absorbs the deletes of
    /// the time that a purge takes.
    #[must_use]
    pub fn is_scarce(&self, records: u64) -> bool {
        self.used(records) > self.bytes.load(Ordering::Relaxed) / 4 * 3
    }

    /// Whether any of these bytes of records may be evicted: a small part of the limit is always left to them, however
    /// much the rest of the process uses.
    #[must_use]
    pub fn may_evict(&self, records: u64) -> bool {
        records > self.bytes.load(Ordering::Relaxed) / SPARE_PART
    }

    /// Up to here the memory of a node is filled before it evicts, with a limit of `factor` times `limit` bytes.
    #[must_use]
    pub fn fill_of(limit: u64, factor: f64) -> u64 {
        let limit = (limit as f64 * factor) as u64;
        limit - limit / SPARE_PART
    }

    /// Changes the limit.
    pub fn set(&self, bytes: Option<u64>) {
        self.bytes
            .store(bytes.unwrap_or(u64::MAX), Ordering::Relaxed);
    }

    /// The limit in bytes; `None`: no limit.
    #[must_use]
    pub fn bytes(&self) -> Option<u64> {
        Some(self.bytes.load(Ordering::Relaxed)).filter(|bytes| *bytes != u64::MAX)
    }

    /// Notes a measurement: the resident bytes of the process, and the bytes of records at the same time.
    pub fn on_measured(&self, resident: u64, records: u64) {
        let others = resident.saturating_sub(records);
        let is_first = self.resident.swap(resident, Ordering::Relaxed) == 0;
        let grown = records.saturating_sub(self.records.swap(records, Ordering::Relaxed));
        let steady = if is_first {
            others
        } else {
            // A large value comes with copies that soon go, and that have their own room.
            let most = (self.bytes.load(Ordering::Relaxed) / STEADY_STEP_PART).max(grown / 4);
            others.min(self.steady.load(Ordering::Relaxed) + grown.min(most))
        };
        self.others.store(others, Ordering::Relaxed);
        self.steady.store(steady, Ordering::Relaxed);
        let step = self.bytes.load(Ordering::Relaxed) / RESTING_STEP_PART;
        let resting = others.min(self.resting.load(Ordering::Relaxed) + step);
        self.resting.store(resting.max(steady), Ordering::Relaxed);
        let kept = self.reserve_from.load(Ordering::Relaxed).min(records);
        self.reserve_from
            .store(kept.max(self.full_at()), Ordering::Relaxed);
    }

    /// Like [`Self::on_measured`], if what the records have freed since they had `untrimmed` bytes is about to be returned to the
    /// system. That does not count as used, or each eviction would cause the next. At most half of the spare memory is left out.
    pub fn on_measured_before_trim(&self, resident: u64, records: u64, untrimmed: u64) {
        let freed = untrimmed
            .saturating_sub(records)
            .min(resident.saturating_sub(self.used(records)))
            .min(self.bytes.load(Ordering::Relaxed) / SPARE_PART / 2);
        self.on_measured(resident - freed, records);
        self.resident.store(resident, Ordering::Relaxed);
    }

    /// The limit, if the process was above it when it was last measured.
    #[must_use]
    pub(crate) fn exceeded(&self) -> Option<u64> {
        self.bytes()
            .filter(|limit| self.resident.load(Ordering::Relaxed) > *limit)
    }

    /// What the process uses in total while its records have this many bytes.
    #[must_use]
    pub fn used(&self, records: u64) -> u64 {
        self.others.load(Ordering::Relaxed).saturating_add(records)
    }

    /// Whether records may have this many bytes.
    #[must_use]
    pub fn has_room(&self, records: u64) -> bool {
        self.used(records) <= self.bytes.load(Ordering::Relaxed)
    }

    /// Whether a write that adds `growth` to these bytes of records is slowed: the process is above the limit, or the write
    /// takes the last of the free memory. One that needs more than is free waits only if any record may be evicted for it.
    #[must_use]
    pub fn slows(&self, records: u64, growth: u64) -> bool {
        let limit = self.bytes.load(Ordering::Relaxed);
        let free = limit.checked_sub(self.used(records).saturating_add(growth));
        let is_near = match free {
            Some(free) => free < limit / NEARLY_FULL_PART,
            None => self.policy() == EvictionPolicy::All,
        };
        is_near || self.exceeded().is_some()
    }

    /// Whether a value of this length is refused unless there is free memory for it. Too many others would have to be
    /// evicted.
    #[must_use]
    pub fn is_too_big(&self, bytes: usize) -> bool {
        bytes as u64 >= self.bytes.load(Ordering::Relaxed) / 2
    }

    /// The longest value that clients may write, if `max_value_bytes` is `configured`. A longer one is refused before it is
    /// in memory: its copies would exceed the limit, or take the place of nearly all records.
    #[must_use]
    pub fn longest_value(&self, configured: usize) -> usize {
        let limit = self.bytes.load(Ordering::Relaxed).max(MEMORY_MIN);
        let longest = (limit - EMPTY_NODE_BYTES) / VALUE_PART;
        usize::try_from(longest).map_or(configured, |longest| longest.min(configured))
    }

    /// How many bytes should be free before a value of this length is written, for the copies that are made on the way.
    /// `None`: what a full node keeps spare is enough, or nothing is evicted for this value.
    #[must_use]
    pub fn room_for_buffers(&self, bytes: usize) -> Option<u64> {
        let limit = self.bytes()?;
        let copies = (bytes as u64).saturating_mul(COPIES);
        let may_evict = self.policy() != EvictionPolicy::None && !self.is_too_big(bytes);
        (may_evict && copies > limit / SPARE_PART).then_some(copies.min(self.room_max()))
    }

    /// Announces that a value of `bytes` bytes is about to arrive, so that eviction makes room for it. `None`: nothing is
    /// evicted for it, as in [`Self::room_for_buffers`].
    #[must_use]
    pub fn announce(self: &Arc<Self>, bytes: usize) -> Option<Announced> {
        self.room_for_buffers(bytes)?;
        let memory = Arc::clone(self);
        let bytes = bytes as u64;
        self.announced.fetch_add(bytes, Ordering::Relaxed);
        Some(Announced { memory, bytes })
    }

    /// Like [`Self::announce`], for memory that a command is about to take. `None` also if half of the limit was free
    /// when it was last measured.
    #[must_use]
    pub fn announce_work(self: &Arc<Self>, bytes: usize) -> Option<Announced> {
        let is_near = self.resident.load(Ordering::Relaxed) > self.bytes()? / 2;
        let most = usize::try_from(self.room_max()).unwrap_or(usize::MAX);
        self.announce(is_near.then_some(bytes.min(most))?)
    }

    /// The bytes of announced values that eviction keeps room for. Capped, because senders may announce more than they send.
    fn announced_bytes(&self) -> u64 {
        self.announced.load(Ordering::Relaxed).min(self.room_max())
    }

    /// The most memory that is freed for requests. The longest command has an eighth of the limit, and is copied three times.
    fn room_max(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed) / 8 * COPIES
    }

    /// Whether records may have this many bytes for the sake of a repair or a lock. Whatever a node has held before passes.
    #[must_use]
    pub fn has_room_for_repairs(&self, records: u64) -> bool {
        records.saturating_sub(self.copies.load(Ordering::Relaxed))
            <= self.with_reserve(CONSUMERS_64THS + 2)
    }

    /// Whether records may have this many bytes for the sake of an update that its proposer has admitted.
    #[must_use]
    pub fn has_room_for_updates(&self, records: u64) -> bool {
        records <= self.with_reserve(CONSUMERS_64THS + 1)
    }

    /// Whether records may have this many bytes for the sake of a plain write, or of the tombstone of a missing key.
    #[must_use]
    pub fn has_room_for_writes(&self, records: u64) -> bool {
        records <= self.with_reserve(WORKERS_64THS)
    }
}

/// A large value whose length is known before it arrives. Until this is dropped, eviction keeps room for it.
#[derive(Debug)]
pub struct Announced {
    memory: Arc<MemoryLimit>,
    bytes: u64,
}

impl Announced {
    /// The length of the announced value in bytes.
    #[must_use]
    pub const fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Like [`Self::is_worth_waiting_at`], at the last measurement.
    #[must_use]
    pub fn is_worth_waiting(&self) -> bool {
        self.is_worth_waiting_at(self.memory.resident.load(Ordering::Relaxed))
    }

    /// Whether the announced values do not fit beside so many resident bytes, and eviction can still change that.
    #[must_use]
    pub fn is_worth_waiting_at(&self, resident: u64) -> bool {
        let memory = &self.memory;
        resident.saturating_add(memory.announced_bytes()) > memory.bytes.load(Ordering::Relaxed)
            && memory.may_evict(memory.records.load(Ordering::Relaxed))
            && !memory.has_no_victims()
    }
}

impl Drop for Announced {
    fn drop(&mut self) {
        self.memory
            .announced
            .fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// A use of memory besides records, with a limit of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemoryShare {
    /// Replies that clients have not read: once for those with a known length, and once for the others.
    Replies,
    /// Short replies before they are sent.
    Buffers,
    /// Commands in progress, and the values that they read.
    Plans,
    /// Incomplete commands.
    Input,
    /// Messages that subscribers have not read. Short ones may take twice as much.
    Messages,
    /// Subscriptions.
    Subscriptions,
    /// Frames for peers. A value for several peers counts several times.
    Queues,
    /// Large frames being received from peers.
    Received,
    /// Large records being received from peers and sent to them.
    Transfers,
    /// Large requests in progress.
    Requests,
    /// Large values being updated: the old one, and again the new one.
    Updates,
    /// Long replies to updates, which a home keeps in case their proposer fails.
    KeptReplies,
    /// Hints for other nodes.
    Hints,
    /// Values cached under read leases, and the list of the nodes that hold them.
    Leases,
}

impl MemoryShare {
    /// `most` bytes, but at most a part of this memory limit. If all shares are used up at the same time, records have
    /// what is left, and at least a sixteenth of the limit.
    #[must_use]
    pub fn of(self, limit: u64, most: usize) -> usize {
        let one_in = match self {
            Self::Subscriptions | Self::Queues | Self::Transfers => 4,
            Self::Input | Self::Requests | Self::Hints => 8,
            Self::Replies | Self::Plans | Self::Received | Self::Updates => 16,
            Self::Buffers | Self::Messages | Self::KeptReplies => 32,
            Self::Leases => 17,
        };
        usize::try_from(limit / one_in).map_or(most, |part| part.min(most))
    }
}

/// The limit of a [`MemoryShare`]. It changes with the memory limit of the node.
#[derive(Debug, Clone)]
pub struct MemoryPart {
    memory: Arc<MemoryLimit>,
    share: MemoryShare,
    most: usize,
}

impl MemoryPart {
    /// See [`MemoryShare::of`].
    #[must_use]
    pub fn new(memory: &Arc<MemoryLimit>, share: MemoryShare, most: usize) -> Self {
        Self {
            memory: Arc::clone(memory),
            share,
            most,
        }
    }

    /// The present limit in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let limit = self.memory.bytes.load(Ordering::Relaxed);
        self.share.of(limit, self.most)
    }

    /// The limit that this is a part of.
    #[must_use]
    pub const fn whole(&self) -> &Arc<MemoryLimit> {
        &self.memory
    }

    /// How many permits of a semaphore so many bytes need, if all its permits together stand for this limit.
    #[must_use]
    pub fn permits(&self, bytes: usize, all: usize) -> u32 {
        let one = (self.bytes() / all).max(1);
        bytes.div_ceil(one).min(all) as u32
    }
}

/// Eviction begins when less than this part of the limit is free: enough for what a node writes between two
/// measurements of its memory.
const SPARE_PART: u64 = 16;
/// About what a node uses without records.
const EMPTY_NODE_BYTES: u64 = MEMORY_MIN / 2;
/// What comes with the records of one measurement has at most this part of the limit, or a quarter of their size.
const STEADY_STEP_PART: u64 = 32;
/// Close to the limit, what stays in use for a second counts with up to a twentieth of the limit.
const RESTING_STEP_PART: u64 = 1_024;
const MARGIN_PART: u64 = 12;
const MARGIN_BYTES_MAX: u64 = 16 * 1024 * 1024;
/// What a request may take on any node.
const REQUEST_BYTES_MIN: u64 = 6 * 1024 * 1024;
/// A value may have this part of the rest. It is in memory up to four times while it is written.
const VALUE_PART: u64 = 8;
const SHORT_REPLIES_BYTES: usize = 4 * 1024 * 1024;
/// With less than this part of the limit free, eviction does not keep up with writes, or finds nothing.
const NEARLY_FULL_PART: u64 = 64;
/// Besides the request itself: the frame for the peers, their queues, and the record.
const COPIES: u64 = 3;
/// At most this part of the limit is kept free for copies of collections.
const COPIES_PART: u64 = 4;
/// A collection that is transferred is in memory once as a frame, and once more beside the one that it replaces.
const TRANSFER_COPIES: u64 = 2;
/// A little above the level of eviction, so that a node has searched for victims before it refuses anything.
const FULL_64THS: u64 = 61;
/// The parts of the reserve that workers and consumers may use.
const WORKERS_64THS: u64 = 3;
const CONSUMERS_64THS: u64 = 4;

impl Default for MemoryLimit {
    fn default() -> Self {
        Self::new(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_follows_the_limit_up_to_its_own() {
        let memory = Arc::new(MemoryLimit::new(None));
        let part = MemoryPart::new(&memory, MemoryShare::Hints, 100);
        assert_eq!(part.bytes(), 100);
        for (limit, bytes) in [(80, 10), (799, 99), (8_000, 100)] {
            memory.set(Some(limit));
            assert_eq!(part.bytes(), bytes);
        }
        assert_eq!(
            [1, 50, 1_000].map(|bytes| part.permits(bytes, 20)),
            [1, 10, 20]
        );
    }

    /// Regression test: a value of 15 MB took a node with 64 MiB to 100 MB, and was then evicted with all others.
    #[test]
    fn a_small_node_takes_only_values_whose_copies_fit() {
        let longest = |mib: u64| MemoryLimit::new(Some(mib << 20)).longest_value(16 << 20) >> 20;
        assert_eq!([1, 64, 128, 160, 4_096].map(longest), [4, 4, 12, 16, 16]);
    }

    #[test]
    fn work_waits_for_its_room_only_while_something_can_be_evicted() {
        let memory = Arc::new(MemoryLimit::new(Some(6_400)));
        memory.set_policy(EvictionPolicy::All);
        memory.on_measured(3_200, 3_000);
        assert!(memory.announce_work(1_000).is_none());
        memory.on_measured(6_000, 5_000);
        let announced = memory.announce_work(1_000_000).unwrap();
        let waits = [4_000, 4_001].map(|resident| announced.is_worth_waiting_at(resident));
        assert_eq!(waits, [false, true]);
        memory.set_no_victims(true);
        assert!(!announced.is_worth_waiting());
        memory.set_no_victims(false);
        memory.on_measured(6_000, 400);
        assert!(!announced.is_worth_waiting());
    }

    #[test]
    fn writes_are_slowed_near_the_limit_and_above_it() {
        let limit = MemoryLimit::new(Some(6_400));
        limit.on_measured(6_000, 5_000);
        let slowed = [300, 301, 400, 401].map(|growth| limit.slows(5_000, growth));
        assert_eq!(slowed, [false, true, true, false]);
        limit.set_policy(EvictionPolicy::All);
        assert!(limit.slows(5_000, 401));
        limit.on_measured(6_401, 5_000);
        assert!(limit.slows(0, 1));
        limit.set(None);
        assert!(!limit.slows(5_000, 1));
    }

    #[test]
    fn producers_stop_first_and_repairs_last() {
        let limit = MemoryLimit::new(Some(6_400));
        limit.on_measured(6_000, 5_000);
        assert_eq!(limit.headroom(3_000), Headroom::UNLIMITED);
        assert_eq!(limit.headroom(5_000), Headroom([500, 400, 100]));
        assert!(limit.has_room_for_updates(5_600) && !limit.has_room_for_updates(5_601));
        assert!(limit.has_room_for_repairs(5_700) && !limit.has_room_for_repairs(5_701));
    }

    #[test]
    fn neither_buffers_nor_a_lower_limit_take_the_reserve() {
        let limit = MemoryLimit::new(Some(6_400));
        limit.on_measured(6_100, 5_100);
        limit.on_measured(7_000, 5_100);
        assert_eq!(limit.headroom(5_100), Headroom([400, 300, 0]));
        limit.set(Some(640));
        limit.on_measured(7_000, 5_110);
        assert_eq!(limit.headroom(5_110), Headroom([30, 20, 0]));
    }

    #[test]
    fn copies_of_the_largest_collection_evict_nothing() {
        let limit = MemoryLimit::new(Some(6_400));
        limit.on_largest(500);
        for resident in [5_000, 5_500, 6_000] {
            limit.on_measured(resident, 4_000);
            assert!(!limit.is_to_evict(4_000) && limit.is_to_evict(4_001));
        }
    }

    #[test]
    fn the_copies_with_which_large_values_arrive_count_only_once() {
        let memory = Arc::new(MemoryLimit::new(Some(819)));
        memory.set_policy(EvictionPolicy::All);
        memory.on_measured(32, 0);
        memory.on_largest(100);
        for records in [100, 200, 300] {
            memory.on_measured(32 + records + 300, records);
        }
        let announced = [100, 100].map(|bytes| memory.announce(bytes));
        assert!(announced.iter().all(Option::is_some) && !memory.is_to_evict(300));
    }

    #[test]
    fn records_may_use_what_the_rest_of_the_process_leaves() {
        let limit = MemoryLimit::new(Some(100));
        assert!(limit.has_room(100) && !limit.has_room(101));
        limit.on_measured(70, 50);
        assert_eq!(limit.used(60), 80);
        assert!(limit.has_room(80) && !limit.has_room(81));
        assert!(limit.is_to_evict(75) && !limit.is_to_evict(74) && !limit.is_to_evict(6));
        limit.set(None);
        assert!(limit.has_room(u64::MAX) && !limit.is_to_evict(u64::MAX / 2));
        assert_eq!(limit.bytes(), None);
    }

    #[test]
    fn what_an_eviction_has_freed_causes_no_second_one() {
        let limit = MemoryLimit::new(Some(6_400));
        limit.on_measured(6_010, 5_000);
        assert!(limit.is_to_evict(5_000));
        limit.on_measured_before_trim(6_010, 4_900, 5_000);
        assert!(!limit.is_to_evict(4_900));
        // Other growth counts, and so does what a trim has not returned.
        limit.on_measured_before_trim(6_150, 4_900, 5_000);
        assert!(limit.is_to_evict(4_900));
        limit.on_measured_before_trim(6_010, 4_900, 4_900);
        assert!(limit.is_to_evict(4_900));
    }
}
