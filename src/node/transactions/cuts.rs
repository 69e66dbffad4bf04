//! What a node without data does when all members may have crashed.
//!
//! The cut of their logs can bring back a decision whose keys this node has seen unlocked, and take away locks that it holds.
//! So it commits nothing that it has begun before, unlocks only by what a decision record says now, and writes to none of
//! its decision records before that was cleared. Steps that are on their way time out before a restarted home votes.

use quorate_core::model::{NodeTag, lock};
use quorate_core::ring::{Member, Role, View};

use super::Transactions;
use super::slots::DecisionSlot;

/// Members, each with its incarnation. No log is cut while one of them runs on.
#[derive(Debug, Default)]
pub(super) struct Witnesses(Vec<(NodeTag, u64)>);

impl Witnesses {
    /// Whether none is left. Those that are up then take their place.
    fn are_gone(&mut self, view: &View) -> bool {
        let is_up = |member: &&Member| member.reachable && member.role == Role::Member;
        let runs_on = |&(tag, incarnation): &(NodeTag, u64)| {
            view.member(tag)
                .filter(is_up)
                .is_some_and(|member| member.incarnation == incarnation)
        };
        let are_gone = !self.0.iter().any(runs_on);
        if are_gone {
            let up = view.members().iter().filter(is_up);
            self.0 = up.map(|member| (member.tag, member.incarnation)).collect();
        }
        are_gone
    }
}

impl Transactions {
    /// Abandons all decision records that were used, if there may have been a cut since the last call.
    pub(super) fn follow_cuts(&self) {
        let node = &self.0.node;
        let view = node.view.borrow();
        let is_member = view
            .member(node.self_tag)
            .is_some_and(|own| own.role == Role::Member);
        if !is_member && lock(&self.0.witnesses).are_gone(&view) {
            self.0.slots.abandon_used(self.coordinator_tag(false));
            self.0.term_slots.abandon_used(self.coordinator_tag(true));
        }
    }

    /// Whether the locks of the attempt that has this slot may be gone. Keepers know nothing of those from before their loan.
    pub(super) fn may_have_lost_locks(&self, slot: &DecisionSlot) -> bool {
        self.may_be_cut(slot) || self.0.node.view.borrow().last_loan() != slot.last_loan
    }

    /// Whether there may have been a cut since a slot was taken.
    pub(super) fn may_be_cut(&self, slot: &DecisionSlot) -> bool {
        self.follow_cuts();
        slot.is_outdated()
    }
}
