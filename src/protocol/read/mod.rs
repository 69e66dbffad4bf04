//! A quorum read with read repair before the reply.
//!
//! One replica is asked for the whole record, the others for its stamp only. The reply is the newest
//! state seen, once r replicas are known to hold it or something newer. A replica that returned an
//! older state is repaired first, so that no later read with r > n / 2 returns older data (the
//! write-back of Attiya, Bar-Noy, Dolev, *Sharing Memory Robustly*, 1995, done only if replies differ).
//! Replicas that reply later are repaired after the reply. A write in progress is not written back, and the read
//! may return the state before it: see `contended.rs`.
//!
//! If stand-ins may take writes for homes, a home for which other nodes hold hints may have missed an
//! acknowledged write. Such a home is *owed* hints. Like a home that restarted without its data, it is
//! counted only if there are not enough others, and then its stand-ins are asked as well. So at r + w >
//! n a read sees every acknowledged write, as it does without stand-ins, provided that it knows which
//! homes are owed hints. Each home that it counts has applied the write itself, or has received the
//! hint, or its stand-ins have replied.

mod contended;
mod finals;
mod floors;
mod late;
mod other_side;
mod plan;
mod replica;
mod reports;
mod states;
mod thrifty;

use self::floors::FloorVerdict;
pub(super) use self::replica::rank;
use self::replica::{Replica, State, is_newer, rank_of};
use self::reports::Reports;
use super::Voters;
use super::quorum::{QuorumNotMet, Replicas, StandIn, count};
use quorate_core::model::{Prior, Record, Stamp, Summary, Version};
use quorate_core::wire::Refusal;

pub use plan::{OtherHomes, ReadAction, ReadPlan, ReadReply, StandIns, Want};

/// The read of one key.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent of each other")]
pub struct ReadOp {
    plan: ReadPlan,
    /// The homes, then their stand-ins.
    replicas: Replicas<Replica>,
    homes: usize,
    /// Homes for which stand-ins were requested.
    sought: u16,
    /// Homes that a thrifty read has not asked.
    spared: Voters,
    /// The spared homes that are asked unless the first answer is final.
    postponed: Voters,
    /// The newest whole record seen.
    record: Option<Record>,
    answered: Answered,
    refusal: Option<Refusal>,
    outcome: Option<Result<Option<Summary>, QuorumNotMet>>,
    /// The newest state when enough had replied: no write acknowledged before the read is newer.
    at_first: Option<Stamp>,
    /// The replies differed.
    has_disagreed: bool,
    is_late: bool,
    /// An update has kept a replica from accepting a repair. The caller can find out the state by an update of its own.
    is_contended: bool,
    /// Which homes have reported which states, if an update in progress has made their replies differ. Boxed: that is rare.
    reports: Option<Box<Reports>>,
    basis: Basis,
    /// What evictions mean for the reply.
    verdict: FloorVerdict,
    fetches_left: u8,
    /// How many of the replies must come from homes that are not syncing.
    synced_min: u8,
    /// Stand-ins count towards `synced_min` too.
    is_sloppy: bool,
}

/// Which record belongs to the reply.
#[derive(Debug)]
enum Answered {
    /// The newest record seen.
    Newest,
    /// An earlier record, kept here because a newer one was seen later.
    Earlier(Box<Record>),
    /// None: the reply has no value.
    Nothing,
    /// None any more: see [`ReadOp::release_record`].
    Released,
}

/// What the reply is based on.
#[derive(Debug, Clone, Copy)]
enum Basis {
    /// The final answer of one home.
    Final,
    /// r complete homes.
    Complete,
    /// Homes, some of which have lost data.
    Incomplete,
    /// Stand-ins as well as homes.
    StandIns,
}

