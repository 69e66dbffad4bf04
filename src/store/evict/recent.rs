//! What a turn knows of the other groups, from the turns before it. Turns that run at once may miss each other.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

/// A summary of the last turns of a store.
#[derive(Debug, Default)]
pub(super) struct RecentTurns {
    /// How many more turns evict no live record.
    passes: AtomicUsize,
    /// A moving average of the bytes in a window that may be evicted.
    usual_bytes: AtomicU64,
}

impl RecentTurns {
    /// A turn has found many dead records. Other groups probably have some too, even if the next few have just been purged.
    pub(super) fn on_many_dead(&self, groups: u16, examined: usize) {
        let passes = usize::from(groups / 2).min(SEARCHED_MAX / examined.max(1));
        // A few records say little about other groups.
        self.passes.store(passes.min(examined), Ordering::Relaxed);
    }

    /// Whether this turn leaves live records alone.
    pub(super) fn take_pass(&self) -> bool {
        let fewer = |passes: usize| passes.checked_sub(1);
        self.passes
            .try_update(Ordering::Relaxed, Ordering::Relaxed, fewer)
            .is_ok()
    }

    /// Adds a window to the average, and returns that.
    pub(super) fn usual_bytes(&self, groups: u16, bytes: u64) -> u64 {
        let turns = u64::from(groups / 8).max(1);
        let usual = (self.usual_bytes.load(Ordering::Relaxed) * (turns - 1) + bytes) / turns;
        self.usual_bytes.store(usual, Ordering::Relaxed);
        usual
    }
}

/// Half of the records that a write examines before it gives up.
const SEARCHED_MAX: usize = 16 * 1024;
