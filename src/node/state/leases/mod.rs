//! Read leases on a node: carries out what [`Grantor`] and [`Holder`] decide. `protocol::lease` has the argument.
//!
//! Locks are taken in this order: a key in the store, then the grantor or the holder, never both.

mod notices;
mod standing;
pub mod waits;

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::standing::StandingGrants;
use self::waits::RecallWaits;
use crate::state::watches::Watches;
use quorate_core::model::{
    Database, HashedKey, Keyspaces, MemoryLimit, MemoryPart, MemoryShare, Metric, Millis, NodeTag,
    Quorum, Stamp, Summary, Version, counters, lock, read_lock, write_lock,
};
use quorate_core::wire::CachedMark;
use quorate_env::Clock;
use quorate_protocol::snapshot::{Age, Ages};
use quorate_protocol::{
    ALL_KEYS, GrantRequest, Grantor, Holder, SESSION_AT_HOME, StandingGrantor, Uptime,
    grants_needed,
};
use quorate_store::ChangeObserver;

/// The leases of a node, as a home and as a holder.
pub struct Leases {
    pub(crate) writer: NodeTag,
    pub(crate) clock: Arc<dyn Clock>,
    started: Instant,
    pub(crate) grantor: Mutex<Grantor>,
    /// Without sessions, a write pays for one load.
    pub(crate) has_sessions: AtomicBool,
    pub(crate) holder: Mutex<Holder>,
    pub(crate) standing: StandingGrants,
    pub(crate) ages: Arc<Ages>,
    /// The node's watches. Their notices count as recalls, and they share the memory of leases.
    pub watches: Watches,
    /// The memory for grants and cached values together. Each side publishes what it takes, because their locks are
    /// never held together.
    memory: MemoryPart,
    pub(crate) grants_bytes: AtomicUsize,
    cached_bytes: AtomicUsize,
    /// The task wakes often enough to renew sessions.
    pub(crate) is_ticking: AtomicBool,
    keyspaces: RwLock<Keyspaces<bool>>,
    /// Without `keyspace_local`, a request pays for one load.
    has_keyspaces: AtomicBool,
    pub(crate) is_stopping: AtomicBool,
    /// Wakes the task that sends recalls and renews sessions.
    pub(crate) wake: Notify,
    /// Signals that recalls were acknowledged.
    pub(crate) acknowledged: Notify,
    /// Signals that a call of the holder has ended.
    pub(crate) renewed: Notify,
    pub(crate) waits: Arc<RecallWaits>,
    pub(crate) stats: LeaseStats,
}

counters! {
    /// What the leases of a node count.
    pub struct LeaseStats {
        local_reads = "local_reads", "Reads answered from this node's memory under a lease";
        grants = "lease_grants", "Leases that this node has granted as a home node";
        recalls = "lease_recalls", "Leases that this node has recalled because their keys changed";
    }
}

impl Leases {
    /// The leases of the process with this writer ID.
    #[must_use]
    pub fn new(
        writer: NodeTag,
        quorum: Quorum,
        clock: Arc<dyn Clock>,
        memory: &Arc<MemoryLimit>,
    ) -> Self {
        let ages = Arc::<Ages>::default();
        Self {
            writer,
            started: clock.monotonic(),
            watches: Watches::new(
                writer,
                quorum,
                Arc::clone(&clock),
                MemoryPart::new(memory, MemoryShare::Leases, LEASES_BYTES_MAX),
            ),
            grantor: Mutex::new(Grantor::new(writer.0 ^ clock.wall_micros())),
            standing: StandingGrants::new(
                writer,
                grants_needed(quorum),
                clock.wall_micros(),
                Arc::clone(&ages),
            ),
            ages,
            clock,
            has_sessions: AtomicBool::new(false),
            holder: Mutex::new(Holder::new(writer, grants_needed(quorum))),
            memory: MemoryPart::new(memory, MemoryShare::Leases, LEASES_BYTES_MAX),
            grants_bytes: AtomicUsize::new(0),
            cached_bytes: AtomicUsize::new(0),
            is_ticking: AtomicBool::new(false),
            keyspaces: RwLock::default(),
            has_keyspaces: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            wake: Notify::new(),
            acknowledged: Notify::new(),
            renewed: Notify::new(),
            waits: Arc::default(),
            stats: LeaseStats::default(),
        }
    }

    /// This node has run before, and has forgotten what it granted then.
    pub fn on_restart(&self, self_tag: NodeTag) {
        self.waits
            .on_restarted(self_tag, self.started + SESSION_AT_HOME);
    }

