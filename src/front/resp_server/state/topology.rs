//! How a node presents itself to clients that look for their server.

use std::net::SocketAddr;

/// What a node pretends to be.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    /// Whether it answers the commands of Redis Cluster.
    pub is_cluster: bool,
    /// Where it answers as a Sentinel.
    pub sentinel: Option<SocketAddr>,
    /// The primaries that this Sentinel lists.
    pub primaries: Vec<String>,
}

impl Topology {
    pub(crate) const fn mode(&self) -> &'static str {
        if self.is_cluster {
            "cluster"
        } else {
            "standalone"
        }
    }
}

/// How a client has reached this node.
#[derive(Debug, Default)]
pub(crate) struct Reached {
    pub(crate) is_sentinel: bool,
    /// The name in its TLS handshake. The certificate may be valid for no other.
    pub(crate) name: Option<String>,
}
