//! Pauses that double with each failure.

use std::time::Duration;

/// The next pause, and the longest one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Backoff {
    pause: Duration,
    max: Duration,
}

impl Backoff {
    /// Begins with `min`.
    #[must_use]
    pub const fn new(min: Duration, max: Duration) -> Self {
        Self { pause: min, max }
    }

    /// Like [`Self::new`], in milliseconds.
    #[must_use]
    pub const fn millis(min: u64, max: u64) -> Self {
        Self::new(Duration::from_millis(min), Duration::from_millis(max))
    }

    /// The pause after so many more failures.
    #[must_use]
    pub fn after(self, failures: u32) -> Duration {
        self.pause
            .saturating_mul(2_u32.saturating_pow(failures))
            .min(self.max)
    }

    /// Returns the next pause, and doubles the one after it.
    pub fn take(&mut self) -> Duration {
        let next = self.after(1);
        std::mem::replace(&mut self.pause, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest() {
        let mut backoff = Backoff::millis(2, 9);
        assert_eq!(
            [0, 2, u32::MAX].map(|failures| backoff.after(failures).as_millis()),
            [2, 8, 9]
        );
        assert_eq!([(); 4].map(|()| backoff.take().as_millis()), [2, 4, 8, 9]);
    }
}
