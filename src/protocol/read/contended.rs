//! Linearizable reads of a key that is being updated.
//!
//! If only some replicas hold the result of an update, its proposer is probably still sending it to the others. A read
//! that copied it there would not copy the [lineage](crate::protocol::Lineage). If the proposer was interrupted, it could
//! then not find out whether the update was applied. So the read asks the others once more. If they still lack the result,
//! the caller reads the key by an update, which decides what the state is.

use super::replica::Replica;
use super::{ReadAction, ReadOp};
use crate::model::Stamp;

impl ReadOp {
    /// Whether an update has prevented the read. The caller can find out the state by an update of its own.
    #[must_use]
    pub const fn is_contended(&self) -> bool {
        self.is_contended
    }

    /// Whether an update made this state so recently that it may be in progress.
    pub(super) fn is_recent_update(&self, newest: Option<Stamp>) -> bool {
        self.plan.strict
            && newest.is_some_and(|Stamp { value, .. }| {
                let age_ms = self.plan.now.0.saturating_sub(value.hlc.millis().0);
                !value.is_plain() && age_ms < IN_PROGRESS_MS_MAX
            })
    }

    /// Asks replicas again that lack the newest state. Returns `false` if all of them were asked twice.
    pub(super) fn reads_again(
        &mut self,
        newest: Option<Stamp>,
        is_over: bool,
        actions: &mut Vec<ReadAction>,
    ) -> bool {
        if self.outcome.is_some() {
            return true;
        }
        let before = actions.len();
        for (number, replica) in self.replicas.iter_mut().enumerate() {
            let lacks_it = replica.has_replied() && !replica.agrees(newest, is_over);
            if lacks_it && !replica.is_barred(newest) && !replica.is_read_again {
                replica.is_read_again = true;
                replica.ask_again();
                actions.push(ReadAction::Contact { replica: number });
            }
        }
        if actions.len() > before {
            return true;
        }
        self.is_contended = true;
        if self.count(|replica| replica.agrees(newest, is_over)) >= self.plan.need {
            // Only the other side of a change lacks it.
            return false;
        }
        if let Some(next) = self.next_idle() {
            self.contact(next, actions);
        } else if !self.replicas.iter().any(Replica::is_waited_for) {
            self.fail(actions);
        }
        false
    }
}

/// The timeout of most requests is shorter.
const IN_PROGRESS_MS_MAX: u64 = 2_000;

#[cfg(test)]
mod tests {
    use super::super::tests::{plan, state_reply, summary};
    use super::super::{ReadAction, ReadOp, ReadPlan, Want};
    use crate::model::Record;

    /// A linearizable read that asks all three homes, and home 0 for the record.
    fn read() -> ReadOp {
        let plan = ReadPlan {
            strict: true,
            ..plan(2, Want::Record)
        };
        ReadOp::new(3, plan)
    }

    /// A home replies with the result of an update at this time.
    fn updated(op: &mut ReadOp, home: usize, hlc: u64) -> Vec<ReadAction> {
        let mut version = summary(hlc).unwrap().stamp.value;
        version.node = version.node.of_updates();
        let record = Record::value(version, None, "value".into());
        let held = Some(record.summary());
        let record = op.is_read_in_full(home).then_some(record);
        let mut actions = Vec::new();
        op.on_reply(home, state_reply(held, record), &mut actions);
        actions
    }

    #[test]
    fn a_home_that_was_late_is_waited_for_when_it_is_asked_again() {
        let mut op = read();
        op.on_late(1, &mut Vec::new());
        updated(&mut op, 0, 5);
        assert_eq!(updated(&mut op, 1, 3), [ReadAction::Contact { replica: 1 }]);
        assert!(op.replicas[1].is_waited_for());
    }

    /// Regression test: the read waited until its deadline for a home that had stopped after its first reply.
    #[test]
    fn no_home_is_asked_again_if_a_majority_holds_the_result() {
        let mut op = read();
        updated(&mut op, 0, 3);
        assert_eq!(updated(&mut op, 1, 5), [ReadAction::Fetch { replica: 1 }]);
        assert_eq!(updated(&mut op, 2, 5), []);
        assert_eq!(updated(&mut op, 1, 5), [ReadAction::Finished]);
    }
}
