//! Follows the list of the nodes that exist: closely while the ring is in doubt, and slowly for ever, because an answer may
//! have been outdated.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use tracing::warn;

use super::Inner;
use super::gossip::partners::sample;
use quorate_core::model::lock;
use quorate_core::ring::{Role, View};
use quorate_env::Discovery;

impl Inner {
    /// Runs for as long as the environment's tasks run. Nodes that are listed and not reachable are greeted like seeds.
    pub(super) async fn follow_discovery(self: Arc<Self>, discovery: Arc<dyn Discovery>) {
        let mut view = self.view.subscribe();
        let own = self.config.quic;
        let mut has_warned = false;
        loop {
            tokio::select! {
                biased;
                () = self.discovery_wanted.notified() => {}
                _ = view.wait_for(|view| is_in_doubt(view)) => {}
                () = sleep(CALM_PAUSE) => {}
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
            listed = &listed - &self.proxy_addresses();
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
            self.note_unknown_addresses(&listed, asked);
            *lock(&self.discovered) = Some((asked, listed));
            sleep(PAUSE).await;
        }
    }

    fn note_unknown_addresses(&self, listed: &BTreeSet<SocketAddr>, now: Instant) {
        let unknown = listed - &self.known_addresses();
        let mut since = lock(&self.unknown_since);
        *since = unknown
            .into_iter()
            .map(|address| (address, since.get(&address).copied().unwrap_or(now)))
            .collect();
    }

    /// See [`Directory::unknown_addresses`](super::Directory::unknown_addresses).
    pub(super) fn unknown_addresses(&self) -> Vec<SocketAddr> {
        let known = self.known_addresses();
        let now = self.env.clock.monotonic();
        let unknown = lock(&self.unknown_since);
        unknown
            .iter()
            .filter(|(address, since)| now >= **since + 2 * CALM_PAUSE && !known.contains(address))
            .map(|(address, _)| *address)
            .collect()
    }

    /// The addresses of members, of the nodes that may join, and of proxies.
    fn known_addresses(&self) -> BTreeSet<SocketAddr> {
        let view = Arc::clone(&self.view.borrow());
        let nodes = self.roster().candidates().into_iter();
        let nodes =
            nodes.filter(|node| node.is_reachable || view.member(node.entry.id.tag()).is_some());
        nodes
            .map(|node| node.entry.quic)
            .chain(self.proxy_addresses())
            .collect()
    }

    /// A list may name proxies too.
    fn proxy_addresses(&self) -> BTreeSet<SocketAddr> {
        let peers = Arc::clone(&self.net.peers().borrow());
        let proxies = self.proxies.borrow();
        peers
            .iter()
            .filter(|(id, _)| proxies.contains(&id.tag()))
            .map(|(_, address)| *address)
            .collect()
    }

    /// The addresses that discovery listed last, if that list is recent.
    pub(super) fn listed(&self) -> Option<BTreeSet<SocketAddr>> {
        self.discovery_wanted.notify_one();
        let (asked, listed) = lock(&self.discovered).clone()?;
        (self.env.clock.monotonic() < asked + 3 * PAUSE).then_some(listed)
    }

    /// The recent list of discovery, as a node with data uses it: `None` if the list lacks this node, because it is then
    /// outdated or lists something else.
    pub(super) fn discovered(&self) -> Option<BTreeSet<SocketAddr>> {
        self.listed()
            .filter(|listed| listed.contains(&self.config.quic))
    }
}

fn is_in_doubt(view: &View) -> bool {
    view.epoch().is_none()
        || view
            .members()
            .iter()
            .any(|member| !member.reachable && member.role == Role::Member)
}

const CALM_PAUSE: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_secs(1);
const GREETED_MAX: usize = 3;
