//! A published message that can reach a proxy through several members.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::model::{ChannelKind, NodeTag};

/// The writer ID of the publishing process, and its number for the message.
pub type MessageId = (NodeTag, u64);

/// The argument of [`Operation::Message`](super::Operation::Message).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireMessage<'a> {
    /// `None` only if a node of 0.4.0 passes on the message of an older native client.
    pub id: Option<MessageId>,
    /// Whether the channel is sharded.
    pub kind: ChannelKind,
    /// The channel.
    #[serde(borrow)]
    pub channel: &'a Bytes,
    /// The message.
    #[serde(borrow)]
    pub text: &'a Bytes,
    /// Who gets it besides the proxies for which the receiver is a relay.
    pub onward: Onward,
    /// The message is not delivered: its receivers are only counted.
    pub is_probe: bool,
}

/// See [`WireMessage::onward`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Onward {
    /// Nobody.
    #[serde(rename = "n")]
    Nobody,
    /// The receiver's clients.
    #[serde(rename = "c")]
    Clients,
}
