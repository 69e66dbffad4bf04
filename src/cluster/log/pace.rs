//! Sizes the frames of a log by the speed of its disk. Pure.

use std::time::Duration;

/// The changes of this time share a frame and a sync.
pub(super) const INTERVAL: Duration = Duration::from_millis(100);

/// About how many bytes the disk takes in an interval.
#[derive(Debug, Clone, Copy)]
pub(super) struct DiskPace(usize);

impl DiskPace {
    pub(super) const FIRST: Self = Self(4 * BYTES_MIN);

    /// The pace after a frame was written and synced. A short frame that was quick says nothing.
    pub(super) fn after(self, bytes: usize, took: Duration) -> Self {
        let measured = bytes as u128 * INTERVAL.as_micros() / took.as_micros().max(1);
        let measured = usize::try_from(measured).unwrap_or(usize::MAX);
        Self(if took > INTERVAL {
            measured.max(self.0 / 4).max(BYTES_MIN)
        } else {
            measured.min(2 * bytes).max(self.0)
        })
    }

    /// A batch of this size is written at once, and writers wait at twice that.
    pub(super) fn bytes_due(self, batch_bytes_max: usize) -> usize {
        self.0.min(batch_bytes_max / 4)
    }
}

const BYTES_MIN: usize = 512 * 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_follow_the_speed_of_the_disk() {
        let mut pace = DiskPace::FIRST;
        for bytes_per_ms in [500_000, 20_000, 125_000] {
            for _ in 0..8 {
                let bytes = 2 * pace.bytes_due(usize::MAX);
                pace = pace.after(
                    bytes,
                    Duration::from_millis(2 + (bytes / bytes_per_ms) as u64),
                );
            }
            let ms = pace.bytes_due(usize::MAX) / bytes_per_ms;
            assert!((90..=110).contains(&ms), "{ms} ms at {bytes_per_ms}");
            assert_eq!(pace.after(100, Duration::from_millis(2)).0, pace.0);
        }
    }
}
