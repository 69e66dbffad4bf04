//! Epochs that a node has missed, because the one that decided them has died or cannot reach it, or its disk was full.
//!
//! Requests between nodes of different epochs are refused, and retried until their timeout. Gossip shows the difference too
//! late for that. So the requests themselves make the later epoch travel, in either direction.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::seen::Seen;
use super::{PAUSE, PROGRESS_MAX, RingChanges};
use quorate_core::model::NodeTag;
use quorate_core::wire::call;
use quorate_net::Lane;

impl RingChanges {
    /// Sends the epoch to nodes whose requests are for an earlier one.
    pub(super) async fn send_missed(&self) {
        let keeper = &self.proposing.keeper;
        let mut epochs = keeper.watch();
        let mut informed = BTreeMap::<NodeTag, Instant>::new();
        loop {
            tokio::select! {
                biased;
                Ok(()) = epochs.changed() => {
                    sleep(SPREAD_USUAL).await;
                    informed.clear();
                    // Most of them have it by now. The others send further requests.
                    keeper.gaps().take_behind();
                    continue;
                }
                () = keeper.gaps().has_behind() => {}
            }
            let now = self.now();
            informed.retain(|_, at| now < *at + PAUSE);
            let mut peers = keeper.gaps().take_behind();
            peers.retain(|peer| !informed.contains_key(peer));
            if peers.is_empty() {
                continue;
            }
            informed.extend(peers.iter().map(|&peer| (peer, now)));
            let mut nodes = self.directory.candidates();
            nodes.retain(|node| peers.contains(&node.entry.id.tag()));
            let record = keeper.record();
            self.request_progress(&nodes, record.as_deref(), &mut Seen::default())
                .await;
        }
    }

    /// Gets the epoch from a node whose requests are for a later one. Any request for the present epoch makes it send that.
    pub(super) async fn fetch_missed(&self) {
        let keeper = &self.proposing.keeper;
        let node = &self.proposing.node;
        let mut later = keeper.gaps().ahead();
        while later.changed().await.is_ok() {
            sleep(SPREAD_USUAL).await;
            let ahead = *later.borrow_and_update();
            let Some(own) = keeper.record().filter(|own| own.epoch < ahead.epoch) else {
                continue;
            };
            let deadline = node.env.clock.monotonic() + PROGRESS_MAX;
            let call = node.call(ahead.peer, Lane::Foreground, deadline);
            // The reply does not matter. If no epoch comes, a further request of a peer leads to another attempt.
            call.in_ring(own.epoch).notify(call::Clock);
        }
    }

    /// Stores an epoch that the disk has refused. Peers do not send it again to a node that they have given up for that.
    pub(super) async fn store_missed(&self) {
        let keeper = &self.proposing.keeper;
        while let Some(record) = keeper.unstored().await {
            sleep(STORE_PAUSE).await;
            let keeper = Arc::clone(keeper);
            let tasks = &self.proposing.node.env.tasks;
            // An error: the node is stopping.
            let _stopping = tasks.offload(move || keeper.receive(record)).await;
        }
    }
}

/// Within this time, the node that has decided an epoch has sent it to all that it can reach. If each node sent it to each
/// other one meanwhile, that would only add to their load.
const SPREAD_USUAL: Duration = Duration::from_millis(30);

const STORE_PAUSE: Duration = Duration::from_secs(1);
