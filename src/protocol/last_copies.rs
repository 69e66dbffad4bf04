//! Whether a member may stop without taking a copy with it that the ring needs.
//!
//! A stop waits while the other homes of some partition could not do without this member, and some member means to go on.
//! If none does, the whole cluster is being stopped, and waiting saves nothing.
//!
//! Members that want to stop together take turns. Each sets its intent to [`StopIntent::Goes`] before it asks the others, and
//! to [`StopIntent::Waits`] if it has to stay. So of two that ask at the same time, at least one does not count on the other.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::model::{NodeTag, PartitionId};
use quorate_core::ring::View;
use quorate_core::wire::{NodeCensus, StopIntent};

/// What a member that is about to stop knows of the other replicas.
#[derive(Debug)]
pub struct OtherCopies<'a> {
    /// The member.
    pub own: NodeTag,
    /// The member's view of the ring.
    pub view: &'a View,
    /// The replies of the other members, and of the nodes that are about to join.
    pub present: &'a BTreeMap<NodeTag, (NodeCensus, StopIntent)>,
    /// The members whose last word in gossip was that they stop.
    pub stopping: &'a BTreeSet<NodeTag>,
    /// Whether a clean stop leaves an image, from which the replica comes back.
    pub persists: bool,
}

/// What a stop would do to a partition, the most harmless first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum StopRisk {
    /// Enough other homes hold the partition.
    None,
    /// Too few other homes hold the partition, and no member means to go on.
    Lasting,
    /// Too few other homes hold the partition until a home has synced.
    UntilSynced,
    /// Too few other homes hold the partition until a home is back, or is removed from the ring.
    UntilBack,
}

/// The state of another home's replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Replica {
    /// Complete, on a member that will not stop without asking.
    Good { is_proven: bool },
    /// On a member that runs, but that is not known to hold the partition and to vote on it.
    Syncing,
    /// On a member that stops or has stopped cleanly.
    Stopped,
    /// On a member that has vanished, or that stops before it has synced.
    Lost,
}

