//! Whether the next change of the ring could end, as far as one node can see. It explains and refuses requests; the node
//! that leads changes decides for itself.

use std::collections::BTreeSet;

use crate::membership::{Candidate, Directory};
use quorate_core::model::{NodeId, Quorum};
use quorate_core::ring::{Member, MemberState, Phase, Share, View};
use quorate_protocol::is_blocked;

/// The nodes that wait to join.
pub(crate) fn waiting_joins<'a>(
    view: &'a View,
    nodes: &'a [Candidate],
) -> impl Iterator<Item = &'a Candidate> {
    nodes.iter().filter(|node| {
        node.is_reachable
            && node.entry.state != MemberState::Left
            && view.member(node.entry.id.tag()).is_none()
    })
}

/// The members that act by another value of the present epoch than this node. Only a voter that has forgotten its votes can
/// cause that: one whose data directory was restored from a backup.
pub(super) fn forked_members(view: &View, directory: &dyn Directory) -> Vec<NodeId> {
    let keeper = directory.keeper();
    let Some(own) = keeper.and_then(|keeper| keeper.fingerprint(view.version())) else {
        return Vec::new();
    };
    let loads = directory.loads().into_iter();
    let forked = loads.filter(|(id, load)| {
        load.ring == view.version()
            && load.ring_hash.is_some_and(|theirs| theirs != own)
            && view.member(id.tag()).is_some_and(|member| member.reachable)
    });
    forked.map(|(id, _)| id).collect()
}

/// The members that are down and stay, if the next change cannot end without them; otherwise none. In that change these
/// members leave, the nodes that wait join, and all get the shares that they want.
pub(super) fn blocking_members(
    view: &View,
    nodes: &[Candidate],
    quorum: Quorum,
    leaving: &[&NodeId],
) -> Vec<NodeId> {
    let down = view.members().iter().filter(|member| !member.reachable);
    let staying = down.clone().filter(|member| !leaving.contains(&&member.id));
    let staying: Vec<NodeId> = staying.map(|member| member.id.clone()).collect();
    if staying.is_empty() {
        return staying;
    }
    let planned = |member: &Member| {
        let node = nodes.iter().find(|node| node.entry.id == member.id);
        let share = node.map(|node| Share::of(&node.entry.zone, node.entry.weight));
        Member {
            state: match (leaving.contains(&&member.id), member.state) {
                (true, MemberState::Joining) => MemberState::Left,
                (true, _) => MemberState::Leaving,
                (false, state) => state,
            },
            next: share.filter(|share| *share != Share::of(&member.zone, member.weight)),
            ..member.clone()
        }
    };
    let joining = waiting_joins(view, nodes).map(|node| Member {
        state: MemberState::Joining,
        ..node.entry.to_member(true)
    });
    let members = view.members().iter().map(planned).chain(joining);
    let next = view.turn(view.version() + 1, Phase::Copying, members.collect());
    let down: BTreeSet<_> = down.map(|member| member.tag).collect();
    match is_blocked(&next, quorum, &down) {
        true => staying,
        false => Vec::new(),
    }
}
