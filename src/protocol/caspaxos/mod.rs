//! Atomic updates of one key: a read-modify-write by consensus of the key's home nodes.
//!
//! `CASPaxos` (Rystsov, *`CASPaxos`: Replicated State Machines without logs*, 2018): a majority promises to accept
//! nothing older than a ballot, and replies with what it holds. The newest of these states is the current one. The
//! updates are applied to it, and a majority accepts the result under the ballot. A result that a majority has
//! accepted is decided: every later majority has a home that holds it. The ballot is the version of the record, so
//! that plain writes and updates of a key are in one order.
//!
//! A plain write replaces the record, but not the lineage. So the proposer takes the newest record and, separately, the
//! newest lineage: see `overwritten.rs`.
//!
//! If some homes accepted a result and the others did not reply, the proposer does not know whether the result is
//! decided. It then asks the homes to promise a newer ballot. If the state that they return contains the updates
//! (its [`Lineage`] lists them), that state is accepted once more and so decided. If not, the earlier result can
//! never be decided, and the updates are applied to the returned state. So no update is applied twice.
//!
//! Updates that were proposed before, or sent to another home before, may still be applied by a node that has
//! them. So their replies are recorded in the lineage even if they change nothing. Otherwise they could take
//! effect later, on another state, after the client got the reply that they had no effect.
//!
//! A proposer that is a home usually saves the round of promises: see `one_round.rs`.
//!
//! If the homes of a majority return different states, the newest one is not decided, even if it has expired.
//! Before a reply that depends on it is sent, a majority must accept it, as a tombstone if it has expired.
//! Otherwise an older state could become visible later.
//!
//! While the homes change, a majority on each side promises and accepts. The homes that reads do not ask yet may lack
//! records, so what they lack says nothing. But if one of them holds a newer state, the updates are applied to that. A
//! majority there may have accepted it. When the change is complete, that majority alone decides, and a result that did
//! not build on this state would replace it.

pub(crate) mod differences;
mod evaluation;
mod lineage;
mod newest;
mod one_round;
mod overwritten;
mod plan;
mod promise;
mod updates;
mod votes;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use smallvec::SmallVec;

pub use evaluation::{Evaluated, Evaluation, LongReplies};
pub use lineage::{Lineage, UnrecordedReplies, UpdateId};
pub use plan::UpdatePlan;
pub use promise::Promise;
pub use updates::{Updated, Updates};

use self::newest::{is_doubtful, lacks_lineage, newest};
use self::one_round::OneRound;
use self::votes::{Vote, awaited, is_refused, none};
use quorate_command::{Bounds, Change};

use super::quorum::{QuorumNotMet, Replicas, Voters, replica_bit};
use quorate_core::model::{Backoff, Flushes, HlcTime, Millis, Record, Stamp, Version};
use quorate_core::wire::Refusal;

/// What the driver has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum UpdateAction {
    /// Ask the homes of [`UpdateOp::to_ask`] to promise [`UpdateOp::ballot`].
    Promise,
    /// Apply the updates to the state that is known now: [`UpdateOp::evaluation`], and then
    /// [`UpdateOp::on_evaluated`].
    Evaluate,
    /// Give all homes [`UpdateOp::proposal`]; at first only the others, if it is [`UpdateOp::offered`].
    Accept,
    /// Other proposers are active, or homes did not reply. Wait a little, and start again with a ballot newer than
    /// this one: [`UpdateOp::begin`].
    Retry {
        /// What the ballot must exceed.
        past: Version,
        /// About how long to wait.
        pause: Duration,
    },
    /// All outcomes are known: [`UpdateOp::outcomes`].
    Finished,
}

/// A result for a majority to accept.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Proposed {
    /// The state; its version is the ballot.
    pub record: Record,
    /// The updates that the state contains.
    pub lineage: Lineage,
    /// How its value differs from that of another state, if it is long and the difference is short. See
    /// [`difference`](quorate_core::model::difference).
    pub change: Option<(Stamp, Bytes)>,
}

