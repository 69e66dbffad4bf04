//! Values as they are sent between nodes with their type and expiry.

use bytes::Bytes;
use serde::ser::SerializeMap;
use serde::{Deserialize, Serialize, Serializer};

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
    Set(WrittenValue),
    /// A long value, as its [`difference`](quorate_core::model::difference) from the one that is locked.
    #[serde(rename = "c")]
    Change(WrittenValue),
    /// A term has created, overwritten or removed the key at this time, which may be well after its lock.
    #[serde(rename = "r")]
    Replace(HlcTime, Option<WrittenValue>),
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

/// A value or a difference that a transaction writes.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct WrittenValue {
    pub(super) value: Bytes,
    kind: Kind,
    expires_at: Option<Millis>,
    /// The written value was derived from the locked one, and keeps its origin.
    #[serde(default)]
    is_edit: bool,
}

impl WrittenValue {
    /// As a difference, it leaves a missing key as it is, but with a new origin.
    pub(crate) const NO_VALUE: Self = Self {
        value: Bytes::new(),
        kind: Kind::String,
        expires_at: Some(Millis(0)),
        is_edit: false,
    };

    pub(crate) fn new(held: Held, is_edit: bool) -> Self {
        Self {
            value: held.value,
            kind: held.kind,
            expires_at: held.expires_at,
            is_edit,
        }
    }

    pub(super) fn held(&self) -> Held {
        Held {
            value: self.value.clone(),
            kind: self.kind,
            expires_at: self.expires_at,
        }
    }
}

impl Serialize for WrittenValue {
    /// Wire versions 12 and 13 read both forms as a [`Held`]: see `wire/record.rs`.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !self.is_edit {
            return self.held().serialize(serializer);
        }
        let mut map = serializer.serialize_map(Some(4))?;
        map.serialize_entry(&0, &self.value)?;
        map.serialize_entry(&1, &self.kind)?;
        map.serialize_entry(&2, &self.expires_at)?;
        map.serialize_entry(&3, &true)?;
        map.end()
    }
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
        Self::Set(WrittenValue::new(held, false))
    }

    /// Whether nothing of the earlier value is left.
    pub(super) const fn replaces(&self) -> bool {
        match self {
            Self::Nothing => false,
            Self::Delete | Self::Replace(..) | Self::Staged(_) => true,
            Self::Set(written) | Self::Change(written) => !written.is_edit,
        }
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
