//! Measures scheduler delays: how long the worker threads that serve requests are blocked.
//!
//! A blocked worker delays everything that waits for it: clients, peers, timers. A separate thread checks every few
//! milliseconds whether each worker of the runtime has returned to the scheduler, which it does after at most 61
//! tasks to check for input and timers. This detects a single blocked worker. A task that measures its own delay
//! would not, because the other workers run it. What this cannot detect: work on other threads, such as
//! `spawn_blocking`, and delays shorter than the interval of the checks. While the workers are idle, that interval is long,
//! and the part of a delay that lies before the next check is missed.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::runtime::{Handle, RuntimeMetrics};
use tokio::time::Instant;

use super::Clock;
use quorate_core::model::{HistogramFamily, HistogramSeries, Metric, lock};

/// The measured delays.
#[derive(Debug)]
pub struct SchedulerWatch {
    threads: usize,
    /// Delays of single workers.
    workers: Delays,
    /// Delays of the watching thread itself: the process got no processor time.
    process: Delays,
    /// The longest current delay, in microseconds.
    stalled_us: AtomicU64,
    long: Mutex<VecDeque<LongDelay>>,
    /// When the workers were last fully busy for [`SATURATED_FOR`].
    saturated_at: Mutex<Option<Instant>>,
}

/// A histogram of delays.
#[derive(Debug, Default)]
pub(crate) struct Delays {
    counts: [AtomicU64; DELAY_BOUNDS_US.len() + 1],
    sum_us: AtomicU64,
}

/// A delay that was long enough to be noticed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LongDelay {
    /// Whether the whole process got no processor time; otherwise a single worker was blocked.
    pub is_of_process: bool,
    /// When the delay ended.
    pub at: Instant,
    /// How long the delay lasted.
    pub length: Duration,
}

impl SchedulerWatch {
    /// Watches the runtime of the caller until the returned value is dropped.
    pub fn start(clock: Arc<dyn Clock>) -> io::Result<Arc<Self>> {
        let metrics = Handle::current().metrics();
        let watch = Arc::new(Self {
            threads: metrics.num_workers(),
            workers: Delays::default(),
            process: Delays::default(),
            stalled_us: AtomicU64::new(0),
            long: Mutex::default(),
            saturated_at: Mutex::default(),
        });
        let weak = Arc::downgrade(&watch);
        let mut samples = Samples::new(&metrics, clock.monotonic());
        let run = move || {
            while let Some(watch) = weak.upgrade() {
                samples.sample(&metrics, clock.monotonic(), &watch);
                drop(watch);

                std::thread::sleep(samples.pause);
            }
        };
        let thread = std::thread::Builder::new().name("scheduler-watch".to_owned());
        thread.spawn(run)?;
        Ok(watch)
    }

    /// Delays of single workers.
    #[must_use]
    pub(crate) const fn workers(&self) -> &Delays {
        &self.workers
    }

    /// Delays of the whole process.
    #[must_use]
    pub(crate) const fn process(&self) -> &Delays {
        &self.process
    }

    /// How long the worker that is blocked longest has been blocked so far.
    #[must_use]
    pub fn stalled(&self) -> Duration {
        Duration::from_micros(self.stalled_us.load(Ordering::Relaxed))
    }

    /// The metric for how long a worker thread has been blocked right now. Past delays are not included.
    #[must_use]
    pub fn metrics(&self) -> Vec<Metric> {
        vec![Metric::fraction(
            "scheduler_stalled_seconds",
            "How long a worker thread has been blocked at this moment, in seconds",
            self.stalled().as_secs_f64(),
        )]
    }

    /// The delays, as a metric.
    #[must_use]
    pub fn histograms(&self) -> HistogramFamily {
        let all = [("worker", self.workers()), ("process", self.process())];
        let series = all.map(|(scope, delays)| HistogramSeries {
            labels: vec![("of", scope)],
            counts: delays.counts().to_vec(),
            sum_us: delays.sum_us(),
        });
        HistogramFamily {
            name: "scheduler_delay_seconds",
            help: "How long a thread that serves requests (worker) or the whole process did not run because the machine was busy, in seconds",
            bounds_us: &DELAY_BOUNDS_US,
            series: series.into(),
        }
    }

    /// The last delays of at least [`LONG_DELAY`], oldest first.
    #[must_use]
    pub fn long_delays(&self) -> Vec<LongDelay> {
        let long = lock(&self.long);
        long.iter().copied().collect()
    }

    /// How many workers there are.
    #[must_use]
    pub const fn threads(&self) -> usize {
        self.threads
    }

    /// When all workers were last busy nearly all of the time, for five seconds in a row.
    #[must_use]
    pub fn saturated_at(&self) -> Option<Instant> {
        *lock(&self.saturated_at)
    }

