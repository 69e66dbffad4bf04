//! Anti-entropy: finds and repairs differences between replicas that hints and read repair have missed.
//!
//! Every `digest_interval` a node publishes, through gossip, the digests of the partitions that it is a
//! home node of, as of the end of a digest epoch ([`Epoch`]). If the digests of two homes differ in two
//! successive epochs (up to four if the difference changes), one of them compares the partition with the other by
//! a list of 16 bytes per key. Only the records that one of them lacks or holds in an older state are transferred.
//! They are subject to the same rules as any write.
//!
//! # What gossip carries
//!
//! A partition takes 9 bytes, 12 characters in base64 (see [`DigestSet`]). With Q partitions, n replicas and N
//! nodes, a node is a home of Q n / N partitions. With Q = 4096 and n = 3, if every partition was written to
//! since the last epoch, a node publishes per epoch (4.096 s):
//!
//! | nodes | partitions | characters | pages | by all nodes | per second |
//! | --- | --- | --- | --- | --- | --- |
//! | 3 | 4,096 | 49,152 | 16 | 147 kB | 36 kB |
//! | 10 | 1,229 | 14,748 | 5 | 147 kB | 36 kB |
//! | 100 | 123 | 1,476 | 1 | 148 kB | 36 kB |
//! | 1,000 | 12 | 147 | 1 | 147 kB | 36 kB |
//!
//! Every node receives the digests of all others, so the last column is what each node receives, whatever the
//! number of nodes. chitchat's compression saves a quarter, which brings it back to nine bytes per partition.
//! But in one round a node may receive the same digests from several peers. Measured are 1.2 to 2.5 times nine
//! bytes per partition: 45 kB per second and node with 3 nodes, 57 with 10, 32 with 50 (a test of
//! `membership`).
//!
//! Without writes only the heads change, about 22 characters per node. Once no node has anything to compare, they are
//! published only once a minute. The largest page has 3,080 characters, so
//! it fits into a gossip message (65,507 bytes) beside chitchat's digest of 1,000 nodes (54 kB).

mod evicted;
mod key_by_key;
mod responder;
mod rest;
mod session;
mod status;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Debug;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{debug, warn};

pub use self::responder::Responder;
use self::rest::{REST_EPOCHS, Rest};
use self::session::SessionError;
pub use self::status::{PeerRepair, RepairReport};
use quorate_core::digest::DigestSet;
use quorate_core::model::{
    Backoff, Digest, Epoch, Metric, NodeTag, PartitionId, Quorum, counters, lock,
};
use quorate_core::ring::{FORCED_AHEAD, Phase, View};
use quorate_env::trim_memory;
use quorate_node::context::NodeContext;
use quorate_node::peers::pace::Pace;
use quorate_node::replica::Replica;
use quorate_node::state::handoff::Owed;
use quorate_protocol::Agreement;
use quorate_store::Store;

/// A partition that this node is not a home of.
#[derive(Debug, Clone, Copy)]
struct Left {
    since: Instant,
    /// Whether the records that this node held of the partition were deleted.
    is_deleted: bool,
}

/// Settings of anti-entropy.
#[derive(Debug, Clone, Copy)]
pub struct Config {
    /// How often digests are published; rounded up to whole epochs.
    pub digest_interval: Duration,
    /// How many bytes per second repairs may send and receive.
    pub bytes_per_s: u64,
    /// The age from which tombstones may be purged.
    pub tombstone_age: Duration,
    /// How many homes reads and writes need.
    pub quorum: Quorum,
}

/// The part of gossip that carries digests.
pub trait DigestGossip: Debug + Send + Sync + 'static {
    /// Publishes this node's digests.
    fn publish(&self, digest_set: Arc<DigestSet>);
    /// The digests last received from each other node.
    fn received(&self) -> BTreeMap<NodeTag, Arc<DigestSet>>;
    /// The other nodes that have published that they act by this version of the ring, and are not syncing.
    fn complete_in(&self, version: u64) -> BTreeSet<NodeTag>;
    /// Publishes whether this node needs the digests of every epoch. Returns whether any node may need them.
    fn set_comparing(&self, _is_comparing: bool) -> bool {
        true
    }
    /// Changes whenever anything that is known of other nodes may have changed. `None`: the caller must poll.
    fn changes(&self) -> Option<watch::Receiver<()>> {
        None
    }
}

