//! Sync: how a replica without its data copies it from the other home nodes.
//!
//! A node that starts, or that becomes a home node of a partition, holds no data of the partition. It takes new
//! writes at once. But if it has no record of a key, or an old one, that proves nothing: it may have acknowledged a
//! newer one before. Until it has copied the data of the other homes it is *syncing*, not *complete*, and every
//! response says so. Such answers count towards no majority.
//!
//! How many homes must be copied from: a write was acknowledged by a majority of n, so by at least majority - 1 of
//! the other homes. So n - majority + 1 complete homes include at least one that acknowledged it, and all other
//! homes together hold everything that exists. (The recovery protocol of Liskov and Cowling, *Viewstamped
//! Replication Revisited*, 2012, applied to registers.) No acknowledged write is lost as long as at most n -
//! majority homes of a key are without their data at the same time. If more are, the last copy may have missed a
//! write. They then wait until the ring has emptied the partition.
//!
//! When nodes join, the homes of partitions change. A former home that was complete still has its data, so it
//! is as good a source as a present home. This ends when the homes change again: the homes in between may have
//! acknowledged writes that it never received, and after a while it deletes its replica.
//!
//! If a source has evicted records, what it lacks may be something that this node acknowledged before its restart
//! and that was evicted since. So this node takes over the eviction floor of each source, and drops the older records that
//! the source does not hold ([`Store::merge_floor`](quorate_store::Store::merge_floor)).
//!
//! When a change of the ring makes this node a new home, it replaces one of the present homes. If it copies from that one
//! after both have learned of the change, it holds what that one has acknowledged. So as many homes know each write as
//! before, and only the least possible data moves. If that home is down, or if there is none because the ring has fewer
//! than n nodes, the rule above applies, and copies of all present homes are enough too. If w is less than a majority, it
//! takes n - w + 1 of them.
//!
//! Only the first source sends all its records. The others are compared with them: see [`buckets`].
//!
//! Nothing is missed on the way: see [`record_pages`] for how a copy is verified.
//!
//! A ring may have fewer homes than that. Then all of them are copied from, once the ring is decided and has more than one
//! member, or w is 1. Until then a node does not become complete. This matters after the loss of a disk: such a node starts like the
//! first node of a new cluster, and it must not conclude from finding no other nodes that there are none.

pub mod buckets;
mod known;
pub mod loans;
mod proven;
pub mod received_pages;
pub mod record_pages;
pub mod restore;
mod sealed;
mod trailing;
pub mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tracing::{info, warn};

use self::buckets::REQUEST_BYTES_MAX;
use self::received_pages::{Copied, PageOutcome, Storing};
use self::record_pages::RecordPage;
use self::transfers::{CopyRounds, LONG_BYTES, PagePatience, Transfers};
use crate::image::Restart;
use crate::image::holders;
use crate::stubs::Stub;
use quorate_core::model::{Backoff, HlcTime, NodeTag, PartitionId, majority_u8};
use quorate_core::ring::{LossState, Member, MemberState, Phase, Role, View};
use quorate_core::wire::{FrameError, Operation, call};
use quorate_net::{CallError, Lane, Response, time_budget};
use quorate_node::context::NodeContext;
use quorate_node::replica::Replica;
use quorate_protocol::EMPTYING_SINCE;
use quorate_store::{ScanSlice, Store};

/// The task that keeps the partitions of one node complete.
pub struct SyncTask {
    /// The node.
    pub node: NodeContext,
    /// The number of replicas of each key.
    pub n: u8,
    /// How many replicas must acknowledge a write.
    pub w: u8,

    /// The replica to complete.
    pub replica: Arc<Replica>,
    /// The transfers of this node, which set how fast it copies.
    pub transfers: Arc<Transfers>,
    /// The image that this node has brought along from its last run.
    pub restart: Option<Arc<Restart>>,
    /// Returns how many frames of peers this node has answered. If that grows fast, copying gives way to them.
    pub frames_served: Box<dyn Fn() -> u64 + Send + Sync>,
    /// When copying begins. Before that, writes that this node acknowledged before its restart may still be
    /// on their way to the other homes; see [`head_start`].
    pub begins_at: Instant,
}

impl fmt::Debug for SyncTask {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SyncTask")
            .field("self_tag", &self.node.self_tag)
            .finish_non_exhaustive()
    }
}

