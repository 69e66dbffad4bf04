//! Restores the partitions of an [image or a log](crate::image), each as soon as enough other homes are there.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::{sleep, sleep_until, timeout};
use tracing::{info, warn};

use super::buckets::REQUEST_BYTES_MAX;
use super::received_pages::Storing;
use super::record_pages::RecordPage;
use super::sealed::{SealStep, SealedCopy};
use super::transfers::{PagePatience, Transfers};
use super::{Leaving, read_pages};
use crate::image::{CopyStanding, Flaw, Restart};
use quorate_core::model::{Backoff, NodeTag, PartitionId, Stamp, lock};
use quorate_core::ring::View;
use quorate_net::Lane;
use quorate_node::context::NodeContext;
use quorate_node::replica::Replica;
use quorate_protocol::cut::LOG_SINCE;
use quorate_store::Store;

/// The task that restores the image of one node.
#[derive(Debug)]
pub struct Restorer {
    /// The node. It must exchange flushes.
    pub node: NodeContext,
    /// The replica to complete.
    pub replica: Arc<Replica>,
    /// The image.
    pub restart: Arc<Restart>,
    /// Counts and limits what comes from peers.
    pub transfers: Arc<Transfers>,
}

/// One attempt at all sealed partitions.
struct Pass<'a> {
    view: Arc<View>,
    /// The homes that nobody waits for any more.
    lost: BTreeSet<NodeTag>,
    left: Mutex<BTreeSet<PartitionId>>,
    /// The longest partitions come first, while there is room for their copies.
    long: Vec<PartitionId>,
    patience: &'a Mutex<PagePatience>,
}

