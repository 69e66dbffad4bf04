//! The settings of membership.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_core::model::NodeId;
use quorate_core::ring::{MemberEntry, MemberState, RingParams, Role};
use quorate_env::Discovery;

/// Settings of membership: the properties of this node, and its seeds.
#[derive(Debug, Clone)]
pub struct Config {
    /// The parameters that all members must share.
    pub params: RingParams,
    /// This node.
    pub id: NodeId,
    /// This node's role.
    pub role: Role,
    /// This node's zone: the members of one zone may fail together.
    pub zone: String,
    /// This node's share of the data, relative to the other members.
    pub weight: u32,
    /// The address at which peers reach this node.
    pub quic: SocketAddr,
    /// The address at which Redis clients reach this node.
    pub resp: String,
    /// The address of this node's metrics.
    pub http: String,
    /// The nodes to contact first, as `host:port`. Names are resolved.
    pub seeds: Vec<String>,
    /// The nodes that must have met to begin a ring. Without them and without discovery, the seeds must.
    pub birth: Vec<NodeId>,
    /// How many nodes with data must have met to begin a ring.
    pub birth_count: usize,
    /// This node never begins a ring.
    pub joins_only: bool,
    /// Which nodes exist.
    pub discovery: Option<Arc<dyn Discovery>>,
    /// The time between two gossip rounds.
    pub gossip_interval: Duration,
}

/// The entry with which a start of this node begins.
pub(super) fn own_entry(config: &Config, incarnation: u64) -> MemberEntry {
    MemberEntry {
        id: config.id.clone(),
        incarnation,
        revision: 0,
        state: MemberState::Up,
        role: config.role,
        zone: config.zone.clone(),
        weight: config.weight,
        quic: config.quic,
        resp: config.resp.clone(),
        http: config.http.clone(),
        successor: None,
    }
}