/// Updates of one key in progress.
#[derive(Debug)]
#[expect(
    clippy::struct_excessive_bools,
    reason = "independent facts about past rounds"
)]
pub struct UpdateOp {
    plan: UpdatePlan,
    of: Arc<Vec<Updates>>,
    ballot: Version,
    now: Millis,
    phase: Phase,
    /// A new ballot must exceed this, as far as is known.
    past: Version,
    flushed: Version,
    refusal: Option<Refusal>,
    /// A bit for each home: one that refuses a promise refuses the result too.
    refused_for_good: u32,
    rounds: u32,
    /// A home has refused this round because it knows another epoch of the ring.
    is_between_rings: bool,
    /// A home has asked for a newer ballot.
    was_outbid: bool,
    /// How many rounds have failed for that reason alone.
    ring_waits: u32,
    /// A result that contains some of the updates was sent to homes, and may be decided later.
    has_proposed: bool,
    most: u8,
    outcomes: Vec<Updated>,
    one_round: OneRound,
    /// Homes were asked to promise these ballots, but nothing was or will be proposed under them. One for each round.
    unused: SmallVec<Version, 1>,
    /// A home has reported the promise of another proposer.
    has_overtaken: bool,
    /// A home has declined the offer because of another proposer.
    has_given_way: bool,
    /// The homes that have failed in this round, and whether one of them does not vote yet.
    abstaining: (Voters, bool),
}

#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "nearly every update passes through the largest one"
)]
enum Phase {
    Idle,
    Preparing(Replicas<Option<Vote<Promise>>>),
    /// The state is known, and the updates are being applied to it.
    Evaluating {
        /// The state, until [`UpdateOp::evaluation`] takes it.
        on: Option<Promise>,
        basis: Basis,
    },
    Accepting {
        proposed: Proposed,
        outcomes: Vec<Updated>,
        taken: Replicas<Option<Vote<()>>>,
    },
    Done,
}

/// Where the state that updates are applied to comes from.
#[derive(Debug, Clone, Copy)]
enum Basis {
    /// Homes returned the state with their promise of this ballot; whether a majority holds it, and its lineage.
    Promised {
        is_decided: bool,
        is_lineage_decided: bool,
    },
    /// Only the proposer's own replica has returned the state.
    Own,
}

impl UpdateOp {
    /// Updates of a key, in the order of their arrival.
    #[must_use]
    pub fn new(plan: UpdatePlan, of: Vec<Updates>) -> Self {
        let none = Version {
            hlc: HlcTime(0),
            node: quorate_core::model::NodeTag(0),
        };
        Self {
            plan,
            of: Arc::new(of),
            ballot: none,
            now: Millis(0),
            phase: Phase::Idle,
            past: none,
            flushed: none,
            refusal: None,
            refused_for_good: 0,
            rounds: 0,
            is_between_rings: false,
            ring_waits: 0,
            was_outbid: false,
            has_proposed: false,
            most: 0,
            outcomes: Vec::new(),
            one_round: OneRound::Off,
            unused: SmallVec::new(),
            has_overtaken: false,
            has_given_way: false,
            abstaining: (Voters::NOBODY, false),
        }
    }

    /// The ballot of the present round.
    #[must_use]
    pub const fn ballot(&self) -> Version {
        self.ballot
    }

    /// Whether the proposer is waiting for promises. Promises that arrive after this phase make no difference.
    #[must_use]
    pub const fn is_preparing(&self) -> bool {
        matches!(self.phase, Phase::Preparing(_))
    }

    /// Whether the updates are certain to delete any value that the key has.
    #[must_use]
    pub fn deletes(&self) -> bool {
        self.of
            .iter()
            .flat_map(|updates| &updates.changes)
            .any(|change| matches!(change, Change::Plain(write) if write.change == Change::Delete))
    }

    /// What the homes have to accept now.
    #[must_use]
    pub const fn proposal(&self) -> Option<&Proposed> {
        match &self.phase {
            Phase::Accepting { proposed, .. } => Some(proposed),
            _ => None,
        }
    }

