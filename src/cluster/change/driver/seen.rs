//! What the leading node has seen of the others, and the steps that follow from it. Pure: time is an argument.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tokio::time::Instant;

use crate::membership::Candidate;
use quorate_core::model::{NodeId, NodeTag, PartitionId, Quorum};
use quorate_core::ring::{
    Difference, LossState, Member, MemberEntry, MemberState, Phase, RingMember, RingRecord, Share,
    View,
};
use quorate_protocol::loan::ReturnPace;
use quorate_protocol::{RingProgresses, is_blocked, may_abort, may_advance, may_roll_back};

/// What the task remembers between two rounds.
#[derive(Debug, Default)]
pub(super) struct Seen {
    pub(super) progress: RingProgresses,
    /// Proposals in a row that were not decided.
    pub(super) failures: u32,
    /// In which epoch, and since when, the ring has been closed or has needed to be.
    pub(super) broken_since: Option<(u64, Instant)>,
    /// Since when the loans have been at their present stages, and in which epoch.
    pub(super) loan_since: Option<(u64, Instant)>,
    pub(super) return_pace: ReturnPace,
    /// The partitions that too few homes have had in each census since then, in a ring that waits for lost members.
    pub(super) lacking: BTreeSet<PartitionId>,
    /// The nodes that could be in the ring, and since when these are the ones.
    nodes: Vec<NodeId>,
    calm_since: Option<Instant>,
    /// The weight and zone that each of them wants.
    shares: Vec<Share>,
    /// How many nodes shall not be in the ring.
    left: usize,
    /// Since when members have been unreachable.
    unreachable_since: BTreeMap<NodeId, Instant>,
    /// The only member that cannot save, and since when that has been so.
    unsaved: Option<(NodeId, Instant)>,
    /// The nodes that have replied that they are complete, and in which epoch; and when the last one was added.
    complete: BTreeSet<(NodeTag, u64)>,
    complete_since: Option<Instant>,
    /// The nodes that are joining, and those that must wait because their join was aborted after many restarts.
    joiners: BTreeMap<NodeId, Joiner>,
    /// An epoch, a requested change of which nothing could begin in that epoch, and the members that were down. Remembered
    /// because finding that out takes several placements.
    blocked: Option<(u64, Difference, BTreeSet<NodeTag>)>,
}

#[derive(Debug)]
struct Joiner {
    incarnation: u64,
    /// How often the joining node has restarted since its join began.
    restarts: u32,
    /// When the node was last seen to be joining, or to have restarted.
    active_at: Instant,
}

/// Where a change goes with its next epoch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Advance,
    Abort,
    /// Like `Abort`, because it cannot end without members that are lost. What was requested waits.
    RollBack,
}

impl Seen {
    pub(super) fn note(&mut self, nodes: &[Candidate], record: Option<&RingRecord>, now: Instant) {
        let could_be = nodes.iter().filter(|node| node.is_reachable);
        let ids: Vec<NodeId> = could_be.map(|node| node.entry.id.clone()).collect();
        let has_left = |node: &&Candidate| node.entry.state == MemberState::Left;
        let left = nodes.iter().filter(has_left).count();
        let share = |node: &Candidate| Share::of(&node.entry.zone, node.entry.weight);
        let shares: Vec<Share> = nodes
            .iter()
            .filter(|node| node.is_reachable)
            .map(share)
            .collect();
        // Zones that nodes get together must take effect together: the first node with one would have to hold all data.
        if self.calm_since.is_none()
            || ids != self.nodes
            || shares != self.shares
            || left > self.left
        {
            self.nodes = ids;
            self.shares = shares;
            self.calm_since = Some(now);
        }
        self.left = left;
        // A member is no candidate if another node has taken over its address.
        let members = record.into_iter().flat_map(|record| &record.members);
        let all = nodes.iter().map(|node| &node.entry.id);
        let all = all.chain(members.map(|member| &member.id));
        let reachable: BTreeSet<&NodeId> = self.nodes.iter().collect();
        let since = |id: &NodeId| self.unreachable_since.get(id).copied().unwrap_or(now);
        let unreachable = all.filter(|id| !reachable.contains(id));
        self.unreachable_since = unreachable.map(|id| (id.clone(), since(id))).collect();
    }

