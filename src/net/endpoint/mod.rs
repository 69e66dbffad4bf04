//! The QUIC endpoint of a node: one UDP socket and port for all traffic with its peers.

pub(crate) mod admin;
mod attaching;
pub(crate) mod background;
pub(crate) mod connections;
pub(crate) mod dial;
pub(crate) mod goodbye;
mod housekeeping;
pub(crate) mod hub;
pub(crate) mod link;
pub(crate) mod namesakes;
pub(crate) mod peers;
pub(crate) mod refusals;
mod silence;
mod traffic;
pub(crate) mod versions;

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, RwLock};
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use thiserror::Error;
use tokio::sync::{Notify, Semaphore, mpsc, oneshot, watch};
use tokio::time::Instant;
use tracing::warn;

use self::background::{CLIENTS_MAX, SECOND_DIALS_MAX};
use self::connections::Otherwise;
use self::dial::DialBook;
use self::hub::{Hub, NetStats, SilenceReports, Trust, ZoneTraffic};
use self::peers::{CloseCode, Link, PeerFacts, Peers};
use self::refusals::{Refusals, RefusedConnection};
use self::versions::ConnectedVersions;
use super::gossip::{GossipMessage, GossipNet, OnSilence};
use super::lane::{Frames, LaneQueue};
use super::listen::listen_advice;
use super::quic::alpn::Protocol;
use super::quic::tls::{quic_client, quic_server};
use super::quic::{self, SOCKET_BUFFER_BYTES, node_transport_config, socket_buffers};
use super::transport::{
    AdminService, CallError, Lane, Operations, PeerService, ReplySink, Response, Transport,
};
use super::trust::{Credentials, Identity, TlsError};
use quorate_core::model::{MemoryLimit, Metric, NodeId, NodeTag, lock, write_lock};
use quorate_core::wire::{call, frame_bytes_max};
use quorate_env::Env;

/// Settings of the endpoint.
#[derive(Debug, Clone)]
pub struct Config {
    /// The UDP address to listen on.
    pub listen: SocketAddr,
    /// The UDP port for large values and background work. 0: any free one.
    pub background_port: u16,
    /// The maximum size of a value in bytes. It determines the maximum size of a frame.
    pub value_bytes_max: usize,
    /// The maximum length of a collection.
    pub record_bytes_max: usize,
    /// The memory limit of the node. Frames may use a part of it.
    pub memory: Arc<MemoryLimit>,
}

/// Why an endpoint cannot be opened.
#[derive(Debug, Error)]
pub enum NetError {
    /// The address is in use or does not belong to this machine.
    #[error("cannot listen on UDP {addr} ({setting}): {cause}; {}", listen_advice(.addr, .cause))]
    Bind {
        /// The address.
        addr: SocketAddr,
        /// The setting that contains the address or its port.
        setting: &'static str,
        /// The error of the operating system.
        cause: std::io::Error,
    },
    /// No TLS configuration can be made from the certificates.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// There is no tokio runtime.
    #[error("cannot start the QUIC endpoint: {0}")]
    Runtime(std::io::Error),
}

impl NetError {
    /// Whether another process uses the address.
    #[must_use]
    pub fn is_in_use(&self) -> bool {
        matches!(self, Self::Bind { cause, .. } if cause.kind() == std::io::ErrorKind::AddrInUse)
    }
}

/// A node's QUIC endpoint. Clones share it.
#[derive(Debug, Clone)]
pub struct Endpoint(pub(super) Arc<Hub>);

impl Endpoint {
    /// Opens the socket. Nothing is accepted before [`Endpoint::serve`].
    pub fn bind(config: &Config, credentials: &Credentials, env: &Env) -> Result<Self, NetError> {
        let configs = quic_configs(credentials, Some(config.listen))?;
        let socket = bind(config.listen, "quic_listen")?;
        let socket_buffers = socket_buffers(&socket);
        let quic = open(socket, configs.first)?;
        let background = {
            let address = (config.listen.ip(), config.background_port).into();
            let socket = bind(address, "quic_background_port")?;
            let _background = env.tasks.in_background();
            open(socket, configs.second)?
        };
        let trust = Trust {
            credentials: credentials.clone(),
            dialling: configs.dialling,
            dialling_second: configs.dialling_second,
            generation: 0,
        };
        let (gossip_in, gossip_out) = mpsc::channel(RECEIVED_GOSSIP_MAX);
        Ok(Self(Arc::new(Hub {
            quic,
            background_port: background.local_addr().ok().map(|address| address.port()),
            background,
            served: Mutex::default(),
            namesakes: Mutex::default(),
            process: env.rng.next_u64(),
            self_id: credentials.name().clone(),
            cluster: credentials.identity().cluster().to_owned(),
            trust: RwLock::new(trust),
            socket_buffers,
            env: env.clone(),
            peers: Peers::new(),
            versions: ConnectedVersions::default(),
            dials: Mutex::new(DialBook::new(env.rng.clone())),
            dials_changed: Notify::new(),
            second_dials: Arc::new(Semaphore::new(SECOND_DIALS_MAX)),
            busy: Mutex::default(),
            has_busy: Notify::new(),
            has_outdated: Notify::new(),
            attaching: Mutex::default(),
            silence: SilenceReports::default(),
            services: Mutex::default(),
            clients: Semaphore::new(CLIENTS_MAX),
            gossip_in,
            gossip_out: Mutex::new(Some(gossip_out)),
            stats: NetStats::default(),
            traffic: ZoneTraffic::default(),
            refusals: Refusals::default(),
            frame_bytes_max: frame_bytes_max(config.record_bytes_max),
            frames: Arc::new(Frames::new(&config.memory)),
            client_frames: Arc::new(Frames::of_clients(
                &config.memory,
                frame_bytes_max(config.value_bytes_max),
            )),
        })))
    }

