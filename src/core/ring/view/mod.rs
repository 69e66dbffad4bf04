//! The ring as one node sees it at one time.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::content::content_hash;
use super::loans::Loan;
use super::losses::LossState;
use super::{Candidate, Partitions, Placement};
use crate::model::{Level, NodeId, NodeTag, PartitionId, majority};

/// What all members of a ring agree on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RingParams {
    /// The cluster's name.
    pub cluster: String,
    /// How many partitions it has.
    pub partitions: Partitions,
    /// How many replicas of each record are stored.
    pub n: u8,
}

/// The role of a node in the ring.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Holds data.
    #[default]
    Member,
    /// Coordinates requests, and holds no data.
    Proxy,
}

/// The state of a node's membership. Whether it is reachable is independent of this.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MemberState {
    /// The node is receiving its share of the data.
    Joining,
    /// The node holds its share of the data.
    Up,
    /// The node is handing its share of the data over.
    Leaving,
    /// The node has left. Its entry stays, so that an older entry cannot restore the node.
    Left,
}

/// What decides how much of the data a member holds, and beside whom.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    /// Members in one zone can fail together.
    pub zone: String,
    /// The member's share of the data, relative to the other members.
    pub weight: u32,
}

impl Share {
    /// The share of a member in this zone with this weight.
    #[must_use]
    pub fn of(zone: &str, weight: u32) -> Self {
        Self {
            zone: zone.to_owned(),
            weight,
        }
    }
}

/// A node of the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// The name of the node.
    pub id: NodeId,
    /// The number that represents its name.
    pub tag: NodeTag,
    /// Identifies the start of the node: grows at each start.
    pub incarnation: u64,
    /// Members in one zone can fail together.
    pub zone: String,
    /// The node's share of the data, relative to the other members.
    pub weight: u32,
    /// The role of the node.
    pub role: Role,
    /// The state of the node's membership.
    pub state: MemberState,
    /// The address at which peers reach the node.
    pub quic: SocketAddr,
    /// The address at which clients reach the node.
    pub resp: String,
    /// The address at which the node serves metrics.
    pub http: String,
    /// Whether this node can reach it at the moment.
    pub reachable: bool,
    /// The member whose place it has taken: it holds the partitions that this one would hold.
    pub place: Option<NodeTag>,
    /// The node's zone and weight after the ring change in progress, if they change.
    pub next: Option<Share>,
}

impl Member {
    /// A member that is up and can be reached, with the usual share. Its addresses are not known.
    #[must_use]
    pub fn new(id: NodeId) -> Self {
        Self {
            tag: id.tag(),
            id,
            incarnation: 0,
            zone: String::new(),
            weight: 1,
            role: Role::Member,
            state: MemberState::Up,
            quic: ([0, 0, 0, 0], 0).into(),
            resp: String::new(),
            http: String::new(),
            reachable: true,
            place: None,
            next: None,
        }
    }

    fn candidate(&self, side: Side) -> Candidate<'_> {
        let next = self.next.as_ref().filter(|_| side == Side::After);
        let (zone, weight) = next.map_or((&self.zone, self.weight), |share| {
            (&share.zone, share.weight)
        });
        Candidate {
            tag: self.tag,
            place: self.place.unwrap_or(self.tag),
            weight,
            zone,
        }
    }
}

/// How far a change of the ring is.
///
/// While partitions get other homes, each change of their keys needs a quorum of the homes before the change and one of
/// those after it. Reads ask one side only: at first the homes before the change, and the homes after it once these
/// hold everything. So two requests whose nodes know neighbouring phases always have a home in common.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum Phase {
    /// The ring does not change.
    #[default]
    Stable,
    /// The next homes copy the data. Reads ask the present ones.
    Copying,
    /// The next homes hold the data, and reads ask them. The former ones still get every write.
    Switching,
}

