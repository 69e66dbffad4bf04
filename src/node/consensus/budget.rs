//! Time limits for updates of a key. They grow with the values that are transferred, whose lengths
//! become known only as the update proceeds.

use std::time::Duration;

use tokio::time::Instant;

use quorate_net::{LARGE_BYTES, time_budget};

/// The time limit of updates that one proposer applies together.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    begun: Instant,
    timeout: Duration,
    /// Bytes of large values whose transfer has started or finished.
    moved: usize,
    largest: usize,
    /// The length of the changes, once their evaluation has started.
    evaluated: usize,
}

impl Budget {
    /// `timeout`: of updates of small values.
    pub(crate) const fn new(begun: Instant, timeout: Duration) -> Self {
        Self {
            begun,
            timeout,
            moved: 0,
            largest: 0,
            evaluated: 0,
        }
    }

    /// The transfer of a value of this length starts.
    pub(super) fn on_move(&mut self, bytes: usize) {
        if bytes >= LARGE_BYTES {
            self.largest = self.largest.max(bytes);
            let most = self.largest.saturating_mul(MOVES_MAX);
            self.moved = self.moved.saturating_add(bytes).min(most);
        }
    }

    /// Whether a large value was transferred.
    pub(super) const fn has_moved(&self) -> bool {
        self.moved > 0
    }

    /// The evaluation of changes of this length starts. It may take as long as their coordinator waits.
    pub(super) const fn on_evaluation(&mut self, bytes: usize) {
        self.evaluated = bytes;
    }

    /// When the updates must be finished.
    pub(crate) fn deadline(&self) -> Instant {
        let for_changes = of_coordinator(self.timeout, self.evaluated);
        self.begun + time_budget(self.timeout, self.moved).max(for_changes)
    }

    /// Until when to wait for homes in a round that starts now and transfers this many bytes.
    pub(super) fn round_end(&self, now: Instant, bytes: usize) -> Instant {
        (now + time_budget(self.timeout / ROUNDS, bytes)).min(self.deadline())
    }
}

/// The timeout of updates at the coordinator, for a value of this length. The value may be fetched
/// from a home, sent to homes, and travel with the updates or with the reply.
pub(super) fn of_coordinator(timeout: Duration, bytes: usize) -> Duration {
    time_budget(timeout, bytes.saturating_mul(MOVES_MAX + 1))
}

/// A value is fetched once and sent to homes once. A retry gets no more time for it.
const MOVES_MAX: usize = 2;
/// How many rounds of requests fit into the timeout.
pub(super) const ROUNDS: u32 = 3;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::{Clock, SystemClock};

    #[test]
    fn time_grows_with_what_is_moved_and_has_an_end() {
        let second = Duration::from_secs(1);
        let value = 16 * 1024 * 1024;
        let begun = SystemClock.monotonic();
        let mut budget = Budget::new(begun, second);
        budget.on_move(LARGE_BYTES - 1);
        assert_eq!(budget.deadline(), begun + second);
        assert_eq!(budget.round_end(begun, 0), begun + second / 3);
        budget.on_move(value);
        assert_eq!(budget.deadline(), begun + time_budget(second, value));
        assert_eq!(
            budget.round_end(begun, value),
            begun + time_budget(second / 3, value)
        );
        for _ in 0..100 {
            budget.on_move(value);
        }
        let last = begun + time_budget(second, 2 * value);
        assert_eq!(budget.deadline(), last);
        assert!(last < begun + of_coordinator(second, value));
    }
}
