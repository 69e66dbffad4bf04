//! Hinted handoff: stores writes for home nodes that could not take them. This node is their stand-in.
//!
//! A hint is stored in memory, where reads find it while its home is down, and in a journal on disk, so that
//! no acknowledged hint is lost in a restart. The module `replay` sends hints to their homes.

mod entry;
mod floor;
mod flushes;
mod load;
mod owed;
mod report;
mod spare;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::{Notify, oneshot, watch};
use tokio::time::Instant;
use tracing::warn;

#[doc(hidden)]
pub use self::entry::is_hint_entry;
pub use self::owed::Owed;
pub use self::report::{HintsReport, HomeHints};
use crate::peers::pace::Pace;
use crate::replica::{Replica, Written};
use quorate_core::model::{
    Flushes, MemoryShare, Metric, Millis, NodeTag, Prior, Record, RecordRef, Stamp, Summary,
    counters, lock,
};
use quorate_core::ring::View;
use quorate_core::wire::Refusal;
use quorate_env::{
    Changes, Clock, Disk, DiskError, Durability, Journal, JournalFailed, JournalHealth,
};
use quorate_protocol::cut::LOG_SINCE;
use quorate_protocol::{
    Ended, Hint, HintLimits, HintQueues, HintSummary, Kept, Missed, MissedExpiry,
};
use quorate_store::ExpiryChange;

/// Settings of hinted handoff.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// The limits for stored hints.
    pub limits: HintLimits,
    /// How durable a hint must be before it is acknowledged.
    pub durability: Durability,
    /// How many acknowledgements a write needs at most, at the configured levels.
    pub w: u8,
    /// The rate limit of the replay to all homes together, in bytes per second.
    pub replay_bytes_per_s: u64,
}

/// The hints of one node.
pub struct Handoff {
    pub(crate) config: Config,
    pub(crate) clock: Arc<dyn Clock>,
    /// Checks hints by the same rules as any write.
    pub(crate) replica: Arc<Replica>,
    pub(crate) journal: Arc<dyn Journal>,
    /// Whether the hints of the journal are in memory.
    is_loaded: watch::Sender<bool>,
    /// Held while both the queues and the journal are changed, so that both see the same order of changes.
    order: Mutex<()>,
    queues: Mutex<HintQueues>,
    progress: Mutex<BTreeMap<NodeTag, Progress>>,
    /// The flushes for which hints were already dropped.
    dropped: Mutex<Flushes>,
    /// The first hint was stored or the last one removed: notifies the task that publishes this.
    pub(crate) changed: Notify,
    /// Notifies the replay task when the first hint is stored or the last one removed.
    pub(crate) wake: Notify,
    /// The rate limit of the replay.
    pub(crate) pace: Pace,
    pub(crate) stats: HandoffStats,
    hint_floor: floor::HintFloor,
    /// See [`Self::is_spared`]. `None`: no hint is.
    pub(crate) spared_until: Mutex<Option<Instant>>,
}

counters! {
    /// The counters of hinted handoff.
    pub struct HandoffStats {
        stored = "hints_stored", "Hints stored";
        refused_full = "hints_refused" { reason: "full" }, "Hints refused. Reason: full or disk";
        refused_failed = "hints_refused" { reason: "disk" }, "Hints refused. Reason: full or disk";
        replayed = "hints_replayed", "Hints that their home nodes acknowledged";
        readdressed = "hints_readdressed", "Hints sent to the present home nodes because theirs was removed, or is down while this node leaves";
        expired = "hints_dropped" { reason: "expired" }, "Hints dropped before their home nodes had them. Reason: expired (nothing is lost), window or dropped";
        too_old = "hints_dropped" { reason: "window" }, "Hints dropped before their home nodes had them. Reason: expired (nothing is lost), window or dropped";
        dropped = "hints_dropped" { reason: "dropped" }, "Hints dropped before their home nodes had them. Reason: expired (nothing is lost), window or dropped";
    } and {
        /// Bytes of hints that their homes acknowledged.
        pub replayed_bytes: AtomicU64,
    }
}