/// The ring at one time: immutable and shared.
#[derive(Debug, Clone)]
pub struct View {
    params: Arc<RingParams>,
    ring_id: u64,
    version: u64,
    members: Vec<Member>,
    /// The tags of `members` in rising order, each with its index. Every request looks up its homes.
    by_tag: Arc<[(NodeTag, usize)]>,
    is_whole: bool,
    has_zones: bool,
    /// The proxy whose view this is, and its zone.
    proxy: Option<(NodeTag, String)>,
    loss_state: LossState,
    /// See [`View::last_loan`].
    last_loan: u64,
    homes: Homes,
    /// The versions of the previous rings and their homes, the latest first.
    former: Arc<[(u64, Homes)]>,
}

/// The homes of all partitions.
#[derive(Debug, Clone)]
struct Homes {
    phase: Phase,
    /// The homes that reads are sent to.
    placement: Arc<Placement>,
    /// `Some` while the ring changes.
    others: Option<Arc<Others>>,
    /// `Some` while partitions are lent.
    loans: Option<Arc<[Loan]>>,
}

/// The homes on the side of a change that reads do not ask.
#[derive(Debug)]
struct Others {
    placement: Arc<Placement>,
    /// The homes of each partition on both sides: those that reads ask come first. Empty where the sides do not differ.
    both: Vec<Vec<NodeTag>>,
    /// How many copies of partitions each node makes.
    new_copies: BTreeMap<NodeTag, u64>,
}

impl Others {
    fn new(
        params: &RingParams,
        phase: Phase,
        placement: &Placement,
        others: Arc<Placement>,
    ) -> Self {
        let mut new_copies = BTreeMap::new();
        let of_both = |partition| {
            let homes = placement.homes(partition);
            let others = others.homes(partition);
            if is_same(homes, others) {
                return Vec::new();
            }
            let (before, after) = match phase {
                Phase::Switching => (others, homes),
                Phase::Stable | Phase::Copying => (homes, others),
            };
            for new in after.iter().filter(|home| !before.contains(home)) {
                *new_copies.entry(*new).or_default() += 1;
            }
            let more = others.iter().filter(|other| !homes.contains(other));
            homes.iter().chain(more).copied().collect()
        };
        let both = params.partitions.all().map(of_both).collect();
        Self {
            placement: others,
            both,
            new_copies,
        }
    }

    /// The homes of a partition on both sides, if they differ.
    fn both(&self, partition: PartitionId) -> Option<&[NodeTag]> {
        let both = self.both.get(usize::from(partition.0))?;
        (!both.is_empty()).then_some(both)
    }
}

impl Homes {
    /// Takes over the placements of the `previous` ring where they fit: the phases of a change have only one that is new.
    fn new(params: &RingParams, phase: Phase, members: &[Member], previous: Option<&Self>) -> Self {
        let place = |side| {
            let candidates_of = candidates_of(members, side);
            let others = previous.and_then(|homes| homes.others.as_ref());
            let known = [
                previous.map(|homes| &homes.placement),
                others.map(|others| &others.placement),
            ];
            let known = known
                .into_iter()
                .flatten()
                .find(|known| known.is_of(&candidates_of));
            known.map_or_else(
                || Arc::new(Placement::new(&candidates_of, params.n, params.partitions)),
                Arc::clone,
            )
        };
        let before = || place(Side::Before);
        let after = || place(Side::After);
        let (placement, others) = match phase {
            Phase::Stable => (before(), None),
            Phase::Copying => (before(), Some(after())),
            Phase::Switching => (after(), Some(before())),
        };
        let others = others.map(|others| Others::new(params, phase, &placement, others));
        Self {
            phase,
            placement,
            others: others.map(Arc::new),
            loans: None,
        }
    }

    /// The loan of a partition, and its keepers.
    #[inline]
    fn loan(&self, partition: PartitionId) -> Option<(&Loan, &[NodeTag])> {
        let mut loans = self.loans.as_ref()?.iter();
        loans.find_map(|loan| Some((loan, &loan.keepers.get(&partition)?[..])))
    }

