//! The oldest wire version on the connections to peers.
//!
//! Gossip takes a moment to show that a node has come back with an earlier program. Its connection shows it at once.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};

use crate::transport::PeerService;
use quorate_core::model::{NodeTag, lock};
use quorate_core::wire::{OlderClient, WIRE_VERSION};

/// Reports the oldest wire version of the open connections to the service for peers.
#[derive(Debug, Default)]
pub(crate) struct ConnectedVersions(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// One for each connection with an earlier version than this node's.
    older: Vec<Older>,
    /// Peers that belong to other rings. They get no requests, so their versions do not matter.
    of_other_rings: Vec<NodeTag>,
    service: Option<Arc<dyn PeerService>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Older {
    Peer(NodeTag, u32),
    Client(OlderClient),
}

/// A connection is counted until this is dropped.
#[derive(Debug)]
pub(crate) struct Counted<'a> {
    versions: &'a ConnectedVersions,
    connection: Older,
}

impl ConnectedVersions {
    /// Sets which service gets the reports.
    pub(super) fn report_to(&self, service: Option<Arc<dyn PeerService>>) {
        self.change(|state| state.service = service);
    }

    /// Counts a connection that is not used yet. When this returns, the service knows its version.
    #[must_use]
    pub(crate) fn count(&self, peer: NodeTag, wire_version: u32) -> Option<Counted<'_>> {
        self.count_any(wire_version, Older::Peer(peer, wire_version))
    }

    /// Counts the connection of a native client before it is used. When this returns, the service knows its version.
    #[must_use]
    pub(crate) fn count_client(&self, client: OlderClient) -> Option<Counted<'_>> {
        self.count_any(client.wire_version, Older::Client(client))
    }

    fn count_any(&self, wire_version: u32, connection: Older) -> Option<Counted<'_>> {
        (wire_version < WIRE_VERSION).then(|| {
            self.change(|state| state.older.push(connection.clone()));
            Counted {
                versions: self,
                connection,
            }
        })
    }

    /// Sets which peers belong to other rings.
    pub(crate) fn on_other_rings(&self, peers: &[NodeTag]) {
        self.change(|state| peers.clone_into(&mut state.of_other_rings));
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.0);
        change(&mut state);
        let mut oldest = WIRE_VERSION;
        let mut clients = BTreeSet::new();
        for older in &state.older {
            match older {
                Older::Peer(peer, _) if state.of_other_rings.contains(peer) => {}
                Older::Peer(_, wire_version) => oldest = oldest.min(*wire_version),
                Older::Client(client) => _ = clients.insert(client),
            }
        }
        // Reported while the lock is held, so that an older state never replaces a newer one.
        if let Some(service) = &state.service {
            service.on_oldest_connection(oldest);
            service.on_older_clients(clients.into_iter().cloned().collect());
        }
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.versions.change(|state| {
            if let Some(at) = state.older.iter().position(|of| *of == self.connection) {
                state.older.swap_remove(at);
            }
        });
    }
}
