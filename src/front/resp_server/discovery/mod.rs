//! Serves clients that look for their server, as in Redis Cluster or through a Sentinel.
//!
//! A node names itself as the primary, and lists other nodes that clients can reach, so that they have somewhere to go when it
//! dies. If it cannot serve, it sends them there. Nothing here runs unless one of the two modes is on.

mod cluster;
mod fellows;
pub(super) mod sentinel;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::StreamExt;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, timeout};
use tracing::{info, warn};

use self::fellows::{Fellow, Fellows};
use super::Shared;
use super::executor::Executor;
use quorate_command::{ClusterQuery, Reply, TopologyQuery, Typed, script_name};
use quorate_core::model::{MemoryLimit, NodeTag, lock};
use quorate_core::text::HostPort;
use quorate_core::wire::{ClientAddresses, SurveyTopic};
use quorate_node::pubsub::Channels;
use quorate_node::ring_wide::RingSurvey;

/// The state of cluster mode and Sentinel mode.
#[derive(Debug)]
pub(super) struct Discovery {
    fellows: Mutex<Fellows>,
    /// Mirrors [`Fellows::is_shut_out`], so that each command can read it without the lock.
    is_shut_out: AtomicBool,
    /// When the last survey ended.
    surveyed: watch::Sender<Option<Instant>>,
    survey_wanted: Notify,
    /// The Sentinel's own channels. Applications' messages do not reach them.
    channels: Channels,
    /// The IDs of the Sentinel's connections.
    sentinel_clients: Mutex<BTreeSet<u64>>,
    /// The primaries that clients have asked the Sentinel for.
    primaries: Mutex<BTreeSet<String>>,
}

impl Discovery {
    pub(super) fn new(memory: &Arc<MemoryLimit>) -> Self {
        Self {
            fellows: Mutex::default(),
            is_shut_out: AtomicBool::new(false),
            surveyed: watch::Sender::new(None),
            survey_wanted: Notify::new(),
            channels: Channels::new(memory),
            sentinel_clients: Mutex::default(),
            primaries: Mutex::default(),
        }
    }

    /// Whether this node sends its clients away.
    #[inline]
    pub(super) fn is_shut_out(&self) -> bool {
        self.is_shut_out.load(Ordering::Relaxed)
    }

    pub(super) fn on_sentinel_client(&self, client: u64) {
        lock(&self.sentinel_clients).insert(client);
    }

    /// A connection has ended.
    pub(super) fn forget(&self, client: u64) {
        if lock(&self.sentinel_clients).remove(&client) {
            self.channels.forget(client);
        }
    }
}

