//! What follows a write that has failed for lack of a quorum: later writes that were sent without its reply must not take effect.
//! Otherwise a job's ID could be queued without the job. Errors that Redis has too stop nothing, as in Redis.

use crate::coordinator::Coordinator;
use crate::coordinator::request::{Action, Barrier, FailedWrite, Request};
use crate::coordinator::slot::{Next, Slot};
use quorate_core::model::Level;

impl FailedWrite {
    /// The first failure among requests that have run.
    pub(in crate::coordinator) fn among(slots: &[&mut Slot]) -> Option<Self> {
        let writes = slots
            .iter()
            .filter(|slot| slot.is_ordered_write && slot.next == Next::Done);
        writes.filter_map(|slot| slot.error()).find_map(Self::of)
    }
}

impl Coordinator {
    /// Whether a request is a message, or a write whose client has not chosen to have it taken at any price.
    pub(in crate::coordinator) fn is_ordered_write(&self, request: &Request) -> bool {
        let is_ordered = match (&request.action, request.barrier()) {
            (_, Some(Barrier::Publish(_))) => return true,
            (_, Some(Barrier::Commands(commands))) => {
                return commands.iter().any(|(_, multi_key)| !multi_key.is_read());
            }
            (Action::Update(change), _) => !change.only_reads(),
            _ => {
                !request.is_read()
                    && !request.counts_stand_ins()
                    && request.level != Level::LocalQuorum
            }
        };
        is_ordered && !self.is_mergeable(&request.key)
    }
}
