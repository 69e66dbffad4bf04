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
use crate::model::{Stamp, Version};
use crate::protocol::QuorumNotMet;

/// What evictions mean for the reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FloorVerdict {
    /// Nothing: the read goes on as usual.
    Met,
    /// It depends on replicas that have not replied yet.
    Open,
    /// The record is not held by enough replicas: it counts as evicted.
    Missing,
    /// The same, but for a linearizable read an update must decide it.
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
    /// Whether it holds nothing and would not take this state, because it has evicted something as new.
    pub(super) fn is_barred(&self, newest: Option<Stamp>) -> bool {
        let is_below = |stamp: Stamp| stamp.value <= self.floor;
        // Most replicas have evicted nothing, which is checked first.
        self.floor > Version::default()
            && self.has_replied()
            && self.held().is_none()
            && newest.is_some_and(is_below)
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::{ReadPlan, ReadReply, StandIns, Want};
    use super::*;
    use crate::model::{HlcTime, Millis, NodeTag, Record, Summary};
    use crate::protocol::{OtherHomes, Voters};

    fn version(hlc: u64) -> Version {
        Version {
            hlc: HlcTime(hlc),
            node: NodeTag(2),
        }
    }

    fn plan(need: u8, strict: bool) -> ReadPlan {
        ReadPlan {
            need,
            voters: Voters::EVERYONE,
            strict,
            is_ordered: false,
            frugal: false,
            want: Want::Summary,
            first: 0,
            stand_ins: StandIns::Never,
            owed: Voters::NOBODY,
            now: Millis(0),
            others: OtherHomes::NONE,
        }
    }

    fn held(hlc: u64) -> Option<Summary> {
        let record = Record::value(version(hlc), None, bytes::Bytes::from_static(b"v"));
        Some(Summary::of((&record).into()))
    }

    /// A replica replies that it holds this version, or (0) nothing, and has evicted versions up to `floor`.
    fn reply(op: &mut ReadOp, replica: usize, hlc: u64, floor: u64) -> Vec<ReadAction> {
        let mut actions = Vec::new();
        let reply = ReadReply {
            held: if hlc > 0 { held(hlc) } else { None },
            record: None,
            is_complete: true,
            floor: if floor > 0 {
                version(floor)
            } else {
                Version::default()
            },
        };
        op.on_reply(replica, reply, &mut actions);
        actions
    }

    #[test]
    fn a_record_below_a_floor_needs_r_holders() {
        // The first home has evicted something newer; both others hold the record.
        let mut op = ReadOp::new(3, plan(2, false));
        assert_eq!(reply(&mut op, 0, 0, 9), []);
        assert_eq!(reply(&mut op, 1, 5, 0), []);
        assert_eq!(reply(&mut op, 2, 5, 0), [ReadAction::Finished]);
        assert_eq!(op.outcome(), Some(&Ok(held(5))));
        // Only one of them does.
        let mut op = ReadOp::new(3, plan(2, false));
        reply(&mut op, 0, 0, 9);
        reply(&mut op, 1, 5, 0);
        assert_eq!(reply(&mut op, 2, 0, 9), [ReadAction::Finished]);
        assert_eq!(op.outcome(), Some(&Ok(None)));
        assert!(op.is_evicted());
    }

    /// A stale home of five, after three homes have evicted the newer version.
    #[test]
    fn one_voucher_is_not_enough_with_five_homes() {
        let mut op = ReadOp::new(5, plan(3, false));
        for (home, hlc, floor) in [(0, 0, 9), (3, 5, 0), (4, 5, 0), (1, 0, 9)] {
            assert_eq!(reply(&mut op, home, hlc, floor), [], "{home}");
        }
        assert_eq!(reply(&mut op, 2, 0, 9), [ReadAction::Finished]);
        assert_eq!(op.outcome(), Some(&Ok(None)));
    }

    #[test]
    fn a_home_that_only_missed_the_record_is_repaired() {
        let plan = ReadPlan {
            want: Want::Record,
            ..plan(2, false)
        };
        let mut op = ReadOp::new(3, plan);
        let record = Record::value(version(5), None, bytes::Bytes::from_static(b"v"));
        let whole = ReadReply {
            held: held(5),
            record: Some(record),
            is_complete: true,
            floor: Version::default(),
        };
        op.on_reply(0, whole, &mut Vec::new());
        // It has evicted nothing that is as new.
        assert_eq!(reply(&mut op, 1, 0, 4), [ReadAction::Repair { replica: 1 }]);
        let mut actions = Vec::new();
        op.on_repaired(1, &mut actions);
        assert_eq!(actions, [ReadAction::Finished]);
        assert_eq!(op.outcome(), Some(&Ok(held(5))));
    }

    #[test]
    fn a_home_that_is_down_does_not_delay_a_miss() {
        let mut op = ReadOp::new(3, plan(2, false));
        reply(&mut op, 0, 0, 9);
        reply(&mut op, 1, 5, 0);
        let mut actions = Vec::new();
        op.on_failed(2, None, &mut actions);
        assert_eq!(actions, [ReadAction::Finished]);
        assert_eq!(op.outcome(), Some(&Ok(None)));
    }

    #[test]
    fn a_linearizable_read_returns_nothing_only_if_all_homes_hold_nothing() {
        let mut op = ReadOp::new(3, plan(2, true));
        assert_eq!(reply(&mut op, 0, 0, 9), []);
        assert_eq!(reply(&mut op, 1, 0, 9), []);
        assert_eq!(reply(&mut op, 2, 0, 0), [ReadAction::Finished]);
        assert_eq!(op.outcome(), Some(&Ok(None)));
        assert!(!op.is_ambiguous());
        for third in [Some(5), None] {
            let mut op = ReadOp::new(3, plan(2, true));
            reply(&mut op, 0, 0, 9);
            reply(&mut op, 1, 0, 9);
            match third {
                Some(hlc) => assert_eq!(reply(&mut op, 2, hlc, 0), [ReadAction::Finished]),
                None => op.on_failed(2, None, &mut Vec::new()),
            }
            assert!(op.is_ambiguous(), "{third:?}");
            assert!(matches!(op.outcome(), Some(Err(_))));
        }
    }

    #[test]
    fn a_record_that_is_evicted_between_two_replies_is_not_waited_for() {
        let mut op = ReadOp::new(
            1,
            ReadPlan {
                want: Want::Record,
                ..plan(1, false)
            },
        );
        let mut actions = reply(&mut op, 0, 5, 0);
        assert_eq!(actions, [ReadAction::Fetch { replica: 0 }]);
        actions = reply(&mut op, 0, 0, 5);
        assert_eq!(actions, [ReadAction::Finished]);
        assert_eq!(op.outcome(), Some(&Ok(None)));
    }
}
