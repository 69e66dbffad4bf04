//! A quorum write that is not lost if clocks differ.
//!
//! A write that needs a majority is sent once: see `once.rs`. The others are retried until they win:
//!
//! The record is sent to all homes at once, and the write succeeds at w acknowledgements. A replica
//! that holds a newer version reports it. Then the write is sent again with a version above that one:
//! its caller wrote it later than what the replica holds, whatever the clocks say.
//!
//! Two homes that coordinate writes of one key can supersede each other for ever, as each applies its own first. So a
//! write that was superseded a few times backs off: it fails, and its driver retries it after a pause.
//!
//! A home that fails or is late is replaced by a stand-in, which stores the record as a hint for it. Its acknowledgement counts
//! for the home once a majority of the homes has the write, and in a sloppy quorum (*Dynamo*, SOSP 2007) at any time. A home
//! and its stand-in count once.

mod once;

use self::once::Stage;
use super::quorum::{JointVoters, QuorumNotMet, Replicas, StandIn, Voters, replica_bit};
use quorate_core::model::{Prior, Version};
use quorate_core::wire::Refusal;

/// What the driver has to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteAction {
    /// Advance the clock past this, give the record a newer version, call [`WriteOp::on_restamped`] and
    /// send the record to all replicas.
    ///
    /// If the clock must not be advanced that far, the replica is not to be trusted: call
    /// [`WriteOp::on_failed`] for it instead.
    Restamp {
        /// The replica that holds something newer.
        replica: usize,
        /// What the next version must exceed.
        past: Version,
    },
    /// Find a stand-in for this home, and call [`WriteOp::on_stand_in`] at once.
    StandIn {
        /// The home.
        home: usize,
    },
    /// A write-back: send the record to this home, now that it is decided.
    Copy {
        /// The home.
        home: usize,
    },
    /// [`WriteOp::outcome`] is available: reply to the caller.
    Finished,
}

/// Which acknowledgements a write needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WritePlan {
    /// How many of `voters` must acknowledge.
    pub need: u8,
    /// The replicas whose acknowledgements count. The record is sent to all replicas.
    pub voters: JointVoters,
    /// Whether stand-ins may count towards a majority.
    pub is_sloppy: bool,
}

/// The write of one key.
#[derive(Debug, Clone)]
pub struct WriteOp {
    plan: WritePlan,
    stage: Stage,
    /// Homes that are down or have timed out.
    absent: Voters,
    /// The homes, then the current and former stand-ins.
    replicas: Replicas<Replica>,
    homes: usize,
    /// Homes for which no further stand-in is left.
    without_stand_in: u32,
    /// See [`Self::give_up_on`].
    given_up: u32,
    /// The versions that this write has had; the last is the current one.
    versions: smallvec::SmallVec<Version, 1>,
    /// The newest state that this write replaced, except for its own earlier versions.
    prior: Prior,
    refusal: Option<Refusal>,
    /// A bit for each replica that has refused the current version, and so does not have it.
    refused_by: u32,
    outcome: Option<Result<Prior, QuorumNotMet>>,
    was_sloppy: bool,
    /// How many more times the write may be superseded before it backs off.
    patience: u8,
}

#[derive(Debug, Clone, Copy, Default)]
struct Replica {
    state: State,
    stand_in: Option<StandIn>,
    /// The replica has not replied for so long that others are asked as well.
    is_late: bool,
    /// The decided record was written back to the replica, after it had refused the write.
    is_copied_to: bool,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum State {
    #[default]
    Waiting,
    Applied,
    /// The replica has applied the record, but may have lost a newer one.
    Stored,
    /// The replica holds a later write of the same writer.
    Overtaken,
    /// The replica holds another newer record.
    Superseded,
    /// An update or a transaction is in progress on the replica.
    Promised,
    /// The replica gets the record when it is decided: it is late, or has replied that it is syncing.
    Spared,
    Failed,
}

impl Replica {
    const fn has_applied(&self) -> bool {
        matches!(self.state, State::Applied | State::Stored)
    }
}

impl WriteOp {
    /// A write to `homes`.
    #[must_use]
    pub fn new(homes: usize, plan: WritePlan, version: Version) -> Self {
        Self {
            plan,
            stage: Stage::Restamping,

            absent: Voters::NOBODY,
            replicas: std::iter::repeat_n(Replica::default(), homes).collect(),
            homes,
            without_stand_in: 0,
            given_up: 0,
            versions: [version].into(),
            prior: Prior::default(),
            refusal: None,
            refused_by: 0,
            outcome: None,
            was_sloppy: false,
            patience: SUPERSEDED_MAX,
        }
    }

