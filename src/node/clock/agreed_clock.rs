//! A wall clock that follows the ring's time.
//!
//! It advances with the machine's uptime, which includes a suspend, so a step of the machine's wall clock has no effect. A
//! correction forwards is a step. A small one backwards makes it run a tenth slower until it is right: the hybrid clock cannot
//! go back, and nothing would expire while that stood still. A large one leaves it ahead, by a [`Lead`].

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::{Lead, Millis};
use quorate_env::Clock;

/// The clocks of a machine, with the wall clock corrected to what most nodes agree on.
#[derive(Debug)]
pub struct AgreedClock {
    machine: Arc<dyn Clock>,
    /// Where the uptime begins on a machine that does not know it.
    origin: Instant,
    /// The agreed time at uptime 0, in microseconds; 0 as long as there is none.
    agreed_base: AtomicU64,
    /// The base of a slower clock, which is shown while it is ahead of the agreed time.
    slewed_base: AtomicU64,
    lead_ms: AtomicU64,
}

/// The uptime and the wall clock of the machine, read together.
#[derive(Debug, Clone, Copy)]
pub struct MachineTime {
    /// See [`Clock::uptime`].
    pub uptime: Duration,
    wall_micros: u64,
}

impl MachineTime {
    /// The machine's wall clock.
    #[must_use]
    pub const fn wall(self) -> Millis {
        Millis(self.wall_micros / 1_000)
    }

    /// How far a clock that showed `theirs` at the uptime `at` is ahead of the machine's wall clock, within a millisecond.
    #[must_use]
    pub fn behind_ms(self, theirs: Millis, at: Duration) -> i64 {
        let since = micros(self.uptime.saturating_sub(at));
        theirs.ahead_of(Millis(self.wall_micros.saturating_sub(since) / 1_000))
    }
}

impl AgreedClock {
    /// Shows the machine's clocks until a time is agreed on.
    #[must_use]
    pub fn new(machine: Arc<dyn Clock>) -> Arc<Self> {
        Arc::new(Self {
            origin: machine.monotonic(),
            machine,
            agreed_base: AtomicU64::new(0),
            slewed_base: AtomicU64::new(0),
            lead_ms: AtomicU64::new(0),
        })
    }

    /// Sets how far the agreed time is ahead of civil time. Until there is one, the machine's clock is shown with this lead.
    pub fn set_lead(&self, lead: Lead) {
        self.lead_ms.store(lead.ms(), Ordering::Relaxed);
    }

    /// Steps the clock to `offset_ms` ahead of the machine's wall clock as it was `at` some time.
    pub fn step(&self, at: MachineTime, offset_ms: i64) {
        self.set_agreed(at, offset_ms);
        self.slewed_base.store(0, Ordering::Release);
    }

    /// Like [`Self::step`], but never backwards.
    pub fn slew(&self, at: MachineTime, offset_ms: i64) {
        let uptime = micros(self.running_for());
        if let Some(shown) = self.shown(uptime) {
            let base = shown.saturating_sub(slowed(uptime));
            self.slewed_base.store(base, Ordering::Release);
        }
        self.set_agreed(at, offset_ms);
    }

    /// The machine's time now. If the thread is interrupted between its two clocks, they are read again: the agreed clock
    /// would be ahead by the length of the interruption.
    #[must_use]
    pub fn machine_time(&self) -> MachineTime {
        let read = || MachineTime {
            uptime: self.running_for(),
            wall_micros: self.machine.wall_micros(),
        };
        let is_exact = |time: &MachineTime| self.running_for() <= time.uptime + READING_MAX;
        let mut readings = std::iter::repeat_with(read).take(READINGS_MAX);
        readings.find(is_exact).unwrap_or_else(read)
    }

    /// How far the agreed time is ahead of the machine's wall clock, to the nearest millisecond. `None`: there is none yet.
    #[must_use]
    pub fn offset_ms(&self, at: MachineTime) -> Option<i64> {
        let base = self.agreed_base.load(Ordering::Acquire);
        let agreed = base.saturating_add(micros(at.uptime));
        let offset = (i128::from(agreed) - i128::from(at.wall_micros) + 500).div_euclid(1_000);
        (base > 0).then(|| i64::try_from(offset).unwrap_or(i64::MAX))
    }

    /// The uptime of the machine, or else the time since this clock was created.
    #[must_use]
    pub fn running_for(&self) -> Duration {
        let since_origin = || {
            let now = self.machine.monotonic();
            now.saturating_duration_since(self.origin)
        };
        self.machine.uptime().unwrap_or_else(since_origin)
    }

