//! Reads of a key that is being written.
//!
//! If only some replicas hold the result of an update, its proposer is probably still sending it to the others. A read
//! that copied it there would not copy the [lineage](crate::protocol::Lineage). If the proposer was interrupted, it could
//! then not find out whether the update was applied. A plain write that is sent once must not be copied either: its
//! coordinator could see a majority refuse it, and write it again after the read has returned it.
//!
//! So the read writes nothing. It asks the homes again, a few times, and
//! returns any state that a majority has reported, in whichever rounds, even if a newer one was seen.
//!
//! Such a state is decided, because a majority has accepted it. Nothing newer was decided before the read began, because
//! one of these homes would have reported that. A read that had got only these replies would return the same.
//!
//! If there is no such state, the caller reads the key by an update, which decides what the state is.

use super::replica::{Replica, State, rank, rank_of};
use super::reports::{Reports, SHORT_BYTES_MAX};
use super::{Answered, OtherHomes, ReadAction, ReadOp};
use crate::model::{Stamp, Summary};
use crate::protocol::Voters;
use crate::protocol::quorum::count;

impl ReadOp {
    /// Whether an update has prevented the read. The caller can find out the state by an update of its own.
    #[must_use]
    pub const fn is_contended(&self) -> bool {
        self.is_contended
    }

    /// Whether the newest state must not be returned or copied yet.
    pub(super) fn is_in_progress(&self, newest: Option<Stamp>) -> bool {
        let Some(newest) = newest else { return false };
        let version = newest.value;
        if self.plan.strict
            && !version.is_plain()
            && version.may_be_in_progress(self.plan.now, UPDATE_MS_MAX)
        {
            return true;
        }
        let holds = |replica: &Replica| replica.holds(Some(newest));
        let is_decided = self.count(|home| home.is_synced && holds(home)) >= self.majority()
            && (version.is_plain()
                || self.plan.others == OtherHomes::NONE
                || self.on_other_side(holds) >= self.majority());
        !is_decided && self.needs_majority(newest)
    }

    /// Whether a state counts only if a majority holds it. Without a majority of synced homes, any reply is better than none.
    /// And stand-ins get only writes that are decided, or that no majority can decide.
    pub(super) fn needs_majority(&self, stamp: Stamp) -> bool {
        let is_hint = |of: &Replica| of.stand_in.is_some() && of.state.stamp() == Some(stamp);
        self.plan.is_ordered
            && stamp
                .newest()
                .may_be_in_progress(self.plan.now, WRITE_MS_MAX)
            && self.count(|home| home.is_synced) >= self.majority()
            && !self.replicas.iter().any(is_hint)
    }

    /// Whether the key changes faster than its value can be fetched.
    pub(super) fn is_outrun(&self) -> bool {
        self.plan.is_ordered
            && self.fetches_left == 0
            && !self.replicas.iter().any(Replica::is_fetched_from)
    }

    fn majority(&self) -> u8 {
        (self.count(|_| true) / 2 + 1).min(self.plan.need)
    }

    /// The replies differ because of a write in progress: from now on, all of them are counted.
    pub(super) fn start_counting(&mut self, actions: &mut Vec<ReadAction>) {
        if self.outcome.is_some() {
            return;
        }
        let mut reports = Reports::default();
        for (number, replica) in self.replicas.iter().enumerate() {
            if let Some(held) = replica.held() {
                reports.add(number, held, replica.is_synced);
                if !self.plan.strict && !self.needs_majority(held.stamp) {
                    reports.least = reports.least.max(held.stamp);
                }
            }
        }
        if let Some(record) = &self.record {
            reports.keep(record);
        }
        self.reports = Some(Box::new(reports));
        self.act_on_reports(actions);
    }

    pub(super) fn act_on_reports(&mut self, actions: &mut Vec<ReadAction>) {
        if self.outcome.is_some() {
            return;
        }
        if let Some((held, answered)) = self.decided() {
            self.answered = answered;
            self.outcome = Some(Ok(Some(held)));
            actions.push(ReadAction::Finished);
            if !self.plan.strict {
                // Stale homes can be repaired now.
                self.reports = None;
                self.act_on_replies(actions);
            }
            return;
        }
        if self.is_missing() {
            self.answered = Answered::Nothing;
            self.outcome = Some(Ok(None));
            return actions.push(ReadAction::Finished);
        }
        if !self.has_quorum(actions) || self.is_round_open() {
            return;
        }
        if self.reports.as_deref_mut().is_some_and(Reports::next_round) {
            self.read_again(actions);
        } else {
            self.is_contended = true;
            self.fail(actions);
        }
    }

