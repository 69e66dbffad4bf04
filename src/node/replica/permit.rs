//! Whether this node may answer for keys, in a ring that gives up what is lost.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use quorate_core::model::{Millis, lock};
use quorate_protocol::Uptime;

/// The permit of this node.
#[derive(Debug, Default)]
pub struct RingPermit {
    is_required: AtomicBool,
    until_ms: AtomicU64,
    /// Since when this node's ring has served without a break, and the ID of that ring.
    serving: Mutex<(Millis, u64)>,
}

impl RingPermit {
    /// Sets whether the node needs one.
    pub fn require(&self, is_required: bool) {
        self.is_required.store(is_required, Ordering::SeqCst);
    }

    /// Most voters have confirmed it until then.
    pub fn extend(&self, until: Uptime) {
        self.until_ms
            .fetch_max(until.as_millis() as u64, Ordering::SeqCst);
    }

    /// Notes that the permit is about to be extended in `ring`. After a lapse, or in another ring, the time of service
    /// begins again.
    pub fn on_confirmed(&self, ring: u64, now: Uptime, wall: Millis) {
        if self.serving(now).is_none_or(|(_, before)| before != ring) {
            *lock(&self.serving) = (wall, ring);
        }
    }

    /// Takes over the time of service of another member, which may have started earlier.
    pub fn inherit(&self, since: Millis, ring: u64) {
        let mut serving = lock(&self.serving);
        if serving.1 == ring {
            serving.0 = serving.0.min(since);
        }
    }

    /// Since when this node's ring has served without a break, and the ID of that ring. `None`: the permit is not valid.
    #[must_use]
    pub fn serving(&self, now: Uptime) -> Option<(Millis, u64)> {
        (now < self.end()?).then(|| *lock(&self.serving))
    }

    /// When the permit ends. `None`: the node needs none.
    pub(crate) fn end(&self) -> Option<Uptime> {
        self.is_required
            .load(Ordering::SeqCst)
            .then(|| Uptime::from_millis(self.until_ms.load(Ordering::SeqCst)))
    }
}
