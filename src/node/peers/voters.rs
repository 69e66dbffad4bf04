//! Which homes must know a change of a key, while the ring changes.

use quorate_core::model::PartitionId;
use quorate_core::ring::View;
use quorate_protocol::{JointVoters, OtherHomes, Voters};

/// The groups of homes of which each needs a quorum, by their numbers in [`View::writers`].
pub(crate) fn voters(view: &View, partition: PartitionId) -> JointVoters {
    let Some(others) = view.others(partition) else {
        return JointVoters::EVERYONE;
    };
    let writers = view.writers(partition);
    let homes = view.homes(partition).len();
    JointVoters {
        homes: Voters::those(writers.len(), |number| number < homes),
        others: Some(Voters::those(writers.len(), |number| {
            others.contains(&writers[number])
        })),
    }
}

/// The homes that must know what a read returns, besides those that it asks.
pub(crate) fn other_homes(view: &View, partition: PartitionId) -> OtherHomes {
    let more = view.writers(partition).len() - view.homes(partition).len();
    let voters = voters(view, partition).others;
    voters.map_or(OtherHomes::NONE, |voters| OtherHomes { voters, more })
}
