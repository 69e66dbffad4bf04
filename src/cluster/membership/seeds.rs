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
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::{Birth, Inner};

/// The addresses of each name that was looked up.
pub(super) type Resolved = BTreeMap<String, BTreeSet<SocketAddr>>;

impl Inner {
    /// Gossips with the current addresses of the seeds that are names, for as long as the environment's tasks run.
    pub(super) async fn follow_seeds(self: Arc<Self>) {
        let names: BTreeSet<_> = self
            .config
            .seeds
            .iter()
            .filter(|seed| !is_address(seed))
            .collect();
        let lookups = names.iter().map(|name| self.follow_name(name));
        if !names.is_empty() {
            tokio::join!(join_all(lookups), self.greet_seeds());
        }
    }

    /// Looks up one name again and again. A lookup cannot be cancelled, so the next one begins only when it has ended.
    async fn follow_name(&self, name: &str) {
        let mut has_warned = false;
        loop {
            let addresses = lookup_host(name).await.map(BTreeSet::from_iter);
            self.found_seeds.send_modify(|found| {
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
    async fn greet_seeds(&self) {
        let mut found = self.found_seeds.subscribe();
        loop {
            let of_names = found.borrow_and_update().clone();
            let mut addresses: BTreeSet<_> = of_names.values().flatten().copied().collect();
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

    /// Each address that the seeds stand for, as it is shown. A name that is not resolved has none.
    pub(super) fn seed_addresses(&self) -> Vec<(String, Option<SocketAddr>)> {
        let found = self.found_seeds.borrow();
        let of_seed = |seed: &String| {
            if let Ok(addr) = seed.parse() {
                return vec![(seed.clone(), Some(addr))];
            }
            // A node with two address families is listed twice.
            let addresses = found.get(seed).into_iter().flatten();
            let usable = addresses.filter(|addr| addr.is_ipv4() == self.config.quic.is_ipv4());
            let shown =
                Vec::from_iter(usable.map(|addr| (format!("{seed} ({addr})"), Some(*addr))));
            match shown.is_empty() {
                true => vec![(seed.clone(), None)],
                false => shown,
            }
        };
        self.config.seeds.iter().flat_map(of_seed).collect()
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
        let has_ring = self.view.borrow().epoch().is_some();
        if !has_ring && let Birth::Waits(why) = self.birth() {
            warn!("no ring yet: {why}");
        }
    }
}

/// Whether an address is that of this node, or its port on this machine.
pub(super) fn is_own(addr: SocketAddr, own: SocketAddr) -> bool {
    let is_localhost = |ip: IpAddr| ip == Ipv4Addr::LOCALHOST || ip == Ipv6Addr::LOCALHOST;
    // Nodes on one machine may differ only in their loopback address. Debian gives a machine's own name the address 127.0.1.1.
    let is_here = match own.ip().is_loopback() {
        true => is_localhost(own.ip()) && is_localhost(addr.ip()),
        false => addr.ip().is_loopback(),
    };
    addr == own || (addr.port() == own.port() && is_here)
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