impl OtherCopies<'_> {
    /// The greatest risk among these partitions, and how many of them are at some risk.
    #[must_use]
    pub fn risk(&self, held: impl Iterator<Item = PartitionId>) -> (StopRisk, usize) {
        let risks = held.map(|partition| self.risk_of(partition));
        let (worst, count) = risks.fold((StopRisk::None, 0), |(worst, count), risk| {
            (worst.max(risk), count + usize::from(risk != StopRisk::None))
        });
        if worst == StopRisk::None || self.does_any_go_on() {
            (worst, count)
        } else {
            (StopRisk::Lasting, count)
        }
    }

    fn does_any_go_on(&self) -> bool {
        let mut intents = self.present.values().map(|(_, intent)| intent);
        let members = self.view.members().iter().map(|member| member.tag);
        let mut silent = members.filter(|tag| *tag != self.own && !self.present.contains_key(tag));
        intents.any(|intent| matches!(intent, StopIntent::Starts | StopIntent::Stays))
            || silent.any(|member| self.view.homes_held(member) > 0 && self.is_only_slow(member))
    }

    fn is_only_slow(&self, home: NodeTag) -> bool {
        self.view.is_reachable(home) && !self.stopping.contains(&home)
    }

    fn replica(&self, home: NodeTag, partition: PartitionId) -> Replica {
        match self.present.get(&home) {
            Some((census, StopIntent::Goes)) if census.has(partition) => Replica::Stopped,
            Some((_, StopIntent::Goes)) => Replica::Lost,
            Some((census, StopIntent::Stays | StopIntent::Waits)) if census.has(partition) => {
                Replica::Good {
                    is_proven: census.is_proven,
                }
            }
            Some(_) => Replica::Syncing,
            None if self.is_only_slow(home) => Replica::Syncing,
            None if self.stopping.contains(&home) => Replica::Stopped,
            None => Replica::Lost,
        }
    }

    fn risk_of(&self, partition: PartitionId) -> StopRisk {
        let mut good = 0;
        let mut syncing = 0;
        let mut stopped = 0;
        let mut lost = 0;
        let mut has_proven = false;
        let homes = self.view.homes(partition).iter();
        for home in homes.filter(|home| **home != self.own) {
            match self.replica(*home, partition) {
                Replica::Good { is_proven } => {
                    good += 1;
                    has_proven |= is_proven;
                }
                Replica::Syncing => syncing += 1,
                Replica::Stopped => stopped += 1,
                Replica::Lost => lost += 1,
            }
        }
        let need = self.view.sources_min();
        let are_all_good = syncing + stopped + lost == 0;
        if good >= need || (are_all_good && (has_proven || !self.view.continues())) {
            StopRisk::None
        } else if syncing > 0 {
            StopRisk::UntilSynced
        } else if self.persists && good + stopped + 1 >= need {
            StopRisk::None
        } else if are_all_good {
            StopRisk::UntilSynced
        } else {
            StopRisk::UntilBack
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::ring::{LossState, Member, Partitions, RingParams};

    /// The other homes are complete, proven, syncing, not voting yet, waiting to stop, going, restarted after a stop, down
    /// after a stop (`x`), or down after a crash.
    fn risk(others: &str, loss_state: LossState, persists: bool) -> StopRisk {
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(1).unwrap(),
            n: 3,
        };
        let states = Vec::from_iter("o".chars().chain(others.chars()));
        let members = Vec::from_iter(states.iter().enumerate().map(|(number, state)| Member {
            reachable: !"dx".contains(*state),
            ..Member::new(format!("n{number}").parse().unwrap())
        }));
        let with = |wanted: &'static str| {
            let all = members.iter().map(|member| member.tag).zip(&states);
            all.filter(move |(_, state)| wanted.contains(**state))
        };
        let reply = |state: char| {
            let census = NodeCensus {
                epoch: 1,
                disk: 1,
                sources: vec![u8::from("cpnwg".contains(state))],
                permits: None,
                has_leases: false,
                saw_reopening: false,
                is_proven: state == 'p',
            };
            let intent = match state {
                'n' => StopIntent::Starts,
                'w' => StopIntent::Waits,
                'g' => StopIntent::Goes,
                _ => StopIntent::Stays,
            };
            (census, intent)
        };
        let copies = OtherCopies {
            own: members[0].tag,
            view: &View::new(params, members.clone()).with_loss_state(loss_state),
            present: &with("cpsnwgr")
                .map(|(tag, state)| (tag, reply(*state)))
                .collect(),
            stopping: &with("wgrx").map(|(tag, _)| tag).collect(),
            persists,
        };
        copies.risk([PartitionId(0)].into_iter()).0
    }

    #[test]
    fn a_stop_waits_while_its_copy_is_needed_and_a_member_goes_on() {
        use StopRisk::{Lasting, None, UntilBack, UntilSynced};
        for (others, without_image, with_image) in [
            ("cc", None, None),
            ("cw", None, None),
            ("cs", UntilSynced, UntilSynced),
            ("cn", UntilSynced, UntilSynced),
            ("rr", UntilSynced, UntilSynced),
            ("sd", UntilSynced, UntilSynced),
            ("cd", UntilBack, None),
            ("cx", UntilBack, None),
            ("cg", UntilBack, None),
            ("wx", Lasting, None),
            ("gg", Lasting, None),
            ("xd", Lasting, None),
            ("dd", Lasting, Lasting),
            ("p", None, None),
        ] {
            for loss_state in [LossState::Waits, LossState::Reopened] {
                assert_eq!(risk(others, loss_state, false), without_image, "{others}");
                assert_eq!(risk(others, loss_state, true), with_image, "{others}");
            }
        }
        assert_eq!(risk("c", LossState::Waits, false), None);
        assert_eq!(risk("c", LossState::Reopened, false), UntilSynced);
    }
}