    /// Makes this write the retry of an `earlier` one that too few homes accepted: what that one left is not counted as
    /// replaced by this one.
    pub fn follow(&mut self, earlier: &Self) {
        let known = earlier.versions.len().min(FOLLOWED_MAX);
        let known = &earlier.versions[earlier.versions.len() - known..];
        self.versions.splice(..0, known.iter().copied());
        self.prior = earlier.prior;
        // It outlasts a rival that has not waited yet. Otherwise it would lose to one after the other.
        self.patience = 2 * SUPERSEDED_MAX;
    }

    /// Gives up on homes that are down and about to be removed. They get no stand-ins if the others are enough: their hints
    /// would only be passed on to homes that this write goes to anyway.
    pub fn give_up_on(&mut self, removed: Voters) {
        let stays = |home| !removed.contains(home);
        if self.plan.voters.count(self.homes, stays) >= self.plan.need {
            for home in (0..self.homes).filter(|home| !stays(*home)) {
                self.given_up |= replica_bit(home);
            }
        }
    }

    /// How many homes have, or would have, a stand-in.
    #[must_use]
    pub fn missed_by(&self) -> u32 {
        let replaced = self
            .stand_ins()
            .map(|(_, stand_in)| replica_bit(stand_in.home));
        let missed = replaced.fold(self.given_up, |all, home| all | home);
        missed.count_ones()
    }

    /// Whether a majority of the homes may update the key without knowing of this write.
    #[must_use]
    pub fn may_be_overlooked(&self) -> bool {
        !self.is_decided() && (self.is_majority() || 2 * self.missed_by() as usize > self.homes)
    }

    /// How many homes are written to.
    #[must_use]
    pub const fn homes(&self) -> usize {
        self.homes
    }

    /// All current and former stand-ins, by number.
    pub fn stand_ins(&self) -> impl Iterator<Item = (usize, StandIn)> {
        let replicas = self.replicas.iter().enumerate();
        replicas.filter_map(|(number, replica)| Some((number, replica.stand_in?)))
    }

    /// The stand-in with this number; `None` for a home.
    #[must_use]
    pub fn stand_in(&self, replica: usize) -> Option<StandIn> {
        self.replicas[replica].stand_in
    }

    /// Whether this replica must be sent the record, and has not replied.
    #[must_use]
    pub fn is_contacted(&self, replica: usize) -> bool {
        self.replicas[replica].state == State::Waiting
    }

    /// Whether this replica has acknowledged the record.
    #[must_use]
    pub fn is_applied_by(&self, replica: usize) -> bool {
        self.replicas[replica].has_applied()
    }

    /// Whether the quorum of the successful write included stand-ins.
    #[must_use]
    pub const fn was_sloppy(&self) -> bool {
        self.was_sloppy
    }

    /// The version to write now.
    #[must_use]
    pub fn version(&self) -> Version {
        *self
            .versions
            .last()
            .expect("`new` adds the first, and none is removed")
    }

    /// A replica applied the record with this version.
    pub fn on_applied(
        &mut self,
        replica: usize,
        version: Version,
        prior: Prior,
        actions: &mut Vec<WriteAction>,
    ) {
        self.note_prior(prior);
        if version == self.version() {
            let replica = &mut self.replicas[replica];
            replica.state = State::Applied;
            replica.is_late = false;
            self.advance(actions);
        }
    }