    /// Begins a round under a new ballot.
    pub fn begin(&mut self, ballot: Version, now: Millis) -> UpdateAction {
        debug_assert!(ballot > self.past, "a ballot exceeds those before");
        debug_assert!(self.is_before(ballot), "a ballot is newer than its updates");
        self.ballot = ballot;
        self.now = now;
        self.rounds += 1;
        self.refused_for_good = 0;
        self.is_between_rings = false;
        self.abstaining = (Voters::NOBODY, false);
        self.unused.push(ballot);
        self.one_round = OneRound::Off;
        self.phase = Phase::Preparing(none(self.plan.homes));
        UpdateAction::Promise
    }

    /// Whether a home has promised with a state that replaces this one for certain. Then the value of this one is not needed.
    #[must_use]
    pub fn has_newer(&self, stamp: Stamp) -> bool {
        let Phase::Preparing(votes) = &self.phase else {
            return false;
        };
        let informing = votes
            .iter()
            .enumerate()
            .filter(|(home, _)| self.plan.informs(*home));
        let mut stamps = informing.filter_map(|(_, vote)| vote.as_ref()?.yes()?.stamp());
        // A write that was sent once may give way to an older lock.
        stamps.any(|other| other > stamp && !other.value.is_sent_once())
    }

    /// A home has promised the ballot.
    pub fn on_promise(
        &mut self,
        replica: usize,
        ballot: Version,
        promise: Promise,
    ) -> Option<UpdateAction> {
        let Phase::Preparing(votes) = &mut self.phase else {
            return None;
        };
        if ballot != self.ballot || votes[replica].is_some() {
            return None;
        }
        self.has_overtaken |= promise.lineage.scope().is_some_and(|scope| scope.has_rival);
        if self.one_round.on_own_reply() {
            self.most = 1;
            return Some(self.on_own_promise(replica, promise));
        }
        votes[replica] = Some(Vote::Yes(promise));
        let plan = self.plan;
        let promised = plan.count(votes, |vote| matches!(vote, Some(Vote::Yes(_))));
        self.most = self.most.max(promised);
        if promised < plan.need {
            return self.settle();
        }
        // While the homes change, only those on one side inform about the state.
        let of = |informs: bool| {
            let homes = votes.iter().enumerate();
            homes.filter(move |(home, _)| plan.informs(*home) == informs)
        };
        let promises = |informs: bool| -> Replicas<&Promise> {
            let promises = of(informs).filter_map(|(_, vote)| vote.as_ref()?.yes());
            promises.collect()
        };
        let is_awaited = |informs: bool| of(informs).any(|(_, vote)| vote.is_none());
        let may_know_more = (is_awaited(true) && is_doubtful(&promises(true), plan.need))
            || ((is_awaited(true) || is_awaited(false)) && lacks_lineage(votes, &plan, ballot));
        if may_know_more {
            // The other homes may hold the record too, or know the updates in it.
            return None;
        }
        Some(self.conclude())
    }

    /// A majority has promised: the updates are applied to the newest state that it returned.
    fn conclude(&mut self) -> UpdateAction {
        assert!(self.has_promises(), "only a majority knows the state");
        if self.misses_lineage() {
            return self.again(PAUSE_MIN);
        }
        let Phase::Preparing(votes) = &mut self.phase else {
            unreachable!("there are promises");
        };
        let plan = self.plan;
        let mut votes = std::mem::take(votes);
        let lineages = overwritten::take_lineages(&mut votes, &plan);
        let has_skipped = overwritten::skip_writes_past_lock(&mut votes, &plan);
        let stamps = votes.iter().map(|vote| match vote {
            Some(Vote::Yes(promise)) => Some(promise.stamp()),
            Some(Vote::No) | None => None,
        });
        let stamps: Replicas<Option<Option<Stamp>>> = stamps.collect();
        let mut informing = Replicas::new();
        let mut others = Replicas::new();
        for (home, vote) in votes.into_iter().enumerate() {
            match vote {
                Some(Vote::Yes(promise)) if plan.informs(home) => informing.push(promise),
                Some(Vote::Yes(promise)) => others.push(promise),
                Some(Vote::No) | None => {}
            }
        }
        let evicted = informing.iter().map(|promise| promise.floor).max();
        let (mut newest, mut is_decided) = newest(informing, &self.plan);
        for other in others {
            let Some(record) = &other.record else {
                continue;
            };
            if other.stamp() > newest.stamp() && Some(record.version) > evicted {
                // Whether it is decided is checked below.
                newest = other;
                is_decided = true;
            } else if other.stamp() == newest.stamp()
                && other.lineage.knows_more_than(&newest.lineage)
            {
                newest.lineage = other.lineage;
            }
        }
        // While the homes change, a majority on each side must hold it.
        let is_held = |home: usize| stamps[home] == Some(newest.stamp());
        let is_decided = is_decided
            && (plan.voters.others.is_none()
                || plan.voters.count(stamps.len(), is_held) >= plan.need);
        let mut is_lineage_decided = true;
        if let Some(lineages) = lineages {
            (newest.lineage, is_lineage_decided) = lineages.newest(newest.stamp(), &plan);
        }
        let is_decided = is_decided && !has_skipped;
        self.evaluate(
            newest,
            Basis::Promised {
                is_decided,
                is_lineage_decided,
            },
        )
    }

