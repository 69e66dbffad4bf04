//! What this node knows of another one.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::Instant;

use super::birth::Claim;
use super::published::{DIGESTS_KEY, Load, page_key};
use quorate_core::digest::DigestSet;
use quorate_core::ring::MemberEntry;

/// Another node.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The peer's incarnation and the version of its gossip keys, as they were read last.
    pub(super) seen: (u64, u64),
    pub(super) entry: Option<MemberEntry>,
    pub(super) load: Option<Load>,
    pub(super) digest_set: Option<Arc<DigestSet>>,
    pub(super) table_digest: Option<String>,
    /// The peer's parameters, if they differ from this node's.
    pub(super) differs: Option<String>,
    /// The ID of the peer's ring, if the peer has published one.
    pub(super) ring_id: Option<u64>,
    /// The ID of another ring, once it was reported that the node belongs to that.
    pub(super) reported_ring_id: Option<u64>,
    /// Whether the peer's ring is being renamed together with this node's, so that the IDs may differ for a moment.
    pub(super) is_renaming: bool,
    pub(super) claim: Claim,
    pub(super) live: bool,
    pub(super) connection: ConnectionState,
    pub(super) reachable: bool,
    pub(super) fetch_after: Option<Instant>,
    pub(super) greet_after: Option<Instant>,
    /// When gossip last knew the peer.
    pub(super) gossiped_at: Option<Instant>,
}

/// The state of the connection to a peer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum ConnectionState {
    #[default]
    Never,
    Open,
    LostAt(Instant),
}

impl Peer {
    /// Reads the digests that a node has published, if they are new and all pages have arrived.
    pub(super) fn read_digests(&mut self, value: &dyn Fn(&str) -> Option<String>) {
        let Some(head) = value(DIGESTS_KEY) else {
            return;
        };
        let is_known =
            |digest_set: &Arc<DigestSet>| DigestSet::epoch_of(&head) == Some(digest_set.epoch);
        if self.digest_set.as_ref().is_some_and(is_known) {
            return;
        }
        if let Some(digest_set) = DigestSet::unpack(&head, |number| value(&page_key(number))) {
            self.digest_set = Some(Arc::new(digest_set));
        }
    }

    /// The ID of the peer's ring, if both nodes have a ring and it is not the same. Epochs of different rings have nothing
    /// to do with each other, so neither node may count the other for anything.
    pub(super) fn other_ring(&self, own_ring_id: Option<u64>) -> Option<u64> {
        self.ring_id
            .filter(|theirs| own_ring_id.is_some_and(|ours| ours != *theirs) && !self.is_renaming)
    }

    /// Whether the peer has announced that it is about to stop. The peer's next start resets this.
    pub(super) fn is_stopping(&self) -> bool {
        self.load.as_ref().is_some_and(|load| load.is_stopping)
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection == ConnectionState::Open
    }

    /// Whether the peer cannot follow a change of the ring, because its disk takes no writes.
    pub(super) fn cannot_store(&self) -> bool {
        self.load
            .as_ref()
            .is_some_and(|load| load.details.cannot_store)
    }

    /// Whether the connection to the peer was lost a moment ago. The peer stays reachable while it reconnects.
    pub(super) fn was_lost_lately(&self, now: Instant) -> bool {
        let ConnectionState::LostAt(lost) = self.connection else {
            return false;
        };
        self.reachable && now.duration_since(lost) < LOST_GRACE
    }
}

/// If the peer is up, a lost connection is restored within one or two round trips.
pub(super) const LOST_GRACE: Duration = Duration::from_millis(500);
