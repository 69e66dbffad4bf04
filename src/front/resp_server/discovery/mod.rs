//! Serves clients that look for their server, as in Redis Cluster or through a Sentinel.
//!
//! In cluster mode a node names itself as the primary. A Sentinel names the node that all Sentinels [choose](choice) for the
//! client. Both list other nodes, so that clients have somewhere to go. A node that cannot serve sends them there, if it knows
//! of a better one. Nothing here runs unless one of the two modes is on.

mod choice;
pub(super) mod cluster;
mod other_nodes;
mod rotation;
pub(super) mod sentinel;
mod switches;
mod watch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::{Instant, timeout};

use self::other_nodes::{OfferedNode, OtherNodes};
use self::rotation::Rotation;
use self::switches::Follower;
use super::Shared;
use super::executor::Executor;
use quorate_command::{Reply, TopologyQuery, Typed, script_name};
use quorate_core::model::{MemoryLimit, NodeTag, lock};
use quorate_core::text::HostPort;
use quorate_core::wire::ClientAddresses;
use quorate_node::state::pubsub::Channels;

/// The state of cluster mode and Sentinel mode.
#[derive(Debug, Default)]
pub(super) struct Discovery {
    other_nodes: Mutex<OtherNodes>,
    rotation: Mutex<Rotation<Instant>>,
    /// The result of the last check.
    offer: tokio::sync::watch::Sender<Arc<Offer>>,
    /// Mirrors [`OtherNodes::is_shut_out`].
    is_shut_out: AtomicBool,
    /// Mirrors [`OtherNodes::sends_away`], so that each command can read it without the lock.
    sends_away: AtomicBool,
    /// The Sentinel's own channels. Applications' messages do not reach them.
    channels: Channels,
    /// The Sentinel's connections, by their IDs.
    followers: Mutex<BTreeMap<u64, Follower>>,
    /// The primaries that clients have asked the Sentinel for.
    primaries: Mutex<BTreeSet<String>>,
}

/// The nodes that this node offers to clients.
#[derive(Debug, Default, PartialEq, Eq)]
struct Offer {
    /// This node. `None`: the clients of other nodes cannot reach it, so it lists no others either.
    own: Option<OfferedNode>,
    others: Vec<OfferedNode>,
    /// Whether this node has heard of the others since its start.
    is_informed: bool,
    is_starting: bool,
    /// Whether clients should leave this node: it stops, or it sends them away.
    is_leaving: bool,
}

impl Discovery {
    pub(super) fn new(memory: &Arc<MemoryLimit>) -> Self {
        Self {
            channels: Channels::new(memory),
            ..Self::default()
        }
    }

    /// Whether this node sends its clients away, because it cannot serve.
    #[inline]
    pub(super) fn sends_away(&self) -> bool {
        self.sends_away.load(Ordering::Relaxed)
    }

    /// A connection has ended.
    pub(super) fn forget(&self, client: u64) {
        if lock(&self.followers).remove(&client).is_some() {
            self.channels.forget(client);
        }
    }

    fn offer(&self) -> Arc<Offer> {
        Arc::clone(&self.offer.borrow())
    }
}

impl Shared {
    /// Waits briefly for this node's start, if a query asks for nodes: most clients keep the first answer for good.
    pub(super) async fn await_offer(&self, query: TopologyQuery<'_>) {
        use quorate_command::ClusterQuery as C;
        let lists_none = matches!(
            query,
            TopologyQuery::Role | TopologyQuery::Cluster(C::Routing | C::KeySlot(_))
        );
        if !lists_none && self.public_addresses().is_some() {
            let mut offers = self.discovery.offer.subscribe();
            let is_settled = offers.wait_for(|offer| offer.is_informed && !offer.is_starting);
            drop(timeout(START_WAIT_MAX, is_settled).await);
        }
    }

    /// The host and port of the primary, if clients are told that it is not this node. Every command that shows a role goes by
    /// this. Each client of the Sentinel has its own primary, which is shown as unknown.
    pub(super) fn other_primary(&self) -> Option<(String, u16)> {
        let of_cluster = self.refuge().map(|server| (server.host, server.port));
        let is_left = self.discovery.sends_away() && self.config().topology.sentinel.is_some();
        of_cluster.or_else(|| is_left.then(|| ("?".to_owned(), 0)))
    }

