//! Decides when freed memory is returned to the system.

use std::time::Duration;

use tokio::time::sleep;

use super::Tasks;
use super::memory::{resident_bytes, trim_memory};

/// Returns freed memory to the system each time the memory beside the records has grown a lot, and when it has stopped
/// growing, for as long as these tasks run. It grows when records are freed, and when threads work on large values and
/// scripts: each has its own malloc arena, which does not shrink by itself. Eleven minutes of hostile clients left 1.2 GB
/// of free memory in them.
pub async fn trim_after_growth(tasks: Tasks, record_bytes: impl Fn() -> u64) {
    let overhead = || Some(resident_bytes()?.saturating_sub(record_bytes()));
    let mut growth = Growth::since(overhead().unwrap_or(u64::MAX));
    loop {
        sleep(CHECK_INTERVAL).await;
        if let Some(bytes) = overhead()
            && growth.calls_for_trim(bytes)
        {
            // If there is no thread for it, the next round tries again.
            let _ended = tasks.offload(trim_memory).await;
            growth.least = overhead().unwrap_or(bytes);
        }
    }
}

/// How the memory beside the records has developed since the last trim.
struct Growth {
    least: u64,
    last: u64,
    quiet_looks: u32,
}

impl Growth {
    const fn since(bytes: u64) -> Self {
        Self {
            least: bytes,
            last: bytes,
            quiet_looks: 0,
        }
    }

    fn calls_for_trim(&mut self, bytes: u64) -> bool {
        self.least = self.least.min(bytes);
        self.quiet_looks = match bytes > self.last.saturating_add(NOISE_BYTES) {
            true => 0,
            false => self.quiet_looks.saturating_add(1),
        };
        self.last = bytes;
        let growth = bytes - self.least;
        growth >= GROWTH_BYTES || growth >= NOISE_BYTES && self.quiet_looks == QUIET_LOOKS
    }
}

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Smaller amounts are soon used again while requests arrive.
const GROWTH_BYTES: u64 = 128 * 1024 * 1024;
/// Less is not worth the time.
const NOISE_BYTES: u64 = 4 * 1024 * 1024;
/// After half a minute a replica has dropped the state of updates.
const QUIET_LOOKS: u32 = 8;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_growth_is_trimmed_at_once_and_a_small_one_when_it_has_ended() {
        let looks_until_trim = |bytes: u64| {
            let mut growth = Growth::since(NOISE_BYTES);
            (0..100).position(|_| growth.calls_for_trim(NOISE_BYTES + bytes))
        };
        assert_eq!(looks_until_trim(GROWTH_BYTES), Some(0));
        assert_eq!(looks_until_trim(GROWTH_BYTES - 1), Some(8));
        assert_eq!(looks_until_trim(NOISE_BYTES - 1), None);
    }
}
