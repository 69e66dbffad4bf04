//! Delays a clean stop while the ring needs this node's copies: [`OtherCopies`] decides, and this asks the other members.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tracing::{info, warn};

use super::NodeStatus;
use crate::epoch::permits::ask_for_census;
use quorate_core::model::{NodeTag, lock};
use quorate_core::ring::{MemberState, Role};
use quorate_core::wire::{NodeCensus, Operation, StopIntent};
use quorate_protocol::{OtherCopies, StopRisk};

/// How long a stop waits for the other homes.
#[derive(Debug, Clone, Copy)]
pub struct CopyPatience {
    /// How long a stop waits for homes that are down or syncing.
    pub sync: Duration,
    /// How much longer a stop waits for a ring that continues to remove a home that is down.
    pub removal: Duration,
    /// Whether the node leaves an image.
    pub persists: bool,
}

impl NodeStatus {
    /// Lets other members know that this one will stop, although it does not ask for its turn yet.
    pub fn intend_stop(&self) {
        let mut intent = lock(&self.replica.stop_intent);
        if *intent == StopIntent::Stays {
            *intent = StopIntent::Waits;
        }
    }

    /// Waits until the other homes can do without this node's copies, if waiting helps. Warns if it has to give up. Requests are
    /// served meanwhile.
    pub fn outlast_copies(&self, patience: CopyPatience) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let clock = &self.env.clock;
            let begun = clock.monotonic();
            let mut wait_max = patience.sync;
            let mut logged = StopRisk::None;
            loop {
                *lock(&self.replica.stop_intent) = StopIntent::Goes;
                let asked = clock.monotonic();
                let (risk, partitions) = self.stop_risk(patience.persists).await;
                let cause = match risk {
                    StopRisk::None => return,
                    StopRisk::Lasting => {
                        return warn!(partitions, "{GIVES_UP}: other homes are down or stop too");
                    }
                    StopRisk::UntilSynced => "other homes are still syncing",
                    StopRisk::UntilBack if self.coordinator.view().continues() => {
                        wait_max = patience.sync + patience.removal;
                        "a home is down, and is not removed from the ring yet"
                    }
                    StopRisk::UntilBack => "another home is down or stops",
                };
                if clock.monotonic() >= begun + wait_max {
                    return warn!(partitions, "{GIVES_UP}: {cause} (leave_timeout)");
                }
                if std::mem::replace(&mut logged, risk) != risk {
                    info!(
                        partitions,
                        "the stop waits, because {cause}; a second signal ends the wait"
                    );
                }
                // Members that have asked each other at the same time must not do so again.
                let spread = (POLL + (clock.monotonic() - asked)).mul_f64(self.env.rng.fraction());
                if self.is_stopping.load(Ordering::Relaxed) {
                    // It was drained. The other nodes must send it requests again to get its data.
                    self.drain(false).await;
                }
                *lock(&self.replica.stop_intent) = StopIntent::Waits;
                sleep(POLL + spread).await;
            }
        })
    }

    async fn stop_risk(&self, persists: bool) -> (StopRisk, usize) {
        let own = self.self_id.tag();
        let view = self.coordinator.view().unlent();
        let others = view.members().iter().map(|member| member.tag);
        let mut others =
            BTreeSet::from_iter(others.filter(|tag| *tag != own && view.homes_held(*tag) > 0));
        if self.store.keys() == 0 || others.is_empty() || view.params().n == 1 {
            return (StopRisk::None, 0);
        }
        // A member that was removed while it was down may be back, and shows that the cluster goes on.
        let nodes = self.membership.candidates().into_iter();
        let staying = nodes.filter(|node| {
            node.entry.role == Role::Member
                && (node.entry.state != MemberState::Left || node.entry.is_lost())
        });
        others.extend(
            staying
                .map(|node| node.entry.id.tag())
                .filter(|tag| *tag != own),
        );
        // Also those that seem to be down: gossip is slower than a restart. Without a connection, a call fails at once.
        let present = self.ask_intents(&Vec::from_iter(others)).await;
        let copies = OtherCopies {
            own,
            view: &self.coordinator.view(),
            present: &present,
            stopping: &self.stopping_members(),
            persists,
        };
        let partitions = view.params().partitions.all();
        let held = partitions.filter(|partition| {
            view.homes(*partition).contains(&own) && self.replica.is_complete(*partition)
        });
        copies.risk(held)
    }

    async fn ask_intents(&self, peers: &[NodeTag]) -> BTreeMap<NodeTag, (NodeCensus, StopIntent)> {
        let node = self.coordinator.node();
        let wait_max = node.timeout / 2;
        ask_for_census(node, &Operation::StopCensus, peers, wait_max).await
    }

    fn stopping_members(&self) -> BTreeSet<NodeTag> {
        let loads = self.membership.loads().into_iter();
        let announced = loads.filter(|(_, load)| load.is_stopping || load.details.wants_stop);
        let absences = self.membership.absences().into_iter();
        let stopped = absences.filter(|(_, absence)| absence.is_stopping);
        let stopping = announced.map(|(id, _)| id).chain(stopped.map(|(id, _)| id));
        stopping.map(|id| id.tag()).collect()
    }
}

const GIVES_UP: &str = "this node stops with some of the last good copies, so keys may be lost";
const POLL: Duration = Duration::from_millis(100);