    /// Whether only a home that has refused can know the updates in the newest state, and may reply in the next round. If
    /// that state was accepted again without its lineage, nobody could find out any more whether they were applied.
    fn misses_lineage(&self) -> bool {
        let Phase::Preparing(votes) = &self.phase else {
            return false;
        };
        if !self.may_pass_next_round() || self.rounds >= LINEAGE_ROUNDS_MAX {
            return false;
        }
        lacks_lineage(votes, &self.plan, self.ballot)
    }

    /// Whether a majority has promised, but the other homes were waited for.
    fn has_promises(&self) -> bool {
        let Phase::Preparing(votes) = &self.phase else {
            return false;
        };
        let plan = &self.plan;
        plan.count(votes, |vote| matches!(vote, Some(Vote::Yes(_)))) >= plan.need
    }

    /// The updates to apply now; returned once. The caller reads `now` after the homes have replied, so that it is
    /// later than the clock of any home when it replied: a value that any node has seen expire has expired.
    pub fn evaluation(&mut self, now: Millis, flushes: Flushes) -> Option<Evaluation> {
        let Phase::Evaluating { on, basis } = &mut self.phase else {
            return None;
        };
        self.now = self.now.max(now);
        Some(Evaluation {
            of: Arc::clone(&self.of),
            known: self
                .one_round
                .on_evaluation(on.as_ref()?, *basis, self.now, flushes.digest()),
            on: on.take()?,
            ballot: self.ballot,
            now: self.now,
            lead: self.plan.lead,
            database: self.plan.database,
            value_bytes_max: self.plan.value_bytes_max,
            bounds: Bounds::PLAIN,
            is_ordered: self.plan.is_ordered,
            flushed: self.flushed,
            flushes,
        })
    }

    /// The total length of the changes.
    pub fn changes_bytes(&self) -> usize {
        let changes = self.of.iter().flat_map(|updates| &updates.changes);
        changes.map(Change::bytes).sum()
    }

    /// The evaluation is done.
    pub fn on_evaluated(&mut self, evaluated: Evaluated) -> Option<UpdateAction> {
        let Phase::Evaluating { basis, .. } = self.phase else {
            return None;
        };
        if evaluated.ballot != self.ballot {
            return None;
        }
        let Basis::Promised {
            is_decided,
            is_lineage_decided,
        } = basis
        else {
            return self.on_own_result(evaluated);
        };
        let Evaluated {
            proposed,
            outcomes,
            is_news,
            uses_lineage,
            is_void,
            ..
        } = evaluated;
        self.has_proposed |= is_news && !is_void;
        if is_decided && !is_news && (is_lineage_decided || !uses_lineage) {
            self.outcomes = outcomes;
            return Some(self.finish());
        }
        Some(self.propose(proposed, outcomes))
    }

    /// Everything written up to this version was flushed. Homes that returned older records missed the flush, and
    /// are treated as if they held nothing.
    pub fn on_flush(&mut self, up_to: Version) {
        self.flushed = up_to;
        let Phase::Preparing(votes) = &mut self.phase else {
            return;
        };
        for vote in votes.iter_mut().flatten() {
            if let Vote::Yes(promise) = vote {
                promise.on_flush(up_to);
            }
        }
    }

