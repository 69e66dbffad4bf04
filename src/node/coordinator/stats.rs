//! What the coordinator counts.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_core::model::{Metric, counters};
use quorate_protocol::Route;

counters! {
    /// What the coordinator counts.
    pub struct CoordinatorStats {
        read_repairs = "read_repairs", "Stale replicas that a read repaired";
        superseded_writes = "superseded_writes", "Writes that met another write of their key, and were retried as an update or with a newer version";
        uncertain_updates = "updates_uncertain", "Atomic updates that were answered with UNCERTAIN";
        quorums_not_met = "quorums_not_met", "Requests without a quorum";
        hedged_reads = "hedged_reads", "Reads sent to one more replica because another was slower than its own 95th percentile";
        final_reads = "final_reads", "Reads at level quorum that one home node has answered by itself for this node";
        cross_zone_reads = "cross_zone_reads", "Reads that have waited for a node in another zone";
        sloppy_writes = "sloppy_writes", "Writes acknowledged with the help of stand-ins";
        sloppy_reads = "sloppy_reads", "Reads answered with the help of stand-ins, which may be stale";
        incomplete_reads = "incomplete_reads", "Reads answered by fewer than r complete home nodes, as when one has just restarted and another is down. They may be stale";
        floor_misses = "floor_misses", "Reads that found a record on too few replicas, because others had evicted it";
        siblings_hidden = "siblings_hidden", "Plain reads that returned only the newest of several siblings";
        siblings_refused = "siblings_refused", "Writes refused because their key has reached `siblings_max`";
    } and {
        /// Outcomes of the quorums that reads needed.
        pub reads: QuorumOutcomes,
        /// Outcomes of the quorums that writes, deletes and changes of expiry needed.
        pub writes: QuorumOutcomes,
    }
}

counters! {
    /// Outcomes of quorums.
    pub struct QuorumOutcomes {
        met = "quorums" { outcome: "met" }, "Quorums of reads and writes. Outcome: met, sloppy (with stand-ins) or `not_met`";
        sloppy = "quorums" { outcome: "sloppy" }, "Quorums of reads and writes. Outcome: met, sloppy (with stand-ins) or `not_met`";
        not_met = "quorums" { outcome: "not_met" }, "Quorums of reads and writes. Outcome: met, sloppy (with stand-ins) or `not_met`";
    }
}

/// How many requests have taken each route.
#[derive(Debug, Default)]
pub(super) struct RouteCounts([AtomicU64; Route::ALL.len()]);

impl RouteCounts {
    pub(super) fn add(&self, route: Route, requests: usize) {
        self.0[route as usize].fetch_add(requests as u64, Ordering::Relaxed);
    }

    pub(super) fn metrics(&self) -> impl Iterator<Item = Metric> {
        let help = "Requests by the route that they have taken. One that goes on to another route counts for each";
        let counted = Route::ALL.iter().zip(&self.0);
        counted.map(move |(route, count)| {
            Metric::counter("routed_requests", help, count).of("route", route.name())
        })
    }
}