    /// The homes that reads ask, or the keepers that act as those.
    #[inline]
    fn acting(&self, partition: PartitionId) -> &[NodeTag] {
        match self.loan(partition) {
            Some((_, keepers @ [_, ..])) => keepers,
            _ => self.placement.homes(partition),
        }
    }

    /// The homes that must know each write, in one or two groups.
    fn groups(&self, partition: PartitionId) -> (&[NodeTag], Option<&[NodeTag]>) {
        let others = self.others.as_ref();
        let moving = others.filter(|others| others.both(partition).is_some());
        (
            self.acting(partition),
            moving.map(|others| others.placement.homes(partition)),
        )
    }
}

fn by_tag(members: &[Member]) -> Arc<[(NodeTag, usize)]> {
    let mut tags = Vec::from_iter(members.iter().map(|member| member.tag).zip(0..));
    tags.sort_unstable();
    tags.into()
}

fn has_zones(members: &[Member]) -> bool {
    members.windows(2).any(|pair| pair[0].zone != pair[1].zone)
}

/// Which of the homes before a change this one of those after it replaces: see [`View::replaced_by`].
#[must_use]
pub fn replaced_home(before: &[NodeTag], after: &[NodeTag], next: NodeTag) -> Option<NodeTag> {
    let mut new = after.iter().filter(|home| !before.contains(home));
    let place = new.position(|new| *new == next)?;
    let mut leaving = before.iter().filter(|home| !after.contains(home));
    leaving.nth(place).copied()
}

/// Whether two lists contain the same nodes, in any order.
fn is_same(some: &[NodeTag], others: &[NodeTag]) -> bool {
    some.len() == others.len() && some.iter().all(|tag| others.contains(tag))
}

impl View {
    /// The ring of these members, which does not change at the moment.
    #[must_use]
    pub fn new(params: RingParams, members: Vec<Member>) -> Self {
        let members = sorted(members);
        Self {
            ring_id: 0,
            version: version(&params, &members),
            is_whole: members.iter().all(|member| member.reachable),
            has_zones: has_zones(&members),
            proxy: None,
            loss_state: LossState::Waits,
            last_loan: 0,
            by_tag: by_tag(&members),
            homes: Homes::new(&params, Phase::Stable, &members, None),
            params: Arc::new(params),
            members,
            former: Arc::new([]),
        }
    }

    /// The ring after a change. Homes are placed again only if the ring itself has changed, and not
    /// just which members are reachable.
    #[must_use]
    pub fn update(&self, members: Vec<Member>) -> Self {
        let members = sorted(members);
        let version = version(&self.params, &members);
        self.follow(version, self.homes.phase, members)
    }

    /// The ring of this epoch.
    #[must_use]
    pub fn turn(&self, epoch: u64, phase: Phase, members: Vec<Member>) -> Self {
        self.follow(epoch, phase, sorted(members))
    }

    fn follow(&self, version: u64, phase: Phase, members: Vec<Member>) -> Self {
        let (homes, former) = if version == self.version {
            (self.homes.clone(), Arc::clone(&self.former))
        } else {
            let this = std::iter::once((self.version, self.homes.clone()));
            let former = this.chain(self.former.iter().cloned()).take(FORMER_MAX);
            (
                Homes::new(&self.params, phase, &members, Some(&self.homes)),
                former.collect(),
            )
        };
        Self {
            params: Arc::clone(&self.params),
            ring_id: self.ring_id,
            version,
            is_whole: members.iter().all(|member| member.reachable),
            has_zones: has_zones(&members),
            proxy: None,
            loss_state: LossState::Waits,
            last_loan: self.last_loan,
            by_tag: by_tag(&members),
            members,
            homes,
            former,
        }
    }

    /// A clone of this view in which `is_reachable` decides which members are reachable. The homes stay the same.
    #[must_use]
    pub fn with_reachability(&self, is_reachable: impl Fn(&NodeId) -> bool) -> Self {
        let mut view = self.clone();
        for member in &mut view.members {
            member.reachable = is_reachable(&member.id);
        }
        view.is_whole = view.members.iter().all(|member| member.reachable);
        view
    }

