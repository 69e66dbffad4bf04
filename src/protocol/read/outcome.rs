//! How a read ends.

use super::{Basis, ReadAction, ReadOp, Replica};
use crate::model::Summary;
use crate::protocol::QuorumNotMet;

impl ReadOp {
    pub(super) fn finish(&mut self, answer: Option<Summary>, actions: &mut Vec<ReadAction>) {
        if self.outcome.is_some() {
            return;
        }
        self.basis = if self.count(Replica::has_replied) < self.plan.need {
            Basis::StandIns
        } else if self.count(Replica::is_complete) < self.plan.need {
            Basis::Incomplete
        } else {
            Basis::Complete
        };
        self.outcome = Some(Ok(answer));
        actions.push(ReadAction::Finished);
    }

    pub(super) fn fail(&mut self, actions: &mut Vec<ReadAction>) {
        let got = if self.plan.strict {
            self.count(Replica::is_complete)
        } else {
            self.replied_or_stood_in()
        };
        let error = QuorumNotMet {
            need: self.plan.need,
            // Enough may have replied, but then too few of them have confirmed the newest state.
            got: got.min(self.plan.need.saturating_sub(1)),
            refusal: self.refusal,
        };
        self.outcome = Some(Err(error));
        actions.push(ReadAction::Finished);
    }
}
