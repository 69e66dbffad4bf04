//! Waits in real time.

use std::time::Duration;

use quorate::env::{Clock, SystemClock};

/// Long enough for an unoptimised program on two busy cores.
pub const PATIENCE: Duration = Duration::from_secs(60);

/// Waits until a condition holds. Panics with `what` if that takes too long. Returns how long it took.
pub fn eventually(what: &str, deadline: Duration, mut is_true: impl FnMut() -> bool) -> Duration {
    let start = SystemClock.monotonic();
    loop {
        let checked_at = SystemClock.monotonic();
        if is_true() {
            return start.elapsed();
        }
        assert!(
            start.elapsed() < deadline,
            "not within {deadline:?}: {what}"
        );
        // A check that starts processes must not take the processors from the nodes.
        std::thread::sleep((4 * checked_at.elapsed()).clamp(POLL_MIN, POLL_MAX));
    }
}

const POLL_MIN: Duration = Duration::from_millis(20);

const POLL_MAX: Duration = Duration::from_millis(250);
