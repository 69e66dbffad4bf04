//! Pub/sub across the ring: messages reach the clients of all nodes, and queries count them all.

mod filters;
mod notifications;
mod queries;

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio::time::timeout_at;

use crate::command::CHANNEL_BYTES_MAX;
use crate::model::{ChannelKind, NodeTag, Published};
use crate::net::{Operations, Response};
use crate::node::context::NodeContext;
use crate::node::peers::call::Collector;
use crate::node::peers::canvass::canvass;
use crate::node::pubsub::interest::ChannelBits;
use crate::node::pubsub::{Audience, Channels};
use crate::ring::View;
use crate::wire::{Answer, FrameError, FrameReader, Operation, encode};

/// Names of channels that clients of one node are subscribed to, in order.
#[derive(Debug, Default)]
pub struct ChannelNames {
    /// The names.
    pub names: Vec<Bytes>,
    /// The name after which the next ones begin, if there are more.
    pub next: Option<Bytes>,
}

/// The subscribers on the other members.
#[derive(Debug, Clone, Copy)]
pub struct Broadcast<'a> {
    pub(crate) node: &'a NodeContext,
    pub(crate) channels: &'a Arc<Channels>,
}

impl Broadcast<'_> {
    /// Sends a message to the other reachable members that may have subscribers. Returns how many clients received it.
    pub async fn publish(self, kind: ChannelKind, channel: &Bytes, message: &Bytes) -> u64 {
        let view = Arc::clone(&self.node.view.borrow());
        let bits = ChannelBits::of(kind, channel);
        let peers: Vec<_> = self
            .peers(&view)
            .filter(|&peer| self.may_listen(peer, &bits))
            .collect();
        if peers.is_empty() {
            return 0;
        }
        let mut operations = self.operations();
        operations.push_sharing(&delivery(kind, channel, message), message);
        let replies = canvass(self.node, peers, &operations, message.len(), |response| {
            Ok(match response.answers.read()? {
                Answer::Delivered(clients) => u64::from(clients),
                _ => 0,
            })
        });
        let mut received = 0;
        for (peer, clients) in replies.await {
            received += clients;
            if clients == 0 {
                self.channels.peer_interests().on_unwanted(peer, &bits);
            }
        }
        received
    }

    /// Sends each message to the other reachable members of its audience, and waits until all were delivered.
    pub async fn publish_all(self, messages: &[(Audience, Published)]) {
        let deadline = self.node.env.clock.monotonic() + self.node.timeout;
        let mut replies = self.send(
            messages
                .iter()
                .map(|(audience, message)| (audience, message)),
        );
        while let Ok(Some(_delivered)) = timeout_at(deadline, replies.recv()).await {}
    }

    /// Sends these messages to the other reachable members. The receiver yields a member for each frame that it has delivered.
    pub(crate) fn send_all(self, messages: &[Published]) -> mpsc::Receiver<(NodeTag, ())> {
        self.send(messages.iter().map(|message| (&Audience::Ring, message)))
    }

    fn send<'m>(
        self,
        messages: impl Iterator<Item = (&'m Audience, &'m Published)>,
    ) -> mpsc::Receiver<(NodeTag, ())> {
        let messages: Vec<_> = messages
            .filter(|(_, message)| message.channel.len() <= CHANNEL_BYTES_MAX)
            .map(|(to, message)| (to, message, ChannelBits::of(message.kind, &message.channel)))
            .collect();
        let view = Arc::clone(&self.node.view.borrow());
        let deadline = self.node.env.clock.monotonic() + self.node.timeout;
        let frames = view.members().len() * messages.len().div_ceil(MESSAGES_A_FRAME);
        let (collector, replies) = Collector::new(frames, |_: &mut Response<'_>| Ok(()));
        for peer in self.peers(&view) {
            let own = messages.iter().filter(|(audience, ..)| match audience {
                Audience::Ring => true,
                Audience::Own => false,
                Audience::NonHomes(partition) => !view.homes(*partition).contains(&peer),
            });
            let own: Vec<_> = own
                .filter(|(.., bits)| self.may_listen(peer, bits))
                .collect();
            for some in own.chunks(MESSAGES_A_FRAME) {
                let mut operations = self.operations();
                for (_, message, _) in some {
                    operations.push(&delivery(message.kind, &message.channel, &message.text));
                }
                collector.call(&self.node.transport, peer, &operations, deadline);
            }
        }
        replies
    }

    /// The other reachable members.
    fn peers(self, view: &View) -> impl Iterator<Item = NodeTag> {
        let reachable = view.members().iter().filter(|member| member.reachable);
        reachable
            .map(|member| member.tag)
            .filter(move |tag| *tag != self.node.self_tag)
    }

    /// The names of channels that match a pattern, from each of the other reachable members, after this name.
    pub async fn channel_names(
        self,
        kind: ChannelKind,
        pattern: &[u8],
        after: Option<&Bytes>,
    ) -> Vec<ChannelNames> {
        let mut operations = self.operations();
        let after = after.map(|after| ByteSlice::new(after));
        operations.push(&Operation::Channels(kind, ByteSlice::new(pattern), after));
        self.call_members(&operations, |response| {
            Ok(match response.answers.read()? {
                Answer::Channels(names, next) => {
                    let names: Vec<&ByteSlice> = FrameReader::new(names).read()?;
                    let copied = |name: &&ByteSlice| Bytes::copy_from_slice(name);
                    ChannelNames {
                        names: names.iter().map(copied).collect(),
                        next: next.as_ref().map(copied),
                    }
                }
                _ => ChannelNames::default(),
            })
        })
        .await
    }

    /// How many clients of the other reachable members are subscribed to each of these channels.
    pub async fn subscribers(self, kind: ChannelKind, names: &[&[u8]]) -> Vec<u64> {
        let mut sums = vec![0; names.len()];
        if names.is_empty() {
            return sums;
        }
        // Longer names have no subscribers. They would make the frame too long, which closes the connection.
        let is_contacted = |name: &&[u8]| name.len() <= CHANNEL_BYTES_MAX;
        let mut encoded = Vec::new();
        let wanted = names.iter().copied().filter(is_contacted);
        let wanted: Vec<&ByteSlice> = wanted.map(ByteSlice::new).collect();
        encode(&wanted, &mut encoded);
        let mut operations = self.operations();
        operations.push(&Operation::Subscribers(kind, ByteSlice::new(&encoded)));
        let counted = self.call_members(&operations, |response| {
            Ok(match response.answers.read()? {
                Answer::Subscribers(counts) => FrameReader::new(counts).read::<Vec<u32>>()?,
                _ => Vec::new(),
            })
        });
        for counts in counted.await {
            let asked = sums.iter_mut().zip(names);
            let asked = asked.filter(|(_, name)| is_contacted(name));
            for ((sum, _), count) in asked.zip(counts) {
                *sum += u64::from(count);
            }
        }
        sums
    }

    fn operations(self) -> Operations {
        self.node.frame(self.node.env.clock.wall())
    }

    /// Asks the other reachable members. Returns the answers that arrive in time.
    async fn call_members<T: Send + 'static>(
        self,
        operations: &Operations,
        read: fn(&mut Response<'_>) -> Result<T, FrameError>,
    ) -> Vec<T> {
        let view = Arc::clone(&self.node.view.borrow());
        let peers = self.peers(&view).collect();
        let replies = canvass(self.node, peers, operations, 0, read).await;
        replies.into_iter().map(|(_, answer)| answer).collect()
    }
}

/// The operation that delivers a message.
fn delivery<'a>(kind: ChannelKind, channel: &'a Bytes, text: &'a Bytes) -> Operation<'a> {
    let (to, text) = (ByteSlice::new(channel), ByteSlice::new(text));
    match kind {
        ChannelKind::Shard => Operation::PublishSharded(to, text),
        ChannelKind::Channel | ChannelKind::Pattern => Operation::Publish(to, text),
    }
}

/// A node with very many patterns needs about a millisecond for each message.
const MESSAGES_A_FRAME: usize = 8;
