//! What an administrator can request of the ring: that a node joins or leaves it, or that a change is aborted.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::error::{RingRequestError, listed, parse_name};
use super::outlook::{blocking_members, forked_members, waiting_joins};
use super::progress::{RingChange, Stored};
use crate::membership::{Directory, Wanted};
use quorate_core::model::{NodeId, NodeTag, PartitionId, Quorum, majority};
use quorate_core::ring::{
    FORCED_AHEAD, Member, MemberState, Phase, RingMember, Role, Share, VOTERS_MAX, View,
};

/// A request to change the ring.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RingRequest {
    /// A node that is up leaves; `None`: the node that gets the request.
    Leave(Option<String>),
    /// A node that is down is removed.
    Remove(String),
    /// Nodes that are lost for good are removed without the votes that this normally needs.
    RemoveForced(Vec<String>),
    /// The first node leaves when the second one has joined, which gets the partitions of the first one.
    Replace(String, String),
    /// The present change is aborted.
    Abort,
    /// The node that gets the request joins again, after it has left or its join was aborted.
    Join,
}

/// What is given up if nodes are removed by force.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RingLoss {
    /// How many partitions there are.
    pub partitions: u32,
    /// The partitions of which the removed nodes are a write quorum: acknowledged writes may be on no other node.
    pub without_quorum: Vec<PartitionId>,
    /// How many of the partitions in `without_quorum` have no other home at all.
    pub without_copy: usize,
}

impl RingLoss {
    /// The loss of the nodes with these names, if `w` homes acknowledge a write.
    #[must_use]
    pub(crate) fn of(view: &View, w: u8, names: &[String]) -> Self {
        let members = view.members().iter();
        let lost = members.filter(|member| names.iter().any(|name| name == member.id.as_str()));
        let lost: BTreeSet<NodeTag> = lost.map(|member| member.tag).collect();
        let partitions = view.params().partitions;
        let losing = |least: usize| {
            let is_hit = |partition: &PartitionId| {
                // A forced removal ends a change: the homes are those before it again.
                let before = view.others(*partition);
                let before = before.filter(|_| view.phase() == Phase::Switching);
                let homes = before.unwrap_or_else(|| view.homes(*partition));
                homes.iter().filter(|home| lost.contains(home)).count() >= least.min(homes.len())
            };
            partitions.all().filter(is_hit).collect::<Vec<_>>()
        };
        Self {
            partitions: partitions.count(),
            without_quorum: losing(w.into()),
            without_copy: losing(usize::MAX).len(),
        }
    }
}

/// A ring that does not change although it should.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StuckRing {
    /// What holds up the ring.
    pub why: String,
    /// What the operator can do to get the ring moving again.
    pub advice: String,
}

impl StuckRing {
    /// The next change could not end without these members.
    fn without_members(down: &[NodeId]) -> Self {
        let names = listed(down, ", ");
        Self {
            why: format!(
                "a change of the ring waits for {names}, which cannot be reached: some keys would have too few home \
                 nodes that are up"
            ),
            advice: format!(
                "start {names}. If they are lost for good, run `quorate ring remove {}`, and add nodes if too few are \
                 left. The change then begins by itself; `quorate ring abort` cancels it",
                listed(down, " ")
            ),
        }
    }

    /// The report for a forked ring: the members in `others` have a different value of the present epoch than this node.
    fn forked(others: &[NodeId]) -> Self {
        Self {
            why: format!(
                "this node and {} have different rings with the same epoch, so reads may miss writes: was a data_dir \
                 restored from a backup?",
                listed(others, ", ")
            ),
            advice: "run `quorate ring remove --force` without names on one node: all nodes then take its ring"
                .to_owned(),
        }
    }

