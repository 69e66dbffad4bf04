//! Lends partitions and takes them back: [`LoanSurvey`] decides, and this asks the members and proposes the epochs.

use std::sync::atomic::Ordering;
use std::time::Duration;

use tracing::{info, warn};

use super::losses::lasted;
use super::seen::{ABANDON_AFTER, Seen};
use super::{Electorate, PAUSE_IN_CHANGE, PROGRESS_MAX, RingChanges};
use crate::epoch::permits::{ask_for_census, own_loan_census};
use crate::image::holders;
use quorate_core::ring::{LoanStage, Loans, Phase, RingRecord, View};
use quorate_core::wire::{LoanCensus, Operation};
use quorate_protocol::loan::{LOANS_SINCE, LoanSurvey, RETURN_MAX, ReturnPace, can_lend, deserted};

impl RingChanges {
    /// Whether the ring of this epoch should demand permits and make loans. `None`: its members disagree, or have not said.
    pub(super) fn wants_loans(&self, record: &RingRecord) -> Option<bool> {
        let replica = &self.service.replica;
        if record.continues()
            || !can_lend(&record.members, self.quorum)
            || !replica.versions.all_know(LOANS_SINCE)
        {
            return Some(false);
        }
        let loads = self.directory.loads();
        let others = record
            .members
            .iter()
            .filter(|member| member.holds_data() && member.id != self.self_id);
        let is_sloppy = replica.takes_last_copies.load(Ordering::Relaxed);
        let mut loads = others.map(|member| {
            loads
                .get(&member.id)
                .filter(|load| !load.version.is_empty())
        });
        let agree =
            loads.all(|load| load.is_some_and(|load| load.details.takes_last_copies == is_sloppy));
        agree.then_some(!is_sloppy && !self.continues)
    }

    /// The next epoch, with permits and loans turned on or off as is wanted. `before`: the present one.
    pub(super) fn with_loan_policy(
        &self,
        next: RingRecord,
        before: Option<&RingRecord>,
        seen: &Seen,
    ) -> RingRecord {
        let Some(loans) = self.loans_for(&next, before, seen) else {
            return next;
        };
        next.with_loans(loans)
    }

    /// `None`: they stay as they are.
    #[expect(clippy::option_option, reason = "the inner one is that of the record")]
    pub(super) fn loans_for(
        &self,
        next: &RingRecord,
        before: Option<&RingRecord>,
        seen: &Seen,
    ) -> Option<Option<Loans>> {
        let have_all_stored = |before: &RingRecord| {
            let mut members = before
                .members
                .iter()
                .filter(|member| member.holds_data() && next.member(&member.id).is_some());
            before.loans().is_some()
                && members.all(|member| {
                    seen.progress
                        .get(&member.id.tag())
                        .is_some_and(|progress| progress.epoch == before.epoch)
                })
        };
        let are_known = before.is_none_or(have_all_stored);
        match (next.loans(), self.wants_loans(next)?) {
            (Some(loans), false) if loans.open.is_empty() => Some(None),
            (Some(loans), true) if loans.are_known || !are_known => None,
            (_, true) => Some(Some(Loans {
                are_known,
                open: Vec::new(),
            })),
            (_, false) => None,
        }
    }

    /// Whether a loan is open, or some partition needs one.
    pub(super) fn has_loan_work(record: &RingRecord, view: &View) -> bool {
        let may_begin =
            record.phase == Phase::Stable && record.loans().is_some_and(|loans| loans.are_known);
        let is_deserted = || {
            deserted(view, |home| view.is_reachable(home))
                .next()
                .is_some()
        };
        !record.open_loans().is_empty() || (may_begin && !view.is_whole() && is_deserted())
    }

