//! Updates that a home decides in one round trip.
//!
//! Of three homes, the proposer and any other are a majority. So the proposer promises a ballot to itself, applies the updates
//! to its own state, and *offers* the result with a description of that state: an [`OwnPromise`]. A home whose promise would
//! have changed nothing completes the prepare and accepts in one step. This is ordinary `CASPaxos` if three rules are kept:
//!
//! - The proposer's promise stays for as long as a home may accept the offer. Otherwise two results build on one state.
//! - Its own replica, and homes that have declined, get the result only after a home has accepted it. Until then no majority
//!   has promised the ballot, and a result of an outdated state would outrank a decided one.
//! - After a failure the next round has a new ballot. Otherwise one version would have two values.
//!
//! Updates that change nothing go on as a prepare under the same ballot, because nothing was offered. So do those whose result
//! travels as a difference. A rival's promise can keep an accepted offer out of the proposer's own replica, and then it
//! would take a whole copy of the value to bring the homes together again.

use super::evaluation::are_reads;
use super::newest::lacks_lineage;
use super::votes::{Vote, none};
use super::{
    Basis, Evaluated, Phase, Promise, UpdateAction, UpdateOp, UpdatePlan, Updated, overwritten,
};
use crate::Voters;
use quorate_core::model::{Body, HlcTime, Kind, Millis, OwnPromise, Version};

/// How far the attempt has come.
#[derive(Debug, Default)]
pub(super) enum OneRound {
    /// No attempt is made to decide in one round.
    #[default]
    Off,
    /// The proposer, which is the home with this number, asks its own replica.
    Asking(usize),
    /// The updates are being applied to the state that the proposer's own replica has returned.
    Evaluating(usize, Box<Promise>, OwnPromise),
    /// The updates have changed nothing. If a majority holds the same state, a script need not run again.
    Unchanged(OwnPromise, Box<Evaluated>),
    /// The result is offered, and these homes will never accept the offer.
    Offered(OwnPromise, Voters),
}

impl UpdateOp {
    /// Tries to decide the round that has just begun without a prepare. The proposer is the home with this number.
    pub fn try_one_round(&mut self, own: usize) {
        let plan = &self.plan;
        let is_possible = plan.need == 2 && plan.voters.others.is_none();
        let is_first_try = self.rounds == 1
            && self
                .of
                .iter()
                .all(|updates| !updates.is_open && updates.proposed.is_empty());
        // The result of long changes is seldom short enough for an offer, and then they would be applied a second time.
        let is_short = || {
            self.of
                .iter()
                .flat_map(|updates| &updates.changes)
                .all(|change| change.bytes() <= VALUE_BYTES_MAX)
        };
        if is_possible && is_first_try && is_short() && !self.of.iter().all(are_reads) {
            self.one_round = OneRound::Asking(own);
        }
    }

    /// The homes that [`UpdateAction::Promise`] is for.
    #[must_use]
    pub fn to_ask(&self) -> Voters {
        if let OneRound::Asking(own) = self.one_round {
            Voters::NOBODY.with(own)
        } else {
            self.unreplied()
        }
    }

    /// What the result of this round builds on, if it is offered.
    #[must_use]
    pub const fn offered(&self) -> Option<OwnPromise> {
        if let OneRound::Offered(own, _) = self.one_round {
            Some(own)
        } else {
            None
        }
    }

