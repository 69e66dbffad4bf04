//! When a ring gives up what it has lost, and what that is. `docs/design/losses.md` has the argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::model::{HlcTime, NodeTag, PartitionId, majority};
use quorate_core::ring::{Emptied, FORCED_AHEAD, MemberState, RingMember, RingRecord, View};
use quorate_core::wire::NodeCensus;

/// How long a permit lasts, from the request for it.
pub const PERMIT_AT_HOLDER: Duration = Duration::from_secs(5);

/// How long others honour a permit. The difference allows for clock rates that are 20 % apart, and for read leases.
pub const PERMIT_AT_VOTER: Duration = Duration::from_millis(6_500);

/// The first wire version whose members empty partitions in a ring that waits for lost members. For 0.4.0; goes in 0.6.0.
pub const EMPTYING_SINCE: u32 = 17;

/// What the leading node knows of the ring.
#[derive(Debug)]
pub struct Survey<'a> {
    /// The present epoch.
    pub record: &'a RingRecord,
    /// The ring of the present epoch, with the homes of each partition.
    pub view: &'a View,
    /// Replies from the nodes that use the present epoch.
    pub present: BTreeMap<NodeTag, NodeCensus>,
    /// The other members that have been down for `auto_remove_after`.
    pub lost: BTreeSet<NodeTag>,
    /// Discovery lists no node but those that are present.
    pub is_everyone: bool,
    /// The nodes that could hold the data if no member is left for it.
    pub spare: Vec<RingMember>,
}