    /// Whether a majority has reported that it holds nothing, and has evicted nothing either. The write in progress then
    /// follows this read.
    fn is_missing(&self) -> bool {
        self.plan.is_ordered
            && !self.has_floor()
            && self.plan.others == OtherHomes::NONE
            && self
                .reports
                .as_ref()
                .is_some_and(|reports| reports.least == Stamp::default())
            && self.count(|home| home.was_empty) >= self.majority()
    }

    /// The newest state that a majority has reported, on both sides while the homes change, and whose record is here.
    fn decided(&self) -> Option<(Summary, Answered)> {
        let among = |of: Voters, among: Voters, replicas: usize| {
            let counts = |number| of.contains(number) && among.contains(number);
            count(0..replicas, counts)
        };
        let others = self.plan.others;
        let reports = self.reports.as_ref()?;
        let states = reports.states().filter(|state| {
            state.held.stamp >= reports.least
                && among(state.complete, self.plan.voters, self.homes) >= self.majority()
                && (others == OtherHomes::NONE
                    || self.counted_of_others(among(state.holders, others.voters, self.homes()))
                        >= self.majority())
        });
        let answers = states.filter_map(|state| {
            let answered = if let Some(record) = &state.record {
                Answered::Earlier(Box::new(record.clone()))
            } else if self.record.as_ref().map(rank_of) == Some(rank(&state.held)) {
                Answered::Newest
            } else if self.wants_record() && state.held.is_live(self.plan.now) {
                return None;
            } else {
                Answered::Nothing
            };
            Some((state.held, answered))
        });
        answers.max_by_key(|(held, _)| rank(held))
    }

    /// Whether replies are still needed although a majority of the homes that are read has replied.
    fn is_round_open(&self) -> bool {
        let lacks_others = self.on_other_side(Replica::has_replied) < self.plan.need
            && self.on_other_side(Replica::is_waited_for) > 0;
        lacks_others || (self.is_long() && self.replicas.iter().any(Replica::is_fetched_from))
    }

    /// Asks all homes again. Each sends a short value along, because it may hold the next one when it is fetched. A long one
    /// is fetched from one home.
    fn read_again(&mut self, actions: &mut Vec<ReadAction>) {
        let is_short = !self.is_long();
        let newest = self.newest().as_ref().map(rank);
        let is_source = |of: &Replica| !of.fetching && of.held().as_ref().map(rank) == newest;
        let source = self.replicas.iter().position(is_source);
        let wants_record = self.wants_record();
        let source = source.filter(|_| wants_record && !is_short && !self.has_record(newest));
        for (number, replica) in self.replicas.iter_mut().enumerate() {
            if !matches!(replica.state, State::Idle | State::Holds { .. }) {
                continue;
            }
            // The reply of the source stays: it shows the driver how long the value is.
            if source != Some(number) {
                replica.ask_again();
            }
            if replica.fetching {
                continue;
            }
            replica.fetching = (wants_record && is_short) || source == Some(number);
            actions.push(match replica.fetching {
                true => ReadAction::Fetch { replica: number },
                false => ReadAction::Contact { replica: number },
            });
        }
    }

    fn is_long(&self) -> bool {
        self.newest().and_then(|held| held.value_bytes) > Some(SHORT_BYTES_MAX as u64)
    }
}

/// The timeout of most requests is shorter.
const UPDATE_MS_MAX: u64 = 2_000;
/// Also by a clock that is as far behind as is allowed by default.
const WRITE_MS_MAX: u64 = 15_000;

#[cfg(test)]
mod tests {
    use super::super::reports::ROUNDS_MAX;
    use super::super::tests::{plan, state_reply, summary};
    use super::super::{ReadPlan, ReadReply, Want};
    use super::*;
    use crate::model::Record;

    const FINISHED: [ReadAction; 1] = [ReadAction::Finished];

    /// A linearizable read that asks all three homes, and home 0 for the record.
    fn read(others: OtherHomes) -> ReadOp {
        let plan = ReadPlan {
            strict: true,
            others,
            ..plan(2, Want::Record)
        };
        ReadOp::new(3, plan)
    }

    /// The result of an update at this time.
    fn result(hlc: u64, bytes: usize) -> Record {
        let mut version = summary(hlc).unwrap().stamp.value;
        version.node = version.node.of_updates();
        Record::value(version, None, vec![0; bytes].into())
    }

    fn reply(op: &mut ReadOp, home: usize, record: Record, is_complete: bool) -> Vec<ReadAction> {
        let held = Some(record.summary());
        let reply = ReadReply {
            is_complete,
            ..state_reply(held, op.is_read_in_full(home).then_some(record))
        };
        let mut actions = Vec::new();
        op.on_reply(home, reply, &mut actions);
        actions
    }

    fn updated(op: &mut ReadOp, home: usize, hlc: u64) -> Vec<ReadAction> {
        reply(op, home, result(hlc, 1), true)
    }