    /// Accepts connections, dials the peers that membership asks for, and serves the requests of
    /// peers. Ends with the tasks of the environment.
    pub fn serve(&self, service: Arc<dyn PeerService>) {
        if lock(&self.0.services)
            .peers
            .replace(Arc::clone(&service))
            .is_some()
        {
            return;
        }
        let report = move |peers, clients| {
            service.on_older_peers(peers);
            service.on_older_clients(clients);
        };
        self.0.versions.report_to(Some(Box::new(report)));
        let tasks = &self.0.env.tasks;
        tasks.spawn_named(
            "the QUIC listener",
            Arc::clone(&self.0).accept_all(self.0.quic.clone()),
        );
        tasks.spawn_named("the timer of calls", Arc::clone(&self.0).expire_calls());
        tasks.spawn_named("the dialler", Arc::clone(&self.0).dial_wanted());
        tasks.spawn_named(
            "the renewal of connections",
            Arc::clone(&self.0).renew_connections(),
        );
        let _background = tasks.in_background();
        tasks.spawn_named(
            "the background listener",
            Arc::clone(&self.0).accept_all(self.0.background.clone()),
        );
    }

    /// Serves native clients from now on.
    pub fn serve_clients(&self, service: Arc<dyn PeerService>) {
        lock(&self.0.services).clients = Some(service);
    }

    /// Serves admins from now on.
    pub fn serve_admins(&self, service: Arc<dyn AdminService>) {
        lock(&self.0.services).admins = Some(service);
    }

