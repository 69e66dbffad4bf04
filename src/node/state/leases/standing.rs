//! Standing grants on a node. `protocol::lease::standing` has the argument.
//!
//! Locks are taken in this order: a key in the store or the tally, then the grantor or the holder, never both.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use quorate_core::model::NodeTag;
use quorate_protocol::snapshot::Ages;
use quorate_protocol::{SESSION_AT_HOME, StandingGrantor, StandingHolder, Uptime};

/// A node's standing grants, as a grantor and as a holder.
#[derive(Debug)]
pub(crate) struct StandingGrants {
    pub(crate) grantor: Mutex<StandingGrantor>,
    /// Without sessions, a write pays for one load.
    pub(crate) has_granted: AtomicBool,
    pub(crate) holder: Mutex<StandingHolder>,
    /// About how many changes the store has had, of keys that have not opted out.
    pub(crate) changes: AtomicU64,
    /// The homes that do not know yet that this node has ended these sessions.
    pub(crate) given_up: Mutex<Vec<(NodeTag, u64)>>,
    /// In milliseconds of uptime: no session in either direction is live from then on.
    active_until: AtomicU64,
}

impl StandingGrants {
    pub(super) fn new(writer: NodeTag, need: usize, wall_micros: u64, ages: Arc<Ages>) -> Self {
        Self {
            grantor: Mutex::new(StandingGrantor::new(wall_micros, ages)),
            has_granted: AtomicBool::new(false),
            holder: Mutex::new(StandingHolder::new(writer, need)),
            active_until: AtomicU64::new(0),
            changes: AtomicU64::new(0),
            given_up: Mutex::default(),
        }
    }

    /// A session is about to be renewed. At the other home it begins a little later.
    pub(crate) fn on_renewal(&self, now: Uptime) {
        self.active_until
            .fetch_max(millis(now + 2 * SESSION_AT_HOME), Ordering::SeqCst);
    }

    /// Whether responses need reports.
    pub(crate) fn is_active(&self, now: impl FnOnce() -> Uptime) -> bool {
        let until = self.active_until.load(Ordering::SeqCst);
        until > 0 && millis(now()) < until
    }
}

fn millis(time: Uptime) -> u64 {
    time.as_millis() as u64
}