    /// Sets how the epoch of this view deals with lost members.
    #[must_use]
    pub const fn with_loss_state(mut self, state: LossState) -> Self {
        self.loss_state = state;
        self
    }

    /// Sets the loans of the epoch of this view. Their keepers are then the [homes](Self::homes) of the lent partitions.
    #[must_use]
    pub fn with_loans(mut self, loans: &[Loan]) -> Self {
        if self.loans() != loans {
            self.homes.loans = (!loans.is_empty()).then(|| loans.into());
        }
        let begun = loans.iter().map(|loan| loan.changed_in.max(loan.opened_in));
        self.last_loan = begun.fold(self.last_loan, u64::max);
        self
    }

    /// This view as if nothing was lent: for work on what the homes hold, which goes on during a loan.
    #[must_use]
    pub fn unlent(self: &Arc<Self>) -> Arc<Self> {
        match self.homes.loans {
            Some(_) => Arc::new(Self::clone(self).with_loans(&[])),
            None => Arc::clone(self),
        }
    }

    /// The homes of a partition, even if it is lent.
    #[must_use]
    pub fn own_homes(&self, partition: PartitionId) -> &[NodeTag] {
        self.homes.placement.homes(partition)
    }

    /// The loans that have not ended.
    #[must_use]
    pub fn loans(&self) -> &[Loan] {
        self.homes.loans.as_deref().unwrap_or_default()
    }

    /// The loan that has this partition.
    #[must_use]
    #[inline]
    pub fn loan(&self, partition: PartitionId) -> Option<&Loan> {
        Some(self.homes.loan(partition)?.0)
    }

    /// The last epoch in which this node has seen a loan begin or reach another stage; 0 if there was none.
    #[must_use]
    pub const fn last_loan(&self) -> u64 {
        self.last_loan
    }

    /// Sets the ID of the ring that this view shows.
    #[must_use]
    pub const fn with_ring_id(mut self, ring_id: u64) -> Self {
        self.ring_id = ring_id;
        self
    }

    /// See [`RingRecord::ring`](super::RingRecord::ring); 0 until the ring is decided.
    #[must_use]
    pub const fn ring_id(&self) -> u64 {
        self.ring_id
    }

    /// How the epoch of this view deals with lost members.
    #[must_use]
    pub const fn loss_state(&self) -> LossState {
        self.loss_state
    }

    /// Whether the ring gives up lost members and their data instead of waiting for them.
    #[must_use]
    pub fn continues(&self) -> bool {
        self.loss_state != LossState::Waits
    }

    /// How many homes a request needs that asks for so many. A ring that continues makes do with those that it has.
    #[must_use]
    pub fn needed(&self, wanted: u8) -> u8 {
        if !self.continues() {
            return wanted;
        }
        usize::from(wanted).min(self.homes(PartitionId(0)).len().max(1)) as u8
    }

    /// How many members with data must stay, if requests ask for so many homes.
    #[must_use]
    pub fn members_min(&self, wanted: u8) -> usize {
        if self.continues() { 1 } else { wanted.into() }
    }

    /// In a ring that continues: how many complete replicas of a partition hold all its acknowledged writes between them.
    #[must_use]
    pub fn sources_min(&self) -> usize {
        let n = usize::from(self.params.n);
        (n + 1 - majority(n)).min(self.homes(PartitionId(0)).len())
    }

    /// Whether a node is one of so few homes, present or next, that each write needs all of them. It then copies from the
    /// others even if it is complete. After that its replica alone is proven, and outlives their restart.
    #[must_use]
    pub fn collects(&self, tag: NodeTag) -> bool {
        self.is_one_of_few(tag, self.homes(PartitionId(0))) || self.takes_over(tag)
    }

