//! Whether a node is busy with requests. Then copies for other nodes get only a small part of its time.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::lock;

/// Counts the frames of peers that were answered at once.
#[derive(Debug, Default)]
pub(super) struct FrameLoad {
    frames: AtomicU64,
    last: Mutex<Option<Paused>>,
}

/// The last work for a copy.
#[derive(Debug, Clone, Copy)]
struct Paused {
    /// How many frames were answered when the work ended. `at` is when that was.
    frames: u64,
    at: Instant,
    /// The end of the pause that follows the work.
    until: Instant,
}

impl FrameLoad {
    /// A frame was answered.
    pub(super) fn on_frame(&self) {
        self.frames.fetch_add(1, Ordering::Relaxed);
    }

    /// How many frames were answered.
    pub(super) fn frames(&self) -> u64 {
        self.frames.load(Ordering::Relaxed)
    }

    /// How long to wait after work for a copy that began at `begun` and has ended now. Not at all if there were hardly any
    /// requests since the last call. Pauses follow each other: after a removal, all other nodes copy at the same time.
    pub(super) fn pause(&self, begun: Instant, now: Instant) -> Duration {
        let frames = self.frames();
        let mut last = lock(&self.last);
        let pause = last.map_or_default(|last| {
            let elapsed_ms = now.saturating_duration_since(last.at).as_millis().max(1);
            let served = u128::from(frames.saturating_sub(last.frames));
            let own = match served * 1_000 >= elapsed_ms * BUSY_PER_S {
                true => now.saturating_duration_since(begun) * PAUSE,
                false => Duration::ZERO,
            };
            (last.until.saturating_duration_since(now) + own).min(PAUSE_MAX)
        });
        *last = Some(Paused {
            frames,
            at: now,
            until: now + pause,
        });
        pause
    }
}

/// Gossip, digests and the copies themselves are far fewer frames.
const BUSY_PER_S: u128 = 300;
/// Copies get one part in nine of the time.
const PAUSE: u32 = 8;
/// The caller waits for a second.
const PAUSE_MAX: Duration = Duration::from_millis(300);

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::{Clock, SystemClock};

    #[test]
    fn copies_wait_only_while_there_are_requests() {
        let load = FrameLoad::default();
        let at = SystemClock.monotonic();
        let after = |ms| at + Duration::from_millis(ms);
        assert_eq!(load.pause(at, after(5)), Duration::ZERO);
        (0..10).for_each(|_| load.on_frame());
        assert_eq!(load.pause(after(12), after(15)), Duration::from_millis(24));
        (0..10).for_each(|_| load.on_frame());
        let of_another_copy = load.pause(after(16), after(17));
        assert_eq!(of_another_copy, Duration::from_millis(22 + 8));
        assert_eq!(load.pause(after(50), after(51)), Duration::ZERO);
        (0..9_000).for_each(|_| load.on_frame());
        assert_eq!(load.pause(after(60), after(900)), PAUSE_MAX);
    }
}
