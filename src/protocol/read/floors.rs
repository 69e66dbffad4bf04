//! What evictions mean for a read.
//!
//! A replica that holds nothing, and has evicted versions up to its *floor*, does not take older records any more. So
//! it cannot be repaired, and only complete replicas that hold the record are counted. If r of them cannot be found,
//! something newer may have been acknowledged and evicted, and the reply is that there is nothing. `store::evict` has
//! the argument.
//!
//! A linearizable read must not reply that there is nothing while some replica may hold a value that a later read could
//! return. Unless all homes reply that they hold nothing, the eviction must be decided first: the read is repeated as
//! an update.

use super::{ReadAction, ReadOp, Replica, State};
use crate::QuorumNotMet;
use quorate_core::model::{Stamp, Version};

/// What evictions mean for the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FloorVerdict {
    /// Nothing: the read goes on as usual.
    Met,
    /// The verdict depends on replicas that have not replied yet.
    Open,
    /// The record is not held by enough replicas: it counts as evicted.
    Missing,
    /// The record is not held by enough replicas, but the read is linearizable, so an update must decide whether it was
    /// evicted.
    Ambiguous,
}

impl ReadOp {
    /// Whether the reply is that there is nothing, although a replica holds a record.
    #[must_use]
    pub fn is_evicted(&self) -> bool {
        self.verdict == FloorVerdict::Missing
    }

    /// Whether only an update can decide if the record was evicted.
    #[must_use]
    pub fn is_ambiguous(&self) -> bool {
        self.verdict == FloorVerdict::Ambiguous
    }

    /// Whether a replica that holds nothing has evicted something.
    pub(super) fn has_floor(&self) -> bool {
        let mut replicas = self.replicas.iter();
        replicas.any(|replica| replica.floor > Version::default())
    }

    /// Judges the replies, if too few replicas hold the newest state and some have evicted something. Asks further
    /// replicas if that may help.
    pub(super) fn judge(
        &mut self,
        newest: Option<Stamp>,
        is_over: bool,
        actions: &mut Vec<ReadAction>,
    ) -> FloorVerdict {
        let is_held = |replica: &Replica| {
            replica.is_complete() && replica.held().is_some() && replica.holds(newest)
        };
        if newest.is_some() && self.count(is_held) >= self.plan.need {
            return FloorVerdict::Met;
        }
        let newest = newest.filter(|_| !is_over);
        if newest.is_none() && !self.plan.strict {
            return FloorVerdict::Met;
        }
        let is_late = self.is_late;
        let is_awaited = |replica: &Replica| replica.is_waited_for() && !is_late;
        let may_help = |replica: &Replica| match replica.state {
            State::Holds { is_complete, .. } => {
                newest.is_none() || (is_complete && !replica.is_barred(newest))
            }
            State::Waiting => is_awaited(replica),
            State::Idle => true,
            State::Out | State::Failed => false,
        };
        let possible = self.count(may_help);
        let replied = self.count(Replica::has_replied);
        let stand_ins = self.stood_in(replied, |replica| {
            replica.agrees(newest, is_over) || is_awaited(replica)
        });
        let needed = match newest {
            Some(_) => self.plan.need,
            // All homes.
            None => self.count(|replica| !matches!(replica.state, State::Out)),
        };
        if possible + stand_ins < needed {
            if newest.is_some() && !self.is_late && self.seek_all(actions) {
                return FloorVerdict::Open;
            }
            return match self.plan.strict {
                true => FloorVerdict::Ambiguous,
                false => FloorVerdict::Missing,
            };
        }
        let is_contacted =
            |replica: &Replica| may_help(replica) && !matches!(replica.state, State::Idle);
        if self.count(is_contacted) + stand_ins < needed
            && let Some(next) = self.next_idle()
        {
            self.contact(next, actions);
        }
        match newest {
            Some(_) => FloorVerdict::Met,
            None if replied == needed => FloorVerdict::Met,
            None => FloorVerdict::Open,
        }
    }

    pub(super) fn finish_without(&mut self, verdict: FloorVerdict, actions: &mut Vec<ReadAction>) {
        self.verdict = verdict;
        self.outcome = Some(match verdict {
            FloorVerdict::Ambiguous => Err(QuorumNotMet {
                need: self.plan.need,
                got: self.count(Replica::has_replied),
                refusal: None,
            }),
            FloorVerdict::Met | FloorVerdict::Open | FloorVerdict::Missing => Ok(None),
        });
        actions.push(ReadAction::Finished);
    }
}

impl Replica {
    /// Whether the replica holds nothing and would not take this state, because it has evicted something as new.
    pub(super) fn is_barred(&self, newest: Option<Stamp>) -> bool {
        let is_below = |stamp: Stamp| stamp.value <= self.floor;
        // Most replicas have evicted nothing, which is checked first.
        self.floor > Version::default()
            && self.has_replied()
            && self.held().is_none()
            && newest.is_some_and(is_below)
    }
}
