//! Gossip between nodes of one process, for tests and simulations.
//!
//! Connections are authenticated as with QUIC: a message carries the name with which its sender
//! joined, and a dial fails if another node answers than the expected one.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::{mpsc, watch};

use super::gossip::{GossipMessage, GossipNet};
use super::transport::CallError;
use quorate_core::model::{NodeId, lock};

/// A network in memory that carries gossip. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct MemoryGossip(Arc<Mutex<State>>);

/// One node's end of a [`MemoryGossip`].
#[derive(Debug)]
pub struct MemoryGossipEnd {
    network: MemoryGossip,
    id: NodeId,
    addr: SocketAddr,
    peers: watch::Receiver<Arc<BTreeMap<NodeId, SocketAddr>>>,
    queue: Mutex<Option<mpsc::Receiver<GossipMessage>>>,
}

#[derive(Debug, Default)]
struct State {
    nodes: BTreeMap<NodeId, Node>,
    /// Pairs of nodes, the smaller name first, that cannot communicate.
    cut: BTreeSet<(NodeId, NodeId)>,
    /// Bytes of messages that each node has sent.
    sent: BTreeMap<NodeId, u64>,
}

struct Node {
    addr: SocketAddr,
    peers: watch::Sender<Arc<BTreeMap<NodeId, SocketAddr>>>,
    queue: mpsc::Sender<GossipMessage>,
    table: Box<dyn Fn() -> Bytes + Send>,
    is_silent: bool,
}

impl MemoryGossip {
    /// Starts a node that listens at `addr`. Nodes that had its name or address before are removed,
    /// with their connections.
    #[must_use]
    pub fn join(&self, id: &NodeId, addr: SocketAddr) -> MemoryGossipEnd {
        let (sender, queue) = mpsc::channel(QUEUE_MESSAGES_MAX);
        let (peers, watched) = watch::channel(Arc::default());
        let node = Node {
            addr,
            peers,
            queue: sender,
            table: Box::new(Bytes::new),
            is_silent: false,
        };
        let mut state = self.lock();
        let before = state.nodes.iter().filter(|(_, node)| node.addr == addr);
        let before: Vec<NodeId> = before.map(|(id, _)| id.clone()).collect();
        for gone in before.iter().chain([id]) {
            state.hang_up(gone);
            state.nodes.remove(gone);
        }
        state.nodes.insert(id.clone(), node);
        drop(state);
        MemoryGossipEnd {
            network: self.clone(),
            id: id.clone(),
            addr,
            peers: watched,
            queue: Mutex::new(Some(queue)),
        }
    }

    /// Sets the member table that a node returns to its peers.
    pub fn serve_table(&self, id: &NodeId, table: impl Fn() -> Bytes + Send + 'static) {
        if let Some(node) = self.lock().nodes.get_mut(id) {
            node.table = Box::new(table);
        }
    }

    /// Loses all messages from and to a node, as when its process is killed: the others see their
    /// connections to it as open until [`Self::hang_up`] is called.
    pub fn silence(&self, id: &NodeId) {
        if let Some(node) = self.lock().nodes.get_mut(id) {
            node.is_silent = true;
        }
    }

    /// How many bytes of messages a node has sent.
    #[must_use]
    pub fn sent_bytes(&self, id: &NodeId) -> u64 {
        self.lock().sent.get(id).copied().unwrap_or(0)
    }

    /// Closes a node's connections; both sides notice. They can be opened again.
    pub fn hang_up(&self, id: &NodeId) {
        self.lock().hang_up(id);
    }

    /// Closes the connection of two nodes and prevents new ones.
    pub fn cut(&self, one: &NodeId, other: &NodeId) {
        let mut state = self.lock();
        state.cut.insert(pair(one, other));
        state.disconnect(one, other);
    }

    /// Undoes [`MemoryGossip::cut`].
    pub fn heal(&self, one: &NodeId, other: &NodeId) {
        self.lock().cut.remove(&pair(one, other));
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // std Mutex: never held across an await.
        lock(&self.0)
    }
}

impl State {
    /// Connects a node to the one that listens at `addr`, and returns the name of that one.
    fn dial(&self, from: &MemoryGossipEnd, addr: SocketAddr) -> Option<NodeId> {
        let (to, node) = self.nodes.iter().find(|(_, node)| node.addr == addr)?;
        let caller = self.nodes.get(&from.id)?;
        let is_possible = !node.is_silent
            && !caller.is_silent
            && caller.addr == from.addr
            && *to != from.id
            && !self.cut.contains(&pair(&from.id, to));
        if !is_possible {
            return None;
        }
        caller.add_peer(to, addr);
        node.add_peer(&from.id, from.addr);
        Some(to.clone())
    }

    fn hang_up(&self, id: &NodeId) {
        for other in self.nodes.keys() {
            self.disconnect(id, other);
        }
    }

    fn disconnect(&self, one: &NodeId, other: &NodeId) {
        for (node, gone) in [(one, other), (other, one)] {
            if let Some(node) = self.nodes.get(node) {
                node.peers
                    .send_if_modified(|peers| Arc::make_mut(peers).remove(gone).is_some());
            }
        }
    }
}

impl Node {
    fn add_peer(&self, id: &NodeId, addr: SocketAddr) {
        self.peers.send_if_modified(|peers| {
            let is_new = peers.get(id) != Some(&addr);
            if is_new {
                Arc::make_mut(peers).insert(id.clone(), addr);
            }
            is_new
        });
    }
}

#[async_trait]
impl GossipNet for MemoryGossipEnd {
    fn send_gossip(&self, to: SocketAddr, message: Bytes) {
        let mut state = self.network.lock();
        *state.sent.entry(self.id.clone()).or_default() += message.len() as u64;
        let found = state
            .dial(self, to)
            .and_then(|to| state.nodes.get(&to).map(|node| node.queue.clone()));
        if let Some(queue) = found {
            // If the queue is full, the message is lost, as on a real connection.
            drop(queue.try_send(GossipMessage {
                from: self.id.clone(),
                from_addr: self.addr,
                body: message,
            }));
        }
    }

    fn take_gossip(&self) -> Option<mpsc::Receiver<GossipMessage>> {
        lock(&self.queue).take()
    }

    fn meet(&self, id: &NodeId, addr: SocketAddr) {
        let state = self.network.lock();
        if state.nodes.get(id).is_some_and(|node| node.addr == addr) {
            // The check above made sure that this node has the expected name.
            drop(state.dial(self, addr));
        }
    }

    fn peers(&self) -> watch::Receiver<Arc<BTreeMap<NodeId, SocketAddr>>> {
        self.peers.clone()
    }

    async fn fetch_table(&self, peer: &NodeId) -> Result<Bytes, CallError> {
        let state = self.network.lock();
        let is_connected = self.peers.borrow().contains_key(peer);
        match state.nodes.get(peer).filter(|_| is_connected) {
            None => Err(CallError::Unreachable),
            Some(node) if node.is_silent => Err(CallError::TimedOut),
            Some(node) => Ok((node.table)()),
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Node({})", self.addr)
    }
}

fn pair(one: &NodeId, other: &NodeId) -> (NodeId, NodeId) {
    let (lesser, greater) = if one < other {
        (one, other)
    } else {
        (other, one)
    };
    (lesser.clone(), greater.clone())
}

/// How many gossip messages may be queued, as in a real endpoint; further messages are lost.
const QUEUE_MESSAGES_MAX: usize = 1_024;
