//! Recent traffic: rates and hot keys. There is no timer: requests and readers bring it up to date.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use super::sketch::{KeyAccess, KeySketch};
use quorate_core::model::lock;

/// The recent traffic of all clients of a node.
#[derive(Debug)]
pub(crate) struct RecentTraffic {
    started: Instant,
    /// The number of the last tick with a request or a reader.
    tick: AtomicU64,
    /// One key in so many is sampled; a power of two. It begins each second at 1 and grows with the samples, so that light
    /// traffic is counted exactly and heavy traffic costs little.
    stride: AtomicU32,
    state: Mutex<RecentState>,
}

#[derive(Debug, Default)]
pub(crate) struct RecentState {
    pub(crate) sketch: KeySketch,
    /// The samples of this second.
    samples: u32,
    /// The totals at the start of each tick of the window that had a request or a reader.
    totals: VecDeque<(u64, TrafficTotals)>,
}

/// The counters from which rates are derived.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TrafficTotals {
    pub(crate) commands: u64,
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) input_bytes: u64,
    pub(crate) output_bytes: u64,
}

impl RecentTraffic {
    pub(crate) fn new(started: Instant) -> Self {
        Self {
            started,
            tick: AtomicU64::new(0),
            stride: AtomicU32::new(1),
            state: Mutex::default(),
        }
    }

    /// Lets time pass. Within a tick this is one atomic load.
    #[inline]
    pub(crate) fn advance(&self, now: Instant, totals: impl FnOnce() -> TrafficTotals) {
        let age = now.saturating_duration_since(self.started);
        let tick = 1 + age.as_secs() * TICKS_PER_SECOND + u64::from(age.subsec_millis()) / TICK_MS;
        if tick > self.tick.load(Ordering::Relaxed) {
            self.begin_tick(tick, totals());
        }
    }

    #[cold]
    fn begin_tick(&self, tick: u64, totals: TrafficTotals) {
        let mut state = self.state();
        let last = self.tick.fetch_max(tick, Ordering::Relaxed);
        if last >= tick {
            return;
        }
        state
            .sketch
            .decay(Duration::from_millis((tick - last) * TICK_MS));
        state.totals.retain(|(at, _)| at + WINDOW_TICKS >= tick);
        state.totals.push_back((tick, totals));
        if tick / TICKS_PER_SECOND != last / TICKS_PER_SECOND {
            state.samples = 0;
            self.stride.store(1, Ordering::Relaxed);
        }
    }

    #[cold]
    fn sample(&self, access: KeyAccess<'_>, weight: u32) -> u32 {
        // No request waits for the sketch: its sample is dropped instead.
        let Ok(mut state) = self.state.try_lock() else {
            return weight;
        };
        state.sketch.add(access, weight.into());
        state.samples = state.samples.saturating_add(1);
        let stride = 1 << (state.samples / SAMPLES_PER_STRIDE).min(STRIDE_MAX.ilog2());
        self.stride.store(stride, Ordering::Relaxed);
        stride
    }

    pub(crate) fn state(&self) -> MutexGuard<'_, RecentState> {
        lock(&self.state)
    }
}

impl RecentState {
    pub(crate) fn commands_per_second(&self) -> f64 {
        self.per_second(|totals| totals.commands)
    }

    pub(crate) fn per_second(&self, counter: impl Fn(&TrafficTotals) -> u64) -> f64 {
        (self.growth(counter) * TICKS_PER_SECOND) as f64 / WINDOW_TICKS as f64
    }

    pub(crate) fn hit_ratio(&self) -> Option<f64> {
        let reads = self.growth(|totals| totals.hits + totals.misses);
        (reads > 0).then(|| self.growth(|totals| totals.hits) as f64 / reads as f64)
    }

    /// How much a counter has grown within the window, even if it was reset meanwhile.
    fn growth(&self, counter: impl Fn(&TrafficTotals) -> u64) -> u64 {
        let steps = self.totals.iter().zip(self.totals.iter().skip(1));
        steps
            .map(|(from, to)| counter(&to.1).saturating_sub(counter(&from.1)))
            .sum()
    }
}

/// Chooses the keys of one connection that go into the sketch. The choice is pseudo-random, because a fixed interval could
/// miss a key of a client that repeats itself.
#[derive(Debug)]
pub(crate) struct KeySampler {
    state: u64,
    stride: u32,
}

impl KeySampler {
    pub(crate) const fn new(seed: u64) -> Self {
        Self {
            state: seed,
            stride: 1,
        }
    }

    /// Adopts the node's sampling rate.
    pub(crate) fn follow(&mut self, recent: &RecentTraffic) {
        self.stride = recent.stride.load(Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn offer(&mut self, access: KeyAccess<'_>, recent: &RecentTraffic) {
        // A linear congruential generator, whose high bits are the good ones.
        self.state = self
            .state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        if (self.state >> 48) & u64::from(self.stride - 1) == 0 {
            self.stride = recent.sample(access, self.stride);
        }
    }
}

const TICK_MS: u64 = 100;
const TICKS_PER_SECOND: u64 = 1_000 / TICK_MS;
/// The window for rates, in ticks. It is as long as that of Redis's `instantaneous_ops_per_sec`.
const WINDOW_TICKS: u64 = 16;
const SAMPLES_PER_STRIDE: u32 = 512;
const STRIDE_MAX: u32 = 256;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::Database;
    use quorate_env::{Clock, SystemClock};

    #[test]
    fn few_samples_give_the_rates_of_periodic_traffic() {
        let start = SystemClock.monotonic();
        let recent = RecentTraffic::new(start);
        let mut sampler = KeySampler::new(1);
        let database = Database::default();
        let mut totals = TrafficTotals::default();
        for tick in 0..250 {
            recent.advance(start + Duration::from_millis(tick * TICK_MS), || totals);
            sampler.follow(&recent);
            for key in [b"a", b"b", b"a", b"c"].iter().cycle().take(10_000) {
                sampler.offer(
                    KeyAccess {
                        database,
                        key: *key,
                        is_read: true,
                    },
                    &recent,
                );
                totals.commands += 1;
            }
            assert!(recent.state().samples < 8_000);
        }
        let hottest = recent.state().sketch.hottest(9);
        for (place, rate) in [50_000.0, 25_000.0, 25_000.0].into_iter().enumerate() {
            assert!(
                (hottest[place].reads / rate - 1.0).abs() < 0.05,
                "{hottest:?}"
            );
        }
        assert!((recent.state().commands_per_second() - 100_000.0).abs() < 1.0);
        recent.advance(start + Duration::from_secs(27), || totals);
        assert!(recent.state().commands_per_second() < 0.1);
    }
}