impl ReadOp {
    /// A read of `homes`.
    ///
    /// The driver sends the first requests, to the replicas for which [`ReadOp::is_contacted`] is true.
    #[must_use]
    pub fn new(homes: usize, plan: ReadPlan) -> Self {
        let mut states = std::iter::repeat_n(Replica::default(), homes).collect::<Replicas<_>>();
        for (number, replica) in states.iter_mut().enumerate() {
            replica.state = if !plan.voters.contains(number) {
                State::Out
            } else if plan.frugal {
                State::Idle
            } else {
                State::Waiting
            };
        }
        states.resize(homes + plan.others.more, Replica::default());
        let fetches_left = FETCHES_PER_REPLICA.saturating_mul(count(&states, |_| true));
        let mut op = Self {
            plan,
            replicas: states,
            homes,
            sought: 0,
            spared: Voters::NOBODY,
            postponed: Voters::NOBODY,
            record: None,
            answered: Answered::Newest,
            refusal: None,
            outcome: None,
            at_first: None,
            has_disagreed: false,
            is_late: false,
            is_contended: false,
            reports: None,
            basis: Basis::Complete,
            verdict: FloorVerdict::Met,
            fetches_left,
            synced_min: 0,
            is_sloppy: true,
        };
        if plan.first < homes {
            op.first_request(plan.first);
        }
        while op.count(Replica::is_waiting) < plan.need
            && let Some(next) = op.next_idle()
        {
            op.first_request(next);
        }
        // Without these, the state that is found could not be known on the other side.
        while op.on_other_side(Replica::is_waiting) < plan.need
            && let Some(next) = op.next_idle_other()
        {
            op.first_request(next);
        }
        op
    }

    /// Makes the read fail rather than rely on homes that are syncing. Unless it `is_sloppy`, that holds for stand-ins too. Both
    /// still count beyond a majority.
    #[must_use]
    pub fn synced_only(mut self, is_sloppy: bool) -> Self {
        self.is_sloppy = is_sloppy;
        self.synced_min = self.plan.need.min(self.count(|_| true) / 2 + 1);
        self
    }

    /// Whether this replica is asked at the beginning.
    #[must_use]
    pub fn is_contacted(&self, replica: usize) -> bool {
        self.replicas[replica].is_waiting()
    }

    /// Whether the first request to this replica is for the whole record.
    #[must_use]
    pub fn is_read_in_full(&self, replica: usize) -> bool {
        self.replicas[replica].fetching
    }

    /// Whether the reply must contain the value.
    #[must_use]
    pub fn wants_record(&self) -> bool {
        self.plan.want == Want::Record
    }

    /// Whether the read must be linearizable.
    #[must_use]
    pub const fn is_strict(&self) -> bool {
        self.plan.strict
    }

    /// Whether replies have differed so far.
    #[must_use]
    pub const fn has_disagreed(&self) -> bool {
        self.has_disagreed
    }

    /// A replica has replied with its state.
    pub fn on_reply(&mut self, replica: usize, reply: ReadReply, actions: &mut Vec<ReadAction>) {
        let ReadReply {
            held,
            record,
            is_complete,
            floor,
        } = reply;
        if self.is_final() {
            return;
        }
        self.ask_postponed(actions);
        self.replicas[replica].floor = floor;
        self.replicas[replica].fetching = false;
        self.replicas[replica].is_fetch_late = false;
        self.replicas[replica].is_synced = is_complete;
        if let (Some(reports), Some(held)) = (&mut self.reports, held) {
            reports.add(replica, held, is_complete);
            record.iter().for_each(|record| reports.keep(record));
        }
        let is_owed = !self.plan.strict && self.plan.owed.contains(replica);
        let is_complete = is_complete && !is_owed;
        self.replicas[replica].was_empty |=
            is_complete && held.is_none() && floor == Version::default();
        let stamp = held.map(|summary| summary.stamp);
        // Replies can overtake each other: a replica never holds an older state than it reported
        // before. But it may have evicted that state.
        let is_overtaken = match self.replicas[replica].state {
            State::Holds {
                held: Some(before), ..
            } => Some(before.stamp) > stamp && before.stamp.value > floor,
            _ => false,
        };
        if !is_overtaken {
            self.replicas[replica].state = State::Holds { held, is_complete };
        }
        if let Some(record) = record
            && self
                .record
                .as_ref()
                .is_none_or(|known| rank_of(known) < rank_of(&record))
        {
            self.replace_record(Some(record));
        }
        self.advance(actions);
    }

    /// Everything written up to this version was flushed. Replicas that returned older records missed
    /// the flush, and are treated as if they held nothing.
    pub fn on_flush(&mut self, up_to: Version) {
        let is_flushed = |stamp: Stamp| stamp.value <= up_to;
        if let Some(reports) = &mut self.reports {
            reports.on_flush(up_to);
        }
        for replica in &mut self.replicas {
            if let State::Holds { held, .. } = &mut replica.state {
                *held = held.filter(|summary| !is_flushed(summary.stamp));
            }
            replica.repairing = replica.repairing.filter(|stamp| !is_flushed(*stamp));
        }
        if self
            .record
            .as_ref()
            .is_some_and(|record| is_flushed(record.stamp()))
        {
            self.replace_record(None);
        }
    }

