//! Whether this node may answer for keys, in a ring that may go on without it.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use tokio::sync::Notify;

use quorate_core::model::{HlcTime, Millis, lock};
use quorate_core::ring::RingRecord;
use quorate_protocol::Uptime;

/// The permit of this node.
#[derive(Debug, Default)]
pub struct RingPermit {
    is_required: AtomicBool,
    is_for_loans: AtomicBool,
    until_ms: AtomicU64,
    /// The latest version that it allows.
    ceiling: AtomicU64,
    /// Whether a request has needed it since the last renewal.
    is_used: AtomicBool,
    /// The permit has ended, and the voters do not answer.
    is_denied: AtomicBool,
    /// Signals that a request waits for a renewal.
    pub wanted: Notify,
    /// Since when this node's ring has served without a break, and the ID of that ring.
    serving: Mutex<(Millis, u64)>,
}

/// Why a node needs a permit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PermitUse {
    /// The ring gives up what it has lost. Without a permit, the node answers nothing.
    Losses,
    /// The ring lends partitions. Without a permit, the node counts towards no majority.
    Loans,
}

impl PermitUse {
    /// What an epoch demands.
    #[must_use]
    pub fn of(record: &RingRecord) -> Option<Self> {
        match record.loans() {
            Some(_) => Some(Self::Loans),
            None => record.continues().then_some(Self::Losses),
        }
    }
}

impl RingPermit {
    /// Sets whether the node needs one, and what for.
    pub fn require(&self, purpose: Option<PermitUse>) {
        let is_for_loans = purpose == Some(PermitUse::Loans);
        self.is_for_loans.store(is_for_loans, Ordering::SeqCst);
        self.is_required.store(purpose.is_some(), Ordering::SeqCst);
        self.is_denied.fetch_and(is_for_loans, Ordering::SeqCst);
    }

    /// Most voters have confirmed it until then, for versions up to `ceiling`.
    pub fn extend(&self, until: Uptime, ceiling: HlcTime) {
        self.ceiling.store(ceiling.0, Ordering::SeqCst);
        self.until_ms
            .fetch_max(until.as_millis() as u64, Ordering::SeqCst);
        self.is_denied.store(false, Ordering::SeqCst);
    }

    /// The voters have not answered for a while. If the permit has ended, requests no longer wait for another.
    pub fn on_silence(&self, now: Uptime) {
        let has_ended = self.is_for_loans() && self.end().is_some_and(|end| end <= now);
        self.is_denied.store(has_ended, Ordering::SeqCst);
    }

    /// Whether this node counts as syncing, because it gets no permit in a ring that lends.
    #[inline]
    pub fn is_denied(&self) -> bool {
        self.is_denied.load(Ordering::SeqCst)
    }

    /// Whether a request has needed the permit since the last call.
    pub fn take_use(&self) -> bool {
        self.is_used.swap(false, Ordering::Relaxed)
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

    /// Since when this node's ring has served without a break, and the ID of that ring. `None`: the permit is not valid, or the
    /// ring gives nothing up.
    pub fn serving(&self, now: Uptime) -> Option<(Millis, u64)> {
        (!self.is_for_loans() && now < self.end()?).then(|| *lock(&self.serving))
    }

    /// Whether a request finds that this node needs a permit and has none. One that has rested is then renewed.
    #[inline]
    pub(crate) fn is_lacking(&self, now: impl FnOnce() -> Uptime) -> bool {
        let Some(end) = self.end() else { return false };
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
        let has_ended = end <= now();
        if has_ended && !self.is_denied() {
            self.wanted.notify_one();
        }
        has_ended
    }

    /// Whether the permit allows a vote for this version. If not, it is renewed at once.
    #[inline]
    pub(crate) fn covers(&self, time: HlcTime) -> bool {
        let covers = !self.is_for_loans() || time.0 <= self.ceiling.load(Ordering::SeqCst);
        if !covers {
            self.wanted.notify_one();
        }
        covers
    }

    /// Whether the node needs one because its ring lends partitions.
    #[inline]
    pub(crate) fn is_for_loans(&self) -> bool {
        self.is_for_loans.load(Ordering::SeqCst)
    }

    /// When the permit ends. `None`: the node needs none.
    #[inline]
    pub(crate) fn end(&self) -> Option<Uptime> {
        self.is_required
            .load(Ordering::SeqCst)
            .then(|| Uptime::from_millis(self.until_ms.load(Ordering::SeqCst)))
    }
}
