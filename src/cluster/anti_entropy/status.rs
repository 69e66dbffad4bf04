//! The status of repairs, for administrators.

use std::sync::atomic::{AtomicU64, Ordering};

use serde::{Deserialize, Serialize};

use super::{AntiEntropy, Wanted, lock};
use quorate_core::model::Epoch;
use quorate_core::ring::View;

/// The repairs of one node. This is the JSON of `quorate repair status`: its names must stay stable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepairReport {
    /// The node that reports this.
    #[serde(rename = "self")]
    pub self_id: String,
    /// The partitions, out of `total`, in which this node and the other home agreed when they were last compared.
    pub in_agreement: usize,
    /// Partitions that this node is a home node of, counted once for each other home.
    pub total: usize,
    /// Keys that were found in different states by sessions of this node, since it started.
    pub differences: u64,
    /// Records that this node's repair sessions brought up to date, on either side.
    pub fixed: u64,
    /// Sessions that this node has completed.
    pub sessions: u64,
    /// Bytes that this node's repair sessions sent and received to find differences.
    pub compare_bytes: u64,
    /// Bytes that this node's repair sessions sent and received to move records.
    pub record_bytes: u64,
    /// Tombstones that were purged.
    pub tombstones_purged: u64,
    /// Records that were found damaged in memory.
    pub damaged_records: u64,
    /// Sessions of this node that failed.
    pub failed: u64,
    /// Sessions of this node that have not begun yet.
    pub queued: usize,
    /// Comparisons requested by an administrator that have not ended.
    pub wanted: usize,
    /// Comparisons of the last such request that failed.
    #[serde(default)]
    pub wanted_failed: usize,
    /// Comparisons of the last such request that were cancelled before they began.
    #[serde(default)]
    pub wanted_cancelled: usize,
    /// The peer of the first one that failed, and the reason.
    #[serde(default)]
    pub wanted_error: Option<String>,
    /// One for each other node.
    pub peers: Vec<PeerRepair>,
}

/// How far a node agrees with one peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRepair {
    /// The peer's name.
    pub node: String,
    /// Whether the reporting node can reach the peer.
    pub reachable: bool,
    /// Partitions that both the reporting node and the peer are home nodes of.
    pub partitions: usize,
    /// Shared partitions in which the two nodes agreed in the last epoch for which both published digests.
    pub in_agreement: usize,
    /// How long ago that epoch ended, in seconds; `null` if there was none yet.
    pub compared_s_ago: Option<u64>,
    /// Repair sessions that this node began with the peer.
    pub sessions: u64,
    /// Sessions that have not begun yet.
    pub queued: usize,
    /// Keys that were found in different states.
    pub differences: u64,
    /// Records that were brought up to date, on either side.
    pub fixed: u64,
    /// Bytes sent to the peer and received from it.
    pub bytes: u64,
    /// The estimated time until the waiting sessions have ended, in seconds.
    pub eta_s: Option<u64>,
    /// Why the last session failed, if it did.
    pub last_error: Option<String>,
}

impl Wanted {
    /// The peer of the first comparison that failed, and the reason.
    fn error(&self, view: &View) -> Option<String> {
        let (peer, why) = self.first_error.as_ref()?;
        Some(match view.member(*peer) {
            Some(member) => format!("{}: {why}", member.id),
            None => why.clone(),
        })
    }
}

impl AntiEntropy {
    /// How far this node agrees with its peers.
    #[must_use]
    pub fn report(&self, self_id: &str) -> RepairReport {
        let view = self.parts.node.view.borrow().unlent();
        let own = self.parts.node.self_tag;
        let now = self.parts.node.env.clock.wall();
        let mut shared = std::collections::BTreeMap::new();
        for partition in view.params().partitions.all() {
            let homes = view.homes(partition);
            if homes.contains(&own) {
                for home in homes.iter().filter(|&&home| home != own) {
                    *shared.entry(*home).or_insert(0) += 1;
                }
            }
        }
        let agreement = lock(&self.agreement);
        let progress = lock(&self.peers);
        let others = view.members().iter().filter(|member| member.tag != own);
        let peers: Vec<PeerRepair> = others
            .map(|member| {
                let with = agreement.with(member.tag);
                let progress = progress.get(&member.tag).cloned().unwrap_or_default();
                let error = match with.has_other_age {
                    true => Some(
                        "its hint_window or max_clock_drift differs from this node's".to_owned(),
                    ),
                    false => progress.last_error,
                };
                let waiting = progress.queued as u32;
                PeerRepair {
                    node: member.id.to_string(),
                    reachable: member.reachable,
                    partitions: shared.get(&member.tag).copied().unwrap_or(0),
                    in_agreement: with.partitions - with.differing,
                    compared_s_ago: with
                        .epoch
                        .map(|epoch: Epoch| now.0.saturating_sub(epoch.end().0) / 1_000),
                    sessions: progress.sessions,
                    queued: progress.queued,
                    differences: progress.differences,
                    fixed: progress.fixed,
                    bytes: progress.bytes,
                    eta_s: (waiting > 0).then(|| (progress.took * waiting).as_secs()),
                    last_error: error,
                }
            })
            .collect();
        drop((agreement, progress));
        let count = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let stats = &self.stats;
        let wanted = lock(&self.wanted);
        RepairReport {
            self_id: self_id.to_owned(),
            in_agreement: peers.iter().map(|peer| peer.in_agreement).sum(),
            total: peers.iter().map(|peer| peer.partitions).sum(),
            differences: count(&stats.differences),
            fixed: count(&stats.fixed),
            sessions: count(&stats.equal) + count(&stats.repaired),
            compare_bytes: count(&stats.compare_bytes),
            record_bytes: count(&stats.record_bytes),
            tombstones_purged: count(&stats.purged),
            damaged_records: count(&stats.damaged),
            failed: count(&stats.failed),
            queued: peers.iter().map(|peer| peer.queued).sum(),
            wanted: wanted.queue.len() + wanted.running,
            wanted_failed: wanted.failed,
            wanted_cancelled: wanted.cancelled,
            wanted_error: wanted.error(&view),
            peers,
        }
    }
}