    /// A home has accepted the result of this ballot.
    pub fn on_accepted(&mut self, replica: usize, ballot: Version) -> Option<UpdateAction> {
        let Phase::Accepting { taken, .. } = &mut self.phase else {
            return None;
        };
        if ballot != self.ballot || taken[replica].is_some() {
            return None;
        }
        taken[replica] = Some(Vote::Yes(()));
        let plan = self.plan;
        let by = plan.count(taken, |vote| matches!(vote, Some(Vote::Yes(()))));
        self.most = self.most.max(by);
        if by < self.plan.need {
            return self.settle();
        }
        if let Phase::Accepting { outcomes, .. } = std::mem::replace(&mut self.phase, Phase::Done) {
            self.outcomes = outcomes;
        }
        Some(self.finish())
    }

    /// A home holds, or has promised, something newer than this ballot. With an older `by`, it has declined an offer.
    pub fn on_preempted(
        &mut self,
        replica: usize,
        ballot: Version,
        by: Version,
    ) -> Option<UpdateAction> {
        self.past = self.past.max(by);
        self.has_given_way |= self.offered().is_some() && !by.is_plain() && by.node != ballot.node;
        self.was_outbid |= by >= ballot || self.offered().is_none();
        if ballot == self.ballot {
            self.one_round.on_declined(replica);
        }
        self.on_no(replica, ballot)
    }

    /// A home has refused or failed, and will not do it later.
    pub fn on_failed(
        &mut self,
        replica: usize,
        ballot: Version,
        refusal: Option<Refusal>,
    ) -> Option<UpdateAction> {
        self.refusal = refusal.or(self.refusal);
        if ballot == self.ballot && refusal.is_some() {
            self.one_round.on_declined(replica);
        }
        self.is_between_rings |= ballot == self.ballot && refusal == Some(Refusal::OtherRing);
        if ballot == self.ballot && self.lacks_voters(replica, refusal) {
            return Some(self.on_refused(Refusal::NoVote));
        }
        let is_final = refusal.is_some_and(Refusal::is_final);
        if is_final && ballot == self.ballot {
            // It would refuse the next ballot too.
            self.refused_for_good |= replica_bit(replica);
            let may_take = |home| self.refused_for_good & replica_bit(home) == 0;
            let left = self.plan.voters.count(self.plan.homes, may_take);
            if left < self.plan.need && !matches!(self.phase, Phase::Done) {
                return Some(self.on_deadline());
            }
        }
        self.on_no(replica, ballot)
    }

    /// Notes that a home has failed. Returns whether the updates would have to wait for homes to sync. That is left to their
    /// coordinator, unless only further rounds can show whether they were applied.
    fn lacks_voters(&mut self, replica: usize, refusal: Option<Refusal>) -> bool {
        let (homes, is_any_syncing) = &mut self.abstaining;
        if matches!(refusal, None | Some(Refusal::NoVote)) {
            *homes = homes.with(replica);
            *is_any_syncing |= refusal.is_some();
        }
        let left = self
            .plan
            .voters
            .count(self.plan.homes, |home| !homes.contains(home));
        *is_any_syncing
            && left < self.plan.need
            && self.is_preparing()
            && self.plan.is_ordered
            && !self.has_proposed
    }

    /// Ends the present round. If it has proposed a result, that may still be decided.
    fn give_up_round(&mut self) {
        if self.proposal().is_some() && self.one_round.is_declined(self.plan.homes) {
            self.has_proposed = false;
            self.unused.push(self.ballot);
        }
        if let Phase::Accepting { outcomes, .. } = std::mem::replace(&mut self.phase, Phase::Idle)
            && self.has_proposed
        {
            for (updates, outcome) in Arc::make_mut(&mut self.of).iter_mut().zip(outcomes) {
                if let Updated::Applied(replies) = outcome {
                    updates.proposed.push((self.ballot.hlc, replies));
                }
            }
        }
    }

    /// The homes have changed: the next round asks the present ones. A result of an earlier round may be decided, and is
    /// then among what these return.
    pub fn on_other_homes(&mut self, plan: UpdatePlan) {
        debug_assert!(matches!(self.phase, Phase::Idle), "between two rounds");
        self.plan = plan;
    }

