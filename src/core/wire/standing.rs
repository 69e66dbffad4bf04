//! The messages of standing grants. `protocol::lease::standing` explains them.

use serde::{Deserialize, Serialize};

use crate::model::{HlcTime, Keyspaces, Millis, NodeTag, Stamp};

/// A home's request to begin or prolong its session with another home.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandingRenewal {
    /// The writer ID of the holder.
    pub holder: NodeTag,
    /// The version of the holder's ring.
    pub ring: u64,
    /// The number of this attempt. The holder has given up all sessions that it requested under lower numbers.
    pub attempt: u64,
    /// How far the holder has applied the recalls.
    pub applied: Option<RecallPosition>,
    /// The clock reading by which the holder expires values.
    pub clock: Millis,
    /// The round trip of the holder's last renewal, in milliseconds.
    pub round_trip_ms: Option<u16>,
    /// The holder's `keyspace_local` setting.
    pub keyspaces: Keyspaces<bool>,
}

/// A session, and the number of its grantor's latest recall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecallPosition {
    /// The session.
    pub session: u64,
    /// The number.
    pub number: u64,
}

/// What a holder must no longer serve.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandingRecalls {
    /// None of them is later.
    pub position: RecallPosition,
    /// The hashes of keys, each with the stamp below which its records are outdated.
    pub keys: Vec<(u64, Stamp)>,
}

/// The reply to a [`StandingRenewal`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandingRenewed {
    /// All that the holder has not acknowledged.
    pub recalls: StandingRecalls,
    /// No record from before the session is newer.
    pub clock: HlcTime,
}

/// What a home holds of the keys of a response, and which other homes may not know that yet.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeReports {
    /// The sender.
    pub home: NodeTag,
    /// The writer ID of its process.
    pub writer: NodeTag,
    /// The caller's session, as it stood before the keys were looked at.
    pub position: Option<RecallPosition>,
    /// The writer IDs of the holders that the keys name, and for how many milliseconds their sessions last.
    pub holders: Vec<(NodeTag, u16)>,
    /// The keys.
    pub keys: Vec<KeyReport>,
}

/// One key of [`HomeReports`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyReport {
    /// The hash of the key.
    pub hash: u64,
    /// The stamp of the key's record.
    pub held: Option<Stamp>,
    /// Whether the record in `held` counts towards a majority.
    pub counts: bool,
    /// The operation is one that goes to all homes.
    pub is_written: bool,
    /// One bit for each of the holders whose recall is open.
    pub unaware: u64,
    /// The stamp of these recalls, if it is above that of the record.
    pub recalled: Option<Stamp>,
}

/// A majority holds a state, and no node serves an older one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettledNotice {
    /// The hash of the key.
    pub hash: u64,
    /// The state.
    pub stamp: Stamp,
    /// The writer IDs of the homes that have reported it.
    pub holders: Vec<NodeTag>,
}
