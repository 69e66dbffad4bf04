//! The connections of a native client: one to each node.

use std::fmt::Debug;
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use thiserror::Error;
use tokio::time::{Instant, sleep, timeout};
use tracing::warn;

use super::endpoint::link::call_lane;
use super::endpoint::peers::{CloseCode, Link, Opened, Peers};
use super::endpoint::versions::{ConnectedVersions, Counted};
use super::lane::Frames;
use super::quic;
use super::quic::alpn::{Protocol, no_common_version};
use super::quic::tls::{SERVER_NAME, peer_identity, quic_client};
use super::transport::{CallError, Lane, Operations, ReplySink, Transport};
use super::trust::verifier::plain_text;
use super::trust::{Credentials, TlsError};
use quorate_core::model::{NodeTag, lock};
use quorate_core::wire::frame_bytes_max;
use quorate_env::Env;

/// A transport whose connections are opened by its user.
#[async_trait]
pub trait Dialler: Transport {
    /// Connects to the node at `HOST:PORT`, unless the expected one is connected already. Returns which node it is.
    async fn dial(&self, address: &str, expected: Option<NodeTag>) -> Result<NodeTag, DialError>;

    /// Sets the port that a connected node has for large values.
    fn set_background_port(&self, _node: NodeTag, _port: u16) {}

    /// Reports the oldest wire version of the open connections whenever it changes, and before an older connection is used.
    /// The endpoint of a node reports to its [`PeerService`](super::PeerService) instead.
    fn report_oldest_to(&self, _report: Box<dyn Fn(u32) + Send>) {}

    /// Why a node has closed its connection last, if one has.
    fn refusal(&self) -> Option<Rejection> {
        None
    }
}

/// Why there is no connection to a node.
#[derive(Debug, Error)]
pub enum DialError {
    /// The name cannot be resolved, or no socket can be opened.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// Nothing replies.
    #[error("no reply: is this the UDP port of a node's quic_listen?")]
    Silent,
    /// One side does not accept the other.
    #[error("{0}")]
    Handshake(String),
}

/// The QUIC endpoint of a native client. Its connections end with the tasks of its environment.
#[derive(Debug)]
pub struct ClientEndpoint {
    env: Env,
    dialling: Mutex<quinn::ClientConfig>,
    /// For IPv4 and for IPv6, each opened when it is needed.
    sockets: Mutex<[Option<quinn::Endpoint>; 2]>,
    nodes: Arc<Peers>,
    frames: Arc<Frames>,
    last: Mutex<Option<quinn::Connection>>,
    versions: ConnectedVersions,
}

impl ClientEndpoint {
    /// An endpoint without connections.
    pub fn new(credentials: &Credentials, env: &Env) -> Result<Self, TlsError> {
        Ok(Self {
            env: env.clone(),
            dialling: Mutex::new(dialling(credentials)?),
            sockets: Mutex::default(),
            nodes: Arc::new(Peers::new()),
            frames: Arc::default(),
            last: Mutex::default(),
            versions: ConnectedVersions::default(),
        })
    }

    /// Uses other credentials for all further connections.
    pub fn renew(&self, credentials: &Credentials) -> Result<(), TlsError> {
        *lock(&self.dialling) = dialling(credentials)?;
        Ok(())
    }

    fn socket_for(&self, address: SocketAddr) -> io::Result<quinn::Endpoint> {
        let mut sockets = lock(&self.sockets);
        let (socket, any): (_, SocketAddr) = match address {
            SocketAddr::V4(_) => (&mut sockets[0], (Ipv4Addr::UNSPECIFIED, 0).into()),
            SocketAddr::V6(_) => (&mut sockets[1], (Ipv6Addr::UNSPECIFIED, 0).into()),
        };
        match socket {
            Some(socket) => Ok(socket.clone()),
            None => Ok(socket.insert(quic::open(quic::bind(any)?, None)?).clone()),
        }
    }

    async fn connect(&self, address: SocketAddr) -> Result<NodeTag, DialError> {
        let failed = |error: &dyn std::error::Error| DialError::Handshake(plain_text(error));
        let socket = self.socket_for(address)?;
        let dialling = lock(&self.dialling).clone();
        let connecting = socket.connect_with(dialling, address, SERVER_NAME);
        let connected = timeout(DIAL_MAX, connecting.map_err(|error| failed(&error))?).await;
        let connection = connected.or(Err(DialError::Silent))?.map_err(|error| {
            no_common_version(&error).map_or_else(|| failed(&error), DialError::Handshake)
        })?;
        let node = peer_identity(&connection).map_err(|error| failed(&error))?;
        *lock(&self.last) = Some(connection.clone());
        let made = Opened {
            dialler: NodeTag::default(),
            since: self.env.clock.monotonic(),
            generation: 0,
        };
        let bytes_max = frame_bytes_max(VALUE_BYTES_MAX);
        let (link, _no_gossip) = Link::new(
            node.name().clone(),
            connection,
            made,
            bytes_max,
            &self.frames,
        );
        let link = Arc::new(link);
        let counted = self.versions.count(link.id.tag(), link.wire_version);
        if self
            .nodes
            .link(link.id.tag())
            .is_some_and(|old| old.is_open())
        {
            link.close(CloseCode::Duplicate);
        } else if let Ok(replaced) = self.nodes.adopt(&link) {
            replaced.inspect(|old| old.close(CloseCode::Duplicate));
            let open = Open(Arc::clone(&link), Arc::clone(&self.nodes));
            self.env.tasks.spawn(open.run(self.env.clone(), counted));
        }
        Ok(link.id.tag())
    }
}

