//! Proposers of an earlier version whose ballots this node keeps refusing.
//!
//! Such a proposer retries with a ballot just above the one that preempted it. A busy proposer has reserved a later one by
//! then, so the other one loses every round. This happens while nodes disagree on the first home of a key: for some hundred
//! milliseconds after a node has announced its stop, or has started. The busy proposer can only learn of it from its own copy.
//!
//! Once the other proposer has its promise, it needs a round trip to send its result. The busy one is refused by its own copy at
//! once, and must not overtake it meanwhile.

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
    /// Its last request was not refused: this ballot is promised.
    promised: Option<Version>,
}

impl Refused {
    fn is_retried_by(&self, key_hash: u64, ballot: Version, now: Instant) -> bool {
        (self.key_hash, self.proposer) == (key_hash, ballot.node) && now < self.at + RETRY_MAX
    }

    /// Whether its next request is due. `held`: the version of this node's copy.
    fn is_starving(&self, held: Option<Version>, now: Instant) -> bool {
        if self.promised.is_some() {
            return held < self.promised && now < self.at + ROUND;
        }
        let pause = PAUSE_UNIT * 2_u32.pow(self.rounds.min(DOUBLINGS_MAX));
        // One that is refused only once hands its updates over to the first home.
        self.rounds > 1 && now < self.at + pause + ROUND
    }
}

impl RefusedBallots {
    fn on_refused(&self, key_hash: u64, ballot: Version, now: Instant) {
        let last = &mut lock(&self.0)[class(key_hash)];
        let before = last.filter(|last| last.is_retried_by(key_hash, ballot, now));
        *last = Some(Refused {
            key_hash,
            proposer: ballot.node,
            at: now,
            rounds: before.map_or(1, |before| before.rounds.saturating_add(1)),
            promised: None,
        });
    }

    fn on_promised(&self, key_hash: u64, ballot: Version, now: Instant) {
        if let Some(last) = &mut lock(&self.0)[class(key_hash)]
            && last.is_retried_by(key_hash, ballot, now)
        {
            // It has shown that it does not hand over, so its next refusal counts as the second one.
            (last.at, last.rounds, last.promised) = (now, 1, Some(ballot));
        }
    }

    fn on_handed_over(&self, key_hash: u64, coordinator: NodeTag) {
        let proposer = coordinator.of_updates();
        lock(&self.0)[class(key_hash)]
            .take_if(|last| (last.key_hash, last.proposer) == (key_hash, proposer));
    }

    fn has_starving(&self, key_hash: u64, held: Option<Version>, now: Instant) -> bool {
        let last = lock(&self.0)[class(key_hash)];
        last.is_some_and(|last| last.key_hash == key_hash && last.is_starving(held, now))
    }
}

impl Replica {
    /// A peer has requested a promise, but a newer ballot is promised or accepted.
    #[cold]
    pub(super) fn note_preempted(&self, key_hash: u64, ballot: Version, now: Instant) {
        if self.oldest_peer() < OVERTAKING_SINCE {
            self.refused_ballots.on_refused(key_hash, ballot, now);
        }
    }

    /// A peer has got a promise.
    #[inline]
    pub(super) fn note_promised(
        &self,
        key_hash: u64,
        ballot: Version,
        now: impl FnOnce() -> Instant,
    ) {
        if self.oldest_peer() < OVERTAKING_SINCE {
            self.refused_ballots.on_promised(key_hash, ballot, now());
        }
    }

    /// A peer has sent its updates of a key to this node, so it does not try again itself.
    pub fn note_handed_over(&self, key_hash: u64, coordinator: NodeTag) {
        if self.oldest_peer() < OVERTAKING_SINCE {
            self.refused_ballots.on_handed_over(key_hash, coordinator);
        }
    }

    /// Whether a proposer of this key keeps being refused, and is about to try again or to send its result. `held`: the version
    /// of this node's copy.
    pub(in crate::node) fn has_starving(
        &self,
        key_hash: u64,
        held: Option<Version>,
        now: Instant,
    ) -> bool {
        self.refused_ballots.has_starving(key_hash, held, now)
    }
}

fn class(key_hash: u64) -> usize {
    usize::from(key_hash.to_le_bytes()[0] % CLASSES)
}

const CLASSES: u8 = 32;
/// The pauses of that version, at their longest.
const PAUSE_UNIT: Duration = Duration::from_micros(1_500);
const DOUBLINGS_MAX: u32 = 5;
/// A slow round trip between busy nodes.
const ROUND: Duration = Duration::from_millis(20);
/// A later request is no retry.
const RETRY_MAX: Duration = Duration::from_millis(70);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{Clock, SystemClock};
    use crate::model::HlcTime;

    const KEY: u64 = 5;

    fn ballot(time: u64) -> Version {
        Version {
            hlc: HlcTime(time),
            node: NodeTag(7),
        }
    }

    /// Regression test: the other proposer was overtaken between its promise and its result, again and again.
    #[test]
    fn a_refused_proposer_has_its_turn_until_its_result_arrives() {
        let (refused, now) = (RefusedBallots::default(), SystemClock.monotonic());
        let starves = |held, at| refused.has_starving(KEY, Some(ballot(held)), at);
        refused.on_promised(KEY, ballot(2), now);
        assert!(!starves(1, now), "it was never refused");
        refused.on_refused(KEY, ballot(3), now);
        assert!(!starves(1, now), "it may hand over");
        refused.on_promised(KEY, ballot(4), now);
        assert!(starves(1, now));
        assert!(!refused.has_starving(KEY + u64::from(CLASSES), None, now));
        assert!(!starves(4, now), "its result has arrived");
        assert!(!starves(1, now + ROUND), "it has died");
        refused.on_refused(KEY, ballot(5), now);
        assert!(starves(6, now));
        assert!(!starves(6, now + RETRY_MAX));
    }

    /// Regression test: this node waited for its next round, while it waited for this node's reply.
    #[test]
    fn a_proposer_that_has_handed_over_is_not_waited_for() {
        let (refused, now) = (RefusedBallots::default(), SystemClock.monotonic());
        refused.on_refused(KEY, ballot(1), now);
        refused.on_refused(KEY, ballot(2), now);
        refused.on_handed_over(KEY, NodeTag(8));
        assert!(refused.has_starving(KEY, None, now));
        refused.on_handed_over(KEY, ballot(2).node.of_plain_writes());
        assert!(!refused.has_starving(KEY, None, now));
    }
}
