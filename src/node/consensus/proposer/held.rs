//! Ballots that homes promise in advance, for the updates that will probably follow.

use std::time::Duration;

use super::Proposer;
use super::round::Round;
use crate::model::{HlcTime, Millis, NodeTag, Version};
use crate::node::clock::writer_after;
use crate::protocol::{HeldPromise, UpdateAction, UpdateOp, Voters};

impl Proposer {
    /// The ballot to be promised in advance for the next updates, if more are likely to follow.
    ///
    /// It is behind the clock, so that any other proposer can overtake it, and so that it does not move the clock by which
    /// keys expire. It has a writer ID of its own, so that nothing else has the same version.
    pub(super) fn next(&self, round: &Round<'_>, present: Version) -> Option<Version> {
        let is_waited_for = || {
            let keys = self.keys();
            let queue = keys.get(round.key);
            queue.is_some_and(|queue| !queue.waiting.is_empty())
        };
        if !round.is_busy && !is_waited_for() {
            return None;
        }
        let node = &self.0.node;
        let clock_drops = node.clock.resets();
        // The clock has passed the present ballot. After this tick, all further ballots exceed the reserved one.
        let now = node.clock.tick(node.env.clock.wall());
        let hlc = HlcTime(
            now.0
                .saturating_sub(RESERVED_BEHIND)
                .max(present.hlc.0.saturating_add(1)),
        );
        Some(Version {
            hlc,
            node: NodeTag(!writer_after(node.writer, clock_drops).0).of_updates(),
        })
    }

    /// Begins with a ballot that was promised in advance, if there is one that can be used.
    pub(super) fn first_action(
        &self,
        op: &mut UpdateOp,
        round: &Round<'_>,
        held_promise: Option<HeldPromise>,
    ) -> UpdateAction {
        if let Some(held_promise) = held_promise {
            if self.is_usable(&held_promise, round) {
                return op.begin_with_promise(held_promise, self.now());
            }
            // An unused promise must not block other proposers.
            round.homes.release(Voters::EVERYONE, held_promise.ballot());
        }
        UpdateAction::Retry {
            past: Version::default(),
            pause: Duration::ZERO,
        }
    }

    /// Whether a ballot that was promised in advance can be used. It must be recent, and this node
    /// must still hold the same state. After a plain write, homes would refuse a result based on
    /// the earlier state, and it would be unknown whether some had accepted it.
    fn is_usable(&self, held_promise: &HeldPromise, round: &Round<'_>) -> bool {
        let node = &self.0.node;
        if !round.homes.may_be_held(held_promise.stamp()) {
            return false;
        }
        let flushed = node.flushes.of(round.key);
        if flushed.is_some_and(|up_to| held_promise.is_flushed(up_to)) {
            return false;
        }
        let now = node.clock.read(node.env.clock.wall()).millis();
        let ballot = held_promise.ballot();
        let age_ms = now.0.saturating_sub(ballot.hlc.millis().0);
        let wall = node.env.clock.wall();
        let is_acceptable = node.clock.hlc.check(ballot.hlc, wall).is_ok()
            && node.clock.may_keep(ballot, node.env.clock.monotonic());
        // The update is evaluated without a request to other homes, whose clocks may already be past the expiry.
        let drift_max_ms = node.clock.drift_max_ms().unsigned_abs();
        let clocks_apart_ms = drift_max_ms.saturating_mul(2);
        let may_have_expired = held_promise
            .expires_at()
            .is_some_and(|at| at > now && at.0 - now.0 < clocks_apart_ms);
        is_acceptable && age_ms < HELD_MS_MAX && !may_have_expired
    }
}

/// Well below the age at which homes refuse a ballot as too old.
const HELD_MS_MAX: u64 = 1_000;
/// Longer than the request of another proposer usually takes to reach a busy home.
const RESERVED_BEHIND: u64 = HlcTime::from_millis(Millis(20)).0;
/// A reserved ballot serves only updates that began before it. An earlier start time is always safe, so updates are dated
/// back by this much: for the lag of the ballot, and for as long as an unused one is kept.
pub(in crate::node::consensus) const BEGUN_BEHIND: u64 = 2 * RESERVED_BEHIND;