    /// Notes which members cannot save. Several would have a common cause, which their removal does not mend.
    pub(super) fn note_unsaved(&mut self, members: &[NodeId], now: Instant) {
        let known = self.unsaved.take().filter(|(id, _)| members.contains(id));
        if let [only] = members {
            self.unsaved = known.or_else(|| Some((only.clone(), now)));
        }
    }

    /// The member that has been the only one that cannot save, for so long.
    pub(super) fn unsaved(&self, now: Instant, min: Duration) -> Option<&NodeId> {
        let (id, since) = self.unsaved.as_ref()?;
        (now >= *since + min).then_some(id)
    }

    /// Counts the restarts of nodes that join. Returns those that have just restarted once too often.
    pub(super) fn note_restarts(
        &mut self,
        nodes: &[Candidate],
        record: &RingRecord,
        now: Instant,
    ) -> Vec<NodeId> {
        let members = record.members.iter();
        let joining = members.filter(|member| member.state == MemberState::Joining);
        let joining: BTreeSet<&NodeId> = joining.map(|member| &member.id).collect();
        let mut crashing = Vec::new();
        for entry in nodes.iter().map(|node| &node.entry) {
            if joining.contains(&entry.id) {
                let first = Joiner {
                    incarnation: entry.incarnation,
                    restarts: 0,
                    active_at: now,
                };
                self.joiners
                    .entry(entry.id.clone())
                    .or_insert(first)
                    .active_at = now;
            }
            if let Some(joiner) = self.joiners.get_mut(&entry.id)
                && entry.incarnation > joiner.incarnation
            {
                if joiner.restarts == RESTARTS_MAX {
                    crashing.push(entry.id.clone());
                }
                *joiner = Joiner {
                    incarnation: entry.incarnation,
                    restarts: joiner.restarts.saturating_add(1),
                    active_at: now,
                };
            }
        }
        self.joiners.retain(|id, joiner| match record.member(id) {
            Some(member) => member.state == MemberState::Joining,
            None => joiner.restarts > RESTARTS_MAX && now < joiner.active_at + REJOIN_AFTER,
        });
        crashing
    }

    pub(super) fn note_complete(&mut self, now: Instant) {
        let complete = self
            .progress
            .iter()
            .filter(|(_, progress)| progress.missing == 0);
        let complete: BTreeSet<_> = complete
            .map(|(tag, progress)| (*tag, progress.epoch))
            .collect();
        if !complete.is_subset(&self.complete) {
            self.complete_since = Some(now);
        }
        self.complete = complete;
    }

