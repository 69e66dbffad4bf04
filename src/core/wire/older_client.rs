//! Native clients that speak an older protocol than the node that serves them.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Such a client. Processes with the same certificate on one machine count as one.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OlderClient {
    /// The version of its connection. It comes first, so that the oldest client is the least.
    pub wire_version: u32,
    /// The name in its certificate.
    pub name: String,
    /// Its machine.
    pub address: IpAddr,
}
