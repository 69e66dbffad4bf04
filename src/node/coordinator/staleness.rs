//! Measures how fresh reads are: samples the writes of a coordinator, and counts reads whose replicas
//! differed.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use quorate_core::model::{Metric, Quorum, lock};
use quorate_protocol::{Samples, WriteSample};

/// The measurements of one coordinator.
#[derive(Debug, Default)]
pub struct StalenessMeter {
    samples: Mutex<Samples>,
    last_sample: Mutex<Option<Instant>>,
    sampled: AtomicU64,
    reads: AtomicU64,
    disagreed: AtomicU64,
}

/// What was measured, and how fresh reads are as a result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct StalenessReport {
    /// The number of copies of each key.
    pub n: u8,
    /// The r of the configuration.
    pub r: u8,
    /// The w of the configuration.
    pub w: u8,
    /// Writes sampled. The results are based on the last 1,024.
    pub samples: u64,
    /// Reads replied to.
    pub reads: u64,
    /// Reads whose replicas did not all hold the same version.
    pub reads_disagreed: u64,
    /// The time between the acknowledgement of a write to its client and the acknowledgements of the other
    /// home nodes, in milliseconds; `null` if they never acknowledged it.
    pub delay_ms: Delays,
    /// How long after a write a read at the configured r and w is fresh with a probability of 0.999, in
    /// milliseconds.
    pub fresh_999_after_ms: Option<u64>,
    /// The times after a write to which the columns of `fresh` belong, in milliseconds.
    pub after_ms: Vec<u64>,
    /// For each r and w, the probability that a read is fresh at each of these times.
    pub fresh: Vec<Freshness>,
}

/// Percentiles of a delay.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Delays {
    /// The median.
    pub p50: Option<f64>,
    /// The 99th percentile.
    pub p99: Option<f64>,
    /// The 99.9th percentile.
    pub p999: Option<f64>,
}

/// How fresh reads are at one r and w.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Freshness {
    /// Replies a read waits for.
    pub r: u8,
    /// Acknowledgements a write waits for.
    pub w: u8,
    /// The probabilities; empty if no sampled write got w acknowledgements.
    pub probability: Vec<f64>,
}

impl StalenessMeter {
    /// Whether to sample a write that begins now: at most a hundred per second.
    pub(crate) fn wants_sample(&self, now: Instant) -> bool {
        let mut last = lock(&self.last_sample);
        let is_due = last.is_none_or(|last| now.saturating_duration_since(last) >= SAMPLE_INTERVAL);
        if is_due {
            *last = Some(now);
        }
        is_due
    }

    /// Adds the sample of a finished write.
    pub(crate) fn on_write_sample(&self, sample: WriteSample) {
        self.sampled.fetch_add(1, Ordering::Relaxed);
        self.lock().push(sample);
    }

    /// Counts reads that were replied to, and those of them whose replicas differed.
    pub(crate) fn on_reads(&self, reads: u64, disagreed: u64) {
        self.reads.fetch_add(reads, Ordering::Relaxed);
        self.disagreed.fetch_add(disagreed, Ordering::Relaxed);
    }

    /// Writes sampled so far.
    #[must_use]
    pub(crate) fn sampled(&self) -> u64 {
        self.sampled.load(Ordering::Relaxed)
    }

    /// Reads replied to so far, and those of them whose replicas differed.
    #[must_use]
    pub(crate) fn reads(&self) -> (u64, u64) {
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        (load(&self.reads), load(&self.disagreed))
    }

    /// The results for each r and w.
    #[must_use]
    pub fn report(&self, quorum: Quorum) -> StalenessReport {
        let n = quorum.n();
        let pairs = (1..=n).flat_map(|r| (1..=n).map(move |w| (r, w)));
        self.report_of(quorum, pairs)
    }

    /// The results for the configured r and w only: with three copies a tenth of the work.
    #[must_use]
    pub(crate) fn configured(&self, quorum: Quorum) -> StalenessReport {
        self.report_of(quorum, std::iter::once((quorum.r(), quorum.w())))
    }

