//! The oldest wire version on the connections to peers.
//!
//! Gossip takes a moment to show that a node has come back with an earlier program. Its connection shows it at once.

use std::sync::{Arc, Mutex};

use tokio::time::Instant;

use super::transport::{OlderConnection, PeerService};
use crate::model::{NodeTag, lock};
use crate::wire::WIRE_VERSION;

/// Reports the oldest wire version of the open connections to the service for peers.
#[derive(Debug, Default)]
pub(super) struct ConnectedVersions(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// One for each connection with an earlier version than this node's.
    older: Vec<(NodeTag, OlderConnection)>,
    /// These get no requests, so their versions do not matter.
    of_other_rings: Vec<NodeTag>,
    service: Option<Arc<dyn PeerService>>,
}

/// A connection is counted until this is dropped.
#[derive(Debug)]
pub(super) struct Counted<'a> {
    versions: &'a ConnectedVersions,
    connection: (NodeTag, OlderConnection),
}

impl ConnectedVersions {
    /// Sets which service gets the reports.
    pub(super) fn report_to(&self, service: Option<Arc<dyn PeerService>>) {
        self.change(|state| state.service = service);
    }

    /// Counts a connection that is not used yet. When this returns, the service knows its version.
    #[must_use]
    pub(super) fn count(
        &self,
        peer: NodeTag,
        wire_version: u32,
        now: Instant,
    ) -> Option<Counted<'_>> {
        (wire_version < WIRE_VERSION).then(|| {
            let connection = (
                peer,
                OlderConnection {
                    wire_version,
                    since: now,
                },
            );
            self.change(|state| state.older.push(connection));
            Counted {
                versions: self,
                connection,
            }
        })
    }

    /// See [`Transport::older_connection`](super::Transport::older_connection).
    pub(super) fn older(&self, peer: NodeTag) -> Option<OlderConnection> {
        let state = lock(&self.0);
        let of_peer = state.older.iter().filter(|(of, _)| *of == peer);
        let (_, connection) = of_peer.max_by_key(|(_, connection)| connection.since)?;
        (!state.of_other_rings.contains(&peer)).then_some(*connection)
    }

    /// Sets which peers belong to other rings.
    pub(super) fn on_other_rings(&self, peers: &[NodeTag]) {
        self.change(|state| peers.clone_into(&mut state.of_other_rings));
    }

    fn change(&self, change: impl FnOnce(&mut State)) {
        let mut state = lock(&self.0);
        change(&mut state);
        let older = state.older.iter();
        let of_ring = older.filter(|(peer, _)| !state.of_other_rings.contains(peer));
        let oldest = of_ring.fold(WIRE_VERSION, |oldest, (_, of)| oldest.min(of.wire_version));
        // Reported while the lock is held, so that an older state never replaces a newer one.
        if let Some(service) = &state.service {
            service.on_oldest_connection(oldest);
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

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::env::{Clock, SystemClock};

    #[test]
    fn the_latest_connection_of_a_peer_counts() {
        let (versions, peer) = (ConnectedVersions::default(), NodeTag(1));
        let since = || versions.older(peer).map(|connection| connection.since);
        let now = SystemClock.monotonic();
        let later = now + Duration::from_secs(1);
        let first = versions.count(peer, WIRE_VERSION - 1, now);
        let second = versions.count(peer, WIRE_VERSION - 1, later);
        assert_eq!(since(), Some(later));
        drop(first);
        assert_eq!(since(), Some(later));
        versions.on_other_rings(&[peer]);
        assert_eq!(since(), None);
        versions.on_other_rings(&[]);
        drop(second);
        let _upgraded = versions.count(peer, WIRE_VERSION, later);
        assert_eq!(since(), None);
    }
}
