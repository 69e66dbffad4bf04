//! What this node copies from others when it becomes a home of partitions: how fast, and how much so far.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::time::Instant;

use super::pace::Pace;

/// The limit for copied data, and a count of it.
#[derive(Debug)]
pub struct Transfers {
    pace: Pace,
    bytes: AtomicU64,
}

impl Transfers {
    /// A limit in bytes per second.
    #[must_use]
    pub const fn new(bytes_per_s: u64) -> Self {
        Self {
            pace: Pace::new(bytes_per_s),
            bytes: AtomicU64::new(0),
        }
    }

    /// About how many bytes a node copies in a second.
    #[must_use]
    pub fn expected_pace(&self) -> u64 {
        self.pace.get().min(UNLIMITED_BYTES_PER_S)
    }

    /// Changes the limit.
    pub fn set_pace(&self, bytes_per_s: u64) {
        self.pace.set(bytes_per_s);
    }

    /// The bytes of records copied since the start.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Counts what was received. Returns when more may follow.
    pub(super) fn on_received(&self, bytes: u64, now: Instant) -> Instant {
        self.bytes.fetch_add(bytes, Ordering::Relaxed);
        self.pace.take(bytes, now)
    }
}

/// Measured with records of 1 KiB, and five nodes on two cores.
const UNLIMITED_BYTES_PER_S: u64 = 50_000_000;
