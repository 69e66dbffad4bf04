//! When the next epoch of the ring may begin.
//!
//! **Why two requests on one key always have a home in common.** Nodes learn of an epoch at different times, so requests
//! of nodes in different epochs meet. Of two epochs that follow each other, both know a side of the change on which the
//! one reads and the other writes a quorum: the homes before the change at first, and those after it from
//! [`Phase::Switching`] on. Two epochs that are further apart could have no home in common. So an epoch begins only behind
//! a *fence*: in each partition that moves, so many homes have stored the present epoch that those left are no quorum.
//! Homes refuse requests that ask or inform other homes than their own epoch does. A node that was asleep for a long time
//! therefore finds no quorum, and learns of the present epoch.
//!
//! - *The two sides of a split*: an epoch needs the votes of a majority, so only one side can make one.
//! - *A node restarted with the disk that it had*, however long ago, knows what it had stored, and no fence has counted it
//!   for more. With an empty disk it is another voter, and waits for the present epoch before it serves.
//! - *A disk restored from a backup or a snapshot* is **not safe**, and must be emptied instead. The node is the same voter,
//!   but has forgotten the votes and epochs that it has stored since. If there were none, the ring is not affected. It
//!   cannot begin a second ring, and its records do not count, because each start copies them again. It takes over the
//!   present epoch from any node that it reaches. But until then, together with nodes that have missed the same epochs, it
//!   can decide one of these a second time, or form a quorum behind a fence. And if an epoch is being decided, it can vote
//!   against its own earlier vote. A comparison with what peers remember would not prevent that: the harm is done while
//!   those that know better are out of reach. But two values of one epoch do not stay unnoticed. Nodes gossip a fingerprint of
//!   theirs, and `doctor` reports a difference. Any later epoch, also a forced one, replaces both.
//! - *Two changes asked for at once*: a change begins only when the one before has ended. Nodes that come and go
//!   meanwhile are in the next one together.
//! - *The voters change too*: each epoch names those that decide the next one.
//! - *An aborted change* goes back through the same epochs, behind the same fence. But it would never end if new homes that
//!   are lost had to know an epoch. So those that nobody has reached for half a minute are not waited for: if they run
//!   somewhere after all, clients there may read outdated values until they can be reached.
//! - *A new home that cannot be reached* holds up the change: without its copy, a write could be left on a single home. If
//!   it is a node that joins, the change is aborted after half a minute, or when it has restarted several times. If it is a
//!   member already, the change goes on when all others have been complete for half a minute, or no dead node could be
//!   removed while another one is dead. Anti-entropy has then had time to give the homes that stay what they had missed,
//!   and the missing one counts as restarted empty.
//! - *A change that cannot end* without members that are down ([`is_blocked`]) does not begin: requests would need a quorum
//!   of next homes that has none, and the removal of those members would wait behind it. If they go down later, it is
//!   rolled back after half a minute. No administrator has decided that, so it gives up nothing: see [`may_roll_back`].
//!   So a change that is switching stays where it is while the members that are down could form a quorum.
//! - *Lost nodes that are removed* can be a quorum if r or w is less than a majority. After half a minute the change goes on
//!   without them. It always waits for a majority of the homes: to remove so many at once takes `--force`.
//!
//! **What is left out, and why that is safe.**
//!
//! - *A home serves plain requests of a later epoch before it has stored that one.* A fence has to stop callers that are
//!   behind, and it counts only stored epochs. A caller that is ahead has chosen its quorums by a decided epoch. The home
//!   takes its write only if it is a home by its own epoch too, and reports to a read whether it is complete. That report
//!   could be wrong only if it has lost the partition and got it back, which takes three epochs: so it refuses reads from
//!   that far ahead. Votes on updates and copies of partitions need equal epochs.
//! - *The epoch travels beside a refusal, not in it.* That of a large ring has tens of kilobytes, and many requests are refused
//!   at once. So a home sends it in a request of its own, a few times per second at most.
//!   The caller stores it, and retries within the same request. A home that is behind its caller gets the
//!   epoch from it in the same way.
//! - *Promises and lineages are not copied.* A new home promises no ballot from before its copy, and treats updates from
//!   before a record's version as possibly applied. Of evicted keys it gets the floor.
//! - *Requests do not carry the ID of the ring.* They go only to members of the caller's ring. Nodes publish the ID in
//!   gossip, and send no requests to a node with another one. The gap: a node of a second ring that has the name of a
//!   member gets requests until its first gossip has arrived. Epochs do carry the ID, so rings never merge.
//! - *An epoch does not list the homes of its fence.* Each proposer checks the fence before it proposes a value of its own, and
//!   a value that it finds at a voter was checked by its proposer. A fence stays complete, because stored epochs only grow.
//!   The list would help only against members that lie.
//! - *An epoch carries the last eight stable ones*, not all that a node may have missed. From these the node finds the
//!   partitions that it had lost meanwhile. If it has missed more, it clears all partitions and copies them again. More
//!   would only save copies, and each one is a whole list of members.
//! - *`--force` keeps the ID of the ring*, and skips a million epochs. So lost nodes that come back take over the forced
//!   epoch and drop what they are no home of. With a new ID they would go on as a second ring. The remaining homes stay
//!   complete: the writes that they may lack are those that the command gives up, and it counts these partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_core::model::{NodeTag, PartitionId, Quorum};
use quorate_core::ring::{MemberState, Phase, View};

