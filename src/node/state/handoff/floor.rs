//! A stand-in's part in a purge of tombstones: it vouches that it will never replay a hint up to some time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::Handoff;
use quorate_core::model::{HlcTime, NodeTag, Version, lock};
use quorate_env::{Changes, Durability, JournalFailed};

/// What a stand-in has vouched for.
#[derive(Debug, Default)]
pub(super) struct HintFloor {
    /// Hints up to this time are refused.
    floor: AtomicU64,
    /// How often hints were erased. Until that is synced, a power failure brings them back.
    erasures: AtomicU64,
    synced_erasures: AtomicU64,
    /// Up to this time there were no hints at the last sync.
    synced_up_to: AtomicU64,
}

impl HintFloor {
    pub(super) fn on_erased(&self) {
        self.erasures.fetch_add(1, Ordering::SeqCst);
    }

    /// What the version of a new hint must exceed. A floor that is ahead of the clock dates from before a reset.
    pub(super) fn floor(&self, now: HlcTime) -> Option<Version> {
        let hlc = HlcTime(self.floor.load(Ordering::SeqCst));
        let node = NodeTag(u64::MAX);
        (hlc > HlcTime(0) && hlc <= now).then_some(Version { hlc, node })
    }
}

impl Handoff {
    /// Returns a time, at most `up_to`, up to which this node has no hints, in memory or on disk, and will store none.
    pub(crate) fn bar_up_to(self: &Arc<Self>, up_to: HlcTime) -> HlcTime {
        let _order = lock(&self.order);
        if !self.is_loaded() || self.count() > SEARCHED_MAX {
            return HlcTime(0);
        }
        let oldest = self.queues().oldest_version();
        let up_to = oldest.map_or(up_to.0, |oldest| {
            up_to.0.min(oldest.hlc.0.saturating_sub(1))
        });
        let hint_floor = &self.hint_floor;
        let floor = hint_floor.floor(self.replica.clock.read(self.clock.wall()));
        if floor.is_none() {
            hint_floor.synced_up_to.store(0, Ordering::SeqCst);
        }
        hint_floor
            .floor
            .store(up_to.max(floor.unwrap_or_default().hlc.0), Ordering::SeqCst);
        let erasures = hint_floor.erasures.load(Ordering::SeqCst);
        if erasures == hint_floor.synced_erasures.load(Ordering::SeqCst) {
            return HlcTime(up_to);
        }
        let this = Arc::clone(self);
        let done = Box::new(move |result: Result<(), JournalFailed>| {
            if result.is_ok() {
                this.hint_floor
                    .synced_up_to
                    .fetch_max(up_to, Ordering::SeqCst);
                this.hint_floor
                    .synced_erasures
                    .fetch_max(erasures, Ordering::SeqCst);
            }
        });
        // If the disk is busy, the next purge tries again.
        let _queued = self
            .journal
            .commit(Changes::default(), Durability::Synced, done);
        HlcTime(up_to.min(hint_floor.synced_up_to.load(Ordering::SeqCst)))
    }
}

/// The most hints that a purge searches: that many are read in a millisecond. With more, purges wait for their replay.
const SEARCHED_MAX: u64 = 32_768;
