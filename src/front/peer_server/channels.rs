//! Messages and requests of peers about subscribers on this node.

use std::sync::Arc;

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;

use super::PeerServer;
use super::deferred::{self, DeferredReply};
use super::dispatch::{Served, respond};
use quorate_command::Pattern;
use quorate_core::model::NodeTag;
use quorate_core::wire::{
    FrameError, FrameReader, Onward, ResponseHeader, WireMessage, call, encode,
};
use quorate_net::LateResponse;
use quorate_node::drivers::pubsub::PeerMessage;
use quorate_node::state::pubsub::Channels;

impl PeerServer {
    /// Delivers the messages of a frame that contains only messages, and passes them on to proxies.
    pub(super) fn deliver(
        &self,
        from: NodeTag,
        frame: &Bytes,
        header: ResponseHeader<'static>,
    ) -> Result<LateResponse, FrameError> {
        let peer_messages = deferred::operations(frame)?
            .map(|operation| PeerMessage::received(frame, &operation?).ok_or(FrameError::Mixed));
        let peer_messages = peer_messages.collect::<Result<Vec<_>, _>>()?;
        let broadcast = self.host.coordinator().broadcast();
        let now = self.service.clock.monotonic();

        let channels = broadcast.channels;
        let relayed = broadcast.pass_on(from, &peer_messages);
        let own = Vec::from_iter(peer_messages.iter().map(
            |PeerMessage {
                 id,
                 message,
                 onward,
                 is_probe,
             }| {
                let clients = match onward {
                    Onward::Nobody => 0,
                    Onward::Clients if broadcast.node.neighbours.is_proxy() => {
                        channels.publish_relayed(from, *id, message, *is_probe, now)
                    }
                    Onward::Clients => channels.reach_once(*id, message, *is_probe, now),
                };
                let is_wanted = clients > 0
                    || *onward == Onward::Nobody
                    || !channels
                        .relayed_to(message.kind, &message.channel)
                        .is_empty();
                (clients as u32, is_wanted)
            },
        ));
        let replica = Arc::clone(&self.service.replica);
        Ok(Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            for ((own, is_wanted), relayed) in own.into_iter().zip(relayed.await) {
                reply.push_to::<WireMessage<'_>>(Ok(match own.saturating_add(relayed) {
                    // After a count of 0, the publisher would request the filter again.
                    0 if is_wanted => call::MessageReply::Uncounted,
                    clients => call::MessageReply::Delivered { clients },
                }));
            }
            reply.finish(&replica, true)
        }))
    }

    fn channels(&self) -> &Channels {
        self.host.coordinator().broadcast().channels
    }

    /// Replies with the filter of this node's subscriptions.
    pub(super) fn issue_filter(&self, peer: NodeTag, out: &mut Vec<u8>) -> Served {
        let filter = self.channels().issue_filter(peer);
        let bits = ByteSlice::new(filter.as_bytes());
        respond(call::Interest, Ok(call::Filter { bits }), out)
    }

    /// Drops the filter of a peer that has a new subscription.
    pub(super) fn drop_filter(&self, peer: NodeTag, out: &mut Vec<u8>) -> Served {
        self.channels().peer_interests().on_recall(peer);
        let bits = ByteSlice::new(&[]);
        respond(call::RecallInterest, Ok(call::Filter { bits }), out)
    }

    /// Lists the channels that clients of this node are subscribed to.
    pub(super) fn list_channels(&self, call: call::Channels<'_>, out: &mut Vec<u8>) -> Served {
        let mut names = Vec::new();
        let mut next = None;
        if let Ok(pattern) = Pattern::new(call.pattern) {
            let after = call.after.map(|after| &after[..]);
            next = self
                .channels()
                .names(call.kind, &pattern, after, &mut names);
        }
        let names: Vec<&ByteSlice> = names.iter().map(|name| ByteSlice::new(name)).collect();
        let mut encoded = Vec::new();
        encode(&names, &mut encoded);
        let names = ByteSlice::new(&encoded);
        let next = next.as_deref().map(ByteSlice::new);
        respond(call, Ok(call::ChannelPage { names, next }), out)
    }

    /// Counts the clients of this node that are subscribed to each of these channels.
    pub(super) fn count_subscribers(
        &self,
        call: call::Subscribers<'_>,
        out: &mut Vec<u8>,
    ) -> Served {
        let names = FrameReader::new(call.names).read::<Vec<&ByteSlice>>();
        let count = |name: &&ByteSlice| self.channels().count(call.kind, name) as u32;
        let counts: Vec<u32> = names.unwrap_or_default().iter().map(count).collect();
        let mut encoded = Vec::new();
        encode(&counts, &mut encoded);
        let counts = ByteSlice::new(&encoded);
        respond(call, Ok(call::SubscriberCounts { counts }), out)
    }
}
