//! Calls of pub/sub.

use serde_bytes::Bytes;

use super::Call;
use crate::model::ChannelKind;
use crate::wire::WireMessage;

calls! {
    /// Return the names of the channels that match a pattern and have subscribers.
    Channels<'a> { kind: ChannelKind, pattern: &'a Bytes, after: Option<&'a Bytes> } -> ChannelPage<'r>;
    /// Return how many subscribers each of these channels has. Their names are encoded as a list.
    Subscribers<'a> { kind: ChannelKind, names: &'a Bytes } -> SubscriberCounts<'r>;
    /// Return a filter of the channels that have subscribers, and recall it when it is outdated.
    Interest -> Filter<'r>;
    /// Drop the sender's filter of channels. The reply is empty.
    RecallInterest -> Filter<'r>;
}

/// Deliver a message, unless it has reached its subscribers by another way.
impl Call for WireMessage<'_> {
    type Reply<'r> = MessageReply;
}

replies! {
    /// What has become of a message.
    enum MessageReply {
        /// The message has reached so many subscribers. After 0, the publisher requests the filter again.
        Delivered { clients: u32 } = Delivered,
        /// No subscriber counts here, but the node still wants such messages.
        Uncounted = Released,
    }

    /// An encoded list of names in order, and the name after which the `next` ones begin, if there are more.
    struct ChannelPage<'r> { names: &'r Bytes, next: Option<&'r Bytes> } = Channels;
    /// An encoded list of numbers.
    struct SubscriberCounts<'r> { counts: &'r Bytes } = Subscribers;
    /// The bits of a filter of channels.
    struct Filter<'r> { bits: &'r Bytes } = Interest;
}
