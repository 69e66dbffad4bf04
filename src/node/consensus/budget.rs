//! Time limits for updates of a key. They grow with the values that are transferred, whose lengths
//! become known only as the update proceeds.
//!
//! Work on a large value does not count: the clock stands still while the proposer evaluates the updates, and while homes
//! store the result. Probes show meanwhile whether those are still there.

use std::time::Duration;

use tokio::time::Instant;

use quorate_net::{LARGE_BYTES, time_budget};
use quorate_protocol::times::transfer_patience;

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
    /// For how long work has stopped the clock before.
    worked: Duration,
    /// Since when work stops the clock, and for how long it may.
    work: Option<(Instant, Duration)>,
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
            worked: Duration::ZERO,
            work: None,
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

    /// Whether a large value was transferred or worked on.
    pub(super) const fn is_long(&self) -> bool {
        self.moved > 0 || self.work.is_some()
    }

    /// How long a home may leave a probe unanswered.
    pub(super) fn patience(&self) -> Duration {
        let is_work = self.work.is_some() || !self.worked.is_zero();
        work_patience(self.timeout, if is_work { self.largest } else { 0 })
    }

    /// Work on a value of this length begins, and any earlier work has ended. A retry gets only the time that is left.
    pub(super) fn on_work(&mut self, now: Instant, bytes: usize) {
        self.on_idle(now);
        let left = work_time(bytes).saturating_sub(self.worked);
        self.work = (!left.is_zero()).then_some((now, left));
    }

    /// The clock goes on.
    pub(super) fn on_idle(&mut self, now: Instant) {
        if let Some((since, most)) = self.work.take() {
            self.worked += now.saturating_duration_since(since).min(most);
        }
    }

    fn work_left(&self) -> Duration {
        self.work.map_or_default(|(_, most)| most)
    }

    /// The evaluation of changes of this length starts. It may take as long as their coordinator waits.
    pub(super) const fn on_evaluation(&mut self, bytes: usize) {
        self.evaluated = bytes;
    }

    /// When the updates must be finished.
    pub(crate) fn deadline(&self) -> Instant {
        let for_changes = of_coordinator(self.timeout, self.evaluated);
        self.begun
            + time_budget(self.timeout, self.moved).max(for_changes)
            + self.worked
            + self.work_left()
    }

    /// Until when to wait for homes in a round that starts now and transfers this many bytes.
    pub(super) fn round_end(&self, now: Instant, bytes: usize) -> Instant {
        (now + time_budget(self.timeout / ROUNDS, bytes) + self.work_left()).min(self.deadline())
    }
}

/// The timeout of updates at the coordinator, for a value of this length. The value may be fetched
/// from a home, sent to homes, and travel with the updates or with the reply.
pub(super) fn of_coordinator(timeout: Duration, bytes: usize) -> Duration {
    time_budget(timeout, bytes.saturating_mul(MOVES_MAX + 1))
}

/// The longest that homes may work on a value of this length. It only bounds the wait for nodes that keep answering probes, so
/// it is generous enough for a machine that is far overloaded.
pub(crate) fn work_time(bytes: usize) -> Duration {
    if bytes < LARGE_BYTES {
        return Duration::ZERO;
    }
    Duration::from_millis((bytes / WORKED_PER_MS) as u64).min(WORK_MAX)
}

/// How long a node may leave a probe unanswered while it receives or stores so many bytes. On a busy machine that stalls it,
/// and to start again elsewhere would take further copies.
pub(super) fn work_patience(timeout: Duration, bytes: usize) -> Duration {
    time_budget(transfer_patience(timeout), bytes / STALLED_PART).min(2 * timeout)
}

/// A node may stall for this part of the time that a transfer has.
const STALLED_PART: usize = 8;
/// About a hundredth of what a processor does with the shortest entries.
const WORKED_PER_MS: usize = 128;
const WORK_MAX: Duration = Duration::from_secs(120);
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

    #[test]
    fn work_stops_the_clock_for_as_long_as_it_lasts_but_not_for_ever() {
        let second = Duration::from_secs(1);
        let value = 1024 * 1024;
        let begun = SystemClock.monotonic();
        let mut budget = Budget::new(begun, second);
        budget.on_work(begun, LARGE_BYTES - 1);
        assert_eq!(budget.deadline(), begun + second);
        budget.on_work(begun, value);
        assert!(budget.round_end(begun, 0) > begun + work_time(value));
        budget.on_idle(begun + 3 * second);
        assert_eq!(budget.deadline(), begun + 4 * second);
        for round in 1..100 {
            budget.on_work(begun + 3 * round * second, value);
        }
        assert_eq!(budget.deadline(), begun + second + work_time(value));
    }
}