    /// Uses other credentials from now on, for itself and to check peers. No request is lost: if
    /// the certificate of this node is new, connections to peers are replaced before the old ones
    /// are closed. Peers with a revoked certificate are disconnected at once. Peers whose authority
    /// is no longer trusted are disconnected unless a new connection shows that they have another
    /// certificate.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), NetError> {
        let configs = quic_configs(credentials, self.local_addr().ok())?;
        {
            let mut trust = write_lock(&self.0.trust);
            let is_new = !credentials.has_certificate_of(&trust.credentials);
            self.0.quic.set_server_config(Some(configs.first));
            self.0.background.set_server_config(Some(configs.second));
            *trust = Trust {
                credentials: credentials.clone(),
                dialling: configs.dialling,
                dialling_second: configs.dialling_second,
                generation: trust.generation + u64::from(is_new),
            };
        }
        let now = self.0.env.clock.wall();
        for link in self.0.peers.all() {
            let chain = link.chain();
            let Err(reason) = credentials.still_trusts(&chain, now) else {
                continue;
            };
            if credentials.has_revoked(&chain) {
                warn!(peer = %link.id, %reason, "disconnected: its certificate is no longer trusted");
                link.close(CloseCode::NotAdmitted);
            } else {
                let inner = Arc::clone(&self.0);
                self.0
                    .env
                    .tasks
                    .spawn(inner.replace(link, Otherwise::Close));
            }
        }
        self.0.close_untrusted();
        self.0.replace_outdated();
        self.0.has_outdated.notify_one();
        Ok(())
    }

    /// How many connections to peers still use an earlier certificate of this node. They are being
    /// replaced.
    #[must_use]
    pub(crate) fn outdated_connections(&self) -> usize {
        let generation = self.0.trust().generation;
        let links = self.0.peers.all();
        links
            .iter()
            .filter(|link| link.generation < generation)
            .count()
    }

    /// The credentials in use.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        self.0.credentials()
    }

    /// The identity in the certificate of a connected peer.
    #[must_use]
    pub fn certified_as(&self, peer: &NodeId) -> Option<Identity> {
        let chain = self.0.peers.link(peer.tag())?.chain();
        Identity::from_certificate(chain.first()?).ok()
    }

    /// The sizes of the socket's receive and send buffers in bytes, as granted by the kernel, and
    /// the size that was requested.
    #[must_use]
    pub fn socket_buffers(&self) -> (usize, usize, usize) {
        let (receive, send) = self.0.socket_buffers;
        (receive, send, SOCKET_BUFFER_BYTES)
    }

    /// The connected peers.
    #[must_use]
    pub fn peer_facts(&self) -> Vec<PeerFacts> {
        let links = self.0.peers.all().into_iter();
        links.map(|link| link.facts()).collect()
    }

    /// The last connections that were refused, by this node or by the other side.
    #[must_use]
    pub fn refusals(&self) -> Vec<RefusedConnection> {
        self.0.refusals.all()
    }

    /// The address the socket is bound to.
    pub fn local_addr(&self) -> std::io::Result<SocketAddr> {
        self.0.quic.local_addr()
    }

    /// The memory of frames from and for peers, in bytes.
    #[must_use]
    pub fn frame_bytes(&self) -> u64 {
        (self.0.frames.bytes() + self.0.client_frames.bytes()) as u64
    }

    /// The metrics of the endpoint.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        let mut rows = self.0.stats.metrics();
        rows.extend(self.0.traffic_metrics());
        let help = "Connections that use an earlier certificate of this node and will be replaced";
        let outdated = self.outdated_connections() as u64;
        rows.push(Metric::gauge("peer_connections_outdated", help, outdated));
        let help = "Connections to peers for large values and background work. If it stays 0 while large values are written, a firewall may block quic_background_port";
        let links = self.0.peers.all();
        let second = links.iter().filter(|link| link.has_second()).count() as u64;
        rows.push(Metric::gauge("peer_background_connections", help, second));
        let help = "Always 0: proxies keep no connections to each other";
        rows.push(Metric::gauge("peer_connections_parked", help, 0));
        let clients = self.0.connected_clients() as u64;
        rows.push(Metric::gauge(
            "native_clients",
            "Native clients connected; at most 4096",
            clients,
        ));
        for peer in self.peer_facts() {
            let help = "Smoothed round-trip time to a peer";
            let round_trip = peer.round_trip.as_secs_f64();
            let round_trip = Metric::fraction("peer_round_trip_seconds", help, round_trip);
            let help = "Packets sent on the current connection to a peer";
            let sent = Metric::count("peer_packets_sent", help, peer.sent_packets);
            let help = "Packets lost on the way to a peer, on the current connection";
            let lost = Metric::count("peer_packets_lost", help, peer.lost_packets);
            let id = peer.id.as_str();
            rows.extend([round_trip, sent, lost].map(|row| row.of("peer", id)));
        }
        rows
    }
}

impl Transport for Endpoint {
    fn call(
        &self,
        to: NodeTag,
        lane: Lane,
        operations: &Operations,
        deadline: Instant,
        sink: Box<dyn ReplySink>,
    ) -> Result<(), CallError> {
        let link = self.0.peers.link(to);
        let link = link.filter(|link| !link.is_of_other_ring.load(Ordering::Relaxed));
        let link = link.ok_or(CallError::Unreachable)?;
        let second = match lane {
            Lane::Foreground | Lane::Medium => None,
            Lane::Large | Lane::Bulk => self.0.second(&link),
        };
        let queue = second.as_ref().unwrap_or(&link).lane(lane);
        self.call_on(&link, queue, operations, deadline, sink)
    }

    fn connection(&self, to: NodeTag) -> Option<u64> {
        Some(self.0.peers.link(to)?.number)
    }

    fn round_trip(&self, to: NodeTag) -> Option<Duration> {
        Some(self.0.peers.link(to)?.connection.rtt())
    }

    fn disconnect(&self, from: NodeTag) {
        if let Some(link) = self.0.peers.link(from) {
            link.close(CloseCode::Silent);
        }
    }
}

impl Endpoint {
    /// `queue`: a lane of `link` or of its second connection.
    fn call_on(
        &self,
        link: &Arc<Link>,
        queue: &LaneQueue,
        operations: &Operations,
        deadline: Instant,
        sink: Box<dyn ReplySink>,
    ) -> Result<(), CallError> {
        let budget = deadline.saturating_duration_since(self.0.env.clock.monotonic());
        let queued = queue.call(operations, deadline, budget, sink);
        self.0.on_call(link);
        if queued == Err(CallError::Busy) {
            self.0.stats.busy_calls.fetch_add(1, Ordering::Relaxed);
        }
        queued
    }
}

