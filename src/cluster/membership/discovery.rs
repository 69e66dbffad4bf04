//! Follows the list of the nodes that exist, while the ring is in doubt.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use tracing::warn;

use super::Inner;
use super::gossip::partners::sample;
use crate::env::Discovery;
use crate::model::lock;

impl Inner {
    /// Runs for as long as the environment's tasks run. Nodes that are listed and not reachable are greeted like seeds.
    pub(super) async fn follow_discovery(self: Arc<Self>, discovery: Arc<dyn Discovery>) {
        let (mut view, own, mut has_warned) = (self.view.subscribe(), self.config.quic, false);
        loop {
            tokio::select! {
                biased;
                () = self.discovery_wanted.notified() => {}
                _ = view.wait_for(|view| view.epoch().is_none() || !view.is_whole()) => {}
            }
            let asked = self.env.clock.monotonic();
            let mut listed = discovery
                .list(&self.env.tasks)
                .await
                .inspect_err(|error| {
                    if !has_warned {
                        warn!(%error, "discovery has failed");
                    }
                })
                .unwrap_or_default();
            has_warned = listed.is_empty();
            // A pod with two address families is listed twice.
            listed.retain(|addr| addr.is_ipv4() == own.is_ipv4());
            let nodes = self.roster().candidates().into_iter();
            let known = BTreeSet::from_iter(
                nodes
                    .filter(|node| node.is_reachable)
                    .map(|node| node.entry.quic),
            );
            for addr in sample(
                listed.difference(&known).copied().collect(),
                GREETED_MAX,
                &self.env.rng,
            ) {
                self.gossip_with(addr);
            }
            *lock(&self.discovered) = Some((asked, listed));
            sleep(PAUSE).await;
        }
    }

    /// The list, if it is recent.
    pub(super) fn listed(&self) -> Option<BTreeSet<SocketAddr>> {
        self.discovery_wanted.notify_one();
        let (asked, listed) = lock(&self.discovered).clone()?;
        (self.env.clock.monotonic() < asked + 3 * PAUSE).then_some(listed)
    }

    /// The same for a node with data. A list without that node is outdated, or is of something else.
    pub(super) fn discovered(&self) -> Option<BTreeSet<SocketAddr>> {
        self.listed()
            .filter(|listed| listed.contains(&self.config.quic))
    }
}

const PAUSE: Duration = Duration::from_secs(1);
const GREETED_MAX: usize = 3;