/// The partitions that are not complete yet, and their possible sources.
#[derive(Debug, Default)]
struct Progress {
    /// The version of the ring in which these are the homes. Nodes that see another ring send no pages. A node
    /// that has lost its disk learns of the members one by one, so at first it may see wrong homes.
    ring: u64,
    /// The other reachable nodes that hold data. Any of them may be a former home of a partition.
    with_copies: BTreeSet<NodeTag>,
    homes: BTreeMap<PartitionId, Copying>,
    leaving: Leaving,
    /// The view that was followed last.
    followed: Option<View>,
    patience: PagePatience,
    /// Chooses the first source of each group. It changes whenever copying gets stuck.
    turn: usize,
    /// Partitions were left to [`restore`] when the view was followed.
    has_sealed: bool,
    /// See [`View::collects`]: the partitions that are done in this ring. `None`: this node need not.
    collected: Option<BTreeSet<PartitionId>>,
    /// The homes whose copy is enough by itself in this ring.
    proven: BTreeSet<NodeTag>,
}

/// Since when nodes that are being removed have been unreachable.
#[derive(Debug, Default)]
struct Leaving(BTreeMap<NodeTag, Instant>);

impl Leaving {
    /// The nodes from which nothing is expected any more.
    fn lost(&mut self, view: &View, own: NodeTag, now: Instant) -> BTreeSet<NodeTag> {
        let is_leaving =
            |member: &&Member| member.state == MemberState::Leaving && !member.reachable;
        let leaving = view.members().iter().filter(is_leaving);
        self.0 = leaving
            .map(|member| (member.tag, self.0.get(&member.tag).copied().unwrap_or(now)))
            .collect();
        let lost = self
            .0
            .iter()
            .filter(|(_, since)| now >= **since + LOST_AFTER);
        // A node that sees nobody is cut off itself.
        let sees_others = other_holders(view, own).next().is_some();
        lost.filter(|_| sees_others).map(|(tag, _)| *tag).collect()
    }
}

/// The other members that hold data and are up.
fn other_holders(view: &View, own: NodeTag) -> impl Iterator<Item = NodeTag> {
    holders(view).filter(move |member| *member != own && view.is_reachable(*member))
}

impl Progress {
    /// All nodes that may have to be copied from.
    fn sources(&self) -> BTreeSet<NodeTag> {
        let others = self.homes.values().flat_map(|copying| &copying.others);
        others.chain(&self.with_copies).copied().collect()
    }

    /// The only source to ask until one has been copied; `None`: all are asked.
    fn first_source(&self, partition: PartitionId, copying: &Copying) -> Option<NodeTag> {
        if !copying.copied.is_empty() {
            return None;
        }
        let reachable = || {
            copying
                .missing(&self.with_copies)
                .filter(|home| self.with_copies.contains(home))
        };
        reachable().nth(
            (self.turn + usize::from(Store::group(partition))).checked_rem(reachable().count())?,
        )
    }

    /// The partitions to request from each source in the next round.
    fn wanted(
        &self,
        sources: &BTreeSet<NodeTag>,
        rounds: &CopyRounds,
    ) -> BTreeMap<NodeTag, Vec<PartitionId>> {
        let mut wanted: BTreeMap<NodeTag, Vec<PartitionId>> = BTreeMap::new();
        let mut room: usize = sources
            .iter()
            .map(|&source| rounds.partitions_max(source))
            .sum();
        let mut last_group = None;
        for (&partition, copying) in &self.homes {
            let group = Some(Store::group(partition));
            // There are hundreds of rounds, and thousands of partitions.
            if room == 0 && group != last_group {
                break;
            }
            last_group = group;
            let first = self.first_source(partition, copying);
            for home in copying
                .missing(&self.with_copies)
                .filter(|home| first.is_none_or(|first| first == *home))
            {
                let partitions = wanted.entry(home).or_default();
                let has_room = partitions.len() < rounds.partitions_max(home);
                // Whole groups: the source reads all keys of one to find those of any of its partitions.
                if has_room || partitions.last().map(|last| Store::group(*last)) == group {
                    partitions.push(partition);
                    room = room.saturating_sub(usize::from(has_room));
                }
            }
        }
        wanted
    }
}

/// The progress of one partition.
#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
struct Copying {
    /// The other homes, except for those that are lost.
    others: BTreeSet<NodeTag>,
    /// How many other homes are being removed and cannot be reached. There is nothing to copy from them any more.
    lost: usize,
    /// While the ring changes: the home that this node replaces. To copy from it is enough.
    replaced: Option<NodeTag>,
    /// The ring changes, and this node is not yet a home that reads ask. Then the others are known to be all of them.
    is_next: bool,
    /// Several nodes have agreed on the ring, so there are no other homes than these.
    is_agreed: bool,
    /// In a ring that continues: nothing less than so many complete sources will do. Without them it is given up.
    sources_min: Option<usize>,
    /// Too few complete sources will not do: the ring is going to empty the partition then.
    awaits_emptying: bool,
    /// See [`Replica::saw_reopening`].
    counts_former: bool,
    /// See [`Replica::begun`].
    begun: u64,
    /// The nodes whose whole copy was read, and was complete.
    complete: BTreeSet<NodeTag>,
    /// The nodes whose whole copy was read.
    copied: BTreeSet<NodeTag>,
    /// How far the copy from each node has got.
    at: BTreeMap<NodeTag, Copied>,
}