/// What a node has replied about its part in a change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RingProgress {
    /// The epoch that the node has stored and uses.
    pub epoch: u64,
    /// The number of the node's data directory.
    pub disk: u64,
    /// The number of partitions that the node has not copied completely.
    pub missing: u32,
    /// How many nodes it holds hints for that it stored before this epoch. Those for homes that are down and stay count only
    /// if this node leaves.
    /// One more while read leases of an earlier epoch may be in use.
    pub hints: u64,
}

/// What the nodes have replied.
pub type RingProgresses = BTreeMap<NodeTag, RingProgress>;

/// Whether the next phase of a change may begin. `view` is the ring of the present epoch.
/// `complete_for`: for how long the nodes that are complete in it have been so.
/// `is_lost`: nobody has reached this node for a long time.
#[must_use]
pub fn may_advance(
    view: &View,
    progress: &RingProgresses,
    quorum: Quorum,
    complete_for: Duration,
    is_lost: impl Fn(NodeTag) -> bool,
) -> bool {
    let is_removed = |home| is_leaving(view, home) && is_lost(home);
    let are_hints_delivered = || progress.values().all(|progress| progress.hints == 0);
    let is_copied = |partition| {
        view.others(partition).is_none()
            || is_copied(view, partition, progress, quorum, complete_for)
    };
    // This is called many times while partitions are copied. The first check then ends at once, unlike the others.
    (view.phase() != Phase::Copying
        || (are_hints_delivered() && view.params().partitions.all().all(is_copied)))
        && has_fence(view, quorum, |home| knows(view, progress, home), is_removed)
}

/// Whether the present phase of a change cannot end while these members are down, whatever the others do.
#[must_use]
pub fn is_blocked(view: &View, quorum: Quorum, down: &BTreeSet<NodeTag>) -> bool {
    if down.is_empty() {
        return false;
    }
    let is_up = |home: NodeTag| !down.contains(&home);
    let is_short = |next: &[NodeTag]| {
        next.iter().filter(|home| is_up(**home)).count() < complete_needed(quorum, next)
    };
    let partitions = view.params().partitions.all();
    let mut moving = partitions.filter_map(|partition| view.others(partition));
    (view.phase() == Phase::Copying && moving.any(is_short))
        || !has_fence(view, quorum, is_up, |home| is_leaving(view, home))
}

/// Whether a change that is blocked may go back one phase. `has_just_begun`: the epoch before this one was stable.
/// `is_removed`: nobody has reached this node for a long time, and its removal was requested.
///
/// If the change has just begun, no node has ever read from the next homes, and all have written to the present ones. So
/// it needs no fence. Otherwise it needs the same one as a step forward.
#[must_use]
pub fn may_roll_back(
    view: &View,
    progress: &RingProgresses,
    quorum: Quorum,
    has_just_begun: bool,
    is_removed: impl Fn(NodeTag) -> bool,
) -> bool {
    has_just_begun || has_fence(view, quorum, |home| knows(view, progress, home), is_removed)
}

/// Whether a change may go back one phase. `is_lost`: nobody has reached this node for so long that it is not waited for.
#[must_use]
pub fn may_abort(
    view: &View,
    progress: &RingProgresses,
    quorum: Quorum,
    is_lost: impl Fn(NodeTag) -> bool,
) -> bool {
    let is_known = |home| knows(view, progress, home) || is_lost(home);
    is_fenced(view, smallest(quorum), is_known)
}

