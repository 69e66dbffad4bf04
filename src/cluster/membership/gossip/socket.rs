//! Sends chitchat's messages over the node's own network.

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use async_trait::async_trait;
use bytes::Bytes;
use chitchat::transport::{Socket, Transport};
use chitchat::{ChitchatMessage, Serializable};
use tokio::sync::mpsc;

use super::known_ids::KnownIds;
use super::refusals::Refusals;
use super::signals::Signals;
use super::validation::validate;
use quorate_core::model::{NodeTag, lock};
use quorate_net::{GossipMessage, GossipNet};

/// The receiving end of the network. Only one socket at a time has it.
#[derive(Debug, Clone)]
pub(crate) struct GossipQueue(Arc<Mutex<Option<mpsc::Receiver<GossipMessage>>>>);

impl GossipQueue {
    /// `None` if the receiving end is already taken.
    pub(crate) fn of(net: &dyn GossipNet) -> Option<Self> {
        Some(Self(Arc::new(Mutex::new(Some(net.take_gossip()?)))))
    }

    fn take(&self) -> Option<mpsc::Receiver<GossipMessage>> {
        lock(&self.0).take()
    }

    fn put_back(&self, receiver: mpsc::Receiver<GossipMessage>) {
        *lock(&self.0) = Some(receiver);
    }
}

/// Opens the socket of a chitchat instance.
pub(crate) struct GossipTransport {
    /// This node's address. Gossip may still contain an earlier incarnation of this node with the same address.
    pub(crate) own: SocketAddr,
    pub(crate) net: Arc<dyn GossipNet>,
    pub(crate) queue: GossipQueue,
    pub(crate) known: Arc<KnownIds>,
    pub(crate) refusals: Arc<Refusals>,
    pub(crate) signals: Arc<Signals>,
}

impl fmt::Debug for GossipTransport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("GossipTransport")
    }
}

#[async_trait]
impl Transport for GossipTransport {
    async fn open(&self, _listen_addr: SocketAddr) -> anyhow::Result<Box<dyn Socket>> {
        let receiver = self
            .queue
            .take()
            .ok_or_else(|| anyhow::Error::msg("the gossip socket is already open"))?;
        Ok(Box::new(GossipSocket {
            own: self.own,
            net: Arc::clone(&self.net),
            queue: self.queue.clone(),
            receiver: Some(receiver),
            known: Arc::clone(&self.known),
            refusals: Arc::clone(&self.refusals),
            signals: Arc::clone(&self.signals),
            last_sender: None,
        }))
    }
}

struct GossipSocket {
    own: SocketAddr,
    net: Arc<dyn GossipNet>,
    queue: GossipQueue,
    /// `Some` until the socket is dropped.
    receiver: Option<mpsc::Receiver<GossipMessage>>,
    known: Arc<KnownIds>,
    refusals: Arc<Refusals>,
    signals: Arc<Signals>,
    /// The sender of the message that chitchat is processing.
    last_sender: Option<NodeTag>,
}

impl Drop for GossipSocket {
    fn drop(&mut self) {
        if let Some(receiver) = self.receiver.take() {
            self.queue.put_back(receiver);
        }
    }
}

#[async_trait]
impl Socket for GossipSocket {
    /// Only queues the message, because chitchat's loop waits for this and must not be blocked by a dead peer.
    async fn send(&mut self, to: SocketAddr, message: ChitchatMessage) -> anyhow::Result<()> {
        let is_reply = !matches!(message, ChitchatMessage::Syn { .. });
        if (is_reply || self.signals.take_chosen(to)) && to != self.own {
            self.net
                .send_gossip(to, Bytes::from(message.serialize_to_vec()));
        }
        Ok(())
    }

    /// Skips messages that fail their validation. Never returns an error, because that would end chitchat's loop.
    async fn recv(&mut self) -> anyhow::Result<(SocketAddr, ChitchatMessage)> {
        if let Some(sender) = self.last_sender.take() {
            self.signals.on_message(sender);
        }
        loop {
            let received = match &mut self.receiver {
                Some(receiver) => receiver.recv().await,
                None => None,
            };
            let Some(GossipMessage {
                from,
                from_addr,
                body,
            }) = received
            else {
                // The node is stopping, which ends this task.
                std::future::pending::<()>().await;
                continue;
            };
            if self.refusals.read_reply(&from, &body) {
                continue;
            }
            match validate(&from, &body, &self.known) {
                Ok(message) => {
                    self.last_sender = Some(from.tag());
                    return Ok((from_addr, message));
                }
                Err(refusal) => {
                    if let Some(reply) = self.refusals.on_refused(&from, &refusal) {
                        self.net.send_gossip(from_addr, reply);
                    }
                }
            }
        }
    }
}
