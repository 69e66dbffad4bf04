//! Which nodes and native clients speak an older protocol than this node, and what is off because of that.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::NodeStatus;
use crate::membership::AttachedProxy;
use quorate_core::wire::{UPGRADE_PATH, WIRE_VERSION, WIRE_VERSION_OLDEST};
use quorate_net::RefusedConnection;

/// A node or native client that speaks an older protocol than this node. This is JSON of `quorate ring status`: its names
/// must stay stable.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OlderProtocol {
    /// Whether the speaker is a node, a native client, or further clients of a node.
    pub kind: Speaker,
    /// The name in the speaker's certificate.
    pub id: String,
    /// The IP address of a client.
    pub address: Option<String>,
    /// The protocol version that the node or client speaks.
    pub protocol: u32,
    /// The features that do not work until the node or client is upgraded.
    pub off: Vec<String>,
}

/// Who speaks a protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Speaker {
    /// A member or a proxy.
    Node,
    /// A native client.
    Client,
    /// Further native clients, which only the named node can list. They speak this protocol or a later one.
    ClientsOfNode,
}

impl OlderProtocol {
    /// All that this node is connected to, knows from gossip, or has refused.
    #[must_use]
    pub fn all(
        status: &NodeStatus,
        proxies: &[Arc<AttachedProxy>],
        refused: &[RefusedConnection],
    ) -> Vec<Self> {
        let view = status.coordinator.view();
        let mut clients = status.replica.versions.older_clients();
        let mut found = BTreeSet::from_iter(refused.iter().filter_map(|refused| {
            Some(Self::new(
                Speaker::Node,
                refused.who.as_ref()?.name().as_str(),
                refused.outdated?,
            ))
        }));
        for (id, load) in status.membership.loads() {
            let Some(member) = view.member(id.tag()).filter(|_| id != status.self_id) else {
                continue;
            };
            // A member that is down comes back with the program that it had.
            if (1..WIRE_VERSION).contains(&load.wire_version) {
                found.insert(Self::new(Speaker::Node, id.as_str(), load.wire_version));
            }
            if member.reachable {
                let last = load
                    .details
                    .older_clients
                    .last()
                    .filter(|_| load.details.has_more_clients);
                found.extend(
                    last.map(|last| {
                        Self::new(Speaker::ClientsOfNode, id.as_str(), last.wire_version)
                    }),
                );
                clients.extend(load.details.older_clients);
            }
        }
        let older = proxies.iter().filter(|proxy| proxy.node.reachable);
        let older = older.filter(|proxy| (1..WIRE_VERSION).contains(&proxy.load.0.wire_version));
        found.extend(older.map(|proxy| {
            Self::new(
                Speaker::Node,
                proxy.node.id.as_str(),
                proxy.load.0.wire_version,
            )
        }));
        found.extend(clients.iter().map(|client| Self {
            address: Some(client.address.to_string()),
            ..Self::new(Speaker::Client, &client.name, client.wire_version)
        }));
        found.into_iter().collect()
    }

    /// Whether the speaker is a node whose protocol is too old for this ring.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        self.kind == Speaker::Node && self.protocol < WIRE_VERSION_OLDEST
    }

    /// What the operator should do about the older protocol.
    #[must_use]
    pub fn advice(&self) -> &'static str {
        match self.kind {
            Speaker::Node if self.is_refused() => UPGRADE_PATH,
            Speaker::Node => "finish the upgrade: one node after the other",
            Speaker::Client => "build that application with the current quorate library",
            Speaker::ClientsOfNode => "`quorate ring status` on that node lists them all",
        }
    }

    fn new(kind: Speaker, id: &str, protocol: u32) -> Self {
        let lacking = FEATURES
            .iter()
            .filter(|(speaker, since, _)| *speaker == kind && protocol < *since);
        Self {
            kind,
            id: id.to_owned(),
            address: None,
            protocol,
            off: lacking.map(|(.., name)| (*name).to_owned()).collect(),
        }
    }
}

impl fmt::Display for OlderProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { id, protocol, .. } = self;
        match self.kind {
            Speaker::Node => write!(f, "{id}")?,
            Speaker::Client => write!(
                f,
                "native client `{id}` at {}",
                self.address.as_deref().unwrap_or("-")
            )?,
            Speaker::ClientsOfNode => {
                return write!(
                    f,
                    "{id} may have more native clients with an older protocol"
                );
            }
        }
        let off = if self.off.is_empty() {
            "nothing".to_owned()
        } else {
            self.off.join(", ")
        };
        write!(
            f,
            " speaks the older protocol {protocol}; off because of that: {off}"
        )
    }
}

/// Who must speak which version for a feature to work.
const FEATURES: &[(Speaker, u32, &str)] =
    &[(Speaker::Node, WIRE_VERSION_OLDEST, "all connections to it")];
