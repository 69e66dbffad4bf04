//! Whether this node may answer for keys, in a ring that gives up what is lost.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crate::protocol::Uptime;

/// The permit of this node.
#[derive(Debug, Default)]
pub struct RingPermit {
    is_required: AtomicBool,
    until_ms: AtomicU64,
}

impl RingPermit {
    /// Sets whether the node needs one.
    pub fn require(&self, is_required: bool) {
        self.is_required.store(is_required, Ordering::SeqCst);
    }

    /// Most voters have confirmed it until then.
    pub fn extend(&self, until: Uptime) {
        self.until_ms.fetch_max(
            u64::try_from(until.as_millis()).unwrap_or(0),
            Ordering::SeqCst,
        );
    }

    /// When it ends. `None`: the node needs none.
    pub(super) fn end(&self) -> Option<Uptime> {
        self.is_required
            .load(Ordering::SeqCst)
            .then(|| Uptime::from_millis(self.until_ms.load(Ordering::SeqCst)))
    }
}