    /// A record seen after the reply is only for repairs: it may be on one replica only, and never on a
    /// quorum.
    fn replace_record(&mut self, record: Option<Record>) {
        let before = std::mem::replace(&mut self.record, record);
        if let (Some(_), Answered::Newest, Some(before)) = (&self.outcome, &self.answered, before) {
            self.answered = Answered::Earlier(Box::new(before));
        }
    }

    /// A replica applied the repair, or holds something newer.
    pub fn on_repaired(&mut self, replica: usize, actions: &mut Vec<ReadAction>) {
        if let Some(stamp) = self.replicas[replica].repairing.take()
            && let Some(record) = &self.record
        {
            // It holds at least this stamp; if a newer record was seen since, it is repaired again.
            let held = Some(Summary {
                stamp,
                ..record.summary()
            });
            let is_complete = self.replicas[replica].is_complete();
            self.replicas[replica].state = State::Holds { held, is_complete };
        }
        self.advance(actions);
    }

    /// A replica has refused or failed, and will not do it later.
    pub fn on_failed(
        &mut self,
        replica: usize,
        refusal: Option<Refusal>,
        actions: &mut Vec<ReadAction>,
    ) {
        self.refusal = self.refusal.or(refusal);
        let stand_in = self.replicas[replica].stand_in;
        // The key has other homes now: this one needs no stand-in.
        let is_home = refusal != Some(Refusal::OtherRing);
        self.replicas[replica] = Replica {
            state: if is_home { State::Failed } else { State::Out },
            stand_in,
            ..Replica::default()
        };
        let is_replaced = is_home && self.plan.stand_ins == StandIns::ForEachFailure;
        if stand_in.is_none() && is_replaced && !self.has_failed() {
            self.seek(replica, actions);
        }
        self.advance(actions);
    }

    /// A replica refused a repair: it has promised an update to accept nothing older than its ballot,
    /// and the update may not include the repaired record.
    ///
    /// It counts as failed, without a stand-in: only replicas that hold the record confirm it.
    pub fn on_promised(&mut self, replica: usize, actions: &mut Vec<ReadAction>) {
        self.plan.stand_ins = StandIns::Never;
        self.is_contended = true;
        self.on_failed(replica, None, actions);
    }

    /// A replica refused a repair, because it holds something newer by now. It is asked for its new
    /// state, but only a few times, as a key may change faster than it can be read. After that, a newer
    /// plain write is as good as the repair. Returns `false` if neither was possible.
    ///
    /// Its earlier reply no longer counts. An update may have built the newer state on an older one;
    /// then the record that was read is lost, if it was never decided.
    #[must_use]
    pub fn on_overtaken(
        &mut self,
        replica: usize,
        by: Prior,
        actions: &mut Vec<ReadAction>,
    ) -> bool {
        let versions = self.record.as_ref().map(|r| r.version).zip(by.stamp);
        let is_after = versions.is_some_and(|(held, by)| held.is_plain() && by.value.is_plain());
        if self.outcome.is_some() || (self.fetches_left == 0 && is_after) {
            self.on_repaired(replica, actions);
            return true;
        }
        if self.fetches_left == 0 {
            return false;
        }
        self.fetches_left -= 1;
        let wants_record = self.wants_record();
        let asked = &mut self.replicas[replica];
        asked.repairing = None;
        asked.ask_again();
        asked.fetching = wants_record;
        actions.push(if wants_record {
            ReadAction::Fetch { replica }
        } else {
            ReadAction::Contact { replica }
        });
        true
    }

    /// A home is known to be down: it may still reply, but the read does not wait for it.
    pub fn on_down(&mut self, home: usize, actions: &mut Vec<ReadAction>) {
        self.replicas[home].is_down = true;
        self.on_late(home, actions);
    }

