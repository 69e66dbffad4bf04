//! Which nodes hold a key, for operators and tools.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use quorate_core::model::{Database, KeyHasher};
use quorate_core::ring::View;

/// The home nodes of a key. This is the JSON of `quorate ring owners`: its names must stay stable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyOwners {
    /// The key, as text.
    pub key: String,
    /// The key's partition.
    pub partition: u16,
    /// The key's home nodes, in order of preference.
    pub homes: Vec<String>,
    /// The nodes that stand in for the key's home nodes, in order of preference.
    pub stand_ins: Vec<String>,
    /// The addresses that a native client sends its writes to.
    #[serde(default)]
    pub contacts: Vec<SocketAddr>,
}

impl KeyOwners {
    /// The owners of a key in this ring.
    #[must_use]
    pub fn of(key: &str, view: &View) -> Self {
        let params = view.params();
        let partition = params
            .partitions
            .of(KeyHasher::new(&params.cluster).hash(&Database::default().key(key.as_bytes())));
        let name = |tag| view.member(tag).map(|member| member.id.to_string());
        let writers = view
            .writers(partition)
            .iter()
            .filter_map(|tag| view.member(*tag));
        Self {
            key: key.to_owned(),
            partition: partition.0,
            homes: view
                .homes(partition)
                .iter()
                .copied()
                .filter_map(name)
                .collect(),
            stand_ins: view.stand_ins(partition).filter_map(name).collect(),
            contacts: writers.map(|member| member.quic).collect(),
        }
    }
}