    /// The next step of the change in progress, if it is time for it. `view` is the ring of `record`.
    pub(super) fn next_step(
        &self,
        record: &RingRecord,
        view: &View,
        nodes: &[Candidate],
        quorum: Quorum,
        now: Instant,
    ) -> Option<Step> {
        let entry = |id: &NodeId| nodes.iter().find(|node| node.entry.id == *id);
        let has_left =
            |id: &NodeId| entry(id).is_some_and(|node| node.entry.state == MemberState::Left);
        let is_over = |member: &RingMember| match member.state {
            MemberState::Joining => {
                has_left(&member.id)
                    || self.is_crashing(&member.id)
                    || self.is_unreachable(&member.id, now, ABANDON_AFTER)
            }
            MemberState::Leaving => !has_left(&member.id),
            // Its weight and zone were set back.
            MemberState::Up => {
                member.next.is_some()
                    && entry(&member.id).is_some_and(|node| {
                        member.has_share(&Share::of(&node.entry.zone, node.entry.weight))
                    })
            }
            MemberState::Left => false,
        };
        let is_lost = |tag| {
            view.member(tag)
                .is_some_and(|member| self.is_unreachable(&member.id, now, ABANDON_AFTER))
        };
        if record.members.iter().any(is_over) {
            return may_abort(view, &self.progress, quorum, is_lost).then_some(Step::Abort);
        }
        let lost = record.members.iter().map(|member| &member.id);
        // If only this node is cut off from them, another one leads too, and would begin the change again.
        let lost = lost.filter(|id| self.is_down(id, nodes, now, ABANDON_AFTER));
        let lost: BTreeSet<NodeTag> = lost.map(NodeId::tag).collect();
        if is_blocked(view, quorum, &lost) {
            let is_removed = |tag| {
                lost.contains(&tag) && view.member(tag).is_some_and(|member| has_left(&member.id))
            };
            let has_just_begun = record.has_just_begun();
            return may_roll_back(view, &self.progress, quorum, has_just_begun, is_removed)
                .then_some(Step::RollBack);
        }
        let complete_for = now - self.complete_since.unwrap_or(now);
        let may = may_advance(view, &self.progress, quorum, complete_for, is_lost);
        (may && !self.waits_for_hints(view, complete_for)).then_some(Step::Advance)
    }

    /// The one of two voters that decides alone, because the other is back with an empty data directory. Every decision has
    /// needed both, so it knows all that may have been decided.
    pub(super) fn sole_voter(&self, record: &RingRecord) -> Option<NodeTag> {
        let [one, other] = record.voters().try_into().ok()?;
        let has_disk = |(tag, disk): (NodeTag, u64)| {
            let progress = self.progress.get(&tag)?;
            (progress.epoch == record.epoch).then_some(progress.disk == disk)
        };
        match (has_disk(one)?, has_disk(other)?) {
            (true, false) => Some(one.0),
            (false, true) => Some(other.0),
            (true, true) | (false, false) => None,
        }
    }

    /// Whether the last phase waits for a node that leaves. It was a stand-in until this phase, and may be stopped after it.
    fn waits_for_hints(&self, view: &View, complete_for: Duration) -> bool {
        let may_hold_hints = |member: &Member| {
            let progress = self.progress.get(&member.tag);
            let has_replied = progress.is_some_and(|progress| progress.epoch == view.version());
            progress.is_some_and(|progress| progress.hints > 0)
                || (!has_replied && complete_for < LEAVER_LAG_MAX)
        };
        let is_leaving =
            |member: &&Member| member.state == MemberState::Leaving && member.reachable;
        view.phase() == Phase::Switching
            && view.members().iter().filter(is_leaving).any(may_hold_hints)
    }

    /// The epoch that begins one change for all nodes that wait, if it is time for it. `view` is the ring of `record`.
    /// If that change could not end because members are down, leaves and new shares go on waiting, and then joins too.
    pub(super) fn next_change(
        &mut self,
        record: &RingRecord,
        view: &View,
        nodes: &[Candidate],
        quorum: Quorum,
        now: Instant,
    ) -> Option<RingRecord> {
        // Former homes are sources only until their partitions move again.
        let is_mending = record.loss_state() == LossState::Reopened && !self.is_synced();
        if !self.is_calm(now, if is_mending { ABANDON_AFTER } else { CALM }) {
            return None;
        }
        let down = record.members.iter().map(|member| &member.id);
        let down = down.filter(|id| self.is_unreachable(id, now, Duration::ZERO));
        let down: BTreeSet<NodeTag> = down.map(NodeId::tag).collect();
        let least = view.members_min(quorum.r().max(quorum.w()));
        let begin = |difference| {
            let next = record.begin(record.keeping(least, difference))?;
            let can_end = down.is_empty() || !is_blocked(&view_of(view, &next), quorum, &down);
            can_end.then_some(next)
        };
        let all = self.difference(record, nodes);
        if down.is_empty() {
            return begin(all);
        }
        let question = Some((record.epoch, all.clone(), down.clone()));
        if self.blocked == question {
            return None;
        }
        let is_down = |member: &RingMember| down.contains(&member.id.tag());
        let fewer = leaving_only(record, all.clone(), is_down);
        let mut fewest = fewer.clone();
        fewest
            .joining
            .retain(|new| !new.holds_data() || new.place.is_some());
        let mut differences = vec![all, fewer, fewest];
        differences.dedup();
        let next = differences.into_iter().find_map(begin);
        self.blocked = question.filter(|_| next.is_none());
        next
    }

