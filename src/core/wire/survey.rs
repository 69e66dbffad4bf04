//! What nodes report to each other for `INFO`, `OBJECT FREQ` and `quorate top`.

use serde::{Deserialize, Serialize};

use crate::model::HotKey;

/// What a survey asks for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SurveyTopic {
    /// A list of [`PartitionKeys`](crate::model::PartitionKeys), for the partitions of which the node is a complete home.
    #[serde(rename = "k")]
    Keyspace,
    /// A list of [`LargeKey`](crate::model::LargeKey).
    #[serde(rename = "l")]
    Largest,
    /// A [`NodeTraffic`].
    #[serde(rename = "t")]
    Traffic,
    /// A list of the hashes of hot keys, each with its recent requests.
    #[serde(rename = "f")]
    Frequencies,
    /// How many keys the node has evicted.
    #[serde(rename = "e")]
    Evictions,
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