impl Copying {
    /// If several nodes join at once, all homes of a partition may be new, and only former homes hold its data.
    /// So this requires either enough complete sources, which may be former homes, or a copy of all homes
    /// and all other nodes.
    fn is_done(&self, n: u8, w: u8, with_copies: &BTreeSet<NodeTag>) -> bool {
        let has_all = self.has_all_homes()
            && with_copies.is_subset(&self.copied)
            && !(self.awaits_emptying && self.may_lack_writes(n));
        // The home that is replaced will delete its replica. So a new one needs a source among any w of the present ones.
        let of_change = usize::from(n.saturating_sub(w) + 1) * usize::from(self.is_next);
        let needed = sources_needed(n).max(of_change);
        let is_known = self.is_agreed || self.others.len() + self.lost >= needed;
        let has_replaced = self
            .replaced
            .is_some_and(|home| self.complete.contains(&home));
        if let Some(least) = self.sources_min {
            let sources = self
                .complete
                .iter()
                .filter(|node| self.counts_former || self.others.contains(node));
            return has_replaced || sources.count() >= least;
        }
        let has_every_home = self.is_next && self.others.is_subset(&self.complete);
        has_replaced || has_every_home || (is_known && (has_all || self.complete.len() >= needed))
    }

    /// Whether copying the partition is done only because there is nothing else to copy, so that writes may be missing.
    fn may_lack_writes(&self, n: u8) -> bool {
        !self.is_next
            && self.sources_min.is_none()
            && self.complete.len() < sources_needed(n).min(self.others.len()).max(1)
    }

    fn has_all_homes(&self) -> bool {
        self.others.is_subset(&self.copied)
    }

    /// The nodes to copy from now: first the other homes, then all other nodes.
    fn missing<'a>(
        &'a self,
        with_copies: &'a BTreeSet<NodeTag>,
    ) -> impl Iterator<Item = NodeTag> + 'a {
        let replaced = self.replaced.filter(|home| !self.copied.contains(home));
        let from = if self.has_all_homes() {
            with_copies
        } else {
            &self.others
        };
        let from = from.difference(&self.copied).copied();
        from.filter(move |home| replaced.is_none_or(|replaced| replaced == *home))
    }
}

/// How long a node waits after its start before it copies. For this time, writes that it acknowledged before
/// the restart may still be on their way to the other homes; large writes take longer.
///
/// On its first start a node has acknowledged nothing. But its disk may have been replaced, so it still waits
/// for the time of a small write. A large write matters only if the node is back with a new disk within
/// the seconds that such a write takes.
#[must_use]
pub fn head_start(
    request_timeout: Duration,
    value_bytes_max: usize,
    is_first_start: bool,
) -> Duration {
    match is_first_start {
        true => request_timeout,
        false => time_budget(request_timeout, value_bytes_max),
    }
}

/// How many complete sources are needed. With a single copy of each key, none.
fn sources_needed(n: u8) -> usize {
    let majority = majority_u8(n);
    usize::from((n - majority + 1).min(n - 1))
}

