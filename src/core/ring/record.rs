//! The members of the ring, as its nodes have decided them.
//!
//! Each change of the ring makes the next *epoch*. What an epoch is like is decided once, by the members of the epoch
//! before it (a majority of them), and every node stores it on disk before it acts on it. A change that moves data takes
//! three epochs, see [`Phase`].

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::content::{bytes_hash, content_hash, packed};
use super::loans::{Loan, Loans};
use super::losses::{Emptied, LossState, Losses};
use super::{MemberState, Phase, Role, Share};
use crate::model::{HlcTime, NodeId, NodeTag, PartitionId};
use crate::msgpack;

/// A member, and what decides its share of the data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingMember {
    /// The name of the member.
    pub id: NodeId,
    /// The number of its data directory. With an empty one it has forgotten its votes.
    pub disk: u64,
    /// The role of the member, which decides whether it holds data.
    pub role: Role,
    /// Members in one zone can fail together.
    pub zone: String,
    /// The member's share of the data, relative to the other members.
    pub weight: u32,
    /// `Joining` and `Leaving` while the ring changes, otherwise `Up`.
    pub state: MemberState,
    /// The member whose place it has taken: it holds the partitions that this one would hold.
    #[serde(default)]
    pub place: Option<NodeTag>,
    /// The member's zone and weight after the ring change in progress, if they change.
    #[serde(default)]
    pub next: Option<Share>,
}

/// What is different after a change of the ring.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Difference {
    /// The new members. One with the place of a member that leaves replaces it: it gets the same partitions.
    pub joining: Vec<RingMember>,
    /// The members that leave.
    pub leaving: Vec<NodeId>,
    /// The members whose zone or weight changes, with the new values.
    pub shares: BTreeMap<NodeId, Share>,
}

/// One epoch of the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingRecord {
    /// Identifies the ring: drawn when it was created.
    pub ring: u64,
    /// The number of the epoch, starting at 1.
    pub epoch: u64,
    /// How far the present change is.
    pub phase: Phase,
    /// All members, by name.
    pub members: Vec<RingMember>,
    /// Earlier epochs in which the ring did not change, the latest first. A node that has missed some finds in them which
    /// partitions it was not a home of all the time.
    pub past: Vec<(u64, Vec<RingMember>)>,
    /// `None`: the ring waits for lost members, lends nothing, and has emptied no partition.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub losses: Option<Losses>,
}

impl RingRecord {
    /// The first epoch of a new ring.
    #[must_use]
    pub fn first(ring: u64, members: Vec<RingMember>) -> Self {
        Self {
            ring,
            epoch: 1,
            phase: Phase::Stable,
            members: sorted(members),
            past: Vec::new(),
            losses: None,
        }
    }

    /// Postpones leaves after which fewer than `least` members would hold data. Those with the lowest numbers stay:
    /// if they are stopped anyway, they are the first that a `StatefulSet` starts again.
    #[must_use]
    pub fn keeping(&self, least: usize, mut difference: Difference) -> Difference {
        let all = self.members.iter().chain(&difference.joining);
        let mut spare = all
            .filter(|member| member.holds_data())
            .count()
            .saturating_sub(least);
        difference
            .leaving
            .sort_by(|a, b| by_number(b).cmp(&by_number(a)));
        difference.leaving.retain(|id| {
            let takes = usize::from(self.member(id).is_some_and(RingMember::holds_data));
            spare
                .checked_sub(takes)
                .inspect(|rest| spare = *rest)
                .is_some()
        });
        difference.leaving.sort();
        difference
    }

