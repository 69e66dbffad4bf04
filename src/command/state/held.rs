//! Values as they are sent between nodes with their type and expiry.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{KeyLock, Kind, Millis, Summary};

/// The value of a key with its type and expiry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The bytes.
    pub value: Bytes,
    /// The type of the value.
    pub kind: Kind,
    /// When it expires.
    pub expires_at: Option<Millis>,
}

/// What a transaction writes to a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// Nothing: the value stays.
    #[serde(rename = "k")]
    Nothing,
    /// It deletes the key.
    #[serde(rename = "d")]
    Delete,
    /// A value.
    #[serde(rename = "s")]
    Set(Held),
    /// A long value, as its [`difference`](crate::model::difference) from the one that is locked.
    #[serde(rename = "c")]
    Change(Held),
}

/// The reply to a [`Step`](crate::command::Step).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepReply {
    /// To any change: nothing was changed, because this transaction has locked the key.
    #[serde(rename = "l")]
    Locked(KeyLock),
    /// To `Unlock`: whether the key was still locked.
    #[serde(rename = "u")]
    Unlocked(bool),
    /// Nothing is decided.
    #[serde(rename = "o")]
    Open,
    /// It is aborted.
    #[serde(rename = "a")]
    Aborted,
    /// It is committed, and has written this to the key.
    #[serde(rename = "c")]
    Committed(Write),
    /// The coordinator has finished it, and begun others since.
    #[serde(rename = "f")]
    Finished,
    /// To a lock or a read with a limit: the value is longer. This is its summary without any lock, with the content version
    /// as its stamp.
    #[serde(rename = "s")]
    Omitted(Box<Summary>),
}

impl Held {
    /// Returns it unless it has expired.
    pub(crate) fn unless_expired(self, now: Millis) -> Option<Self> {
        let is_over = self.expires_at.is_some_and(|at| at <= now);
        (!is_over).then_some(self)
    }
}

impl Write {
    /// The length of the value.
    #[must_use]
    pub const fn bytes(&self) -> usize {
        match self {
            Self::Nothing | Self::Delete => 0,
            Self::Set(held) | Self::Change(held) => held.value.len(),
        }
    }
}

impl StepReply {
    pub(crate) const fn bytes(&self) -> usize {
        match self {
            Self::Committed(write) => write.bytes(),
            Self::Omitted(_) => size_of::<Summary>(),
            Self::Locked(_) | Self::Unlocked(_) | Self::Open | Self::Aborted | Self::Finished => 0,
        }
    }
}
