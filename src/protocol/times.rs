//! All times by which a node judges whether a peer answers.
//!
//! | a peer that has not replied for | is | and then |
//! | --- | --- | --- |
//! | its 95th percentile, within [`SLOW_MIN`] and [`SLOW_MAX`] | slow | a read asks another home too |
//! | [`late_after`] | late | stand-ins are asked too, and another home proposes |
//! | [`absent_after`] | timed out | its vote is not waited for |
//! | as long as gossip takes to notice | down | requests that need it fail, after [`NEWS_FOR`] at once |

use std::time::Duration;

/// After how long a home node counts as late, so that a stand-in is asked as well.
pub fn late_after(p95: Duration) -> Duration {
    (p95 * LATE_FACTOR).clamp(LATE_MIN, LATE_MAX)
}

/// After how long a write goes on without a home on which its place in the order of writes depends. A home that is only
/// busy must not count as down, and most of the timeout must be left for stand-ins.
pub fn absent_after(timeout: Duration) -> Duration {
    timeout / 4
}

/// The longest pause between the replies of a busy home that does not make it time out. One that dies just after a write
/// was sent still times out at [`absent_after`].
pub fn busy_pause(timeout: Duration) -> Duration {
    timeout / 5
}

/// How long a proposer with this 95th percentile may leave a probe unanswered while it updates a large value.
pub fn probe_patience(p95: Duration, timeout: Duration) -> Duration {
    late_after(p95).max(timeout / 10)
}

/// How long a node may leave a probe unanswered if a value may fill its link, or a script may occupy its processors.
pub fn transfer_patience(timeout: Duration) -> Duration {
    timeout / 5
}

/// For how long a transaction may hold its locks without a sign of life, where a majority answers in this time.
pub fn owner_patience(round_trip: Duration, timeout: Duration) -> Duration {
    (10 * round_trip).max(OWNER_PATIENCE).min(timeout / 2)
}

/// For how long a request waits on a home for the pins of a batch, whose homes have this [`owner_patience`]. That is four round
/// trips or more.
#[must_use]
pub fn parked_for(patience: Duration) -> Duration {
    patience * 2 / 5
}

/// After how long the coordinator of a batch stops waiting for a majority. Until its homes recover the batch, it can take back
/// their votes without the decision record, which may be among what it cannot reach.
#[must_use]
pub fn batch_round_max(patience: Duration) -> Duration {
    patience / 2
}

/// How much longer a coordinator waits for all homes, if a majority has replied in this time. Then it takes the decision record,
/// which costs one or two round trips.
#[must_use]
pub fn unanimity_grace(took: Duration) -> Duration {
    (2 * took).max(2 * SLOW_MIN)
}

/// For how long a sign of life of a transaction counts. One that has run for long has more to lose, and one that was
/// aborted before may be slow.
pub fn heartbeat_lasts(patience: Duration, age: Duration, aborts: u32) -> Duration {
    patience.max((age / 8).min(HEARTBEAT_MAX)) * (1 << aborts.min(3))
}

/// Whether a member with this round trip is much further away than at least half of the `others`.
pub fn is_far(round_trip: Duration, others: impl FnOnce() -> Vec<Duration>) -> bool {
    if round_trip <= NEAR_MAX {
        return false;
    }
    let others = others();
    let is_nearer = |other: &&Duration| round_trip > NEAR_MAX + 3 * **other;
    !others.is_empty() && 2 * others.iter().filter(is_nearer).count() >= others.len()
}

/// The longest round trip between nodes that the defaults are made for. A holder of leases that is further away always counts
/// as slow.
pub const ROUND_TRIP_MAX: Duration = Duration::from_millis(45);
/// A pin of this age goes into the write log. With the interval of the log, that is less than a cut reaches back.
pub const PIN_SAVED_AFTER: Duration = Duration::from_millis(150);
/// The longest that a coordinator can make a home wait before it recovers a batch.
pub const PIN_PATIENCE_MAX: Duration = Duration::from_secs(2);

/// The least time for which others wait for a silent transaction.
const OWNER_PATIENCE: Duration = Duration::from_millis(150);
/// With the time that others need to end a transaction, this is the longest that a lost node may stall them.
const HEARTBEAT_MAX: Duration = Duration::from_millis(250);
/// More than between the zones of a region.
const NEAR_MAX: Duration = Duration::from_millis(5);
/// The shortest wait before a peer counts as slow. The timers are no more precise than this.
pub(crate) const SLOW_MIN: Duration = Duration::from_millis(1);
/// The longest wait before a peer counts as slow, and the wait for a peer without latency samples.
pub(crate) const SLOW_MAX: Duration = Duration::from_millis(50);
pub(crate) const LATE_FACTOR: u32 = 4;
pub(crate) const LATE_MIN: Duration = Duration::from_millis(25);
pub(crate) const LATE_MAX: Duration = Duration::from_millis(200);
/// From then on, a wait for a proposer checks whether it has fallen silent.
pub const SILENCE_MIN: Duration = Duration::from_millis(30);
/// The pause between the checks of a wait that must end soon after its cause.
pub const SILENCE_CHECK: Duration = Duration::from_millis(5);
/// The pause between checks for silence while a wait probes its peer.
pub const PROBE_CHECK: Duration = Duration::from_millis(10);
/// A home that is passed over because it is late gets a probe this often. All nodes then return to it together.
pub(crate) const PROBED_EVERY: Duration = Duration::from_millis(100);
/// The pause between the checks of a plain write that waits for a majority.
pub(crate) const MAJORITY_CHECK: Duration = Duration::from_millis(10);
/// A proposer that has failed is passed over for a few rounds.
pub const AVOIDED_MIN: Duration = Duration::from_millis(20);
/// A proposer that has failed is passed over for this long if another try would be costly.
pub const AVOIDED_MAX: Duration = Duration::from_secs(1);
/// For this long, gossip may be wrong that a majority is down.
pub const CUT_OFF_FOR: Duration = Duration::from_millis(100);
/// A refusal to vote is remembered for this long. A node that has started does not vote for some seconds.
pub(crate) const NO_VOTE_FOR: Duration = Duration::from_secs(1);

/// For how long a home that has stored an undecided write while it syncs is not sent another. For 0.4.0; goes in 0.6.0.
pub(crate) const STORES_FOR: Duration = Duration::from_secs(10);
/// A peer that was not asked for longer may have been back meanwhile.
pub(crate) const UNWATCHED_MAX: Duration = Duration::from_secs(1);
/// A node that restarts or resumes is connected and seen again well within this time. Until then, retries may help.
pub(crate) const NEWS_FOR: Duration = Duration::from_secs(5);