    fn note(&self, delay: LongDelay) {
        let of = if delay.is_of_process {
            &self.process
        } else {
            &self.workers
        };
        of.add(delay.length);
        if delay.length >= LONG_DELAY {
            let mut long = lock(&self.long);
            if long.len() >= LONG_DELAYS_KEPT {
                long.pop_front();
            }
            long.push_back(delay);
        }
    }
}

impl Delays {
    /// The number of delays for each of [`DELAY_BOUNDS_US`], and of longer ones. Each delay is counted once.
    #[must_use]
    pub(crate) fn counts(&self) -> [u64; DELAY_BOUNDS_US.len() + 1] {
        self.counts
            .each_ref()
            .map(|count| count.load(Ordering::Relaxed))
    }

    /// The sum of all delays, in microseconds.
    #[must_use]
    pub(crate) fn sum_us(&self) -> u64 {
        self.sum_us.load(Ordering::Relaxed)
    }

    fn add(&self, delay: Duration) {
        let us = micros(delay);
        let place = DELAY_BOUNDS_US.partition_point(|bound| *bound < us);
        if let Some(count) = self.counts.get(place) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        self.sum_us.fetch_add(us, Ordering::Relaxed);
    }
}

/// The state between two checks.
struct Samples {
    last: Instant,
    /// The time until the next check.
    pause: Duration,
    load: Load,
    workers: Vec<Worker>,
}

/// How busy the workers are, judged over windows that are long enough for single requests not to count.
#[derive(Debug, Default)]
struct Load {
    /// The length of the present window so far, and for how long the workers together have run in it.
    window: Duration,
    busy: Duration,
    /// What the last window has shown.
    is_busy: bool,
    saturated_for: Duration,
}

impl Load {
    fn add(&mut self, passed: Duration, busy: Duration, workers: usize) {
        self.window += passed;
        self.busy += busy;
        if self.window < WINDOW {
            return;
        }
        let capacity = self.window * workers as u32;
        let is_saturated = self.busy >= capacity * SATURATED_PERCENT / 100;
        *self = Self {
            is_busy: self.busy >= self.window / BUSY_SHARE,
            saturated_for: (self.saturated_for + self.window) * u32::from(is_saturated),
            ..Self::default()
        };
    }
}

/// The state of a worker when it last returned to the scheduler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Worker {
    turns: Turns,
    without: Duration,
}

/// At least one of them changes each time the worker returns to the scheduler. If `parks` is odd,
/// the worker is idle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
struct Turns {
    parks: u64,
    busy: Duration,
}

impl Samples {
    fn new(metrics: &RuntimeMetrics, now: Instant) -> Self {
        let workers = (0..metrics.num_workers()).map(|number| Worker {
            turns: Turns::of(metrics, number),
            without: Duration::ZERO,
        });
        Self {
            last: now,
            pause: SAMPLE_INTERVAL,
            load: Load {
                is_busy: true,
                ..Load::default()
            },
            workers: workers.collect(),
        }
    }

    fn sample(&mut self, metrics: &RuntimeMetrics, now: Instant, watch: &SchedulerWatch) {
        let passed = now.saturating_duration_since(self.last);
        self.last = now;
        watch.note(LongDelay {
            is_of_process: true,
            at: now,
            length: passed.saturating_sub(self.pause),
        });
        let whole = passed;
        // If this thread was delayed as well, the workers are not the cause of the whole delay.
        let passed = passed.min(2 * SAMPLE_INTERVAL);
        let mut stalled = Duration::ZERO;
        let mut busy = Duration::ZERO;
        let mut is_running = false;
        for (number, worker) in self.workers.iter_mut().enumerate() {
            let turns = Turns::of(metrics, number);
            busy += turns.busy.saturating_sub(worker.turns.busy);
            is_running |= turns.parks.is_multiple_of(2);
            if let Some(length) = worker.sample(turns, passed) {
                watch.note(LongDelay {
                    is_of_process: false,
                    at: now,
                    length,
                });
            }
            stalled = stalled.max(worker.without);
        }
        watch.stalled_us.store(micros(stalled), Ordering::Relaxed);
        self.load.add(whole, busy, self.workers.len());
        if self.load.saturated_for >= SATURATED_FOR {
            *lock(&watch.saturated_at) = Some(now);
        }
        let is_idle = !is_running && !self.load.is_busy;
        self.pause = if is_idle {
            IDLE_INTERVAL
        } else {
            SAMPLE_INTERVAL
        };
    }
}

impl Worker {
    /// If the worker has returned to the scheduler since the last check and was not idle: how long it was blocked
    /// before.
    fn sample(&mut self, turns: Turns, passed: Duration) -> Option<Duration> {
        let is_parked = turns.parks % 2 == 1;
        if turns == self.turns && !is_parked {
            self.without += passed;
            return None;
        }
        let was_at_work = turns.busy != self.turns.busy;
        self.turns = turns;
        let without = std::mem::take(&mut self.without);
        was_at_work.then_some(without)
    }
}