    /// Everything written up to this version was flushed, so this write did not replace it.
    pub fn on_flush(&mut self, up_to: Version) {
        if self.prior.stamp.is_some_and(|stamp| stamp.value <= up_to) {
            self.prior = Prior::default();
        }
    }

    /// A replica holds something newer than this version.
    pub fn on_superseded(
        &mut self,
        replica: usize,
        version: Version,
        by: Prior,
        actions: &mut Vec<WriteAction>,
    ) {
        self.note_prior(by);
        if version != self.version() {
            return;
        }
        let past = by.stamp.unwrap_or_default().newest();
        if self.stage != Stage::Restamping {
            let is_own = past.node == version.node && by.live;
            let state = if is_own {
                State::Overtaken
            } else {
                State::Superseded
            };
            return self.on_vote(replica, state, actions);
        }
        if self.outcome.is_none() {
            self.patience = self.patience.saturating_sub(1);
        }
        match self.outcome {
            None if self.is_contended() => self.fail(actions),
            None => actions.push(WriteAction::Restamp { replica, past }),
            // Two majorities share a replica. So a write that was acknowledged before this one began
            // would have shown up among the acknowledgements of a majority. With fewer, it may only
            // show up now.
            Some(Ok(_)) if !self.is_majority() && self.versions.len() < VERSIONS_MAX => {
                actions.push(WriteAction::Restamp { replica, past });
            }
            Some(_) => {}
        }
    }

    /// A replica has promised an update to accept nothing older than its ballot: this write must come
    /// after that update.
    pub fn on_promised(
        &mut self,
        replica: usize,
        version: Version,
        ballot: Version,
        actions: &mut Vec<WriteAction>,
    ) {
        if version != self.version() {
            return;
        }
        if self.stage != Stage::Restamping {
            self.on_vote(replica, State::Promised, actions);
        } else if self.outcome.is_none() && self.versions.len() < VERSIONS_MAX {
            let past = ballot;
            actions.push(WriteAction::Restamp { replica, past });
        } else {
            self.on_failed(replica, version, None, actions);
        }
    }

    /// A replica holds something newer, and this caller has a later write of the same key in progress.
    /// The caller wants that one to replace this one; with a newer version, this one would come after
    /// it.
    pub fn on_overtaken(
        &mut self,
        replica: usize,
        version: Version,
        by: Prior,
        actions: &mut Vec<WriteAction>,
    ) {
        self.on_applied(replica, version, by, actions);
    }

    /// The write has a new version, which all replicas must apply.
    pub fn on_restamped(&mut self, version: Version) {
        debug_assert!(version > self.version(), "a new stamp is a later one");
        self.versions.push(version);
        self.refused_by = 0;
        for replica in &mut self.replicas {
            // A stand-in that failed was replaced by another.
            if replica.stand_in.is_none() || replica.state != State::Failed {
                replica.state = State::Waiting;
                replica.is_late = false;
            }
        }
    }

    /// A home is late or known to be down, and so is its stand-in, if it has one. They may still reply,
    /// but another node is asked too.
    pub fn on_late(&mut self, home: usize, actions: &mut Vec<WriteAction>) {
        let mut is_missing = false;
        for (number, replica) in self.replicas.iter_mut().enumerate() {
            let is_concerned = replica.stand_in.map_or(number, |s| s.home) == home;
            if is_concerned && replica.state == State::Waiting {
                replica.is_late = true;
                is_missing = true;
            }
        }
        if is_missing {
            self.advance(actions);
            if !actions.contains(&WriteAction::StandIn { home }) {
                self.seek(home, actions);
            }
        }
    }

    /// A stand-in was found for a home, and is sent the record; `None`: no further one is left. Returns
    /// the stand-in's number.
    pub fn on_stand_in(
        &mut self,
        home: usize,
        stand_in: Option<StandIn>,
        actions: &mut Vec<WriteAction>,
    ) -> Option<usize> {
        assert!(home < self.homes, "a stand-in replaces a home");
        if stand_in.is_some() {
            self.replicas.push(Replica {
                state: State::Waiting,
                stand_in,
                ..Replica::default()
            });
            return Some(self.replicas.len() - 1);
        }
        self.without_stand_in |= replica_bit(home);
        self.advance(actions);
        None
    }

