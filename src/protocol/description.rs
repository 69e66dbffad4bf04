//! What a native client must know about a cluster to coordinate its own requests.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use quorate_core::model::{CollectionSizes, Conflicts, Keyspaces, Levels, NodeTag, Quorum};
use quorate_core::msgpack::{self, encode_named};
use quorate_core::ring::{Loan, LossState, Member, Partitions, Phase};

/// The cluster as one node sees it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    /// The settings of the node.
    pub settings: ClientSettings,
    /// The random number that the ring drew when it was created; 0 before that.
    pub ring_id: u64,
    /// See [`View::version`](quorate_core::ring::View::version).
    pub version: u64,
    /// How far the present change of the ring is.
    pub phase: Phase,
    /// How the ring deals with losses.
    #[serde(default)]
    pub loss_state: LossState,
    /// The partitions that stand-ins keep.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub loans: Vec<Loan>,
    /// The members, and whether the node can reach them.
    pub members: Vec<Member>,
    /// Nodes that hold hints, each with the home that they are for.
    pub hints: Vec<(NodeTag, NodeTag)>,
    /// The earliest version of the wire format that a member uses.
    pub oldest_peer: u32,
    /// The earliest version that the node works with.
    pub oldest_client: u32,
    /// The node is about to stop.
    pub is_stopping: bool,
    /// How large collections may be.
    pub collections: CollectionSizes,
}

/// The settings that apply to native clients too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientSettings {
    /// `cluster`
    pub cluster: String,
    /// `partitions`
    pub partitions: Partitions,
    /// `n`, `r` and `w`
    pub quorum: Quorum,
    /// `request_timeout`
    pub timeout: Duration,
    /// `max_clock_drift`
    pub drift_max: Duration,
    /// `max_value_bytes`
    pub value_bytes_max: usize,
    /// `resp_level`
    pub levels: Levels,
    /// `keyspace_levels`
    pub keyspace_levels: Keyspaces<Levels>,
    /// `sloppy`
    pub is_sloppy: bool,
    /// `keyspace_sloppy`
    pub keyspace_sloppy: Keyspaces<bool>,
    /// `keyspace_conflict` and `siblings_max`
    pub conflicts: Conflicts,
}

impl ClientSettings {
    /// Whether stand-ins count for a key, as a client names it.
    #[must_use]
    pub fn allows_stand_ins(&self, key: &[u8]) -> bool {
        self.keyspace_sloppy.of(key).unwrap_or(self.is_sloppy)
    }
}

impl Description {
    /// Encodes the description with the names of its fields, so that later versions can add some.
    #[must_use]
    pub fn encode(&self) -> Vec<u8> {
        encode_named(self)
    }

    /// Decodes a description; `None`: it is malformed, or no node can have such settings.
    #[must_use]
    pub fn decode(encoded: &[u8]) -> Option<Self> {
        let description: Self = msgpack::decode(encoded).ok()?;
        let settings = &description.settings;
        let is_possible = description.members.len() <= MEMBERS_MAX
            && settings.timeout.max(settings.drift_max) <= DURATION_MAX
            && settings.value_bytes_max <= VALUE_BYTES_MAX;
        is_possible.then_some(description)
    }
}

/// As many as a member table can have.
const MEMBERS_MAX: usize = 2_048;
/// The limits of the configuration file.
const DURATION_MAX: Duration = Duration::from_hours(24);
const VALUE_BYTES_MAX: usize = 512 * 1024 * 1024;
