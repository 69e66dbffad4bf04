//! Whether a member may stop without taking the last good replica of a partition with it.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::model::{NodeTag, PartitionId};
use quorate_core::ring::View;
use quorate_core::wire::NodeCensus;

/// What a member that is about to stop knows of the other replicas.
#[derive(Debug)]
pub struct OtherCopies<'a> {
    /// The member.
    pub own: NodeTag,
    /// The member's view of the ring.
    pub view: &'a View,
    /// The replies of the other members.
    pub present: &'a BTreeMap<NodeTag, NodeCensus>,
    /// The members that have announced their own stop.
    pub stopping: &'a BTreeSet<NodeTag>,
}

/// What a stop would do to a partition, the most harmless first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopRisk {
    /// Enough other homes hold the partition.
    None,
    /// Too few other homes hold the partition, and waiting does not help.
    Lasting,
    /// Too few other homes hold the partition until the ring has removed a home that is down.
    UntilRemoved,
    /// Too few other homes hold the partition until a home has synced.
    UntilSynced,
}

impl OtherCopies<'_> {
    /// The risk that is most worth waiting for among these partitions, and how many of them are at some risk.
    #[must_use]
    pub fn risk(&self, held: impl Iterator<Item = PartitionId>) -> (StopRisk, usize) {
        let risks = held.map(|partition| self.risk_of(partition));
        risks.fold((StopRisk::None, 0), |(worst, count), risk| {
            (worst.max(risk), count + usize::from(risk != StopRisk::None))
        })
    }

    fn risk_of(&self, partition: PartitionId) -> StopRisk {
        let homes = self.view.homes(partition).iter();
        let mut good = 0;
        let mut syncing = 0;
        let mut stopping = 0;
        let mut down = 0;
        let mut is_proven = false;
        for home in homes.filter(|home| **home != self.own) {
            match self.present.get(home) {
                // It has restarted, whatever its last run has announced.
                Some(census) if !census.has(partition) => syncing += 1,
                _ if self.stopping.contains(home) => stopping += 1,
                Some(census) => {
                    good += 1;
                    is_proven |= census.is_proven;
                }
                // It is only slow.
                None if self.view.is_reachable(*home) => syncing += 1,
                None => down += 1,
            }
        }
        let continues = self.view.continues();
        let are_all_good = syncing + stopping + down == 0;
        if good >= self.view.sources_min() || (are_all_good && (is_proven || !continues)) {
            StopRisk::None
        } else if syncing > 0 || are_all_good {
            StopRisk::UntilSynced
        } else if continues && stopping == 0 && good > 0 {
            StopRisk::UntilRemoved
        } else {
            StopRisk::Lasting
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ring::{LossState, Member, Partitions, RingParams};

    /// The other homes are complete, proven, syncing, about to stop, restarted after a stop, or down.
    fn risk(others: &str, loss_state: LossState) -> StopRisk {
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(1).unwrap(),
            n: 3,
        };
        let states = Vec::from_iter("o".chars().chain(others.chars()));
        let members = Vec::from_iter(states.iter().enumerate().map(|(number, state)| Member {
            reachable: *state != 'd',
            ..Member::new(format!("n{number}").parse().unwrap())
        }));
        let with = |wanted: &'static str| {
            let all = members.iter().map(|member| member.tag).zip(&states);
            all.filter(move |(_, state)| wanted.contains(**state))
        };
        let census = |state: char| NodeCensus {
            epoch: 1,
            disk: 1,
            sources: vec![u8::from("cpx".contains(state))],
            permits: None,
            has_leases: false,
            saw_reopening: false,
            is_proven: state == 'p',
        };
        let copies = OtherCopies {
            own: members[0].tag,
            view: &View::new(params, members.clone()).with_loss_state(loss_state),
            present: &with("cpsxr")
                .map(|(tag, state)| (tag, census(*state)))
                .collect(),
            stopping: &with("xr").map(|(tag, _)| tag).collect(),
        };
        copies.risk([PartitionId(0)].into_iter()).0
    }

    #[test]
    fn a_stop_waits_only_for_what_will_make_it_safe() {
        use StopRisk::{Lasting, None, UntilRemoved, UntilSynced};
        for (others, if_waiting, if_continuing) in [
            ("cc", None, None),
            ("cs", UntilSynced, UntilSynced),
            ("rr", UntilSynced, UntilSynced),
            ("cd", Lasting, UntilRemoved),
            ("cx", Lasting, Lasting),
            ("xd", Lasting, Lasting),
            ("dd", Lasting, Lasting),
            ("c", None, UntilSynced),
            ("p", None, None),
        ] {
            assert_eq!(risk(others, LossState::Waits), if_waiting, "{others}");
            assert_eq!(risk(others, LossState::Reopened), if_continuing, "{others}");
        }
    }
}
