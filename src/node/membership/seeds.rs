//! Seeds that are host names: they are resolved periodically, because their addresses change.
//!
//! In Kubernetes the name of a headless service has an address for each pod, and the first pods start before it
//! has any. chitchat resolves names once a minute. A node without any peers needs to do it more often.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::timeout;
use tracing::{debug, info, warn};

use super::{Config, Inner, Seeds};

impl Inner {
    /// Gossips with the current addresses of the seeds, for as long as the environment's tasks run. Does nothing
    /// if all seeds are addresses, because chitchat contacts those itself.
    pub(super) async fn follow_seeds(self: Arc<Self>) {
        let seeds = self.config.seeds.iter();
        let names: Vec<String> = seeds
            .filter(|seed| seed.parse::<SocketAddr>().is_err())
            .cloned()
            .collect();
        if names.is_empty() {
            return;
        }
        let mut known = BTreeSet::new();
        loop {
            let mut found = resolve(&names).await;
            if found.is_empty() {
                // The name service may be down while the nodes are not.
                found.clone_from(&known);
            }
            self.roster().founding.seeds = classify(&self.config, &found);
            for addr in found.difference(&known) {
                info!(%addr, "found a new address for a seed");
            }
            let connected = Arc::clone(&self.net.peers().borrow());
            let is_alone = connected.is_empty();
            let unconnected = found
                .iter()
                .filter(|addr| **addr != self.config.quic)
                .filter(|addr| !connected.values().any(|peer| peer == *addr));
            for &addr in unconnected.take(ADDRESSES_MAX) {
                if let Err(error) = self.gossip().chitchat.gossip(addr) {
                    debug!(%addr, %error, "cannot gossip with a seed");
                }
            }
            known = found;
            let pause = if is_alone { ALONE_PAUSE } else { PAUSE };
            tokio::time::sleep(pause).await;
        }
    }

    /// Warns once if this node still waits for its first ring after a while. Failed dials are not logged as warnings,
    /// because they are normal while a cluster starts.
    pub(super) async fn warn_without_ring(self: Arc<Self>) {
        tokio::time::sleep(WARN_AFTER).await;
        let view = Arc::clone(&self.view.borrow());
        let birth = self.roster().birth();
        if let Some(why) = birth.wait(&view) {
            warn!("no ring yet: {why}");
        }
    }
}

/// Whether a node must not place keys before it knows a ring. It would miss existing keys, and lose its writes when it
/// joins: whatever r and w are, it is a quorum by itself at level `one`. Only a node that is meant to be alone need not wait,
/// which has one copy of each key and names no nodes at all.
pub(super) const fn waits_for_ring(config: &Config) -> bool {
    config.params.n > 1 || !config.seeds.is_empty() || !config.birth.is_empty()
}

/// Which nodes the seeds are. `resolved`: the addresses of the seeds that are names, as far as they are known.
pub(super) fn classify(config: &Config, resolved: &BTreeSet<SocketAddr>) -> Seeds {
    let is_other = |addr: &SocketAddr| !is_own(*addr, config.quic);
    let may_be_other = |seed: &String| match seed.parse() {
        Ok(addr) => is_other(&addr),
        Err(_name) => resolved.is_empty() || resolved.iter().any(is_other),
    };
    match config.seeds.iter().any(may_be_other) {
        true => Seeds::Others,
        false if config.seeds.is_empty() => Seeds::None,
        false => Seeds::Own,
    }
}

/// Whether an address is that of this node, or its port on `localhost`.
fn is_own(addr: SocketAddr, own: SocketAddr) -> bool {
    let is_localhost = |ip: IpAddr| ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST;
    // Nodes on one machine may differ only in their loopback address.
    let has_localhost = is_localhost(own.ip()) || !own.ip().is_loopback();
    addr == own || (addr.port() == own.port() && is_localhost(addr.ip()) && has_localhost)
}

async fn resolve(names: &[String]) -> BTreeSet<SocketAddr> {
    let mut found = BTreeSet::new();
    for name in names {
        match timeout(LOOKUP_MAX, lookup_host(name)).await {
            Ok(Ok(addresses)) => found.extend(addresses),
            // chitchat logs this as well, as a warning.
            Ok(Err(error)) => debug!(name, %error, "cannot resolve a seed"),
            Err(_) => debug!(name, "timeout while resolving a seed"),
        }
    }
    found
}

const ALONE_PAUSE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_secs(30);
/// Nodes that are started together have their ring long before.
const WARN_AFTER: Duration = Duration::from_secs(30);
const LOOKUP_MAX: Duration = Duration::from_secs(5);
/// In a large cluster a few seeds are enough: they know the other nodes.
const ADDRESSES_MAX: usize = 16;
