//! Epochs that a node has missed, because the one that decided them has died or cannot reach it.
//!
//! Requests between nodes of different epochs are refused, and retried until their timeout. Gossip shows the difference too
//! late for that. So the requests themselves make the later epoch travel, in either direction.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::seen::Seen;
use super::{PAUSE, PROGRESS_MAX, RingChanges};
use crate::model::NodeTag;
use crate::net::{FrameContext, Lane, Operations};
use crate::node::peers::call::call;
use crate::wire::Operation;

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
        let (keeper, transport) = (&self.proposing.keeper, &self.proposing.node.transport);
        let mut later = keeper.gaps().ahead();
        while later.changed().await.is_ok() {
            sleep(SPREAD_USUAL).await;
            let ahead = *later.borrow_and_update();
            let Some(own) = keeper.record().filter(|own| own.epoch < ahead.epoch) else {
                continue;
            };
            let now = self.proposing.node.env.clock.now();
            let mut operations = Operations::new(FrameContext {
                ring: Some(own.epoch),
                ..self.proposing.node.flushes.frame_context(now.wall)
            });
            operations.push(&Operation::Clock);
            let (lane, deadline) = (Lane::Foreground, now.monotonic + PROGRESS_MAX);
            // The reply does not matter. If no epoch comes, a further request of a peer leads to another attempt.
            let _sent = call(transport, ahead.peer, lane, &operations, deadline, |_| {
                Ok(())
            });
        }
    }
}

/// Within this time, the node that has decided an epoch has sent it to all that it can reach. If each node sent it to each
/// other one meanwhile, that would only add to their load.
const SPREAD_USUAL: Duration = Duration::from_millis(30);
