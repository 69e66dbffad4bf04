//! What follows a write that has failed for lack of a quorum: later writes that were sent without its reply must not take effect.
//! Otherwise a job's ID could be queued without the job. Errors that Redis has too stop nothing, as in Redis.

use crate::coordinator::request::{Action, Barrier, Request, RequestError};
use crate::coordinator::slot::{Next, Slot};
use crate::coordinator::{Coordinator, error_text};
use quorate_core::model::Level;

/// Why the later writes of a connection are refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailedWrite {
    /// A write has got `NOQUORUM` or `UNCERTAIN`.
    NoQuorum,
    /// A write has got `BUSY`.
    Busy,
}

impl FailedWrite {
    /// `None`: a write with this error stops nothing.
    #[must_use]
    pub fn of(error: RequestError) -> Option<Self> {
        // This write has taken effect.
        (error != RequestError::DeletedUnknown).then_some(())?;
        match error_text(error).split_once(' ')?.0 {
            "NOQUORUM" | "UNCERTAIN" => Some(Self::NoQuorum),
            "BUSY" => Some(Self::Busy),
            _ => None,
        }
    }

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
