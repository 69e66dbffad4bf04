//! A wall clock that follows the median of the ring's clocks.
//!
//! Expiry and new versions depend on the wall clock, so a node must not use a machine clock that is set
//! wrong. Once most nodes of the ring have reported their clocks, this clock shows the median. Between
//! two probes it advances with the monotonic clock, so a step of the machine's own clock has no effect.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::Millis;
use quorate_env::{Clock, Now};

/// The clocks of a machine, with the wall clock corrected to what most nodes agree on.
#[derive(Debug)]
pub struct AgreedClock {
    machine: Arc<dyn Clock>,
    origin: Instant,
    /// The agreed time at `origin`; 0 as long as there is none.
    at_origin: AtomicU64,
}

impl AgreedClock {
    /// Shows the machine's clocks until [`Self::agree_on`] is called.
    #[must_use]
    pub fn new(machine: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            origin: machine.monotonic(),
            machine,
            at_origin: AtomicU64::new(0),
        })
    }

    /// Sets the agreed time to `now`.
    pub fn agree_on(&self, now: Millis) {
        let at_origin = now
            .0
            .saturating_sub(self.since_origin_ms(self.machine.monotonic()));
        self.at_origin.store(at_origin.max(1), Ordering::Release);
    }

    fn since_origin_ms(&self, now: Instant) -> u64 {
        let since = now.saturating_duration_since(self.origin);
        since.as_secs() * 1_000 + u64::from(since.subsec_millis())
    }

    /// The agreed time; `None` if there is none yet.
    fn agreed(&self, now: Instant) -> Option<Millis> {
        match self.at_origin.load(Ordering::Acquire) {
            0 => None,
            at_origin => Some(Millis(at_origin.saturating_add(self.since_origin_ms(now)))),
        }
    }
}

impl Clock for AgreedClock {
    fn wall(&self) -> Millis {
        self.now().wall
    }

    fn wall_micros(&self) -> u64 {
        let now = self.machine.monotonic();
        let Some(agreed) = self.agreed(now) else {
            return self.machine.wall_micros();
        };
        let rest = now.saturating_duration_since(self.origin).subsec_micros() % 1_000;
        agreed.0.saturating_mul(1_000).saturating_add(rest.into())
    }

    fn thread_time(&self) -> Option<Duration> {
        self.machine.thread_time()
    }

    fn now(&self) -> Now {
        let monotonic = self.machine.monotonic();
        Now {
            wall: self
                .agreed(monotonic)
                .unwrap_or_else(|| self.machine.wall()),
            monotonic,
        }
    }

    fn since_boot(&self) -> Option<Duration> {
        self.machine.since_boot()
    }

    fn machine_wall(&self) -> Millis {
        self.machine.machine_wall()
    }

    fn monotonic(&self) -> Instant {
        self.machine.monotonic()
    }
}
