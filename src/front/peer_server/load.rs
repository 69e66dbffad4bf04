//! Whether a node is busy with requests. Then copies for other nodes get only a small part of its time.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::time::Instant;

use crate::model::lock;

/// Counts the frames of peers that were answered at once.
#[derive(Debug, Default)]
pub(super) struct FrameLoad {
    frames: AtomicU64,
    /// How many there were at this time.
    seen: Mutex<Option<(u64, Instant)>>,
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
    /// requests since the last call.
    pub(super) fn pause(&self, begun: Instant, now: Instant) -> Duration {
        let frames = self.frames();
        let before = lock(&self.seen).replace((frames, now));
        let Some((before, at)) = before else {
            return Duration::ZERO;
        };
        let elapsed_ms = now.saturating_duration_since(at).as_millis().max(1);
        let is_busy = u128::from(frames - before) * 1_000 >= elapsed_ms * BUSY_PER_S;
        match is_busy {
            true => (now.saturating_duration_since(begun) * PAUSE).min(PAUSE_MAX),
            false => Duration::ZERO,
        }
    }
}

/// Gossip, digests and the copies themselves are far fewer frames.
const BUSY_PER_S: u128 = 300;
/// Copies get one part in nine of the time.
const PAUSE: u32 = 8;
/// The caller waits for a second.
const PAUSE_MAX: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{Clock, SystemClock};

    #[test]
    fn copies_wait_only_while_there_are_requests() {
        let (load, at) = (FrameLoad::default(), SystemClock.monotonic());
        let after = |ms| at + Duration::from_millis(ms);
        assert_eq!(load.pause(at, after(5)), Duration::ZERO);
        (0..10).for_each(|_| load.on_frame());
        assert_eq!(load.pause(after(12), after(15)), Duration::from_millis(24));
        assert_eq!(load.pause(after(16), after(17)), Duration::ZERO);
        (0..9_000).for_each(|_| load.on_frame());
        assert_eq!(load.pause(after(20), after(900)), PAUSE_MAX);
    }
}
