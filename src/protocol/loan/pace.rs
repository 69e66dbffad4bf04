//! How fast a loan returns. Requests for the returning partitions wait, so each step is meant to be brief.

use std::time::Duration;

use quorate_core::model::PartitionId;

/// What the leading node has learned from the last steps of a return.
#[derive(Debug, Default)]
pub struct ReturnPace {
    /// How often the number of partitions in a step was doubled.
    doublings: u32,
    /// Steps in a row in which homes that were there have not copied everything.
    failures: u32,
    /// The last partition that has failed. Those after it go first, so that it holds up no others.
    failed: Option<PartitionId>,
}

impl ReturnPace {
    /// A step has ended after this time. `stuck`: the last partition that went back to its keepers although its homes are there.
    pub fn on_step(&mut self, lasted: Duration, stuck: Option<PartitionId>) {
        self.doublings = if lasted < BRIEF {
            (self.doublings + 1).min(DOUBLINGS_MAX)
        } else {
            self.doublings / 2
        };
        self.failures = stuck.map_or(0, |_| (self.failures + 1).min(FAILURES_MAX));
        self.failed = stuck.or(self.failed);
    }

    /// How long a step may take. It grows with each failure, so that even the largest partition returns.
    #[must_use]
    pub fn time_max(&self) -> Duration {
        RETURN_MAX * (1 << self.failures)
    }

    /// How many partitions return now, if `usual` do in a first step, and the keepers have served for this long since the last one.
    #[must_use]
    pub fn count(&self, usual: usize, served: Duration) -> usize {
        let pause = self.time_max() * ((1 << self.failures) - 1);
        usize::from(served >= pause) * (usual << self.doublings)
    }

    /// The partitions after this one return first.
    #[must_use]
    pub const fn failed(&self) -> Option<PartitionId> {
        self.failed
    }
}

/// After this time, keepers go on with the partitions that their homes have not copied in a first step.
pub const RETURN_MAX: Duration = Duration::from_secs(5);
/// After a shorter step, the next one returns twice as many partitions.
const BRIEF: Duration = Duration::from_millis(150);
const DOUBLINGS_MAX: u32 = 12;
const FAILURES_MAX: u32 = 3;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keepers_serve_ever_longer_between_steps_that_fail() {
        let mut pace = ReturnPace::default();
        pace.on_step(Duration::ZERO, None);
        assert_eq!(pace.count(3, Duration::ZERO), 6);
        for (time, pause) in [(10, 10), (20, 60), (40, 280), (40, 280)] {
            pace.on_step(pace.time_max(), Some(PartitionId(7)));
            let counts =
                [pause - 1, pause].map(|served| pace.count(3, Duration::from_secs(served)));
            assert_eq!((pace.time_max().as_secs(), counts), (time, [0, 3]));
        }
        pace.on_step(RETURN_MAX, None);
        assert_eq!(
            (pace.time_max(), pace.count(3, Duration::ZERO)),
            (RETURN_MAX, 3)
        );
    }
}
