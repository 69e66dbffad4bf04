//! Whether a node needs digests to be compared in every epoch. Pure.

use std::sync::Arc;

use quorate_core::model::{Digest, PartitionId};
use quorate_core::ring::View;

/// For how long the ring and the data of this node have been the same.
#[derive(Debug, Default)]
pub(super) struct Rest {
    view: Option<Arc<View>>,
    /// The partitions that this node is a home of in that view, with their last digests.
    digests: Vec<(PartitionId, Digest)>,
    calm_epochs: u32,
}

impl Rest {
    /// Notes the state after an epoch. `has_work`: replicas differ, or tombstones wait to be purged. Returns whether this
    /// node still needs to compare.
    pub(super) fn on_epoch(
        &mut self,
        view: &Arc<View>,
        held: impl Iterator<Item = PartitionId>,
        digest: impl Fn(PartitionId) -> Digest,
        has_work: bool,
    ) -> bool {
        let mut has_changed = self
            .view
            .as_ref()
            .is_none_or(|known| !Arc::ptr_eq(known, view));
        if has_changed {
            self.view = Some(Arc::clone(view));
            self.digests = held
                .map(|partition| (partition, Digest::default()))
                .collect();
        }
        for (partition, last) in &mut self.digests {
            let present = digest(*partition);
            has_changed |= std::mem::replace(last, present) != present;
        }
        self.calm_epochs = if has_changed || has_work {
            0
        } else {
            self.calm_epochs.saturating_add(1)
        };
        self.calm_epochs < CALM_EPOCHS_MIN
    }
}

/// One epoch for the peers to resume, one to compare with them, and one for clocks that differ.
const CALM_EPOCHS_MIN: u32 = 3;
/// While no node needs to compare, digests are published once in so many epochs: about a minute.
pub(super) const REST_EPOCHS: u64 = 15;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ring::{Partitions, RingParams};

    #[test]
    fn a_new_view_a_write_or_pending_work_ends_the_rest() {
        let partitions = Partitions::new(16).unwrap();
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions,
            n: 3,
        };
        let [first, second] = [(); 2].map(|()| Arc::new(View::new(params.clone(), Vec::new())));
        let mut rest = Rest::default();
        for (view, digest, has_work) in [
            (&first, 0, false),
            (&first, 1, false),
            (&first, 1, true),
            (&second, 1, false),
        ] {
            let compares = [has_work, false, false, false].map(|has_work| {
                rest.on_epoch(view, partitions.all(), |_| Digest(digest), has_work)
            });
            assert_eq!(compares, [true, true, true, false]);
        }
    }
}