    fn fetches<const N: usize>(homes: [usize; N]) -> [ReadAction; N] {
        homes.map(|replica| ReadAction::Fetch { replica })
    }

    #[test]
    fn a_home_that_was_late_is_waited_for_when_it_is_asked_again() {
        let mut op = read(OtherHomes::NONE);
        op.on_late(1, &mut Vec::new());
        updated(&mut op, 0, 5);
        assert_eq!(updated(&mut op, 1, 3), fetches([0, 1]));
        assert!(op.replicas[1].is_waited_for());
    }

    /// Regression test: the read waited until its deadline for a home that had stopped after its first reply.
    #[test]
    fn no_home_is_waited_for_if_a_majority_has_reported_the_result() {
        let mut op = read(OtherHomes::NONE);
        updated(&mut op, 0, 3);
        assert_eq!(updated(&mut op, 1, 5), fetches([0, 1]));
        assert_eq!(updated(&mut op, 2, 5), []);
        assert_eq!(updated(&mut op, 1, 5), FINISHED);
        assert_eq!(op.answered(), Some(&result(5, 1)));
    }

    #[test]
    fn a_result_that_only_one_home_holds_is_neither_returned_nor_waited_for() {
        let mut op = read(OtherHomes::NONE);
        updated(&mut op, 0, 3);
        updated(&mut op, 1, 5);
        assert_eq!(updated(&mut op, 1, 5), []);
        assert_eq!(updated(&mut op, 2, 3), FINISHED);
        assert_eq!(op.answered(), Some(&result(3, 1)));
    }

    #[test]
    fn a_home_that_is_always_ahead_counts_with_its_earlier_reply() {
        let mut op = read(OtherHomes::NONE);
        updated(&mut op, 0, 5);
        updated(&mut op, 1, 3);
        assert_eq!(updated(&mut op, 0, 7), []);
        assert_eq!(updated(&mut op, 1, 5), FINISHED);
        assert_eq!(op.answered(), Some(&result(5, 1)));
    }

    #[test]
    fn a_home_counts_once_and_only_if_it_is_complete() {
        let mut op = read(OtherHomes::NONE);
        updated(&mut op, 0, 5);
        updated(&mut op, 1, 3);
        assert_eq!(reply(&mut op, 2, result(3, 1), false), []);
        assert_eq!(updated(&mut op, 0, 5), []);
        assert_eq!(updated(&mut op, 1, 3), fetches([0, 1, 2]));
        assert_eq!(op.outcome(), None);
    }

    #[test]
    fn an_update_must_decide_if_the_homes_never_agree() {
        for (step, rounds) in [(0, 2), (10, u64::from(ROUNDS_MAX))] {
            let mut op = read(OtherHomes::NONE);
            for round in 0..=rounds {
                assert_eq!(updated(&mut op, 0, round * step + 5), []);
                let actions = updated(&mut op, 1, round * step + 3);
                assert_eq!(actions == FINISHED, round == rounds);
            }
            assert!(op.is_contended() && matches!(op.outcome(), Some(Err(_))));
        }
    }

    #[test]
    fn a_flushed_state_is_not_returned() {
        let mut op = read(OtherHomes::NONE);
        updated(&mut op, 0, 3);
        updated(&mut op, 1, 5);
        op.on_flush(result(4, 1).version);
        assert_eq!(updated(&mut op, 2, 3), []);
    }

    #[test]
    fn while_the_homes_change_both_sides_must_have_reported_it() {
        let voters = Voters::those(4, |home| home > 0);
        let mut op = read(OtherHomes { voters, more: 1 });
        updated(&mut op, 0, 5);
        updated(&mut op, 2, 3);
        assert_eq!(updated(&mut op, 1, 5), fetches([0, 1, 2, 3]));
        assert_eq!(updated(&mut op, 0, 5), []);
        assert_eq!(reply(&mut op, 3, result(5, 1), false), FINISHED);
    }

    #[test]
    fn a_long_value_is_fetched_from_one_home() {
        let long = |hlc| result(hlc, SHORT_BYTES_MAX + 1);
        let mut op = read(OtherHomes::NONE);
        reply(&mut op, 0, long(3), true);
        let asked = [
            ReadAction::Contact { replica: 0 },
            ReadAction::Fetch { replica: 1 },
        ];
        assert_eq!(reply(&mut op, 1, long(5), true), asked);
        assert_eq!(op.newest(), Some(long(5).summary()));
        assert_eq!(reply(&mut op, 0, long(5), true), []);
        assert_eq!(reply(&mut op, 2, long(5), true), []);
        assert_eq!(reply(&mut op, 1, long(5), true), FINISHED);
        assert_eq!(op.answered(), Some(&long(5)));
    }
}
