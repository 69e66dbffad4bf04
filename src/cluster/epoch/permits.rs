//! Keeps the permit of this node renewed, and reports what a ring must know before it gives something up.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};

use tokio::time::{sleep, timeout};

use super::decide::Proposing;
use super::keeper::RingKeeper;
use quorate_core::model::{NodeTag, PartitionId, lock, majority};
use quorate_core::msgpack::Decode;
use quorate_core::ring::RingRecord;
use quorate_core::wire::{FrameReader, NodeCensus, Operation, StopIntent, call};
use quorate_net::FrameContext;
use quorate_node::calls::collector::Collector;
use quorate_node::context::NodeContext;
use quorate_node::service::ReplicaService;
use quorate_protocol::PERMIT_AT_HOLDER;

impl Proposing {
    /// Runs for as long as the environment's tasks run. `continues`: the setting of this node. It counts even before the
    /// ring's does, because a node may be cut off before it learns of that.
    pub(crate) async fn keep_permit(&self, service: &ReplicaService, continues: bool) {
        let mut epochs = self.keeper.watch();
        let permit = &service.replica.permit;
        // They overlap, so that slow replies count too. Each ends with the permit that it asks for.
        let mut attempts = FuturesUnordered::new();
        loop {
            let record = epochs.borrow_and_update().clone();
            let record = record.filter(|record| record.continues() || continues);
            permit.require(record.is_some());
            let pause = match record {
                Some(record) => {
                    let asked = service.leases.now();
                    attempts.push(async move {
                        self.is_confirmed(&record)
                            .await
                            .then_some((asked, record.ring))
                    });
                    let Ok(Some(Some((asked, ring)))) = timeout(REPLY_USUAL, attempts.next()).await
                    else {
                        sleep(RETRY_AFTER).await;
                        continue;
                    };
                    attempts.clear();
                    permit.on_confirmed(ring, service.leases.now(), service.clock.wall());
                    permit.extend(asked + PERMIT_AT_HOLDER);
                    (asked + RENEW_AFTER).saturating_sub(service.leases.now())
                }
                None if continues => RENEW_AFTER,
                None => Duration::MAX,
            };
            drop(timeout(pause, epochs.changed()).await);
        }
    }

    async fn is_confirmed(&self, record: &RingRecord) -> bool {
        let node = &self.node;
        let voters = record.voters();
        let now = self.node.env.clock.now();
        let (collector, mut replies) = Collector::new(voters.len(), |response| {
            Ok(response.reply_to::<call::Permit>()? == Ok(call::Confirmed))
        });
        let mut lacking = majority(voters.len());
        for (voter, disk) in voters {
            if voter == node.self_tag {
                lacking -=
                    usize::from(
                        self.keeper
                            .confirm(voter, record.epoch, disk, now.monotonic),
                    );
                continue;
            }
            let mut operations = node.frame(now.wall);
            // A voter that knows a later epoch then sends it.
            operations.set_context(FrameContext {
                ring: Some(record.epoch),
                ..operations.context().clone()
            });
            operations.push(call::Permit {
                epoch: record.epoch,
                disk,
            });
            collector.call(node, voter, &operations, now.monotonic + PERMIT_AT_HOLDER);
        }
        drop(collector);
        while lacking > 0
            && let Some((_, is_confirmed)) = replies.recv().await
        {
            lacking -= usize::from(is_confirmed);
        }
        lacking == 0
    }
}

/// The reply of this node to [`call::Census`].
pub fn own_census(service: &ReplicaService, keeper: &RingKeeper) -> NodeCensus {
    let view = Arc::clone(&service.view.borrow());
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

/// Three more attempts fit into the rest of a permit.
const RENEW_AFTER: Duration = Duration::from_millis(1_500);
const REPLY_USUAL: Duration = Duration::from_secs(1);
const RETRY_AFTER: Duration = Duration::from_millis(100);
