//! The nodes that clients in cluster or Sentinel mode can reach.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use quorate_core::model::NodeTag;
use quorate_core::wire::ClientAddresses;

/// The running nodes that have published addresses for clients.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServerList {
    /// The nodes, including those that do not serve at the moment.
    pub nodes: BTreeMap<NodeTag, ListedServer>,
    /// The list is made by a node that has just started, and may not have heard of all others yet.
    pub is_partial: bool,
    /// Always false. A proxy needs the field. For 0.4.0; goes in 0.6.0.
    #[serde(default, rename = "has_older")]
    pub unused: bool,
}

/// A node that clients can reach.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedServer {
    /// What the node has published.
    pub addresses: ClientAddresses,
    /// The address at which other nodes reach the node, if that is known.
    pub machine: Option<IpAddr>,
    /// Whether the node holds no data.
    pub is_proxy: bool,
}

impl ServerList {
    /// What any of these members knows. A node serves if one of them says so, because a member that is cut off misses others.
    pub(super) fn merged(lists: &[&Self]) -> Self {
        let mut merged = Self {
            is_partial: true,
            ..Self::default()
        };
        for list in lists {
            merged.is_partial &= list.is_partial;
            for (tag, server) in &list.nodes {
                let known = merged.nodes.get(tag);
                if known.is_none_or(|known| !known.addresses.serves) {
                    merged.nodes.insert(*tag, server.clone());
                }
            }
        }
        merged
    }
}