    /// The proposer's own replica has promised.
    pub(super) fn on_own_promise(&mut self, home: usize, promise: Promise) -> UpdateAction {
        let mut on = promise.clone();
        let held = on.stamp();
        // Homes drop old lineages at different times, which must not make them decline.
        let old = Version {
            hlc: HlcTime(self.ballot.hlc.0.saturating_sub(CLAIMED_AGE_MAX.0)),
            ..Version::default()
        };
        let results = on
            .lineage
            .disclaim(held.map_or(old, |held| held.value.min(old)));
        let alone = UpdatePlan {
            homes: 1,
            need: 1,
            ..self.plan
        };
        let mut votes = [Some(Vote::Yes(on))];
        // The offer names one time of expiry, not those of fields.
        let is_unfit = promise.record.as_ref().is_some_and(|record| {
            record.kind == Kind::TimedHash || matches!(record.body, Body::Large(_))
        });
        if is_unfit || lacks_lineage(&votes, &alone, self.ballot) {
            return self.ask_others(home, promise);
        }
        let (Some(lineages), [Some(Vote::Yes(mut on))]) =
            (overwritten::take_lineages(&mut votes, &alone), votes)
        else {
            return self.ask_others(home, promise);
        };
        on.lineage = lineages.newest(held, &alone).0;
        let own = OwnPromise {
            held,
            expires_at: on.record.as_ref().and_then(|record| record.expiry.at),
            floor: on.floor.max(self.flushed),
            results,
            flushes: 0,
        };
        self.one_round = OneRound::Evaluating(home, promise.into(), own);
        self.evaluate(on, Basis::Own)
    }

    /// The updates were applied to the proposer's own state.
    pub(super) fn on_own_result(&mut self, evaluated: Evaluated) -> Option<UpdateAction> {
        let OneRound::Evaluating(home, promise, own) = std::mem::take(&mut self.one_round) else {
            return None;
        };
        let proposed = &evaluated.proposed;
        let is_short =
            proposed.change.is_none() && proposed.record.value_bytes() <= VALUE_BYTES_MAX;
        let is_applied = |outcome: &Updated| matches!(outcome, Updated::Applied(_));
        if !evaluated.uses_lineage && evaluated.outcomes.iter().all(is_applied) {
            if !evaluated.is_news {
                self.one_round = OneRound::Unchanged(own, Box::new(evaluated));
            } else if is_short {
                self.has_proposed = !evaluated.is_void;
                self.one_round = OneRound::Offered(own, Voters::NOBODY.with(home));
                return Some(self.propose(evaluated.proposed, evaluated.outcomes));
            }
        }
        Some(self.ask_others(home, *promise))
    }

    fn ask_others(&mut self, home: usize, promise: Promise) -> UpdateAction {
        let mut votes = none(self.plan.homes);
        votes[home] = Some(Vote::Yes(promise));
        self.phase = Phase::Preparing(votes);
        UpdateAction::Promise
    }
}

impl OneRound {
    /// The proposer's own replica has replied. Returns whether it was the only one that was asked.
    pub(super) fn on_own_reply(&mut self) -> bool {
        let was_asking = matches!(self, Self::Asking(_));
        if was_asking {
            *self = Self::Off;
        }
        was_asking
    }

    /// A state is about to be evaluated. Returns the result if it is known.
    pub(super) fn on_evaluation(
        &mut self,
        on: &Promise,
        basis: Basis,
        now: Millis,
        flushes: u64,
    ) -> Option<Box<Evaluated>> {
        if let Self::Evaluating(.., own) = self {
            own.expires_at.take_if(|at| *at <= now);
            own.flushes = flushes;
            return None;
        }
        let Self::Unchanged(own, evaluated) = std::mem::take(self) else {
            return None;
        };
        let is_decided = matches!(
            basis,
            Basis::Promised {
                is_decided: true,
                ..
            }
        );
        (is_decided
            && on.stamp() == own.held
            && on.floor <= own.floor
            && own.is_current(now, flushes))
        .then_some(evaluated)
    }

    /// A home has not accepted the offer, and never will.
    pub(super) fn on_declined(&mut self, home: usize) {
        if let Self::Offered(_, declined) = self {
            *declined = declined.with(home);
        }
    }

    /// Whether all of so many homes have declined.
    pub(super) fn is_declined(&self, homes: usize) -> bool {
        matches!(self, Self::Offered(_, declined) if (0..homes).all(|home| declined.contains(home)))
    }
}

/// A little less than the time for which homes keep lineages.
const CLAIMED_AGE_MAX: HlcTime = HlcTime::from_millis(Millis(4_000));
/// A longer value is not worth the risk of being sent twice.
const VALUE_BYTES_MAX: usize = 64 * 1024;