/// Whether a node acts by the present epoch.
fn knows(view: &View, progress: &RingProgresses, tag: NodeTag) -> bool {
    let progress = progress.get(&tag);
    progress.is_some_and(|progress| progress.epoch == view.version())
}

fn is_leaving(view: &View, tag: NodeTag) -> bool {
    view.member(tag)
        .is_some_and(|member| member.state == MemberState::Leaving)
}

/// Whether no majority is left in earlier epochs, and no smaller quorum without nodes that are removed.
fn has_fence(
    view: &View,
    quorum: Quorum,
    is_known: impl Fn(NodeTag) -> bool,
    is_removed: impl Fn(NodeTag) -> bool,
) -> bool {
    is_fenced(view, quorum.majority_of_n(), &is_known)
        && is_fenced(view, smallest(quorum), |home| {
            is_known(home) || is_removed(home)
        })
}

/// How many of the next homes of a partition must be complete: enough for every quorum.
fn complete_needed(quorum: Quorum, next: &[NodeTag]) -> usize {
    let need = quorum.r().max(quorum.w()).max(quorum.majority_of_n());
    usize::from(need).min(next.len())
}

/// The size of the smallest quorum.
fn smallest(quorum: Quorum) -> u8 {
    quorum.r().min(quorum.w()).min(quorum.majority_of_n())
}

/// Whether fewer than `fewest` homes are left in earlier epochs, on both sides of each partition that moves.
fn is_fenced(view: &View, fewest: u8, is_known: impl Fn(NodeTag) -> bool) -> bool {
    let is_fenced = |homes: &[NodeTag]| {
        let known = homes.iter().filter(|&&home| is_known(home)).count();
        known > homes.len().saturating_sub(usize::from(fewest))
    };
    view.params().partitions.all().all(|partition| {
        let others = view.others(partition);
        others.is_none_or(|others| is_fenced(view.homes(partition)) && is_fenced(others))
    })
}

/// Whether the next homes of a partition can serve its reads: all new ones have copied it, and enough are complete.
fn is_copied(
    view: &View,
    partition: PartitionId,
    progress: &RingProgresses,
    quorum: Quorum,
    complete_for: Duration,
) -> bool {
    let next = view.others(partition).unwrap_or_default();
    let is_complete = |tag: &&NodeTag| {
        let progress = progress.get(tag);
        progress.is_some_and(|progress| progress.epoch == view.version() && progress.missing == 0)
    };
    let is_awaited = |tag: &NodeTag| {
        view.member(*tag).is_some_and(|member| {
            // A write may be on the home that a new one replaces and on only one other. A home that stays keeps what it has.
            let is_new = !view.homes(partition).contains(tag);
            let is_joining = member.state == MemberState::Joining;
            member.reachable || is_joining || (is_new && complete_for < REPAIRED_AFTER)
        })
    };
    let complete = next.iter().filter(is_complete).count();
    let are_enough = complete >= complete_needed(quorum, next);
    are_enough && next.iter().all(|tag| !is_awaited(tag) || is_complete(&tag))
}