    /// Whether the ring is stable and as the nodes want it, and all that are reachable have confirmed its epoch.
    pub(super) fn is_carried_out(&self, record: &RingRecord, nodes: &[Candidate]) -> bool {
        let is_done = |node: &Candidate| {
            let entry = &node.entry;
            let member = record.member(&node.entry.id);
            let has_left = entry.state == MemberState::Left;
            let has_confirmed = self.progress.get(&entry.id.tag()).is_some_and(|progress| {
                progress.epoch == record.epoch
                    && member.is_none_or(|member| member.disk == progress.disk)
            });
            let is_as_wanted = match member {
                Some(member) => {
                    !has_left && member.has_share(&Share::of(&entry.zone, entry.weight))
                }
                None => has_left || !node.is_reachable,
            };
            is_as_wanted && (has_confirmed || !node.is_reachable)
        };
        let is_sound = self.broken_since.is_none() && (self.is_synced() || !record.continues());
        is_sound
            && record.phase == Phase::Stable
            && self.joiners.is_empty()
            && nodes.iter().all(is_done)
    }

    /// Whether no node has become reachable or unreachable, and no leave, weight or zone was requested, for so long.
    pub(super) fn is_calm(&self, now: Instant, min: Duration) -> bool {
        self.calm_since.is_some_and(|since| now >= since + min)
    }

    /// Whether all nodes that have replied are complete.
    pub(super) fn is_synced(&self) -> bool {
        self.progress.values().all(|progress| progress.missing == 0)
    }

    pub(super) fn is_unreachable(&self, id: &NodeId, now: Instant, min: Duration) -> bool {
        self.unreachable_since
            .get(id)
            .is_some_and(|since| now >= *since + min)
    }

    /// Whether a node has been unreachable for so long, and gossip from other nodes does not show that it runs.
    pub(super) fn is_down(
        &self,
        id: &NodeId,
        nodes: &[Candidate],
        now: Instant,
        min: Duration,
    ) -> bool {
        let is_alive = |node: &Candidate| node.entry.id == *id && node.is_alive;
        self.is_unreachable(id, now, min) && !nodes.iter().any(is_alive)
    }

