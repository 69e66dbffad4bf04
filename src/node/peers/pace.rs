//! A rate limit for background work.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::lock;

/// A limit in bytes per second, shared by all tasks of one kind.
#[derive(Debug)]
pub struct Pace {
    bytes_per_s: AtomicU64,
    free_at: Mutex<Option<Instant>>,
}

impl Pace {
    /// A limit of the given number of bytes per second.
    pub const fn new(bytes_per_s: u64) -> Self {
        Self {
            bytes_per_s: AtomicU64::new(bytes_per_s),
            free_at: Mutex::new(None),
        }
    }

    /// The limit in bytes per second.
    pub fn get(&self) -> u64 {
        self.bytes_per_s.load(Ordering::Relaxed).max(1)
    }

    /// Changes the limit.
    pub fn set(&self, bytes_per_s: u64) {
        self.bytes_per_s.store(bytes_per_s, Ordering::Relaxed);
    }

    /// Accounts for bytes that are transferred from `now` on. Returns when more may follow.
    pub fn take(&self, bytes: u64, now: Instant) -> Instant {
        let ns = u128::from(bytes) * 1_000_000_000 / u128::from(self.get());
        let takes = Duration::from_nanos(u64::try_from(ns).unwrap_or(u64::MAX));
        let mut free_at = lock(&self.free_at);
        let begins = free_at.map_or(now, |at| at.max(now));
        *free_at.insert(begins + takes)
    }

    /// Like [`Self::take`], but nothing waits for longer than `wait_max`. Any delay beyond that is forgotten.
    pub(crate) fn take_within(&self, bytes: u64, now: Instant, wait_max: Duration) -> Instant {
        let until = self.take(bytes, now).min(now + wait_max);
        *lock(&self.free_at).insert(until)
    }
}