    /// Whether a node is one of so few next homes that each write needs all of them. The ring change waits until such homes
    /// have copied from the others.
    #[must_use]
    pub fn takes_over(&self, tag: NodeTag) -> bool {
        self.phase() == Phase::Copying
            && self.is_one_of_few(tag, self.others(PartitionId(0)).unwrap_or_default())
    }

    /// Whether each write needs all the homes that reads ask, in a ring that continues.
    #[must_use]
    pub fn has_few_homes(&self) -> bool {
        let homes = self.homes(PartitionId(0));
        homes
            .first()
            .is_some_and(|home| self.is_one_of_few(*home, homes))
    }

    /// The level at which a write runs. While homes [collect](Self::collects), a weaker one would leave a proven replica
    /// stale.
    #[must_use]
    pub fn write_level(&self, wanted: Level) -> Level {
        let is_weak = matches!(wanted, Level::One | Level::LocalQuorum);
        if is_weak
            && self.continues()
            && self
                .writers(PartitionId(0))
                .iter()
                .any(|home| self.collects(*home))
        {
            Level::Quorum
        } else {
            wanted
        }
    }

    fn is_one_of_few(&self, tag: NodeTag, homes: &[NodeTag]) -> bool {
        self.continues()
            && self.params.n > 2
            && homes.len() <= majority(self.params.n.into())
            && homes.contains(&tag)
    }

    /// The parameters on which all members agree.
    #[must_use]
    pub fn params(&self) -> &RingParams {
        &self.params
    }

    /// A number for this state of the ring: two nodes with the same number place keys identically.
    #[must_use]
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// The epoch of the ring; `None` while its nodes have not decided the first one.
    #[must_use]
    pub const fn epoch(&self) -> Option<u64> {
        epoch_of(self.version)
    }

    /// Whether this node places no keys until it knows the first epoch. All members are joining until then.
    #[must_use]
    pub fn waits_for_ring(&self) -> bool {
        let is_joining = |member: &Member| member.state == MemberState::Joining;
        self.epoch().is_none() && !self.members.is_empty() && self.members.iter().all(is_joining)
    }

    /// How far the present change of the ring is.
    #[must_use]
    pub const fn phase(&self) -> Phase {
        self.homes.phase
    }

    /// All nodes of the ring, by name.
    #[must_use]
    pub fn members(&self) -> &[Member] {
        &self.members
    }

    /// Whether this node can reach all members.
    #[must_use]
    pub const fn is_whole(&self) -> bool {
        self.is_whole
    }

    /// Whether the nodes of the ring are in more than one zone.
    #[must_use]
    pub const fn has_zones(&self) -> bool {
        self.has_zones
    }

    /// Turns this view into that of `proxy`, which is in `zone`.
    #[must_use]
    pub fn seen_by(mut self, proxy: NodeTag, zone: String) -> Self {
        self.has_zones |= self
            .members
            .first()
            .is_some_and(|member| member.zone != zone);
        self.proxy = Some((proxy, zone));
        self
    }

    /// The zone of a member, or of the proxy whose view this is.
    #[must_use]
    pub fn zone_of(&self, tag: NodeTag) -> Option<&str> {
        match &self.proxy {
            Some((proxy, zone)) if *proxy == tag => Some(zone),
            _ => Some(&self.member(tag)?.zone),
        }
    }

    /// The member with this tag.
    #[must_use]
    pub fn member(&self, tag: NodeTag) -> Option<&Member> {
        let place = self.by_tag.partition_point(|(listed, _)| *listed < tag);
        let (_, index) = self
            .by_tag
            .get(place)
            .filter(|(listed, _)| *listed == tag)?;
        self.members.get(*index)
    }

    /// Whether `tag` names a member that gossip reports as up.
    pub fn is_reachable(&self, tag: NodeTag) -> bool {
        self.member(tag).is_some_and(|member| member.reachable)
    }

    /// The home nodes of a partition that reads ask: n of them, or all nodes that hold data if there are fewer.
    #[must_use]
    #[inline]
    pub fn homes(&self, partition: PartitionId) -> &[NodeTag] {
        self.homes.acting(partition)
    }

