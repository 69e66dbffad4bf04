//! Slows writes while the memory of this node is nearly used up.

use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::peers::pace::Pace;
use crate::replica::Replica;
use quorate_core::model::MemoryLimit;
use quorate_env::{Clock, Env};
use quorate_net::LARGE_BYTES;

/// Lets writes wait for memory.
#[derive(Debug)]
pub(super) struct MemoryWaits {
    memory: Arc<MemoryLimit>,
    /// The rate limit for writes while the memory is nearly used up.
    slowed: Pace,
    clock: Arc<dyn Clock>,
}

impl MemoryWaits {
    pub(super) fn new(limit: &Arc<MemoryLimit>, clock: &Arc<dyn Clock>) -> Self {
        Self {
            memory: Arc::clone(limit),
            slowed: Pace::new(0),
            clock: Arc::clone(clock),
        }
    }

    /// Waits until the memory of this node allows writes of the given size to begin: see [`Self::slowed_until`] and
    /// [`Replica::make_room_ahead`]. It never fails, and takes about a second at most.
    pub(super) async fn wait_for_memory(&self, bytes: usize, replica: &Replica, env: &Env) {
        if Self::is_slowed(bytes, replica) {
            sleep_until(self.slowed_until(bytes)).await;
        }
        replica.make_room_ahead(bytes, env).await;
    }

    /// Whether [`Self::wait_for_memory`] may have to wait for writes of the given size.
    pub(super) fn may_wait(bytes: usize, replica: &Replica) -> bool {
        bytes >= LARGE_BYTES || Self::is_slowed(bytes, replica)
    }

    /// Whether writes of the given size are slowed, because the memory is nearly used up.
    pub(super) fn is_slowed(bytes: usize, replica: &Replica) -> bool {
        bytes >= SLOWED_BYTES_MIN && replica.slows(bytes)
    }

    /// Until when slowed writes of the given size wait. What they queue for a slow peer can grow faster than the memory
    /// of evicted records is returned.
    fn slowed_until(&self, bytes: usize) -> Instant {
        let limit = self.memory.bytes().unwrap_or(u64::MAX);
        self.slowed.set(limit / SLOWED_PART);
        let now = self.clock.monotonic();
        self.slowed.take_within(bytes as u64, now, SLOWED_MAX)
    }
}

/// While writes are slowed, this part of the memory limit may be written in a second.
const SLOWED_PART: u64 = 16;
/// Less is not worth a timer.
const SLOWED_BYTES_MIN: usize = 1024;
const SLOWED_MAX: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn slowed_writes_share_a_rate_and_wait_for_a_limited_time() {
        let limit = Arc::new(MemoryLimit::new(Some(256 << 20)));
        let clock: Arc<dyn Clock> = Arc::new(quorate_env::SystemClock);
        let waits = MemoryWaits::new(&limit, &clock);
        let now = clock.monotonic();
        assert_eq!(
            waits.slowed_until(1 << 20),
            now + Duration::from_secs(1) / 16
        );
        let last = (0..20).map(|_| waits.slowed_until(1 << 20)).max();
        assert_eq!(last, Some(now + SLOWED_MAX));
    }
}
