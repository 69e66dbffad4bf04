//! Which version of the wire format all members can read.
//!
//! Proxies do not count. They hold no data, and get only replies to their own requests, which say what they can take.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use quorate_core::model::{NodeTag, lock};
use quorate_core::ring::View;
use quorate_core::wire::{OlderClient, WIRE_VERSION, WIRE_VERSION_OLDEST};

/// The oldest version among the other members, and the native clients with an older one.
#[derive(Debug)]
pub struct WireVersions {
    oldest_peer: AtomicU32,
    oldest_connection: AtomicU32,
    /// The peers whose open connections have an older version.
    older_peers: Mutex<Vec<(NodeTag, u32)>>,
    older_clients: Mutex<Vec<OlderClient>>,
    /// Whether either list has an entry.
    has_older: [AtomicBool; 2],
    own: AtomicU32,
}

impl Default for WireVersions {
    fn default() -> Self {
        Self {
            oldest_peer: WIRE_VERSION.into(),
            oldest_connection: WIRE_VERSION.into(),
            older_peers: Mutex::default(),
            older_clients: Mutex::default(),
            has_older: Default::default(),
            own: WIRE_VERSION.into(),
        }
    }
}

impl WireVersions {
    /// The least version of the messages of all members.
    #[must_use]
    pub fn oldest(&self) -> u32 {
        let published = self.oldest_peer.load(Ordering::Relaxed);
        published.min(self.oldest_connection.load(Ordering::Relaxed))
    }

    /// Sets the least version that was negotiated on the open connections to peers.
    pub fn set_oldest_connection(&self, wire_version: u32) {
        self.oldest_connection
            .store(wire_version, Ordering::Relaxed);
    }

    /// Sets the peers whose open connections have an older version.
    pub fn set_older_peers(&self, peers: Vec<(NodeTag, u32)>, view: &watch::Receiver<Arc<View>>) {
        self.has_older[0].store(!peers.is_empty(), Ordering::Relaxed);
        *lock(&self.older_peers) = peers;
        self.follow_ring(view);
    }

    /// Counts the connections of the present members. Until there is a ring, any peer may be one.
    pub fn follow_ring(&self, view: &watch::Receiver<Arc<View>>) {
        // Locked first, so that an older state never replaces a newer one.
        let peers = lock(&self.older_peers);
        let view = Arc::clone(&view.borrow());
        let members = peers
            .iter()
            .filter(|(peer, _)| view.epoch().is_none() || view.member(*peer).is_some());
        let versions = members.map(|(_, wire_version)| *wire_version);
        self.set_oldest_connection(versions.fold(WIRE_VERSION, u32::min));
    }

    /// Sets what the other nodes have published.
    pub fn set_oldest_peer(&self, wire_version: u32) {
        // An older member is kept out, but gossip and the disk may still name it.
        self.oldest_peer
            .store(wire_version.max(WIRE_VERSION_OLDEST), Ordering::Relaxed);
    }

    /// Sets the connected native clients that have an older version, the oldest first.
    pub fn set_older_clients(&self, clients: Vec<OlderClient>) {
        self.has_older[1].store(!clients.is_empty(), Ordering::Relaxed);
        *lock(&self.older_clients) = clients;
    }

    /// The connected native clients that have an older version, the oldest first.
    #[must_use]
    pub fn older_clients(&self) -> Vec<OlderClient> {
        lock(&self.older_clients).clone()
    }

    /// Whether a member, a proxy or a native client with an older version is connected.
    #[must_use]
    pub fn has_older_callers(&self) -> bool {
        self.has_older.iter().any(|has| has.load(Ordering::Relaxed))
    }

    /// Whether a peer is connected with an older version. `None`: any native client.
    #[must_use]
    pub fn is_older(&self, caller: Option<NodeTag>) -> bool {
        self.has_older_callers()
            && match caller {
                Some(tag) => lock(&self.older_peers).iter().any(|(peer, _)| *peer == tag),
                None => !lock(&self.older_clients).is_empty(),
            }
    }

    /// The version that this node publishes.
    #[must_use]
    pub fn own(&self) -> u32 {
        self.own.load(Ordering::Relaxed)
    }

    /// Whether all members know the messages of this version.
    #[must_use]
    pub fn all_know(&self, wire_version: u32) -> bool {
        self.oldest().min(self.own()) >= wire_version
    }

    /// Makes this node publish an older version.
    #[cfg(any(debug_assertions, feature = "testing"))]
    pub fn set_own(&self, wire_version: u32) {
        self.own.store(wire_version, Ordering::Relaxed);
    }
}