    /// The home nodes of a partition that get its writes: while it gets other homes, those before and after the change.
    /// Those that reads ask come first.
    #[must_use]
    #[inline]
    pub fn writers(&self, partition: PartitionId) -> &[NodeTag] {
        let others = self.homes.others.as_ref();
        let both = others.and_then(|others| others.both(partition));
        both.unwrap_or_else(|| self.homes(partition))
    }

    /// While a partition gets other homes: its homes on the side of the change that reads do not ask. Each write needs a
    /// quorum of these too.
    #[must_use]
    pub fn others(&self, partition: PartitionId) -> Option<&[NodeTag]> {
        self.homes.groups(partition).1
    }

    /// Whether a node is a home of a partition only on the side of a change that reads do not ask.
    #[must_use]
    pub fn is_other(&self, partition: PartitionId, tag: NodeTag) -> bool {
        let others = self.others(partition);
        others.is_some_and(|others| others.contains(&tag)) && !self.homes(partition).contains(&tag)
    }

    /// While a partition gets other homes: the present home that this next home replaces, if it is a new one. Each has its
    /// own, so if all copy from these, as many homes know a write after the change as before.
    #[must_use]
    pub fn replaced_by(&self, partition: PartitionId, next: NodeTag) -> Option<NodeTag> {
        replaced_home(self.homes(partition), self.others(partition)?, next)
    }

    /// While the ring changes: how many partitions nodes become homes of, over all nodes.
    #[must_use]
    pub fn new_copies(&self) -> u64 {
        let others = self.homes.others.as_ref();
        others.map_or_default(|others| others.new_copies.values().sum())
    }

    /// While the ring changes: how many partitions the node `tag` becomes a home of, and so has to copy.
    #[must_use]
    pub fn new_copies_by(&self, tag: NodeTag) -> u64 {
        let others = self.homes.others.as_ref();
        let copies = others.and_then(|others| others.new_copies.get(&tag));
        copies.copied().unwrap_or(0)
    }

    /// Whether this node, as a home, may accept the write of a node that sees the ring of this version. If that node does
    /// not know all present homes of the partition, a read could miss the write.
    #[must_use]
    pub fn accepts_writes_of(&self, version: u64, partition: PartitionId) -> bool {
        self.compare(version, |theirs| {
            let (homes, others) = theirs.groups(partition);
            let knows = |ours: &[NodeTag]| {
                is_same(ours, homes) || others.is_some_and(|others| is_same(ours, others))
            };
            let (homes, others) = self.homes.groups(partition);
            knows(homes) && others.is_none_or(knows)
        })
    }

    /// Whether this node, as a home, may have lost a partition and got it back by the ring of this version. It clears the
    /// partition when it learns that, so it must not acknowledge a write of that ring.
    #[must_use]
    pub fn may_lose_before(&self, version: u64, partition: PartitionId) -> bool {
        // One epoch takes the partition away, and the next one returns it. If it is not moving, two others come first.
        let least = match self.others(partition) {
            Some(_) => 2,
            None => 4,
        };
        let epochs = self.epoch().zip(epoch_of(version));
        epochs.is_some_and(|(ours, theirs)| theirs >= ours + least)
    }

    /// Whether this node, as a home, may answer a read of a node that sees the ring of this version. If that node asks
    /// other homes than present readers do, it could miss a write. The same holds if that node is far ahead: this one may
    /// have lost the partition and got it back meanwhile, and would reply that its old replica is complete.
    #[must_use]
    pub fn answers_reads_of(&self, version: u64, partition: PartitionId) -> bool {
        let epochs = self.epoch().zip(epoch_of(version));
        let is_far_ahead = epochs.is_some_and(|(ours, theirs)| theirs >= ours + RETURN_EPOCHS);
        !is_far_ahead
            && self.compare(version, |theirs| {
                is_same(theirs.acting(partition), self.homes(partition))
            })
    }

