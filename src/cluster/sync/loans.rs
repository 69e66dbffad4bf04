//! Copies the records of loans: to a keeper that has restarted, and to the homes that are back.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::timeout;
use tracing::info;

use super::read_pages;
use super::received_pages::{Copied, PageOutcome, Storing};
use super::restore::Restorer;
use quorate_core::model::{NodeTag, PartitionId};
use quorate_core::ring::{Loan, LoanStage, View};
use quorate_core::wire::{KEEPERS_COPY, Keeping, call};
use quorate_net::{Lane, time_budget};
use quorate_protocol::loan::copies_needed;

/// The sources of each partition that are still to be copied from.
type Sources = BTreeMap<PartitionId, Vec<NodeTag>>;

impl Restorer {
    /// Copies what this node lacks of each loan, for as long as the environment's tasks run. Before `begins_at`, writes that it has
    /// acknowledged as a keeper may still be on their way to the others.
    pub fn follow_loans(
        self: Arc<Self>,
        begins_at: tokio::time::Instant,
    ) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let clock = &self.node.env.clock;
            let mut views = self.node.view.clone();
            let mut measures_at = clock.monotonic();
            while views
                .wait_for(|view| !view.loans().is_empty())
                .await
                .is_ok()
            {
                let view = Arc::clone(&views.borrow_and_update());
                let begun = clock.monotonic();
                if begun >= measures_at {
                    self.aside(|this| this.replica.measure_loans()).await;
                    let took = clock.monotonic() - begun;
                    measures_at = begun + (took * MEASURING_SHARE).max(MEASURE_AFTER);
                }
                for loan in view.loans() {
                    if clock.monotonic() >= begins_at {
                        Box::pin(self.catch_up_as_keeper(loan, &view)).await;
                    }
                    if loan.stage == LoanStage::Returning {
                        Box::pin(self.take_back(loan, &view)).await;
                    }
                }
                drop(timeout(RETRY_AFTER, views.changed()).await);
            }
        })
    }

    /// Stores what the last run has saved of the partitions that this node keeps. Returns whether that is done. It blocks.
    pub(super) fn restore_loans(&self) -> bool {
        let lending = &self.replica.lending;
        let mut loading = lending.all();
        loading.retain(|_, lent| lent.keeping == Some(Keeping::Loading));
        if loading.is_empty() {
            return true;
        }
        if !self.restart.knows_its_end() {
            return false;
        }
        let storing = self.storing();
        // Without room a keeper goes on loading. If it reported that it has nothing, the ring might empty the partition.
        let has_all = loading.into_iter().all(|(partition, lent)| {
            let Some(sets) = self.restart.read_kept(partition) else {
                lending.raise(partition, lent.opened_in, Keeping::Nothing);
                return true;
            };
            let has_all = sets.iter().all(|saved| {
                let records = saved
                    .records()
                    .filter(|(_, saved)| saved.record.version > lent.since);
                storing.store_all(records.map(|(state, saved)| (state.hash, saved)))
            });
            if has_all {
                let floor = sets
                    .iter()
                    .map(|saved| saved.floor)
                    .max()
                    .unwrap_or_default();
                self.replica
                    .merge_floor(partition, floor, |_| true, storing.wall);
                lending.raise(partition, lent.opened_in, Keeping::Saved);
            }
            has_all
        });
        if !has_all {
            self.warn_if_full();
        }
        has_all
    }

    /// Each acknowledged write is on one of the other keepers, or on this node's disk.
    async fn catch_up_as_keeper(&self, loan: &Loan, view: &View) {
        let lending = &self.replica.lending;
        let own = self.node.self_tag;
        let lacking = loan.keepers.iter().filter(|(partition, keepers)| {
            let keeping = lending.of(**partition).and_then(|lent| lent.keeping);
            matches!(keeping, Some(Keeping::Nothing | Keeping::Saved))
                && keepers
                    .iter()
                    .all(|keeper| *keeper == own || view.is_reachable(*keeper))
        });
        let others = |keepers: &[NodeTag]| {
            Vec::from_iter(keepers.iter().copied().filter(|keeper| *keeper != own))
        };
        let sources =
            Sources::from_iter(lacking.map(|(partition, keepers)| (*partition, others(keepers))));
        let mut count = 0;
        for (partition, failed) in self.copy_from(sources, view).await {
            // A keeper that has nothing copies from this one, and is a source then.
            if failed.is_empty() {
                self.replica
                    .void_promises(partition, self.node.env.clock.wall());
                lending.raise(partition, loan.opened_in, Keeping::Complete);
                count += 1;
            }
        }
        if count > 0 {
            info!(
                partitions = count,
                "copied the records of a loan from the other keepers"
            );
        }
    }

    /// Copies the returning partitions of which this node is a home.
    async fn take_back(self: &Arc<Self>, loan: &Loan, view: &Arc<View>) {
        let replica = &self.replica;
        let own = self.node.self_tag;
        let unlent = view.unlent();
        let wanted = loan.keepers.iter().filter(|(partition, _)| {
            replica.is_complete(**partition)
                && replica
                    .lending
                    .of(**partition)
                    .is_some_and(|lent| !lent.is_copied)
        });
        let wanted = BTreeMap::from_iter(wanted.map(|(partition, keepers)| (*partition, keepers)));
        let mut lacking = BTreeMap::from_iter(wanted.iter().map(|(&partition, keepers)| {
            let is_source = replica.is_source(partition, view.version() | KEEPERS_COPY);
            (
                partition,
                copies_needed(keepers.len()).saturating_sub(is_source.into()),
            )
        }));
        // A keeper that is a home would send its old records too, so it is asked only if the others are too few.
        for are_homes in [false, true] {
            let due = wanted
                .iter()
                .filter(|(partition, _)| !are_homes || lacking[*partition] > 0);
            let sources = Sources::from_iter(due.map(|(&partition, keepers)| {
                let is_asked = |keeper: &NodeTag| {
                    *keeper != own
                        && view.is_reachable(*keeper)
                        && unlent.homes(partition).contains(keeper) == are_homes
                };
                (
                    partition,
                    keepers.iter().copied().filter(is_asked).collect(),
                )
            }));
            for (partition, failed) in self.copy_from(sources.clone(), view).await {
                let copied = sources[&partition].len() - failed.len();
                lacking
                    .entry(partition)
                    .and_modify(|lacking| *lacking = lacking.saturating_sub(copied));
            }
        }
        lacking.retain(|_, lacking| *lacking == 0);
        if lacking.is_empty() {
            return;
        }
        // Otherwise a crash would bring back the values that the loan has replaced.
        let is_saved = self.aside(|this| {
            this.restart.log.flush();
            !this.replica.cannot_save()
        });
        if is_saved.await == Some(true) {
            for partition in lacking.into_keys() {
                replica.void_promises(partition, self.node.env.clock.wall());
                replica.lending.set_copied(partition, loan.changed_in);
            }
        }
    }

    /// Copies from all these sources at the same time. Returns those that have failed.
    async fn copy_from(&self, mut sources: Sources, view: &View) -> Sources {
        let mut of_sources = BTreeMap::<NodeTag, Vec<PartitionId>>::new();
        for (&partition, source) in sources
            .iter()
            .flat_map(|(partition, all)| all.iter().map(move |one| (partition, *one)))
        {
            of_sources.entry(source).or_default().push(partition);
        }
        let copies = of_sources.iter().map(|(&source, partitions)| async move {
            let mut done = Vec::new();
            for some in partitions.chunks(PARTITIONS_AT_ONCE) {
                if self
                    .copy_pages(source, some, view.version(), &mut done)
                    .await
                    .is_none()
                {
                    break;
                }
            }
            (source, done)
        });
        for (source, done) in join_all(copies).await {
            for partition in done {
                sources
                    .entry(partition)
                    .or_default()
                    .retain(|other| *other != source);
            }
        }
        sources
    }

    /// Adds the partitions to `done` as their last pages are stored. `None`: the source has stopped to be one.
    async fn copy_pages(
        &self,
        source: NodeTag,
        partitions: &[PartitionId],
        epoch: u64,
        done: &mut Vec<PartitionId>,
    ) -> Option<()> {
        let env = &self.node.env;
        let mut left = Vec::from_iter(
            partitions
                .iter()
                .map(|partition| (*partition, Copied::default())),
        );
        while !left.is_empty() {
            let mut operations = self.node.frame(env.clock.wall());
            for (partition, copied) in &left {
                operations.push(call::Scan {
                    partition: *partition,
                    after: copied.after,
                    ring: epoch | KEEPERS_COPY,
                });
            }
            let deadline = env.clock.monotonic()
                + time_budget(self.node.timeout, self.replica.value_bytes_max());
            let reply = self
                .node
                .call(source, Lane::Bulk, deadline)
                .send(&operations, read_pages);
            let pages = reply.ok()?.await.ok().filter(|pages| pages.is_complete)?;
            self.replica.clock.note(pages.clock, env.clock.wall());
            let storing = Storing {
                clock: pages.clock,
                ..self.storing()
            };
            let store = move || {
                let pages = left.iter_mut().zip(pages.pages);
                let outcomes = Vec::from_iter(
                    pages.map(|((partition, copied), page)| storing.take(*partition, page, copied)),
                );
                (left, outcomes)
            };
            let outcomes;
            (left, outcomes) = env.tasks.offload(store).await.ok()?;
            outcomes
                .iter()
                .find(|outcome| **outcome != PageOutcome::Rejected)?;
            let mut outcomes = outcomes.into_iter();
            let ended = left.extract_if(.., |_| outcomes.next() == Some(PageOutcome::Last));
            done.extend(ended.map(|(partition, _)| partition));
            self.restart.log.keep_up().await;
        }
        Some(())
    }
}

const RETRY_AFTER: Duration = Duration::from_millis(100);
const MEASURE_AFTER: Duration = Duration::from_secs(1);
/// Measuring what a keeper holds takes at most one part in so many of a processor.
const MEASURING_SHARE: u32 = 20;
const PARTITIONS_AT_ONCE: usize = 512;