    /// Most voters are down. When all nodes stop with `on_shutdown = "leave"`, some stay members, and the others need
    /// these to join again.
    fn without_voters(view: &View) -> Self {
        let voters = voters(view);
        let down = voters.iter().filter(|voter| !voter.reachable);
        let mut down: Vec<NodeId> = down.map(|voter| voter.id.clone()).collect();
        down.sort();
        let lost = view.members().iter().filter(|member| !member.reachable);
        let if_lost = format!(
            "run `quorate ring remove --force {}` on a node that is up and is no proxy",
            listed(&Vec::from_iter(lost.map(|member| member.id.clone())), " ")
        );
        Self {
            why: format!(
                "no node can join or leave: {} of the {} members that decide this cannot be reached",
                down.len(),
                voters.len()
            ),
            advice: format!(
                "start {}. If they are lost for good, {if_lost}",
                listed(&down, ", ")
            ),
        }
    }
}

/// What a node needs to start a change of the ring.
#[derive(Debug)]
pub struct RingDesk<'a> {
    /// The node that got the request.
    pub own: &'a NodeId,
    /// How many copies requests need.
    pub quorum: Quorum,
    /// The ring.
    pub view: &'a View,
    /// What is known of the ring's nodes.
    pub directory: &'a dyn Directory,
}

