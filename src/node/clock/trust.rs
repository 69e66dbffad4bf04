//! Whether a node may rely on its wall clock: not before it has agreed on a time, and not right after a jump.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use futures_util::future::BoxFuture;
use tokio::sync::Notify;

use quorate_core::model::Millis;

/// How far a node trusts its wall clock. Without a clock probe it always does.
#[derive(Debug, Default)]
pub struct ClockTrust {
    is_unset: AtomicBool,
    on_set: Notify,
    /// [`IGNORING`], [`WATCHING`] or [`JUMPED`].
    jumps: AtomicU8,
    on_jump: Notify,
}

impl ClockTrust {
    /// The node starts. Its hybrid clock follows those of others, but not its wall clock, until [`Self::set`].
    pub fn unset(&self) {
        self.is_unset.store(true, Ordering::Release);
    }

    /// The wall clock counts from now on. Returns whether it did not before.
    pub fn set(&self) -> bool {
        let was_unset = self.is_unset.swap(false, Ordering::AcqRel);
        self.on_set.notify_waiters();
        was_unset
    }

    /// Whether the wall clock counts.
    #[inline]
    #[must_use]
    pub fn is_set(&self) -> bool {
        !self.is_unset.load(Ordering::Acquire)
    }

    /// Waits until the wall clock counts.
    pub fn until_set(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let set = self.on_set.notified();
            if !self.is_set() {
                set.await;
            }
        })
    }

    /// Begins or stops to report peers' clocks that are well ahead of the wall clock.
    pub fn watch_for_jumps(&self, is_watching: bool) {
        let state = if is_watching { WATCHING } else { IGNORING };
        self.jumps.store(state, Ordering::Release);
    }

    /// Whether such a clock was seen, and the probe has yet to find out whose clock is wrong.
    #[must_use]
    pub fn has_jumped(&self) -> bool {
        self.jumps.load(Ordering::Acquire) == JUMPED
    }

    /// Waits until [`Self::has_jumped`] may be true.
    pub fn until_jump(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.on_jump.notified())
    }

    /// The wall clock, as far as it counts.
    #[inline]
    pub(super) fn trusted(&self, wall: Millis) -> Millis {
        if self.is_set() { wall } else { Millis(0) }
    }

    /// Another node's clock shows `seen`.
    #[inline]
    pub(super) fn on_reading(&self, seen: Millis, wall: Millis) {
        let mark = || {
            self.jumps
                .compare_exchange(WATCHING, JUMPED, Ordering::AcqRel, Ordering::Acquire)
        };
        if seen.0 > wall.0.saturating_add(JUMP_MS) && mark().is_ok() {
            self.on_jump.notify_one();
        }
    }
}

/// Agreed clocks differ by less than this, unless one has stood still or was corrected.
pub const JUMP_MS: u64 = 100;
const IGNORING: u8 = 0;
const WATCHING: u8 = 1;
const JUMPED: u8 = 2;
