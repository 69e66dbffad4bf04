//! The nodes that have clients, but that the epoch does not name or that get no requests for keys.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, RwLock};

use tokio::sync::watch;
use tokio::time::Instant;

use quorate_core::model::{NodeTag, read_lock, write_lock};
use quorate_core::ring::View;
use quorate_protocol::Contacts;

/// Whom messages and questions about clients must reach.
#[derive(Debug, Default)]
pub struct Neighbours {
    is_proxy: AtomicBool,
    connected: RwLock<Vec<NodeTag>>,
    proxies: RwLock<BTreeSet<NodeTag>>,
    proxy_count: AtomicUsize,
    /// How proxies have answered lately. Kept apart from the contacts of members, which requests for keys go through.
    pub(crate) proxy_contacts: Arc<Contacts<Instant>>,
    /// This node has just started, and some publishers may not be connected to it yet.
    pub is_arriving: watch::Sender<bool>,
}

impl Neighbours {
    /// Makes this node a proxy, which talks to no other proxy.
    pub fn set_proxy(&self) {
        self.is_proxy.store(true, Ordering::Relaxed);
    }

    /// Whether this node is a proxy.
    #[must_use]
    pub fn is_proxy(&self) -> bool {
        self.is_proxy.load(Ordering::Relaxed)
    }

    /// Sets the connected nodes that gossip, also those that are yet to join, have left or are stopping.
    pub fn set_connected(&self, nodes: Vec<NodeTag>) {
        *write_lock(&self.connected) = nodes;
    }

    /// A proxy has attached to this node, or is forgotten.
    pub fn set_attached(&self, proxy: NodeTag, is_attached: bool) {
        let mut proxies = write_lock(&self.proxies);
        if is_attached {
            proxies.insert(proxy);
        } else {
            proxies.remove(&proxy);
        }
        self.proxy_contacts.forget(proxy);
        self.set_proxy_count(proxies.len());
    }

    /// Sets how many proxies the ring has. A proxy learns that from a member.
    pub fn set_proxy_count(&self, count: usize) {
        self.proxy_count.store(count, Ordering::SeqCst);
    }

    /// How many proxies the ring has outside its epoch.
    #[must_use]
    pub fn proxy_count(&self) -> usize {
        self.proxy_count.load(Ordering::SeqCst)
    }

    /// True if this node has any proxies.
    #[must_use]
    pub fn has_proxies(&self) -> bool {
        self.proxy_count() > 0
    }

    /// The proxies that are attached to this node.
    #[must_use]
    pub fn proxies(&self) -> BTreeSet<NodeTag> {
        read_lock(&self.proxies).clone()
    }

    /// The other nodes that this one addresses directly, without its attached proxies.
    pub fn peers(&self, own: NodeTag, view: &View) -> Vec<NodeTag> {
        let is_direct = |tag| view.is_reachable(tag);
        let mut peers = Vec::from_iter(
            view.members()
                .iter()
                .map(|member| member.tag)
                .filter(|tag| is_direct(*tag)),
        );
        peers.extend(
            read_lock(&self.connected)
                .iter()
                .filter(|tag| !is_direct(**tag)),
        );
        let proxies = read_lock(&self.proxies);
        peers.retain(|peer| *peer != own && !proxies.contains(peer));
        peers
    }
}