/// The parts that the tasks of one node need.
#[derive(Debug, Clone)]
pub struct Parts {
    /// The node.
    pub node: NodeContext,
    /// Settings.
    pub config: Config,
    /// The local replica, which is repaired.
    pub replica: Arc<Replica>,
    /// The local replica's store, for access to records by group and hash.
    pub store: Arc<Store>,
    /// Exchanges digests with peers.
    pub gossip: Arc<dyn DigestGossip>,
    /// Which nodes hold hints for which homes.
    pub owed: watch::Receiver<Arc<Owed>>,
    /// The last epoch that the store has reached.
    pub epoch: watch::Receiver<Epoch>,
}

/// The anti-entropy of one node.
#[derive(Debug)]
pub struct AntiEntropy {
    parts: Parts,
    pace: Pace,
    agreement: Mutex<Agreement>,
    /// The partitions to reconcile with each peer, as of the last comparison of digests.
    due: Mutex<BTreeMap<NodeTag, BTreeSet<PartitionId>>>,
    /// The comparisons requested by an administrator, whatever the digests say.
    wanted: Mutex<Wanted>,
    wake: Notify,
    peers: Mutex<BTreeMap<NodeTag, Progress>>,
    stats: Stats,
}

/// Comparisons requested by an administrator, and their results.
#[derive(Debug, Default)]
struct Wanted {
    queue: VecDeque<(NodeTag, PartitionId)>,
    /// How many are in progress.
    running: usize,
    failed: usize,
    cancelled: usize,
    /// The peer of the first one that failed, and the reason.
    first_error: Option<(NodeTag, String)>,
}

/// The progress of repairs with one peer.
#[derive(Debug, Clone, Default)]
struct Progress {
    sessions: u64,
    differences: u64,
    fixed: u64,
    bytes: u64,
    /// Partitions that are waiting for a session.
    queued: usize,
    /// The average time per partition in the last batch.
    took: Duration,
    last_error: Option<String>,
    failures: u32,
    not_before: Option<Instant>,
}

counters! {
    /// The counters of anti-entropy.
    pub struct Stats {
        compare_bytes = "entropy_bytes" { kind: "compare" }, "Bytes that repairs sent and received. Kind: compare or records";
        record_bytes = "entropy_bytes" { kind: "records" }, "Bytes that repairs sent and received. Kind: compare or records";
        repaired = "entropy_sessions" { outcome: "repaired" }, "Repair sessions begun by this node. Outcome: repaired, equal (not needed) or failed";
        equal = "entropy_sessions" { outcome: "equal" }, "Repair sessions begun by this node. Outcome: repaired, equal (not needed) or failed";
        failed = "entropy_sessions" { outcome: "failed" }, "Repair sessions begun by this node. Outcome: repaired, equal (not needed) or failed";
        differences = "entropy_differences", "Keys whose replicas differed";
        fixed = "entropy_fixed", "Records brought up to date by repairs";
        late_writes = "entropy_late_writes", "Writes refused below an eviction floor and checked with the other homes";
        fallbacks = "entropy_fallbacks", "Repair sessions that compared complete lists, as all do that do not fail";
        purged = "entropy_tombstones_purged", "Tombstones purged";
        damaged = "entropy_damaged_records", "Records found damaged in memory";
    }
}

impl AntiEntropy {
    /// Creates the anti-entropy of a node. It does nothing until [`Self::start`].
    #[must_use]
    pub fn new(mut parts: Parts) -> Arc<Self> {
        parts.node = parts.node.exchanging_flushes();
        Arc::new(Self {
            pace: Pace::new(parts.config.bytes_per_s),
            parts,
            agreement: Mutex::default(),
            due: Mutex::default(),
            wanted: Mutex::default(),
            wake: Notify::new(),
            peers: Mutex::default(),
            stats: Stats::default(),
        })
    }