    /// A replica did not apply this version, and will not.
    pub fn on_failed(
        &mut self,
        replica: usize,
        version: Version,
        refusal: Option<Refusal>,
        actions: &mut Vec<WriteAction>,
    ) {
        let was_vote = self.stage != Stage::Restamping
            && replica < self.homes
            && !self.replicas[replica].is_copied_to;
        if was_vote && refusal == Some(Refusal::NoVote) {
            return self.on_vote(replica, State::Spared, actions);
        }
        self.refusal = self.refusal.or(refusal);
        if version == self.version() {
            self.replicas[replica].state = State::Failed;
            if refusal.is_some() {
                self.refused_by |= replica_bit(replica);
            }
            let home = self.replicas[replica].stand_in.map_or(replica, |s| s.home);
            let is_sought = match refusal {
                // The key has other homes now.
                Some(Refusal::OtherRing) => false,
                // No other node would accept it in place of this one.
                Some(refusal) if refusal.is_final() => self.seek_given_up(actions),
                Some(_) | None => self.seek(home, actions),
            };
            if !is_sought {
                self.advance(actions);
            }
        }
    }

    /// The homes that stay may not be enough after all. Returns whether a stand-in was requested for the others.
    fn seek_given_up(&mut self, actions: &mut Vec<WriteAction>) -> bool {
        if self.outcome.is_some() {
            return false;
        }
        let given_up = std::mem::take(&mut self.given_up);
        let homes = (0..self.homes).filter(|home| given_up & replica_bit(*home) != 0);
        homes.filter(|home| self.seek(*home, actions)).count() > 0
    }

    /// The deadline has passed.
    pub fn on_deadline(&mut self, actions: &mut Vec<WriteAction>) {
        if self.outcome.is_some() {
            return;
        }
        if !self.is_undecided() && self.count(Replica::has_applied) >= self.plan.need {
            self.succeed(actions);
        } else {
            self.fail(actions);
        }
    }

    /// The result for the caller: what was replaced; `None` until [`WriteAction::Finished`].
    #[must_use]
    pub const fn outcome(&self) -> Option<&Result<Prior, QuorumNotMet>> {
        self.outcome.as_ref()
    }

    /// Whether others write or update this key all the time. If the write has failed, retry it after a pause.
    #[must_use]
    pub fn is_contended(&self) -> bool {
        self.patience == 0 || self.versions.len() >= VERSIONS_MAX
    }

    /// Requests a stand-in if the home may have another one; returns whether it did.
    fn seek(&self, home: usize, actions: &mut Vec<WriteAction>) -> bool {
        if self.is_undecided() {
            return false;
        }
        let may = (self.without_stand_in | self.given_up) & replica_bit(home) == 0
            // The caller has the reply that the write failed: it must not spread further.
            && !matches!(self.outcome, Some(Err(_)))
            && !self.is_stood_in_for(home);
        if may {
            actions.push(WriteAction::StandIn { home });
        }
        may
    }

    fn is_stood_in_for(&self, home: usize) -> bool {
        self.replicas.iter().any(|replica| {
            replica.state != State::Failed
                && !replica.is_late
                && replica
                    .stand_in
                    .is_some_and(|stand_in| stand_in.home == home)
        })
    }

