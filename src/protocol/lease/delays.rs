//! Bars a holder that keeps delaying the requests of others, such as one whose processor time is throttled.

use std::time::Duration;

use super::Uptime;

/// How long requests have waited for one holder lately.
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct HolderDelays {
    round_trip: Option<Duration>,
    counted_from: Uptime,
    counted_until: Uptime,
    sum: Duration,
    barred_until: Uptime,
}

impl HolderDelays {
    pub(super) fn on_round_trip(&mut self, took: Duration) {
        self.round_trip = Some(self.round_trip.unwrap_or(ROUND_TRIP_MAX).min(took));
    }

    /// A request has waited between these times. Waits that overlap count once.
    pub(super) fn on_wait(&mut self, since: Uptime, now: Uptime) {
        let late_from = since.max(self.counted_until) + self.round_trip.unwrap_or_default() + GRACE;
        if now <= late_from {
            return;
        }
        if now >= self.counted_from + WINDOW {
            (self.counted_from, self.sum) = (now, Duration::ZERO);
        }
        self.counted_until = now;
        self.sum += (now - late_from).min(WAIT_COUNTED_MAX);
        if self.sum >= SUM_MAX {
            self.barred_until = now + BARRED_FOR;
        }
    }

    pub(super) fn is_barred(&self, now: Uptime) -> bool {
        now < self.barred_until
    }
}

/// A holder that is further away always counts as late.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(45);
const GRACE: Duration = Duration::from_millis(5);
/// A single pause, however long, says nothing about the next minute.
const WAIT_COUNTED_MAX: Duration = Duration::from_millis(50);
const SUM_MAX: Duration = Duration::from_millis(100);
const WINDOW: Duration = Duration::from_secs(10);
const BARRED_FOR: Duration = Duration::from_secs(60);