    /// Changes the rate limit of repairs.
    pub fn set_pace(&self, bytes_per_s: u64) {
        self.pace.set(bytes_per_s);
    }

    /// Starts the anti-entropy tasks; they end with the other tasks of the environment.
    pub fn start(self: &Arc<Self>) {
        let tasks = &self.parts.node.env.tasks;
        tasks.spawn_named("the watcher of digests", Arc::clone(self).watch());
        tasks.spawn_named("the repair", Arc::clone(self).repair());
        tasks.spawn_named("the check of keys", Arc::clone(self).check_key_by_key());
        tasks.spawn_named(
            "the settler of late writes",
            Arc::clone(self).settle_late_writes(),
        );
    }

    /// Compares partitions with peers now, whatever their digests say: one partition or all, with one peer or
    /// with all other homes. Returns the number of sessions.
    pub fn want(&self, partition: Option<PartitionId>, peer: Option<NodeTag>) -> usize {
        let view = self.parts.node.view.borrow().unlent();
        let own = self.parts.node.self_tag;
        let mut queue = VecDeque::new();
        for one in view.params().partitions.all() {
            let homes = view.homes(one);
            if partition.is_some_and(|wanted| wanted != one) || !homes.contains(&own) {
                continue;
            }
            let others = homes.iter().filter(|&&home| home != own);
            let others = others.filter(|&&home| peer.is_none_or(|wanted| wanted == home));
            queue.extend(others.map(|&home| (home, one)));
        }
        let count = queue.len();
        let mut wanted = lock(&self.wanted);
        *wanted = Wanted {
            queue,
            running: wanted.running,
            ..Wanted::default()
        };
        drop(wanted);
        self.wake.notify_one();
        count
    }

    /// Cancels the comparisons of [`Self::want`] that have not begun. Returns how many.
    pub fn cancel_wanted(&self) -> usize {
        let mut wanted = lock(&self.wanted);
        let cancelled = std::mem::take(&mut wanted.queue).len();
        wanted.cancelled += cancelled;
        cancelled
    }

    /// The counters of anti-entropy on this node.
    #[must_use]
    pub const fn stats(&self) -> &Stats {
        &self.stats
    }

    /// The anti-entropy rows in `/metrics`.
    #[must_use]
    pub(crate) fn metrics(&self) -> Vec<Metric> {
        let (rounds, agreements, agreement_rounds) = self.rounds();
        let mut rows = self.stats.metrics();
        let help = "Comparisons of a partition's digest with a peer's";
        rows.push(Metric::count("entropy_rounds", help, rounds));
        let help = "Partitions that differed from a peer's and agree again";
        rows.push(Metric::count("entropy_agreements", help, agreements));
        let help = "Comparisons that partitions needed to agree again";
        let name = "entropy_rounds_to_agreement";
        rows.push(Metric::count(name, help, agreement_rounds));
        let help = "Partitions whose digest differs from a peer's now";
        let differing = self.differing() as u64;
        rows.push(Metric::gauge(
            "entropy_partitions_differing",
            help,
            differing,
        ));
        rows
    }

    /// The number of digest comparisons with peers; how often a partition that differed was found to agree
    /// again; and how many comparisons passed until then.
    #[must_use]
    pub(crate) fn rounds(&self) -> (u64, u64, u64) {
        let agreement = lock(&self.agreement);
        (
            agreement.rounds,
            agreement.agreements,
            agreement.agreement_rounds,
        )
    }

    /// Partitions that differ from a peer's, counted once per peer.
    #[must_use]
    pub fn differing(&self) -> usize {
        let agreement = lock(&self.agreement);
        let view = self.parts.node.view.borrow();
        let members = view.members().iter();
        members
            .map(|member| agreement.with(member.tag).differing)
            .sum()
    }

