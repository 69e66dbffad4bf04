//! What a proposer makes of results that plain writes have replaced on some homes.
//!
//! The newest lineage counts even if its result is gone and was never decided: its updates then take effect just before
//! the write that has replaced it. They had begun before that write completed, because a majority promised their ballot
//! before it took the write.
//!
//! The same holds for a flush.

use super::votes::Vote;
use super::{Lineage, Promise, UpdatePlan};
use crate::quorum::{Replicas, count};
use quorate_core::model::{Kind, LineageScope, Stamp, Version};

type Votes = [Option<Vote<Promise>>];

/// The lineages that homes have returned, with the numbers of these homes.
pub(super) struct HomeLineages(Replicas<(usize, Lineage)>);

/// Takes the lineages out of the promises. `None`: each belongs to the record beside it.
pub(super) fn take_lineages(votes: &mut Votes, plan: &UpdatePlan) -> Option<HomeLineages> {
    let lineages = votes
        .iter_mut()
        .enumerate()
        .filter_map(|(home, vote)| match vote {
            Some(Vote::Yes(promise)) => Some((home, std::mem::take(&mut promise.lineage))),
            Some(Vote::No) | None => None,
        });
    plan.is_ordered.then(|| HomeLineages(lineages.collect()))
}

impl HomeLineages {
    /// The lineage of the state with this stamp, and whether a majority holds it.
    pub(super) fn newest(self, state: Option<Stamp>, plan: &UpdatePlan) -> (Lineage, bool) {
        let lineages = self.0.iter().map(|(home, lineage)| (*home, lineage));
        let ballot = match newest_ballot(lineages.clone(), state, plan) {
            Ok(ballot) => ballot,
            Err(gap) => return (Lineage::unknown_until(gap.hlc), false),
        };
        let holds = |home| {
            lineages
                .clone()
                .any(|(voter, lineage)| voter == home && scope_of(lineage).ballot == Some(ballot))
        };
        let is_decided = plan.voters.count(plan.homes, holds) >= plan.need;
        let mut lineages = self.0.into_iter().map(|(_, lineage)| lineage);
        let newest = lineages
            .find(|lineage| scope_of(lineage).ballot == Some(ballot))
            .unwrap_or_default();
        (newest.carried_on(), is_decided)
    }
}

/// The ballot up to which only further homes can say what was applied.
pub(super) fn gap(votes: &Votes, plan: &UpdatePlan) -> Option<Version> {
    let state = promises(votes)
        .filter_map(|(_, promise)| promise.stamp())
        .max();
    let lineages = promises(votes).map(|(home, promise)| (home, &promise.lineage));
    let gap = newest_ballot(lineages, state, plan).err();
    gap.filter(|gap| *gap > Version::default())
}

/// The ballot of the lineage that counts for a state. `Err`: a result up to this one may be decided, and none of
/// these homes has its lineage.
fn newest_ballot<'a, L: Iterator<Item = (usize, &'a Lineage)> + Clone>(
    lineages: L,
    state: Option<Stamp>,
    plan: &UpdatePlan,
) -> Result<Version, Version> {
    let version = state.map(|state| state.value);
    let informing = lineages.clone().filter(|(home, _)| plan.informs(*home));
    let mut bounds: Replicas<Version> = informing
        .map(|(_, lineage)| scope_of(lineage).newest)
        .collect();
    bounds.sort_unstable();
    // Every decided result was held by a home of any majority, so the one that has missed the least is enough.
    let of_majority = bounds.into_iter().take(plan.need.into()).next_back();
    let least = of_majority
        .max(version.filter(|version| !version.is_plain()))
        .unwrap_or_default();
    // A result that is newer than the state was evicted before it was decided.
    let ballots = lineages.filter_map(|(_, lineage)| {
        scope_of(lineage)
            .ballot
            .filter(|ballot| !lineage.is_flushed() || *ballot <= least)
    });
    let newest = ballots
        .filter(|ballot| version.is_none_or(|version| *ballot <= version))
        .max();
    newest.filter(|newest| *newest >= least).ok_or(least)
}

/// Leaves out the homes that have missed a lock and taken a newer write, if a majority is locked. That majority refuses the
/// write, so nobody has seen it, and it follows the transaction as an update. Returns whether there were any.
pub(super) fn skip_writes_past_lock(votes: &mut Votes, plan: &UpdatePlan) -> bool {
    let Some((lock, _)) = passed_lock(votes, plan).filter(|(_, locked)| *locked >= plan.need)
    else {
        return false;
    };
    for vote in votes.iter_mut().flatten() {
        if vote
            .yes()
            .is_some_and(|promise| promise.stamp() > Some(lock))
        {
            *vote = Vote::No;
        }
    }
    true
}

/// Whether the homes that have not promised yet decide which counts: a lock, or a newer write that has missed it.
pub(super) fn may_be_locked(votes: &Votes, plan: &UpdatePlan) -> bool {
    passed_lock(votes, plan).is_some_and(|(_, locked)| locked < plan.need)
}

/// The newest lock and the number of locked homes, if there are newer records and all of them are writes that were sent once.
fn passed_lock(votes: &Votes, plan: &UpdatePlan) -> Option<(Stamp, u8)> {
    let records =
        promises(votes).filter_map(|(home, promise)| Some((home, promise.record.as_ref()?)));
    let locks = records
        .clone()
        .filter(|(_, record)| record.kind == Kind::Locked);
    let lock = locks.clone().map(|(_, record)| record.stamp()).max()?;
    let mut newer = records
        .filter(|(_, record)| record.stamp() > lock)
        .peekable();
    let is_passed =
        newer.peek().is_some() && newer.all(|(_, record)| record.version.is_sent_once());
    (plan.is_ordered && is_passed).then(|| (lock, count(locks, |(home, _)| plan.informs(home))))
}

fn promises(votes: &Votes) -> impl Iterator<Item = (usize, &Promise)> + Clone {
    let homes = votes.iter().enumerate();
    homes.filter_map(|(home, vote)| Some((home, vote.as_ref()?.yes()?)))
}

fn scope_of(lineage: &Lineage) -> LineageScope {
    lineage.scope().unwrap_or_default()
}