    /// Sets `keyspace_local`.
    pub fn set_keyspaces(&self, keyspaces: Keyspaces<bool>) {
        let before = std::mem::replace(&mut *write_lock(&self.keyspaces), keyspaces.clone());
        self.has_keyspaces
            .store(!keyspaces.is_empty(), Ordering::SeqCst);
        if before != keyspaces {
            lock(&self.standing.holder).set_keyspaces(keyspaces);
            self.with_holder(Holder::end_all);
        }
    }

    /// Whether `keyspace_local` allows leases for a key.
    pub(crate) fn allows(&self, key: &[u8]) -> bool {
        !self.has_keyspaces.load(Ordering::Relaxed)
            || read_lock(&self.keyspaces).of(Database::split(key).1) != Some(false)
    }

    /// Grants a key, if that is possible.
    pub(crate) fn grant(&self, request: GrantRequest) -> bool {
        if !request.is_writer && self.is_standing_open(request.key_hash) {
            return false;
        }
        let cached = self.cached_bytes.load(Ordering::Relaxed);
        let bytes_max = self.single_keys_max().saturating_sub(cached);
        let mut grantor = lock(&self.grantor);
        let is_granted = grantor.grant(request, self.now(), bytes_max);
        self.grants_bytes.store(grantor.bytes(), Ordering::Relaxed);
        self.stats
            .grants
            .fetch_add(is_granted.into(), Ordering::Relaxed);
        is_granted
    }

    /// Notes the times of changes from now on, because other nodes may ask for them.
    #[inline]
    pub fn begin_ages(&self) {
        self.ages.begin(|| self.now());
    }

    /// For how long the states of these keys have been visible to every client, each as an [`Age`]. Call it after they were read.
    pub fn ages_of(&self, hashes: impl Iterator<Item = u64>) -> Vec<u8> {
        self.begin_ages();
        let now = self.now();
        let has_granted = self.standing.has_granted.load(Ordering::SeqCst);
        let grantor = has_granted.then(|| lock(&self.standing.grantor));
        let age = |hash| {
            let recalled = grantor
                .as_ref()
                .and_then(|grantor| grantor.open_until(hash));
            let since = self.ages.touched(hash).max(recalled.unwrap_or_default());
            Age::of(now.saturating_sub(since)).0
        };
        hashes.map(age).collect()
    }

    /// The memory for the recalls of standing grants.
    fn standing_max(&self) -> usize {
        if self.standing.has_granted.load(Ordering::Relaxed) {
            self.memory.bytes() / 4
        } else {
            0
        }
    }

    fn single_keys_max(&self) -> usize {
        self.memory
            .bytes()
            .saturating_sub(self.standing_max() + self.watches.bytes())
    }

    /// Ordinary requests leave some memory for the leases that clients need in order to cache, and for long values.
    pub(crate) fn optional_max(&self) -> usize {
        self.cached_max().saturating_sub(self.memory.bytes() / 4)
    }

    /// Whether leases take more than their memory, which has become less.
    pub(crate) fn is_overfull(&self) -> bool {
        let used =
            [&self.cached_bytes, &self.grants_bytes].map(|bytes| bytes.load(Ordering::Relaxed));
        used[0] + used[1] > self.single_keys_max()
    }

    /// Whether this node has any cached value, or has asked for one.
    pub(crate) fn has_copies(&self) -> bool {
        self.cached_bytes.load(Ordering::Relaxed) > 0
    }

    pub(crate) fn cached_max(&self) -> usize {
        self.single_keys_max()
            .saturating_sub(self.grants_bytes.load(Ordering::Relaxed))
    }

    /// Recalls everything that this node has granted.
    pub fn revoke_all(&self) {
        self.with_standing(|grantor, _| grantor.revoke_all());
        // A home counts as one of its own grantors.
        let held = lock(&self.standing.holder).end_all();
        if !held.is_empty() {
            *lock(&self.standing.given_up) = held;
            self.wake.notify_one();
        }
        self.recall_with(|grantor, now| {
            grantor.revoke_all(now);
            0
        });
    }

    /// Whether a recall of a key's cached values is open at this home. `clock` is the time by which values expire.
    pub(crate) fn is_open(&self, key_hash: u64, clock: Millis) -> bool {
        let has_notice = self.watches.open_number(key_hash).is_some();
        if key_hash != ALL_KEYS && !lock(&self.grantor).is_granted(key_hash) {
            return has_notice;
        }
        self.recall_with(|grantor, now| grantor.recall_if_expired(key_hash, clock, now));
        lock(&self.grantor)
            .open_until(key_hash, self.now())
            .is_some()
            || has_notice
    }