    /// Publishes digests, compares them with those of peers, purges tombstones and checks records for damage.
    async fn watch(self: Arc<Self>) {
        let mut epoch = self.parts.epoch.clone();
        let mut scrubbed = 0;
        let mut left = BTreeMap::new();
        let mut changes = self.parts.gossip.changes();
        let mut rest = Rest::default();
        let mut was_comparing = true;
        loop {
            let news = async {
                if let Some(changes) = &mut changes {
                    let _stopping = changes.changed().await;
                }
                sleep(CHECK_INTERVAL).await;
            };
            let is_new = tokio::select! {
                biased;
                changed = epoch.changed() => if changed.is_ok() { true } else { return },
                () = news => false,
            };
            let view = self.parts.node.view.borrow().unlent();
            let mut may_purge = false;
            if is_new {
                let epoch = *epoch.borrow_and_update();
                let mut is_comparing = was_comparing;
                if epoch.0.is_multiple_of(self.epochs()) {
                    is_comparing = self.is_comparing(&view, &mut rest);
                    // After a rest, the last comparison is old.
                    may_purge = std::mem::replace(&mut was_comparing, is_comparing) && is_comparing;
                }
                let is_due = is_comparing
                    || epoch
                        .0
                        .is_multiple_of(REST_EPOCHS.next_multiple_of(self.epochs()));
                if is_due && epoch.0.is_multiple_of(self.epochs()) {
                    self.publish(epoch, &view);
                }
                let purged = self.parts.store.take_purged();
                self.stats.purged.fetch_add(purged, Ordering::Relaxed);
                self.scrub(&mut scrubbed).await;
                if is_due {
                    self.forget(&view, &mut left).await;
                }
            }
            self.compare_digests(&view);
            if may_purge {
                self.purge(&view).await;
            }
        }
    }

    /// Publishes whether this node needs to compare digests. Returns whether any node does.
    fn is_comparing(&self, view: &Arc<View>, rest: &mut Rest) -> bool {
        let Parts {
            store,
            replica,
            node,
            gossip,
            ..
        } = &self.parts;
        let mut one_of_each_group =
            (0..store.groups()).filter_map(|group| Store::partitions_of(group).next());
        let has_work = one_of_each_group.any(|partition| store.has_aged(partition))
            || replica.evicts_alone(node.env.clock.wall())
            || self.differing() > 0;
        let held = view
            .params()
            .partitions
            .all()
            .filter(|partition| view.homes(*partition).contains(&node.self_tag));
        gossip.set_comparing(rest.on_epoch(
            view,
            held,
            |partition| store.digest(partition),
            has_work,
        ))
    }

    /// The number of epochs between two publications of digests.
    fn epochs(&self) -> u64 {
        let interval = self.parts.config.digest_interval.as_millis();
        (interval.div_ceil(Epoch::DURATION.as_millis()) as u64).max(1)
    }

    fn publish(&self, epoch: Epoch, view: &View) {
        // Then its digests would differ for good. An empty set shows that it is up, and its age of tombstones.
        let is_alone = self
            .parts
            .replica
            .evicts_alone(self.parts.node.env.clock.wall());
        let own = self.parts.node.self_tag;
        let partitions = view.params().partitions.all();
        let held =
            partitions.filter(|&partition| !is_alone && view.homes(partition).contains(&own));
        let age = self.parts.config.tombstone_age.as_millis();
        let digest_set = Arc::new(DigestSet {
            epoch,
            tombstone_age_ms: age as u64,
            digests: held.map(|p| (p, self.parts.store.digest(p))).collect(),
        });
        lock(&self.agreement).on_own(&digest_set);
        self.parts.gossip.publish(digest_set);
    }

    fn compare_digests(&self, view: &View) {
        let mut agreement = lock(&self.agreement);
        for (peer, digest_set) in self.parts.gossip.received() {
            agreement.on_peer(peer, &digest_set);
        }
        if agreement.compare(self.parts.node.self_tag, view) {
            let due = agreement.due(self.parts.node.self_tag, view);
            let has_due = !due.is_empty();
            *lock(&self.due) = due;
            if has_due {
                self.wake.notify_one();
            }
        }
    }

