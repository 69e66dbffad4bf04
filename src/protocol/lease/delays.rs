//! Bars a holder that keeps delaying the requests of others, such as one whose processor time is throttled.

use std::time::Duration;

use super::Uptime;
use crate::times::ROUND_TRIP_MAX;

/// How long requests have waited for one holder lately.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct HolderDelays {
    /// About the median of the latest round trips to the holder.
    round_trip: Option<Duration>,
    counted_from: Uptime,
    counted_until: Uptime,
    sum: Duration,
    barred_until: Uptime,
    barred_for: Duration,
}

impl HolderDelays {
    pub(crate) fn on_round_trip(&mut self, took: Duration) {
        self.round_trip = Some(self.round_trip.map_or(took, |usual| {
            took.clamp(usual * 3 / 4, usual * 5 / 4 + Duration::from_micros(200))
        }));
    }

    /// A request has waited between these times. Waits that overlap count once.
    pub(crate) fn on_wait(&mut self, since: Uptime, now: Uptime) {
        // When all nodes are busy, round trips vary as much as they grow.
        let usual = (3 * self.round_trip.unwrap_or_default()).min(ROUND_TRIP_MAX);
        let late_from = since.max(self.counted_until) + usual + GRACE;
        if now <= late_from || self.is_barred(now) {
            return;
        }
        if now >= self.counted_from + WINDOW {
            self.counted_from = now;
            self.sum = Duration::ZERO;
        }
        self.counted_until = now;
        let is_on_trial = !self.barred_for.is_zero() && now < self.barred_until + TRIAL;
        self.sum +=
            (now - late_from).min(WAIT_COUNTED_MAX) * if is_on_trial { TRIAL_FACTOR } else { 1 };
        if self.sum >= SUM_MAX {
            let is_relapse = now < self.barred_until + WINDOW;
            self.barred_for =
                (2 * u32::from(is_relapse) * self.barred_for).clamp(BARRED_MIN, BARRED_MAX);
            self.barred_until = now + self.barred_for;
            self.sum = Duration::ZERO;
        }
    }

    pub(crate) fn is_barred(&self, now: Uptime) -> bool {
        now < self.barred_until
    }
}

const GRACE: Duration = Duration::from_millis(5);
/// A single pause, however long, is no reason to expect another.
const WAIT_COUNTED_MAX: Duration = Duration::from_millis(50);
const SUM_MAX: Duration = Duration::from_millis(100);
/// Just after a bar, one more stall is enough.
const TRIAL: Duration = Duration::from_secs(1);
const TRIAL_FACTOR: u32 = 4;
const WINDOW: Duration = Duration::from_secs(10);
/// A bar lasts about as long as the trouble has. Without leases the ring has more work, so a long one would prolong an overload.
const BARRED_MIN: Duration = Duration::from_secs(2);
const BARRED_MAX: Duration = Duration::from_secs(60);