    /// The time for this round is over.
    pub fn on_slow(&mut self) -> Option<UpdateAction> {
        if self.has_promises() {
            return Some(self.conclude());
        }
        match self.phase {
            Phase::Preparing(_) | Phase::Accepting { .. } => Some(self.again(PAUSE_MIN)),
            Phase::Idle | Phase::Evaluating { .. } | Phase::Done => None,
        }
    }

    /// The deadline has passed, or success is no longer possible.
    pub fn on_deadline(&mut self) -> UpdateAction {
        if !matches!(self.phase, Phase::Done) {
            self.give_up_round();
            let outcome = match self.has_proposed {
                true => Updated::Unknown,
                false => Updated::NotApplied(QuorumNotMet {
                    need: self.plan.need,
                    got: self.most.min(self.plan.need.saturating_sub(1)),
                    refusal: self.refusal,
                }),
            };
            self.outcomes = vec![outcome; self.of.len()];
        }
        self.finish()
    }

    /// There is no ballot that homes would accept.
    pub fn on_refused(&mut self, refusal: Refusal) -> UpdateAction {
        self.refusal = Some(refusal);
        self.on_deadline()
    }

    /// The outcome of each of the updates, in order.
    #[must_use]
    pub fn outcomes(self) -> Vec<(Updates, Updated)> {
        // This is the only reference, unless an evaluation was abandoned while it ran.
        let of = Arc::unwrap_or_clone(self.of);
        of.into_iter().zip(self.outcomes).collect()
    }

    /// The ballots that homes may have promised and that will not be used: they can forget them.
    pub fn unused(&self) -> impl Iterator<Item = Version> + use<> {
        self.unused.clone().into_iter()
    }

    /// Whether this proposer has preempted another one, or its offer has met one. A quick proposer is hardly ever preempted
    /// itself, and could keep a slow one from ever getting through.
    #[must_use]
    pub const fn has_met_rival(&self) -> bool {
        self.has_overtaken || self.has_given_way
    }

    /// Whether a home holds, or has promised, something newer than the present ballot.
    #[must_use]
    pub fn is_preempted(&self) -> bool {
        self.past > self.ballot
    }

    /// Whether a home that has refused this round may accept the next one: with a newer ballot, or in the same ring.
    #[must_use]
    pub fn may_pass_next_round(&self) -> bool {
        self.is_preempted() || self.is_between_rings
    }

    /// Whether nothing was proposed, and its rounds have failed only because too few homes answer.
    #[must_use]
    pub fn is_unanswered(&self) -> bool {
        !self.unused.is_empty()
            && self.offered().is_none()
            && !self.has_proposed
            && !self.was_outbid
            && !self.is_between_rings
            && self.most < self.plan.need
    }

    /// Whether a majority has promised, and the other homes are waited for only because they may know a lineage.
    #[must_use]
    pub fn waits_for_lineage(&self) -> bool {
        let Phase::Preparing(votes) = &self.phase else {
            return false;
        };
        let informing = votes
            .iter()
            .enumerate()
            .filter(|(home, _)| self.plan.informs(*home));
        let known = || {
            informing
                .filter_map(|(_, vote)| vote.as_ref()?.yes())
                .collect::<Replicas<_>>()
        };
        self.has_promises() && !is_doubtful(&known(), self.plan.need)
    }

    /// Whether a home has refused the present request.
    #[must_use]
    pub fn is_refused(&self) -> bool {
        match &self.phase {
            Phase::Preparing(votes) => is_refused(votes),
            Phase::Accepting { taken, .. } => is_refused(taken),
            Phase::Idle | Phase::Evaluating { .. } | Phase::Done => false,
        }
    }

    /// The homes that have not replied to the present request.
    #[must_use]
    pub fn unreplied(&self) -> Voters {
        match &self.phase {
            Phase::Preparing(votes) => awaited(votes),
            Phase::Accepting { taken, .. } => awaited(taken),
            Phase::Idle | Phase::Evaluating { .. } | Phase::Done => Voters::NOBODY,
        }
    }