    /// The staleness rows in `/metrics`.
    #[must_use]
    pub(crate) fn metrics(&self, quorum: Quorum) -> Vec<Metric> {
        let report = self.configured(quorum);
        let help = "Writes sampled: the time of each home node's acknowledgement was recorded";
        let samples = Metric::count("staleness_samples", help, report.samples);
        let reads = Metric::count("reads", "Reads replied to", report.reads);
        let help = "Reads whose replicas did not all hold the same version";
        let disagreed = Metric::count("reads_disagreed", help, report.reads_disagreed);
        let fresh = report.fresh.iter().flat_map(|fresh| &fresh.probability);
        let fresh = report.after_ms.iter().zip(fresh).map(|(after_ms, probability)| {
            let help = "Probability that a read is fresh t_ms after a write, at the configured r and w";
            let row = Metric::fraction("fresh_read_probability", help, *probability);
            row.of("t_ms", after_ms.to_string())
        });
        fresh.chain([samples, reads, disagreed]).collect()
    }

    fn report_of(&self, quorum: Quorum, pairs: impl Iterator<Item = (u8, u8)>) -> StalenessReport {
        let samples = self.lock().clone();
        let n = quorum.n();
        let r = quorum.r();
        let w = quorum.w();
        let probability = |r, w| {
            let at = |&ms: &u64| samples.fresh(r, w, Duration::from_millis(ms));
            AFTER_MS.iter().filter_map(at).collect::<Vec<f64>>()
        };
        let fresh = pairs.map(|(r, w)| Freshness {
            r,
            w,
            probability: probability(r, w),
        });
        let configured = probability(r, w);
        let fresh_at = configured.iter().position(|fresh| *fresh >= 0.999);
        let delays = samples.delays(w, &[50.0, 99.0, 99.9]);
        let delay = |index: usize| {
            let delay = delays.get(index).copied().flatten();
            delay.map(|delay| delay.as_secs_f64() * 1e3)
        };
        let (reads, reads_disagreed) = self.reads();
        StalenessReport {
            n,
            r,
            w,
            samples: self.sampled(),
            reads,
            reads_disagreed,
            delay_ms: Delays {
                p50: delay(0),
                p99: delay(1),
                p999: delay(2),
            },
            fresh_999_after_ms: fresh_at.map(|index| AFTER_MS[index]),
            after_ms: AFTER_MS.to_vec(),
            fresh: fresh.collect(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Samples> {
        // std Mutex: never held across an await.
        lock(&self.samples)
    }
}

const SAMPLE_INTERVAL: Duration = Duration::from_millis(10);
const AFTER_MS: [u64; 9] = [0, 1, 2, 5, 10, 50, 100, 500, 1_000];

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::{Clock, SystemClock};

    #[test]
    fn a_report_shows_how_long_after_a_write_reads_are_fresh() {
        let meter = StalenessMeter::default();
        let arrivals = [Some(1), Some(2), Some(7)].map(|ms| ms.map(Duration::from_millis));
        for _ in 0..10 {
            meter.on_write_sample(WriteSample(arrivals.into_iter().collect()));
        }
        meter.on_reads(4, 1);
        let one = meter.report(Quorum::new(3, 1, 2).unwrap());
        assert_eq!((one.samples, one.reads, one.reads_disagreed), (10, 4, 1));
        // The write is acknowledged at 2 ms; the last home follows 5 ms later.
        assert_eq!(one.fresh_999_after_ms, Some(5));
        assert_eq!(one.delay_ms.p999, Some(5.0));
        assert_eq!(one.fresh.len(), 9);
        let meeting = meter.report(Quorum::new(3, 2, 2).unwrap());
        assert_eq!(meeting.fresh_999_after_ms, Some(0));
    }

    #[test]
    fn at_most_a_hundred_writes_a_second_are_sampled() {
        let meter = StalenessMeter::default();
        let start = SystemClock.monotonic();
        let wanted = (0..1_000).filter(|&ms| meter.wants_sample(start + Duration::from_millis(ms)));
        assert_eq!(wanted.count(), 100);
    }
}
