//! Messages and requests of peers about subscribers on this node.

use std::sync::Arc;

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;

use super::deferred::{self, DeferredReply};
use super::{PeerServer, Requester};
use quorate_command::Pattern;
use quorate_core::model::{ChannelKind, NodeTag};
use quorate_core::wire::{Answer, FrameError, FrameReader, Onward, ResponseHeader, encode};
use quorate_net::LateResponse;
use quorate_node::broadcast::Letter;
use quorate_node::pubsub::Channels;

impl PeerServer {
    /// Delivers the messages of a frame that contains only messages, and passes them on to proxies.
    pub(super) fn deliver(
        &self,
        requester: Requester,
        frame: &Bytes,
        header: ResponseHeader<'static>,
    ) -> Result<LateResponse, FrameError> {
        let letters = deferred::operations(frame)?
            .map(|operation| Letter::received(frame, &operation?).ok_or(FrameError::Mixed));
        let letters = letters.collect::<Result<Vec<_>, _>>()?;
        let broadcast = self.host.coordinator().broadcast();
        let now = self.service.clock.monotonic();
        let from = match requester {
            Requester::Node(node) => node,
            Requester::Client => NodeTag::default(),
        };
        let channels = broadcast.channels;
        let relayed = broadcast.pass_on(from, &letters);
        let own = Vec::from_iter(letters.iter().map(
            |Letter {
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
                    Onward::Clients => channels.reach(message, *is_probe, now),
                };
                let is_wanted = clients > 0
                    || *onward == Onward::Nobody
                    || !channels
                        .relayed_to(message.kind, &message.channel)
                        .is_empty();
                (u32::try_from(clients).unwrap_or(u32::MAX), is_wanted)
            },
        ));
        let replica = Arc::clone(&self.service.replica);
        Ok(Box::pin(async move {
            let mut reply = DeferredReply::new(&header);
            for ((own, is_wanted), relayed) in own.into_iter().zip(relayed.await) {
                reply.push(&match own.saturating_add(relayed) {
                    // After a count of 0, the publisher would request the filter again.
                    0 if is_wanted => Answer::Released,
                    clients => Answer::Delivered(clients),
                });
            }
            reply.finish(&replica, true)
        }))
    }

    fn channels(&self) -> &Channels {
        self.host.coordinator().broadcast().channels
    }

    /// Replies with the filter of this node's subscriptions. Returns that the answer is complete.
    pub(super) fn issue_filter(&self, requester: Requester, out: &mut Vec<u8>) -> bool {
        let filter = match requester {
            Requester::Node(peer) => Some(self.channels().issue_filter(peer)),
            Requester::Client => None,
        };
        let bytes = filter.as_ref().map_or(&[][..], |filter| filter.as_bytes());
        encode(&Answer::Interest(ByteSlice::new(bytes)), out);
        true
    }

    /// Drops the filter of a peer that has a new subscription. Returns that the answer is complete.
    pub(super) fn drop_filter(&self, requester: Requester, out: &mut Vec<u8>) -> bool {
        if let Requester::Node(peer) = requester {
            self.channels().peer_interests().on_recall(peer);
        }
        encode(&Answer::Interest(ByteSlice::new(&[])), out);
        true
    }

    /// Lists the channels that clients of this node are subscribed to.
    pub(super) fn list_channels(
        &self,
        kind: ChannelKind,
        pattern: &[u8],
        after: Option<&[u8]>,
        out: &mut Vec<u8>,
    ) {
        let mut names = Vec::new();
        let mut next = None;
        if let Ok(pattern) = Pattern::new(pattern) {
            next = self.channels().names(kind, &pattern, after, &mut names);
        }
        let names: Vec<&ByteSlice> = names.iter().map(|name| ByteSlice::new(name)).collect();
        let mut encoded = Vec::new();
        encode(&names, &mut encoded);
        let next = next.as_ref().map(|next| ByteSlice::new(next));
        encode(&Answer::Channels(ByteSlice::new(&encoded), next), out);
    }

    /// Counts the clients of this node that are subscribed to each of these channels.
    pub(super) fn count_subscribers(&self, kind: ChannelKind, names: &[u8], out: &mut Vec<u8>) {
        let names = FrameReader::new(names).read::<Vec<&ByteSlice>>();
        let count = |name: &&ByteSlice| {
            let count = self.channels().count(kind, name);
            u32::try_from(count).unwrap_or(u32::MAX)
        };
        let counts: Vec<u32> = names.unwrap_or_default().iter().map(count).collect();
        let mut encoded = Vec::new();
        encode(&counts, &mut encoded);
        encode(&Answer::Subscribers(ByteSlice::new(&encoded)), out);
    }
}