    /// Purges tombstones that are old enough, in partitions whose homes are all up and agree.
    async fn purge(&self, view: &View) {
        if view.phase() != Phase::Stable {
            // Some home may still copy older records.
            return;
        }
        let Parts {
            store,
            owed,
            node: NodeContext { self_tag, .. },
            ..
        } = &self.parts;
        let owed = Arc::clone(&owed.borrow());
        let mut groups: BTreeMap<u16, Vec<PartitionId>> = BTreeMap::new();
        {
            let agreement = lock(&self.agreement);
            for partition in view.params().partitions.all() {
                if store.has_aged(partition)
                    && agreement.is_unanimous(*self_tag, partition, view)
                    && !owed.bars_purges(view.homes(partition))
                    && self.parts.replica.lending.of(partition).is_none()
                {
                    groups
                        .entry(Store::group(partition))
                        .or_default()
                        .push(partition);
                }
            }
        }
        let mut purged = 0;
        for partitions in groups.into_values() {
            let store = Arc::clone(store);
            let purge = move || store.purge(&partitions);
            // An error: the node is stopping.
            purged += self.parts.node.env.tasks.offload(purge).await.unwrap_or(0);
        }
        if purged > 0 {
            self.stats.purged.fetch_add(purged, Ordering::Relaxed);
            debug!(purged, "purged tombstones on which all home nodes agree");
        }
    }

    /// Deletes the data of partitions that this node has not been a home of for a while. The present homes have
    /// copied it by then. If this node became a home again, its old data could bring back keys whose tombstones
    /// are purged.
    async fn forget(self: &Arc<Self>, view: &View, left: &mut BTreeMap<PartitionId, Left>) {
        let now = self.parts.node.env.clock.monotonic();
        // Long enough for the view to settle, and much shorter than the age of tombstones.
        let after = (self.parts.config.tombstone_age / 4).min(LEFT_MAX);
        let is_decided = view.epoch().is_some();
        let is_up = |home: &NodeTag| view.member(*home).is_some_and(|member| member.reachable);
        // A forced removal names new homes before they have copied anything, so this may be the only replica for a while.
        let was_forced = view.epoch().is_some_and(|epoch| epoch >= FORCED_AHEAD);
        let complete = was_forced.then(|| self.parts.gossip.complete_in(view.version()));
        let mut due = Vec::new();
        for partition in view.params().partitions.all() {
            let homes = view.writers(partition);
            if homes.contains(&self.parts.node.self_tag)
                || self.parts.replica.lending.keeps(partition)
            {
                left.remove(&partition);
                continue;
            }
            let left = left.entry(partition).or_insert(Left {
                since: now,
                is_deleted: false,
            });
            let is_due = match &complete {
                Some(complete) => {
                    homes
                        .iter()
                        .all(|home| is_up(home) && complete.contains(home))
                        || now >= left.since + self.parts.config.tombstone_age / 2
                }
                // In a decided ring, the present homes had copied it before they became homes.
                None => is_decided || (now >= left.since + after && homes.iter().all(is_up)),
            };
            // Digests leave out old tombstones, so they only show what has come since.
            let may_hold = || self.parts.store.digest(partition) != Digest::default();
            if is_due && (!left.is_deleted || may_hold()) && !self.is_blank(partition, view) {
                left.is_deleted = true;
                due.push(partition);
            }
        }
        let Parts {
            node: NodeContext { env, .. },
            store,
            ..
        } = &self.parts;
        let mut held = store.bytes();
        for of_group in due.chunk_by(|a, b| Store::group(*a) == Store::group(*b)) {
            let begun = env.clock.monotonic();
            let this = Arc::clone(self);
            let of_group = of_group.to_vec();
            // Often, because requests wait for allocations while much memory is returned at once.
            let is_to_trim = held.saturating_sub(store.bytes()) >= TRIM_BYTES;
            if is_to_trim {
                held = store.bytes();
            }
            let forget = move || {
                this.forget_group(&of_group);
                if is_to_trim {
                    trim_memory();
                }
            };
            if env.tasks.offload(forget).await.is_err() {
                return;
            }
            // There is no hurry, and requests need the processors.
            let took = env.clock.monotonic().saturating_duration_since(begun);
            sleep((took * FORGET_PAUSE).min(FORGET_PAUSE_MAX)).await;
        }
    }

