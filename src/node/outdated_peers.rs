//! Peers whose requests show that they have missed an epoch of the ring.

use std::collections::BTreeSet;
use std::sync::Mutex;

use tokio::sync::Notify;

use crate::model::{NodeTag, lock};

/// Peers that are to get the present epoch. There is at most one entry for each connection.
#[derive(Debug, Default)]
pub struct OutdatedPeers {
    peers: Mutex<BTreeSet<NodeTag>>,
    wake: Notify,
}

impl OutdatedPeers {
    /// This peer has sent a request for an earlier epoch.
    pub fn add(&self, peer: NodeTag) {
        if lock(&self.peers).insert(peer) {
            self.wake.notify_one();
        }
    }

    /// Waits until there may be one.
    pub(super) async fn added(&self) {
        self.wake.notified().await;
    }

    /// Removes and returns all of them.
    pub(super) fn take(&self) -> BTreeSet<NodeTag> {
        std::mem::take(&mut *lock(&self.peers))
    }
}
