//! Which version of the wire format all members can read.
//!
//! Proxies do not count. They hold no data, and get only replies to their own requests, which say what they can take.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use tokio::sync::watch;

use quorate_core::model::{NodeTag, lock};
use quorate_core::ring::View;
use quorate_core::wire::{
    FILL_SINCE, LEASES_SINCE, OlderClient, ROOMY_SINCE, RUNNERS_SINCE, WIRE_VERSION,
    WIRE_VERSION_OLDEST,
};

/// The oldest versions among the other members, and among the native clients.
#[derive(Debug)]
pub struct WireVersions {
    oldest_peer: AtomicU32,
    oldest_connection: AtomicU32,
    /// The peers whose open connections have an older version.
    older_peers: Mutex<Vec<(NodeTag, u32)>>,
    oldest_client: AtomicU32,
    older_clients: Mutex<Vec<OlderClient>>,
    own: AtomicU32,
}

impl Default for WireVersions {
    fn default() -> Self {
        Self {
            oldest_peer: WIRE_VERSION.into(),
            oldest_connection: WIRE_VERSION.into(),
            older_peers: Mutex::default(),
            oldest_client: WIRE_VERSION.into(),
            older_clients: Mutex::default(),
            own: WIRE_VERSION.into(),
        }
    }
}

impl WireVersions {
    /// The least version of the messages of all members. Until all of them are upgraded, some values cannot be written.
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
        let oldest = clients
            .first()
            .map_or(WIRE_VERSION, |client| client.wire_version);
        self.oldest_client.store(oldest, Ordering::Relaxed);
        *lock(&self.older_clients) = clients;
    }

    /// The connected native clients that have an older version, the oldest first.
    #[must_use]
    pub fn older_clients(&self) -> Vec<OlderClient> {
        lock(&self.older_clients).clone()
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

    /// Whether all members know the messages about long collections: see [`ROOMY_SINCE`].
    #[must_use]
    pub fn is_roomy(&self) -> bool {
        self.all_know(ROOMY_SINCE)
    }

    /// Makes this node publish an older version.
    #[cfg(any(debug_assertions, feature = "testing"))]
    pub fn set_own(&self, wire_version: u32) {
        self.own.store(wire_version, Ordering::Relaxed);
    }

    /// The least version among all members and the connected native clients.
    #[must_use]
    pub fn oldest_caller(&self) -> u32 {
        self.oldest()
            .min(self.oldest_client.load(Ordering::Relaxed))
    }

    /// Whether every node and native client that may propose an update can read the record of a term.
    #[must_use]
    pub(crate) fn callers_know_terms(&self) -> bool {
        let are_new = |(_, version): &(NodeTag, u32)| *version >= RUNNERS_SINCE;
        self.oldest_caller().min(self.own()) >= RUNNERS_SINCE
            && lock(&self.older_peers).iter().all(are_new)
    }

    /// Whether this peer, or any native client, may take the record of a term for an empty one.
    #[must_use]
    pub fn may_misread_terms(&self, peer: Option<NodeTag>) -> bool {
        let is_older = |of: &(NodeTag, u32)| Some(of.0) == peer && of.1 < RUNNERS_SINCE;
        match peer {
            Some(_) => lock(&self.older_peers).iter().any(is_older),
            None => self.oldest_client.load(Ordering::Relaxed) < RUNNERS_SINCE,
        }
    }

    /// Whether all connected native clients can read the marks of leases in a response.
    #[must_use]
    pub fn callers_have_leases(&self) -> bool {
        self.oldest_client.load(Ordering::Relaxed) >= LEASES_SINCE
    }

    /// Whether all connected native clients know the records of fills.
    #[must_use]
    pub(crate) fn clients_have_fills(&self) -> bool {
        self.oldest_client.load(Ordering::Relaxed) >= FILL_SINCE
    }
}