impl SyncTask {
    /// Copies missing data, now and whenever the homes change, for as long as the environment's tasks run.
    pub fn run(mut self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.node = self.node.exchanging_flushes();
            let mut progress = Progress::default();
            let mut backoff = BACKOFF;
            let mut view = self.node.view.clone();
            // Follow the ring while waiting: this node must know at once which partitions it is no longer a home of.
            let begins_at = match sources_needed(self.n) {
                // Nobody to copy from.
                0 => self.node.env.clock.monotonic(),
                _ => self.begins_at,
            };
            let mut ring = self.node.view.borrow().version();
            while timeout_at(begins_at, view.changed())
                .await
                .is_ok_and(|changed| changed.is_ok())
            {
                let view = view.borrow_and_update().unlent();
                // Each peer that connects changes the view too, while the clients of a take-over wait.
                if std::mem::replace(&mut ring, view.version()) != ring {
                    self.follow(&view, &mut progress);
                }
            }
            loop {
                let view = self.node.view.borrow_and_update().unlent();
                self.follow(&view, &mut progress);
                let before = progress.homes.len();
                if before > 0 && !self.waits_for_room() {
                    self.find_proven(&view, &mut progress).await;
                    self.copy(&mut progress).await;
                }
                if before > 0 && progress.homes.is_empty() {
                    info!("sync complete: this node's partitions are up to date");
                }
                if progress.homes.is_empty() {
                    backoff = BACKOFF;
                    tokio::select! {
                        biased;
                        changed = self.node.view.changed() => if changed.is_err() { return },
                        () = self.replica.lost() => {}
                    }
                } else if progress.homes.len() == before {
                    // A source is unreachable. Try again soon, with a growing pause.
                    if timeout(backoff.after(0), self.node.view.changed())
                        .await
                        .is_err()
                    {
                        backoff.take();
                    }
                }
            }
        })
    }

    /// Whether there is no memory for more records. Until there is, the node stays incomplete and serves what it
    /// holds.
    fn waits_for_room(&self) -> bool {
        let waits = !self.replica.has_room_for_copies();
        if self.replica.set_waiting_for_room(waits) {
            match waits {
                true => warn!("sync paused: memory use is close to the limit (max_memory)"),
                false => info!("sync continues: there is enough memory again"),
            }
        }
        waits
    }

    /// Updates the progress to the homes in this view.
    fn follow(&self, view: &View, progress: &mut Progress) {
        let is_same = std::mem::replace(&mut progress.ring, view.version()) == view.version();
        let collected = progress
            .collected
            .take()
            .filter(|_| is_same)
            .unwrap_or_default();
        let collects =
            view.collects(self.node.self_tag) && !self.replica.has_collected(view.version());
        progress.collected = collects.then_some(collected);
        progress.proven.retain(|_| is_same);
        progress.with_copies = other_holders(view, self.node.self_tag).collect();
        let is_agreed = self.is_agreed(view);
        let empties = is_agreed && self.ring_empties();
        let now = self.node.env.clock.monotonic();
        let lost_nodes = progress.leaving.lost(view, self.node.self_tag, now);
        progress.has_sealed = self.replica.seals.count() > 0;
        let followed = progress.followed.replace(view.clone());
        for partition in view.params().partitions.all() {
            let homes = view.writers(partition);
            if !homes.contains(&self.node.self_tag) {
                self.give_up(partition, view, followed.as_ref());
                progress.homes.remove(&partition);
                continue;
            }
            let is_collected = progress
                .collected
                .as_ref()
                .is_none_or(|done| done.contains(&partition));
            if self.replica.seals.has(partition)
                || (self.replica.is_complete(partition) && is_collected)
            {
                progress.homes.remove(&partition);
                continue;
            }
            // While the homes change, those that reads ask hold everything.
            let others = view.homes(partition).iter().copied();
            let others = others.filter(|&home| home != self.node.self_tag);
            let is_lost = |home: &NodeTag| lost_nodes.contains(home);
            let (lost, others): (BTreeSet<_>, BTreeSet<_>) = others.partition(is_lost);
            let copying = progress.homes.entry(partition).or_default();
            let begun = self.replica.begun(partition);
            if copying.others != others
                || (progress.collected.is_some() && !is_same)
                || copying.begun != begun
            {
                *copying = Copying {
                    others,
                    begun,
                    ..Copying::default()
                };
            }
            copying.lost = lost.len();
            copying.is_agreed = is_agreed;
            let replaced = view.replaced_by(partition, self.node.self_tag);
            copying.replaced = replaced
                .filter(|home| progress.with_copies.contains(home) && progress.collected.is_none());
            copying.sources_min = self.sources_min(view, partition);
            copying.counts_former = self.replica.saw_reopening();
            copying.awaits_emptying = empties
                && !copying.others.is_empty()
                && !self.replica.is_fresh(partition, view.version());
            if (view.continues() || copying.awaits_emptying)
                && copying.missing(&progress.with_copies).next().is_none()
            {
                // The others may be complete by now.
                copying.copied.clone_from(&copying.complete);
            }
            copying.is_next =
                view.is_other(partition, self.node.self_tag) && view.phase() == Phase::Copying;
        }
        self.conclude(progress, progress.homes.keys().copied().collect());
    }

    /// See [`Copying::is_agreed`]. With w = 1, the first member is meant to serve alone.
    fn is_agreed(&self, view: &View) -> bool {
        let with_data = view
            .members()
            .iter()
            .filter(|member| member.role == Role::Member);
        view.epoch()
            .is_some_and(|epoch| epoch > 1 || self.w == 1 || with_data.count() > 1)
    }

    /// Whether the ring empties the partitions that have too few copies left.
    fn ring_empties(&self) -> bool {
        !self.replica.takes_last_copies.load(Ordering::Relaxed)
            && self.n > 1
            && self.node.versions.all_know(EMPTYING_SINCE)
    }

    /// This node is no home of a partition.
    fn give_up(&self, partition: PartitionId, view: &View, followed: Option<&View>) {
        let stays =
            followed.is_some_and(|followed| followed.writers(partition) == view.writers(partition));
        // After an ordinary change the new homes are complete, and this replica only gets outdated.
        let is_replaced =
            view.loss_state() == LossState::Continues && self.replica.is_complete(partition);
        self.replica.set_former(partition, view.version(), stays);
        if is_replaced {
            self.replica.set_no_source(partition);
        }
    }

    /// See [`Copying::sources_min`].
    fn sources_min(&self, view: &View, partition: PartitionId) -> Option<usize> {
        if !view.continues() || self.n == 1 {
            return None;
        }
        if self.replica.is_fresh(partition, view.version()) {
            return Some(0);
        }
        let is_source = self.replica.is_complete(partition)
            && view.homes(partition).contains(&self.node.self_tag);
        Some(view.sources_min() - usize::from(is_source))
    }

    /// Marks those of these partitions as complete that have been copied.
    fn conclude(&self, progress: &mut Progress, partitions: BTreeSet<PartitionId>) {
        for partition in partitions {
            let Some(copying) = progress.homes.get(&partition).filter(|copying| {
                copying.is_done(self.n, self.w, &progress.with_copies)
                    || !copying.complete.is_disjoint(&progress.proven)
            }) else {
                continue;
            };
            // During one round a change may have been aborted, and the next one may have cleared the partition.
            if self
                .replica
                .set_copied(partition, copying.begun, self.node.env.clock.wall())
            {
                let has_run = self
                    .restart
                    .as_ref()
                    .is_some_and(|restart| restart.has_run_before());
                if has_run
                    && copying.may_lack_writes(self.n)
                    && copying.complete.is_disjoint(&progress.proven)
                    && progress.collected.is_none()
                {
                    if self.replica.last_loss().is_none() {
                        warn!(
                            "partitions come back without enough of their copies, so keys may be lost: see `quorate doctor`"
                        );
                    }
                    self.replica
                        .note_loss([partition], self.node.env.clock.wall());
                }
                progress.homes.remove(&partition);
                if let Some(collected) = &mut progress.collected {
                    collected.insert(partition);
                }
            }
        }
        let is_done = progress.homes.is_empty() && !progress.has_sealed;
        if progress.collected.is_some() && is_done {
            self.replica.set_collected(progress.ring);
        }
        self.replica.set_copying(!is_done);
    }

    /// Requests pages of several partitions from every source in rounds, until all is copied or there is no more progress.
    async fn copy(&self, progress: &mut Progress) {
        let clock = &self.node.env.clock;
        let mut rounds = CopyRounds::new((self.frames_served)(), clock.monotonic());
        let sources = progress.sources();
        let mut received = 0;
        let mut took = Duration::ZERO;
        loop {
            let begun = clock.monotonic();
            let mut wanted = progress.wanted(&sources, &rounds);
            for (source, partitions) in &mut wanted {
                self.prepare(*source, partitions, progress).await;
            }
            let requested = wanted.values().flatten().copied().collect();
            let mut has_moved = false;
            let mut bytes = 0;
            for sources in Vec::from_iter(wanted).chunks(rounds.sources_max()) {
                let calls = sources.iter().filter_map(|(home, partitions)| {
                    let reply = self.request_pages(*home, partitions, progress).ok()?;
                    Some((*home, partitions, reply))
                });
                for (home, partitions, reply) in Vec::from_iter(calls) {
                    // Resolves at the call's deadline at the latest.
                    let reply = reply.await;
                    progress
                        .patience
                        .note(home, reply.as_ref().map(Pages::bytes));
                    if let Ok(pages) = reply {
                        self.replica
                            .clock
                            .note_peer(home, pages.clock, clock.monotonic());
                        rounds.on_response(home, pages.pages.len(), pages.bytes());
                        bytes += pages.bytes();
                        has_moved |= self.take(progress, home, partitions, pages).await;
                    }
                }
            }
            self.conclude(progress, requested);
            if let Some(restart) = &self.restart {
                restart.log.keep_up().await;
            }
            let now = clock.monotonic();
            rounds.on_round_end((self.frames_served)(), now);
            received += bytes;
            took += now.saturating_duration_since(begun);
            self.transfers.on_progress(received, took);
            sleep_until(self.transfers.on_received(bytes, now)).await;
            if !has_moved || self.waits_for_room() {
                progress.turn += 1;
                return;
            }
        }
    }

    /// Copies the long collections that this node lacks. `None`: one has failed.
    async fn fetch_all(&self, stubs: Vec<Stub>, home: NodeTag) -> Option<()> {
        for stub in stubs {
            if !stub.arrives(&self.node, &self.replica).await {
                let (_, bytes) = stub.fetch(&self.node, &self.replica, home).await?;
                sleep_until(
                    self.transfers
                        .on_received(bytes, self.node.env.clock.monotonic()),
                )
                .await;
            }
        }
        Some(())
    }

    fn request_pages(
        &self,
        home: NodeTag,
        partitions: &[PartitionId],
        progress: &Progress,
    ) -> Result<impl Future<Output = Result<Pages, CallError>> + use<>, CallError> {
        let mut operations = self.node.frame(self.node.env.clock.wall());
        for partition in partitions {
            let at = progress.homes.get(partition).and_then(|c| c.at.get(&home));
            let after = at.and_then(|copied| copied.after);
            let partition = *partition;
            let known = at.and_then(|copied| copied.known.as_ref());
            operations.push(match known {
                Some(known) => known
                    .buckets
                    .request(ScanSlice { partition, after }, progress.ring),
                None => Operation::Scan(call::Scan {
                    partition,
                    after,
                    ring: progress.ring,
                }),
            });
            if operations.bytes() > REQUEST_BYTES_MAX {
                break;
            }
        }
        let time = progress
            .patience
            .time(home, self.replica.collections.record_bytes);
        let deadline = self.node.env.clock.monotonic() + time;
        self.node
            .call(home, Lane::Bulk, deadline)
            .send(&operations, read_pages)
    }

    /// Stores the pages of these partitions from one source. Returns whether that made progress.
    async fn take(
        &self,
        progress: &mut Progress,
        home: NodeTag,
        partitions: &[PartitionId],
        pages: Pages,
    ) -> bool {
        let is_long = pages.bytes() >= LONG_BYTES;
        let storing = Storing {
            replica: Arc::clone(&self.replica),
            hasher: self.node.hasher,
            partitions: self.node.view.borrow().params().partitions,
            clock: pages.clock,
            is_complete: pages.is_complete,
            wall: self.node.env.clock.wall(),
        };
        let received = partitions
            .iter()
            .zip(pages.pages)
            .filter_map(|(&partition, page)| {
                let copied = progress.homes.get_mut(&partition)?.at.remove(&home);
                Some((partition, page, copied.unwrap_or_default()))
            });
        let received = Vec::from_iter(received);
        let finishing = storing.clone();
        let store = move || {
            Vec::from_iter(received.into_iter().map(|(partition, page, mut copied)| {
                let outcome = storing.take(partition, page, &mut copied);
                (partition, outcome, copied)
            }))
        };
        let stored = match is_long {
            true => self.node.env.tasks.offload_background(store).await,
            // On a busy machine, to wait for a background thread would take far longer than the work.
            false => self.node.env.tasks.offload(store).await,
        };
        let mut has_moved = false;
        // An error: the node is stopping.
        for (partition, outcome, mut copied) in stored.unwrap_or_default() {
            if !copied.stubs.is_empty() {
                if Box::pin(self.fetch_all(std::mem::take(&mut copied.stubs), home))
                    .await
                    .is_none()
                {
                    // The partition is compared again from its beginning.
                    continue;
                }
                if outcome == PageOutcome::Last {
                    finishing.finish(partition, &mut copied);
                }
            }
            has_moved |= outcome != PageOutcome::Rejected;
            let Some(copying) = progress.homes.get_mut(&partition) else {
                continue;
            };
            if outcome == PageOutcome::Last {
                copying.copied.insert(home);
                copying
                    .complete
                    .extend((!copied.is_partial).then_some(home));
            } else {
                copying.at.insert(home, copied);
            }
        }
        has_moved
    }
}

