//! The ring as a node sees it, for `quorate ring status` and the ring page.

use super::loan_report::LoanReport;
use super::{NodeStatus, OlderProtocol};
use crate::change::outcome::EndedChange;
use crate::change::outlook::waiting_joins;
use crate::change::progress::RingChange;
use crate::membership::{Absence, AttachedProxy, IncompatiblePeer, Load};
use quorate_core::model::{NodeId, lock};
use quorate_core::ring::{MemberState, View};
use quorate_net::{days_left, utc_text};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The ring as one node sees it. This is the JSON of `quorate ring status`: its names must stay stable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct RingStatus {
    /// The cluster's name.
    pub cluster: String,
    /// The node that reports this.
    #[serde(rename = "self")]
    pub self_id: String,
    /// How many partitions the cluster has.
    pub partitions: u32,
    /// The number of replicas of each key.
    pub n: u8,
    /// Replies a read needs.
    pub r: u8,
    /// Acknowledgements a write needs.
    pub w: u8,
    /// Equal on all nodes that agree on the placement of keys.
    pub ring_version: String,
    /// How many epochs the ring has had; 0 until the first one is decided.
    #[serde(default)]
    pub ring_epoch: u64,
    /// The change of the ring in progress; `null` if there is none.
    #[serde(default)]
    pub change: Option<RingChange>,
    /// The last change that has ended; `null` if this node has seen none end since its start.
    #[serde(default)]
    pub last_change: Option<EndedChange>,
    /// How much more than its share the fullest member holds.
    pub balance: f64,
    /// All nodes, by name.
    pub nodes: Vec<NodeRow>,
    /// Whether the reporting node is ready, as in `/readyz`.
    #[serde(default)]
    pub ready: bool,
    /// Whether `on_loss = "continue"` is in effect.
    #[serde(default)]
    pub continues: bool,
    /// The partitions that stand-ins keep; `null` if there are none.
    #[serde(default)]
    pub loan: Option<LoanReport>,
    /// Nodes of the cluster that are kept out of the ring.
    #[serde(default)]
    pub refused: Vec<RefusedRow>,
    /// Nodes whose join has not begun yet.
    #[serde(default)]
    pub waiting: Vec<String>,
    /// Nodes and native clients with an older protocol than the reporting node.
    #[serde(default)]
    pub older: Vec<OlderProtocol>,
}

/// One node of a [`RingStatus`].
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct NodeRow {
    /// The node's name.
    pub id: String,
    /// The node's zone.
    pub zone: String,
    /// The node's role.
    pub role: String,
    /// Whether the node serves requests, and if not, why.
    pub state: NodeState,
    /// How long the node has been unreachable, in seconds; `null` unless it is down.
    #[serde(default)]
    pub down_s: Option<u64>,
    /// Whether the reporting node can reach the node of this row.
    pub reachable: bool,
    /// The address at which peers reach the node.
    pub quic: String,
    /// The address at which Redis clients reach the node.
    pub resp: String,
    /// Values that the node holds: exact for the reporting node, as last gossiped for the others.
    pub keys: u64,
    /// Bytes of records that the node holds.
    pub bytes: u64,
    /// Bytes of memory that the node's process uses.
    #[serde(default)]
    pub memory: u64,
    /// The limit for that; `null` if there is none.
    #[serde(default)]
    pub max_memory: Option<u64>,
    /// Partitions that the node has yet to copy in the present change of the ring.
    #[serde(default)]
    pub moving: u64,
    /// Partitions that the node has yet to restore from its image.
    #[serde(default)]
    pub restoring: usize,
    /// How many partitions the node is a home of.
    pub partitions: usize,
    /// Hints that the node holds for other nodes.
    pub hints_held: u64,
    /// How long the node has been up, in seconds; `null` if it is down or has never published its uptime.
    pub uptime_s: Option<u64>,
    /// The version of the node's software.
    pub version: String,
    /// The part of all replicas of all keys that belongs on this node: 0 to 1.
    #[serde(default)]
    pub share: f64,
    /// When the node's certificate expires, as `2026-11-20T22:26:00Z`; `null` if the node has never published that.
    #[serde(default)]
    pub certificate_until: Option<String>,
    /// Whole days until the node's certificate expires; negative once it has expired.
    #[serde(default)]
    pub certificate_days: Option<i64>,
    /// The successor that will take the node's place; `null` if there is none, or it has already done so.
    #[serde(default)]
    pub replaced_by: Option<String>,
    /// Whether the node was requested to leave, even if that has not begun yet.
    #[serde(default)]
    pub leaves: Option<bool>,
    /// Whether the node's certificate is overdue for renewal.
    #[serde(default)]
    pub certificate_due: bool,
    /// The newest protocol version that the node speaks; `null` if that is not known.
    #[serde(default)]
    pub protocol: Option<u32>,
    /// Whether the node is a proxy that is attached to the members, and no part of the epoch.
    #[serde(default)]
    pub attached: bool,
}