fn dialling(credentials: &Credentials) -> Result<quinn::ClientConfig, TlsError> {
    let tls = quic_client(credentials, &Protocol::Client.alpns())?;
    let mut dialling = quinn::ClientConfig::new(tls);
    dialling.transport_config(Arc::new(quic::transport_config(None)));
    Ok(dialling)
}

/// A connection in use. Dropping it closes the connection and fails its calls.
struct Open(Arc<Link>, Arc<Peers>);

impl Open {
    async fn run(self, env: Env, _counted: Option<Counted>) {
        for lane in [Lane::Foreground, Lane::Large, Lane::Bulk] {
            let link = Arc::clone(&self.0);
            env.tasks.spawn(async move {
                if let Err(error) = call_lane(&link, lane).await {
                    warn!(node = %link.id, %error, "closed a connection because of a malformed frame");
                }
                link.close(CloseCode::Shutdown);
            });
        }
        while self.0.is_open() {
            sleep(EXPIRE_INTERVAL).await;
            self.0.look_after_calls(env.clock.monotonic());
        }
    }
}

impl Drop for Open {
    fn drop(&mut self) {
        self.1.forget(&self.0);
        self.0.close(CloseCode::Shutdown);
    }
}

#[async_trait]
impl Dialler for ClientEndpoint {
    async fn dial(&self, address: &str, expected: Option<NodeTag>) -> Result<NodeTag, DialError> {
        let known = expected.and_then(|node| self.nodes.link(node));
        if let Some(link) = known.filter(|link| link.is_open()) {
            return Ok(link.id.tag());
        }
        let mut addresses: Vec<_> = tokio::net::lookup_host(address).await?.collect();
        // Nodes listen on IPv4 more often than not.
        addresses.sort_by_key(SocketAddr::is_ipv6);
        let mut dialled = Err(DialError::Silent);
        for address in addresses.into_iter().take(ADDRESSES_MAX) {
            dialled = self.connect(address).await;
            if dialled.is_ok() {
                break;
            }
        }
        dialled
    }

    fn report_oldest_to(&self, report: Box<dyn Fn(u32) + Send>) {
        let report = move |peers: Vec<(NodeTag, u32)>, _no_clients| {
            let versions = peers.into_iter().map(|(_, wire_version)| wire_version);
            report(versions.fold(quorate_core::wire::WIRE_VERSION, u32::min));
        };
        self.versions.report_to(Some(Box::new(report)));
    }

    fn refusal(&self) -> Option<Rejection> {
        // In TLS 1.3 the dialling side learns only after the handshake that it was refused.
        let reason = lock(&self.last).as_ref()?.close_reason()?;
        Some(Rejection::of(plain_text(&reason)))
    }
}

/// Why a node has not let this side connect.
#[derive(Debug, Clone)]
pub struct Rejection {
    /// For people.
    pub reason: String,
    /// Whether another node has the name of this one.
    pub is_name_in_use: bool,
}

impl Rejection {
    /// A rejection for any other reason than the name.
    #[must_use]
    pub const fn of(reason: String) -> Self {
        Self {
            reason,
            is_name_in_use: false,
        }
    }
}

impl Transport for ClientEndpoint {
    fn call(
        &self,
        to: NodeTag,
        lane: Lane,
        operations: &Operations,
        deadline: Instant,
        sink: Box<dyn ReplySink>,
    ) -> Result<(), CallError> {
        let link = self.nodes.link(to).ok_or(CallError::Unreachable)?;
        let budget = deadline.saturating_duration_since(self.env.clock.monotonic());
        link.lane(lane).call(operations, deadline, budget, sink)
    }
}

const DIAL_MAX: Duration = Duration::from_millis(1_500);
/// How many of the addresses that one name resolves to are dialled, at most.
const ADDRESSES_MAX: usize = 4;
const EXPIRE_INTERVAL: Duration = Duration::from_millis(20);
/// The greatest `max_value_bytes`: the setting is not known yet when the first connection is opened.
const VALUE_BYTES_MAX: usize = 512 * 1024 * 1024;
