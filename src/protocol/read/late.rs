//! Homes that reply once, and then no more.
//!
//! A node that was killed is silent until its connection times out, which takes longer than a request may.

use super::replica::{Replica, State};
use super::{Answered, ReadOp};
use quorate_core::model::Record;
use quorate_core::wire::Refusal;

/// A shorter value takes less memory than the read itself.
pub(super) const RELEASED_BYTES_MIN: usize = 1024;

impl ReadOp {
    /// The caller has taken the outcome. From now on a long record is kept only while a repair needs it. If a late home
    /// turns out to be stale, it is fetched again.
    pub fn release_record(&mut self) {
        self.answered = Answered::Released;
        self.reports = None;
        self.drop_unneeded_record();
    }

    pub(super) fn drop_unneeded_record(&mut self) {
        if !matches!(self.answered, Answered::Released) {
            return;
        }
        let is_long =
            self.record.as_ref().map_or_default(Record::value_bytes) >= RELEASED_BYTES_MIN;
        if is_long && self.replicas.iter().all(|r| r.repairing.is_none()) {
            self.record = None;
        }
    }

    /// Whether a value of this length is not worth keeping, because the outcome is known and the replies have agreed.
    #[must_use]
    pub const fn is_unneeded(&self, value_bytes: usize) -> bool {
        value_bytes >= RELEASED_BYTES_MIN && self.outcome.is_some() && !self.has_disagreed
    }

    /// If only late homes hold the newest state, goes on as if they had not replied yet: any r complete homes are a
    /// quorum. Returns whether there were any.
    pub(super) fn set_late_homes_aside(&mut self) -> bool {
        let others = self.count(|r| r.is_complete() && !r.is_fetch_late);
        // The record of the reply must not be newer than what the others hold.
        let is_backed = self.record.as_ref().is_none_or(|record| {
            let holds = |r: &Replica| !r.is_fetch_late && r.holds(Some(record.stamp()));
            self.replicas.iter().any(holds)
        });
        if self.outcome.is_some()
            || !is_backed
            || self.replicas.iter().any(Replica::is_fetched_from)
            || others < self.plan.need
        {
            return false;
        }
        let mut is_any = false;
        for replica in &mut self.replicas {
            if replica.is_fetch_late && replica.has_replied() && replica.stand_in.is_none() {
                replica.state = State::Waiting;
                replica.is_late = true;
                replica.repairing = None;
                is_any = true;
            }
        }
        is_any
    }

    /// Whether an update, a pin or another ring has taken a home out, and only late homes could make up for that.
    pub(super) fn is_left_to_caller(&self) -> bool {
        let may_help =
            |r: &Replica| r.is_waited_for() || r.is_being_repaired() || r.is_fetched_from();
        let is_prevented = self.is_contended || self.refusal == Some(Refusal::OtherRing);
        is_prevented && self.outcome.is_none() && !self.replicas.iter().any(may_help)
    }
}
