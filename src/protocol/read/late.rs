//! Homes that reply once, and then no more.
//!
//! A node that was killed is silent until its connection times out, which takes longer than a request may.

use super::replica::{Replica, State};
use super::{Answered, ReadOp};
use crate::model::Record;

/// A shorter value takes less memory than the read itself.
const RELEASED_BYTES_MIN: usize = 1024;

impl ReadOp {
    /// The caller has taken the outcome. From now on a long record is kept only while a repair needs it. If a late home
    /// turns out to be stale, it is fetched again.
    pub fn release_record(&mut self) {
        (self.answered, self.reports) = (Answered::Released, None);
        self.drop_unneeded_record();
    }

    pub(super) fn drop_unneeded_record(&mut self) {
        if !matches!(self.answered, Answered::Released) {
            return;
        }
        let is_long = self.record.as_ref().map_or(0, Record::value_bytes) >= RELEASED_BYTES_MIN;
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
    pub(super) fn set_late_holders_aside(&mut self) -> bool {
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
                (replica.state, replica.is_late) = (State::Waiting, true);
                replica.repairing = None;
                is_any = true;
            }
        }
        is_any
    }

    /// Whether an update has prevented a repair, and only late homes could make up for that.
    pub(super) fn is_left_to_update(&self) -> bool {
        let may_help =
            |r: &Replica| r.is_waited_for() || r.is_being_repaired() || r.is_fetched_from();
        self.is_contended && self.outcome.is_none() && !self.replicas.iter().any(may_help)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{plan, reply, state_reply, summary};
    use super::super::{OtherHomes, ReadAction, ReadOp, ReadPlan, Want};
    use super::RELEASED_BYTES_MIN;
    use crate::model::{Millis, Record};
    use crate::protocol::Voters;

    fn late(op: &mut ReadOp, home: usize) -> Vec<ReadAction> {
        let mut actions = Vec::new();
        op.on_late(home, &mut actions);
        actions
    }

    /// Home 0 replies with a long record.
    fn reply_long(op: &mut ReadOp) -> Vec<ReadAction> {
        let version = summary(5).unwrap().stamp.value;
        let record = Record::value(version, None, vec![0; RELEASED_BYTES_MIN].into());
        let mut actions = Vec::new();
        let state = state_reply(Some(record.summary()), Some(record));
        op.on_reply(0, state, &mut actions);
        actions
    }

    /// Regression test: if replies had differed, the record was kept until a silent home had timed out.
    #[test]
    fn after_the_reply_a_long_record_is_kept_only_for_repairs() {
        let mut op = ReadOp::new(4, plan(2, Want::Record));
        reply_long(&mut op);
        assert_eq!(reply(&mut op, 1, 3), [ReadAction::Repair { replica: 1 }]);
        op.on_repaired(1, &mut Vec::new());
        assert!(op.outcome().is_some() && op.answered().is_some());
        op.release_record();
        assert_eq!(op.record(), None);
        // Another home turns out to be stale; the last one stays silent.
        assert_eq!(reply(&mut op, 2, 3), [ReadAction::Fetch { replica: 0 }]);
        assert_eq!(reply_long(&mut op), [ReadAction::Repair { replica: 2 }]);
        assert!(op.record().is_some());
        op.on_repaired(2, &mut Vec::new());
        assert_eq!(op.record(), None);
    }

    /// Regression test: such a read failed at its deadline, although all three homes had replied.
    #[test]
    fn a_read_does_not_wait_for_the_only_holder_of_a_newer_state() {
        for strict in [true, false] {
            let mut op = ReadOp::new(
                3,
                ReadPlan {
                    strict,
                    // Long after these updates.
                    now: Millis(60_000),
                    ..plan(2, Want::Record)
                },
            );
            reply(&mut op, 0, 5);
            assert_eq!(reply(&mut op, 1, 7), [ReadAction::Fetch { replica: 1 }]);
            assert_eq!(reply(&mut op, 2, 5), []);
            assert_eq!(late(&mut op, 1), [ReadAction::Finished]);
            assert_eq!(op.outcome(), Some(&Ok(summary(5))));
        }
    }

    /// The newer state may have been acknowledged by the home that has not replied.
    #[test]
    fn it_does_wait_if_the_others_are_no_quorum() {
        let mut op = ReadOp::new(3, plan(2, Want::Record));
        reply(&mut op, 0, 5);
        assert_eq!(reply(&mut op, 1, 7), [ReadAction::Fetch { replica: 1 }]);
        assert_eq!(late(&mut op, 1), []);
        assert_eq!(op.outcome(), None);
    }

    #[test]
    fn a_late_repair_is_replaced_on_the_other_side() {
        let others = OtherHomes {
            voters: Voters::those(4, |home| home > 0),
            more: 1,
        };
        let mut op = ReadOp::new(
            3,
            ReadPlan {
                others,
                ..plan(2, Want::Record)
            },
        );
        reply(&mut op, 0, 5);
        assert_eq!(reply(&mut op, 1, 3), [ReadAction::Repair { replica: 1 }]);
        assert_eq!(reply(&mut op, 2, 5), []);
        assert_eq!(late(&mut op, 1), [ReadAction::Contact { replica: 3 }]);
        assert_eq!(reply(&mut op, 3, 5), [ReadAction::Finished]);
    }

    #[test]
    fn a_read_that_an_update_prevents_does_not_wait_for_a_late_repair() {
        let mut op = ReadOp::new(3, plan(2, Want::Record));
        for (home, hlc) in [(0, 5), (1, 3), (2, 3)] {
            reply(&mut op, home, hlc);
        }
        op.on_promised(2, &mut Vec::new());
        assert_eq!(late(&mut op, 1), [ReadAction::Finished]);
        assert!(op.is_contended() && matches!(op.outcome(), Some(Err(_))));
    }
}