impl Restorer {
    /// Ends when the image is no longer needed.
    pub fn run(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            self.aside(|this| this.restart.await_image()).await;
            if self.replica.seals.count() > 0 {
                self.restore_all().await;
            }
            while self
                .aside(|this| this.restore_loans() && this.release_unneeded())
                .await
                == Some(false)
            {
                sleep(RELEASE_INTERVAL).await;
            }
            self.replica.set_waiting_for_room(false);
        })
    }

    async fn restore_all(self: &Arc<Self>) {
        let clock = &self.node.env.clock;
        let seals = &self.replica.seals;
        let mut views = self.node.view.clone();
        let mut backoff = BACKOFF;
        let begun = clock.monotonic();
        let patience = Mutex::default();
        let mut leaving = Leaving::default();
        let mut has_warned = false;
        loop {
            let view = views.borrow_and_update().unlent();
            let lost = leaving.lost(&view, self.node.self_tag, clock.monotonic());
            Box::pin(self.consult_members(&view, &lost)).await;
            self.aside(Self::restore_loans).await;
            let has_resumed = self.restart.has_resumed();
            let all = view.params().partitions.all();
            let left = all
                .filter(|partition| has_resumed && self.may_restore(*partition, &view, &lost))
                .collect();
            if !has_warned && clock.monotonic() > begun + WARNING_AFTER {
                has_warned = true;
                let cause = if has_resumed {
                    "other members: start them, or remove those that are gone for good"
                } else {
                    "the clock, which is behind the last run: correct it"
                };
                warn!(
                    partitions = seals.count(),
                    "the saved records wait for {cause}"
                );
            }
            let pass = Pass {
                view,
                lost,
                long: self.long_partitions(&left),
                left: Mutex::new(left),
                patience: &patience,
            };
            // One stores records while the other waits for a peer.
            tokio::join!(
                Box::pin(self.work(&pass, true)),
                Box::pin(self.work(&pass, false))
            );
            self.replica.wake_sync();
            if seals.count() == 0 {
                break;
            }
            drop(timeout(backoff.take(), views.changed()).await);
        }
        let view = views.borrow().unlent();
        if view
            .params()
            .partitions
            .all()
            .all(|partition| !self.lacks(&view, partition))
        {
            self.replica.set_copying(false);
            self.replica.set_waiting_for_room(false);
            info!(
                ms = (clock.monotonic() - begun).as_millis(),
                from_peers = self.transfers.bytes(),
                "sync complete: restored this node's records"
            );
        }
    }

    /// Whether enough homes of a sealed partition are up. It ends a seal that the ring has outdated.
    fn may_restore(&self, partition: PartitionId, view: &View, lost: &BTreeSet<NodeTag>) -> bool {
        let seals = &self.replica.seals;
        if !seals.has(partition) {
            return false;
        }
        let homes = view.homes(partition);
        let up = homes.iter().filter(|home| is_up(view, **home)).count();
        let has_all = homes
            .iter()
            .all(|home| is_up(view, *home) || lost.contains(home));
        match self.restart.standing(partition) {
            CopyStanding::Image if homes != self.restart.view.homes(partition) => {
                self.restart.report(&Flaw::Moved);
            }
            CopyStanding::Trailing if !homes.contains(&self.node.self_tag) => {}
            CopyStanding::Image => return up >= self.need(view),
            CopyStanding::Sealed { .. } => return has_all || up >= self.need(view),
            // For 0.4.0; goes in 0.6.0. Without a report, only its pages show that a home is complete.
            CopyStanding::Trailing if !self.node.versions.all_know(LOG_SINCE) => {
                return up >= homes.len().min(2) && self.restart.is_settled();
            }
            CopyStanding::Trailing => return has_all && self.restart.is_settled(),
        }
        seals.set(partition, false);
        false
    }

    /// How many copies must be intact, this one included, so that one of them has each acknowledged write.
    pub(super) fn need(&self, view: &View) -> usize {
        let quorum = self.node.quorum;
        usize::from(quorum.majority_of_n().max(quorum.n() - quorum.w() + 1))
            .min(view.homes(PartitionId(0)).len())
    }

    /// The partitions of the long groups, the longest group first.
    fn long_partitions(&self, all: &BTreeSet<PartitionId>) -> Vec<PartitionId> {
        let all = Vec::from_iter(all.iter().copied());
        let groups = all.chunk_by(|a, b| Store::group(*a) == Store::group(*b));
        let bytes = |group: &[PartitionId]| {
            group
                .iter()
                .filter_map(|partition| self.restart.bytes(*partition))
                .sum::<u64>()
        };
        let mut sized = Vec::from_iter(groups.map(|group| (bytes(group), group)));
        sized.retain(|(bytes, _)| *bytes >= BATCH_BYTES_MIN);
        sized.sort_by_key(|(bytes, _)| Reverse(*bytes));
        sized
            .into_iter()
            .flat_map(|(_, group)| group)
            .copied()
            .collect()
    }

    /// Only the first worker goes on when memory is scarce.
    async fn work(self: &Arc<Self>, pass: &Pass<'_>, is_first: bool) -> Option<()> {
        while self.node.view.borrow().version() == pass.view.version() {
            (is_first || self.restart.work_bytes() >= BATCH_BYTES_MAX).then_some(())?;
            self.restart.log.keep_up().await;
            let batch = self.next_batch(pass)?;
            let view = Arc::clone(&pass.view);
            let lost = pass.lost.clone();
            let mut copies = self
                .aside(move |this| {
                    Vec::from_iter(
                        batch
                            .into_iter()
                            .filter_map(|partition| this.read(partition, &view, &lost)),
                    )
                })
                .await?;
            while let Some(SealStep::Ask(home)) = copies
                .iter()
                .map(SealedCopy::next)
                .find(|next| matches!(next, SealStep::Ask(_)))
            {
                let pages = self.ask(home, &copies, pass).await.unwrap_or_default();
                copies = self
                    .aside(move |this| {
                        let asked = copies
                            .iter_mut()
                            .filter(|copy| copy.next() == SealStep::Ask(home));
                        if pages.is_empty() {
                            asked.for_each(SealedCopy::on_silence);
                        } else {
                            asked
                                .zip(pages)
                                .for_each(|(copy, page)| copy.on_page(page, this.node.hasher));
                        }
                        copies
                    })
                    .await?;
            }
            self.aside(move |this| {
                for copy in copies {
                    this.conclude(&copy);
                }
            })
            .await?;
        }
        None
    }

    /// Neighbouring partitions, from the group of one that a request waits for.
    fn next_batch(&self, pass: &Pass<'_>) -> Option<Vec<PartitionId>> {
        let mut left = lock(&pass.left);
        let first = left
            .iter()
            .find(|partition| self.replica.seals.is_wanted(**partition))
            .or_else(|| pass.long.iter().find(|partition| left.contains(partition)))
            .or_else(|| left.first())?;
        let bytes_max = self.restart.work_bytes().clamp(1, BATCH_BYTES_MAX);
        let mut batch = Vec::<PartitionId>::new();
        let mut bytes = 0;
        for &partition in left.range(Store::partitions_of(Store::group(*first)).next()?..) {
            let is_new_group = batch
                .last()
                .is_some_and(|last| Store::group(*last) != Store::group(partition));
            if bytes >= bytes_max || (is_new_group && bytes >= BATCH_BYTES_MIN) {
                break;
            }
            bytes += self.restart.bytes(partition).unwrap_or(0) + EMPTY_BYTES;
            batch.push(partition);
        }
        for partition in &batch {
            left.remove(partition);
        }
        Some(batch)
    }

    fn read(
        &self,
        partition: PartitionId,
        view: &View,
        lost: &BTreeSet<NodeTag>,
    ) -> Option<SealedCopy> {
        let mut homes = Vec::from_iter(
            view.homes(partition)
                .iter()
                .copied()
                .filter(|home| *home != self.node.self_tag && !lost.contains(home)),
        );
        // The partitions of a group ask the same home if they can: it reads the whole group for any of them.
        homes.sort_by_key(|home| {
            (
                is_up(view, *home),
                home.0.rotate_left(Store::group(partition).into()),
            )
        });
        Some(SealedCopy::new(
            partition,
            self.restart.read(partition)?,
            self.restart.standing(partition),
            homes,
            self.need(view),
            self.node.env.clock.wall(),
        ))
    }

    /// The next pages of the first few copies that wait for this home.
    async fn ask(
        &self,
        home: NodeTag,
        copies: &[SealedCopy],
        pass: &Pass<'_>,
    ) -> Option<Vec<RecordPage>> {
        let clock = &self.node.env.clock;
        let mut operations = self.node.frame(clock.wall());
        for copy in copies
            .iter()
            .filter(|copy| copy.next() == SealStep::Ask(home))
        {
            operations.push(copy.buckets.request(copy.slice(), pass.view.version()));
            if operations.bytes() > REQUEST_BYTES_MAX {
                break;
            }
        }
        let deadline = clock.monotonic()
            + lock(pass.patience).time(home, self.replica.collections.record_bytes);
        let reply = self
            .node
            .call(home, Lane::Bulk, deadline)
            .send(&operations, read_pages)
            .ok()?
            .await;
        lock(pass.patience).note(home, reply.as_ref().map(super::Pages::bytes));
        let reply = reply.ok()?;
        if reply.bytes() > 0 {
            sleep_until(self.transfers.on_received(reply.bytes(), clock.monotonic())).await;
        }
        Some(reply.pages)
    }

    fn conclude(&self, copy: &SealedCopy) {
        let replica = &self.replica;
        let partition = copy.partition;
        let begun = replica.begun(partition);
        match copy.next() {
            SealStep::Restore if replica.seals.has(partition) => {
                if self.store(copy)
                    && replica.set_copied(partition, begun, self.node.env.clock.wall())
                {
                    replica.seals.set(partition, false);
                    self.restart.release(partition);
                } else if replica.begun(partition) != begun {
                    // The ring has cleared it meanwhile, and must find it empty.
                    replica.begin(&[partition]);
                } else {
                    self.warn_if_full();
                }
            }
            SealStep::Unseal => {
                if copy.standing == CopyStanding::Image {
                    self.restart.report(&Flaw::Unconfirmed);
                }
                replica.seals.set(partition, false);
            }
            SealStep::Restore | SealStep::Wait | SealStep::Ask(_) => {}
        }
    }

    /// Saved records could not be stored. Says so once, if the cause is memory.
    pub(super) fn warn_if_full(&self) {
        if !self.replica.has_room(1) && self.replica.set_waiting_for_room(true) {
            warn!("the saved records do not fit into memory: stop this node, and raise max_memory");
        }
    }

    /// Returns whether all records are stored.
    fn store(&self, copy: &SealedCopy) -> bool {
        let replica = &self.replica;
        let wall = self.node.env.clock.wall();
        let merged = copy.merged(self.restart.exemptions(copy.partition));
        let storing = self.storing();
        let has_all = replica
            .clock
            .admit(Stamp::fresh(copy.floor()), wall)
            .is_ok()
            && storing.store_all(merged.iter().copied());
        if has_all {
            replica.merge_floor(
                copy.partition,
                copy.floor(),
                |hash| {
                    merged
                        .binary_search_by_key(&hash, |(hash, _)| *hash)
                        .is_ok()
                },
                wall,
            );
        }
        has_all
    }

    /// What stores whole copies now.
    pub(super) fn storing(&self) -> Storing {
        let wall = self.node.env.clock.wall();
        Storing {
            replica: Arc::clone(&self.replica),
            hasher: self.node.hasher,
            partitions: self.restart.view.params().partitions,
            clock: self.replica.clock.read(wall),
            is_complete: true,
            wall,
        }
    }

    /// Frees what the sync has no more use for. Returns whether that is everything.
    fn release_unneeded(&self) -> bool {
        let view = self.node.view.borrow().unlent();
        for partition in self
            .restart
            .left()
            .into_iter()
            .filter(|partition| !self.lacks(&view, *partition))
        {
            self.restart.release(partition);
        }
        let is_used_up = self.restart.left().is_empty();
        if is_used_up {
            self.restart.close();
        }
        is_used_up
    }

    fn lacks(&self, view: &View, partition: PartitionId) -> bool {
        view.writers(partition).contains(&self.node.self_tag)
            && !self.replica.is_complete(partition)
    }

    /// Runs work that blocks. `None`: the node is stopping.
    pub(super) async fn aside<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> T + Send + 'static,
    ) -> Option<T> {
        let this = Arc::clone(self);
        self.node.env.tasks.offload(move || work(&this)).await.ok()
    }
}

fn is_up(view: &View, home: NodeTag) -> bool {
    view.member(home).is_some_and(|member| member.reachable)
}

/// A pass may read the whole image in vain. A node that comes up begins the next one at once.
const BACKOFF: Backoff = Backoff::millis(20, 5_000);
const WARNING_AFTER: Duration = Duration::from_secs(30);
const RELEASE_INTERVAL: Duration = Duration::from_millis(250);
const BATCH_BYTES_MIN: u64 = 256 * 1024;
const BATCH_BYTES_MAX: u64 = 4 * 1024 * 1024;
/// What an empty partition counts for in a batch.
const EMPTY_BYTES: u64 = 1_024;
