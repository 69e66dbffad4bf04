//! Wall clock and monotonic clock.

use std::fmt::Debug;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use tokio::time::Instant;

use quorate_core::model::{Lead, Millis};

/// The time of both clocks.
#[derive(Debug, Clone, Copy)]
pub struct Now {
    /// See [`Clock::wall`].
    pub wall: Millis,
    /// See [`Clock::monotonic`].
    pub monotonic: Instant,
}

/// The two clocks of a machine.
pub trait Clock: Debug + Send + Sync + 'static {
    /// The wall clock. Comparable between machines as far as their clocks are synchronised; may
    /// jump.
    fn wall(&self) -> Millis;

    /// The wall clock in microseconds, as precisely as it is known.
    fn wall_micros(&self) -> u64 {
        self.wall().0.saturating_mul(1_000)
    }

    /// The uncorrected wall clock of this machine. `wall` may be corrected by the clocks of other
    /// nodes.
    fn machine_wall(&self) -> Millis {
        self.wall()
    }

    /// How far [`Self::wall`] is ahead of civil time.
    fn lead(&self) -> Lead {
        Lead::NONE
    }

    /// The time to show to people, and by which certificates are valid.
    fn civil(&self) -> Millis {
        self.lead().to_civil(self.wall())
    }

    /// Like [`Self::civil`], in microseconds.
    fn civil_micros(&self) -> u64 {
        self.lead().to_civil_micros(self.wall_micros())
    }

    /// The monotonic clock: for deadlines and durations.
    fn monotonic(&self) -> Instant;

    /// A monotonic clock that keeps running while the machine is suspended, if [`Self::monotonic`] does not.
    fn since_boot(&self) -> Option<Duration> {
        None
    }

    /// The clock by which a node's agreed time advances. It is [`Self::since_boot`], unless a simulation stops it as in a
    /// paused virtual machine.
    fn uptime(&self) -> Option<Duration> {
        self.since_boot()
    }

    /// The processor time of the calling thread, if this clock knows it.
    fn thread_time(&self) -> Option<Duration> {
        None
    }

    /// Reads the wall clock and the monotonic clock. Implementations override this where reading them together is cheaper.
    fn now(&self) -> Now {
        Now {
            wall: self.wall(),
            monotonic: self.monotonic(),
        }
    }
}

/// The clocks of the machine this process runs on.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    #[cfg(target_os = "linux")]
    fn thread_time(&self) -> Option<Duration> {
        rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime)
            .try_into()
            .ok()
    }

    #[cfg(target_os = "linux")]
    fn since_boot(&self) -> Option<Duration> {
        rustix::time::clock_gettime(rustix::time::ClockId::Boottime)
            .try_into()
            .ok()
    }

    fn wall(&self) -> Millis {
        Millis(self.wall_micros() / 1_000)
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "this is the only place that reads the wall clock"
    )]
    fn wall_micros(&self) -> u64 {
        // A clock before 1970 is read as 1970. It is then far behind all peers, which is reported.
        let since_1970 = SystemTime::now()
            .duration_since(UNIX_EPOCH)
            .unwrap_or_default();
        since_1970.as_micros() as u64
    }

    #[expect(
        clippy::disallowed_methods,
        reason = "this is the only place that reads the monotonic clock"
    )]
    fn monotonic(&self) -> Instant {
        Instant::now()
    }
}
