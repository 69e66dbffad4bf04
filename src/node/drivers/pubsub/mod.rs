//! Pub/sub across the ring: messages reach the clients of all nodes, and queries count them all.

mod filters;
mod inquiry;
mod message;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, join, join_all, maybe_done};
use tokio::sync::mpsc;
use tokio::time::timeout_at;

pub use self::inquiry::{ChannelNames, Respondents};
pub use self::message::PeerMessage;
use crate::calls::canvass::canvass;
use crate::calls::collector::Collector;
use crate::context::NodeContext;
use crate::state::pubsub::interest::ChannelBits;
use crate::state::pubsub::{Audience, Channels};
use quorate_command::CHANNEL_BYTES_MAX;
use quorate_core::model::{NodeTag, Published};
use quorate_core::ring::View;
use quorate_core::wire::{FrameError, MessageId, Onward, WireMessage, call};
use quorate_net::{Operations, Response};

/// The subscribers on the other nodes.
#[derive(Debug, Clone, Copy)]
pub struct Broadcast<'a> {
    /// This node.
    pub node: &'a NodeContext,
    /// This node's own subscriptions, and what it knows of those of other nodes.
    pub channels: &'a Arc<Channels>,
}

impl Broadcast<'_> {
    /// Delivers messages to the subscribers of all nodes, in their order. Returns how many clients received each.
    pub fn deliver<'f>(self, messages: &'f [Published]) -> BoxFuture<'f, Vec<u64>>
    where
        Self: 'f,
    {
        Box::pin(async move { self.reach(messages, &[], false).await })
    }

    /// Like [`Self::deliver`], for messages of which some have their IDs already.
    pub(crate) async fn deliver_as(
        self,
        messages: &[Published],
        ids: &[Option<MessageId>],
    ) -> Vec<u64> {
        self.reach(messages, ids, false).await
    }

    /// How many clients would receive each of these messages.
    pub(crate) async fn count(self, messages: &[Published]) -> Vec<u64> {
        self.reach(messages, &[], true).await
    }

    async fn reach(
        self,
        mut messages: &[Published],
        ids: &[Option<MessageId>],
        is_probe: bool,
    ) -> Vec<u64> {
        let mut received = Vec::with_capacity(messages.len());
        while let Some(some) = next_frame(&mut messages) {
            let first = received.len();
            let mut turn = self.node.env.clock.monotonic();
            let ids = ids.get(first..).unwrap_or_default();
            for (place, message) in some.iter().enumerate() {
                let now = self.node.env.clock.monotonic();
                let id = ids.get(place).copied().flatten();
                received.push(self.channels.reach_once(id, message, is_probe, now) as u64);
                if now > turn + TURN {
                    tokio::task::yield_now().await;
                    turn = self.node.env.clock.monotonic();
                }
            }
            for (sum, others) in received[first..]
                .iter_mut()
                .zip(self.publish_in_one_frame(some, ids, is_probe).await)
            {
                *sum += others;
            }
            tokio::task::consume_budget().await;
        }
        received
    }

    /// Frames that wait for a busy peer may overtake each other, so each peer gets only one.
    async fn publish_in_one_frame(
        self,
        messages: &[Published],
        ids: &[Option<MessageId>],
        is_probe: bool,
    ) -> Vec<u64> {
        let view = Arc::clone(&self.node.view.borrow());
        let bits = Vec::from_iter(
            messages
                .iter()
                .map(|message| ChannelBits::of(message.kind, &message.channel)),
        );
        let mut peer_messages = Vec::from_iter(messages.iter().map(|message| PeerMessage {
            is_probe,
            ..self.numbered(message.clone())
        }));
        for (peer_message, id) in peer_messages.iter_mut().zip(ids) {
            peer_message.id = id.or(peer_message.id);
        }
        let frames = Vec::from_iter(self.peers(&view).into_iter().filter_map(|peer| {
            let addressed = |place: usize| {
                Some((
                    place,
                    (
                        &peer_messages[place],
                        self.onward_to(&view, peer, Audience::Ring, &bits[place])?,
                    ),
                ))
            };
            let (places, addressed): (Vec<_>, Vec<_>) =
                (0..peer_messages.len()).filter_map(addressed).unzip();
            (!places.is_empty()).then(|| (peer, self.frame(&addressed), places))
        }));
        let replies = join_all(frames.iter().map(|(peer, frame, _)| {
            canvass(self.node, vec![*peer], frame, frame.bytes(), read_counts)
        }));
        let (replies, relayed) =
            join(replies, self.pass_on(self.node.self_tag, &peer_messages)).await;
        let mut received = Vec::from_iter(relayed.into_iter().map(u64::from));
        for ((peer, _, places), reply) in frames.iter().zip(replies) {
            for (&place, count) in places
                .iter()
                .zip(reply.into_iter().flat_map(|(_, counts)| counts))
            {
                match count {
                    Some(0) => self
                        .channels
                        .peer_interests()
                        .on_unwanted(*peer, &bits[place]),
                    Some(clients) => received[place] += u64::from(clients),
                    None => {}
                }
            }
        }
        received
    }

    /// Sends messages to the proxies that get them through this node, except to the one that they are from. They are queued
    /// before this returns, which keeps their order. The future yields how many clients have received each.
    pub fn pass_on(
        self,
        from: NodeTag,
        peer_messages: &[PeerMessage],
    ) -> BoxFuture<'static, Vec<u32>> {
        let mut wanted = BTreeMap::<NodeTag, Vec<usize>>::new();
        for (place, peer_message) in peer_messages.iter().enumerate() {
            let proxies = self
                .channels
                .relayed_to(peer_message.message.kind, &peer_message.message.channel);
            for proxy in proxies.into_iter().filter(|proxy| *proxy != from) {
                wanted.entry(proxy).or_default().push(place);
            }
        }
        let mut shared = None;
        let calls = Vec::from_iter(wanted.into_iter().map(|(proxy, places)| {
            let node =
                Arc::clone(shared.get_or_insert_with(|| Arc::new(self.node.towards_proxies())));
            let frame = self.frame(&Vec::from_iter(
                places
                    .iter()
                    .map(|place| (&peer_messages[*place], Onward::Clients)),
            ));
            let mut call = Box::pin(maybe_done(async move {
                canvass(&node, vec![proxy], &frame, frame.bytes(), read_counts).await
            }));
            call.as_mut().now_or_never();
            async move {
                call.as_mut().await;
                let replies = call.as_mut().take_output().unwrap_or_default();
                Vec::from_iter(
                    places
                        .into_iter()
                        .zip(replies.into_iter().flat_map(|(_, counts)| counts)),
                )
            }
        }));
        let mut sums = vec![0_u32; peer_messages.len()];
        Box::pin(async move {
            for (place, count) in join_all(calls).await.into_iter().flatten() {
                sums[place] = sums[place].saturating_add(count.unwrap_or(0));
            }
            sums
        })
    }

    /// Sends each message to the other nodes of its audience, and waits until all were delivered.
    pub fn publish_all<'f>(self, messages: &'f [(Audience, Published)]) -> BoxFuture<'f, ()>
    where
        Self: 'f,
    {
        Box::pin(async move {
            let deadline = self.node.env.clock.monotonic() + self.node.timeout;
            let mut replies = self.send(
                messages
                    .iter()
                    .map(|(audience, message)| (audience, message)),
            );
            while let Ok(Some(_delivered)) = timeout_at(deadline, replies.recv()).await {}
        })
    }

    fn send<'m>(
        self,
        messages: impl Iterator<Item = (&'m Audience, &'m Published)>,
    ) -> mpsc::Receiver<(NodeTag, ())> {
        let peer_messages: Vec<_> = messages
            .filter(|(to, message)| {
                **to != Audience::Own && message.channel.len() <= CHANNEL_BYTES_MAX
            })
            .map(|(to, message)| (*to, self.numbered(message.clone())))
            .collect();
        let view = Arc::clone(&self.node.view.borrow());
        let peers = if peer_messages.is_empty() {
            Vec::new()
        } else {
            self.peers(&view)
        };
        let mut wanted = BTreeMap::<NodeTag, Vec<_>>::new();
        for (audience, peer_message) in &peer_messages {
            let Published { kind, channel, .. } = &peer_message.message;
            let bits = ChannelBits::of(*kind, channel);
            let peers = peers
                .iter()
                .filter_map(|&peer| Some((peer, self.onward_to(&view, peer, *audience, &bits)?)));
            let proxies = self
                .channels
                .relayed_to(*kind, channel)
                .into_iter()
                .map(|proxy| (proxy, Onward::Clients));
            for (to, onward) in peers.chain(proxies) {
                wanted.entry(to).or_default().push((peer_message, onward));
            }
        }
        let deadline = self.node.env.clock.monotonic() + self.node.timeout;
        let frames = wanted.len() * peer_messages.len().div_ceil(MESSAGES_A_FRAME);
        let (collector, replies) = Collector::new(frames, |_: &mut Response<'_>| Ok(()));
        for (to, peer_messages) in wanted {
            for some in peer_messages.chunks(MESSAGES_A_FRAME) {
                collector.call(self.node, to, &self.frame(some), deadline);
            }
        }
        replies
    }

    /// What a peer is to do with a message. `None`: it does not need it.
    fn onward_to(
        self,
        view: &View,
        peer: NodeTag,
        audience: Audience,
        bits: &ChannelBits,
    ) -> Option<Onward> {
        let onward = match audience {
            Audience::NonHomes(partition) if view.homes(partition).contains(&peer) => {
                Onward::Nobody
            }
            _ => Onward::Clients,
        };
        self.may_listen(peer, bits).then_some(onward)
    }

    fn numbered(self, message: Published) -> PeerMessage {
        PeerMessage {
            id: Some((self.node.writer, self.channels.next_number())),
            message,
            onward: Onward::Clients,
            is_probe: false,
        }
    }

    fn frame(self, peer_messages: &[(&PeerMessage, Onward)]) -> Operations {
        let mut operations = self.operations();
        for (peer_message, onward) in peer_messages {
            let operation = peer_message.operation(*onward);
            operations.push_sharing(operation, &peer_message.message.text);
        }
        operations
    }

    fn peers(self, view: &View) -> Vec<NodeTag> {
        self.node.neighbours.peers(self.node.self_tag, view)
    }

    fn operations(self) -> Operations {
        self.node.frame(self.node.env.clock.wall())
    }
}

/// Splits off the messages that travel together. A long one is alone.
fn next_frame<'m>(messages: &mut &'m [Published]) -> Option<&'m [Published]> {
    let mut bytes = 0;
    let fitting = messages.iter().take(AWAITED_A_FRAME).take_while(|message| {
        bytes += message.bytes();
        bytes <= FRAME_BYTES
    });
    messages.split_off(..fitting.count().max(1))
}

/// How many clients have received each message of a frame, where the node says so.
fn read_counts(response: &mut Response<'_>) -> Result<Vec<Option<u32>>, FrameError> {
    (0..response.count)
        .map(|_| {
            Ok(match response.reply_to::<WireMessage<'_>>()? {
                Ok(call::MessageReply::Delivered { clients }) => Some(clients),
                Ok(call::MessageReply::Uncounted) | Err(_) => None,
            })
        })
        .collect()
}

/// A node with very many patterns needs about a millisecond for each message.
const MESSAGES_A_FRAME: usize = 8;
/// The most messages in a frame whose response is awaited. A pipeline takes one round trip for each such frame.
const AWAITED_A_FRAME: usize = 64;
const FRAME_BYTES: usize = 1024 * 1024;
/// After this time other tasks run.
const TURN: Duration = Duration::from_micros(500);
