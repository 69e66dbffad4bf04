//! Whether a queue of requests is a burst or overload.
//!
//! As in `CoDel` (Nichols and Jacobson, *Controlling Queue Delay*, 2012), a long queue is harmless if it drains. A queue is
//! *long* if it holds more than was served in the last quarter of the request timeout. If it stays long for a whole
//! timeout and hardly shrinks, more arrives than can be served. From then on, requests that find it long are refused at
//! once, and the others wait for about a quarter of the timeout.
//!
//! A peer that is silent for half of the timeout causes no refusal, and neither do a few clients with deep pipelines:
//! they are slowed down by waiting.

use std::time::Duration;

use tokio::time::Instant;

/// The requests that wait for their turn. They come and go in batches, one per connection.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    batches: usize,
    requests: usize,
    /// When the present period began, and how many requests have got their turn since.
    period_began: Option<Instant>,
    served: usize,
    /// The same for the last period: with more than these, the queue is long.
    served_before: usize,
    long: Option<Long>,
}

/// A time during which the queue is long.
#[derive(Debug, Clone, Copy)]
struct Long {
    since: Instant,
    /// When a batch last found it so.
    last: Instant,
    /// The most requests that waited.
    peak: usize,
    is_overload: bool,
}

impl Backlog {
    /// Adds a batch of so many requests. Returns `false` if it is refused instead.
    pub(super) fn enter(&mut self, count: usize, now: Instant, timeout: Duration) -> bool {
        self.measure(now, timeout / PERIODS);
        let is_long = self.batches >= BATCHES_MIN && self.requests > self.served_before;
        if is_long && self.on_long(now, timeout) {
            return false;
        }
        self.batches += 1;
        self.requests += count;
        true
    }

    /// Removes a batch, whether it has got its turn or not.
    pub(crate) const fn leave(&mut self, count: usize, is_served: bool) {
        self.batches -= 1;
        self.requests -= count;
        if is_served {
            self.served += count;
        }
    }

    fn measure(&mut self, now: Instant, period: Duration) {
        let passed = now.saturating_duration_since(*self.period_began.get_or_insert(now));
        if passed >= period {
            let served = self.served as u128 * period.as_micros() / passed.as_micros().max(1);
            self.served_before = usize::try_from(served).unwrap_or(usize::MAX);
            (self.period_began, self.served) = (Some(now), 0);
        }
    }

    /// A batch finds the queue long. Returns whether this is overload.
    fn on_long(&mut self, now: Instant, timeout: Duration) -> bool {
        let fresh = Long {
            since: now,
            last: now,
            peak: self.requests,
            is_overload: false,
        };
        // Refusals keep the queue short for a while, which does not mean that the overload is over.
        let lasts = |long: &Long| match long.is_overload {
            true => now < long.last + timeout,
            false => now < long.last + timeout / PERIODS,
        };
        let mut long = self.long.filter(lasts).unwrap_or(fresh);
        (long.last, long.peak) = (now, long.peak.max(self.requests));
        if !long.is_overload && now >= long.since + timeout {
            let is_draining = self.requests < long.peak - long.peak / DRAINED_PART;
            long = Long {
                is_overload: !is_draining,
                ..fresh
            };
        }
        self.long.insert(long).is_overload
    }
}

/// Periods in a request timeout.
const PERIODS: u32 = 4;
/// A queue of fewer connections is never long. Benchmarks and connection pools often have 50.
const BATCHES_MIN: usize = 64;
/// A queue drains if it has lost this part of its peak.
const DRAINED_PART: usize = 8;

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;
    use quorate_env::{Clock, SystemClock};

    /// What happened in one millisecond.
    struct Tick {
        served: usize,
        refused: usize,
        waited_ms: u64,
    }

    /// Batches arrive and are served at these rates per millisecond, for twelve seconds.
    fn run(arrive: impl Fn(u64) -> usize, serve: impl Fn(u64) -> usize) -> Vec<Tick> {
        let (mut backlog, mut queue) = (Backlog::default(), VecDeque::new());
        let (start, timeout) = (SystemClock.monotonic(), Duration::from_secs(1));
        let tick = |ms| {
            let now = start + Duration::from_millis(ms);
            let entered = (0..arrive(ms)).filter(|_| backlog.enter(16, now, timeout));
            let entered = entered.count();
            queue.extend(std::iter::repeat_n(ms, entered));
            while queue.pop_front_if(|came| ms >= *came + 1_000).is_some() {
                backlog.leave(16, false);
            }
            let waited_ms = queue.front().map_or(0, |came| ms - came);
            let served = serve(ms).min(queue.len());
            queue.drain(..served).for_each(|_| backlog.leave(16, true));
            Tick {
                served,
                refused: arrive(ms) - entered,
                waited_ms,
            }
        };
        (0..12_000).map(tick).collect()
    }

    #[test]
    fn at_three_times_the_load_the_excess_is_refused_at_once_until_it_ends() {
        let ticks = run(|ms| if ms < 8_000 { 30 } else { 8 }, |_| 10);
        for tick in &ticks[3_000..8_000] {
            assert!(tick.served == 10 && tick.refused > 0 && tick.waited_ms <= 300);
        }
        assert!(ticks[8_100..].iter().all(|tick| tick.refused == 0));
        assert!(ticks[10_000..].iter().all(|tick| tick.waited_ms == 0));
    }

    #[test]
    fn a_queue_that_drains_refuses_nothing() {
        for begins in (1_000..1_250).step_by(50) {
            let is_stalled = |ms| (begins..begins + 500).contains(&ms);
            let stall = run(|_| 8, |ms| if is_stalled(ms) { 0 } else { 10 });
            let burst = run(|ms| if ms == begins { 9_000 } else { 5 }, |_| 10);
            assert!(stall.iter().chain(&burst).all(|tick| tick.refused == 0));
        }
    }

    #[test]
    fn a_few_clients_with_deep_pipelines_are_not_refused() {
        let (mut backlog, start) = (Backlog::default(), SystemClock.monotonic());
        for turn in 0..1_000 {
            let now = start + Duration::from_millis(30 * u64::try_from(turn).unwrap());
            assert!(backlog.enter(1_024, now, Duration::from_secs(1)));
            if turn + 1 >= 50 {
                backlog.leave(1_024, true);
            }
        }
    }
}
