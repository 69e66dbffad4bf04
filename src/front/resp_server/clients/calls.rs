//! The calls and errors that `INFO` shows. A connection counts by itself, and adds its counts once per input.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_command::{CallCounts, CallName, CallTally};
use quorate_core::model::lock;
use quorate_core::resp::ErrorSink;

/// The counts of all clients since the last reset.
#[derive(Debug)]
pub(crate) struct CallStats {
    /// For each name: calls, nanoseconds, rejected and failed calls.
    counts: Vec<[AtomicU64; 4]>,
    errors: Mutex<CallTally>,
}

impl Default for CallStats {
    fn default() -> Self {
        Self {
            counts: CallName::all().map(|_| Default::default()).collect(),
            errors: Mutex::default(),
        }
    }
}

impl CallStats {
    /// Adds calls. They get equal parts of `shared_time`, in addition to their own time.
    pub(crate) fn add(&self, tally: &CallTally, shared_time: Duration) {
        let nanos = |time: Duration| time.as_nanos() as u64;
        let calls = tally.calls.iter().map(|(_, counts)| counts.calls).sum();
        let each = nanos(shared_time).checked_div(calls).unwrap_or(0);
        for (name, counts) in &tally.calls {
            let time = nanos(counts.time) + each * counts.calls;
            let added = [counts.calls, time, counts.rejected, counts.failed];
            for (counter, added) in self.counts[name.index()].iter().zip(added) {
                if added > 0 {
                    counter.fetch_add(added, Ordering::Relaxed);
                }
            }
        }
        for (code, count) in &tally.errors {
            lock(&self.errors).add_code(code, *count);
        }
    }

    pub(crate) fn reset(&self) {
        self.counts
            .iter()
            .flatten()
            .for_each(|counter| counter.store(0, Ordering::Relaxed));
        lock(&self.errors).errors.clear();
    }

    pub(crate) fn of(&self, name: CallName) -> CallCounts {
        let counters = self.counts[name.index()].each_ref();
        let [calls, nanos, rejected, failed] =
            counters.map(|counter| counter.load(Ordering::Relaxed));
        CallCounts {
            calls,
            time: Duration::from_nanos(nanos),
            rejected,
            failed,
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.counts
            .iter()
            .map(|[calls, ..]| calls.load(Ordering::Relaxed))
            .sum()
    }

    /// Error replies, in the order of their codes.
    pub(crate) fn errors(&self) -> Vec<(String, u64)> {
        let mut errors = lock(&self.errors).errors.clone();
        errors.sort_unstable();
        errors
    }
}

/// The counts of one connection that are not in [`CallStats`] yet.
#[derive(Debug, Default)]
pub(crate) struct CallMeter {
    tally: CallTally,
    /// The request that the next error belongs to.
    pub(crate) current: Option<CallStage>,
}

/// How far a request has come.
#[derive(Debug, Clone, Copy)]
pub(crate) enum CallStage {
    /// The request has arrived but does not run yet. An error counts it as rejected.
    Received(CallName),
    /// The request has been counted as a call. An error counts that call as failed.
    Running(CallName),
}

impl CallMeter {
    #[inline]
    pub(crate) fn on_call(&mut self, name: CallName) {
        self.tally.of(name).calls += 1;
        self.current = Some(CallStage::Running(name));
    }

    /// Counts the request that was received last as a call, because it now runs.
    pub(crate) fn on_accepted(&mut self) {
        if let Some(CallStage::Received(name)) = self.current {
            self.on_call(name);
        }
    }

    /// Counts the current request as rejected or failed. Its error reply may be sent later.
    pub(crate) fn on_failure(&mut self) {
        match self.current.take() {
            Some(CallStage::Received(name)) => self.tally.of(name).rejected += 1,
            Some(CallStage::Running(name)) => self.tally.of(name).failed += 1,
            None => {}
        }
    }

    /// Moves the counts to `stats`. `took` is the total time of the calls.
    pub(crate) fn publish(&mut self, stats: &CallStats, took: Duration) {
        stats.add(&self.tally, took);
        self.tally.calls.clear();
        self.tally.errors.clear();
        self.current = None;
    }

    /// Publishes all but the running call.
    pub(crate) fn publish_earlier(&mut self, stats: &CallStats, took: Duration) {
        if let Some(CallStage::Running(name)) = self.current {
            let counts = self.tally.of(name);
            counts.calls = counts.calls.saturating_sub(1);
            self.publish(stats, took);
            self.on_call(name);
        }
    }
}

impl ErrorSink for CallMeter {
    fn on_error(&mut self, text: &str) {
        self.tally.add_errors(text, 1);
        self.on_failure();
    }
}
