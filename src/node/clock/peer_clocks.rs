//! The other nodes' clocks, as read from their responses.
//!
//! A node whose clock is far ahead of all others must not store its own writes: the other replicas refuse
//! them, and in the local copy they would replace acknowledged values.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use tokio::time::Instant;

use quorate_core::model::{HlcTime, Millis, NodeTag, lock};

/// The last reading of each peer's clock, and when it was received.
#[derive(Debug, Default)]
pub(crate) struct PeerClocks(Mutex<BTreeMap<NodeTag, (Millis, Instant)>>);

impl PeerClocks {
    /// Records the clock of a peer.
    pub(crate) fn note(&self, peer: NodeTag, clock: HlcTime, now: Instant) {
        // One entry per member of the ring.
        self.lock().insert(peer, (clock.millis(), now));
    }

    /// The clock that is furthest ahead, extrapolated to `now`. `None` if there is no reading yet.
    pub(crate) fn furthest(&self, now: Instant) -> Option<Millis> {
        let now_at = |(clock, at): &(Millis, Instant)| {
            clock.saturating_add(now.saturating_duration_since(*at))
        };
        self.lock().values().map(now_at).max()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<NodeTag, (Millis, Instant)>> {
        // std Mutex: never held across an await.
        lock(&self.0)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use quorate_env::{Clock, SystemClock};

    #[test]
    fn readings_are_extrapolated() {
        let clocks = PeerClocks::default();
        let start = SystemClock.monotonic();
        assert_eq!(clocks.furthest(start), None);
        clocks.note(NodeTag(1), HlcTime::from_millis(Millis(5_000)), start);
        clocks.note(NodeTag(2), HlcTime::from_millis(Millis(4_000)), start);
        let later = start + Duration::from_secs(3);
        assert_eq!(clocks.furthest(later), Some(Millis(8_000)));
    }
}
