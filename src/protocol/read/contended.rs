//! Linearizable reads of a key that is being updated.
//!
//! If only some replicas hold the result of an update, its proposer is probably still sending it to the others. A read
//! that copied it there would not copy the [lineage](crate::protocol::Lineage). If the proposer was interrupted, it could
//! then not find out whether the update was applied. So the read asks the others once more. If they still lack the result,
//! the caller reads the key by an update, which decides what the state is.

use super::replica::{Replica, State};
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
                (replica.is_read_again, replica.state) = (true, State::Waiting);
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