    /// The epoch that begins a change: some nodes join, others leave, or hold another share. `None` if nothing would
    /// change, or no member with data would remain.
    #[must_use]
    pub fn begin(&self, difference: Difference) -> Option<Self> {
        let mut members = self.members.clone();
        for member in &mut members {
            if difference.leaving.contains(&member.id) {
                member.state = MemberState::Leaving;
            }
            let next = difference.shares.get(&member.id).cloned();
            member.next = next.filter(|next| !member.has_share(next));
        }
        for member in difference.joining {
            if self.member(&member.id).is_some() {
                continue;
            }
            let stay = members
                .iter()
                .filter(|member| member.state != MemberState::Leaving);
            let place = free_place(
                member.place(),
                &stay.map(RingMember::place).collect::<Vec<_>>(),
            );
            members.push(RingMember {
                state: MemberState::Joining,
                place: Some(place).filter(|place| *place != member.id.tag()),
                next: None,
                ..member
            });
        }
        let is_changing =
            |member: &RingMember| member.state != MemberState::Up || member.next.is_some();
        let is_change = members.iter().any(is_changing);
        let mut stay = members.iter().filter(|member| member.holds_data());
        let is_possible = stay.any(|member| member.state != MemberState::Leaving);
        (is_change && is_possible && self.phase == Phase::Stable).then(|| {
            let next = self.next(Phase::Copying, members);
            match next.moves_data() {
                true => next,
                // Nodes without data come and go at once.
                false => self.next(Phase::Stable, changed(&next.members)),
            }
        })
    }

    /// An epoch without some members, which nobody has voted on: for when most of those that vote are lost for good.
    /// `ahead` is how many epochs it skips. It wins over all that the lost members may still decide, if that is more than
    /// these will ever be.
    #[must_use]
    pub fn without(&self, lost: &[NodeId], ahead: u64) -> Self {
        let mut members = unchanged(&self.members);
        members.retain(|member| !lost.contains(&member.id));
        let mut next = self.next(Phase::Stable, members);
        if let Some(loans) = next
            .losses
            .as_mut()
            .and_then(|losses| losses.loans.as_mut())
        {
            loans.retain_keepers(|keeper| lost.iter().all(|id| id.tag() != keeper));
        }
        Self {
            epoch: next.epoch.saturating_add(ahead),
            ..next
        }
    }

    /// Adds the `spare` nodes to the members of this epoch, but only if no member holds data.
    #[must_use]
    pub fn or_with(mut self, spare: impl Iterator<Item = RingMember>) -> Self {
        if !self.members.iter().any(RingMember::holds_data) {
            let spare = Vec::from_iter(spare.filter(|node| self.member(&node.id).is_none()));
            self.members = sorted([self.members, spare].concat());
        }
        self
    }

    /// The next epoch, with another policy for losses.
    #[must_use]
    pub fn continuing(&self, continues: bool) -> Self {
        Self {
            losses: continues.then(Losses::default),
            ..self.next(self.phase, self.members.clone())
        }
    }

    /// The loans of the ring. `None`: it makes none, and its members need no permits for that.
    #[must_use]
    pub fn loans(&self) -> Option<&Loans> {
        self.losses.as_ref()?.loans.as_ref()
    }

    /// The loans that have not ended.
    #[must_use]
    pub fn open_loans(&self) -> &[Loan] {
        self.loans().map_or(&[], |loans| &loans.open)
    }

    /// This epoch with other loans. The ring must wait for lost members.
    #[must_use]
    pub fn with_loans(mut self, mut loans: Option<Loans>) -> Self {
        loans.iter_mut().for_each(Loans::tidy);
        let losses = Losses {
            loans,
            ..self.losses.unwrap_or_default()
        };
        self.losses = Some(losses).filter(|losses| *losses != Losses::default());
        self
    }

    /// The next epoch, with the same members and in the same phase.
    #[must_use]
    pub fn again(&self) -> Self {
        self.next(self.phase, self.members.clone())
    }

    /// The next epoch, in which nobody serves.
    #[must_use]
    pub fn close(&self) -> Self {
        let mut next = self.next(self.phase, self.members.clone());
        next.losses.get_or_insert_default().is_closed = true;
        next
    }

