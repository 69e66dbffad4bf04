//! Keeps the permit of this node renewed, and reports what a ring must know before it gives something up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};

use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::decide::Proposing;
use super::keeper::RingKeeper;
use quorate_core::model::{HlcTime, NodeTag, PartitionId, lock, majority};
use quorate_core::msgpack::Decode;
use quorate_core::ring::{RingRecord, View};
use quorate_core::wire::{FrameReader, LoanCensus, NodeCensus, Operation, StopIntent, call};
use quorate_net::FrameContext;
use quorate_node::calls::collector::Collector;
use quorate_node::context::NodeContext;
use quorate_node::replica::{PermitUse, RingPermit};
use quorate_node::service::ReplicaService;
use quorate_protocol::{PERMIT_AT_HOLDER, loan};

impl Proposing {
    /// Runs for as long as the environment's tasks run. `continues`: the setting of this node. It counts even before the
    /// ring's does, because a node may be cut off before it learns of that.
    pub(crate) async fn keep_permit(&self, service: &ReplicaService, continues: bool) {
        let mut views = service.view.clone();
        let permit = &service.replica.permit;
        // They overlap, so that slow replies count too. Each ends with the permit that it asks for.
        let mut attempts = FuturesUnordered::new();
        let mut used_at = service.leases.now();
        let mut unanswered_since = None;
        loop {
            let view = Arc::clone(&views.borrow_and_update());
            let record = self.keeper.record();
            let purpose = record.as_deref().and_then(|record| {
                PermitUse::of(record).or_else(|| continues.then_some(PermitUse::Losses))
            });
            let is_current = record
                .as_ref()
                .is_none_or(|record| record.epoch == view.version());
            if is_current || purpose.is_some() {
                permit.require(purpose);
            }
            let asked = service.leases.now();
            // While members are missing, the ring must know that this one is not.
            let is_unsettled = !view.is_whole() || unanswered_since.is_some();
            if permit.take_use() || is_unsettled || purpose == Some(PermitUse::Losses) {
                used_at = asked;
            }
            let terms = purpose
                .map(Terms::of)
                .filter(|_| asked < used_at + REST_AFTER);
            // A permit for an epoch by which this node does not act yet would let it serve in the last one.
            let pause = if let Some((record, terms)) = record.zip(terms)
                && is_current
            {
                attempts.push(async move {
                    Some((
                        asked,
                        record.ring,
                        self.confirmed(&record, terms.time).await?,
                    ))
                });
                let Ok(Some(Some((asked, ring, clock)))) =
                    timeout(terms.renewal * 2 / 3, attempts.next()).await
                else {
                    sleep(RETRY_AFTER).await;
                    if service.leases.now()
                        >= *unanswered_since.get_or_insert(asked) + self.node.timeout
                    {
                        permit.on_silence(service.leases.now());
                    }
                    continue;
                };
                attempts.clear();
                unanswered_since = None;
                permit.on_confirmed(ring, service.leases.now(), service.clock.wall());
                permit.extend(
                    asked + terms.time,
                    HlcTime::from_millis(clock.millis().saturating_add(terms.time)),
                );
                (asked + terms.renewal).saturating_sub(service.leases.now())
            } else if continues || !is_current {
                RETRY_AFTER
            } else {
                Duration::MAX
            };
            drop(timeout(pause, until_due(&mut views, &view, permit)).await);
            // However many requests want it.
            sleep((asked + PAUSE_MIN).saturating_sub(service.leases.now())).await;
        }
    }

    /// Asks the voters for a permit. If most of them confirm it, returns a time that all their clocks have reached.
    async fn confirmed(&self, record: &RingRecord, wait_max: Duration) -> Option<HlcTime> {
        let node = &self.node;
        let voters = record.voters();
        let now = self.node.env.clock.now();
        let mut least = node.clock.read(now.wall);
        let (collector, mut replies) = Collector::new(voters.len(), |response| {
            let is_confirmed = response.reply_to::<call::Permit>()? == Ok(call::Confirmed);
            Ok(is_confirmed.then_some(response.clock))
        });
        let mut lacking = majority(voters.len());
        for (voter, disk) in voters {
            let asked = call::Permit {
                epoch: record.epoch,
                disk,
            };
            if voter == node.self_tag {
                lacking -= usize::from(self.keeper.confirm(voter, asked, now.monotonic, least));
                continue;
            }
            let mut operations = node.frame(now.wall);
            // A voter that knows a later epoch then sends it.
            operations.set_context(FrameContext {
                ring: Some(record.epoch),
                ..operations.context().clone()
            });
            operations.push(asked);
            collector.call(node, voter, &operations, now.monotonic + wait_max);
        }
        drop(collector);
        while lacking > 0 {
            if let (_, Some(clock)) = replies.recv().await? {
                least = least.min(clock);
                lacking -= 1;
            }
        }
        Some(least)
    }
}

