//! What has happened since membership last looked.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::sync::Mutex;

use tokio::sync::Notify;
use tokio::time::Instant;

use quorate_core::model::{NodeTag, lock};

/// Passes events from chitchat, the network and the rest of the node to the task of membership.
#[derive(Debug, Default)]
pub(crate) struct Signals {
    events: Mutex<GossipEvents>,
    wake: Notify,
    /// The addresses with which this node is about to begin an exchange. chitchat's own choices are dropped.
    chosen: Mutex<BTreeSet<SocketAddr>>,
}

#[derive(Debug, Default)]
pub(crate) struct GossipEvents {
    /// The most urgent change.
    pub(crate) news: Option<Urgency>,
    /// The peers that have sent gossip.
    pub(crate) replied: BTreeSet<NodeTag>,
    /// The peers that have not acknowledged a packet since this time.
    pub(crate) silent: BTreeMap<NodeTag, Instant>,
}

/// How fast a change must spread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// The exchanges of a quiet ring are enough.
    Routine,
    /// Gossip wakes up.
    Normal,
    /// Requests depend on the news, so even a large ring gossips at its full rate.
    Urgent,
}

impl Signals {
    pub(crate) fn on_news(&self, urgency: Urgency) {
        self.note(|events| events.news = events.news.max(Some(urgency)));
    }

    pub(crate) fn on_message(&self, from: NodeTag) {
        self.note(|events| {
            events.silent.remove(&from);
            events.replied.insert(from);
        });
    }

    pub(crate) fn on_silence(&self, peer: NodeTag, since: Instant) {
        self.note(|events| _ = events.silent.insert(peer, since));
    }

    /// Resolves when there has been an event since it last resolved.
    pub(crate) async fn next(&self) {
        self.wake.notified().await;
    }

    pub(crate) fn take(&self) -> GossipEvents {
        std::mem::take(&mut lock(&self.events))
    }

    pub(crate) fn choose(&self, addr: SocketAddr) {
        lock(&self.chosen).insert(addr);
    }

    pub(super) fn take_chosen(&self, addr: SocketAddr) -> bool {
        lock(&self.chosen).remove(&addr)
    }

    fn note(&self, change: impl FnOnce(&mut GossipEvents)) {
        change(&mut lock(&self.events));
        self.wake.notify_one();
    }
}
