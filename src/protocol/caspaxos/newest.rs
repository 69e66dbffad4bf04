//! What the promises of homes say about the state of a key.

use super::votes::Vote;
use super::{Lineage, Promise, UpdatePlan, overwritten};
use crate::quorum::{Replicas, count};
use quorate_core::model::{Stamp, Version};

/// The newest version among these promises, how many homes hold it, and up to which version others have evicted.
fn newest_version(promises: &[&Promise]) -> (Option<Stamp>, u8, Version) {
    let newest = promises.iter().filter_map(|promise| promise.stamp()).max();
    let holders = count(promises, |promise| promise.stamp() == newest);
    let floor = promises.iter().map(|promise| promise.floor).max();
    (newest, holders, floor.unwrap_or_default())
}

/// Whether a newer state may have been decided and evicted: a home that holds nothing has evicted something as new as
/// the newest state, which no majority holds.
pub(super) fn is_doubtful(promises: &[&Promise], need: u8) -> bool {
    let (newest, holders, floor) = newest_version(promises);
    newest.is_some_and(|newest| newest.value <= floor) && holders < need
}

/// Whether recent updates made the newest state, but none of the homes that have promised knows which.
///
/// A read may have written the state back from the only home that had accepted it. Without its lineage, the proposer of
/// these updates could not find out that they were applied.
pub(super) fn lacks_lineage(
    votes: &[Option<Vote<Promise>>],
    plan: &UpdatePlan,
    ballot: Version,
) -> bool {
    let all = votes.iter().flatten().filter_map(Vote::yes);
    let is_recent = |version: Version| {
        ballot.hlc.millis().0.saturating_sub(version.hlc.millis().0) < RETRIED_MS_MAX
    };
    if plan.is_ordered {
        return overwritten::gap(votes, plan).is_some_and(is_recent)
            || overwritten::may_be_locked(votes, plan);
    }
    let Some(newest) = all.clone().filter_map(|promise| promise.stamp()).max() else {
        return false;
    };
    let applied = newest.value;
    let mut of_newest = all.filter(|promise| promise.stamp() == Some(newest));
    applied.node == applied.node.of_updates()
        && is_recent(applied)
        && of_newest.all(|promise| promise.lineage.known_from() >= applied.hlc)
}

/// The newest state that homes returned, and whether it is decided: all of these homes hold it, and they are a
/// majority.
///
/// A state that may be outdated counts as evicted (see `store::evict`): then the key has no value. This is decided only
/// when a majority has accepted it, unless all homes hold nothing. Otherwise a home that did not reply could show the
/// value later.
pub(super) fn newest(promises: Replicas<Promise>, plan: &UpdatePlan) -> (Promise, bool) {
    let by_reference: Replicas<&Promise> = promises.iter().collect();
    let (stamp, holders, floor) = newest_version(&by_reference);
    let is_evicted = is_doubtful(&by_reference, plan.need);
    drop(by_reference);
    let all = promises.len();
    let Some(stamp) = stamp.filter(|_| !is_evicted) else {
        let known_from = promises.iter().map(|promise| promise.lineage.known_from());
        let known_from = known_from.chain([floor.hlc]).max().unwrap_or_default();
        let nothing = Promise {
            lineage: Lineage::unknown_until(known_from),
            floor,
            record: None,
        };
        let informing = (0..plan.homes).filter(|home| plan.informs(*home)).count();
        let is_decided = !is_evicted && (floor == Version::default() || all >= informing);
        return (nothing, is_decided && all > 0);
    };
    let of_newest = promises
        .into_iter()
        .filter(|promise| promise.stamp() == Some(stamp));
    // For the same state, one home may know more of its lineage than the others.
    let newest = of_newest.reduce(|a, b| match b.lineage.knows_more_than(&a.lineage) {
        true => b,
        false => a,
    });
    (newest.unwrap_or_default(), usize::from(holders) == all)
}

/// Most updates are not retried for longer.
const RETRIED_MS_MAX: u64 = 2_000;
