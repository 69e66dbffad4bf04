//! Peers whose requests are for another epoch of the ring than that of this node.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Mutex;

use tokio::sync::{Notify, watch};

use quorate_core::model::{NodeTag, lock};
use quorate_core::ring::UNDECIDED;

/// What requests have shown. The task that changes the ring closes these gaps.
#[derive(Debug, Default)]
pub struct EpochGaps {
    /// At most one entry for each connection.
    behind: Mutex<BTreeSet<NodeTag>>,
    has_behind: Notify,
    ahead: watch::Sender<Ahead>,
}

/// The last peer that has sent a request for a later epoch.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Ahead {
    pub(crate) peer: NodeTag,
    pub(crate) epoch: u64,
}

impl EpochGaps {
    /// A peer has sent a request for `epoch`, while this node acts by `own`.
    pub fn on_request(&self, peer: NodeTag, epoch: u64, own: u64) {
        if epoch.max(own) >= UNDECIDED {
            // The first epoch needs more than a request: see `RingKeeper::may_receive`.
            return;
        }
        match epoch.cmp(&own) {
            Ordering::Less if lock(&self.behind).insert(peer) => self.has_behind.notify_one(),
            Ordering::Less | Ordering::Equal => {}
            Ordering::Greater => _ = self.ahead.send_replace(Ahead { peer, epoch }),
        }
    }

    /// Waits until a peer may be behind.
    pub(crate) async fn has_behind(&self) {
        self.has_behind.notified().await;
    }

    /// Removes and returns the peers that were behind.
    pub(crate) fn take_behind(&self) -> BTreeSet<NodeTag> {
        std::mem::take(&mut *lock(&self.behind))
    }

    /// Changes with each request for a later epoch.
    pub(crate) fn ahead(&self) -> watch::Receiver<Ahead> {
        self.ahead.subscribe()
    }
}