    /// The epoch after a closed one. A change in progress ends on the side that reads ask.
    #[must_use]
    pub fn reopen(&self, is_lost: impl Fn(NodeTag) -> bool, emptied: Emptied) -> Self {
        let mut members = match self.phase {
            Phase::Switching => changed(&self.members),
            Phase::Stable | Phase::Copying => unchanged(&self.members),
        };
        members.retain(|member| !is_lost(member.id.tag()));
        Self {
            epoch: emptied.epoch,
            losses: self
                .losses
                .clone()
                .map(|losses| losses.reopened(self.epoch, emptied)),
            ..self.next(Phase::Stable, members)
        }
    }

    /// The next epoch of a ring that waits for lost members, in which at least one partition begins empty.
    #[must_use]
    pub fn emptying(&self, up_to: HlcTime, partitions: BTreeSet<PartitionId>) -> Self {
        let mut next = self.next(self.phase, self.members.clone());
        let emptied = Emptied {
            epoch: next.epoch,
            up_to,
            partitions,
        };
        next.losses = Some(next.losses.unwrap_or_default().with(emptied));
        next
    }

    /// Gives this epoch a new ring ID, as the first of a ring that goes on without most voters. If those voters still run
    /// somewhere, the two sides are then different rings, which do not mix.
    #[must_use]
    pub const fn renamed(mut self, random: u64) -> Self {
        self.ring = self.ring.wrapping_add(1 + random % RENAMED_MAX);
        self
    }

    /// Whether this epoch is closed, and the ring with that ID may have been [renamed](Self::renamed) from it.
    #[must_use]
    pub fn may_become(&self, ring: u64) -> bool {
        self.loss_state() == LossState::Closed
            && (1..=RENAMED_MAX).contains(&ring.wrapping_sub(self.ring))
    }

    /// Whether this ring was renamed from that one, when it was closed in about that epoch.
    #[must_use]
    pub fn comes_from(&self, ring: u64, epoch: u64) -> bool {
        (1..=RENAMED_MAX).contains(&self.ring.wrapping_sub(ring))
            && self
                .losses
                .as_ref()
                .is_some_and(|losses| losses.closed_in.wrapping_sub(epoch) <= 1)
    }

    /// How this epoch deals with losses.
    #[must_use]
    pub const fn loss_state(&self) -> LossState {
        match &self.losses {
            None => LossState::Waits,
            Some(losses) if !losses.continues() => LossState::Waits,
            Some(losses) if losses.is_closed => LossState::Closed,
            Some(losses) if losses.reopened_in == self.epoch => LossState::Reopened,
            Some(_) => LossState::Continues,
        }
    }

    /// Whether the ring gives up lost members instead of waiting for them.
    #[must_use]
    pub fn continues(&self) -> bool {
        self.loss_state() != LossState::Waits
    }

    /// Whether a partition begins empty in this epoch.
    #[must_use]
    pub fn begins_empty(&self, partition: PartitionId) -> bool {
        let last = self
            .losses
            .as_ref()
            .and_then(|losses| losses.emptied.last());
        self.epoch == 1
            || last.is_some_and(|last| {
                last.epoch == self.epoch && last.partitions.contains(&partition)
            })
    }

    /// Whether an operator has forced this epoch, and so wants whatever is left of each partition.
    #[must_use]
    pub fn is_forced(&self) -> bool {
        let before = self.past.first().map_or_default(|(epoch, _)| *epoch);
        !self.continues() && self.phase == Phase::Stable && self.epoch >= before + FORCED_AHEAD
    }

    /// The next epoch of the present change.
    #[must_use]
    pub fn advance(&self) -> Self {
        match self.phase {
            Phase::Stable | Phase::Copying => self.next(Phase::Switching, self.members.clone()),
            Phase::Switching => self.next(Phase::Stable, changed(&self.members)),
        }
    }

    /// The next epoch if the present change is aborted.
    #[must_use]
    pub fn abort(&self) -> Self {
        match self.phase {
            Phase::Switching => self.next(Phase::Copying, self.members.clone()),
            Phase::Stable | Phase::Copying => self.next(Phase::Stable, unchanged(&self.members)),
        }
    }

