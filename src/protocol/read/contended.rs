//! Reads of a key that is being written.
//!
//! If only some replicas hold the result of an update, its proposer is probably still sending it to the others. A read
//! that wrote it back there would not include the [lineage](crate::Lineage). If the proposer was interrupted, it could
//! then not find out whether the update was applied. A plain write that is sent once must not be written back either: its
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
use crate::Voters;
use crate::quorum::count;
use quorate_core::model::{Stamp, Summary};

impl ReadOp {
    /// Whether an update has prevented the read. The caller can find out the state by an update of its own.
    #[must_use]
    pub const fn is_contended(&self) -> bool {
        self.is_contended
    }

    /// Whether the newest state must not be returned or written back yet.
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
        let is_hint =
            |replica: &Replica| replica.stand_in.is_some() && replica.state.stamp() == Some(stamp);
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
        let among = |group: Voters, among: Voters, replicas: usize| {
            let counts = |number| group.contains(number) && among.contains(number);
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
        let is_source =
            |replica: &Replica| !replica.fetching && replica.held().as_ref().map(rank) == newest;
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

/// How long an update may be in progress. The timeout of most requests is shorter.
const UPDATE_MS_MAX: u64 = 2_000;
/// How long a plain write may be in progress, even by a clock that is as far behind as is allowed by default.
const WRITE_MS_MAX: u64 = 15_000;
