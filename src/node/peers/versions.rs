//! Which version of the wire format all nodes can read.

use std::sync::atomic::{AtomicU32, Ordering};

use crate::wire::{FILL_SINCE, LEASES_SINCE, WIRE_VERSION, WIRE_VERSION_OLDEST};

/// The oldest versions among the other nodes.
#[derive(Debug)]
pub struct WireVersions {
    oldest_peer: AtomicU32,
    oldest_connection: AtomicU32,
    oldest_client: AtomicU32,
}

impl Default for WireVersions {
    fn default() -> Self {
        Self {
            oldest_peer: WIRE_VERSION.into(),
            oldest_connection: WIRE_VERSION.into(),
            oldest_client: WIRE_VERSION.into(),
        }
    }
}

impl WireVersions {
    /// The least version of the messages of all nodes. Until all of them are upgraded, some values cannot be written.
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

    /// Sets what the other nodes have published.
    pub fn set_oldest_peer(&self, wire_version: u32) {
        // An older member is kept out, but gossip and the disk may still name it.
        self.oldest_peer
            .store(wire_version.max(WIRE_VERSION_OLDEST), Ordering::Relaxed);
    }

    /// Sets the least version that was negotiated with the connected native clients.
    pub fn set_oldest_client(&self, wire_version: u32) {
        self.oldest_client.store(wire_version, Ordering::Relaxed);
    }

    /// Whether all connected native clients can read the marks of leases in a response.
    #[must_use]
    pub fn callers_have_leases(&self) -> bool {
        self.oldest_client.load(Ordering::Relaxed) >= LEASES_SINCE
    }

    /// Whether all connected native clients know the records of fills.
    #[must_use]
    pub fn clients_have_fills(&self) -> bool {
        self.oldest_client.load(Ordering::Relaxed) >= FILL_SINCE
    }
}