    fn set_agreed(&self, at: MachineTime, offset_ms: i64) {
        let offset = offset_ms.saturating_mul(1_000);
        let agreed = at.wall_micros.saturating_add_signed(offset);
        let base = agreed.saturating_sub(micros(at.uptime));
        self.agreed_base.store(base.max(1), Ordering::Release);
    }

    /// What the clock shows at this uptime, both in microseconds; `None` if no time is agreed on yet.
    fn shown(&self, uptime: u64) -> Option<u64> {
        let agreed = self.agreed_base.load(Ordering::Acquire);
        let slewed = self.slewed_base.load(Ordering::Acquire);
        let slewed = slewed.saturating_add(slowed(uptime));
        (agreed > 0).then(|| agreed.saturating_add(uptime).max(slewed))
    }
}

impl Clock for AgreedClock {
    fn wall(&self) -> Millis {
        Millis(self.wall_micros() / 1_000)
    }

    fn wall_micros(&self) -> u64 {
        self.shown(micros(self.running_for())).unwrap_or_else(|| {
            self.machine
                .wall_micros()
                .saturating_add(self.lead().ms().saturating_mul(1_000))
        })
    }

    fn lead(&self) -> Lead {
        Lead::from_ms(self.lead_ms.load(Ordering::Relaxed))
    }

    fn thread_time(&self) -> Option<Duration> {
        self.machine.thread_time()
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

fn micros(time: Duration) -> u64 {
    time.as_secs() * 1_000_000 + u64::from(time.subsec_micros())
}

const fn slowed(uptime: u64) -> u64 {
    uptime - uptime / 10
}

const READING_MAX: Duration = Duration::from_micros(100);
const READINGS_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::SystemClock;

    /// A machine whose clocks move only when they are set.
    #[derive(Debug, Default)]
    struct Machine {
        wall_ms: AtomicU64,
        uptime_ms: AtomicU64,
        /// The time that passes before the next reading of the wall clock.
        interruption_ms: AtomicU64,
    }

    impl Clock for Machine {
        fn wall(&self) -> Millis {
            let passed = self.interruption_ms.swap(0, Ordering::Relaxed);
            self.uptime_ms.fetch_add(passed, Ordering::Relaxed);
            Millis(self.wall_ms.fetch_add(passed, Ordering::Relaxed) + passed)
        }

        fn monotonic(&self) -> Instant {
            SystemClock.monotonic()
        }

        fn since_boot(&self) -> Option<Duration> {
            let uptime_ms = self.uptime_ms.load(Ordering::Relaxed);
            Some(Duration::from_millis(uptime_ms))
        }
    }

    #[test]
    fn an_interrupted_thread_does_not_set_it_ahead() {
        let machine = Arc::new(Machine::default());
        machine.wall_ms.store(100_000, Ordering::Relaxed);
        let clock = AgreedClock::new(machine.clone());
        machine.interruption_ms.store(3, Ordering::Relaxed);
        clock.step(clock.machine_time(), 0);
        assert_eq!(clock.wall(), machine.wall());
    }

    #[test]
    fn rounding_makes_no_difference_between_equal_clocks() {
        for read_at in (0..2_000).step_by(70) {
            for since in (0..2_000).step_by(90) {
                let now = MachineTime {
                    uptime: Duration::from_micros(read_at + since),
                    wall_micros: 5_000_300 + read_at + since,
                };
                let theirs = Millis((5_000_300 + read_at) / 1_000);
                assert_eq!(now.behind_ms(theirs, Duration::from_micros(read_at)), 0);
            }
        }
    }

    #[test]
    fn it_follows_the_uptime_and_is_never_slewed_backwards() {
        let machine = Arc::new(Machine::default());
        machine.wall_ms.store(100_000, Ordering::Relaxed);
        let clock = AgreedClock::new(machine.clone());
        assert_eq!(clock.offset_ms(clock.machine_time()), None);
        clock.step(clock.machine_time(), -9_000);
        assert_eq!(clock.wall(), Millis(91_000));
        clock.slew(clock.machine_time(), -10_000);
        assert_eq!(clock.offset_ms(clock.machine_time()), Some(-10_000));
        for (uptime_ms, shown) in [(0, 91_000), (5_000, 95_500), (15_000, 105_000)] {
            machine.uptime_ms.store(uptime_ms, Ordering::Relaxed);
            assert_eq!(clock.wall(), Millis(shown));
        }
    }
}