impl Survey<'_> {
    /// Whether ordinary changes cannot make the ring serve all keys again.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        let need = majority(self.view.params().n.into());
        let is_short = |homes: &[NodeTag]| {
            homes
                .iter()
                .filter(|home| !self.lost.contains(home))
                .count()
                < need.min(homes.len())
        };
        !self.has_voters()
            || self.view.params().partitions.all().any(|partition| {
                is_short(self.view.homes(partition))
                    || self.view.others(partition).is_some_and(is_short)
                    || self.lacks_copies(partition)
            })
    }

    /// Whether all nodes that are present decide the next epoch, because most voters no longer exist or have lost their votes.
    #[must_use]
    pub fn is_unanimous(&self) -> bool {
        self.is_everyone
            && !self.has_voters()
            && self.absent().all(|node| self.lost.contains(&node))
    }

    /// The closed epoch, if the ring could reopen at once.
    #[must_use]
    pub fn closing(&self) -> Option<RingRecord> {
        let may_decide = self.has_voters() || self.is_unanimous();
        (may_decide
            && self.is_shut()
            && self.has_majority(&self.without(&self.lost, HlcTime(0)), |_| true))
        .then(|| self.record.close())
    }

    /// The epoch after the closed one, once nobody serves. `clock` must be later than those of all present nodes.
    #[must_use]
    pub fn reopening(&self, closed_for: Duration, clock: HlcTime) -> Option<RingRecord> {
        let is_still = self.is_shut() && self.present.values().all(|census| !census.has_leases);
        if !is_still && closed_for < PERMIT_AT_VOTER {
            return None;
        }
        // Members that have just gone down must not become most of the voters.
        let next = [&self.lost, &BTreeSet::new()].map(|lost| self.without(lost, clock));
        next.into_iter()
            .find(|next| self.has_majority(next, |_| true))
    }

    fn without(&self, lost: &BTreeSet<NodeTag>, up_to: HlcTime) -> RingRecord {
        let emptied = Emptied {
            // The voters that are gone may have decided further epochs.
            epoch: self.record.epoch + if self.is_unanimous() { FORCED_AHEAD } else { 1 },
            up_to,
            partitions: self
                .view
                .params()
                .partitions
                .all()
                .filter(|partition| self.lacks_copies(*partition))
                .collect(),
        };
        let next = self
            .record
            .reopen(|node| lost.contains(&node), emptied)
            .or_with(self.spare.iter().cloned());
        self.with_disks(next)
    }

    fn with_disks(&self, mut next: RingRecord) -> RingRecord {
        for member in &mut next.members {
            member.disk = self
                .present
                .get(&member.id.tag())
                .map_or(member.disk, |census| census.disk);
        }
        next
    }

    /// In a ring that waits for lost members: the partitions whose homes are all present, but too few nodes have a copy. The
    /// last one may have missed a write.
    #[must_use]
    pub fn forgotten(&self) -> BTreeSet<PartitionId> {
        let n = usize::from(self.view.params().n);
        let is_removed = |home: &NodeTag| {
            !self.present.contains_key(home)
                && self
                    .view
                    .member(*home)
                    .is_some_and(|member| member.state == MemberState::Leaving)
        };
        let is_forgotten = |partition: &PartitionId| {
            let homes = Vec::from_iter(
                self.view
                    .homes(*partition)
                    .iter()
                    .filter(|home| !is_removed(home)),
            );
            let copies = self
                .present
                .values()
                .filter(|census| census.has(*partition))
                .count();
            // As many as a home copies from.
            let least = (n + 1 - majority(n))
                .min(homes.len().saturating_sub(1))
                .max(1);
            n > 1 && copies < least && homes.iter().all(|home| self.present.contains_key(home))
        };
        self.view
            .params()
            .partitions
            .all()
            .filter(is_forgotten)
            .collect()
    }

    /// The epoch in which these partitions begin empty. `None`: neither most voters nor all members can decide it. `clock` must
    /// be later than those of all present nodes.
    #[must_use]
    pub fn emptying(
        &self,
        clock: HlcTime,
        partitions: BTreeSet<PartitionId>,
    ) -> Option<RingRecord> {
        (self.has_voters() || self.absent().next().is_none())
            .then(|| self.with_disks(self.record.emptying(clock, partitions)))
    }

    /// Whether most voters are present, and remember their votes.
    #[must_use]
    pub fn has_voters(&self) -> bool {
        self.has_majority(self.record, |_| true)
    }

    /// Whether an acknowledged write may be on none of the replicas that are left, even if all absent members are complete.
    fn lacks_copies(&self, partition: PartitionId) -> bool {
        let homes = self.view.homes(partition);
        let least = self.view.sources_min();
        let is_proven = |home| {
            self.present
                .get(home)
                .is_some_and(|census| census.is_proven && census.has(partition))
        };
        // A home that is lost may have gone on alone.
        if homes.iter().any(is_proven) && !homes.iter().any(|home| self.lost.contains(home)) {
            return false;
        }
        let may_have = |home: &&NodeTag| {
            self.present
                .get(home)
                .map_or_else(|| !self.lost.contains(home), |census| census.has(partition))
        };
        let count = homes.iter().filter(may_have).count();
        let has_forgotten = |home: &NodeTag| {
            self.lost.contains(home)
                || self
                    .present
                    .get(home)
                    .is_some_and(|census| !census.has(partition) && !census.saw_reopening)
        };
        if count >= least || homes.iter().any(has_forgotten) {
            return count < least;
        }
        // After a reopening, the homes may still be copying from former ones.
        let is_former = |node: NodeTag| {
            !self.view.writers(partition).contains(&node) && self.view.homes_held(node) > 0
        };
        count
            + self
                .present
                .iter()
                .filter(|(node, census)| census.has(partition) && is_former(**node))
                .count()
            < least
    }

    /// Whether only present nodes can have a permit.
    fn is_shut(&self) -> bool {
        let are_present =
            |nodes: &Vec<NodeTag>| nodes.iter().all(|node| self.present.contains_key(node));
        self.is_unanimous()
            || self.absent().next().is_none()
            || self.has_majority(self.record, |voter| {
                voter.permits.as_ref().is_some_and(are_present)
            })
    }

    fn absent(&self) -> impl Iterator<Item = NodeTag> {
        let with_data = self
            .record
            .members
            .iter()
            .filter(|member| member.holds_data());
        with_data
            .map(|member| member.id.tag())
            .filter(|node| !self.present.contains_key(node))
    }

    fn has_majority(&self, record: &RingRecord, is_so: impl Fn(&NodeCensus) -> bool) -> bool {
        let voters = record.voters();
        let counts = |(voter, disk): &&(NodeTag, u64)| {
            self.present
                .get(voter)
                .is_some_and(|census| census.disk == *disk && is_so(census))
        };
        voters.iter().filter(counts).count() >= majority(voters.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use quorate_core::ring::{Member, Phase, RingParams, Role};

    /// A ring in which all members are present and complete.
    fn with_survey(size: usize, test: impl FnOnce(Survey<'_>, &[NodeTag])) {
        let member = |number| RingMember {
            id: format!("n{number}").parse().unwrap(),
            disk: 1,
            role: Role::Member,
            zone: String::new(),
            weight: 100,
            state: MemberState::Up,
            place: None,
            next: None,
        };
        let record = RingRecord::first(1, (0..size).map(member).collect()).continuing(true);
        let params = RingParams {
            cluster: "test".to_owned(),
            partitions: quorate_core::ring::Partitions::new(16).unwrap(),
            n: 3,
        };
        let members = Vec::from_iter(
            record
                .members
                .iter()
                .map(|member| Member::new(member.id.clone())),
        );
        let census = NodeCensus {
            is_proven: false,
            epoch: 2,
            disk: 1,
            sources: vec![u8::MAX; 2],
            permits: Some(Vec::new()),
            has_leases: false,
            saw_reopening: true,
        };
        let present = members
            .iter()
            .map(|member| (member.tag, census.clone()))
            .collect();
        let view = View::new(params, Vec::new()).turn(2, Phase::Stable, members);
        test(
            Survey {
                record: &record,
                view: &view,
                present,
                lost: BTreeSet::new(),
                is_everyone: false,
                spare: Vec::new(),
            },
            &view.homes(PartitionId(0))[..2],
        );
    }

    fn lose(survey: &mut Survey<'_>, nodes: &[NodeTag]) {
        survey.present.retain(|node, _| !nodes.contains(node));
        survey.lost.extend(nodes);
    }

    #[test]
    fn only_partitions_without_a_majority_are_emptied() {
        with_survey(7, |mut survey, two| {
            lose(&mut survey, &two[..1]);
            assert!(!survey.is_broken());
            lose(&mut survey, two);
            assert!(survey.is_broken());
            let next = survey.reopening(Duration::ZERO, HlcTime(9)).unwrap();
            assert_eq!(next.members.len(), 5);
            for partition in survey.view.params().partitions.all() {
                assert_eq!(
                    next.begins_empty(partition),
                    two.iter()
                        .all(|node| survey.view.homes(partition).contains(node))
                );
            }
        });
    }

    #[test]
    fn a_ring_waits_for_the_permits_of_absent_nodes() {
        with_survey(5, |mut survey, two| {
            lose(&mut survey, two);
            assert!(survey.closing().is_some());
            survey.present.values_mut().next().unwrap().permits = Some(two.to_vec());
            assert_eq!(survey.closing(), None);
            assert_eq!(survey.reopening(PERMIT_AT_HOLDER, HlcTime(9)), None);
            assert!(survey.reopening(PERMIT_AT_VOTER, HlcTime(9)).is_some());
        });
    }

    #[test]
    fn half_of_the_voters_carry_on_only_if_the_others_no_longer_exist() {
        with_survey(4, |mut survey, two| {
            lose(&mut survey, two);
            assert_eq!(survey.closing(), None);
            survey.is_everyone = true;
            assert!(survey.closing().is_some());
        });
    }

    #[test]
    fn a_ring_that_waits_empties_what_most_homes_have_forgotten_once_all_are_present() {
        with_survey(3, |mut survey, two| {
            for (home, count) in two.iter().zip([0, 16]) {
                let census = survey.present.get_mut(home).unwrap();
                census.sources.clear();
                census.disk = 2;
                assert_eq!(survey.forgotten().len(), count);
            }
            let record = survey.record.continuing(false);
            let waiting = Survey {
                record: &record,
                ..survey
            };
            assert!(!waiting.has_voters());
            let next = waiting.emptying(HlcTime(9), waiting.forgotten()).unwrap();
            assert!(!next.continues() && next.begins_empty(PartitionId(0)));
            let mut survey = waiting;
            survey.present.remove(&two[0]);
            assert!(survey.forgotten().is_empty());
        });
    }

    #[test]
    fn former_homes_cannot_make_up_for_a_restart() {
        with_survey(5, |mut survey, two| {
            for home in two {
                survey.present.get_mut(home).unwrap().sources.clear();
            }
            assert!(!survey.is_broken());
            survey.present.get_mut(&two[0]).unwrap().saw_reopening = false;
            assert!(survey.is_broken());
        });
    }
}
