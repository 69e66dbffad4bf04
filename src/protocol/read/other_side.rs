//! Reads while the homes of a key change: what they return must be known on both sides.

use super::replica::{Replica, State};
use super::{OtherHomes, ReadAction, ReadOp, StandIns};
use crate::quorum::{count, other_side_counts};
use quorate_core::model::Stamp;
use quorate_core::wire::Refusal;

impl ReadOp {
    /// While the homes change: whether enough of those on the other side hold the newest state. If not, asks further ones.
    pub(super) fn is_known_on_other_side(
        &mut self,
        newest: Option<Stamp>,
        is_over: bool,
        actions: &mut Vec<ReadAction>,
    ) -> bool {
        if self.plan.others == OtherHomes::NONE || self.outcome.is_some() {
            return true;
        }
        let agrees = |replica: &Replica| replica.agrees(newest, is_over);
        if self.on_other_side(agrees) >= self.plan.need {
            return true;
        }
        // With stand-ins, a reply is better than none. But if the homes have changed again, the read is repeated.
        let has_other_homes = self.refusal == Some(Refusal::OtherRing);
        let is_free = !self.plan.strict && self.plan.stand_ins != StandIns::Never;
        let may_reply = is_free && (self.is_late || !has_other_homes);
        let is_in_time = |r: &Replica| agrees(r) || r.is_waited_for() || r.is_being_repaired();
        while self.on_other_side(is_in_time) < self.plan.need
            && let Some(next) = self.next_idle_other()
        {
            self.contact(next, actions);
        }
        let is_patient = !may_reply && !self.is_contended;
        let may_agree =
            |r: &Replica| is_in_time(r) || r.repairing.is_some() || (is_patient && r.is_waiting());
        if self.on_other_side(may_agree) >= self.plan.need && !self.is_late {
            return false;
        }
        if !may_reply {
            self.fail(actions);
        }
        may_reply
    }

    /// Whether a home that is only on the other side of a change lacks the newest state.
    pub(super) fn differs_on_other_side(&self, newest: Option<Stamp>, is_over: bool) -> bool {
        let others = self.replicas[self.homes..]
            .iter()
            .take(self.plan.others.more);
        let mut replied = others.filter(|replica| replica.has_replied());
        replied.any(|replica| !replica.agrees(newest, is_over) && !replica.is_barred(newest))
    }

    /// The number of homes on the other side of a change for which this is true.
    pub(super) fn on_other_side(&self, of: impl Fn(&Replica) -> bool) -> u8 {
        let replicas = self.replicas.iter().enumerate();
        let OtherHomes { voters, more } = self.plan.others;
        let others = replicas
            .take(self.homes + more)
            .filter(|(number, _)| voters.contains(*number));
        self.counted_of_others(count(others, |(_, replica)| of(replica)))
    }

    /// See [`other_side_counts`].
    pub(super) fn counted_of_others(&self, got: u8) -> u8 {
        let size = count(0..self.homes(), |home| {
            self.plan.others.voters.contains(home)
        });
        other_side_counts(got, size.into(), self.homes)
    }

    pub(super) fn next_idle_other(&self) -> Option<usize> {
        let OtherHomes { voters, more } = self.plan.others;
        (0..self.homes + more).find(|&number| {
            voters.contains(number) && matches!(self.replicas[number].state, State::Idle)
        })
    }
}