    fn advance(&mut self, actions: &mut Vec<WriteAction>) {
        if self.outcome.is_some() {
            return;
        }
        let before = actions.len();
        if self.is_undecided() && !self.count_votes(actions) {
            return;
        }
        let seeks_stand_ins = actions[before..]
            .iter()
            .any(|action| matches!(action, WriteAction::StandIn { .. }));
        let has_applied = Replica::has_applied;
        let is_awaited = |replica: &Replica| replica.state == State::Waiting && !replica.is_late;
        if self.count(has_applied) >= self.plan.need {
            // Only a home knows what the write replaces, which is the reply of `DEL`.
            if self.homes_that(has_applied) > 0 || self.homes_that(is_awaited) == 0 {
                self.succeed(actions);
            }
            return;
        }
        let is_left = match self.refusal {
            // The caller writes to the new homes as soon as this has failed.
            Some(Refusal::OtherRing) => {
                self.count(|replica| has_applied(replica) || is_awaited(replica)) >= self.plan.need
            }
            // The error reports how many acknowledged, so all must have replied.
            _ => self.replicas.iter().any(|r| r.state == State::Waiting),
        };
        if !is_left && !seeks_stand_ins {
            self.fail(actions);
        }
    }

    fn succeed(&mut self, actions: &mut Vec<WriteAction>) {
        assert!(self.outcome.is_none(), "a write has one outcome");
        self.was_sloppy = self.homes_that(Replica::has_applied) < self.plan.need;
        self.outcome = Some(Ok(self.prior));
        actions.push(WriteAction::Finished);
    }

    fn fail(&mut self, actions: &mut Vec<WriteAction>) {
        assert!(self.outcome.is_none(), "a write has one outcome");
        let got = self.count(Replica::has_applied);
        // To a client, "out of memory" means that nothing was written. A replica that did not reply may have
        // written it.
        let asked = self
            .replicas
            .iter()
            .filter(|replica| replica.state != State::Spared);
        let is_certain = self.refused_by.count_ones() as usize == asked.count();
        let is_about_memory =
            |refusal: &Refusal| matches!(refusal, Refusal::OutOfMemory | Refusal::ExceedsMemory);
        let is_true = |refusal: &Refusal| !is_about_memory(refusal) || got > 0 || is_certain;
        self.outcome = Some(Err(QuorumNotMet {
            need: self.plan.need,
            got,
            refusal: self.refusal.filter(is_true),
        }));
        actions.push(WriteAction::Finished);
    }

    /// The number of homes for which this is true, or for whose stand-in it is, if that counts.
    fn count(&self, is_so: impl Fn(&Replica) -> bool) -> u8 {
        let homes = self.homes_that(&is_so);
        if self.replicas.len() == self.homes || (!self.plan.is_sloppy && homes < self.majority()) {
            return homes;
        }
        let is_by_stand_in = |home: usize| {
            self.replicas.iter().any(|replica| {
                let stand_in = replica.stand_in.filter(|stand_in| stand_in.counts);
                stand_in.is_some_and(|stand_in| stand_in.home == home) && is_so(replica)
            })
        };
        let is_counted = |home: usize| is_so(&self.replicas[home]) || is_by_stand_in(home);
        self.plan.voters.count(self.homes, is_counted)
    }

    fn homes_that(&self, are_so: impl Fn(&Replica) -> bool) -> u8 {
        let voters = self.plan.voters;
        voters.count(self.homes, |home| are_so(&self.replicas[home]))
    }

    fn note_prior(&mut self, prior: Prior) {
        let is_own = prior
            .stamp
            .is_some_and(|stamp| self.versions.contains(&stamp.value));
        if !is_own && prior.stamp > self.prior.stamp {
            self.prior = prior;
        }
    }

    fn is_majority(&self) -> bool {
        let homes = match self.plan.voters.others {
            None => self.homes,
            Some(_) => self.plan.voters.size(self.homes),
        };
        2 * usize::from(self.plan.need) > homes
    }
}

/// Each new version costs a round trip. After so many, the pause before a retry is the shorter wait.
const SUPERSEDED_MAX: u8 = 8;
/// The maximum number of versions of a write, for all reasons together. A promise is not a rival that a pause would let
/// finish.
const VERSIONS_MAX: usize = 32;

/// How many versions of earlier attempts are remembered: a write may have many more of its own.
const FOLLOWED_MAX: usize = 16;

#[cfg(test)]
mod tests;