#[derive(Debug)]
struct Pages {
    pages: Vec<RecordPage>,
    is_complete: bool,
    clock: HlcTime,
}

impl Pages {
    fn bytes(&self) -> u64 {
        let with_records = self.pages.iter().filter(|page| page.count > 0);
        with_records.map(|page| page.bytes() as u64).sum()
    }
}

fn read_pages(response: &mut Response<'_>) -> Result<Pages, FrameError> {
    let mut pages = Vec::new();
    for _ in 0..response.count {
        let Some(page) = RecordPage::from_answer(&response.answers.read()?) else {
            // An unexpected answer: this page and those after it are requested again.
            break;
        };
        pages.push(page);
    }
    Ok(Pages {
        pages,
        is_complete: response.is_complete,
        clock: response.clock,
    })
}

/// After this time, nothing is expected any more from a node that is being removed.
const LOST_AFTER: Duration = Duration::from_secs(30);
const BACKOFF: Backoff = Backoff::millis(100, 2_000);

#[cfg(test)]
mod tests {
    use tokio::sync::watch;

    use super::*;
    use quorate_core::model::{CacheRules, DatabaseSet};
    use quorate_core::model::{
        EvictionTurn, Expiry, HashedKey, Hlc, KeyHasher, Kind, Millis, RecordRef, Version,
    };
    use quorate_core::ring::{Member, Partitions, RingParams};
    use quorate_env::{Clock, Env, MemoryDisk, SeededRng, SystemClock, Tasks};
    use quorate_net::MemoryNetwork;
    use quorate_node::replica::{SyncState, Written};
    use quorate_store::Limits;