#[async_trait]
impl GossipNet for Endpoint {
    fn send_gossip(&self, to: SocketAddr, message: Bytes) {
        let sent = match self.0.peers.link_at(to) {
            Some(link) => link.gossip.try_send(message).is_ok(),
            None => {
                self.0.want(to, None);
                false
            }
        };
        let stats = &self.0.stats;
        let counter = if sent {
            &stats.sent_gossip
        } else {
            &stats.dropped_gossip
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    fn take_gossip(&self) -> Option<mpsc::Receiver<GossipMessage>> {
        lock(&self.0.gossip_out).take()
    }

    fn meet(&self, id: &NodeId, addr: SocketAddr) {
        if *id != self.0.self_id && self.0.peers.link(id.tag()).is_none() {
            self.0.want(addr, Some(id.clone()));
        }
    }

    fn answered_at(&self, addr: SocketAddr) -> Option<NodeId> {
        lock(&self.0.dials).answered_at(addr)
    }

    fn background_port(&self) -> Option<u16> {
        self.0.background_port
    }

    fn on_background_port(&self, peer: NodeTag, port: u16) {
        if let Some(link) = self.0.peers.link(peer) {
            link.set_background_port(port);
        }
    }

    fn on_other_rings(&self, peers: &[NodeTag]) {
        self.0.versions.on_other_rings(peers);
        for link in self.0.peers.all() {
            let is_other = peers.contains(&link.id.tag());
            link.is_of_other_ring.store(is_other, Ordering::Relaxed);
        }
    }

    fn probe(&self, peer: NodeTag) {
        if let Some(link) = self.0.peers.link(peer) {
            link.probe();
        }
    }

    fn report_silence(&self, report: OnSilence) {
        self.0.silence.0.get_or_init(|| report);
    }

    fn peers(&self) -> watch::Receiver<Arc<BTreeMap<NodeId, SocketAddr>>> {
        self.0.peers.watch()
    }

    async fn fetch_table(&self, peer: &NodeId) -> Result<Bytes, CallError> {
        let mut operations = Operations::default();
        operations.push(call::Members);
        let deadline = self.0.env.clock.monotonic() + FETCH_TABLE_MAX;
        let (sender, receiver) = oneshot::channel();
        let on_response = move |response: Result<Response<'_>, CallError>| {
            let table = match response {
                Ok(mut response) => match response.reply_to::<call::Members>()? {
                    Ok(table) => Ok(response.frame.slice_ref(table.encoded)),
                    Err(_) => Err(CallError::ConnectionLost),
                },
                Err(error) => Err(error),
            };
            // An error means that the caller no longer waits.
            drop(sender.send(table));
            Ok(())
        };
        let sink = Box::new(on_response);
        let link = self.0.peers.link(peer.tag());
        let link = link.ok_or(CallError::Unreachable)?;
        // It is not worth the handshake of a second connection.
        self.call_on(&link, link.lane(Lane::Bulk), &operations, deadline, sink)?;
        receiver.await.unwrap_or(Err(CallError::ConnectionLost))
    }
}

/// The configurations for accepting and for dialling, for first and second connections.
struct QuicConfigs {
    first: quinn::ServerConfig,
    second: quinn::ServerConfig,
    dialling: quinn::ClientConfig,
    dialling_second: quinn::ClientConfig,
}

fn quic_configs(
    credentials: &Credentials,
    local: Option<SocketAddr>,
) -> Result<QuicConfigs, NetError> {
    let transport = Arc::new(node_transport_config(local));
    let server = |protocols: &[Protocol]| {
        let alpns: Vec<_> = protocols
            .iter()
            .flat_map(|protocol| protocol.alpns())
            .collect();
        let mut server = quinn::ServerConfig::with_crypto(quic_server(credentials, &alpns)?);
        server.transport_config(Arc::clone(&transport));
        Ok::<_, TlsError>(server)
    };
    let client = |protocol: Protocol| {
        let mut client = quinn::ClientConfig::new(quic_client(credentials, &protocol.alpns())?);
        client.transport_config(Arc::clone(&transport));
        Ok::<_, TlsError>(client)
    };
    Ok(QuicConfigs {
        first: server(&[Protocol::Peer, Protocol::Admin, Protocol::Client])?,
        second: server(&[Protocol::Second])?,
        dialling: client(Protocol::Peer)?,
        dialling_second: client(Protocol::Second)?,
    })
}

/// `setting`: which one has the address or port.
fn bind(addr: SocketAddr, setting: &'static str) -> Result<UdpSocket, NetError> {
    quic::bind(addr).map_err(|cause| NetError::Bind {
        addr,
        setting,
        cause,
    })
}

fn open(socket: UdpSocket, server: quinn::ServerConfig) -> Result<quinn::Endpoint, NetError> {
    quic::open(socket, Some(server)).map_err(NetError::Runtime)
}

const RECEIVED_GOSSIP_MAX: usize = 1_024;
const FETCH_TABLE_MAX: Duration = Duration::from_secs(5);
