//! The notices of settled states that wait for the next frame to their homes.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::Notify;

use quorate_core::model::{NodeTag, lock};
use quorate_core::wire::{OPERATIONS_MAX, SettledNotice};

/// The unsent notices of a node or a native client.
#[derive(Debug, Default)]
pub(crate) struct UnsentNotices {
    by_home: Mutex<BTreeMap<NodeTag, Vec<SettledNotice>>>,
    has_any: AtomicBool,
    /// Signals that the first notice waits.
    pub(crate) first: Notify,
}

impl UnsentNotices {
    /// Adds notices, each for one home. If too many wait, a read has to settle the key.
    pub(crate) fn add(&self, notices: impl Iterator<Item = (NodeTag, SettledNotice)>) {
        let mut by_home = lock(&self.by_home);
        for (home, notice) in notices {
            let of_home = by_home.entry(home).or_default();
            if of_home.len() < OPERATIONS_MAX as usize {
                of_home.push(notice);
            }
        }
        if !by_home.is_empty() && !self.has_any.swap(true, Ordering::SeqCst) {
            self.first.notify_one();
        }
    }

    /// Takes all notices out. Without any, that costs one load.
    pub(crate) fn take(&self) -> Option<BTreeMap<NodeTag, Vec<SettledNotice>>> {
        (self.has_any.load(Ordering::Relaxed) && self.has_any.swap(false, Ordering::SeqCst))
            .then(|| std::mem::take(&mut *lock(&self.by_home)))
    }
}
