//! Proposers of an earlier version whose ballots this node keeps refusing.
//!
//! Such a proposer retries with a ballot just above the one that preempted it. A busy proposer has reserved a later one by
//! then, so the other one loses every round. This happens while nodes disagree on the first home of a key: for some hundred
//! milliseconds after a node has announced its stop, or has started. The busy proposer can only learn of it from its own copy.

use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use super::Replica;
use crate::model::{NodeTag, Version, lock};
use crate::wire::OVERTAKING_SINCE;

/// The last refusal for each of some classes of keys. Only keys with frequent refusals stay long enough to be found again.
#[derive(Debug, Default)]
pub(super) struct RefusedBallots(Mutex<[Option<Refused>; CLASSES as usize]>);

#[derive(Debug, Clone, Copy)]
struct Refused {
    key_hash: u64,
    proposer: NodeTag,
    at: Instant,
    /// How many rounds of this proposer were refused in a row.
    rounds: u32,
}

impl Refused {
    /// By when the proposer has completed its next round, unless it has given up. Its pauses double.
    fn retried_by(&self) -> Instant {
        self.at + PAUSE_UNIT * 2_u32.pow(self.rounds.min(DOUBLINGS_MAX)) + ROUND
    }
}

impl Replica {
    /// A peer has requested a promise, but a newer ballot is promised or accepted.
    #[cold]
    pub(super) fn note_preempted(&self, key_hash: u64, ballot: Version, now: Instant) {
        if self.oldest_peer() >= OVERTAKING_SINCE {
            return;
        }
        let last = &mut lock(&self.refused_ballots.0)[class(key_hash)];
        let before = last.filter(|last| {
            (last.key_hash, last.proposer) == (key_hash, ballot.node) && now < last.at + RETRY_MAX
        });
        *last = Some(Refused {
            key_hash,
            proposer: ballot.node,
            at: now,
            rounds: before.map_or(1, |before| before.rounds.saturating_add(1)),
        });
    }

    /// Whether a proposer of this key keeps being refused, and is about to try again. One that is refused only once hands
    /// its updates over to the first home.
    pub(in crate::node) fn has_starving(&self, key_hash: u64, now: Instant) -> bool {
        lock(&self.refused_ballots.0)[class(key_hash)].is_some_and(|last| {
            last.key_hash == key_hash && last.rounds > 1 && now < last.retried_by()
        })
    }
}

fn class(key_hash: u64) -> usize {
    usize::from(key_hash.to_le_bytes()[0] % CLASSES)
}

const CLASSES: u8 = 32;
/// The pauses of that version, at their longest.
const PAUSE_UNIT: Duration = Duration::from_micros(1_500);
const DOUBLINGS_MAX: u32 = 5;
/// Two round trips between busy nodes.
const ROUND: Duration = Duration::from_millis(14);
/// A later request is no retry.
const RETRY_MAX: Duration = Duration::from_millis(70);