    /// A home is late, and so is its stand-in, if it has one. Others are asked, also for the record if
    /// it was requested there. Until the deadline, a stand-in that knows nothing about the key is not
    /// counted for a home that is only late.
    pub fn on_late(&mut self, home: usize, actions: &mut Vec<ReadAction>) {
        if self.outcome.is_some() {
            return;
        }
        let mut is_news = false;
        let mut is_missed = false;
        for (number, replica) in self.replicas.iter_mut().enumerate() {
            if replica.stand_in.map_or(number, |s| s.home) != home {
                continue;
            }
            if replica.is_fetched_from() {
                // Whatever hedges cost: without the record there is no answer.
                replica.is_fetch_late = true;
                is_news = true;
            }
            if replica.is_being_repaired() {
                replica.is_repair_late = true;
                is_news = true;
            }
            if replica.is_waited_for() {
                replica.is_late = true;
                is_news = true;
                is_missed = true;
            }
        }
        if is_missed && self.plan.stand_ins == StandIns::ForEachFailure {
            self.seek(home, actions);
        }
        if is_news {
            self.advance(actions);
        }
    }

    /// Adds the stand-ins of a home, which are asked now. They get the next replica numbers, in this order.
    pub fn on_stand_ins(
        &mut self,
        stand_ins: impl IntoIterator<Item = StandIn>,
        actions: &mut Vec<ReadAction>,
    ) {
        let fetching = self.wants_record();
        let replicas = stand_ins.into_iter().map(|stand_in| Replica {
            state: State::Waiting,
            stand_in: Some(stand_in),
            fetching,
            ..Replica::default()
        });
        let before = self.replicas.len();
        self.replicas.extend(replicas);
        if self.replicas.len() == before {
            self.advance(actions);
        }
    }

    /// The number of homes that may be asked.
    #[must_use]
    pub const fn homes(&self) -> usize {
        self.homes + self.plan.others.more
    }

    /// The number of replicas, including stand-ins.
    #[must_use]
    pub fn replicas(&self) -> usize {
        self.replicas.len()
    }

    /// The stand-in with this number; `None` for a home.
    #[must_use]
    pub fn stand_in(&self, replica: usize) -> Option<StandIn> {
        self.replicas[replica].stand_in
    }

    /// Whether this replica has reported its state.
    #[must_use]
    pub fn has_replied(&self, replica: usize) -> bool {
        self.replicas[replica].has_replied()
    }

    /// Whether this replica is known to hold the state of the reply, or a newer one.
    #[must_use]
    pub fn is_confirmed_by(&self, replica: usize) -> bool {
        let held = self.outcome.and_then(Result::ok).flatten();
        self.replicas[replica].agrees(
            held.map(|held| held.stamp),
            held.is_some_and(|held| held.is_over(self.plan.now)),
        )
    }

    /// Whether the quorum of the reply included stand-ins.
    #[must_use]
    pub const fn was_sloppy(&self) -> bool {
        matches!(self.basis, Basis::StandIns)
    }

    /// Whether fewer than r complete replicas had replied, so that the reply may be stale.
    #[must_use]
    pub const fn was_incomplete(&self) -> bool {
        matches!(self.basis, Basis::Incomplete | Basis::StandIns)
    }

    /// Whether enough homes have replied, but too few of them as complete ones.
    #[must_use]
    pub fn is_unvouched(&self) -> bool {
        self.count(Replica::has_replied) >= self.plan.need
            && self.count(|home| home.is_synced) < self.plan.need
    }

    /// The replicas that were asked are slow: ask one more.
    pub fn on_slow(&mut self, actions: &mut Vec<ReadAction>) {
        if self.outcome.is_some() {
            return;
        }
        if let Some(next) = self.next_idle() {
            self.contact(next, actions);
        } else if self.wants_record()
            && self.record.is_none()
            && self.replicas.iter().any(|replica| replica.fetching)
        {
            let newest = self.newest().map(|summary| summary.stamp);
            self.fetch(
                |state| match state {
                    State::Waiting => true,
                    State::Holds { held, .. } => held.map(|summary| summary.stamp) == newest,
                    State::Idle | State::Out | State::Failed => false,
                },
                actions,
            );
        }
    }

    /// The deadline has passed.
    pub fn on_deadline(&mut self, actions: &mut Vec<ReadAction>) {
        if self.outcome.is_none() {
            // Replicas that are not complete are better than no reply.
            self.is_late = true;
            self.advance(actions);
        }
        if self.outcome.is_none() {
            self.fail(actions);
        }
    }

    /// The caller cannot use the result, and gets this refusal instead.
    pub fn refuse(&mut self, refusal: Refusal) {
        self.outcome = Some(Err(QuorumNotMet {
            need: self.plan.need,
            got: 0,
            refusal: Some(refusal),
        }));
    }

