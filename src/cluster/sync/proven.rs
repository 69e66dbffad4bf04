//! Finds the homes whose copy is enough by itself: see [`View::collects`].

use std::collections::BTreeSet;

use super::{Progress, SyncTask};
use quorate_core::model::PartitionId;
use quorate_core::ring::View;
use quorate_core::wire::{FrameReader, NodeCensus, call};
use quorate_net::Lane;

impl SyncTask {
    /// Asks the other homes, if they are few. Only pages that are read after their answer count.
    pub(super) async fn find_proven(&self, view: &View, progress: &mut Progress) {
        if !view.has_few_homes() {
            return;
        }
        let homes = BTreeSet::from_iter(view.homes(PartitionId(0)).iter().copied());
        for home in &(&homes & &progress.with_copies) - &progress.proven {
            let deadline = self.node.env.clock.monotonic() + self.node.timeout;
            let census = self
                .node
                .call(home, Lane::Foreground, deadline)
                .ask(call::Census, |census| {
                    FrameReader::new(census.encoded).read::<NodeCensus>().ok()
                });
            if census
                .await
                .is_some_and(|census| census.is_proven && census.epoch == progress.ring)
            {
                progress.proven.insert(home);
                for copying in progress.homes.values_mut() {
                    copying.complete.remove(&home);
                    copying.copied.remove(&home);
                    copying.at.remove(&home);
                }
            }
        }
    }
}
