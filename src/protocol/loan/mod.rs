//! When a ring lends partitions to stand-ins, and when it takes them back. `docs/design/loans.md` has the argument.

mod pace;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use pace::{RETURN_MAX, ReturnPace};
use quorate_core::model::{HlcTime, NodeTag, PartitionId, Quorum, majority};
use quorate_core::ring::{Loan, LoanStage, Loans, Phase, RingMember, RingRecord, View};
use quorate_core::wire::{Keeping, LoanCensus};

/// How long a permit lasts in a ring that lends, from the request for it. It also allows versions up to this far ahead.
pub const PERMIT_AT_HOLDER: Duration = Duration::from_secs(2);

/// How long others honour such a permit. The difference allows for clock rates that are 20 % apart, and for read leases.
pub const PERMIT_AT_VOTER: Duration = Duration::from_millis(2_800);

/// The first wire version whose members know loans. For 0.4.0; goes in 0.6.0.
pub const LOANS_SINCE: u32 = 17;

/// Whether a ring can lose most homes of a partition, and still have enough keepers for it.
#[must_use]
pub fn can_lend(members: &[RingMember], quorum: Quorum) -> bool {
    let n = usize::from(quorum.n());
    let with_data = members.iter().filter(|member| member.holds_data()).count();
    n >= 3
        && quorum.r().min(quorum.w()) >= quorum.majority_of_n()
        && with_data >= n + copies_needed(n)
}

/// How many complete copies, out of so many, have all that was acknowledged between them.
#[must_use]
pub const fn copies_needed(copies: usize) -> usize {
    copies + 1 - majority(copies)
}

/// The partitions that have lost most of their homes, and are not lent. `view` has the loans.
pub fn deserted(
    view: &View,
    is_present: impl Fn(NodeTag) -> bool,
) -> impl Iterator<Item = PartitionId> {
    let partitions = view.params().partitions.all();
    partitions.filter(move |partition| {
        view.loan(*partition).is_none() && !has_most(view.homes(*partition), &is_present)
    })
}

fn has_most(nodes: &[NodeTag], is_so: impl Fn(NodeTag) -> bool) -> bool {
    nodes.iter().filter(|node| is_so(**node)).count() >= majority(nodes.len())
}

/// What the leading node knows of a ring that lends.
#[derive(Debug)]
pub struct LoanSurvey<'a> {
    /// The present epoch.
    pub record: &'a RingRecord,
    /// The ring of that epoch, without its loans.
    pub view: &'a View,
    /// Replies from the members that use the present epoch.
    pub present: BTreeMap<NodeTag, LoanCensus>,
    /// A time after the clocks of all those.
    pub clock: HlcTime,
}

