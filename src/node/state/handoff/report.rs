//! The status of hints, for administrators.

use serde::{Deserialize, Serialize};

use super::Handoff;
use quorate_core::model::NodeTag;
use quorate_core::ring::View;

/// The hints of one node. This is the JSON of `quorate hints`: its names must stay stable.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HintsReport {
    /// The node that reports this.
    #[serde(rename = "self")]
    pub self_id: String,
    /// How many hints the node holds.
    pub count: u64,
    /// The size of all the node's hints, in bytes.
    pub bytes: u64,
    /// How many bytes of hints the node may hold.
    pub bytes_max: u64,
    /// How many hints were replayed since the node started.
    pub replayed: u64,
    /// How many hints were dropped since the node started because they were too old.
    pub too_old: u64,
    /// Damaged hints found on disk when the node started.
    pub damaged: u64,
    /// Why hints cannot be written to its disk at present.
    pub disk_error: Option<String>,
    /// One for each home node that there are hints for.
    pub homes: Vec<HomeHints>,
}

/// The hints for one home.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct HomeHints {
    /// The name of the home.
    pub node: String,
    /// Whether the home can be reached.
    pub reachable: bool,
    /// How many hints are held for the home.
    pub count: u64,
    /// The size of the home's hints, in bytes.
    pub bytes: u64,
    /// The age of the oldest hint, in seconds.
    pub oldest_s: u64,
    /// Hints sent in the current replay.
    pub replayed: u64,
    /// The speed of the replay, in bytes per second; 0 while there is none.
    pub replay_bytes_per_s: u64,
    /// The estimated time until all are replayed, in seconds.
    pub eta_s: Option<u64>,
    /// Why the last attempt failed.
    pub last_error: Option<String>,
}

impl Handoff {
    /// What this node holds for others.
    #[must_use]
    pub fn report(&self, self_id: &str, view: &View) -> HintsReport {
        let health = self.journal_health();
        let now = self.clock.wall();
        let progress = self.progress().clone();
        let homes = self.summaries().into_iter().map(|(home, hints)| {
            let progress = progress.get(&home).cloned().unwrap_or_default();
            let member = view.member(home);
            let speed = progress.bytes_per_s();
            HomeHints {
                node: name(home, view),
                reachable: member.is_some_and(|member| member.reachable),
                count: hints.count,
                bytes: hints.bytes,
                oldest_s: hints
                    .oldest
                    .map_or_default(|since| now.0.saturating_sub(since.0) / 1_000),
                replayed: progress.replayed,
                replay_bytes_per_s: speed,
                eta_s: hints.bytes.checked_div(speed),
                last_error: progress.last_error,
            }
        });
        let count = |counter: &std::sync::atomic::AtomicU64| {
            counter.load(std::sync::atomic::Ordering::Relaxed)
        };
        HintsReport {
            self_id: self_id.to_owned(),
            count: self.count(),
            bytes: self.bytes(),
            bytes_max: self.bytes_max(),
            replayed: count(&self.stats.replayed),
            too_old: count(&self.stats.too_old),
            damaged: health.damaged,
            disk_error: health.error,
            homes: homes.collect(),
        }
    }
}

/// The name of a home, or its tag if it is no longer in the ring.
fn name(home: NodeTag, view: &View) -> String {
    match view.member(home) {
        Some(member) => member.id.to_string(),
        None => format!("{:016x}", home.0),
    }
}