    /// Whether there is certainly nothing to delete, as on a new node or a proxy.
    fn is_blank(&self, partition: PartitionId, view: &View) -> bool {
        let Parts { store, replica, .. } = &self.parts;
        store.keys() + store.tombstones() == 0 && !replica.is_source(partition, view.version())
    }

    /// Deletes the data of partitions of one group.
    fn forget_group(&self, partitions: &[PartitionId]) {
        let Parts {
            store,
            replica,
            node: NodeContext { self_tag, .. },
            ..
        } = &self.parts;
        let view = self.parts.node.view.borrow().unlent();
        // Meanwhile this node may have become a home of some of them.
        let is_left = |partition: &&PartitionId| {
            !view.writers(**partition).contains(self_tag) && !replica.lending.keeps(**partition)
        };
        let partitions: Vec<PartitionId> = partitions.iter().filter(is_left).copied().collect();
        // This comes first: a node that copies from here must not take an emptied partition for complete.
        for &partition in &partitions {
            replica.set_no_source(partition);
        }
        let cleared = store.clear(&partitions);
        let view = self.parts.node.view.borrow().unlent();
        for partition in partitions {
            if view.writers(partition).contains(self_tag) || replica.lending.keeps(partition) {
                // It has just become a home again, and may have accepted writes.
                replica.set_lost(partition);
            }
        }
        debug!(
            cleared,
            "deleted partitions that belong to other home nodes"
        );
    }

    /// Checks the next few groups for damaged records.
    async fn scrub(&self, next: &mut u16) {
        let Parts {
            store,
            replica,
            node: NodeContext { env, .. },
            ..
        } = &self.parts;
        if store.keys() == 0 && store.tombstones() == 0 {
            return;
        }
        let groups = store.groups();
        for _ in 0..groups.div_ceil(SCRUB_EPOCHS) {
            let store = Arc::clone(store);
            let number = *next;
            // It reads all values of the group.
            let scrubbing = env.tasks.offload(move || store.scrub_in_parts(number));
            let Ok(found) = scrubbing.await else {
                return;
            };
            *next = (*next + 1) % groups;
            self.stats
                .damaged
                .fetch_add(found.damaged, Ordering::Relaxed);
            for partition in found.partitions {
                warn!(
                    partition = partition.0,
                    records = found.damaged,
                    "damaged records in memory: they are copied again from the other home nodes"
                );
                replica.set_lost(partition);
            }
        }
    }

    /// Reconciles the partitions that are due, one peer at a time.
    async fn repair(self: Arc<Self>) {
        let mut was_idle = true;
        loop {
            let Some((peer, partitions, is_wanted)) = self.next() else {
                was_idle = true;
                if lock(&self.due).values().all(BTreeSet::is_empty) {
                    self.wake.notified().await;
                } else {
                    // A peer is unreachable, or its backoff has not ended.
                    drop(timeout(CHECK_INTERVAL, self.wake.notified()).await);
                }
                continue;
            };
            if was_idle && !is_wanted {
                // So that not all nodes begin at once.
                sleep(JITTER_MAX.mul_f64(self.parts.node.env.rng.fraction())).await;
            }
            was_idle = false;
            let begun = self.parts.node.env.clock.monotonic();
            let result = self.reconcile(peer, &partitions).await;
            let now = self.parts.node.env.clock.monotonic();
            let epoch = Epoch::of(self.parts.node.env.clock.wall());
            let mut agreement = lock(&self.agreement);
            for partition in &partitions {
                agreement.on_session_end(peer, *partition, epoch);
            }
            drop(agreement);
            let took = now.saturating_duration_since(begun);
            if is_wanted {
                lock(&self.wanted).on_end(peer, &result);
            }
            self.note(peer, partitions.len(), took, now, result);
        }
    }