    /// The result for the caller; `None` until [`ReadAction::Finished`].
    #[must_use]
    pub const fn outcome(&self) -> Option<&Result<Option<Summary>, QuorumNotMet>> {
        self.outcome.as_ref()
    }

    /// The record of the reply.
    #[must_use]
    pub fn answered(&self) -> Option<&Record> {
        match &self.answered {
            Answered::Newest => self.record.as_ref(),
            Answered::Earlier(record) => Some(record),
            Answered::Nothing | Answered::Released => None,
        }
    }

    /// The newest whole record seen: what repairs write.
    #[must_use]
    pub const fn record(&self) -> Option<&Record> {
        self.record.as_ref()
    }

    fn advance(&mut self, actions: &mut Vec<ReadAction>) {
        if self.is_final() {
            return;
        }
        self.ask_spared_in_doubt(actions);
        match self.reports {
            Some(_) => self.act_on_reports(actions),
            None => self.act_on_replies(actions),
        }
        self.drop_unneeded_record();
    }

    fn act_on_replies(&mut self, actions: &mut Vec<ReadAction>) {
        if matches!(self.outcome, Some(Err(_))) || !self.has_quorum(actions) {
            return;
        }
        if let Want::States { needs_home } = self.plan.want {
            return self.finish_with_states(needs_home, actions);
        }
        let answer = self.answer();
        let is_over = answer.is_some_and(|summary| summary.is_over(self.plan.now));
        let newest_rank = answer.as_ref().map(rank);
        let newest = answer.map(|summary| summary.stamp);
        let agreeing = self.count(|replica| replica.agrees(newest, is_over));
        let replied = self.count(Replica::has_replied);
        let barred = self.count(|replica| replica.is_barred(newest.filter(|_| !is_over)));
        let disagree = agreeing + barred < replied || self.differs_on_other_side(newest, is_over);
        // Where others have evicted something, a replica that has lost its data may have acknowledged that too.
        let sure = match barred {
            0 => agreeing,
            _ => self.count(|replica| replica.is_complete() && replica.agrees(newest, is_over)),
        };
        let holders = sure + self.stood_in(replied, |r| r.agrees(newest, is_over));
        self.has_disagreed |= disagree;
        let is_judged = holders < self.plan.need || self.plan.strict;
        if is_judged && self.outcome.is_none() && self.has_floor() {
            match self.judge(newest, is_over, actions) {
                FloorVerdict::Met => {}
                FloorVerdict::Open => return,
                verdict @ (FloorVerdict::Missing | FloorVerdict::Ambiguous) => {
                    return self.finish_without(verdict, actions);
                }
            }
        }
        if disagree && self.is_in_progress(newest) {
            return self.start_counting(actions);
        }
        let value_missing = self.wants_record() && self.outcome.is_none() && !is_over;
        if newest.is_some() && (disagree || value_missing) && !self.has_record(newest_rank) {
            if !self.replicas.iter().any(Replica::is_fetched_from) {
                self.fetch(
                    |state| newest.is_some() && state.held().as_ref().map(rank) == newest_rank,
                    actions,
                );
            }
            if self.set_late_homes_aside() {
                self.advance(actions);
            } else if self.is_outrun() {
                self.start_counting(actions);
            } else if self.is_left_to_caller() {
                self.fail(actions);
            }
            return;
        }
        if disagree {
            self.repair_stale(newest, is_over, actions);
            if holders < self.plan.need && self.is_left_to_caller() {
                return self.fail(actions);
            }
        }
        if (holders >= self.plan.need || (!disagree && barred == 0))
            && self.is_known_on_other_side(newest, is_over, actions)
        {
            self.finish(answer, actions);
        }
    }

    /// The state to reply with: the newest one. If plain writes change the key faster than it can be
    /// fetched, it is the newest whole record instead, unless a newer write was acknowledged before the
    /// read began.
    fn answer(&mut self) -> Option<Summary> {
        let newest = self.newest();
        let first = newest.map_or_default(|held| held.stamp);
        let at_first = *self.at_first.get_or_insert(first);
        let is_chased = self.fetches_left == 0 && self.outcome.is_none();
        let Some(known) = self.record.as_ref().filter(|_| is_chased) else {
            return newest;
        };
        let known = Summary::of(known.into());
        let is_plain = |held: Summary| held.stamp <= known.stamp || held.stamp.value.is_plain();
        let is_settled = |r: &Replica| !r.is_fetched_from() && r.held().is_none_or(is_plain);
        let is_enough = known.stamp.value.is_plain()
            && !self.needs_majority(known.stamp)
            && newest.is_some_and(|newest| newest.stamp > known.stamp)
            && known.stamp >= at_first
            && self.replicas.iter().all(is_settled);
        if is_enough { Some(known) } else { newest }
    }