/// A hint that this node is requested to store.
#[derive(Debug, Clone, Copy)]
pub struct NewHint<'a> {
    /// The home node that it is for.
    pub home: NodeTag,
    /// The key.
    pub key: &'a [u8],
    /// What the home missed.
    pub missed: MissedRef<'a>,
}

/// What a home missed, borrowed.
#[derive(Debug, Clone, Copy)]
pub enum MissedRef<'a> {
    /// A write.
    Write(RecordRef<'a>),
    /// A change of expiry.
    Expiry(MissedExpiry),
}

/// The result of a [`NewHint`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HintReply {
    /// The result of a write.
    Written(Written),
    /// The result of a change of expiry.
    Expiry(ExpiryChange),
    /// The hint was not stored.
    Refused(Refusal),
}

impl Handoff {
    /// Loads the hints and flushes that this node had stored on disk. After a take-over this goes on in the background: see
    /// [`Self::loaded`].
    ///
    /// # Errors
    /// When another process has the journal open.
    pub fn open(
        config: Config,
        disk: &dyn Disk,
        clock: Arc<dyn Clock>,
        replica: Arc<Replica>,
    ) -> Result<Arc<Self>, DiskError> {
        let (journal, found) = disk.journal(JOURNAL)?;
        journal.limit_memory(replica.memory());
        let handoff = Arc::new(Self {
            pace: Pace::new(config.replay_bytes_per_s),
            spared_until: Mutex::new(Some(clock.monotonic() + config.limits.window)),
            config,
            clock,
            replica,
            journal,
            is_loaded: watch::Sender::new(false),
            order: Mutex::default(),
            queues: Mutex::new(HintQueues::new(config.limits)),
            progress: Mutex::default(),
            dropped: Mutex::default(),
            changed: Notify::new(),
            wake: Notify::new(),
            stats: HandoffStats::default(),
            hint_floor: floor::HintFloor::default(),
        });
        handoff.load(&found);
        Ok(handoff)
    }

    /// Changes the rate limit of the replay.
    pub fn set_replay_pace(&self, bytes_per_s: u64) {
        self.pace.set(bytes_per_s);
    }