/// The state of a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// The node serves requests.
    Up,
    /// The node serves requests, but has not yet copied all data that it may lack.
    Syncing,
    /// The node has announced that it is about to stop: peers send it no more requests.
    Draining,
    /// The node has stopped, after announcing that it would.
    Stopped,
    /// The node is unreachable.
    Down,
}

impl fmt::Display for NodeState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Up => "up",
            Self::Syncing => "syncing",
            Self::Draining => "draining",
            Self::Stopped => "stopped",
            Self::Down => "down",
        })
    }
}

/// A node that is kept out of the ring because of its parameters, or because it belongs to another ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedRow {
    /// The refused node's name.
    pub id: String,
    /// The refused node's parameters.
    pub theirs: String,
    /// The parameters of the reporting node.
    pub ours: String,
    /// Whether the refused node belongs to another ring. If so, `theirs` and `ours` are the IDs of the two rings.
    #[serde(default)]
    pub other_ring: bool,
}

impl RingStatus {
    /// How many members with data must stay.
    pub fn members_min(&self) -> usize {
        if self.continues {
            1
        } else {
            self.r.max(self.w).into()
        }
    }

    /// The ring as this node sees it.
    #[must_use]
    #[expect(clippy::too_many_lines, reason = "one line per field")]
    pub fn of(status: &NodeStatus, proxies: &[Arc<AttachedProxy>]) -> Self {
        let view = status.coordinator.view();
        let mut loads = status.membership.loads();
        loads.extend(
            proxies
                .iter()
                .map(|proxy| (proxy.node.id.clone(), proxy.load.0.clone())),
        );
        let all = view
            .members()
            .iter()
            .chain(proxies.iter().map(|proxy| &proxy.node));
        let all = BTreeMap::from_iter(all.map(|node| (&node.id, node)));
        let mut absences = status.membership.absences();
        for (proxy, since) in lock(&status.former_proxies).vanished(status.env.clock.monotonic()) {
            absences.entry(proxy.node.id.clone()).or_insert(Absence {
                since,
                is_stopping: false,
                is_connected: false,
            });
        }
        let leaving = leaving(status);
        let node = status.coordinator.node();
        let now = status.env.clock.civil();
        let monotonic = status.env.clock.monotonic();
        let copies = view.members().iter().map(|m| view.homes_held(m.tag)).sum();
        let uptime_s = |load: &Load| now.0.saturating_sub(load.started_at.0) / 1_000;
        let nodes = all.into_values().map(|member| {
            let load = match member.id == status.self_id {
                true => Some(status.load()),
                false => loads.get(&member.id).cloned(),
            };
            let uptime_s = load.as_ref().map(uptime_s);
            let load = load.unwrap_or_default();
            let absence = absences.get(&member.id);
            let state = match member.id == status.self_id {
                true => own_state(status),
                false if member.reachable && load.is_stopping => NodeState::Draining,
                false => state_of(member.reachable, absence, load.is_syncing),
            };
            let silent = absence.map(|absence| monotonic.saturating_duration_since(absence.since));
            let is_in_ring = view.member(member.tag).is_some();
            let answers = !matches!(state, NodeState::Stopped | NodeState::Down);
            NodeRow {
                id: member.id.to_string(),
                zone: member.zone.clone(),
                role: member.role.to_string(),
                state,
                down_s: (state == NodeState::Down).then(|| silent.unwrap_or_default().as_secs()),
                reachable: member.reachable,
                quic: member.quic.to_string(),
                resp: member.resp.clone(),
                keys: load.keys,
                bytes: load.bytes,
                memory: load.memory,
                max_memory: load.max_memory,
                moving: load.missing,
                restoring: load.details.restoring,
                partitions: view.homes_held(member.tag),
                hints_held: load.hints_held,
                uptime_s: uptime_s.filter(|_| answers),
                certificate_due: load.certificate_end().is_some_and(|end| now > end.due),
                version: load.version,
                protocol: (load.wire_version > 0).then_some(load.wire_version),
                share: share(view.homes_held(member.tag), copies),
                certificate_until: load.certificate_until.map(utc_text),
                certificate_days: load.certificate_until.map(|end| days_left(end, now)),
                replaced_by: leaving.get(&member.id).cloned().flatten(),
                leaves: Some(is_in_ring && leaving.contains_key(&member.id)),
                attached: !is_in_ring,
            }
        });
        let stored = status.stored(&view, &loads);
        let left = status.change_timer.note(view.version(), stored, monotonic);
        let has_stalled = status.change_timer.has_stalled(view.version(), monotonic);
        Self {
            cluster: view.params().cluster.clone(),
            self_id: status.self_id.to_string(),
            partitions: view.params().partitions.count(),
            n: view.params().n,
            r: node.quorum.r(),
            w: node.quorum.w(),
            ring_version: format!("{:016x}", view.version()),
            ring_epoch: view.epoch().unwrap_or(0),
            change: RingChange::of(&view, stored, left)
                .map(|change| change.with_stalled(has_stalled)),
            last_change: status.last_change(),
            balance: view.balance(),
            nodes: nodes.collect(),
            ready: status.readiness().is_ok(),
            continues: view.continues(),
            loan: LoanReport::of(&view),
            refused: refused(status),
            waiting: waiting_to_join(status, &view),
            older: OlderProtocol::all(status, proxies, &[]),
        }
    }
}