    /// Whether enough replicas have replied; if not, asks others or fails.
    fn has_quorum(&mut self, actions: &mut Vec<ReadAction>) -> bool {
        let complete = self.count(Replica::is_complete);
        if complete >= self.plan.need || matches!(self.outcome, Some(Ok(_))) {
            return true;
        }
        let has_other_homes = self.refusal == Some(Refusal::OtherRing);
        let mut waiting = self.count(Replica::is_waited_for);
        while complete + waiting < self.plan.need
            && let Some(next) = self.next_idle()
        {
            self.contact(next, actions);
            waiting += 1;
        }
        if complete + waiting < self.plan.need && !self.is_late && self.seek_all(actions) {
            return false;
        }
        let has_finished =
            |replica: &Replica| replica.stand_in.is_none() || !replica.is_waited_for();
        // The caller reads again, by an update or from the new homes. This needs no late home.
        let may_reply = |replica: &Replica| match self.is_contended || has_other_homes {
            true => replica.is_waited_for(),
            false => replica.is_waiting(),
        };
        let is_awaited = match self.plan.stand_ins {
            // No stand-in replies for a late home: waiting for it is better than counting an incomplete
            // one.
            StandIns::Never => self.replicas.iter().any(may_reply),
            StandIns::WhereNeeded | StandIns::ForEachFailure => {
                waiting > 0 || !self.replicas.iter().all(has_finished)
            }
        };
        if is_awaited && !self.is_late {
            return false;
        }
        let syncing = self.count(|home| home.has_replied() && !home.is_synced);
        if !self.plan.strict
            && (self.is_sloppy || self.count(Replica::has_replied) >= self.synced_min + syncing)
            && self.replied_or_stood_in() >= self.plan.need.max(self.synced_min + syncing)
        {
            return true;
        }
        if !self.replicas.iter().any(may_reply) && self.outcome.is_none() {
            self.fail(actions);
        }
        false
    }

    /// Requests stand-ins for all homes that are down, late or owed hints, once for each; returns
    /// whether there was any.
    fn seek_all(&mut self, actions: &mut Vec<ReadAction>) -> bool {
        let before = actions.len();
        for home in 0..self.homes {
            let is_owed = self.plan.owed.contains(home);
            let replica = self.replicas[home];
            let is_missing = matches!(replica.state, State::Failed) || replica.is_late;
            let counts = !matches!(replica.state, State::Out);
            if counts && (is_missing || is_owed) {
                self.seek(home, actions);
            }
        }
        actions.len() > before
    }

    fn seek(&mut self, home: usize, actions: &mut Vec<ReadAction>) {
        let bit = 1 << (home % 16);
        if self.plan.stand_ins != StandIns::Never && self.sought & bit == 0 {
            self.sought |= bit;
            actions.push(ReadAction::StandIns { home });
        }
    }

    /// The number of stand-ins for which this is true, up to the number of homes that have not replied.
    fn stood_in(&self, replied: u8, of: impl Fn(&Replica) -> bool) -> u8 {
        let counts = |replica: &&Replica| replica.stand_in.is_some_and(|s| s.counts) && of(replica);
        let stand_ins = self.replicas[self.homes..].iter().filter(counts).count();
        let voters = self.count(|replica| !matches!(replica.state, State::Out));
        stand_ins.min(voters.saturating_sub(replied).into()) as u8
    }

    /// The number of homes that have replied, themselves or by a stand-in.
    fn replied_or_stood_in(&self) -> u8 {
        let replied = self.count(Replica::has_replied);
        let any = self.stood_in(replied, Replica::has_replied);
        let with_state = self.stood_in(replied, |replica| replica.held().is_some());
        let needs_home = self.plan.want != Want::States { needs_home: false };
        if replied == 0 && needs_home && self.plan.stand_ins == StandIns::WhereNeeded {
            // A node that cannot reach any home must not reply that the key does not exist.
            return with_state;
        }
        // Stand-ins that store something for a home count for it, whether or not they know the key.
        if self.is_late || self.plan.stand_ins == StandIns::ForEachFailure {
            return replied + any;
        }
        let is_gone = |replica: &Replica| {
            matches!(replica.state, State::Failed) || (replica.is_waiting() && replica.is_down)
        };
        replied + any.min(with_state + self.count(is_gone))
    }

