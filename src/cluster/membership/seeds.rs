//! Seeds that are host names: they are resolved periodically, because their addresses change.
//!
//! In Kubernetes the name of a headless service has an address for each pod, and the first pods start before it
//! has any.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{Config, Inner, Seeds};

/// The addresses of each name that was looked up.
type Found = BTreeMap<String, BTreeSet<SocketAddr>>;

impl Inner {
    /// Gossips with the current addresses of the seeds that are names, for as long as the environment's tasks run.
    pub(super) async fn follow_seeds(self: Arc<Self>) {
        let names: BTreeSet<_> = self
            .config
            .seeds
            .iter()
            .filter(|seed| !is_address(seed))
            .collect();
        let found = watch::Sender::new(Found::new());
        let lookups = names.iter().map(|name| self.follow_name(name, &found));
        if !names.is_empty() {
            tokio::join!(
                join_all(lookups),
                self.greet_seeds(found.subscribe(), names.len())
            );
        }
    }

    /// Looks up one name again and again. A lookup cannot be cancelled, so the next one begins only when it has ended.
    async fn follow_name(&self, name: &str, found: &watch::Sender<Found>) {
        let mut has_warned = false;
        loop {
            let addresses = lookup_host(name).await.map(BTreeSet::from_iter);
            found.send_modify(|found| {
                let known = found.entry(name.to_owned()).or_default();
                match addresses {
                    Ok(addresses) => {
                        for addr in addresses.difference(known) {
                            info!(%addr, "found a new address for a seed");
                        }
                        *known = addresses;
                        has_warned = false;
                    }
                    // The last addresses stay: the name service may be down while the nodes are not.
                    Err(error) if !std::mem::replace(&mut has_warned, true) => {
                        warn!(name, %error, "cannot resolve a seed");
                    }
                    Err(_) => {}
                }
            });
            let is_alone = self.net.peers().borrow().is_empty();
            sleep(if is_alone { ALONE_PAUSE } else { PAUSE }).await;
        }
    }

    /// Gossips with the addresses at which no member is known. The rounds keep in touch with the others.
    async fn greet_seeds(&self, mut found: watch::Receiver<Found>, names: usize) {
        loop {
            let of_names = found.borrow_and_update().clone();
            let mut addresses: BTreeSet<_> = of_names.values().flatten().copied().collect();
            if of_names.len() == names {
                self.roster().founding.seeds = classify(&self.config, &addresses);
            }
            let view = Arc::clone(&self.view.borrow());
            for member in view.members().iter().filter(|member| member.reachable) {
                addresses.remove(&member.quic);
            }
            addresses.retain(|addr| !is_own(*addr, self.config.quic));
            for &addr in addresses.iter().take(ADDRESSES_MAX) {
                self.gossip_with(addr);
            }
            let is_settled = view.epoch().is_some() && view.is_whole();
            let pause = if is_settled {
                ALONE_PAUSE
            } else {
                self.config.gossip_interval
            };
            drop(timeout(pause, found.changed()).await);
        }
    }

    /// The seeds at which no node is known. Those that are names count only while this node knows no other at all.
    pub(super) fn silent_seeds(&self) -> Vec<String> {
        let nodes = self.roster().candidates();
        let is_silent = |seed: &&String| match seed.parse::<SocketAddr>() {
            Ok(addr) => {
                !is_own(addr, self.config.quic) && nodes.iter().all(|node| node.entry.quic != addr)
            }
            Err(_name) => nodes.len() <= 1,
        };
        self.config
            .seeds
            .iter()
            .filter(is_silent)
            .cloned()
            .collect()
    }

    /// Warns once if this node still waits for its first ring after a while. Failed dials are not logged as warnings,
    /// because they are normal while a cluster starts.
    pub(super) async fn warn_without_ring(self: Arc<Self>) {
        sleep(WARN_AFTER).await;
        let view = Arc::clone(&self.view.borrow());
        let birth = self.birth();
        if let Some(why) = birth.wait(&view) {
            warn!("no ring yet: {why}");
        }
    }
}

/// Whether a node must not place keys before it knows a ring. It would miss existing keys, and lose its writes when it
/// joins: whatever r and w are, it is a quorum by itself at level `one`. Only a node that is meant to be alone need not wait,
/// which has one replica of each key and names no nodes at all.
pub(super) const fn waits_for_ring(config: &Config) -> bool {
    config.params.n > 1
        || !config.seeds.is_empty()
        || !config.birth.is_empty()
        || config.birth_count > 0
        || config.joins_only
        || config.discovery.is_some()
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
pub(super) fn is_own(addr: SocketAddr, own: SocketAddr) -> bool {
    let is_localhost = |ip: IpAddr| ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST;
    // Nodes on one machine may differ only in their loopback address.
    let has_localhost = is_localhost(own.ip()) || !own.ip().is_loopback();
    addr == own || (addr.port() == own.port() && is_localhost(addr.ip()) && has_localhost)
}

fn is_address(seed: &str) -> bool {
    seed.parse::<SocketAddr>().is_ok()
}

const ALONE_PAUSE: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_secs(30);
/// Nodes that are started together have their ring long before.
pub(super) const WARN_AFTER: Duration = Duration::from_secs(30);
/// In a large cluster a few seeds are enough: they know the other nodes.
const ADDRESSES_MAX: usize = 16;