    fn member(name: &str) -> Member {
        Member::new(name.parse().unwrap())
    }

    fn sync(self_tag: NodeTag, view: &View) -> SyncTask {
        let hasher = KeyHasher::new("test");
        let partitions = view.params().partitions;
        let limits = Limits {
            partitions: partitions.count(),
            tombstone_age: Duration::from_secs(3_600),
        };
        let tasks = Tasks::new();
        let replica = Replica::new(
            Arc::new(Store::new(hasher, limits)),
            Arc::new(Hlc::new(Duration::from_secs(10))),
            1_000,
            Arc::default(),
            SyncState::complete(partitions),
        );
        let network = MemoryNetwork::new(tasks.clone(), Duration::ZERO);
        let env = Env {
            clock: Arc::new(SystemClock),
            rng: SeededRng::from_seed(1),
            tasks,
            disk: Arc::new(MemoryDisk::default()),
        };
        let replica = Arc::new(replica);
        let ring = watch::Sender::new(Arc::new(view.clone())).subscribe();
        SyncTask {
            restart: None,
            node: NodeContext::for_tests(
                self_tag,
                &replica,
                ring,
                env,
                Arc::new(network.transport(self_tag)),
            ),
            n: view.params().n,
            w: view.params().n,
            replica,
            transfers: Arc::new(Transfers::new(u64::MAX)),
            frames_served: Box::new(|| 0),
            begins_at: SystemClock.monotonic(),
        }
    }