    /// The next epoch, in which a member has another data directory.
    #[must_use]
    pub fn with_disk(&self, id: &NodeId, disk: u64) -> Self {
        let mut members = self.members.clone();
        for member in members.iter_mut().filter(|member| member.id == *id) {
            member.disk = disk;
        }
        self.next(self.phase, members)
    }

    fn next(&self, phase: Phase, members: Vec<RingMember>) -> Self {
        let mut past = self.past.clone();
        if self.phase == Phase::Stable {
            past.insert(0, (self.epoch, self.members.clone()));
            past.truncate(PAST_MAX);
        }
        Self {
            ring: self.ring,
            epoch: self.epoch + 1,
            phase,
            members: sorted(members),
            past,
            losses: self.losses.clone().map(|losses| Losses {
                is_closed: false,
                ..losses
            }),
        }
    }

    /// Whether this epoch is the first of a ring change.
    #[must_use]
    pub fn has_just_begun(&self) -> bool {
        let last_stable = self.past.first().map(|(epoch, _)| *epoch);
        self.phase == Phase::Copying && last_stable == self.epoch.checked_sub(1)
    }

    /// The member with this name.
    #[must_use]
    pub fn member(&self, id: &NodeId) -> Option<&RingMember> {
        self.members.iter().find(|member| member.id == *id)
    }

    /// The members that decide the next epoch: all that held data before the present change, at most seven.
    #[must_use]
    pub fn voters(&self) -> Vec<(NodeTag, u64)> {
        let members = self.members.iter();
        let mut voters =
            Vec::from_iter(members.filter(|member| {
                member.role == Role::Member && member.state != MemberState::Joining
            }));
        // By the hash of their names, so that they are in different zones more often than not.
        voters.sort_by_cached_key(|member| member.id.tag());
        if self.loans().is_some() {
            spread(&mut voters);
        }
        voters.truncate(VOTERS_MAX);
        Vec::from_iter(voters.iter().map(|member| (member.id.tag(), member.disk)))
    }

    /// A hash of what decides the homes and the voters. It tells two values of one epoch apart, and is the same in all versions.
    #[must_use]
    pub fn fingerprint(&self) -> u32 {
        let members = self.members.iter().map(|member| {
            let next = member.next.as_ref().map(|next| (&next.zone, next.weight));
            let share = (&member.zone, member.weight, member.place, next);
            (&member.id, member.disk, member.role, member.state, share)
        });
        let [a, b, c, d, ..] = content_hash(&(self.phase, Vec::from_iter(members))).to_le_bytes();
        u32::from_le_bytes([a, b, c, d])
    }

    /// Encodes it, for the disk and for peers.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let body = packed(&(FORMAT, self));
        let mut bytes = bytes_hash(&body).to_le_bytes().to_vec();
        bytes.extend(body);
        bytes
    }

    /// Decodes it; `None` if it is damaged, impossible, or of a later version.
    #[must_use]
    pub fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let (sum, body) = bytes.split_first_chunk()?;
        if bytes.len() > RECORD_BYTES_MAX || u64::from_le_bytes(*sum) != bytes_hash(body) {
            return None;
        }
        let (format, record): (u32, Self) = msgpack::decode(body).ok()?;
        (format == FORMAT && record.epoch <= EPOCH_MAX).then_some(record)
    }

    fn moves_data(&self) -> bool {
        let is_moving = |member: &RingMember| {
            member.holds_data() && (member.state != MemberState::Up || member.next.is_some())
        };
        self.members.iter().any(is_moving)
    }
}

impl RingMember {
    /// Whether the member holds data, as a home of partitions.
    #[must_use]
    pub fn holds_data(&self) -> bool {
        self.role == Role::Member
    }

