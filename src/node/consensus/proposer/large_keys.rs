//! What a proposer remembers of keys with large values. Safety depends on none of this.

use std::time::Duration;

use hashlink::LruCache;
use tokio::time::Instant;

use quorate_core::model::Stamp;

/// Large values that this node has lately met, by the hashes of their keys.
#[derive(Debug)]
pub(super) struct LargeKeys {
    /// The lengths of large values that homes have reported, and until when they are believed.
    large: LruCache<u64, (usize, Instant)>,
    /// Keys of which this node holds an outdated state: that state, and until when other homes propose because of it.
    behind: LruCache<u64, (Option<Stamp>, Instant)>,
}

impl Default for LargeKeys {
    fn default() -> Self {
        Self {
            large: LruCache::new(LARGE_MAX),
            behind: LruCache::new(LARGE_MAX),
        }
    }
}

impl LargeKeys {
    pub(super) fn on_large(&mut self, key_hash: u64, bytes: usize, now: Instant) {
        self.large.insert(key_hash, (bytes, now + LARGE_FOR));
    }

    /// The length of a value, if it was large lately.
    pub(super) fn large_bytes(&self, key_hash: u64, now: Instant) -> Option<usize> {
        let (bytes, until) = self.large.peek(&key_hash)?;
        (now < *until).then_some(*bytes)
    }

    /// Another home has a newer state than the one that this node holds. Returns whether this node leaves the key to others
    /// for now. It does so once for each state, because they may be out of its callers' reach.
    pub(super) fn on_behind(
        &mut self,
        key_hash: u64,
        held: Option<Stamp>,
        bytes: usize,
        now: Instant,
    ) -> bool {
        if self
            .behind
            .peek(&key_hash)
            .is_some_and(|(outdated, _)| *outdated == held)
        {
            return false;
        }
        self.behind.insert(
            key_hash,
            (
                held,
                now + BEHIND_FOR * bytes.min(u32::MAX as usize).div_ceil(BEHIND_BYTES) as u32,
            ),
        );
        true
    }

    /// The outdated state because of which this node leaves a key to others.
    pub(super) fn behind_at(&self, key_hash: u64, now: Instant) -> Option<&Option<Stamp>> {
        let (held, until) = self.behind.peek(&key_hash)?;
        (now < *until).then_some(held)
    }
}

/// A value whose length is forgotten costs one round trip more.
const LARGE_FOR: Duration = Duration::from_secs(10);
const LARGE_MAX: usize = 4_096;
/// How long a node that is behind leaves a key to others, for each [`BEHIND_BYTES`]. They arrive in this time on
/// a link of 300 Mbit/s.
const BEHIND_FOR: Duration = Duration::from_millis(500);
const BEHIND_BYTES: usize = 16 * 1024 * 1024;

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_env::{Clock, SystemClock};

    #[test]
    fn a_home_that_is_behind_gives_way_once_for_each_state() {
        let mut keys = LargeKeys::default();
        let now = SystemClock.monotonic();
        assert!(keys.on_behind(1, None, BEHIND_BYTES, now));
        assert_eq!(keys.behind_at(1, now), Some(&None));
        assert_eq!(keys.behind_at(1, now + BEHIND_FOR), None);
        assert!(!keys.on_behind(1, None, BEHIND_BYTES, now + BEHIND_FOR));
        assert!(keys.on_behind(1, Some(Stamp::default()), BEHIND_BYTES, now + BEHIND_FOR));
    }
}
