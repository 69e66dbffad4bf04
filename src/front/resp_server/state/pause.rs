//! `CLIENT PAUSE`: commands that wait until an administrator is done.

use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;
use tokio::time::Instant;

use quorate_env::Clock;

/// Which commands of a node wait, and until when.
#[derive(Debug)]
pub(crate) struct Pause {
    /// Whether there is a pause: the only check that most commands need.
    is_set: AtomicBool,
    paused: watch::Sender<Paused>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct Paused {
    /// When the pause ends, by the monotonic clock.
    until: Option<Instant>,
    /// Whether reads wait as well.
    is_of_all: bool,
}

impl Default for Pause {
    fn default() -> Self {
        Self {
            is_set: AtomicBool::new(false),
            paused: watch::Sender::new(Paused::default()),
        }
    }
}

impl Pause {
    /// Pauses commands until then: writes, or all. Of two pauses, the later end and the stricter mode apply, as in
    /// Redis.
    pub(crate) fn set(&self, until: Instant, is_of_all: bool, now: Instant) {
        self.paused.send_modify(|paused| {
            if paused.until <= Some(now) {
                *paused = Paused::default();
            }
            paused.until = paused.until.max(Some(until));
            paused.is_of_all |= is_of_all;
        });
        self.is_set.store(true, Ordering::Relaxed);
    }

    /// Ends the pause.
    pub(crate) fn end(&self) {
        self.paused.send_replace(Paused::default());
        self.is_set.store(false, Ordering::Relaxed);
    }

    /// Whether some commands may have to wait.
    pub(crate) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Relaxed)
    }

    /// Whether a command has to wait, one that writes or not.
    pub(crate) fn holds(&self, is_write: bool, now: Instant) -> bool {
        let paused = *self.paused.borrow();
        if paused.until <= Some(now) {
            self.paused.send_if_modified(|paused| {
                if paused.until <= Some(now) {
                    self.is_set.store(false, Ordering::Relaxed);
                }
                false
            });
            return false;
        }
        is_write || paused.is_of_all
    }

    /// Waits until the pause ends or changes.
    pub(crate) async fn changed(&self, clock: &dyn Clock) {
        let mut paused = self.paused.subscribe();
        let until = paused.borrow_and_update().until;
        let now = clock.monotonic();
        let left = until.map_or_default(|until| until.saturating_duration_since(now));
        // Either way the caller checks again.
        drop(tokio::time::timeout(left, paused.changed()).await);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longer_and_the_stricter_pause_counts() {
        let start = quorate_env::SystemClock.monotonic();
        let at = |ms| start + std::time::Duration::from_millis(ms);
        let pause = Pause::default();
        pause.set(at(100), false, at(0));
        assert!(pause.holds(true, at(99)) && !pause.holds(false, at(99)));
        pause.set(at(50), true, at(10));
        assert!(pause.holds(false, at(99)) && pause.is_set());
        assert!(!pause.holds(true, at(100)) && !pause.is_set());
        pause.set(at(300), false, at(200));
        assert!(!pause.holds(false, at(250)) && pause.holds(true, at(250)));
        pause.end();
        assert!(!pause.holds(true, at(250)) && !pause.is_set());
    }
}
