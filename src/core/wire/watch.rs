//! The messages of watches. `protocol::watch` explains them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::{Kind, Millis, NodeTag, Stamp, Summary};

/// The content of [`Operation::Watch`](super::Operation::Watch).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchRequest {
    /// Watch some keys, and no longer others.
    #[serde(rename = "k")]
    Keys(Watcher, WatchEdits),
    /// Reply when this session has notices from this number on. The earlier ones have arrived.
    #[serde(rename = "p")]
    Poll(Watcher, u64, u64),
    /// End the session.
    #[serde(rename = "e")]
    End(Watcher),
    /// Return the changes of keys with these prefixes since a position; whether to wait for one.
    #[serde(rename = "x")]
    Prefixes(Vec<Bytes>, Option<PrefixPosition>, bool),
}

/// The content of [`Answer::Watch`](super::Answer::Watch).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WatchReply {
    /// The session, and the state of each key that is watched now.
    #[serde(rename = "k")]
    Keys(u64, Vec<Option<WatchedState>>),
    /// To `Poll`. `None` stands for a flush, which the header of the response names.
    #[serde(rename = "p")]
    Notices(Vec<Option<WatchNotice>>),
    /// The next position, and the changes before it if all are known.
    #[serde(rename = "x")]
    Changes(PrefixPosition, Option<Vec<ChangedKey>>),
}

/// A process that watches keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watcher {
    /// The writer ID of the watcher.
    pub writer: NodeTag,
    /// A counter that grows when the watcher gives up a session.
    pub round: u64,
}

/// What a watcher wants to change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchEdits {
    /// The new watches.
    pub wanted: Vec<WantedWatch>,
    /// The watches that have ended, with their tickets.
    pub dropped: Vec<(WatchId, u64)>,
    /// The time by which values expire for the watcher.
    pub clock: Millis,
}

/// A key to watch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedWatch {
    /// The key.
    pub key: Bytes,
    /// A number that grows with each request for a watch. Notices about the watch repeat it.
    pub ticket: u64,
    /// For a queue: since which microsecond a client waits for an element.
    pub waits_since: Option<u64>,
}

/// One of the two watches that a node can have on a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct WatchId {
    /// Whether the watch is for clients that wait for an element. Otherwise it is for caches.
    pub is_queue: bool,
    /// The hash of the key.
    pub hash: u64,
}

/// News about a watch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchNotice {
    /// The watch.
    pub id: WatchId,
    /// See [`WantedWatch::ticket`].
    pub ticket: u64,
    /// `None`: the key or the watch was evicted.
    pub state: Option<WatchedState>,
    /// The home has ended the watch. Otherwise the key was only locked or unlocked, or is still missing.
    pub is_last: bool,
}

/// A key and its new state. `None`: it has expired or was evicted.
pub type ChangedKey = (Bytes, Option<WatchedState>);

/// A place in a home's log of changed keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PrefixPosition {
    /// The ID of the log, which differs between two starts of the home.
    pub log: u64,
    /// The number of the next change.
    pub next: u64,
    /// When the position was issued, by the home's own clock.
    pub issued: std::time::Duration,
}

/// What a home holds of a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchedState {
    /// The least one if there is no record.
    pub stamp: Stamp,
    /// `None`: it has no value. Behind a lock, an empty string looks the same.
    pub kind: Option<Kind>,
    /// Whether a transaction has locked it. That hides its type and its expiry.
    pub is_locked: bool,
    /// When the value expires, or the next of its fields.
    pub expires_at: Option<Millis>,
}

impl From<Summary> for WatchedState {
    fn from(held: Summary) -> Self {
        let is_locked = held.kind == Kind::Locked;
        let has_value = held
            .value_bytes
            .is_some_and(|bytes| !is_locked || bytes > held.kind.added_bytes() as u64);
        Self {
            stamp: held.stamp,
            kind: (has_value && held.kind != Kind::Pending).then_some(held.kind),
            is_locked,
            expires_at: held.expires_at.filter(|_| !is_locked),
        }
    }
}

impl WatchedState {
    /// Whether a client could not tell the two apart.
    #[must_use]
    pub fn is_like(self, other: Self) -> bool {
        self.stamp.content() == other.stamp.content()
            || [self, other]
                .iter()
                .all(|state| state.kind.is_none() && !state.is_locked)
    }
}