/// Resolves when a request waits for the permit, there is another epoch, or members have gone missing.
async fn until_due(views: &mut watch::Receiver<Arc<View>>, known: &View, permit: &RingPermit) {
    let is_news = |next: &Arc<View>| {
        next.version() != known.version() || (known.is_whole() && !next.is_whole())
    };
    tokio::select! {
        biased;
        Ok(_) = views.wait_for(is_news) => {}
        () = permit.wanted.notified() => {}
    }
}

/// How long a permit lasts, and when it is renewed. Three more attempts fit into the rest.
#[derive(Clone, Copy)]
struct Terms {
    time: Duration,
    renewal: Duration,
}

impl Terms {
    const fn of(purpose: PermitUse) -> Self {
        let (time, renewal_ms) = match purpose {
            PermitUse::Losses => (PERMIT_AT_HOLDER, 1_500),
            PermitUse::Loans => (loan::PERMIT_AT_HOLDER, 500),
        };
        Self {
            time,
            renewal: Duration::from_millis(renewal_ms),
        }
    }
}

/// The reply of this node to [`call::LoanCensus`]. Its clock moves past all that absent homes may have voted for.
pub fn own_loan_census(service: &ReplicaService, keeper: &RingKeeper) -> LoanCensus {
    let replica = &service.replica;
    let now = service.clock.now();
    let mut census = LoanCensus {
        epoch: service.view.borrow().version(),
        disk: keeper.disk_id(),
        permits: keeper.permit_holders(now.monotonic),
        ..LoanCensus::default()
    };
    replica
        .clock
        .note(keeper.ended_ceiling(now.monotonic), now.wall);
    for (partition, lent) in replica.lending.all() {
        census
            .keeping
            .extend(lent.keeping.map(|keeping| (partition, keeping)));
        if replica.is_complete(partition) && replica.has_waited(now.monotonic) {
            census.ready.insert(partition);
            census.copied.extend(lent.is_copied.then_some(partition));
        }
    }
    census
}

/// The reply of this node to [`call::Census`].
pub fn own_census(service: &ReplicaService, keeper: &RingKeeper) -> NodeCensus {
    let view = service.view.borrow().unlent();
    let replica = &service.replica;
    let epoch = view.version();
    let has = |partition| {
        replica.seals.has(partition)
            || (replica.is_fresh(partition, epoch)
                && view.homes(partition).contains(&service.self_tag))
            || replica.is_source(partition, epoch)
    };
    let byte = |some: &[PartitionId]| {
        some.iter()
            .rev()
            .fold(0, |bits, partition| bits << 1 | u8::from(has(*partition)))
    };
    NodeCensus {
        epoch,
        disk: keeper.disk_id(),
        sources: Vec::from_iter(view.params().partitions.all())
            .chunks(8)
            .map(byte)
            .collect(),
        permits: keeper.permit_holders(service.clock.monotonic()),
        saw_reopening: replica.saw_reopening(),
        is_proven: service.is_proven(&view) && view.has_few_homes(),
        has_leases: service.has_leases_before(epoch),
    }
}

/// The reply of this node to [`call::StopCensus`].
pub fn own_stop_census(service: &ReplicaService, keeper: &RingKeeper) -> (NodeCensus, StopIntent) {
    let replica = &service.replica;
    let intent = match *lock(&replica.stop_intent) {
        StopIntent::Stays if !replica.has_waited(service.clock.monotonic()) => StopIntent::Starts,
        intent => intent,
    };
    (own_census(service, keeper), intent)
}

/// The reports of those of these peers that reply in time. This node's clock moves past theirs.
pub(crate) async fn request_census(
    node: &NodeContext,
    peers: &[NodeTag],
    wait_max: Duration,
) -> BTreeMap<NodeTag, NodeCensus> {
    ask_for_census(node, &Operation::Census, peers, wait_max).await
}

/// Like [`request_census`], for any operation whose reply is a [`call::CensusReport`].
pub(crate) async fn ask_for_census<T: for<'a> Decode<'a> + Send + 'static>(
    node: &NodeContext,
    operation: &Operation<'_>,
    peers: &[NodeTag],
    wait_max: Duration,
) -> BTreeMap<NodeTag, T> {
    let now = node.env.clock.now();
    let (collector, mut replies) = Collector::new(peers.len(), |response| {
        Ok(match response.reply_to::<call::Census>()? {
            Ok(census) => Some((response.clock, FrameReader::new(census.encoded).read()?)),
            Err(_) => None,
        })
    });
    let mut operations = node.frame(now.wall);
    operations.push(operation);
    for &peer in peers {
        collector.call(node, peer, &operations, now.monotonic + wait_max);
    }
    drop(collector);
    let mut all = BTreeMap::new();
    while let Some((peer, reply)) = replies.recv().await {
        if let Some((clock, census)) = reply {
            node.clock.note(clock, now.wall);
            all.insert(peer, census);
        }
    }
    all
}

const RETRY_AFTER: Duration = Duration::from_millis(100);
const PAUSE_MIN: Duration = Duration::from_millis(5);

/// In a ring that lends, a member without requests stops renewing after this time.
const REST_AFTER: Duration = Duration::from_mins(1);