/// Several rounds of anti-entropy.
const REPAIRED_AFTER: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::NodeId;
    use quorate_core::ring::{Member, Partitions, RingParams};

    fn member(name: &str, state: MemberState) -> Member {
        Member {
            state,
            ..Member::new(name.parse().unwrap())
        }
    }

    /// `d` replaces `a`.
    fn change(phase: Phase) -> (View, RingProgresses) {
        change_with(phase, MemberState::Joining)
    }

    /// `a` leaves, and `d` is in this state.
    fn change_with(phase: Phase, of_d: MemberState) -> (View, RingProgresses) {
        use MemberState::{Leaving, Up};
        let members = [("a", Leaving), ("b", Up), ("c", Up), ("d", of_d)];
        let members: Vec<_> = members.map(|(name, state)| member(name, state)).to_vec();
        let params = RingParams {
            cluster: "blue".to_owned(),
            partitions: Partitions::new(16).unwrap(),
            n: 3,
        };
        let view = View::new(params, members.clone()).turn(2, phase, members);
        let of = |member: &Member| {
            let progress = RingProgress {
                epoch: 2,
                ..RingProgress::default()
            };
            (member.tag, progress)
        };
        let progress = view.members().iter().map(of).collect();
        (view, progress)
    }

    #[test]
    fn an_epoch_ends_when_no_older_one_has_a_quorum_left_and_all_is_copied() {
        let quorum = Quorum::majority(3).unwrap();
        let tag = |name: &str| name.parse::<NodeId>().unwrap().tag();
        for phase in [Phase::Copying, Phase::Switching] {
            let (view, all) = change(phase);
            let may = |change: &dyn Fn(&mut RingProgresses)| {
                let mut progress = all.clone();
                change(&mut progress);
                may_advance(&view, &progress, quorum, Duration::ZERO, |_| false)
            };
            assert!(may(&|_| {}));
            // With one home in an older epoch there is no quorum of those, with two there is.
            let is_copying = phase == Phase::Copying;
            assert!(may(&|progress| _ = progress.remove(&tag("a"))));
            assert!(!may(&|progress| {
                progress.remove(&tag("a"));
                progress.get_mut(&tag("b")).unwrap().epoch = 1;
            }));
            let missing = may(&|progress| progress.get_mut(&tag("d")).unwrap().missing = 1);
            assert_eq!(missing, !is_copying);
            let hints = may(&|progress| progress.get_mut(&tag("c")).unwrap().hints = 1);
            assert_eq!(hints, !is_copying);
        }
    }

    #[test]
    fn a_change_waits_for_a_new_home_that_cannot_be_reached() {
        let quorum = Quorum::majority(3).unwrap();
        let may = |down: &str, state: MemberState, complete_for: Duration| {
            let (view, mut progress) = change_with(Phase::Copying, state);
            let down: NodeId = down.parse().unwrap();
            progress.remove(&down.tag());
            let view = view.with_reachability(|id| *id != down);
            may_advance(&view, &progress, quorum, complete_for, |_| true)
        };
        assert!(!may("d", MemberState::Joining, REPAIRED_AFTER));
        assert!(may("b", MemberState::Joining, Duration::ZERO), "it stays");
        assert!(!may("d", MemberState::Up, Duration::ZERO));
        assert!(may("d", MemberState::Up, REPAIRED_AFTER));
    }

    #[test]
    fn a_lost_node_is_removed_although_it_is_a_quorum() {
        let (view, mut progress) = change(Phase::Switching);
        let [a, b] = ["a", "b"].map(|name| name.parse::<NodeId>().unwrap().tag());
        let quorum = Quorum::new(3, 1, 3).unwrap();
        progress.remove(&a);
        assert!(!may_advance(
            &view,
            &progress,
            quorum,
            Duration::ZERO,
            |_| false
        ));
        assert!(may_advance(
            &view,
            &progress,
            quorum,
            Duration::ZERO,
            |_| true
        ));
        progress.remove(&b);
        assert!(!may_advance(
            &view,
            &progress,
            quorum,
            Duration::ZERO,
            |_| true
        ));
    }

    #[test]
    fn a_blocked_change_goes_back_only_behind_a_fence_once_reads_may_have_switched() {
        let [b, c] = ["b", "c"].map(|name| name.parse::<NodeId>().unwrap().tag());
        let majority = Quorum::majority(3).unwrap();
        let all = Quorum::new(3, 1, 3).unwrap();
        for phase in [Phase::Copying, Phase::Switching] {
            let (view, mut progress) = change(phase);
            assert!(!is_blocked(&view, majority, &[b].into()));
            assert!(is_blocked(&view, majority, &[b, c].into()));
            assert!(is_blocked(&view, all, &[b].into()));
            progress.remove(&b);
            // With r = 1, it could still serve reads.
            assert!(!may_roll_back(&view, &progress, all, false, |_| false));
            assert!(may_roll_back(&view, &progress, all, false, |tag| tag == b));
            progress.remove(&c);
            assert!(!may_roll_back(&view, &progress, majority, false, |_| true));
        }
    }

    #[test]
    fn an_abort_waits_for_homes_that_may_still_answer() {
        let quorum = Quorum::majority(3).unwrap();
        let (view, mut progress) = change(Phase::Copying);
        let [c, d] = ["c", "d"].map(|name| name.parse::<NodeId>().unwrap().tag());
        let may = |progress: &RingProgresses, lost: &[NodeTag]| {
            may_abort(&view, progress, quorum, |tag| lost.contains(&tag))
        };
        progress.remove(&d);
        assert!(may(&progress, &[]), "one home is no quorum");
        progress.remove(&c);
        assert!(!may(&progress, &[]));
        assert!(may(&progress, &[d]));
    }
}
