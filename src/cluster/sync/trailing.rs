//! Finds out whether the write log of a node that has crashed is needed, and where it ends.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::restore::Restorer;
use crate::image::CopyStanding;
use crate::image::{holders, log_reports};
use quorate_core::model::{NodeTag, PartitionId};
use quorate_core::ring::View;
use quorate_protocol::cut::LOG_SINCE;
use quorate_protocol::cut::{Cut, LogReport};

impl Restorer {
    /// Leaves those logged partitions to the sync of which enough other homes are complete, and decides the cuts.
    pub(super) async fn consult_members(self: &Arc<Self>, view: &View, lost: &BTreeSet<NodeTag>) {
        let seals = &self.replica.seals;
        // The sync takes the most useful records first, if not all fit.
        let is_full = !self.replica.has_room_for_copies() || self.replica.is_full();
        let lacking = Vec::from_iter(view.params().partitions.all().filter(|&partition| {
            seals.has(partition)
                && match self.restart.standing(partition) {
                    CopyStanding::Image => false,
                    CopyStanding::Sealed { has_cache } => !has_cache || is_full,
                    CopyStanding::Trailing => true,
                }
        }));
        if lacking.is_empty() {
            return;
        }
        let reports = log_reports(&self.node, &self.restart, view).await;
        if !self.restart.is_settled() {
            let has_all =
                holders(view).all(|member| lost.contains(&member) || reports.contains_key(&member));
            let ends = Vec::from_iter(reports.values().map(|report| report.last.clone()));
            // For 0.4.0; goes in 0.6.0. Its members have no logs to cut.
            let uncut = (!self.node.versions.all_know(LOG_SINCE)).then(|| self.restart.log.cuts());
            if let Some(cuts) = Cut::decide(&ends, has_all).or(uncut) {
                self.aside(|this| this.restart.settle(cuts)).await;
            }
        }
        for partition in lacking {
            let homes = view
                .homes(partition)
                .iter()
                .filter_map(|home| reports.get(home));
            let complete = homes
                .filter(|report| report.ring == view.version() && is_complete(report, partition));
            if complete.count() >= self.need(view) {
                seals.set(partition, false);
            }
        }
    }
}

fn is_complete(report: &LogReport, partition: PartitionId) -> bool {
    let bits = report.complete.get(usize::from(partition.0 / 8));
    bits.is_some_and(|bits| bits >> (partition.0 % 8) & 1 == 1)
}
