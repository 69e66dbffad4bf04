//! Delays a clean stop while it would take one of the last good copies of some keys.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::time::sleep;
use tracing::{info, warn};

use super::NodeStatus;
use crate::epoch::permits::request_census;
use quorate_protocol::{OtherCopies, StopRisk};

/// How long a stop waits for the other homes.
#[derive(Debug, Clone, Copy)]
pub struct CopyPatience {
    /// How long a stop waits for homes that are syncing.
    pub sync: Duration,
    /// How much longer a stop waits for the ring to remove a home that is down.
    pub removal: Duration,
}

impl NodeStatus {
    /// Waits until the other homes can do without this node's copies, if waiting helps. Warns if it has to give up. Requests are
    /// served meanwhile.
    pub fn outlast_copies(&self, patience: CopyPatience) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let clock = &self.env.clock;
            let begun = clock.monotonic();
            let mut wait_max = patience.sync;
            let mut logged = StopRisk::None;
            loop {
                let (risk, partitions) = self.stop_risk().await;
                let cause = match risk {
                    StopRisk::None => return,
                    StopRisk::Lasting => {
                        return warn!(partitions, "{GIVES_UP}: other homes are down or stop too");
                    }
                    StopRisk::UntilSynced => "other homes are still syncing",
                    StopRisk::UntilRemoved => {
                        wait_max = patience.sync + patience.removal;
                        "a home is down, and is not removed from the ring yet"
                    }
                };
                if clock.monotonic() >= begun + wait_max {
                    return warn!(partitions, "{GIVES_UP}: {cause} (leave_timeout)");
                }
                if std::mem::replace(&mut logged, risk) != risk {
                    info!(
                        partitions,
                        "the stop waits, because {cause}; a second signal ends the wait"
                    );
                    self.wants_stop.store(true, Ordering::Relaxed);
                }
                if self.is_stopping.load(Ordering::Relaxed) {
                    // It was drained. The other nodes must send it requests again to get its data.
                    self.drain(false).await;
                }
                sleep(POLL).await;
            }
        })
    }

    async fn stop_risk(&self) -> (StopRisk, usize) {
        let node = self.coordinator.node();
        let own = node.self_tag;
        let view = self.coordinator.view();
        let others = view.members().iter().map(|member| member.tag);
        let others = Vec::from_iter(others.filter(|tag| *tag != own && view.homes_held(*tag) > 0));
        if self.store.keys() == 0 || others.is_empty() || view.params().n == 1 {
            return (StopRisk::None, 0);
        }
        // Also those that seem to be down: gossip is slower than a restart.
        let present = request_census(node, &others, node.timeout / 2).await;
        let loads = self.membership.loads().into_iter();
        let announced = loads.filter(|(_, load)| load.is_stopping || load.details.wants_stop);
        let absences = self.membership.absences().into_iter();
        let stopped = absences.filter(|(_, absence)| absence.is_stopping);
        let stopping = announced.map(|(id, _)| id).chain(stopped.map(|(id, _)| id));
        let copies = OtherCopies {
            own,
            view: &view,
            present: &present,
            stopping: &BTreeSet::from_iter(stopping.map(|id| id.tag())),
        };
        let partitions = view.params().partitions.all();
        let held =
            partitions.filter(|of| view.homes(*of).contains(&own) && self.replica.is_complete(*of));
        copies.risk(held)
    }
}

const GIVES_UP: &str = "this node stops with some of the last good copies, so keys may be lost";
const POLL: Duration = Duration::from_millis(100);