    /// Stores hints. The future resolves to the results once they are on disk. The hints are stored even if the
    /// future is dropped.
    pub fn keep(self: &Arc<Self>, hints: &[NewHint<'_>]) -> BoxFuture<'static, Vec<HintReply>> {
        Box::pin(self.keep_as(hints, self.config.durability))
    }

    fn keep_as(
        self: &Arc<Self>,
        hints: &[NewHint<'_>],
        durability: Durability,
    ) -> impl Future<Output = Vec<HintReply>> + Send + use<> {
        let wall = self.clock.wall();
        let mut replies = Vec::with_capacity(hints.len());
        let mut numbers = Vec::new();
        let mut undo = Vec::new();
        let mut changes = Changes::default();
        let (sender, receiver) = oneshot::channel();
        let order = lock(&self.order);
        let mut queues = self.queues();
        queues.set_bytes_max(self.bytes_max());
        let was_empty = queues.count() == 0;
        for (number, hint) in hints.iter().enumerate() {
            let reply = self.keep_one(&mut queues, hint, wall);
            if !matches!(reply, HintReply::Refused(_))
                && let Some(stored) = queues.get(hint.home, hint.key)
            {
                let key = entry::journal_key(hint.home, hint.key);
                changes.puts.push((key, entry::journal_value(stored)));
                numbers.push(number);
                // Undo only new hints. One that replaced an acknowledged hint stays.
                if matches!(
                    reply,
                    HintReply::Written(Written::Applied(Prior { stamp: None, .. }))
                ) {
                    undo.push((hint.home, hint.key.to_vec(), stored.missed.stamp()));
                }
            }
            replies.push(reply);
        }
        let is_first = was_empty && queues.count() > 0;
        drop(queues);
        if is_first {
            self.notify();
        }
        let waits = !changes.puts.is_empty();
        if waits {
            let this = Arc::clone(self);
            let undo_now = undo.clone();
            let count = numbers.len() as u64;
            let done = Box::new(move |result: Result<(), JournalFailed>| {
                let counter = if result.is_ok() {
                    &this.stats.stored
                } else {
                    this.forget(&undo);
                    &this.stats.refused_failed
                };
                counter.fetch_add(count, Ordering::Relaxed);
                // An error means that the caller no longer waits.
                let _sent: Result<(), bool> = sender.send(result.is_ok());
            });
            let queued = self.journal.commit(changes, durability, done);
            if queued.is_err() {
                self.forget(&undo_now);
                self.stats
                    .refused_failed
                    .fetch_add(count, Ordering::Relaxed);
            }
        }
        drop(order);
        let is_full = |reply: &&HintReply| **reply == HintReply::Refused(Refusal::HintsFull);
        let full = replies.iter().filter(is_full).count() as u64;
        self.stats.refused_full.fetch_add(full, Ordering::Relaxed);
        async move {
            if !waits {
                return replies;
            }
            // An error means that too much was queued for the disk.
            if !receiver.await.unwrap_or(false) {
                for number in numbers {
                    replies[number] = HintReply::Refused(Refusal::HintsFailed);
                }
            }
            replies
        }
    }

    fn keep_one(&self, queues: &mut HintQueues, hint: &NewHint<'_>, wall: Millis) -> HintReply {
        let NewHint { home, key, missed } = *hint;
        match missed {
            MissedRef::Write(record) => {
                if let Err(refusal) = self.replica.admit(record, wall) {
                    return HintReply::Refused(refusal);
                }
                // The home would reply the same.
                let flush = self.replica.flushes.of(key);
                if let Some(flush) = flush.filter(|flush| record.version <= *flush) {
                    return HintReply::Written(Written::Superseded(Prior::of(flush)));
                }
                let barred = self.hint_floor.floor(self.replica.clock.read(wall));
                if let Some(floor) =
                    barred.filter(|floor| record.version <= *floor && !record.kind.is_mergeable())
                {
                    return HintReply::Written(Written::Promised(floor));
                }
                match queues.keep(home, key, record, wall) {
                    Kept::Kept(prior) => HintReply::Written(Written::Applied(prior)),
                    Kept::Superseded(by) => HintReply::Written(Written::Superseded(by)),
                    Kept::Full => HintReply::Refused(Refusal::HintsFull),
                }
            }
            MissedRef::Expiry(missed) => {
                let stamp = Stamp::fresh(missed.expiry.version);
                if let Err(refusal) = self.replica.clock.admit(stamp, wall) {
                    return HintReply::Refused(refusal);
                }
                let is_flushed = |version| self.replica.flushes.covers(key, Stamp::fresh(version));
                let done = |held: Option<&Record>| {
                    HintReply::Expiry(ExpiryChange::Done {
                        now_held: summary(held.filter(|held| !is_flushed(held.version))),
                        expired_at_before: None,
                    })
                };
                let flush = self.replica.flushes.of(key);
                if flush.is_some_and(|flush| missed.is_flushed(flush)) {
                    return done(queues.read(key));
                }
                match queues.keep_expiry(home, key, missed, wall) {
                    Kept::Kept(_) => done(queues.read(key)),
                    Kept::Superseded(Prior { stamp, .. }) => {
                        HintReply::Expiry(ExpiryChange::Superseded {
                            by: stamp.unwrap_or_default(),
                        })
                    }
                    Kept::Full => HintReply::Refused(Refusal::HintsFull),
                }
            }
        }
    }

    /// Removes hints that were refused because they could not be written to disk.
    fn forget(&self, hints: &[(NodeTag, Vec<u8>, Stamp)]) {
        let mut queues = self.queues();
        for (home, key, stamp) in hints {
            queues.remove(*home, key, *stamp);
        }
    }

    /// Reads the newest hint for a key in place. `read` runs under a lock and must be short.
    pub(crate) fn read<T>(&self, key: &[u8], read: impl FnOnce(Option<&Record>) -> T) -> T {
        read(self.queues().read(key))
    }

    /// All hints for a mergeable value, merged.
    #[must_use]
    pub(crate) fn read_merged(&self, key: &[u8]) -> Option<Record> {
        self.queues().read_merged(key)
    }

    /// The rows about hints in `/metrics`. The ring is needed for the names of the home nodes.
    #[must_use]
    pub fn metrics(&self, view: &View) -> Vec<Metric> {
        let health = self.journal_health();
        let mut rows = self.stats.metrics();
        rows.push(Metric::gauge(
            "hints_held",
            "Hints held for other nodes",
            self.count(),
        ));
        rows.push(Metric::gauge(
            "hint_bytes",
            "Bytes of hints held",
            self.bytes(),
        ));
        let is_failing = u64::from(health.error.is_some());
        let help = "1 while hints cannot be written to disk";
        rows.push(Metric::gauge("hint_disk_failing", help, is_failing));
        let help = "Failed writes of hints to disk";
        rows.push(Metric::count("hint_disk_failures", help, health.failures));
        let help = "Damaged hints found on disk at the start, and ignored";
        rows.push(Metric::gauge("hints_damaged", help, health.damaged));
        let of_home = |(home, hints): (NodeTag, HintSummary)| {
            let row = Metric::gauge("hints_held_for", "Hints held for a home node", hints.count);
            Some(row.of("home", view.member(home)?.id.as_str()))
        };
        rows.extend(self.summaries().into_iter().filter_map(of_home));
        rows
    }

    /// The newest hint for a key, without its value.
    #[must_use]
    pub fn summary(&self, key: &[u8]) -> Option<Summary> {
        self.read(key, summary)
    }

    /// The homes that there are hints for, and how many.
    #[must_use]
    pub fn summaries(&self) -> BTreeMap<NodeTag, HintSummary> {
        self.queues().summaries()
    }

    /// Whether there is a hint for this home that was stored before `time`.
    #[must_use]
    pub(crate) fn has_older(&self, home: NodeTag, time: Millis) -> bool {
        let now = self.clock.wall();
        self.queues().has_older(home, time, now)
    }

    /// Whether the hints for this home have had nowhere to go for half a minute: it is down, and so are most homes of their keys.
    #[must_use]
    pub(crate) fn is_stranded(&self, home: NodeTag) -> bool {
        let since = self
            .progress()
            .get(&home)
            .and_then(|progress| progress.stranded_since);
        since.is_some_and(|since| self.clock.monotonic() >= since + STRANDED_AFTER)
    }

    /// How many hints are stored.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.queues().count()
    }

    /// How many bytes of hints may be stored: as configured, but at most an eighth of the memory limit.
    #[must_use]
    pub(crate) fn bytes_max(&self) -> u64 {
        let limit = self.replica.memory().bytes().unwrap_or(u64::MAX);
        let most = usize::try_from(self.config.limits.bytes_max).unwrap_or(usize::MAX);
        MemoryShare::Hints.of(limit, most) as u64
    }

    /// The bytes that the hints take in memory.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.queues().bytes()
    }

    /// The counters of hinted handoff.
    #[must_use]
    pub const fn stats(&self) -> &HandoffStats {
        &self.stats
    }

    /// The health of the journal.
    #[must_use]
    pub fn journal_health(&self) -> JournalHealth {
        self.journal.health()
    }

    /// Waits until all hints stored so far are on disk, or the disk has failed.
    pub fn flush(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let (sender, receiver) = oneshot::channel();
            let done = Box::new(move |result: Result<(), JournalFailed>| {
                let _sent: Result<(), bool> = sender.send(result.is_ok());
            });
            let changes = Changes::default();
            if self
                .journal
                .commit(changes, Durability::Synced, done)
                .is_ok()
                && !receiver.await.unwrap_or(false)
            {
                warn!("hints could not be written to disk and may be lost in a restart");
            }
        })
    }

    /// Like [`Self::flush`], and drops replayed hints from the disk: the next process would read all of them while clients
    /// wait.
    pub fn compact(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.journal.compact();
            self.flush().await;
        })
    }

    /// Waits until the first hint is stored or the last one is removed.
    pub fn changed(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.changed.notified().await;
        })
    }

    /// Drops all hints for a home. Returns how many there were.
    pub fn drop_all(&self, home: NodeTag) -> u64 {
        let order = lock(&self.order);
        let keys = self.queues().remove_all(home);
        let erased: Vec<_> = keys.iter().map(|key| (home, &key[..])).collect();
        self.erase(&erased);
        drop(order);
        self.notify();
        self.stats
            .dropped
            .fetch_add(keys.len() as u64, Ordering::Relaxed);
        keys.len() as u64
    }

    /// Whether the hints of a key stay however old they are. Downtime does not age those of kept keys: the homes purge no
    /// tombstone while a member is down.
    pub(crate) fn is_spared(&self, key: &[u8]) -> bool {
        lock(&self.spared_until).is_some_and(|until| self.clock.monotonic() < until)
            && self.replica.versions.all_know(LOG_SINCE)
            && self.replica.store.unsaved.is_on()
            && self.replica.never_evicts(key)
    }

    /// Drops hints that have expired or are too old at `now`.
    pub(crate) fn expire(&self, now: Millis) {
        let order = lock(&self.order);
        let Ended { hints, too_old } = self.queues().expire(now, |key| self.is_spared(key));
        let erased: Vec<_> = hints.iter().map(|(home, key)| (*home, &key[..])).collect();
        self.erase(&erased);
        drop(order);
        if too_old > 0 {
            warn!(too_old, "dropped hints that are older than hint_window");
        }
        self.stats.too_old.fetch_add(too_old, Ordering::Relaxed);
        let expired = hints.len() as u64 - too_old;
        self.stats.expired.fetch_add(expired, Ordering::Relaxed);
    }

    /// Removes hints that are no longer needed, unless they were replaced by newer ones.
    pub(crate) fn remove(&self, home: NodeTag, hints: &[(&[u8], Stamp)]) {
        let order = lock(&self.order);
        let mut queues = self.queues();
        let is_removed = |(key, stamp): &(&[u8], Stamp)| queues.remove(home, key, *stamp);
        let erased: Vec<_> = hints.iter().copied().filter(is_removed).collect();
        let is_last = queues.count() == 0;
        drop(queues);
        let erased: Vec<_> = erased.iter().map(|(key, _)| (home, *key)).collect();
        self.erase(&erased);
        drop(order);
        if is_last {
            self.notify();
        }
    }

    /// Removes hints from the journal. If that fails, they are replayed again after a restart, which is harmless.
    fn erase(&self, hints: &[(NodeTag, &[u8])]) {
        let changes = Changes {
            puts: Vec::new(),
            removes: hints
                .iter()
                .map(|(home, key)| entry::journal_key(*home, key))
                .collect(),
        };
        if !changes.removes.is_empty() {
            let done = Box::new(|_result| {});
            self.hint_floor.on_erased();
            let queued = self.journal.commit(changes, Durability::Written, done);
            if queued.is_err() {
                warn!("cannot remove finished hints from disk: its queue is full");
            }
        }
    }

    /// Readdresses hints: those for `from` become hints for the homes in `moved`. Only the hints in `done` are
    /// removed, because new ones may have arrived since. The result arrives when they are on disk.
    pub(crate) fn readdress(
        &self,
        from: NodeTag,
        moved: &[(NodeTag, &bytes::Bytes, &Missed)],
        done: &[(&[u8], Stamp)],
    ) -> oneshot::Receiver<()> {
        let order = lock(&self.order);
        let mut queues = self.queues();
        let mut changes = Changes::default();
        for (home, key, missed) in moved {
            let since = queues.get(from, key).map_or(Millis(0), |hint| hint.since);
            let missed = (*missed).clone();
            queues.restore(*home, key, Hint { missed, since });
            if let Some(hint) = queues.get(*home, key) {
                let key = entry::journal_key(*home, key);
                changes.puts.push((key, entry::journal_value(hint)));
            }
        }
        let is_removed = |(key, stamp): &&(&[u8], Stamp)| queues.remove(from, key, *stamp);
        let removed = done.iter().filter(is_removed);
        changes.removes = removed
            .map(|(key, _)| entry::journal_key(from, key))
            .collect();
        drop(queues);
        let count = changes.removes.len() as u64;
        let (sender, receiver) = oneshot::channel();
        let committed = Box::new(move |_result| {
            // An error means that nobody waits for it.
            let _sent = sender.send(());
        });
        if self
            .journal
            .commit(changes, Durability::Synced, committed)
            .is_err()
        {
            warn!("readdressed hints are in memory only: the queue for the disk is full");
        }
        drop(order);
        self.stats.readdressed.fetch_add(count, Ordering::Relaxed);
        self.notify();
        receiver
    }

    /// Writes all hints to a journal that was created again.
    pub(crate) fn rewrite(&self) {
        let order = lock(&self.order);
        let entries = self.hint_entries();
        let hints = entries.chunks(REWRITE_HINTS).map(|some| Changes {
            puts: some.to_vec(),
            removes: Vec::new(),
        });
        // The flushes come first. Without them, hints from before a flush would be valid after a restart.
        for changes in std::iter::once(self.flushes_entry()).chain(hints) {
            let done = Box::new(|_result| {});
            if self
                .journal
                .commit(changes, Durability::Synced, done)
                .is_err()
            {
                warn!("hints are in memory only: the queue for the disk is full");
            }
        }
        drop(order);
    }

    fn hint_entries(&self) -> Vec<(Vec<u8>, Vec<u8>)> {
        self.queues()
            .iter()
            .map(|(home, key, hint)| (entry::journal_key(home, key), entry::journal_value(hint)))
            .collect()
    }

    pub(crate) fn notify(&self) {
        self.changed.notify_one();
        self.wake.notify_one();
    }

    pub(crate) fn queues(&self) -> MutexGuard<'_, HintQueues> {
        // std Mutex: never held across an await.
        lock(&self.queues)
    }

    pub(crate) fn progress(&self) -> MutexGuard<'_, BTreeMap<NodeTag, Progress>> {
        // std Mutex: never held across an await.
        lock(&self.progress)
    }
}

