//! Limits how often an expensive value is computed.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;

use super::Clock;
use quorate_core::model::lock;

/// A value that is fresh for occasional callers, and shared by frequent ones.
///
/// Each computation adds to a debt, which passing time pays off. The last value is reused while the debt is high.
#[derive(Debug, Default)]
pub struct Rationed<T> {
    /// When the debt is paid off. Locked during a computation, so that there is one at a time.
    paid_at: tokio::sync::Mutex<Option<Instant>>,
    last: Mutex<Option<Arc<T>>>,
}

impl<T> Rationed<T> {
    /// The last value, however old it is.
    pub fn last(&self) -> Option<Arc<T>> {
        lock(&self.last).clone()
    }

    /// Whether a computation is in progress.
    pub fn is_busy(&self) -> bool {
        self.paid_at.try_lock().is_err()
    }

    /// The value. In the long run, `compute` runs at most once per `interval` and for a quarter of the time, unless
    /// `is_valid` rejects the last value.
    pub async fn get(
        &self,
        clock: &dyn Clock,
        interval: Duration,
        is_valid: impl FnOnce(&T) -> bool,
        compute: impl Future<Output = T>,
    ) -> Arc<T> {
        let mut paid_at = self.paid_at.lock().await;
        let begun = clock.monotonic();
        let debt = paid_at.map_or_default(|at| at.saturating_duration_since(begun));
        if let Some(last) = self.last().filter(|last| debt > DEBT_MAX && is_valid(last)) {
            return last;
        }
        let value = Arc::new(compute.await);
        let took = clock.monotonic().saturating_duration_since(begun);
        *paid_at = Some(begun + debt.min(DEBT_MAX) + interval.max(4 * took));
        *lock(&self.last) = Some(Arc::clone(&value));
        value
    }
}

const DEBT_MAX: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::super::SystemClock;
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_burst_is_fresh_and_further_calls_share_a_value() {
        let rationed = Rationed::default();
        let second = Duration::from_secs(1);
        let get = async |value: u32, is_valid: bool| {
            *rationed
                .get(&SystemClock, second, |_| is_valid, async { value })
                .await
        };
        for value in 0..10 {
            assert_eq!(get(value, true).await, value.min(2));
        }
        assert_eq!(get(10, false).await, 10);
        tokio::time::advance(second).await;
        assert_eq!((get(11, true).await, get(12, true).await), (11, 11));
    }
}