fn waiting_to_join(status: &NodeStatus, view: &View) -> Vec<String> {
    let nodes = status.membership.candidates();
    waiting_joins(view, &nodes)
        .map(|node| node.entry.id.to_string())
        .collect()
}

/// The nodes that shall leave, and the names of those that take their places.
fn leaving(status: &NodeStatus) -> BTreeMap<NodeId, Option<String>> {
    let nodes = status.membership.candidates().into_iter();
    let leaving = nodes
        .map(|node| node.entry)
        .filter(|node| node.state == MemberState::Left);
    leaving
        .map(|node| (node.id.clone(), node.replacement().map(ToString::to_string)))
        .collect()
}

fn refused(status: &NodeStatus) -> Vec<RefusedRow> {
    let refused = status.membership.incompatible_peers().into_iter();
    let row = |peer: IncompatiblePeer| RefusedRow {
        id: peer.id.to_string(),
        theirs: peer.theirs,
        ours: peer.ours,
        other_ring: peer.is_of_other_ring,
    };
    refused.map(row).collect()
}

fn own_state(status: &NodeStatus) -> NodeState {
    if status.is_stopping.load(Ordering::Relaxed) {
        NodeState::Draining
    } else if status.syncing_partitions() > 0 || status.is_forming() {
        NodeState::Syncing
    } else {
        NodeState::Up
    }
}

/// The state of another node.
fn state_of(is_reachable: bool, absence: Option<&Absence>, is_syncing: bool) -> NodeState {
    match absence {
        _ if is_reachable && is_syncing => NodeState::Syncing,
        _ if is_reachable => NodeState::Up,
        Some(absence) if absence.is_stopping && absence.is_connected => NodeState::Draining,
        Some(absence) if absence.is_stopping => NodeState::Stopped,
        Some(_) | None => NodeState::Down,
    }
}

fn share(held: usize, copies: usize) -> f64 {
    if copies == 0 {
        return 0.0;
    }
    held as f64 / copies as f64
}