    /// What other nodes tell their clients about this one. `None`: they cannot reach it, so it lists no others either.
    pub(super) fn public_addresses(&self) -> Option<ClientAddresses> {
        let config = self.config();
        let topology = Some(&config.topology).filter(|topology| topology.has_discovery())?;
        let pair = |address: HostPort| (address.host, address.port);
        let is_unfit = self.facts.local().is_starting
            || self.facts.is_stopping()
            || self.discovery.is_shut_out.load(Ordering::Relaxed);
        Some(ClientAddresses {
            resp: pair(topology.public_address(self.listening_on?)?),
            sentinel: topology.public_sentinel().map(pair),
            is_cluster: topology.is_cluster,
            has_tls: config.tls.is_some(),
            serves: !is_unfit,
        })
    }
}

impl Executor<'_> {
    pub(crate) fn mode(&self) -> &'static str {
        if self.reached.is_sentinel {
            "sentinel"
        } else {
            self.config.topology.mode()
        }
    }

    /// The role in the reply to `HELLO`. A Sentinel has none.
    pub(crate) fn role(&self) -> Option<&'static str> {
        let role = self.shared.other_primary().map_or("master", |_| "replica");
        (!self.reached.is_sentinel).then_some(role)
    }

    pub(crate) async fn answer_topology(&self, query: TopologyQuery<'_>) -> Reply {
        match query {
            TopologyQuery::Role if self.reached.is_sentinel => Reply::Array(vec![
                text("sentinel"),
                Reply::Array(self.shared.primaries().iter().map(text).collect()),
            ]),
            // A Sentinel's client checks this before it uses a connection.
            TopologyQuery::Role if let Some((host, port)) = self.shared.other_primary() => {
                Reply::Array(vec![
                    text("slave"),
                    text(host),
                    Reply::integer(port),
                    text("connect"),
                    Reply::Integer(-1),
                ])
            }
            TopologyQuery::Role => Reply::Array(vec![
                text("master"),
                Reply::Integer(0),
                Reply::Array(Vec::new()),
            ]),
            TopologyQuery::Cluster(query) if self.config.topology.is_cluster => {
                self.answer_cluster(query)
            }
            TopologyQuery::Cluster(_) => Reply::error(NO_CLUSTER),
            TopologyQuery::Sentinel(query, name) if self.reached.is_sentinel => {
                let origin = self.shared.on_asked(self.session.client().id);
                let ended = self.shared.ended_neighbour(origin).await;
                self.answer_sentinel(query, name, &self.monitored(origin, ended))
            }
            TopologyQuery::Sentinel(..) => Reply::error(NO_SENTINEL),
            TopologyQuery::SentinelInfo => self.sentinel_info(),
        }
    }

    /// This node, at the address where this client finds it.
    fn own_server(&self) -> Server {
        let id = id_of(self.shared.coordinator.node().self_tag);
        let (host, port) = self.own_address();
        Server { id, host, port }
    }

    fn own_address(&self) -> (String, u16) {
        if let Some(HostPort { host, port }) = self.config.topology.announced.clone() {
            return (host, port);
        }
        let local = self.session.client().local_address();
        let Some(listen) = self.shared.listening_on.or(local) else {
            return (String::new(), 0);
        };
        let ip = local
            .filter(|_| listen.ip().is_unspecified())
            .unwrap_or(listen)
            .ip();
        (
            self.reached
                .name
                .clone()
                .unwrap_or_else(|| ip.to_canonical().to_string()),
            listen.port(),
        )
    }
}

/// A node, as clients are told of it.
struct Server {
    id: String,
    host: String,
    port: u16,
}

impl Server {
    fn of(offered: &OfferedNode) -> Self {
        let (node, server) = offered;
        let (host, port) = server.addresses.resp.clone();
        Self {
            id: id_of(*node),
            host,
            port,
        }
    }
}

/// The ID by which clients know a node: forty hexadecimal digits, which stay the same after a restart.
fn id_of(node: NodeTag) -> String {
    script_name(&node.0.to_le_bytes())
}

fn text(text: impl AsRef<str>) -> Reply {
    Reply::bulk(text.as_ref().as_bytes())
}

fn verbatim(text: String) -> Reply {
    Reply::Typed(Typed::Verbatim("txt".to_owned(), text.into()))
}

fn named(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Named(
        fields
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .collect(),
    )
}

/// How long a query waits for this node's start: less than the timeouts that clients have.
const START_WAIT_MAX: Duration = Duration::from_millis(400);
/// The error for `CLUSTER` when cluster mode is off. Clients recognise a single server by the beginning of this text,
/// and of [`NO_SENTINEL`].
const NO_CLUSTER: &str =
    "ERR This instance has cluster support disabled: set cluster_mode = \"emulated\"";
const NO_SENTINEL: &str =
    "ERR unknown command 'sentinel' at this address: set sentinel_listen, and connect there";
