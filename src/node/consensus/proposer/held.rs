//! Ballots that homes promise in advance, for the updates that will probably follow.

use std::time::Duration;

use super::Proposer;
use crate::model::{HlcTime, NodeTag, Version, lock};
use crate::node::consensus::round::Round;
use crate::node::replica::writer_after;
use crate::protocol::{HeldPromise, UpdateAction, UpdateOp, Voters};

/// The last time for which a ballot was reserved since the last reset of the clock.
#[derive(Debug, Default)]
pub(super) struct Reserved {
    clock_drops: u64,
    last: u64,
}

impl Proposer {
    /// The ballot to be promised in advance for the next updates, if more are likely to follow.
    ///
    /// It is a little ahead of the clock, because it may be used only for updates that start before it, and
    /// those are still to come. It is not taken from the hybrid clock, which would get further ahead with
    /// every round. It has a writer ID of its own, so that nothing else has the same version.
    pub(super) fn next(&self, round: &Round<'_>, present: Version) -> Option<Version> {
        let is_waited_for = || {
            let keys = self.keys();
            let queue = keys.get(round.key);
            queue.is_some_and(|queue| !queue.waiting.is_empty())
        };
        if !round.is_busy && !is_waited_for() {
            return None;
        }
        let parts = &self.0.parts;
        // std Mutex: never held across an await.
        let mut reserved = lock(&self.0.reserved);
        let clock_drops = parts.replica.clock_drops();
        if reserved.clock_drops != clock_drops {
            // Ballots reserved from now on have another writer ID.
            *reserved = Reserved {
                clock_drops,
                last: 0,
            };
        }
        let wall = parts.env.clock.wall();
        let ahead = HlcTime::from_millis(wall.saturating_add(RESERVED_AHEAD)).0;
        let least = ahead.max(present.hlc.0.saturating_add(RESERVED_STEP));
        let hlc = HlcTime(least.max(reserved.last.saturating_add(1)));
        // No home would promise a ballot that is too far ahead, and all later ones would have to exceed it.
        parts.clock.check(hlc, wall).ok()?;
        reserved.last = hlc.0;
        Some(Version {
            hlc,
            node: NodeTag(!writer_after(parts.writer, clock_drops).0).of_updates(),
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
        let parts = &self.0.parts;
        if !round.homes.may_be_held(held_promise.stamp()) {
            return false;
        }
        let flushed = parts.replica.flush_of(round.key);
        if flushed.is_some_and(|up_to| held_promise.is_flushed(up_to)) {
            return false;
        }
        let now = parts.clock.read(parts.env.clock.wall()).millis();
        let ballot = held_promise.ballot();
        let age_ms = now.0.saturating_sub(ballot.hlc.millis().0);
        let wall = parts.env.clock.wall();
        let is_acceptable = parts.clock.check(ballot.hlc, wall).is_ok()
            && parts.replica.may_keep(ballot, parts.env.clock.monotonic());
        // The update is evaluated without a request to other homes, whose clocks may already be past the expiry.
        let drift_max_ms = parts.replica.clock_drift_max_ms().unsigned_abs();
        let clocks_apart_ms = drift_max_ms.saturating_mul(2);
        let may_have_expired = held_promise
            .expires_at()
            .is_some_and(|at| at > now && at.0 - now.0 < clocks_apart_ms);
        is_acceptable && age_ms < HELD_MS_MAX && !may_have_expired
    }
}

/// Well below the age at which homes refuse a ballot as too old.
const HELD_MS_MAX: u64 = 1_000;
/// About as long as an unused ballot is kept, see `LINGER`.
pub(super) const RESERVED_AHEAD: Duration = Duration::from_millis(20);
/// A sixteenth of a millisecond. No round is faster, so ballots do not run ahead of the clock. With
/// a smaller step, updates that start after this round could be newer than the ballot.
const RESERVED_STEP: u64 = 1 << 12;
