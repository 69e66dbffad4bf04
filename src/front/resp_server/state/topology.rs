//! How a node presents itself to clients that look for their server.

use std::net::{IpAddr, SocketAddr};

use quorate_core::text::HostPort;

/// What a node pretends to be.
#[derive(Debug, Clone, Default)]
pub struct Topology {
    /// Whether the node answers the commands of Redis Cluster.
    pub is_cluster: bool,
    /// The address at which the node answers as a Sentinel.
    pub sentinel: Option<SocketAddr>,
    /// The primaries that this Sentinel lists.
    pub primaries: Vec<String>,
    /// Where clients are told to send their commands.
    pub announced: Option<HostPort>,
    /// Where clients are told to find the Sentinel.
    pub sentinel_announced: Option<HostPort>,
    /// The address at which other nodes reach this one. It stands for a listener on all addresses.
    pub machine: Option<IpAddr>,
}

impl Topology {
    /// Whether clients may ask this node for other nodes.
    pub(crate) const fn has_discovery(&self) -> bool {
        self.is_cluster || self.sentinel.is_some()
    }

    /// Where the clients of other nodes reach a node that listens on this address. `None`: they cannot.
    pub(crate) fn public_address(&self, listen: SocketAddr) -> Option<HostPort> {
        self.announced.clone().or_else(|| self.public(listen))
    }

    /// Where the clients of other nodes reach the Sentinel.
    pub(crate) fn public_sentinel(&self) -> Option<HostPort> {
        let listen = self.sentinel?;
        let beside = |resp: &HostPort| HostPort {
            host: resp.host.clone(),
            port: listen.port(),
        };
        let announced = self.sentinel_announced.clone();
        announced
            .or_else(|| self.announced.as_ref().map(beside))
            .or_else(|| self.public(listen))
    }

    fn public(&self, listen: SocketAddr) -> Option<HostPort> {
        let ip = if listen.ip().is_unspecified() {
            self.machine?
        } else {
            listen.ip()
        }
        .to_canonical();
        (!ip.is_loopback()).then(|| HostPort {
            host: ip.to_string(),
            port: listen.port(),
        })
    }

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
