//! Native clients that speak an older protocol than the node that serves them.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// A native client with an older wire version. Processes with the same certificate on one machine count as one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OlderClient {
    /// The version of its connection. It comes first, so that the oldest client is the least.
    pub wire_version: u32,
    /// The name in its certificate.
    pub name: String,
    /// The IP address of the client's machine.
    pub address: IpAddr,
}