    /// The members that have been unreachable for so long, and whose removal was not requested yet.
    pub(super) fn lost<'a>(
        &self,
        record: &'a RingRecord,
        nodes: &[Candidate],
        now: Instant,
        min: Duration,
    ) -> Vec<&'a NodeId> {
        let is_requested = |id: &NodeId| {
            let mut entries = nodes.iter().map(|node| &node.entry);
            entries.any(|entry| {
                entry.id == *id && entry.state == MemberState::Left && entry.replacement().is_none()
            })
        };
        // The join of a lost node is aborted anyway.
        let members = record.members.iter();
        let members = members.filter(|member| member.state != MemberState::Joining);
        members
            .map(|member| &member.id)
            .filter(|id| self.is_down(id, nodes, now, min) && !is_requested(id))
            .collect()
    }

    /// Whether a node has restarted too often while it joined. It copies everything again each time, so it may never finish.
    fn is_crashing(&self, id: &NodeId) -> bool {
        self.joiners
            .get(id)
            .is_some_and(|joiner| joiner.restarts > RESTARTS_MAX)
    }

    /// What the members should be, other than they are.
    fn difference(&self, record: &RingRecord, nodes: &[Candidate]) -> Difference {
        // Until it votes, updates would wait for it.
        let is_ready = |node: &&Candidate| {
            let progress = self.progress.get(&node.entry.id.tag());
            node.is_reachable
                && !self.is_crashing(&node.entry.id)
                && progress.is_some_and(|progress| progress.missing == 0)
        };
        let is_new = |node: &&Candidate| {
            record.member(&node.entry.id).is_none() && node.entry.state != MemberState::Left
        };
        let joining = nodes.iter().filter(is_ready).filter(is_new);
        let mut difference = Difference {
            joining: joining.map(|node| self.member(node)).collect(),
            ..Difference::default()
        };
        for MemberEntry {
            id,
            state,
            zone,
            weight,
            successor,
            ..
        } in nodes.iter().map(|node| &node.entry)
        {
            let Some(member) = record.member(id) else {
                continue;
            };
            if *state != MemberState::Left {
                difference
                    .shares
                    .insert(id.clone(), Share::of(zone, *weight));
                continue;
            }
            if let Some(successor) = successor
                && record.member(successor).is_none()
            {
                let mut joining = difference.joining.iter_mut();
                let Some(new) = joining.find(|new| new.id == *successor) else {
                    // It stays until the new node is up.
                    continue;
                };
                new.place = Some(member.place());
            }
            difference.leaving.push(id.clone());
        }
        difference
    }

    /// A node as a member. Its data directory is [`UNKNOWN`] if it has not replied.
    pub(super) fn member(&self, node: &Candidate) -> RingMember {
        let entry = &node.entry;
        let progress = self.progress.get(&entry.id.tag());
        RingMember {
            id: entry.id.clone(),
            disk: progress.map_or(UNKNOWN, |progress| progress.disk),
            role: entry.role,
            zone: entry.zone.clone(),
            weight: entry.weight,
            state: MemberState::Up,
            place: None,
            next: None,
        }
    }
}

/// Reduces `difference` to a change without new shares, in which members with data leave only if `may_leave`.
///
/// The successors of the members that must wait also wait, or they would not get their places.
fn leaving_only(
    record: &RingRecord,
    mut difference: Difference,
    may_leave: impl Fn(&RingMember) -> bool,
) -> Difference {
    let leaving = difference.leaving.iter().filter_map(|id| record.member(id));
    let waiting: Vec<_> = leaving
        .filter(|member| member.holds_data() && !may_leave(member))
        .collect();
    difference
        .leaving
        .retain(|id| waiting.iter().all(|member| member.id != *id));
    difference
        .joining
        .retain(|new| waiting.iter().all(|old| new.place != Some(old.place())));
    difference.shares.clear();
    difference
}

/// The homes in the epoch after that of `view`.
fn view_of(view: &View, next: &RingRecord) -> View {
    let members = next.members.iter().map(|member| Member {
        zone: member.zone.clone(),
        weight: member.weight,
        role: member.role,
        state: member.state,
        place: member.place,
        next: member.next.clone(),
        ..Member::new(member.id.clone())
    });
    view.turn(next.epoch, next.phase, members.collect())
}

/// The number of no data directory.
pub(super) const UNKNOWN: u64 = 0;
/// Nodes that come and go within this time do so in one change.
const CALM: Duration = Duration::from_secs(1);
/// A node that joins and is unreachable for so long may never come back.
pub(super) const ABANDON_AFTER: Duration = Duration::from_secs(30);
/// A node stores an epoch within this time. One that leaves because its disk has failed never does.
const LEAVER_LAG_MAX: Duration = Duration::from_secs(2);
/// How often a joining node may restart. One more restart aborts the change, because all other changes wait for it.
const RESTARTS_MAX: u32 = 3;
/// How long a node whose join was aborted for too many restarts must run before it may join again. Changes that have waited
/// begin meanwhile.
const REJOIN_AFTER: Duration = Duration::from_secs(30);
