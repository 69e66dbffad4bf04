//! Reads of mergeable values. They find their replicas as every read does, but need no agreement: the caller merges the
//! states of all that have replied.

use super::replica::Replica;
use super::{ReadAction, ReadOp};

impl ReadOp {
    /// Enough replicas have replied. Finishes, unless only a further reply can make the merged state right.
    pub(super) fn finish_with_states(&mut self, needs_home: bool, actions: &mut Vec<ReadAction>) {
        if self.outcome.is_some() {
            return;
        }
        // Stand-ins know only of recent writes. At level `one` that will do.
        if needs_home && !self.plan.frugal && self.count(Replica::has_replied) == 0 {
            if self.count(Replica::is_waiting) == 0 {
                self.fail(actions);
            }
            return;
        }
        // A home that has evicted the key may have known of a removal that the holders lack.
        let holders = self.count(|home| home.is_complete() && home.held().is_some());
        let newest = self.newest();
        if holders < self.plan.need && newest.is_some() && self.has_floor() && !self.is_late {
            while let Some(next) = self.next_idle() {
                self.contact(next, actions);
            }
            if self.seek_all(actions) || self.replicas.iter().any(Replica::is_waited_for) {
                return;
            }
        }
        self.finish(newest, actions);
    }
}
