//! What nodes report to each other for `INFO`, `OBJECT FREQ`, `CLIENT LIST`, `quorate top` and clients that look for a node.

use serde::{Deserialize, Serialize};

use crate::model::HotKey;

/// What a survey asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SurveyTopic {
    /// A list of [`PartitionKeys`](crate::model::PartitionKeys), for the partitions of which the node is a complete home.
    #[serde(rename = "k")]
    Keyspace,
    /// The version of the node's ring, and a list like that of `Keyspace`. Each entry is the sum of all partitions with the same homes:
    /// it names the first of them, and is followed by their number.
    #[serde(rename = "ks")]
    KeySums,
    /// A list of [`LargeKey`](crate::model::LargeKey).
    #[serde(rename = "l")]
    Largest,
    /// A [`NodeTraffic`].
    #[serde(rename = "t")]
    Traffic,
    /// A list of the hashes of hot keys, each with its recent requests.
    #[serde(rename = "f")]
    Frequencies,
    /// How many keys the node has evicted. A second value follows: a number that differs with each start, and
    /// whether the node has all its partitions.
    #[serde(rename = "e")]
    Evictions,
    /// A list of [`NamedClient`].
    #[serde(rename = "n")]
    NamedClients,
}

impl SurveyTopic {
    /// Whether the topic concerns clients, so that nodes without data are asked too.
    #[must_use]
    pub const fn is_about_clients(self) -> bool {
        match self {
            Self::Traffic | Self::Frequencies | Self::NamedClients => true,
            Self::Keyspace | Self::KeySums | Self::Largest | Self::Evictions => false,
        }
    }
}

/// Where clients in cluster or Sentinel mode reach a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientAddresses {
    /// The host and the port for commands.
    pub resp: (String, u16),
    /// The host and the port of the node's Sentinel.
    pub sentinel: Option<(String, u16)>,
    /// Whether the node answers the commands of Redis Cluster.
    pub is_cluster: bool,
    /// Clients need TLS.
    pub has_tls: bool,
    /// Whether the node serves clients: it is neither starting, stopping nor cut off.
    pub serves: bool,
}

impl ClientAddresses {
    /// Whether some clients of this node could use the other one with the same settings.
    #[must_use]
    pub const fn is_like(&self, other: &Self) -> bool {
        let share_mode = (self.is_cluster && other.is_cluster)
            || (self.sentinel.is_some() && other.sentinel.is_some());
        share_mode && self.has_tls == other.has_tls
    }
}

/// A connection that has a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedClient {
    /// The ID of the connection on its node.
    pub id: u64,
    /// Whether the connection has subscriptions.
    pub is_subscriber: bool,
    /// The connection's line of `CLIENT LIST`, without the ID and the line end.
    pub fields: String,
}

/// What the Redis clients of a node do.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeTraffic {
    /// Open connections.
    pub clients: u64,
    /// Commands per second.
    pub commands: f64,
    /// The part of the recent reads that found a value, if there were any.
    pub hit_ratio: Option<f64>,
    /// The keys that they use most.
    pub hottest: Vec<HotKey>,
}