    /// The member whose partitions it holds, or this one.
    #[must_use]
    pub fn place(&self) -> NodeTag {
        self.place.unwrap_or_else(|| self.id.tag())
    }

    /// Whether the member already has the zone and weight in `share`.
    #[must_use]
    pub fn has_share(&self, share: &Share) -> bool {
        (&self.zone, self.weight) == (&share.zone, share.weight)
    }
}

/// A place that no member has: two in one place would be homes of the same partitions. A node finds its own one taken if
/// it was replaced, and joins again.
#[must_use]
pub fn free_place(mut place: NodeTag, taken: &[NodeTag]) -> NodeTag {
    while taken.contains(&place) {
        place.0 = place.0.wrapping_add(1);
    }
    place
}

/// Takes voters from each zone in turn, because no home serves without most of them. Among three zones or more, most
/// voters are outside any one.
fn spread(voters: &mut Vec<&RingMember>) {
    let mut taken = BTreeMap::<&str, usize>::new();
    let mut turns = Vec::from_iter(voters.drain(..).map(|member| {
        let turn = taken.entry(&member.zone).or_default();
        *turn += 1;
        (*turn, member)
    }));
    turns.sort_by_key(|(turn, _)| *turn);
    turns.truncate(VOTERS_MAX);
    while taken.len() >= 3
        && turns
            .last()
            .is_some_and(|(turn, _)| 2 * turn >= turns.len())
    {
        turns.pop();
    }
    voters.extend(turns.into_iter().map(|(_, member)| member));
}

/// Orders names by the number at their end: `app-2` comes before `app-10`.
fn by_number(id: &NodeId) -> (&str, usize, &str) {
    let name = id.as_str();
    let stem = name.trim_end_matches(|letter: char| letter.is_ascii_digit());
    (stem, name.len(), name)
}

/// The members when a change is complete.
fn changed(members: &[RingMember]) -> Vec<RingMember> {
    let stay = members
        .iter()
        .filter(|member| member.state != MemberState::Leaving);
    let after = |member: &RingMember| {
        let mut member = member.clone();
        if let Some(Share { zone, weight }) = member.next.take() {
            member.zone = zone;
            member.weight = weight;
        }
        member.state = MemberState::Up;
        member
    };
    stay.map(after).collect()
}

/// The members when a change is aborted.
fn unchanged(members: &[RingMember]) -> Vec<RingMember> {
    let were = members
        .iter()
        .filter(|member| member.state != MemberState::Joining);
    let before = |member: &RingMember| RingMember {
        state: MemberState::Up,
        next: None,
        ..member.clone()
    };
    were.map(before).collect()
}

fn sorted(mut members: Vec<RingMember>) -> Vec<RingMember> {
    members.sort_by(|a, b| a.id.cmp(&b.id));
    members
}

