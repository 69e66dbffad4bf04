//! Lets the scheduler check for input after each long poll of a task.

use std::future::Future;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::task::yield_now;

use super::background::give_way;
use super::{Clock, SystemClock};

/// A task that, after a long poll, is polled again only when the scheduler has checked its sockets.
///
/// tokio checks sockets and timers when no task is ready, or after 61 polls. While large values are transferred, some
/// task is always ready, and a poll takes up to half a millisecond: small requests had to wait for 61 of them. A
/// lower fixed number of polls would slow down small requests by a tenth or more.
#[derive(Debug)]
pub struct LongTurns<F> {
    task: F,
    /// The last poll was a long one.
    was_long: bool,
}

impl<F> LongTurns<F> {
    /// Wraps a task whose polls may take long.
    pub const fn new(task: F) -> Self {
        Self {
            task,
            was_long: false,
        }
    }
}

impl<F: Future + Unpin> Future for LongTurns<F> {
    type Output = F::Output;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        if std::mem::take(&mut self.was_long) && pin!(yield_now()).poll(context).is_pending() {
            // A task that yields is woken after the scheduler has checked the sockets.
            return Poll::Pending;
        }
        let begun = SystemClock.monotonic();
        let polled = Pin::new(&mut self.task).poll(context);
        self.was_long = begun.elapsed() >= LONG_TURN;
        give_way();
        polled
    }
}

/// As long as a few small requests take.
const LONG_TURN: Duration = Duration::from_micros(100);

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};

    use super::*;
    use crate::Tasks;

    /// Counts how often a task that is always ready is polled before an expired timer is noticed.
    #[tokio::test]
    async fn timers_and_sockets_are_checked_after_a_long_poll() {
        let turns = Arc::new(AtomicU32::new(0));
        let is_over = Arc::new(AtomicBool::new(false));
        let counted = Arc::clone(&turns);
        let over = Arc::clone(&is_over);
        let busy = std::future::poll_fn(move |context| {
            let begun = SystemClock.monotonic();
            while begun.elapsed() < 3 * LONG_TURN {
                std::hint::spin_loop();
            }
            counted.fetch_add(1, Ordering::Relaxed);
            if over.load(Ordering::Relaxed) {
                return Poll::Ready(());
            }
            context.waker().wake_by_ref();
            Poll::Pending
        });
        let tasks = Tasks::new();
        tasks.spawn(LongTurns::new(busy));
        tokio::time::sleep(3 * LONG_TURN).await;
        is_over.store(true, Ordering::Relaxed);
        let turns = turns.load(Ordering::Relaxed);
        // Timers have a resolution of a millisecond. Without the check it would be 61 polls.
        assert!((1..20).contains(&turns), "{turns}");
        assert!(tasks.shutdown(Duration::from_secs(10)).await);
    }
}
