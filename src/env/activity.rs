//! Lets background work sleep while a node gets no input.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tokio::sync::Notify;

use super::Clock;

/// Wakes one task when clients or peers send something.
#[derive(Debug, Default)]
pub struct Activity {
    /// How much more input wakes the task. It stays at 0, so a busy node only reads it.
    missing: AtomicUsize,
    wake: Notify,
}

impl Activity {
    /// A client has sent so many bytes. Even a short command can need some memory.
    pub fn on_command(&self, bytes: usize) {
        self.on_input(bytes.max(COMMAND_BYTES));
    }

    /// A peer has sent so many bytes.
    pub fn on_input(&self, bytes: usize) {
        let less = |missing: usize| (missing > 0).then(|| missing.saturating_sub(bytes));
        let before = self
            .missing
            .try_update(Ordering::Relaxed, Ordering::Relaxed, less);
        if before.is_ok_and(|missing| missing <= bytes) {
            self.wake.notify_one();
        }
    }

    /// Resolves when there has been about so much input from now on.
    pub async fn input(&self, bytes: usize) {
        self.missing.store(bytes.max(1), Ordering::Relaxed);
        while self.missing.load(Ordering::Relaxed) > 0 {
            self.wake.notified().await;
        }
    }
}

/// The time until the machine's clock is a multiple of `period`. Periodic tasks that sleep for this long share their
/// wake-ups, which cost an idle node more than their work does.
#[must_use]
pub fn until_tick(clock: &dyn Clock, period: Duration) -> Duration {
    let period_ms = (period.as_millis() as u64).max(1);
    Duration::from_millis(period_ms - clock.machine_wall().0 % period_ms)
}

const COMMAND_BYTES: usize = 1_024;

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::*;

    #[test]
    fn only_enough_input_wakes_the_task() {
        let activity = Activity::default();
        for _ in 0..2 {
            let mut woken = Box::pin(activity.input(2 * COMMAND_BYTES));
            assert!(woken.as_mut().now_or_never().is_none());
            activity.on_input(COMMAND_BYTES - 1);
            activity.on_command(1);
            assert!(woken.as_mut().now_or_never().is_none());
            activity.on_input(1);
            activity.on_input(1);
            assert!(woken.now_or_never().is_some());
        }
    }
}