impl Shared {
    /// Watches this node and the others whenever cluster mode or Sentinel mode is on.
    pub(super) async fn run_discovery(self: Arc<Self>) {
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
                () = self.check_self() => {}
                () = Box::pin(self.survey_fellows()) => {}
            }
            *lock(&self.discovery.fellows) = Fellows::default();
            self.discovery.is_shut_out.store(false, Ordering::Relaxed);
        }
    }

    async fn check_self(&self) {
        let mut named = None;
        loop {
            sleep(CHECK_INTERVAL).await;
            named = self.announce_refuge(named);
            let is_shut_out = !self.facts.local().is_starting && self.facts.is_shut_out();
            if !lock(&self.discovery.fellows).on_check(is_shut_out) {
                continue;
            }
            self.discovery
                .is_shut_out
                .store(is_shut_out, Ordering::Relaxed);
            self.discovery.survey_wanted.notify_one();
            if is_shut_out {
                self.send_clients_away();
            } else {
                info!("this node serves clients in cluster and Sentinel mode again");
                self.announce_switch(None);
            }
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
        let of_sentinel = lock(&self.discovery.sentinel_clients).clone();
        for client in self.clients.all() {
            if client.local_address().is_some() && !of_sentinel.contains(&client.id) {
                client.kill();
            }
        }
    }

    async fn survey_fellows(&self) {
        let discovery = &self.discovery;
        let own = self.coordinator.node().self_tag;
        loop {
            if self.public_addresses().is_some() {
                let mut reports =
                    RingSurvey(&self.coordinator).survey::<ClientAddresses>(SurveyTopic::Addresses);
                while let Some((node, report)) = reports.next().await {
                    if let Some(addresses) = report.filter(|_| node != own) {
                        lock(&discovery.fellows).on_report(node, addresses);
                    }
                }
            }
            let lost = lock(&discovery.fellows).on_survey_end();
            discovery
                .surveyed
                .send_replace(Some(self.env.clock.monotonic()));
            let of_sentinels = lost.iter().filter(|(_, of)| of.sentinel.is_some());
            of_sentinels
                .take(fellows::LISTED_MAX)
                .for_each(|(_, of)| self.announce_switch(Some(of)));
            sleep(SURVEY_PAUSE).await;
            // A Sentinel's subscribers wait for news, whereas other clients ask.
            if discovery.channels.totals().1 == 0 {
                let _elapsed = timeout(IDLE_PAUSE, discovery.survey_wanted.notified()).await;
            }
        }
    }

    /// Waits briefly for a survey, if the answer to this query lists other nodes and the last survey is old.
    pub(super) async fn refresh_fellows(&self, query: TopologyQuery<'_>) {
        let lists_none = matches!(
            query,
            TopologyQuery::Role
                | TopologyQuery::Cluster(ClusterQuery::Routing | ClusterQuery::KeySlot(_))
        );
        let mut surveyed = self.discovery.surveyed.subscribe();
        let now = self.env.clock.monotonic();
        let is_recent = surveyed.borrow().is_some_and(|at| now < at + SURVEY_PAUSE);
        if !lists_none && !is_recent && self.public_addresses().is_some() {
            self.discovery.survey_wanted.notify_one();
            // A dead node makes a survey take long. The others have answered by then.
            let _elapsed = timeout(SURVEY_WAIT_MAX, surveyed.changed()).await;
        }
    }

    /// What other nodes tell their clients about this one. `None`: they cannot reach it, so it lists no others either.
    pub(super) fn public_addresses(&self) -> Option<ClientAddresses> {
        let config = self.config();
        let topology = Some(&config.topology).filter(|of| of.has_discovery())?;
        let pair = |address: HostPort| (address.host, address.port);
        let is_unfit = self.facts.local().is_starting
            || self.facts.is_stopping()
            || self.discovery.is_shut_out();
        Some(ClientAddresses {
            resp: pair(topology.public_address(self.listening_on?)?),
            sentinel: topology.public_sentinel().map(pair),
            is_cluster: topology.is_cluster,
            has_tls: config.tls.is_some(),
            serves: !is_unfit,
        })
    }

    /// The other nodes that serve clients with the same settings as this one's, and for which `has_mode` holds.
    fn fellows(&self, has_mode: impl Fn(&ClientAddresses) -> bool) -> Vec<Fellow> {
        let has_tls = self.config().tls.is_some();
        let own = self.coordinator.node().self_tag;
        lock(&self.discovery.fellows).serving(own, |of| of.has_tls == has_tls && has_mode(of))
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

    pub(crate) fn answer_topology(&self, query: TopologyQuery<'_>) -> Reply {
        match query {
            TopologyQuery::Role if self.reached.is_sentinel => Reply::Array(vec![
                text("sentinel"),
                Reply::Array(self.shared.primaries().iter().map(text).collect()),
            ]),
            // A Sentinel's client checks this before it uses a connection.
            TopologyQuery::Role
                if self.shared.discovery.is_shut_out()
                    && self.config.topology.sentinel.is_some() =>
            {
                Reply::Array(vec![
                    text("slave"),
                    text("?"),
                    Reply::Integer(0),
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
                self.answer_sentinel(query, name)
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
    fn of(fellow: Fellow) -> Self {
        let (node, addresses) = fellow;
        let (host, port) = addresses.resp;
        Self {
            id: id_of(node),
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

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const SURVEY_PAUSE: Duration = Duration::from_millis(500);
/// The additional pause between surveys while no client asks for other nodes.
const IDLE_PAUSE: Duration = Duration::from_secs(10);
/// How long a query waits for a survey: well below the timeouts that clients have.
const SURVEY_WAIT_MAX: Duration = Duration::from_millis(100);
/// The error for `CLUSTER` when cluster mode is off. Clients recognise a single server by the beginning of this text,
/// and of [`NO_SENTINEL`].
const NO_CLUSTER: &str =
    "ERR This instance has cluster support disabled: set cluster_mode = \"emulated\"";
const NO_SENTINEL: &str =
    "ERR unknown command 'sentinel' at this address: set sentinel_listen, and connect there";
