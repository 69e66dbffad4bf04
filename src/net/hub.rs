//! The state that the tasks of an endpoint share: its socket, its peers, and the trusted
//! certificates.

use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, RwLock, RwLockReadGuard};

use tokio::sync::{Notify, Semaphore, mpsc};

use super::dial::DialBook;
use super::gossip::GossipMessage;
use super::lane::Frames;
use super::peers::{Link, Peers};
use super::refusals::Refusals;
use super::tls::peer_chain;
use super::transport::{AdminService, PeerService};
use super::trust::Credentials;
use super::versions::ConnectedVersions;
use crate::env::Env;
use crate::model::{NodeId, counters, lock, read_lock};

counters! {
    /// The counters of the endpoint.
    pub struct NetStats {
        refused_connections = "peer_connections_refused", "Connections refused";
        malformed_frames = "peer_malformed_frames", "Connections closed because of a malformed frame";
        busy_calls = "peer_busy_calls", "Calls refused because the queue to the peer was full";
        sent_gossip = "gossip_sent", "Gossip messages sent";
        received_gossip = "gossip_received", "Gossip messages received";
        dropped_gossip = "gossip_dropped", "Gossip messages dropped: no connection, or a full queue";
    }
}

/// The state that the tasks of an endpoint share.
#[derive(Debug)]
pub(super) struct Hub {
    pub(super) quic: quinn::Endpoint,
    /// The endpoint of second connections.
    pub(super) background: quinn::Endpoint,
    /// Its port. To ask the endpoint would wait for a thread with a low priority.
    pub(super) background_port: Option<u16>,
    /// Second connections that peers have dialled, and connections of native clients.
    pub(super) served: Mutex<Vec<Arc<Link>>>,
    /// The addresses of connections that wait because another one has their name.
    pub(super) namesakes: Mutex<Vec<SocketAddr>>,
    pub(super) self_id: NodeId,
    /// A random number, which distinguishes this node from another one with its name.
    pub(super) process: u64,
    pub(super) cluster: String,
    pub(super) trust: RwLock<Trust>,
    /// Receive and send buffer, in bytes, as granted by the kernel.
    pub(super) socket_buffers: (usize, usize),
    pub(super) env: Env,
    pub(super) peers: Peers,
    pub(super) versions: ConnectedVersions,
    pub(super) dials: Mutex<DialBook>,
    /// There is a new address to dial.
    pub(super) new_address: Notify,
    /// Taken away when the endpoint is closed, because the services refer to it.
    pub(super) services: Mutex<Services>,
    /// The free places for native clients.
    pub(super) clients: Semaphore,
    pub(super) gossip_in: mpsc::Sender<GossipMessage>,
    pub(super) gossip_out: Mutex<Option<mpsc::Receiver<GossipMessage>>>,
    pub(super) stats: NetStats,
    pub(super) refusals: Refusals,
    pub(super) frame_bytes_max: usize,
    pub(super) frames: Arc<Frames>,
    /// The same for native clients.
    pub(super) client_frames: Arc<Frames>,
}

/// What serves the frames that arrive.
#[derive(Debug, Default)]
pub(super) struct Services {
    pub(super) peers: Option<Arc<dyn PeerService>>,
    pub(super) clients: Option<Arc<dyn PeerService>>,
    pub(super) admins: Option<Arc<dyn AdminService>>,
}

/// This node's certificate and the trusted ones: always replaced together.
#[derive(Debug)]
pub(super) struct Trust {
    pub(super) credentials: Credentials,
    pub(super) dialling: quinn::ClientConfig,
    /// The same for second connections.
    pub(super) dialling_second: quinn::ClientConfig,
    /// Incremented with each new certificate of this node.
    pub(super) generation: u64,
}

impl Hub {
    pub(super) fn deliver_gossip(&self, message: GossipMessage) {
        self.stats.received_gossip.fetch_add(1, Ordering::Relaxed);
        if self.gossip_in.try_send(message).is_err() {
            self.stats.dropped_gossip.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) fn admin(&self) -> Option<Arc<dyn AdminService>> {
        lock(&self.services).admins.clone()
    }

    pub(super) fn credentials(&self) -> Credentials {
        self.trust().credentials.clone()
    }

    pub(super) fn trust(&self) -> RwLockReadGuard<'_, Trust> {
        // std RwLock: never held across an await.
        read_lock(&self.trust)
    }

    /// Checks whether the peer of an open connection would still be accepted.
    pub(super) fn verify(&self, connection: &quinn::Connection) -> Result<(), rustls::Error> {
        let (chain, now) = (peer_chain(connection), self.env.clock.wall());
        self.credentials().still_trusts(&chain, now)
    }

    pub(super) fn is_trusted(&self, connection: &quinn::Connection) -> bool {
        self.verify(connection).is_ok()
    }
}