    /// The updates for which [`Updates::has_unrecorded_replies`] holds.
    pub fn with_unrecorded_replies(&self) -> impl Iterator<Item = UpdateId> {
        let with = self
            .of
            .iter()
            .filter(|updates| updates.has_unrecorded_replies());
        with.map(|updates| updates.id)
    }

    /// The number of rounds so far.
    #[must_use]
    pub const fn rounds(&self) -> u32 {
        self.rounds
    }

    fn on_no(&mut self, replica: usize, ballot: Version) -> Option<UpdateAction> {
        if ballot != self.ballot {
            return None;
        }
        match &mut self.phase {
            Phase::Preparing(votes) if votes[replica].is_none() => votes[replica] = Some(Vote::No),
            Phase::Accepting { taken, .. } if taken[replica].is_none() => {
                taken[replica] = Some(Vote::No);
            }
            _ => return None,
        }
        let was_alone = self.one_round.on_own_reply();
        self.settle()
            .or_else(|| was_alone.then_some(UpdateAction::Promise))
    }

    /// Starts another round if a majority is no longer possible in this one.
    fn settle(&mut self) -> Option<UpdateAction> {
        if let Phase::Preparing(votes) = &self.phase
            && self.has_promises()
            && votes.iter().all(Option::is_some)
        {
            return Some(self.conclude());
        }
        let plan = &self.plan;
        let left = match &self.phase {
            Phase::Preparing(votes) => plan.count(votes, |vote| !matches!(vote, Some(Vote::No))),
            Phase::Accepting { taken, .. } => {
                plan.count(taken, |vote| !matches!(vote, Some(Vote::No)))
            }
            Phase::Idle | Phase::Evaluating { .. } | Phase::Done => return None,
        };
        (left < plan.need).then(|| self.again(PAUSE_MIN))
    }

    fn again(&mut self, pause: Duration) -> UpdateAction {
        self.give_up_round();
        // There is no rival to get out of step with: the homes are storing an epoch, and vote again as soon as they have.
        let waits_for_ring =
            self.is_between_rings && !self.is_preempted() && self.ring_waits < RING_WAITS_MAX;
        self.ring_waits += u32::from(waits_for_ring);
        let doublings = match waits_for_ring {
            true => 1,
            false => self.rounds - self.ring_waits,
        };
        self.past = self.past.max(self.ballot);
        let pause = Backoff::new(pause, PAUSE_MAX).after(doublings);
        UpdateAction::Retry {
            past: self.past,
            pause,
        }
    }

    fn finish(&mut self) -> UpdateAction {
        assert!(
            self.outcomes.len() == self.of.len(),
            "each sender gets one outcome"
        );
        self.phase = Phase::Done;
        UpdateAction::Finished
    }

    fn propose(&mut self, proposed: Proposed, outcomes: Vec<Updated>) -> UpdateAction {
        assert!(
            outcomes.len() == self.of.len(),
            "each sender gets one outcome"
        );
        // The result closes the older promises too.
        self.unused.clear();
        self.phase = Phase::Accepting {
            proposed,
            outcomes,
            taken: none(self.plan.homes),
        };
        UpdateAction::Accept
    }

    fn evaluate(&mut self, on: Promise, basis: Basis) -> UpdateAction {
        let on = Some(on);
        self.phase = Phase::Evaluating { on, basis };
        UpdateAction::Evaluate
    }

    /// Whether all updates began before a ballot.
    fn is_before(&self, ballot: Version) -> bool {
        self.of.iter().all(|updates| updates.are_before(ballot))
    }
}

/// Doubled with each round, so that competing proposers get out of step.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_millis(32);
/// After so many rounds, a state is used without its lineage.
const LINEAGE_ROUNDS_MAX: u32 = 8;
/// About a tenth of a second. A home that takes longer is not about to follow.
const RING_WAITS_MAX: u32 = 40;

// The same tests in both modes.
#[cfg(test)]
#[path = "."]
mod ordered {
    use super::*;
    const IS_ORDERED: bool = true;
    mod tests;
}

#[cfg(test)]
#[path = "."]
#[expect(clippy::duplicate_mod, reason = "once for each mode")]
mod unordered {
    use super::*;
    const IS_ORDERED: bool = false;
    mod tests;
}
