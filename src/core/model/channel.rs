//! Channels of pub/sub.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// What clients can subscribe to. Each kind has names of its own.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ChannelKind {
    /// A channel: `SUBSCRIBE`.
    #[serde(rename = "c")]
    Channel,
    /// All channels whose names match a pattern: `PSUBSCRIBE`.
    #[serde(rename = "p")]
    Pattern,
    /// A sharded channel: `SSUBSCRIBE`. Patterns do not match it.
    #[serde(rename = "s")]
    Shard,
}

/// A message for the subscribers of a channel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Published {
    /// Whether the channel is sharded. It cannot be a pattern.
    pub kind: ChannelKind,
    /// The name of the channel.
    pub channel: Bytes,
    /// The message.
    pub text: Bytes,
}

impl Published {
    /// The length of the name and the message.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        self.channel.len() + self.text.len()
    }
}
