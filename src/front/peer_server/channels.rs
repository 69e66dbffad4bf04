//! Messages and requests of peers about subscribers on this node.

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;

use super::{PeerServer, Requester};
use crate::command::Pattern;
use crate::model::ChannelKind;
use crate::wire::{Answer, FrameReader, encode};

impl PeerServer {
    /// Delivers a message to the subscribers on this node.
    pub(super) fn deliver(
        &self,
        kind: ChannelKind,
        channel: &[u8],
        message: Bytes,
    ) -> Answer<'static> {
        let receivers = self.channels.get().map_or(0, |channels| {
            let channel = Bytes::copy_from_slice(channel);
            let now = self.service.clock.monotonic();
            channels.publish(kind, &channel, &message, now)
        });
        Answer::Delivered(u32::try_from(receivers).unwrap_or(u32::MAX))
    }

    /// Replies with the filter of this node's subscriptions. Returns that the answer is complete.
    pub(super) fn issue_filter(&self, requester: Requester, out: &mut Vec<u8>) -> bool {
        let filter = match requester {
            Requester::Node(peer) => self.channels.get().map(|own| own.issue_filter(peer)),
            Requester::Client => None,
        };
        let bytes = filter.as_ref().map_or(&[][..], |filter| filter.as_bytes());
        encode(&Answer::Interest(ByteSlice::new(bytes)), out);
        true
    }

    /// Drops the filter of a peer that has a new subscription. Returns that the answer is complete.
    pub(super) fn drop_filter(&self, requester: Requester, out: &mut Vec<u8>) -> bool {
        if let (Requester::Node(peer), Some(channels)) = (requester, self.channels.get()) {
            channels.peer_interests().on_recall(peer);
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
        let (mut names, mut next) = (Vec::new(), None);
        if let (Some(channels), Ok(pattern)) = (self.channels.get(), Pattern::new(pattern)) {
            next = channels.names(kind, &pattern, after, &mut names);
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
            let channels = self.channels.get();
            let count = channels.map_or(0, |channels| channels.count(kind, name));
            u32::try_from(count).unwrap_or(u32::MAX)
        };
        let counts: Vec<u32> = names.unwrap_or_default().iter().map(count).collect();
        let mut encoded = Vec::new();
        encode(&counts, &mut encoded);
        encode(&Answer::Subscribers(ByteSlice::new(&encoded)), out);
    }
}