    /// Proposes the next step of a loan, if one is due. `Some`: other changes must wait, and so long until the next round.
    pub(super) async fn lend(&self, record: &RingRecord, seen: &mut Seen) -> Option<Duration> {
        let view = self.view.borrow().clone();

        Self::has_loan_work(record, &view).then_some(())?;
        if view.version() != record.epoch {
            return Some(PAUSE_IN_CHANGE);
        }
        let unlent = view.unlent();
        let (survey, are_all_current) = self.loan_survey(record, &unlent).await;
        let lasts = lasted(&mut seen.loan_since, record.epoch, self.now());
        let is_between = record
            .open_loans()
            .iter()
            .any(|loan| loan.stage != LoanStage::Lent);
        // A member that is about to act by this epoch must not be taken for absent.
        if !are_all_current && lasts < PROGRESS_MAX {
            return Some(PAUSE_IN_CHANGE);
        }
        // Members that are started one after the other would cost the ring its cache keys.
        let has_started =
            self.has_seen_all.load(Ordering::Relaxed) || self.now() >= self.started + ABANDON_AFTER;
        let wanted =
            Vec::from_iter(deserted(&view, |home| view.is_reachable(home)).filter(|_| has_started));
        let pace = &mut seen.return_pace;
        let next = survey
            .opening()
            .or_else(|| {
                let next = survey.ending(lasts >= pace.time_max())?;
                let stuck = survey.stuck();
                if stuck.is_some() {
                    warn!("homes have not copied their lent partitions in time: check their memory, disks and network");
                }
                pace.on_step(lasts, stuck);
                if next.open_loans().is_empty() {
                    *pace = ReturnPace::default();
                }
                Some(next)
            })
            .or_else(|| survey.closing(wanted.iter().copied()))
            .or_else(|| survey.voiding())
            .or_else(|| survey.returning(pace.count(self.returned_at_once(&view), lasts), pace.failed()));
        let Some(next) = next else {
            let is_soon = is_between
                || (!wanted.is_empty() && survey.present.len() >= self.quorum.n().into());
            return is_soon
                .then_some(RETRY_AFTER)
                .filter(|_| is_between || self.begins_soon(seen));
        };
        self.propose(next, Electorate::after(record), seen).await;
        if let Some(decided) = self.proposing.keeper.record() {
            log_loans(record, &decided);
        }
        Some(Duration::ZERO)
    }

    /// Whether the permits of members that have gone away may be about to end.
    fn begins_soon(&self, seen: &Seen) -> bool {
        !seen.is_calm(self.now(), RETURN_MAX)
    }

    /// The replies of the members, and whether all that have replied act by the present epoch.
    async fn loan_survey<'a>(
        &self,
        record: &'a RingRecord,
        view: &'a View,
    ) -> (LoanSurvey<'a>, bool) {
        let node = &self.proposing.node;
        let peers = Vec::from_iter(
            holders(view).filter(|member| *member != node.self_tag && view.is_reachable(*member)),
        );
        let mut present =
            ask_for_census::<LoanCensus>(node, &Operation::LoanCensus, &peers, PROGRESS_MAX).await;
        present.insert(
            node.self_tag,
            own_loan_census(&self.service, &self.proposing.keeper),
        );
        let replies = present.len();
        present.retain(|_, census| census.epoch == record.epoch);
        let are_all_current = present.len() == replies;
        let clock = node.clock.tick(node.env.clock.wall());
        (
            LoanSurvey {
                record,
                view,
                present,
                clock,
            },
            are_all_current,
        )
    }

    /// How many partitions return in the first step, if they are as large as those of this node. Their requests wait meanwhile.
    fn returned_at_once(&self, view: &View) -> usize {
        let held = view.homes_held(self.self_id.tag()) as u64;
        let bytes = self.service.replica.shared_store().bytes();
        (held * RETURN_BYTES / bytes.max(RETURN_BYTES / 8)).max(1) as usize
    }
}

fn log_loans(before: &RingRecord, after: &RingRecord) {
    let [before, after] = [before, after].map(|record| {
        let loans = record
            .open_loans()
            .iter()
            .filter(|loan| loan.stage != LoanStage::Closing);
        loans.map(|loan| loan.keepers.len()).sum::<usize>()
    });
    if after > before {
        warn!(
            partitions = after,
            "stand-ins keep the partitions whose homes are away: see `quorate ring status`"
        );
    } else if after == 0 && before > 0 {
        info!("all lent partitions are back with their homes");
    }
}

const RETRY_AFTER: Duration = Duration::from_millis(100);

/// About what homes copy in a fraction of a second.
const RETURN_BYTES: u64 = 8 * 1024 * 1024;