impl LoanSurvey<'_> {
    /// The epoch that closes these partitions, if no absent home can be serving.
    #[must_use]
    pub fn closing(&self, partitions: impl Iterator<Item = PartitionId>) -> Option<RingRecord> {
        let loan = Loan::closing(
            self.epoch(),
            partitions.filter(|partition| self.keepers(*partition).is_some()),
        );
        let may_begin = self.record.phase == Phase::Stable && self.record.loans()?.are_known;
        (may_begin && !loan.keepers.is_empty() && self.is_shut())
            .then(|| self.next(|open| open.push(loan)))
    }

    /// The epoch after one that has closed partitions: they are lent, or go back to their homes if those may be serving.
    #[must_use]
    pub fn opening(&self) -> Option<RingRecord> {
        let place = self.place_of(LoanStage::Closing)?;
        let closed = self.record.open_loans()[place].keepers.keys();
        let keepers = closed.filter_map(|&partition| Some((partition, self.keepers(partition)?)));
        let loan = Loan {
            stage: LoanStage::Lent,
            changed_in: self.epoch(),
            opened_in: self.epoch(),
            since: self.clock,
            keepers: if self.is_shut() {
                keepers.collect()
            } else {
                BTreeMap::new()
            },
        };
        Some(self.next(|open| open[place] = loan))
    }

    /// The epoch that stops the keepers of some partitions whose homes are back: at most `count_max`, and first those after `last`.
    #[must_use]
    pub fn returning(&self, count_max: usize, last: Option<PartitionId>) -> Option<RingRecord> {
        self.place_of(LoanStage::Returning)
            .is_none()
            .then_some(())?;
        self.lent().find_map(|(place, loan)| {
            let mut due = Vec::from_iter(self.returnable(loan));
            due.sort_by_key(|partition| Some(*partition) <= last);
            let due = BTreeSet::from_iter(due.into_iter().take(count_max));
            (!due.is_empty()).then(|| {
                self.next(|open| {
                    let returning = open[place].split_off(&due, LoanStage::Returning, self.epoch());
                    open.push(returning);
                })
            })
        })
    }

    /// The epoch in which the homes serve the returning partitions again. Those that most homes have not copied are waited for
    /// until `is_late`, and then go back to their keepers.
    #[must_use]
    pub fn ending(&self, is_late: bool) -> Option<RingRecord> {
        let place = self.place_of(LoanStage::Returning)?;
        let returning = self.record.open_loans()[place].keepers.keys().copied();
        let left = BTreeSet::from_iter(returning.filter(|partition| !self.is_copied(*partition)));
        (left.is_empty() || is_late).then(|| {
            self.next(|open| {
                open[place] = open[place].split_off(&left, LoanStage::Lent, self.epoch());
            })
        })
    }

    /// The last returning partition that most homes have not copied, although they and enough keepers are there.
    #[must_use]
    pub fn stuck(&self) -> Option<PartitionId> {
        let loan = &self.record.open_loans()[self.place_of(LoanStage::Returning)?];
        let returnable = self.returnable(loan);
        returnable
            .filter(|partition| !self.is_copied(*partition))
            .max()
    }

    /// The epoch that empties the partitions whose keepers are back with too few copies. A lost record may have replaced any
    /// that the homes hold.
    #[must_use]
    pub fn voiding(&self) -> Option<RingRecord> {
        let all = self.lent().flat_map(|(_, loan)| &loan.keepers);
        let lost = all.filter(|(partition, keepers)| {
            self.count(keepers, **partition, Keeping::Nothing) == keepers.len()
                && self.count(keepers, **partition, Keeping::Saved) < copies_needed(keepers.len())
        });
        let lost = BTreeSet::from_iter(lost.map(|(partition, _)| *partition));
        let mut loans = self.record.loans().filter(|_| !lost.is_empty())?.clone();
        for loan in &mut loans.open {
            loan.keepers
                .retain(|partition, _| !lost.contains(partition));
        }
        Some(
            self.record
                .emptying(self.clock, lost)
                .with_loans(Some(loans)),
        )
    }

    /// The partitions of a loan that have most homes ready, and enough keepers to copy from.
    fn returnable(&self, loan: &Loan) -> impl Iterator<Item = PartitionId> {
        let may_return = |(partition, keepers): &(&PartitionId, &Vec<NodeTag>)| {
            self.count(keepers, **partition, Keeping::Complete) >= copies_needed(keepers.len())
                && self.is_so_at_most_homes(**partition, |census| &census.ready)
        };
        let returnable = loan.keepers.iter().filter(may_return);
        returnable.map(|(partition, _)| *partition)
    }

    fn is_copied(&self, partition: PartitionId) -> bool {
        self.is_so_at_most_homes(partition, |census| &census.copied)
    }

    /// The first n present nodes of a partition's preference list. `None`: most homes are among them, or there are fewer.
    fn keepers(&self, partition: PartitionId) -> Option<Vec<NodeTag>> {
        let homes = self.view.homes(partition);
        let is_present = |node: NodeTag| self.present.contains_key(&node);
        let nodes = homes.iter().copied().chain(self.view.stand_ins(partition));
        let keepers = Vec::from_iter(nodes.filter(|node| is_present(*node)).take(homes.len()));
        (keepers.len() == homes.len() && !has_most(homes, is_present)).then_some(keepers)
    }

    /// Whether only present nodes can have a permit.
    fn is_shut(&self) -> bool {
        let voters = self.record.voters();
        let is_sure = |(voter, disk): &&(NodeTag, u64)| {
            let census = self
                .present
                .get(voter)
                .filter(|census| census.disk == *disk);
            let holders = census.and_then(|census| census.permits.as_ref());
            holders
                .is_some_and(|holders| holders.iter().all(|node| self.present.contains_key(node)))
        };
        voters.iter().filter(is_sure).count() >= majority(voters.len())
    }

    /// How many of these keepers have at least so much of a partition.
    fn count(&self, keepers: &[NodeTag], partition: PartitionId, least: Keeping) -> usize {
        let keeping = keepers
            .iter()
            .filter_map(|keeper| self.present.get(keeper)?.keeping.get(&partition));
        keeping.filter(|keeping| **keeping >= least).count()
    }

    fn is_so_at_most_homes(
        &self,
        partition: PartitionId,
        listed: impl Fn(&LoanCensus) -> &BTreeSet<PartitionId>,
    ) -> bool {
        has_most(self.view.homes(partition), |home| {
            self.present
                .get(&home)
                .is_some_and(|census| listed(census).contains(&partition))
        })
    }

    fn lent(&self) -> impl Iterator<Item = (usize, &Loan)> {
        let loans = self.record.open_loans().iter().enumerate();
        loans.filter(|(_, loan)| loan.stage == LoanStage::Lent)
    }

    fn place_of(&self, stage: LoanStage) -> Option<usize> {
        self.record
            .open_loans()
            .iter()
            .position(|loan| loan.stage == stage)
    }

    fn next(&self, change: impl FnOnce(&mut Vec<Loan>)) -> RingRecord {
        let mut loans: Loans = self.record.loans().cloned().unwrap_or_default();
        change(&mut loans.open);
        self.record.again().with_loans(Some(loans))
    }

    /// The number of the next epoch.
    const fn epoch(&self) -> u64 {
        self.record.epoch + 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    use quorate_core::ring::{Member, MemberState, Partitions, RingParams, Role};

    const ONLY: PartitionId = PartitionId(0);

    /// Five members and one partition. `nodes` is its preference list.
    struct Ring {
        record: RingRecord,
        view: View,
        nodes: Vec<NodeTag>,
    }

    impl Ring {
        fn new() -> Self {
            let member = |number| RingMember {
                id: format!("n{number}").parse().unwrap(),
                disk: 1,
                role: Role::Member,
                zone: String::new(),
                weight: 1,
                state: MemberState::Up,
                place: None,
                next: None,
            };
            let loans = Loans {
                are_known: true,
                open: Vec::new(),
            };
            let record = RingRecord::first(1, (0..5).map(member).collect()).with_loans(Some(loans));
            let params = RingParams {
                cluster: "test".to_owned(),
                partitions: Partitions::new(1).unwrap(),
                n: 3,
            };
            let members = record
                .members
                .iter()
                .map(|member| Member::new(member.id.clone()));
            let view = View::new(params, members.collect());
            let nodes = view
                .homes(ONLY)
                .iter()
                .copied()
                .chain(view.stand_ins(ONLY))
                .collect();
            Self {
                record,
                view,
                nodes,
            }
        }

        /// One word for each node. Its letters: absent, present, has a permit out to the first node, has just started, complete as
        /// a home, has copied; and as a keeper: complete, saved, nothing, loading.
        fn survey(&self, words: &str) -> LoanSurvey<'_> {
            let census = |word: &str| {
                let listed = |letter| BTreeSet::from_iter(word.contains(letter).then_some(ONLY));
                let kinds = [
                    ('K', Keeping::Complete),
                    ('S', Keeping::Saved),
                    ('N', Keeping::Nothing),
                    ('L', Keeping::Loading),
                ];
                let keeping = kinds
                    .into_iter()
                    .filter(|(letter, _)| word.contains(*letter));
                LoanCensus {
                    epoch: self.record.epoch,
                    disk: 1,
                    permits: (!word.contains('j'))
                        .then(|| Vec::from_iter(word.contains('o').then_some(self.nodes[0]))),
                    keeping: keeping.map(|(_, keeping)| (ONLY, keeping)).collect(),
                    ready: listed('h'),
                    copied: listed('c'),
                }
            };
            let present = self
                .nodes
                .iter()
                .zip(words.split(' '))
                .filter(|(_, word)| *word != "-");
            LoanSurvey {
                record: &self.record,
                view: &self.view,
                present: present.map(|(node, word)| (*node, census(word))).collect(),
                clock: HlcTime(7),
            }
        }

        fn at(stage: LoanStage) -> Self {
            let mut ring = Self::new();
            ring.record = ring
                .survey("- - p p p")
                .closing([ONLY].into_iter())
                .unwrap();
            if stage != LoanStage::Closing {
                ring.record = ring.survey("- - p p p").opening().unwrap();
            }
            if stage == LoanStage::Returning {
                ring.record = ring.survey("h - hK K K").returning(1, None).unwrap();
            }
            ring
        }
    }

    fn stages(next: Option<RingRecord>) -> Option<Vec<LoanStage>> {
        Some(next?.open_loans().iter().map(|loan| loan.stage).collect())
    }

    #[test]
    fn a_loan_begins_only_if_most_voters_know_that_no_absent_member_has_a_permit() {
        let closed = Ring::at(LoanStage::Closing);
        for words in ["- - p p o", "- - p p j", "- - - p p", "- p p p p"] {
            assert_eq!(
                Ring::new().survey(words).closing([ONLY].into_iter()),
                None,
                "{words}"
            );
            assert_eq!(
                stages(closed.survey(words).opening()),
                Some(Vec::new()),
                "{words}"
            );
        }
        let lent = Ring::at(LoanStage::Lent);
        let [loan] = lent.record.open_loans() else {
            panic!("there is one loan")
        };
        assert_eq!(
            (loan.since, &loan.keepers[&ONLY][..]),
            (HlcTime(7), &lent.nodes[2..])
        );
        assert_eq!(
            RingRecord::from_bytes(&lent.record.to_bytes()),
            Some(lent.record)
        );
    }

    #[test]
    fn a_loan_returns_to_most_homes_from_most_keepers() {
        let lent = Ring::at(LoanStage::Lent);
        // A home that has restarted as a keeper lacks the old records.
        for words in ["- - hK K K", "h - K K K", "h h hK S S"] {
            assert_eq!(lent.survey(words).returning(1, None), None, "{words}");
        }
        let returning = Ring::at(LoanStage::Returning);
        let one = returning.survey("h h hcK K K");
        assert_eq!(stages(one.ending(false)), None);
        assert_eq!(one.stuck(), Some(ONLY));
        assert_eq!(returning.survey("- - hcK K K").stuck(), None);
        assert_eq!(stages(one.ending(true)), Some(vec![LoanStage::Lent]));
        assert_eq!(
            stages(returning.survey("hc h hcK K K").ending(false)),
            Some(Vec::new())
        );
        assert_eq!([1, 2, 3, 5].map(copies_needed), [1, 1, 2, 3]);
    }

    #[test]
    fn a_partition_is_emptied_only_if_all_keepers_are_back_and_most_have_nothing() {
        let lent = Ring::at(LoanStage::Lent);
        for words in ["- - K N S", "- - K N L", "- - K N -"] {
            assert_eq!(lent.survey(words).voiding(), None, "{words}");
        }
        let emptied = lent.survey("- - K N N").voiding().unwrap();
        assert!(
            emptied.begins_empty(ONLY) && emptied.open_loans().is_empty() && !emptied.continues()
        );
    }
}