    fn compare(&self, version: u64, is_fit: impl Fn(&Homes) -> bool) -> bool {
        let mut former = self.former.iter();
        let former = former.find(|(former, _)| *former == version);
        match former {
            _ if version == self.version => true,
            Some((_, homes)) => is_fit(homes),
            None => match (self.epoch(), epoch_of(version)) {
                // This node will soon know that epoch, or knew it so long ago that it is forgotten.
                (Some(ours), Some(theirs)) => theirs > ours,
                (Some(_), None) => false,
                // Nodes learn of each other, and nothing is decided yet.
                (None, _) => !self.waits_for_ring(),
            },
        }
    }

    /// The rest of a partition's preference list. Only its beginning is at hand: in a large ring, the rest is computed
    /// when the iterator gets there.
    pub fn stand_ins(&self, partition: PartitionId) -> impl Iterator<Item = NodeTag> + '_ {
        let homes = self.writers(partition);
        let stand_ins = self.homes.placement.stand_ins(partition);
        stand_ins.filter(|tag| !homes.contains(tag))
    }

    /// The number of partitions of which a member is a home.
    #[must_use]
    pub fn homes_held(&self, tag: NodeTag) -> usize {
        self.homes.placement.homes_held(tag)
    }

    /// The load of the fullest member relative to its share; 1.0 is perfectly even.
    #[must_use]
    pub fn balance(&self) -> f64 {
        let candidates_of = || {
            let members = self.members.iter();
            members.filter(|member| self.homes_held(member.tag) > 0)
        };
        let weights: u64 = candidates_of()
            .map(|member| u64::from(member.weight.max(1)))
            .sum();
        let slots: usize = candidates_of()
            .map(|member| self.homes_held(member.tag))
            .sum();
        let fullness = |member: &Member| {
            let share = slots as f64 * f64::from(member.weight.max(1)) / weights as f64;
            self.homes_held(member.tag) as f64 / share
        };
        candidates_of().map(fullness).fold(1.0, f64::max)
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Member => "member",
            Self::Proxy => "proxy",
        })
    }
}

impl fmt::Display for MemberState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Joining => "joining",
            Self::Up => "up",
            Self::Leaving => "leaving",
            Self::Left => "left",
        })
    }
}

fn sorted(mut members: Vec<Member>) -> Vec<Member> {
    members.sort_by(|a, b| a.id.cmp(&b.id));
    members
}

/// The two sides of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Before,
    After,
}

/// The members that hold data on one side.
fn candidates_of(members: &[Member], side: Side) -> Vec<Candidate<'_>> {
    let is_in = |member: &&Member| {
        let is_in = match member.state {
            MemberState::Up => true,
            MemberState::Leaving => side == Side::Before,
            MemberState::Joining => side == Side::After,
            MemberState::Left => false,
        };
        is_in && member.role == Role::Member
    };
    members
        .iter()
        .filter(is_in)
        .map(|member| member.candidate(side))
        .collect()
}

/// A hash of everything that decides the placement of keys, and nothing else.
fn version(params: &RingParams, members: &[Member]) -> u64 {
    let members: Vec<_> = members
        .iter()
        .map(|member| {
            (
                member.tag,
                member.weight,
                &member.zone,
                member.role,
                member.state,
            )
        })
        .collect();
    content_hash(&(&params.cluster, params.partitions, params.n, members)) | UNDECIDED
}

/// The epoch with this version.
#[must_use]
pub const fn epoch_of(version: u64) -> Option<u64> {
    if version & UNDECIDED == 0 {
        Some(version)
    } else {
        None
    }
}

/// Versions of rings that were not decided have this bit. Those of others are the numbers of their epochs.
pub const UNDECIDED: u64 = 1 << 63;

/// One epoch takes a partition from a home, the next lets it copy the partition again, and in the third reads ask it.
const RETURN_EPOCHS: u64 = 3;

/// A change has three phases. A placement takes about 100 kB at 4,096 partitions.
const FORMER_MAX: usize = 8;

#[cfg(test)]
mod tests;