    const fn has_failed(&self) -> bool {
        matches!(self.outcome, Some(Err(_)))
    }

    fn contact(&mut self, replica: usize, actions: &mut Vec<ReadAction>) {
        self.spared = self.spared.others().with(replica).others();
        self.first_request(replica);
        actions.push(ReadAction::Contact { replica });
    }

    fn first_request(&mut self, replica: usize) {
        let wants_record = self.wants_record() && self.record.is_none();
        let is_fetching = self.replicas.iter().any(Replica::is_fetched_from);
        let state = &mut self.replicas[replica];
        if !matches!(state.state, State::Out) {
            state.state = State::Waiting;
            state.fetching = wants_record && (self.plan.frugal || !is_fetching);
        }
    }

    fn next_idle(&self) -> Option<usize> {
        self.replicas[..self.homes]
            .iter()
            .position(|replica| matches!(replica.state, State::Idle))
    }

    /// Asks the first replica that has a fitting state and is not being asked for the record already.
    fn fetch(&mut self, fits: impl Fn(&State) -> bool, actions: &mut Vec<ReadAction>) {
        let candidate = self
            .replicas
            .iter()
            .position(|r| !r.fetching && fits(&r.state));
        match candidate {
            Some(replica) if self.fetches_left > 0 => {
                self.fetches_left -= 1;
                self.replicas[replica].fetching = true;
                actions.push(ReadAction::Fetch { replica });
            }
            // The key keeps changing faster than it can be fetched: see `answer`.
            Some(_) | None => {}
        }
    }

    fn repair_stale(
        &mut self,
        newest: Option<Stamp>,
        is_over: bool,
        actions: &mut Vec<ReadAction>,
    ) {
        for (number, replica) in self.replicas.iter_mut().enumerate() {
            // What a stand-in stores is for a home, not for itself.
            let is_stale = replica.stand_in.is_none()
                && replica.has_replied()
                && !replica.agrees(newest, is_over)
                && !replica.is_barred(newest);
            if is_stale && replica.repairing.is_none() {
                replica.repairing = newest;
                replica.is_repair_late = false;
                actions.push(ReadAction::Repair { replica: number });
            }
        }
    }

    /// The number of homes for which this is true.
    fn count(&self, of: impl Fn(&Replica) -> bool) -> u8 {
        count(&self.replicas[..self.homes], of)
    }

    /// The newest state that any replica has reported so far.
    #[must_use]
    pub fn newest(&self) -> Option<Summary> {
        let mut newest: Option<&Summary> = None;
        for replica in &self.replicas {
            if let State::Holds {
                held: Some(held), ..
            } = &replica.state
                && newest.is_none_or(|known| is_newer(held, known))
            {
                newest = Some(held);
            }
        }
        newest.copied()
    }

    fn has_record(&self, newest: Option<(Stamp, bool)>) -> bool {
        self.record.as_ref().map(rank_of) >= newest
    }
}

impl ReadOp {
    pub(super) fn finish(&mut self, answer: Option<Summary>, actions: &mut Vec<ReadAction>) {
        if self.outcome.is_some() {
            return;
        }
        self.basis = if self.count(Replica::has_replied) < self.plan.need {
            Basis::StandIns
        } else if self.count(Replica::is_complete) < self.plan.need {
            Basis::Incomplete
        } else {
            Basis::Complete
        };
        self.outcome = Some(Ok(answer));
        actions.push(ReadAction::Finished);
    }

    pub(super) fn fail(&mut self, actions: &mut Vec<ReadAction>) {
        let got = if self.plan.strict {
            self.count(Replica::is_complete)
        } else {
            self.replied_or_stood_in()
        };
        let error = QuorumNotMet {
            need: self.plan.need,
            // Enough may have replied, but then too few of them have confirmed the newest state.
            got: got.min(self.plan.need.saturating_sub(1)),
            refusal: self.refusal,
        };
        self.outcome = Some(Err(error));
        actions.push(ReadAction::Finished);
    }
}

/// If a key changes between the reply with its stamp and the fetch, it is fetched again, but only so
/// often.
const FETCHES_PER_REPLICA: u8 = 2;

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
