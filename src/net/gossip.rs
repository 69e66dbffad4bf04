//! What membership needs from the network: gossip messages, and connections to peers by name.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::net::SocketAddr;
use std::sync::Arc;

use async_trait::async_trait;
use bytes::Bytes;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::transport::CallError;
use quorate_core::model::{NodeId, NodeTag};

/// A received message and its sender.
#[derive(Debug, Clone)]
pub struct GossipMessage {
    /// The sender, as named in its certificate.
    pub from: NodeId,
    /// The sender's address.
    pub from_addr: SocketAddr,
    /// The message.
    pub body: Bytes,
}

/// Gossip between nodes, and the connected peers. Only `fetch_table` waits for the network.
#[async_trait]
pub trait GossipNet: Debug + Send + Sync + 'static {
    /// Queues a message for the node that listens at `to`, and dials it in the background if there
    /// is no connection. Without a connection, or with a full queue, the message is dropped and
    /// counted: the next gossip round contains the same information.
    fn send_gossip(&self, to: SocketAddr, message: Bytes);

    /// The receiver of gossip messages. Only the first call returns it.
    fn take_gossip(&self) -> Option<mpsc::Receiver<GossipMessage>>;

    /// Requests a connection to `addr`, where the certificate must name `id`. Returns at once. Has
    /// its own backoff, so it can be called repeatedly for as long as the connection is wanted.
    fn meet(&self, id: &NodeId, addr: SocketAddr);

    /// The node that answered when this address was last dialled. It may advertise another one.
    fn answered_at(&self, _addr: SocketAddr) -> Option<NodeId> {
        None
    }

    /// The port of this node for large values and background work, to be published.
    fn background_port(&self) -> Option<u16> {
        None
    }

    /// Stores this port of a peer, if it is connected.
    fn on_background_port(&self, _peer: NodeTag, _port: u16) {}

    /// Sets which of the connected peers belong to another ring. Calls to them fail as if they were unreachable; gossip
    /// and [`GossipNet::fetch_table`] go on.
    fn on_other_rings(&self, _peers: &[NodeTag]) {}

    /// Closes the connection to a peer unless that shows within two seconds that it is there.
    fn probe(&self, _peer: NodeTag) {}

    /// Sets where to report peers that stop acknowledging packets. Only the first call has an effect.
    fn report_silence(&self, _report: OnSilence) {}

    /// The peers with an authenticated connection, and their addresses.
    fn peers(&self) -> watch::Receiver<Arc<BTreeMap<NodeId, SocketAddr>>>;

    /// The encoded member table of a connected peer.
    async fn fetch_table(&self, peer: &NodeId) -> Result<Bytes, CallError>;
}

/// Gets a peer, and since when it has been silent.
pub type OnSilence = Box<dyn Fn(NodeTag, Instant) + Send + Sync>;

/// chitchat was written for UDP, so its messages are smaller than 64 KiB.
pub(super) const GOSSIP_BYTES_MAX: usize = 64 * 1024;