/// The format of [`RingRecord::to_bytes`].
const FORMAT: u32 = 1;
/// How many epochs a forced removal skips at least: more than lost nodes could decide until someone finds them running
/// after all.
pub const FORCED_AHEAD: u64 = 1 << 20;
/// The IDs of unrelated rings are never so close.
const RENAMED_MAX: u64 = 1 << 24;
/// More do not make decisions safer, but slower.
pub const VOTERS_MAX: usize = 7;
/// A node that has missed more changes copies all of its partitions again.
const PAST_MAX: usize = 8;
/// Versions of rings that were not decided are larger: see [`View::epoch`](super::View::epoch).
const EPOCH_MAX: u64 = 1 << 62;
/// Nine lists of a thousand members with long names.
const RECORD_BYTES_MAX: usize = 4 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    fn member(name: &str) -> RingMember {
        RingMember {
            id: name.parse().unwrap(),
            disk: 1,
            role: Role::Member,
            zone: String::new(),
            weight: 1,
            state: MemberState::Up,
            place: None,
            next: None,
        }
    }

    fn tag(name: &str) -> NodeTag {
        name.parse::<NodeId>().unwrap().tag()
    }

    /// A ring change in which the nodes named in `joining` join and those in `leaving` leave.
    fn difference(joining: &[&str], leaving: &[&str]) -> Difference {
        Difference {
            joining: joining.iter().map(|name| member(name)).collect(),
            leaving: leaving.iter().map(|name| name.parse().unwrap()).collect(),
            ..Difference::default()
        }
    }

    fn shown(record: &RingRecord) -> String {
        let members = record.members.iter();
        let members = members.map(|member| format!(" {}:{}", member.id, member.state));
        format!(
            "{} {:?}{}",
            record.epoch,
            record.phase,
            members.collect::<String>()
        )
    }

    #[test]
    fn leaves_wait_if_too_few_members_would_stay() {
        let ring = RingRecord::first(7, ["a", "b", "c"].map(member).to_vec());
        assert_eq!(
            ring.keeping(2, difference(&[], &["a", "b"])),
            difference(&[], &["b"])
        );
        let with_join = difference(&["d"], &["a", "b"]);
        assert_eq!(ring.keeping(2, with_join.clone()), with_join);
    }

    #[test]
    fn the_members_with_the_lowest_numbers_stay() {
        let all = ["app-0", "app-10", "app-11", "app-2", "app-3"];
        let ring = RingRecord::first(7, all.map(member).to_vec());
        for leaving in [&all[..], &all[1..]] {
            assert_eq!(
                ring.keeping(2, difference(&[], leaving)),
                difference(&[], &["app-10", "app-11", "app-3"])
            );
        }
    }

    #[test]
    fn a_change_takes_three_epochs_and_can_be_aborted() {
        let first = RingRecord::first(7, vec![member("b"), member("a")]);
        assert_eq!(shown(&first), "1 Stable a:up b:up");
        let copying = first.begin(difference(&["c"], &["a"])).unwrap();
        assert_eq!(shown(&copying), "2 Copying a:leaving b:up c:joining");
        assert_eq!(
            copying.voters().len(),
            2,
            "the new member does not vote yet"
        );
        let switching = copying.advance();
        assert_eq!(shown(&switching), "3 Switching a:leaving b:up c:joining");
        assert_eq!(shown(&switching.advance()), "4 Stable b:up c:up");
        let aborting = switching.abort();
        assert_eq!(shown(&aborting), "4 Copying a:leaving b:up c:joining");
        assert!(copying.has_just_begun() && !aborting.has_just_begun());
        assert_eq!(shown(&aborting.abort()), "5 Stable a:up b:up");
        let past: Vec<u64> = switching
            .advance()
            .past
            .iter()
            .map(|(epoch, _)| *epoch)
            .collect();
        assert_eq!(past, [1]);
        assert!(
            copying.begin(difference(&["d"], &[])).is_none(),
            "one at a time"
        );
    }

    #[test]
    fn what_moves_no_data_takes_one_epoch_and_the_last_member_stays() {
        let first = RingRecord::first(7, vec![member("a")]);
        let proxy = RingMember {
            role: Role::Proxy,
            ..member("p")
        };
        let joining = Difference {
            joining: vec![proxy],
            ..Difference::default()
        };
        let with_proxy = first.begin(joining).unwrap();
        assert_eq!(shown(&with_proxy), "2 Stable a:up p:up");
        assert_eq!(with_proxy.voters().len(), 1);
        assert!(with_proxy.begin(difference(&[], &["a"])).is_none());
        assert!(with_proxy.begin(difference(&["a"], &[])).is_none());
        assert_eq!(
            with_proxy.with_disk(&"a".parse().unwrap(), 9).members[0].disk,
            9
        );
    }

    #[test]
    fn a_new_member_can_take_the_place_of_another_one() {
        let first = RingRecord::first(7, vec![member("a"), member("b")]);
        let replacing = |new: &str, old: &RingMember| RingMember {
            place: Some(old.place()),
            ..member(new)
        };
        let begun = first.begin(Difference {
            joining: vec![replacing("c", &first.members[0])],
            ..difference(&[], &["a"])
        });
        let replaced = begun.unwrap().advance().advance();
        assert_eq!(shown(&replaced), "4 Stable b:up c:up");
        assert_eq!(replaced.members[1].place(), tag("a"));
        // When it comes back, its place is taken.
        let back = replaced.begin(difference(&["a"], &[])).unwrap();
        let places: Vec<_> = back.members.iter().map(RingMember::place).collect();
        assert_eq!(places, [NodeTag(tag("a").0 + 1), tag("b"), tag("a")]);
        // The place of a member that stays is taken too.
        let begun = first.begin(Difference {
            joining: vec![replacing("c", &first.members[0])],
            ..Difference::default()
        });
        assert_ne!(begun.unwrap().members[2].place(), tag("a"));
    }

    #[test]
    fn another_weight_is_a_change_that_can_be_aborted() {
        let first = RingRecord::first(7, vec![member("a"), member("b")]);
        let share = |weight| {
            let share = Share::of("z", weight);
            first.begin(Difference {
                shares: BTreeMap::from([("a".parse().unwrap(), share)]),
                ..Difference::default()
            })
        };
        let begun = share(3).unwrap();
        assert_eq!(begun.phase, Phase::Copying);
        assert_eq!(begun.members[0].weight, 1);
        let done = begun.advance().advance();
        assert_eq!((done.members[0].weight, &*done.members[0].zone), (3, "z"));
        assert_eq!(done.members[0].next, None);
        assert_eq!(begun.abort().members, first.members);
        let same = BTreeMap::from([("a".parse().unwrap(), Share::of("", 1))]);
        let same = first.begin(Difference {
            shares: same,
            ..Difference::default()
        });
        assert_eq!(same, None);
    }

    #[test]
    fn lost_members_are_left_out_and_cannot_decide_more_epochs() {
        let first = RingRecord::first(7, vec![member("a"), member("b"), member("c")]);
        let change = first.begin(difference(&["d"], &["a"])).unwrap();
        let lost = ["b", "c"].map(|name| name.parse().unwrap());
        let rest = change.without(&lost, 1_000);
        assert_eq!(shown(&rest), "1003 Stable a:up");
        assert_eq!(rest.voters(), [(tag("a"), 1)]);
    }

    #[test]
    fn a_record_is_read_back_and_damage_is_detected() {
        let record = RingRecord::first(7, vec![member("a"), member("b")]);
        let record = record.begin(difference(&["c"], &[])).unwrap();
        let bytes = record.to_bytes();
        assert_eq!(RingRecord::from_bytes(&bytes), Some(record));
        for at in 0..bytes.len() {
            let mut damaged = bytes.clone();
            damaged[at] ^= 1;
            assert_eq!(RingRecord::from_bytes(&damaged), None);
            assert_eq!(RingRecord::from_bytes(&bytes[..at]), None);
        }
        let mut impossible = RingRecord::first(7, vec![member("a")]);
        impossible.epoch = u64::MAX;
        assert_eq!(RingRecord::from_bytes(&impossible.to_bytes()), None);
    }

    #[test]
    fn in_a_ring_that_lends_no_zone_of_three_has_most_voters() {
        for zones in ["aabbc", "aaabc", "aaaabbc", "aaaabbbbcccc", "aaaaaaaabbcd"] {
            let members = zones.chars().enumerate().map(|(number, zone)| RingMember {
                zone: zone.to_string(),
                ..member(&format!("n{number}"))
            });
            let record = RingRecord::first(1, members.collect()).with_loans(Some(Loans::default()));
            let voters = record.voters();
            for lost in ["a", "b", "c"] {
                let left = record.members.iter().filter(|member| member.zone != lost);
                let left = left.filter(|member| voters.contains(&(member.id.tag(), 1)));
                assert!(2 * left.count() > voters.len(), "{zones} without {lost}");
            }
        }
    }
}
