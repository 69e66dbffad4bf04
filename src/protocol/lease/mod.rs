//! Read leases: a node answers repeated reads of a key from its own memory, and keeps the promise of `quorum`.
//!
//! A *holder* caches the value of a key when a majority of the homes, and at least r, have *granted* it the same state. A
//! hit is therefore a quorum read whose replies are still true. A grant lasts until it is recalled, but counts only within a
//! short *session* between the holder and the home, which one message renews for all of them (Yin, Alvisi, Dahlin, Lin,
//! *Volume Leases for Consistency in Large-Scale Systems*, 1999).
//!
//! Between homes, a session grants all keys at once: see `standing`.
//!
//! # Writes
//!
//! A home that changes or evicts a granted key *recalls* it. The recall is *open* until the holder has acknowledged it, or
//! until the session, as it stood at the recall, has ended. Later renewals do not prolong that, because their replies carry
//! the recall.
//!
//! The home does not hold the write back. It votes and replies at once, so the order of writes and its timeouts are the
//! same as without leases, and a slow holder never makes a home look dead. But while a recall is open, the home grants
//! nothing for the key, and marks *every* reply about it. A coordinator that has seen a mark tells its client nothing
//! about the key until the recall has closed. If it is the only holder itself, it drops its cached value instead.
//!
//! That is enough because a client learns of a new state only through a quorum that holds it, whether by a write, a read,
//! an update that changes nothing, or another lease. That quorum shares a home with the grants of any older cached value,
//! and this home has recalled it. A transaction waits in the same way after it has locked its keys, and so before it
//! commits.
//!
//! # A holder that sleeps
//!
//! A session that is not renewed *lapses*. The holder then serves nothing, so a recall is not open: no writer waits, and
//! nothing is sent. The home queues it, and the reply to the next renewal carries all that are queued. A home may also forget a
//! lapsed session, or end any. The next one then has another ID, and the grants of the old one never count again.
//!
//! # A holder's own writes
//!
//! A write can ask for a lease on its own state, and gets it even while recalls are open. That is safe because the holder
//! uses it only once the write is acknowledged, and so after those recalls have closed. If a home holds another state by then,
//! there is no lease.
//!
//! A holder drops its cached value before it writes the key or asks for it again, and its request says so. The home then
//! needs no recall. But a request can be late or arrive twice, so it *releases* only grants of calls with a lower ticket.
//!
//! # Transactions that only read
//!
//! These look up each key twice: before and after they run. If all hits of a key have shown one state, it had that state in
//! between. So all keys had theirs at one moment.
//!
//! # Where quorums need not meet
//!
//! - *Stand-ins and restarted homes* know of no grants. If a request has replies from too few other homes, it waits until the
//!   sessions of those that it has missed must have ended.
//! - *A flush* shows as soon as one node knows it. So homes end all sessions in its first round, and the second round
//!   waits for that.
//! - *A change of the ring.* Partitions that move are not granted, and a holder drops their cached values before it renews a
//!   session in the new epoch. Reads move to the new homes only when no session is left in an earlier one. Other cached
//!   values stay.
//! - *Expiry.* A cached value stops being served shortly before it expires. If a clock that is further ahead reaches a
//!   home, it recalls the key.

mod copy;
pub(super) mod delays;
mod grantor;
mod holder;
mod payoff;
mod sessions;
mod standing;

use std::time::Duration;

pub use grantor::{GrantRequest, Grantor, RecallPush};
pub use holder::{Holder, LeaseCall, LeaseHit, Lookup};
pub use payoff::KeyUse;
pub use standing::{
    GrantScope, MarkTally, Settlement, StandingCall, StandingGrantor, StandingHolder, StandingPush,
    StandingState, has_standing_grants,
};

use quorate_core::model::{Kind, Millis, Quorum, Summary};

/// A reading of a clock that never jumps, and keeps running while the machine is suspended.
pub type Uptime = Duration;

/// How long a home honours a session, from its reply to a renewal. No recall is open for longer.
pub const SESSION_AT_HOME: Duration = Duration::from_millis(300);

/// How long a holder uses a session, from sending a renewal. The difference allows for clock rates that are 20 % apart.
pub const SESSION_AT_HOLDER: Duration = Duration::from_millis(250);

/// A cached value is not served if it expires within this time.
pub(crate) const EXPIRY_MARGIN: Duration = Duration::from_millis(500);

/// In place of a key hash: the recalls of whole sessions.
pub const ALL_KEYS: u64 = 0;

/// A session that has lapsed for so long is forgotten: its holder is probably gone.
const SLEEP_MAX: Duration = Duration::from_secs(60 * 60);

/// For so long at most, sessions are renewed although nothing is read.
const WARM_FOR: Duration = Duration::from_secs(2);
/// A renewal without a reply is repeated after this time.
const RENEWAL_GAP: Duration = Duration::from_millis(50);

/// Eviction counts no more requests than this. After these, a cached value in use is reported once in a while.
pub const HITS_REPORTED: u8 = 3;
const REPORT_EVERY: Duration = Duration::from_millis(500);

/// How many homes must grant a key. Updates reach only a majority, however small r is.
#[must_use]
pub fn grants_needed(quorum: Quorum) -> usize {
    quorum.r().max(quorum.majority_of_n()).into()
}

/// Whether a state can be served without asking. `clock` is the time by which values expire.
#[must_use]
pub fn may_serve(held: Summary, clock: Millis) -> bool {
    held.kind.is_clear(false)
        && !held.kind.is_mergeable()
        && !held.is_over(clock.saturating_add(EXPIRY_MARGIN))
}

/// Homes replace an expired value by a tombstone at different times, and must report the same state all the same.
/// The placeholder of a fill is no value either.
#[must_use]
pub fn as_granted(held: Summary, clock: Millis) -> Summary {
    if held.is_live(clock) || held.kind == Kind::Locked {
        return held;
    }
    Summary {
        stamp: held.stamp,
        expires_at: None,
        value_bytes: None,
        kind: Kind::String,
    }
}

/// About a quarter of these are no greater than the result, judged by the first thousand.
fn oldest_quarter<T: Ord + Copy>(all: impl Iterator<Item = T>) -> Option<T> {
    let mut some = Vec::from_iter(all.take(1_000));
    some.sort_unstable();
    some.get(some.len() / 4).copied()
}

#[cfg(test)]
mod tests;