    fn note(
        &self,
        peer: NodeTag,
        partitions: usize,
        took: Duration,
        now: Instant,
        result: Result<(), SessionError>,
    ) {
        let mut peers = lock(&self.peers);
        let progress = peers.entry(peer).or_default();
        progress.took = took / partitions.max(1) as u32;
        match result {
            Ok(()) => {
                progress.failures = 0;
                progress.not_before = None;
                progress.last_error = None;
            }
            Err(why) => {
                debug!(%why, "a repair session failed");
                progress.failures = progress.failures.saturating_add(1);
                progress.not_before = Some(now + BACKOFF.after(progress.failures));
                progress.last_error = Some(why.to_string());
                let failed = partitions as u64;
                self.stats.failed.fetch_add(failed, Ordering::Relaxed);
            }
        }
    }

    /// The next batch: the peer, the partitions, and whether an administrator requested it. It counts as begun.
    fn next(&self) -> Option<(NodeTag, Vec<PartitionId>, bool)> {
        let view = self.parts.node.view.borrow().unlent();
        let now = self.parts.node.env.clock.monotonic();
        let mut agreement = lock(&self.agreement);
        let mut due = lock(&self.due);
        let mut wanted = lock(&self.wanted);
        let mut peers = lock(&self.peers);
        for progress in peers.values_mut() {
            progress.queued = 0;
        }
        for (peer, partitions) in &*due {
            peers.entry(*peer).or_default().queued += partitions.len();
        }
        for (peer, _) in &wanted.queue {
            peers.entry(*peer).or_default().queued += 1;
        }
        if let Some(&(peer, _)) = wanted.queue.front() {
            let of_peer = wanted.queue.iter().take_while(|wanted| wanted.0 == peer);
            let batch = batch(of_peer.map(|(_, partition)| *partition));
            wanted.queue.drain(..batch.len());
            wanted.running = batch.len();
            return Some((peer, batch, true));
        }
        let is_free = |peer: &NodeTag| {
            let not_before = peers.get(peer).and_then(|progress| progress.not_before);
            let is_reachable = view.member(*peer).is_some_and(|member| member.reachable);
            is_reachable && not_before.is_none_or(|at| at <= now)
        };
        let mut waiting = due.iter_mut();
        let (&peer, partitions) =
            waiting.find(|(peer, partitions)| is_free(peer) && !partitions.is_empty())?;
        let batch = batch(partitions.iter().copied());
        for partition in &batch {
            partitions.remove(partition);
            agreement.on_session_begin(peer, *partition);
        }
        Some((peer, batch, false))
    }
}

impl Wanted {
    /// The comparisons in progress have ended.
    fn on_end(&mut self, peer: NodeTag, result: &Result<(), SessionError>) {
        let ended = std::mem::take(&mut self.running);
        if let Err(why) = result {
            self.failed += ended;
            self.first_error
                .get_or_insert_with(|| (peer, why.to_string()));
        }
    }
}

/// The first few of these partitions, in their order, that are close together in the store.
fn batch(partitions: impl IntoIterator<Item = PartitionId>) -> Vec<PartitionId> {
    let mut batch = Vec::new();
    let mut groups = BTreeSet::new();
    for partition in partitions {
        groups.insert(Store::group(partition));
        if batch.len() == BATCH || groups.len() > BATCH_GROUPS {
            break;
        }
        batch.push(partition);
    }
    batch
}

/// Sessions at a time: their requests share frames.
const BATCH: usize = 16;
/// Groups per batch: both sides lock a group while they read it.
const BATCH_GROUPS: usize = 2;
/// One pass over all groups takes about five minutes.
const SCRUB_EPOCHS: u16 = 75;
/// Much longer than a node that joins takes to copy its partitions.
const LEFT_MAX: Duration = Duration::from_secs(600);
/// A pause is this many times as long as the work before it, up to the maximum.
const FORGET_PAUSE: u32 = 4;
const FORGET_PAUSE_MAX: Duration = Duration::from_millis(20);
/// To return this much memory takes a few milliseconds.
const TRIM_BYTES: u64 = 8 * 1024 * 1024;
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
const JITTER_MAX: Duration = Duration::from_millis(500);
const BACKOFF: Backoff = Backoff::millis(250, 30_000);