    #[test]
    fn copying_begins_when_large_writes_from_before_the_restart_have_arrived() {
        let second = Duration::from_secs(1);
        assert_eq!(head_start(second, 1_000, false), second);
        let large = 16 * 1024 * 1024;
        assert!(head_start(second, large, false) > second * 2);
        assert_eq!(head_start(second, large, false), time_budget(second, large));
        assert_eq!(head_start(second, large, true), second);
    }

    /// After the second join, the homes in between have accepted writes that the first homes lack.
    #[tokio::test]
    async fn a_former_home_is_a_source_only_until_the_homes_change_again() {
        let members = ["a", "b", "c", "d", "e", "f", "g", "h"].map(member);
        let params = RingParams {
            cluster: "test".to_owned(),
            partitions: Partitions::new(64).unwrap(),
            n: 3,
        };
        let first = View::new(params, members[..3].to_vec());
        let second = first.update(members[..5].to_vec());
        let third = second.update(members.to_vec());
        let own = members[0].tag;
        let sync = sync(own, &first);
        let replica = &sync.replica;
        let mut progress = Progress::default();
        sync.follow(&first, &mut progress);
        sync.follow(&second, &mut progress);
        let left = first.params().partitions.all();
        let left: Vec<_> = left.filter(|p| !second.homes(*p).contains(&own)).collect();
        assert!(!left.is_empty());
        let is_source = |p: PartitionId, view: &View| replica.is_source(p, view.version());
        for &partition in &left {
            assert!(is_source(partition, &second) && !is_source(partition, &third));
        }
        // Its data was deleted.
        replica.set_no_source(left[0]);
        sync.follow(&third, &mut progress);
        let mut kinds = BTreeSet::new();
        for &partition in &left {
            let stays = second.homes(partition) == third.homes(partition) && partition != left[0];
            assert_eq!(is_source(partition, &third), stays, "{partition:?}");
            assert!(!is_source(partition, &second));
            kinds.insert(stays);
        }
        assert!(kinds.contains(&false));
    }

    /// Regression test: the empty partition counted as complete, and acknowledged writes lost a replica.
    #[tokio::test]
    async fn a_copy_does_not_count_if_the_partition_was_cleared_since() {
        let members = ["a", "b", "c"].map(member);
        let params = RingParams {
            cluster: "test".to_owned(),
            partitions: Partitions::new(16).unwrap(),
            n: 3,
        };
        let view = View::new(params, members.to_vec());
        let sync = sync(members[0].tag, &view);
        let mut progress = Progress::default();
        let both = [PartitionId(0), PartitionId(1)];
        sync.replica.begin(&both);
        sync.follow(&view, &mut progress);
        for copying in progress.homes.values_mut() {
            copying.complete.clone_from(&copying.others);
        }
        sync.replica.begin(&both[1..]);
        sync.conclude(&mut progress, both.into());
        assert_eq!(both.map(|one| sync.replica.is_complete(one)), [true, false]);
    }

    fn tags(tags: &[u64]) -> BTreeSet<NodeTag> {
        tags.iter().map(|&tag| NodeTag(tag)).collect()
    }