impl fmt::Debug for Handoff {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Handoff")
            .field("config", &self.config)
            .field("hints", &self.count())
            .finish_non_exhaustive()
    }
}

fn summary(record: Option<&Record>) -> Option<Summary> {
    record.map(Record::summary)
}

/// The progress of the replay to one home.
#[derive(Debug, Clone, Default)]
pub(crate) struct Progress {
    /// Whether a task is replaying to this home now.
    pub(crate) is_running: bool,
    /// Hints, bytes and duration of the current or last replay.
    pub(crate) replayed: u64,
    pub(crate) bytes: u64,
    pub(crate) since: Option<Instant>,
    pub(crate) lasted: Duration,
    pub(crate) last_error: Option<String>,
    /// Since when no attempt has found a node that could take any of the hints of this one, which leaves.
    pub(crate) stranded_since: Option<Instant>,
    /// Attempts that failed in a row.
    pub(crate) failures: u32,
    /// When the next attempt may begin.
    pub(crate) next: Option<Instant>,
    /// Since when the home has not been a member of the ring.
    pub(crate) absent: Option<Instant>,
}

impl Progress {
    pub(crate) fn bytes_per_s(&self) -> u64 {
        if !self.is_running || self.lasted.is_zero() {
            return 0;
        }
        (self.bytes as f64 / self.lasted.as_secs_f64()) as u64
    }
}

/// The name of the journal in the data directory.
pub const JOURNAL: &str = "hints";
/// Longer than a restart takes.
const STRANDED_AFTER: Duration = Duration::from_secs(30);
const REWRITE_HINTS: usize = 1_000;

#[cfg(test)]
mod tests;