impl RingDesk<'_> {
    /// Starts a change, which then runs in the background. It may block for the disk.
    ///
    /// # Errors
    /// Says why it is not possible, and what to do.
    pub fn submit(&self, request: &RingRequest) -> Result<(), RingRequestError> {
        if self.view.epoch().is_none() {
            return Err(RingRequestError::Undecided);
        }
        if let RingRequest::RemoveForced(names) = request {
            return self.remove_forced(names);
        }
        if let RingRequest::Leave(name) = request {
            let name = name.as_deref().unwrap_or_else(|| self.own.as_str());
            if self.cancel_joins(|id| id.as_str() == name) {
                return Ok(());
            }
        }
        if let Some(why) = self.why_no_majority() {
            return Err(why);
        }
        match request {
            RingRequest::Leave(name) => {
                let name = name.as_deref().unwrap_or_else(|| self.own.as_str());
                let (id, is_up) = self.find(name)?;
                match is_up {
                    true => self.set_wanted(&id, Wanted::Leaves),
                    false if self.is_draining(&id) => Err(RingRequestError::IsDraining(id)),
                    false => Err(RingRequestError::IsDown(id)),
                }
            }
            RingRequest::Remove(name) => {
                let (id, is_up) = self.find(name)?;
                match is_up {
                    true => Err(RingRequestError::IsUp(id)),
                    false => self.set_wanted(&id, Wanted::Leaves),
                }
            }
            RingRequest::Replace(old, new) => self.replace(old, new),
            RingRequest::Abort => self.abort(),
            RingRequest::Join => self.join(),
            // Handled above.
            RingRequest::RemoveForced(_) => Ok(()),
        }
    }

    /// Why the ring does not change although it should. `has_stalled`: nothing was copied for a minute.
    #[must_use]
    pub(crate) fn why_stuck(&self, has_stalled: bool) -> Option<StuckRing> {
        let forked = forked_members(self.view, self.directory);
        if !forked.is_empty() {
            return Some(StuckRing::forked(&forked));
        }
        let Some(change) = RingChange::of(self.view, Stored::default(), None) else {
            return self.why_nothing_begins();
        };
        if let Some(why) = why_undecidable(self.view) {
            return Some(StuckRing {
                why: format!("the {} cannot go on: {why}", change.title),
                ..StuckRing::without_voters(self.view)
            });
        }
        let is_lost = |member: &&Member| !member.reachable && member.state != MemberState::Leaving;
        let lost = self.view.members().iter().filter(is_lost);
        let lost: Vec<_> = lost.map(|member| member.id.as_str()).collect();
        let what = format!("the {}", change.title);
        let why = match self
            .why_no_majority()
            .or_else(|| why_immovable(self.view, None))
        {
            Some(why) => format!("{what} cannot go on: {why}"),
            None if lost.is_empty() => {
                has_stalled.then(|| format!("{what} has made no progress for a minute"))?
            }
            None => format!(
                "{what} may wait for {}, which cannot be reached",
                lost.join(", ")
            ),
        };
        let advice = "start the nodes that are down, and run `quorate doctor` on those that copy; \
                      `quorate ring abort` ends the change, `quorate ring remove` removes a lost node";
        Some(StuckRing {
            why,
            advice: advice.to_owned(),
        })
    }

    /// Why the ring is stuck although no change is in progress; `None` if it is not stuck.
    fn why_nothing_begins(&self) -> Option<StuckRing> {
        if let Some(why) = self.why_votes_are_lost() {
            let advice = "if the other nodes are only down, start them instead".to_owned();
            return Some(StuckRing {
                why: why.to_string(),
                advice,
            });
        }
        let leaving = self.waiting_leave();
        let is_outside = self.view.epoch().is_some()
            && self.directory.attachment().is_none()
            && self.view.member(self.own.tag()).is_none();
        if (is_outside || leaving.is_some()) && why_undecidable(self.view).is_some() {
            return Some(StuckRing::without_voters(self.view));
        }
        if let Some(id) = leaving
            && self.check_rest(&id, 0, &self.going()).is_err()
        {
            return Some(StuckRing {
                why: format!(
                    "`{id}` was requested to leave, but stays: too few nodes would be left for r and w"
                ),
                advice:
                    "add a node, then it leaves; or cancel the request with `quorate ring abort`"
                        .to_owned(),
            });
        }
        if self.view.is_whole() || self.view.epoch().is_none() {
            return None;
        }
        let going: Vec<&NodeId> = self.going().into_iter().map(|member| &member.id).collect();
        let nodes = self.directory.candidates();
        let is_requested = !going.is_empty()
            || waiting_joins(self.view, &nodes).next().is_some()
            || !self.other_shares().is_empty();
        let down =
            is_requested.then(|| blocking_members(self.view, &nodes, self.quorum, &going))?;
        (!down.is_empty()).then(|| StuckRing::without_members(&down))
    }

    /// The members that want another weight or zone than they have.
    fn other_shares(&self) -> Vec<&Member> {
        let nodes = self.directory.candidates().into_iter();
        let differing = nodes.filter_map(|node| {
            let member = self.view.member(node.entry.id.tag())?;
            let is_same = (&member.zone, member.weight) == (&node.entry.zone, node.entry.weight);
            (!is_same && member.state != MemberState::Joining).then_some(member)
        });
        differing.collect()
    }

    fn why_no_majority(&self) -> Option<RingRequestError> {
        why_undecidable(self.view).or_else(|| self.why_votes_are_lost())
    }

    /// Nodes with an empty data directory have forgotten their votes. A majority of the others must admit them again,
    /// or in a ring of two the other one.
    fn why_votes_are_lost(&self) -> Option<RingRequestError> {
        let voters = voters(self.view);
        let emptied = self.new_disks();
        let votes = voters
            .iter()
            .filter(|voter| voter.reachable && !emptied.contains_key(&voter.id));
        let is_pair = voters.len() == 2 && voters.iter().all(|voter| voter.reachable);
        let need = if is_pair { 1 } else { voters.len() / 2 + 1 };
        if emptied.is_empty() || votes.count() >= need {
            return None;
        }
        Some(RingRequestError::VotesLost(emptied.into_keys().collect()))
    }

    /// A member that shall leave without being replaced.
    fn waiting_leave(&self) -> Option<NodeId> {
        let mut nodes = self
            .directory
            .candidates()
            .into_iter()
            .map(|node| node.entry);
        let waits = nodes.find(|node| {
            node.state == MemberState::Left
                && node.replacement().is_none()
                && self.view.member(node.id.tag()).is_some()
        })?;
        Some(waits.id)
    }

    /// The members whose data directory is not the one that the ring names, and its number.
    fn new_disks(&self) -> BTreeMap<NodeId, u64> {
        let own = self.directory.keeper().and_then(|keeper| keeper.new_disk());
        let loads = self
            .directory
            .loads()
            .into_iter()
            .filter(|(_, load)| load.ring == self.view.version());
        let all = loads
            .map(|(id, load)| (id, load.new_disk))
            .chain([(self.own.clone(), own)]);
        all.filter_map(|(id, disk)| Some((id, disk?))).collect()
    }

    fn join(&self) -> Result<(), RingRequestError> {
        let mut nodes = self.directory.candidates().into_iter();
        let shall_leave =
            nodes.any(|node| node.entry.id == *self.own && node.entry.state == MemberState::Left);
        if shall_leave && self.view.member(self.own.tag()).is_some() {
            return Err(RingRequestError::IsLeaving(self.own.clone()));
        }
        self.directory.set_wanted(self.own, Wanted::Stays);
        Ok(())
    }

    fn replace(&self, old: &str, new: &str) -> Result<(), RingRequestError> {
        let (old, _) = self.find(old)?;
        let new = parse_name(new)?;
        if new == old {
            return Err(RingRequestError::SameNode(old));
        }
        let mut nodes = self
            .directory
            .candidates()
            .into_iter()
            .map(|node| node.entry);
        let is_other = |id: &NodeId| *id != old && self.view.member(id.tag()).is_some();
        if let Some(other) = nodes
            .find(|other_node| other_node.replacement() == Some(&new) && is_other(&other_node.id))
        {
            return Err(RingRequestError::ReplacesAnother(new, other.id));
        }
        // If the new node has joined already, it keeps its own place.
        let is_member = self.view.member(new.tag()).is_some();
        self.set_wanted(
            &old,
            match is_member {
                true => Wanted::Leaves,
                false => Wanted::ReplacedBy(new),
            },
        )
    }

    fn abort(&self) -> Result<(), RingRequestError> {
        let is_changing = self.view.phase() != Phase::Stable;
        // Also what has not begun yet. Those that have left already stay out.
        let mut waiting = self.directory.candidates();
        waiting.retain(|node| {
            let member = self.view.member(node.entry.id.tag());
            // The change is often aborted because it waits for the very node that shall be removed next.
            let is_removed_next =
                is_changing && !node.is_reachable && node.entry.replacement().is_none();
            node.entry.state == MemberState::Left
                && member.is_some_and(|member| member.state == MemberState::Up)
                && !is_removed_next
        });
        for node in &waiting {
            self.directory.set_wanted(&node.entry.id, Wanted::Stays);
        }
        let shares = self.other_shares();
        for member in &shares {
            let share = Share::of(&member.zone, member.weight);
            self.directory.revert_share(&member.id, share);
        }
        // A join that waits has nothing to do with the other changes, so it is cancelled only if there are none.
        if !is_changing && waiting.is_empty() && shares.is_empty() && !self.cancel_joins(|_| true) {
            return Err(RingRequestError::NotChanging);
        }
        for member in self.view.members() {
            let wanted = match member.state {
                MemberState::Joining => Wanted::Leaves,
                MemberState::Leaving => Wanted::Stays,
                MemberState::Up | MemberState::Left => continue,
            };
            self.directory.set_wanted(&member.id, wanted);
        }
        Ok(())
    }

    /// Cancels the joins of these nodes, if they have not begun. Returns whether there were any.
    fn cancel_joins(&self, is_meant: impl Fn(&NodeId) -> bool) -> bool {
        let nodes = self.directory.candidates();
        let mut is_cancelled = false;
        for node in waiting_joins(self.view, &nodes).filter(|node| is_meant(&node.entry.id)) {
            is_cancelled |= self.directory.set_wanted(&node.entry.id, Wanted::Leaves);
        }
        is_cancelled
    }

    fn remove_forced(&self, names: &[String]) -> Result<(), RingRequestError> {
        let mends_fork = names.is_empty() && !forked_members(self.view, self.directory).is_empty();
        let is_blocked =
            self.why_no_majority().is_some() || why_immovable(self.view, None).is_some();
        if !is_blocked && !mends_fork {
            return Err(RingRequestError::ForceNotNeeded);
        }
        let mut lost = Vec::new();
        for name in names {
            let (id, is_up) = self.find(name)?;
            if is_up {
                return Err(RingRequestError::NotLost(id));
            }
            lost.push(id);
        }
        let keeper = self.directory.keeper();
        let keeper = keeper.ok_or(RingRequestError::Undecided)?;
        let record = keeper.record().ok_or(RingRequestError::Undecided)?;
        // If two sides of a split do this at the same time, one of them wins.
        let mut next = record
            .without(&lost, FORCED_AHEAD + self.own.tag().0 % FORCED_AHEAD)
            .or_with(self.as_member(keeper.disk_id()).into_iter());
        let disks = self.new_disks();
        if lost.is_empty() && disks.is_empty() && !mends_fork {
            return Err(RingRequestError::NoneNamed);
        }
        for member in &mut next.members {
            member.disk = disks.get(&member.id).copied().unwrap_or(member.disk);
        }
        let is_up = |tag| {
            tag == self.own.tag() || self.view.member(tag).is_some_and(|member| member.reachable)
        };
        let voters = next.voters();
        if voters.is_empty() {
            return Err(RingRequestError::NoneRemains);
        }
        let reached = voters.iter().filter(|(tag, _)| is_up(*tag)).count();
        if reached < majority(voters.len()) {
            let down = voters.iter().filter(|(tag, _)| !is_up(*tag));
            let down = down.filter_map(|(tag, _)| Some(self.view.member(*tag)?.id.clone()));
            return Err(RingRequestError::OthersDown(down.collect()));
        }
        let epoch = next.epoch;
        keeper.receive(next);
        if keeper.record().is_none_or(|record| record.epoch < epoch) {
            return Err(RingRequestError::NotStored);
        }
        for id in &lost {
            self.directory.set_wanted(id, Wanted::Leaves);
        }
        Ok(())
    }

    /// This node as the first member of a ring that has lost all others, unless it is a proxy.
    fn as_member(&self, disk: u64) -> Option<RingMember> {
        let mut entries = self
            .directory
            .candidates()
            .into_iter()
            .map(|node| node.entry);
        let own = entries.find(|entry| entry.id == *self.own && entry.role == Role::Member)?;
        Some(RingMember {
            id: own.id,
            disk,
            role: own.role,
            zone: own.zone,
            weight: own.weight,
            state: MemberState::Up,
            place: None,
            next: None,
        })
    }

    fn find(&self, name: &str) -> Result<(NodeId, bool), RingRequestError> {
        let mut members = self.view.members().iter();
        let member = members.find(|member| member.id.as_str() == name);
        let member = member.ok_or_else(|| RingRequestError::NoMember(name.to_owned()))?;
        Ok((member.id.clone(), member.reachable))
    }

    fn is_up(&self, id: &NodeId) -> bool {
        let member = self.view.member(id.tag());
        member.is_some_and(|member| member.reachable)
    }

    fn is_draining(&self, id: &NodeId) -> bool {
        let absence = self.directory.absences().remove(id);
        absence.is_some_and(|absence| absence.is_stopping && absence.is_connected)
    }

    fn set_wanted(&self, id: &NodeId, wanted: Wanted) -> Result<(), RingRequestError> {
        if let Some(why) = why_immovable(self.view, Some(id)) {
            return Err(why);
        }
        let mut going = self.going();
        if id == self.own && matches!(wanted, Wanted::Leaves) {
            // Nodes that are stopped together request this in any order. If the last ones were refused, these would be the
            // members that stay, and they would stop while the others copy to them. So all wait, and
            // `RingRecord::keeping` chooses.
            going.retain(|member| !member.reachable);
        }
        let joins = usize::from(matches!(wanted, Wanted::ReplacedBy(_)));
        self.check_rest(id, joins, &going)?;
        // Removals are not checked: if several members are lost, they are requested one by one.
        // A proxy holds nothing, and leaves whatever else has to wait.
        let holds_data = self
            .view
            .member(id.tag())
            .is_some_and(|member| member.role == Role::Member);
        if wanted == Wanted::Leaves && self.is_up(id) && holds_data {
            let leaving = going.iter().map(|member| &member.id).chain([id]);
            let leaving = Vec::from_iter(leaving);
            let nodes = self.directory.candidates();
            let down = blocking_members(self.view, &nodes, self.quorum, &leaving);
            if !down.is_empty() {
                let id = id.clone();
                return Err(RingRequestError::LeaveBreaksQuorum { id, down });
            }
        }
        match self.directory.set_wanted(id, wanted) {
            true => Ok(()),
            false => Err(RingRequestError::Unknown(id.clone())),
        }
    }

    /// The members that are leaving, or shall leave.
    fn going(&self) -> Vec<&Member> {
        let waiting = self.directory.candidates().into_iter();
        let waiting = waiting.filter(|node| node.entry.state == MemberState::Left);
        let waiting: Vec<NodeId> = waiting.map(|node| node.entry.id).collect();
        let is_going =
            |member: &&Member| member.state == MemberState::Leaving || waiting.contains(&member.id);
        self.view.members().iter().filter(is_going).collect()
    }

    /// Checks that enough nodes stay for requests if this one leaves with those that are `going`, and so many join.
    fn check_rest(
        &self,
        id: &NodeId,
        joins: usize,
        going: &[&Member],
    ) -> Result<(), RingRequestError> {
        let stays = self.view.members().iter().filter(|member| {
            let is_going = going.iter().any(|going| going.tag == member.tag);
            member.role == Role::Member && !is_going && member.id != *id
        });
        // A join may wait for the removal of this very node.
        let nodes = self.directory.candidates();
        let waiting = waiting_joins(self.view, &nodes);
        let waiting = waiting.filter(|node| node.entry.role == Role::Member && !self.is_up(id));
        let rest = stays.count() + joins.max(waiting.count());
        let need = self.view.members_min(self.quorum.r().max(self.quorum.w()));
        if rest < need {
            return Err(RingRequestError::TooFewRemain {
                id: id.clone(),
                rest,
                need,
            });
        }
        Ok(())
    }
}

