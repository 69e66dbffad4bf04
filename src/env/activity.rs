//! Lets background work sleep while a node gets no input.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use super::Clock;

/// Wakes one task when clients or peers send something.
#[derive(Debug, Default)]
pub struct Activity {
    /// The input since the task was last woken. It is not counted beyond [`BYTES_MIN`], so a busy node only reads it.
    bytes: AtomicUsize,
    wake: Notify,
}

impl Activity {
    /// A client has sent something.
    pub fn on_command(&self) {
        self.on_input(BYTES_MIN);
    }

    /// A peer has sent so many bytes.
    pub fn on_input(&self, bytes: usize) {
        if self.bytes.load(Ordering::Relaxed) < BYTES_MIN
            && self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes >= BYTES_MIN
        {
            self.wake.notify_one();
        }
    }

    /// Resolves when there has been input since it last resolved.
    pub async fn input(&self) {
        self.wake.notified().await;
        self.bytes.store(0, Ordering::Relaxed);
    }
}

/// The time until the machine's clock is a multiple of `period`. Periodic tasks that sleep for this long share their
/// wake-ups, which cost an idle node more than their work does.
#[must_use]
pub fn until_tick(clock: &dyn Clock, period: Duration) -> Duration {
    let period_ms = u64::try_from(period.as_millis()).unwrap_or(u64::MAX).max(1);
    Duration::from_millis(period_ms - clock.machine_wall().0 % period_ms)
}

/// Far more than an idle peer sends with a probe.
const BYTES_MIN: usize = 1_024;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn input_is_remembered_until_the_task_waits() {
        let activity = Activity::default();
        for _ in 0..2 {
            activity.on_input(BYTES_MIN / 2);
            assert!(activity.input().now_or_never().is_none());
            activity.on_input(BYTES_MIN / 2);
            activity.on_command();
            assert!(activity.input().now_or_never().is_some());
        }
    }
}