    /// The open recalls of a key's cached values, and its open notices.
    pub(crate) fn cached_mark(&self, hash: u64) -> Option<CachedMark> {
        let of_cached = self.granted_mark(hash);
        let Some(number) = self.watches.open_number(hash) else {
            return of_cached;
        };
        Some(CachedMark {
            hash,
            number: number.rotate_left(32) ^ of_cached.map_or_default(|mark| mark.number),
            holder: None,
        })
    }

    fn granted_mark(&self, key_hash: u64) -> Option<CachedMark> {
        let grantor = self
            .has_sessions
            .load(Ordering::SeqCst)
            .then(|| lock(&self.grantor))?;
        grantor
            .is_granted(key_hash)
            .then(|| grantor.mark(key_hash, self.now()))?
    }

    pub(crate) fn is_standing_open(&self, key_hash: u64) -> bool {
        self.standing.has_granted.load(Ordering::SeqCst)
            && lock(&self.standing.grantor).is_open(key_hash, self.now())
    }

    /// Changes the standing grants that this node has given.
    pub(crate) fn with_standing<T>(
        &self,
        change: impl FnOnce(&mut StandingGrantor, Uptime) -> T,
    ) -> T {
        let mut grantor = lock(&self.standing.grantor);
        let result = change(&mut grantor, self.now());
        if grantor.has_pushes() {
            self.wake.notify_one();
        }
        result
    }

    /// Recalls the cached values of a key.
    pub(crate) fn recall_cached(&self, key_hash: u64) {
        if self.has_sessions.load(Ordering::SeqCst) && lock(&self.grantor).is_granted(key_hash) {
            self.recall_with(|grantor, now| {
                let count = grantor.recall(key_hash, now);
                self.ages.touch(key_hash, || {
                    grantor.open_until(key_hash, now).unwrap_or(now)
                });
                count
            });
        }
    }

    /// The other homes must stop serving their records of a key below this stamp.
    fn recall_standing(&self, key: HashedKey<'_>, stamp: Stamp) {
        let mut grantor = lock(&self.standing.grantor);
        grantor.recall(key, stamp, self.standing_max());
        if grantor.has_pushes() {
            self.wake.notify_one();
        }
    }

    /// Whether [`Self::is_open`] is false for all keys.
    pub(crate) fn is_calm(&self, clock: impl FnOnce() -> Millis) -> bool {
        !self.watches.has_open()
            && (!self.has_sessions.load(Ordering::SeqCst)
                || lock(&self.grantor).is_calm(clock(), self.now()))
    }

