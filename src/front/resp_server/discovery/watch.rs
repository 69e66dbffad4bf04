//! Follows this node and the others, and acts when clients have to move.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tracing::{info, warn};

use super::Offer;
use super::choice::announced_ip;
use super::other_nodes::{OfferedNode, OtherNodes, PortProbe};
use super::switches::Origin;
use crate::resp_server::Shared;
use quorate_cluster::membership::ListedServer;
use quorate_core::model::{NodeTag, lock};

impl Shared {
    /// Watches this node and the others whenever cluster mode or Sentinel mode is on.
    pub(crate) async fn run_discovery(self: Arc<Self>) {
        let mut config = self.config.subscribe();
        while config
            .wait_for(|config| config.topology.has_discovery())
            .await
            .is_ok()
        {
            tokio::select! {
                biased;
                () = self.drained() => return,
                () = async { drop(config.wait_for(|config| !config.topology.has_discovery()).await) } => {}
                () = self.keep_checking() => {}
                () = Box::pin(self.keep_probing()) => {}
            }
            let discovery = &self.discovery;
            *lock(&discovery.other_nodes) = OtherNodes::default();
            discovery.offer.send_replace(Arc::default());
            discovery.sends_away.store(false, Ordering::Relaxed);
        }
    }

    async fn keep_checking(&self) {
        let mut checks_to_repeat = self.facts.local().is_restart.then_some(RETURN_CHECKS);
        loop {
            self.check_discovery();
            if !self.discovery.offer().is_starting {
                if checks_to_repeat == Some(0) {
                    self.announce_return();
                }
                checks_to_repeat = checks_to_repeat.and_then(|checks| checks.checked_sub(1));
            }
            sleep(CHECK_INTERVAL).await;
        }
    }

    /// Decides anew where clients should be, and tells those that have to move.
    pub(crate) fn check_discovery(&self) {
        let discovery = &self.discovery;
        let config = self.config();
        if !config.topology.has_discovery() {
            return;
        }
        let node = self.coordinator.node();
        let local = self.facts.local();
        let shut_out = self.facts.shut_out().filter(|_| !local.is_starting);
        let mut list = self.facts.server_list();
        let listed_own = list.nodes.remove(&node.self_tag);
        let published = self.public_addresses();
        list.nodes.retain(|_, server| {
            published
                .as_ref()
                .is_some_and(|own| own.is_like(&server.addresses))
        });

        // Locked until all is published, so that an older state never replaces a newer one.
        let mut other_nodes = lock(&discovery.other_nodes);
        other_nodes.on_check(list.nodes, shut_out, self.env.clock.monotonic());
        let sends_away = other_nodes.sends_away(config.levels.has_level_one());
        let is_shut_out = other_nodes.is_shut_out();
        discovery.is_shut_out.store(is_shut_out, Ordering::Relaxed);
        let addresses = self.public_addresses();
        if addresses != published {
            node.replica()
                .inspect(|replica| replica.survey.addresses_changed.notify_one());
        }
        let was_informed = discovery.offer.borrow().is_informed;
        let offer = Offer {
            own: addresses.map(|addresses| {
                let server = ListedServer {
                    addresses,
                    machine: listed_own.map_or(config.topology.machine, |own| own.machine),
                    is_proxy: node.neighbours.is_proxy(),
                };
                (node.self_tag, server)
            }),
            // A node that keeps its clients although it is shut out knows of no better one.
            others: if is_shut_out && !sends_away {
                Vec::new()
            } else {
                other_nodes.others()
            },
            is_informed: was_informed || !list.is_partial || local.uptime_s >= UNINFORMED_MAX_S,
            is_starting: local.is_starting,
            is_leaving: sends_away || self.facts.is_stopping(),
        };
        let is_news = **discovery.offer.borrow() != offer;
        if is_news {
            discovery.offer.send_replace(Arc::new(offer));
        }
        let sent_away = discovery.sends_away.swap(sends_away, Ordering::Relaxed);
        self.announce_switches(is_news);
        if sends_away && !sent_away {
            self.send_clients_away();
        } else if sent_away && !sends_away {
            info!("this node serves clients in cluster and Sentinel mode again");
        }
    }

    /// Closes the TCP connections for commands. Their clients then ask again where to go.
    fn send_clients_away(&self) {
        if self.config().topology.sentinel.is_none() && self.refuge().is_none() {
            return;
        }
        warn!(
            "this node cannot serve, and sends clients in cluster and Sentinel mode to other nodes"
        );
        let of_sentinel = lock(&self.discovery.followers);
        for client in self.clients.all() {
            if client.local_address().is_some() && !of_sentinel.contains_key(&client.id) {
                client.kill();
            }
        }
    }

    /// While this node is shut out, finds out whether the others still run. Gossip cannot tell.
    async fn keep_probing(&self) {
        let other_nodes = &self.discovery.other_nodes;
        loop {
            let nodes = lock(other_nodes).to_probe(self.coordinator.node().self_tag);
            if nodes.is_empty() {
                sleep(CHECK_INTERVAL).await;
                continue;
            }
            let probes = join_all(
                nodes
                    .iter()
                    .map(async |offered| (offered.0, probe(offered, PROBE_MAX).await)),
            )
            .await;
            lock(other_nodes).on_probes(probes.into_iter().collect());
            sleep(PROBE_PAUSE).await;
        }
    }

    /// The node at a client's own address, if its process has ended. That client is the first to notice, and asks another
    /// Sentinel seconds before gossip can tell.
    pub(super) async fn ended_neighbour(&self, origin: Origin) -> Option<NodeTag> {
        let Origin::Host(peer) = origin else {
            return None;
        };
        let offer = self.discovery.offer();
        let is_neighbour =
            |offered: &&OfferedNode| announced_ip(&offered.1) == Some(peer.to_canonical());
        let primary = offer
            .ranked(origin)
            .into_iter()
            .next()
            .filter(is_neighbour)?;
        let has_ended = primary.0 != self.coordinator.node().self_tag
            && probe(primary, CLIENT_PROBE_MAX).await == PortProbe::Refused;
        has_ended.then_some(primary.0)
    }
}

async fn probe(offered: &OfferedNode, wait_max: Duration) -> PortProbe {
    let (host, port) = &offered.1.addresses.resp;
    match timeout(wait_max, TcpStream::connect((host.as_str(), *port))).await {
        Ok(Ok(_)) => PortProbe::Accepted,
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => PortProbe::Refused,
        Ok(Err(_)) | Err(_) => PortProbe::Unanswered,
    }
}

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Within so many checks after a restart, the Sentinel's subscribers have connected again.
const RETURN_CHECKS: u32 = 10;
/// A probe ends about when this node is sure that it is shut out.
const PROBE_MAX: Duration = Duration::from_millis(300);
/// A client waits for such a probe. Twice the longest round trip that the defaults support.
const CLIENT_PROBE_MAX: Duration = Duration::from_millis(90);
const PROBE_PAUSE: Duration = Duration::from_secs(1);
/// After so many seconds, the nodes of which a new node has not heard are taken to be down.
const UNINFORMED_MAX_S: u64 = 5;
