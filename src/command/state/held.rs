//! Values as they are sent between nodes with their type and expiry.

use bytes::Bytes;

use serde::{Deserialize, Serialize};

use quorate_core::model::{HlcTime, KeyLock, Kind, Millis, Summary};

/// The value of a key with its type and expiry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// The bytes.
    pub value: Bytes,
    /// The type of the value.
    pub kind: Kind,
    /// When the value expires.
    pub expires_at: Option<Millis>,
}

/// What a transaction writes to a key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Write {
    /// Nothing: the value stays.
    #[serde(rename = "k")]
    Nothing,
    /// The transaction deletes the key.
    #[serde(rename = "d")]
    Delete,
    /// A value.
    #[serde(rename = "s")]
    Set(Held),
    /// A long value, as its [`difference`](quorate_core::model::difference) from the one that is locked.
    #[serde(rename = "c")]
    Change(Held),
    /// `Set` or `Delete`, as the terms of release 0.4.0 send and store them.
    #[serde(rename = "r")]
    Replace(HlcTime, Option<Held>),
    /// A long value that waits in a stage.
    #[serde(rename = "g")]
    Staged(Box<Staged>),
}

/// Where a long value waits for its key: see [`Step::Stage`](crate::Step::Stage).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staged {
    /// The key of the stage.
    pub stage: Bytes,
    /// The length of the value.
    pub bytes: usize,
    /// The type of the value.
    pub kind: Kind,
    /// When the value expires.
    pub expires_at: Option<Millis>,
}

impl Held {
    /// As a difference, it leaves a missing key missing, but with a tombstone.
    pub(crate) const NO_VALUE: Self = Self {
        value: Bytes::new(),
        kind: Kind::String,
        expires_at: Some(Millis(0)),
    };
}

/// The reply to a [`Step`](crate::Step).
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
    /// The transaction is aborted.
    #[serde(rename = "a")]
    Aborted,
    /// The transaction is committed, and has written this to the key.
    #[serde(rename = "c")]
    Committed(Write),
    /// The coordinator has finished the transaction, and begun others since.
    #[serde(rename = "f")]
    Finished,
    /// To a lock or a read with a limit: the value is longer. This is its summary without any lock, with the content version
    /// as its stamp.
    #[serde(rename = "s")]
    Omitted(Box<Summary>),
    /// So many groups of the term are committed.
    #[serde(rename = "n")]
    Commits(u32),
}

impl Held {
    /// Returns the value unless it has expired.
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
            Self::Nothing | Self::Delete | Self::Replace(_, None) => 0,
            Self::Set(written) | Self::Change(written) | Self::Replace(_, Some(written)) => {
                written.value.len()
            }
            Self::Staged(staged) => size_of::<Staged>() + staged.stage.len(),
        }
    }

    /// Writes a string that expires.
    #[must_use]
    pub fn of_string(value: Bytes, expires_at: Millis) -> Self {
        let held = Held {
            value,
            kind: Kind::String,
            expires_at: Some(expires_at),
        };
        Self::Set(held)
    }
}

impl StepReply {
    pub(crate) const fn bytes(&self) -> usize {
        match self {
            Self::Committed(write) => write.bytes(),
            Self::Omitted(_) => size_of::<Summary>(),
            Self::Locked(_) | Self::Unlocked(_) | Self::Open | Self::Aborted | Self::Finished => 0,
            Self::Commits(_) => 0,
        }
    }
}