/// Checks that the partitions of this node keep their quorums if the other nodes send it no more requests.
///
/// # Errors
/// Says how many do not, and which nodes are missing already.
pub fn check_drain(view: &View, quorum: Quorum, own: &NodeId) -> Result<(), RingRequestError> {
    // A drained node still serves its own clients, so nothing changes for one that is alone.
    if view.members().len() == 1 {
        return Ok(());
    }
    let own = own.tag();
    let need = usize::from(quorum.r().max(quorum.w()));
    let is_up = |tag: NodeTag| view.member(tag).is_some_and(|member| member.reachable);
    let is_short = |homes: &[NodeTag]| {
        let rest = homes.iter().filter(|home| **home != own && is_up(**home));
        homes.contains(&own) && rest.count() < need
    };
    let partitions = view.params().partitions;
    // During a change, requests need a quorum of the homes before it, and of those after it.
    let short: Vec<PartitionId> = partitions
        .all()
        .filter(|p| is_short(view.homes(*p)) || view.others(*p).is_some_and(is_short))
        .collect();
    if short.is_empty() {
        return Ok(());
    }
    let homes: BTreeSet<&NodeTag> = short.iter().flat_map(|p| view.writers(*p)).collect();
    let members = view.members().iter();
    let away = members.filter(|member| !member.reachable && homes.contains(&member.tag));
    Err(RingRequestError::DrainBreaksQuorum {
        short: short.len(),
        partitions: partitions.count(),
        need,
        away: away.map(|member| member.id.clone()).collect(),
    })
}