    #[test]
    fn new_homes_are_not_complete_until_former_homes_were_copied_from() {
        // Nodes 1 to 3 were the homes. The new homes are 4, 5 and 6; this node is 4.
        let with_copies = tags(&[1, 2, 3, 5, 6]);
        let mut copying = Copying {
            others: tags(&[5, 6]),
            copied: tags(&[5, 6]),
            ..Copying::default()
        };
        assert!(!copying.is_done(3, 2, &with_copies));
        assert_eq!(
            copying.missing(&with_copies).collect::<BTreeSet<_>>(),
            tags(&[1, 2, 3])
        );
        copying.copied.insert(NodeTag(1));
        copying.complete.insert(NodeTag(1));
        assert!(!copying.is_done(3, 2, &with_copies));
        copying.copied.insert(NodeTag(3));
        copying.complete.insert(NodeTag(3));
        assert!(copying.is_done(3, 2, &with_copies));
        // A ring of one node gets more: that one holds everything.
        let mut copying = Copying {
            others: tags(&[1]),
            copied: tags(&[1]),
            complete: tags(&[1]),
            ..Copying::default()
        };
        assert!(!copying.is_done(3, 2, &with_copies), "there may be others");
        copying.is_next = true;
        assert!(copying.is_done(3, 2, &with_copies));
        copying.complete.clear();
        assert!(!copying.is_done(3, 2, &with_copies));
        // No node holds data: a new cluster.
        let copying = Copying {
            others: tags(&[5, 6]),
            copied: tags(&[1, 2, 3, 5, 6]),
            ..Copying::default()
        };
        assert!(copying.is_done(3, 2, &with_copies));
    }

    #[test]
    fn with_one_acknowledgement_a_new_home_needs_the_one_that_it_replaces() {
        let copying = Copying {
            others: tags(&[1, 2, 3]),
            copied: tags(&[2, 3]),
            complete: tags(&[2, 3]),
            is_next: true,
            ..Copying::default()
        };
        assert!(copying.is_done(3, 2, &tags(&[2, 3])));
        assert!(!copying.is_done(3, 1, &tags(&[2, 3])));
    }

    /// While a node copies its records, the other homes evict, and it follows them.
    #[test]
    fn a_key_that_is_never_evicted_is_copied_whatever_else_was_evicted() {
        let params = RingParams {
            cluster: "test".to_owned(),
            partitions: Partitions::new(1).unwrap(),
            n: 3,
        };
        let view = View::new(params, vec![member("a"), member("b")]);
        let sync = sync(view.members()[0].tag, &view);
        let replica = &sync.replica;
        let turns = vec![("lock".to_owned(), EvictionTurn::Never)];
        let (rules, _) = CacheRules::of_settings(DatabaseSet::ALL, None, turns);
        replica.set_eviction_turns(rules.into(), Millis(0));
        let key = |bytes: &'static [u8]| HashedKey {
            bytes,
            hash: sync.node.hasher.hash(bytes),
            partition: PartitionId(0),
        };
        let record = |ms| {
            let version = Version {
                hlc: HlcTime::from_millis(Millis(ms)),
                node: NodeTag(1),
            };
            RecordRef {
                version,
                expiry: Expiry { version, at: None },
                value: Some(b"1"),
                kind: Kind::String,
                covers: false,
            }
        };
        let wall = Millis(9_000);
        let floor = record(5_000).version;
        replica.merge_floor(PartitionId(0), floor, |_| true, wall);
        let copied = |key, ms| {
            let written = replica.copy(key, record(ms), wall).unwrap();
            matches!(written, Written::Applied(_))
        };
        assert!(copied(key(b"lock"), 4_000));
        assert!(!copied(key(b"lock"), 3_000), "an older one");
        assert!(!copied(key(b"page"), 4_000) && copied(key(b"page"), 6_000));
        // Another source lacks both. It may have evicted only one of them.
        let floor = record(7_000).version;
        replica.merge_floor(PartitionId(0), floor, |_| false, wall);
        assert!(replica.summary(key(b"lock")).is_some());
        assert!(replica.summary(key(b"page")).is_none());
    }

    /// Regression test: the lost records were not copied again from a source that had been read already.
    #[test]
    fn a_copy_during_which_records_were_lost_does_not_count() {
        let params = RingParams {
            cluster: "test".to_owned(),
            partitions: Partitions::new(16).unwrap(),
            n: 2,
        };
        let view = View::new(params, vec![member("a"), member("b")]);
        let replica = sync(member("a").tag, &view).replica;
        let partition = PartitionId(0);
        let begun = replica.begun(partition);
        replica.set_lost(partition);
        assert!(!replica.set_copied(partition, begun, Millis(1)));
        assert!(replica.set_copied(partition, replica.begun(partition), Millis(1)));
    }
}
