//! The oldest wire version on the connections to peers.
//!
//! Gossip takes a moment to show that a node has come back with an earlier program. Its connection shows it at once.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::{Arc, Mutex};

use quorate_core::model::{NodeTag, lock};
use quorate_core::wire::{OlderClient, WIRE_VERSION};

/// Reports the oldest wire version of the open connections. Clones share them.
#[derive(Clone, Default)]
pub(crate) struct ConnectedVersions(Arc<Mutex<State>>);

/// Gets the older peers with their versions, and the older native clients.
type VersionReport = Box<dyn Fn(Vec<(NodeTag, u32)>, Vec<OlderClient>) + Send>;

#[derive(Default)]
struct State {
    /// One for each connection with an earlier version than this node's.
    older: Vec<Older>,
    /// Peers that belong to other rings. They get no requests, so their versions do not matter.
    of_other_rings: Vec<NodeTag>,
    report: Option<VersionReport>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Older {
    Peer(NodeTag, u32),
    Client(OlderClient),
}

/// A connection is counted until this is dropped.
#[derive(Debug)]
pub(crate) struct Counted {
    versions: ConnectedVersions,
    connection: Older,
}

impl ConnectedVersions {
    /// Sets who gets the reports.
    pub(crate) fn report_to(&self, report: Option<VersionReport>) {
        self.change(|state| state.report = report);
    }

    /// Counts a connection that is not used yet. When this returns, its version has been reported.
    #[must_use]
    pub(crate) fn count(&self, peer: NodeTag, wire_version: u32) -> Option<Counted> {
        self.count_any(wire_version, Older::Peer(peer, wire_version))
    }

    /// Counts the connection of a native client before it is used. When this returns, its version has been reported.
    #[must_use]
    pub(crate) fn count_client(&self, client: OlderClient) -> Option<Counted> {
        self.count_any(client.wire_version, Older::Client(client))
    }

    fn count_any(&self, wire_version: u32, connection: Older) -> Option<Counted> {
        (wire_version < WIRE_VERSION).then(|| {
            self.change(|state| state.older.push(connection.clone()));
            Counted {
                versions: self.clone(),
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
        let mut peers = Vec::new();
        let mut clients = BTreeSet::new();
        for older in &state.older {
            match older {
                Older::Peer(peer, _) if state.of_other_rings.contains(peer) => {}
                Older::Peer(peer, wire_version) => peers.push((*peer, *wire_version)),
                Older::Client(client) => _ = clients.insert(client),
            }
        }
        // Reported while the lock is held, so that an older state never replaces a newer one.
        if let Some(report) = &state.report {
            report(peers, clients.into_iter().cloned().collect());
        }
    }
}

impl fmt::Debug for ConnectedVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConnectedVersions").finish_non_exhaustive()
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.versions.change(|state| {
            if let Some(at) = state
                .older
                .iter()
                .position(|connection| *connection == self.connection)
            {
                state.older.swap_remove(at);
            }
        });
    }
}