/// The members that decide the next epoch.
fn voters(view: &View) -> Vec<&Member> {
    let members = view.members().iter();
    let mut voters: Vec<_> = members
        .filter(|member| member.role == Role::Member && member.state != MemberState::Joining)
        .collect();
    voters.sort_unstable_by_key(|member| member.tag);
    voters.truncate(VOTERS_MAX);
    voters
}

/// Why no change can be decided now; `None`: it can. A request that waited for the other side of a split would be
/// carried out when it heals, perhaps on a node that is up again by then.
fn why_undecidable(view: &View) -> Option<RingRequestError> {
    let voters = voters(view);

    let reached = voters.iter().filter(|member| member.reachable).count();
    let need = majority(voters.len());
    (reached < need).then_some(RingRequestError::NoMajority {
        reached,
        voters: voters.len(),
        need,
    })
}

/// Why the partitions of a node, or of any, cannot get other homes now: most homes of one are down. If these are only cut
/// off, they still serve it.
fn why_immovable(view: &View, of: Option<&NodeId>) -> Option<RingRequestError> {
    let partitions = view.params().partitions.all();
    // A change that is switching cannot end without the former homes either.
    let former = |partition| {
        view.others(partition)
            .filter(|_| view.phase() == Phase::Switching)
    };
    let all = partitions
        .flat_map(|partition| [view.homes(partition)].into_iter().chain(former(partition)));
    let mut held = all.filter(|homes| of.is_none_or(|id| homes.contains(&id.tag())));
    let is_down = |home: &&NodeTag| view.member(**home).is_some_and(|member| !member.reachable);
    held.find(|homes| homes.iter().filter(is_down).count() > homes.len() / 2)?;
    let down = view.members().iter().filter(|member| !member.reachable);
    Some(RingRequestError::HomesDown(
        down.map(|member| member.id.clone()).collect(),
    ))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use tokio::sync::watch;

    use super::*;
    use crate::membership::{MemoryBoard, MemoryDirectory};
    use quorate_core::ring::{Member, Partitions, RingParams};

    fn view(phase: Phase, states: &[MemberState]) -> View {
        let member = |(number, state): (usize, &MemberState)| Member {
            state: *state,
            ..Member::new(format!("n{number}").parse().unwrap())
        };
        let members: Vec<_> = states.iter().enumerate().map(member).collect();
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(16).unwrap(),
            n: 3,
        };
        View::new(params, members.clone()).turn(3, phase, members)
    }

    #[test]
    fn a_stuck_change_says_what_it_waits_for() {
        use MemberState::{Joining, Up};
        let own: NodeId = "n0".parse().unwrap();
        let why = |down: &[&str], has_stalled| {
            let view = view(Phase::Copying, &[Up, Up, Up, Joining]);
            let view = view.with_reachability(|id| !down.contains(&id.as_str()));
            let sender = watch::Sender::new(Arc::new(view.clone()));
            let directory = MemoryDirectory::new(own.clone(), 1, sender, MemoryBoard::default());
            let desk = RingDesk {
                own: &own,
                quorum: Quorum::majority(3).unwrap(),
                view: &view,
                directory: &directory,
            };
            desk.why_stuck(has_stalled).map(|stuck| stuck.why)
        };
        assert_eq!(why(&[], false), None);
        assert_eq!(
            why(&[], true).unwrap(),
            "the join of n3 has made no progress for a minute"
        );
        assert_eq!(
            why(&["n1"], false).unwrap(),
            "the join of n3 may wait for n1, which cannot be reached"
        );
        let split = why(&["n1", "n2"], false).unwrap();
        assert!(
            split.starts_with("the join of n3 cannot go on: only 1 of the 3"),
            "{split}"
        );
    }

    #[test]
    fn a_node_outside_the_ring_names_the_members_to_start() {
        let own: NodeId = "n2".parse().unwrap();
        let stuck = |down: &[&str]| {
            let view = view(Phase::Stable, &[MemberState::Up; 2]);
            let view = view.with_reachability(|id| !down.contains(&id.as_str()));
            let sender = watch::Sender::new(Arc::new(view.clone()));
            let directory = MemoryDirectory::new(own.clone(), 1, sender, MemoryBoard::default());
            let desk = RingDesk {
                own: &own,
                quorum: Quorum::majority(3).unwrap(),
                view: &view,
                directory: &directory,
            };
            desk.why_stuck(false)
        };
        assert_eq!(stuck(&[]), None);
        let StuckRing { why, advice } = stuck(&["n0", "n1"]).unwrap();
        assert!(
            why.starts_with("no node can join or leave: 2 of the 2"),
            "{why}"
        );
        assert!(advice.starts_with("start n0, n1. "), "{advice}");
        assert!(advice.contains("--force n0 n1`"), "{advice}");
        assert!(stuck(&["n1"]).unwrap().advice.contains("--force n1`"));
    }

    #[test]
    fn a_loss_names_the_partitions_whose_writes_may_be_gone() {
        let loss = |nodes: usize, w, names: &[&str]| {
            let view = view(Phase::Stable, &vec![MemberState::Up; nodes]);
            let names: Vec<_> = names.iter().map(ToString::to_string).collect();
            let loss = RingLoss::of(&view, w, &names);
            (loss.without_quorum.len(), loss.without_copy)
        };
        assert_eq!(loss(3, 2, &["n1"]), (0, 0));
        assert_eq!(loss(3, 2, &["n1", "n2"]), (16, 0));
        assert_eq!(loss(3, 3, &["n1", "n2"]), (0, 0));
        let (without_quorum, without_copy) = loss(4, 2, &["n1", "n2", "n3"]);
        assert!(without_quorum == 16 && (1..16).contains(&without_copy));
        let up = MemberState::Up;
        let joining = MemberState::Joining;
        let joined = view(Phase::Switching, &[up, up, up, joining, joining]);
        let loss = RingLoss::of(&joined, 2, &["n1".to_owned(), "n2".to_owned()]);
        assert_eq!(loss.without_quorum.len(), 16, "the join is given up too");
    }

    #[test]
    fn a_drain_that_breaks_a_quorum_is_refused() {
        let drain = |nodes: usize, down: &[&str]| {
            let view = view(Phase::Stable, &vec![MemberState::Up; nodes]);
            let view = view.with_reachability(|id| !down.contains(&id.as_str()));
            check_drain(&view, Quorum::majority(3).unwrap(), &"n0".parse().unwrap())
                .map_err(|why| why.to_string())
        };
        assert_eq!(drain(3, &[]), Ok(()));
        assert_eq!(drain(1, &[]), Ok(()));
        let second = drain(3, &["n1"]).unwrap_err();
        assert!(second.contains("16 of 16 partitions"), "{second}");
        assert!(second.contains("drained already: n1."), "{second}");
        assert!(drain(2, &[]).unwrap_err().contains("none can be spared"));
    }

    #[test]
    fn the_last_nodes_stay() {
        use MemberState::{Leaving, Up};
        let id = |name: &str| name.parse::<NodeId>().unwrap();
        let own = id("n0");
        let remove = |view: &View, name: &str| {
            let sender = watch::Sender::new(Arc::new(view.clone()));
            let directory = MemoryDirectory::new(own.clone(), 1, sender, MemoryBoard::default());
            let desk = RingDesk {
                own: &own,
                quorum: Quorum::majority(3).unwrap(),
                view,
                directory: &directory,
            };
            let left = desk.submit(&RingRequest::Leave(Some(name.to_owned())));
            left.unwrap_err().to_string()
        };
        let three = view(Phase::Stable, &[Up, Up, Up]);
        // This directory knows no nodes.
        assert!(remove(&three, "n1").contains("is not known"));
        let two = view(Phase::Stable, &[Up, Up]);
        assert!(remove(&two, "n1").contains("need 2"));
        assert!(remove(&two, "n0").contains("need 2"));
        // A node's own leave waits for other leaves, unless these are of nodes that are down.
        let shrinking = view(Phase::Copying, &[Up, Up, Leaving]);
        assert!(remove(&shrinking, "n1").contains("need 2"));
        assert!(remove(&shrinking, "n0").contains("is not known"));
        let removing = shrinking.with_reachability(|node| *node != id("n2"));
        assert!(remove(&removing, "n0").contains("need 2"));
        let one_down = three.with_reachability(|node| *node != id("n2"));
        for name in ["n0", "n1"] {
            assert!(remove(&one_down, name).contains("Down or drained: n2."));
        }
        assert_eq!(why_undecidable(&three), None);
        let split = three.with_reachability(|node| *node == own);
        assert!(
            why_undecidable(&split)
                .unwrap()
                .to_string()
                .contains("only 1 of the 3")
        );
        assert!(remove(&split, "n1").contains("--force"));
    }
}