    /// Resolves when the recalls of these keys that are open at this home have closed: those of cached values, and
    /// perhaps those of standing grants.
    pub fn closed(&self, hashes: Vec<u64>, with_standing: bool) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            futures_util::future::join(
                self.cached_recalls_closed(&hashes, with_standing),
                self.watches.closed(&hashes),
            )
            .await;
        })
    }

    /// Like [`Self::closed`], but does not wait for the notices of watches.
    pub(crate) async fn cached_recalls_closed(&self, mut hashes: &[u64], with_standing: bool) {
        let number =
            with_standing.then(|| self.with_standing(|grantor, now| grantor.on_wait(hashes, now)));
        let end = self.clock.monotonic() + SESSION_AT_HOME;
        while let Some(&hash) = hashes.last() {
            let acknowledged = self.acknowledged.notified();
            let now = self.now();
            let standing = number
                .and_then(|number| lock(&self.standing.grantor).awaited_until(hash, number, now));
            let Some(until) = lock(&self.grantor).open_until(hash, now).max(standing) else {
                hashes.split_off_last();
                continue;
            };
            let left = end.saturating_duration_since(self.clock.monotonic());
            if left.is_zero() {
                // What is open now was recalled later.
                return;
            }
            let _elapsed = tokio::time::timeout(left.min(until - now), acknowledged).await;
        }
    }

    /// Runs `recall`, which recalls grants and returns their number. This node's own cached values end at once.
    pub(crate) fn recall_with(&self, recall: impl FnOnce(&mut Grantor, Uptime) -> u64) {
        let now = self.now();
        let mut grantor = lock(&self.grantor);
        let count = recall(&mut grantor, now);
        let own = grantor.take_push(Some(self.writer));
        let has_others = grantor.has_pushes();
        drop(grantor);
        self.stats.recalls.fetch_add(count, Ordering::Relaxed);
        if has_others {
            self.wake.notify_one();
        }
        if let Some(push) = own {
            self.on_recall(push.node, push.hashes.as_deref());
            lock(&self.grantor).on_acknowledged(&push, now);
            self.acknowledged.notify_waiters();
        }
    }

    /// Drops what a home has recalled.
    pub(crate) fn on_recall(&self, home: NodeTag, hashes: Option<&[u64]>) {
        self.with_holder(|holder| match hashes {
            Some(hashes) => hashes.iter().for_each(|hash| holder.on_recall(home, *hash)),
            None => holder.end_session(home),
        });
    }

    /// Changes the cached values, and wakes the task if there were none.
    pub(crate) fn with_holder<T>(&self, change: impl FnOnce(&mut Holder) -> T) -> T {
        let mut holder = lock(&self.holder);
        let was_empty = holder.is_empty();
        let result = change(&mut holder);
        self.cached_bytes.store(holder.bytes(), Ordering::Relaxed);
        if was_empty && !holder.is_empty() {
            self.wake.notify_one();
        }
        result
    }

    /// The time by which leases end. It goes on while the machine is suspended.
    pub fn now(&self) -> Uptime {
        self.clock
            .since_boot()
            .unwrap_or_else(|| self.clock.monotonic() - self.started)
    }

    /// What was counted so far.
    #[must_use]
    pub const fn stats(&self) -> &LeaseStats {
        &self.stats
    }

    /// The rows about leases in `/metrics`.
    #[must_use]
    pub(crate) fn metrics(&self) -> Vec<Metric> {
        let cached = lock(&self.holder).bytes();
        let (queued, slow_homes) =
            self.with_standing(|grantor, now| (grantor.bytes(), grantor.barred(now).count()));
        let grants = lock(&self.grantor).bytes() + queued;
        let barred = lock(&self.grantor).barred(self.now()) + slow_homes;
        let bytes = |(part, bytes): (&str, usize)| {
            Metric::gauge("lease_bytes", "Memory of leases. Part: copies on this node, grants to others, or watches for tracking and blocking pops", bytes as u64).of("part", part)
        };
        let mut rows = self.stats.metrics();
        rows.extend(
            [
                ("copies", cached),
                ("grants", grants),
                ("watches", self.watches.bytes()),
            ]
            .map(bytes),
        );
        rows.extend(self.waits.metrics());
        rows.push(Metric::gauge(
            "lease_sessions_barred",
            "Lease sessions that this node refuses because their holders have delayed requests",
            barred as u64,
        ));
        rows
    }
}

impl ChangeObserver for Leases {
    fn compares(&self) -> bool {
        self.watches.is_active()
    }

    fn on_record(&self, key: HashedKey<'_>, before: Option<Summary>, after: Option<Summary>) {
        self.watches.on_record(key, before, after);
    }

    fn on_pin(
        &self,
        key: HashedKey<'_>,
        held: &dyn Fn() -> (Option<Summary>, Version),
        ballot: Version,
        is_pinned: bool,
    ) {
        self.ages.touch(key.hash, || self.now());
        let is_watched = self.watches.is_active();
        let is_recalled = is_pinned && self.standing.has_granted.load(Ordering::SeqCst);
        if is_pinned {
            self.recall_cached(key.hash);
        }
        if is_watched || is_recalled {
            let (held, newest) = held();
            // A settled record is on a majority, so one of the pins is above it. With the ballot, the holder would doubt the
            // record of the batch too.
            if is_recalled {
                self.recall_standing(key, Stamp::fresh(newest.next()));
            }
            if is_watched {
                self.watches
                    .on_pin(key, held, ballot.max(newest.next()), is_pinned);
            }
        }
    }

    fn on_change(&self, key: HashedKey<'_>, outdates: Option<Stamp>) {
        self.ages.touch(key.hash, || self.now());
        self.recall_cached(key.hash);
        let changes = &self.standing.changes;
        if self.allows(key.bytes) {
            // Cheaper than an exact count.
            changes.store(changes.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        }
        if let Some(stamp) = outdates
            && self.standing.has_granted.load(Ordering::SeqCst)
        {
            self.recall_standing(key, stamp);
        }
    }
}

impl fmt::Debug for Leases {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Leases")
            .field("stats", &self.stats)
            .finish_non_exhaustive()
    }
}

/// With a shorter `request_timeout` a node takes no leases: its death could delay writes for most of that time.
pub(crate) const TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// However much memory there is. A sweep of so many entries takes some milliseconds.
pub const LEASES_BYTES_MAX: usize = 64 * 1024 * 1024;

/// How many keys one request may ask for.
pub(crate) const KEYS_MAX: usize = 256;
/// A longer value never comes with a grant.
pub(crate) const GRANTED_BYTES_MAX: u32 = 128 * 1024;