impl Turns {
    fn of(metrics: &RuntimeMetrics, worker: usize) -> Self {
        Self {
            parks: metrics.worker_park_unpark_count(worker),
            busy: metrics.worker_total_busy_duration(worker),
        }
    }
}

fn micros(duration: Duration) -> u64 {
    duration.as_micros() as u64
}

/// Upper bounds of [`Delays::counts`], in microseconds.
pub(crate) const DELAY_BOUNDS_US: [u64; 9] = [
    10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000, 2_500_000, 10_000_000,
];
/// Clients notice such delays, and after several of them peers consider the node down.
pub const LONG_DELAY: Duration = Duration::from_millis(100);
const LONG_DELAYS_KEPT: usize = 64;
const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
/// Frequent checks would cost more than all other work of an idle node.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
const WINDOW: Duration = Duration::from_millis(500);
const SATURATED_PERCENT: u32 = 85;
const SATURATED_FOR: Duration = Duration::from_secs(5);
/// The workers are busy if they run for more than one part in so many.
const BUSY_SHARE: u32 = 10;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SystemClock;

    #[test]
    fn a_worker_is_blocked_while_its_counters_do_not_change() {
        let turns = |parks, busy_ms| Turns {
            parks,
            busy: Duration::from_millis(busy_ms),
        };
        let ms = Duration::from_millis;
        let mut worker = Worker {
            turns: turns(0, 0),
            without: Duration::ZERO,
        };
        assert_eq!(worker.sample(turns(0, 5), ms(10)), Some(ms(0)));
        assert_eq!(worker.sample(turns(0, 5), ms(10)), None);
        assert_eq!(worker.sample(turns(0, 5), ms(20)), None);
        assert_eq!(worker.without, ms(30));
        assert_eq!(worker.sample(turns(1, 40), ms(10)), Some(ms(30)));
        // Parked: the worker is idle.
        assert_eq!(worker.sample(turns(1, 40), ms(10)), None);
        assert_eq!(
            (worker.sample(turns(2, 40), ms(10)), worker.without),
            (None, ms(0))
        );
    }

    #[test]
    fn single_requests_make_no_load_and_saturation_needs_all_workers_without_a_break() {
        let ms = Duration::from_millis;
        let mut load = Load::default();
        let mut run = |seconds: u64, busy_us, workers| {
            for _ in 0..100 * seconds {
                load.add(ms(10), Duration::from_micros(busy_us), workers);
            }
            (load.is_busy, load.saturated_for.as_secs())
        };
        assert_eq!(run(1, 600, 1), (false, 0));
        assert_eq!(run(3, 9_000, 1), (true, 3));
        assert_eq!(run(3, 18_000, 2), (true, 6));
        assert_eq!(run(1, 9_000, 2), (true, 0));
    }

    /// One of two workers is blocked, and the other one runs all tasks.
    #[test]
    fn one_blocked_worker_of_two_is_seen() {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(2)
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let watch = SchedulerWatch::start(Arc::new(SystemClock)).unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
            let tasks = crate::Tasks::new();
            tasks.spawn(async {
                std::thread::sleep(Duration::from_millis(400));
            });
            tokio::time::sleep(Duration::from_millis(300)).await;
            assert!(watch.stalled() >= LONG_DELAY, "{:?}", watch.stalled());
            assert!(tasks.shutdown(Duration::from_secs(10)).await);
            tokio::time::sleep(Duration::from_millis(100)).await;
            let long = watch.long_delays();
            assert!(long.iter().any(|delay| !delay.is_of_process), "{long:?}");
            let counts = watch.workers().counts();
            let long = DELAY_BOUNDS_US.partition_point(|bound| *bound < micros(LONG_DELAY));
            assert!(counts[long..].iter().sum::<u64>() >= 1, "{counts:?}");
        });
    }

    #[test]
    fn a_runtime_of_one_thread_is_watched_as_well() {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()
            .unwrap();
        runtime.block_on(async {
            let watch = SchedulerWatch::start(Arc::new(SystemClock)).unwrap();
            tokio::time::sleep(Duration::from_millis(50)).await;
            let tasks = crate::Tasks::new();
            tasks.spawn(async {
                std::thread::sleep(Duration::from_millis(400));
            });
            // Without this wait the task would be stopped before it begins.
            tokio::time::sleep(Duration::from_millis(10)).await;
            assert!(tasks.shutdown(Duration::from_secs(10)).await);
            tokio::time::sleep(Duration::from_millis(100)).await;
            let long = watch.long_delays();
            assert!(long.iter().any(|delay| !delay.is_of_process), "{long:?}");
        });
    }
}
