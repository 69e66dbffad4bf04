//! Loads the hints and flushes that are on disk.
//!
//! That takes tens of milliseconds per megabyte. A process that takes over from another one has clients that wait, so it
//! serves them first, and loads in the background. Until it is done:
//!
//! - It stores new hints, and acknowledges them when the journal is open. Reads do not find the old ones, so a sloppy
//!   read may be stale.
//! - It replays nothing, and a change of the ring waits for it, because it does not know yet which hints it holds.
//! - It does not sync, so it is not complete: a complete home must know the flushes that it has acknowledged.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use tracing::{info, warn};

use super::{Handoff, entry, flushes};
use quorate_core::model::{Database, Flushes, lock};
use quorate_env::{Changes, Durability, Found};

impl Handoff {
    /// Whether the hints and flushes that were on disk at the start are in memory.
    #[must_use]
    pub fn is_loaded(&self) -> bool {
        *self.is_loaded.borrow()
    }

    /// Waits until [`Self::is_loaded`].
    pub fn loaded(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let mut is_loaded = self.is_loaded.subscribe();
            // The sender lives as long as `self`.
            drop(is_loaded.wait_for(|is_loaded| *is_loaded).await);
        })
    }

    /// Loads what was found when the journal was opened, or what it reads in the background.
    pub(super) fn load(self: &Arc<Self>, found: &Found) {
        // The journal belongs to this, and must not keep it alive.
        let this = Arc::downgrade(self);
        let restore = move |found: Found| {
            if let Some(this) = this.upgrade() {
                this.restore(&found);
                // A flush that came meanwhile has replaced the entries of those that were just loaded.
                drop(this.keep_flushes());
            }
        };
        if !self.journal.restore_later(Box::new(restore)) {
            self.restore(found);
        }
    }

    fn restore(&self, found: &Found) {
        let flushed = self.restore_flushes(found);
        let mut unreadable = 0;
        for entries in found.entries.chunks(RESTORED_TOGETHER) {
            unreadable += self.restore_hints(entries, &flushed);
        }
        *lock(&self.dropped) = flushed;
        if unreadable > 0 {
            warn!(unreadable, "skipped hints in an unknown format");
        }
        let hints = self.count();
        let bytes = self.bytes();
        if hints > 0 {
            info!(hints, bytes, "loaded hints from disk");
            self.notify();
        }
        self.is_loaded.send_replace(true);
    }

    /// Returns the flushes that were found, also those that the clock refuses now.
    fn restore_flushes(&self, found: &Found) -> Flushes {
        let [mut flushed, shared] = flushes::found_flushes(found);
        let replica = &self.replica;
        let wall = self.clock.wall();
        let of_others = shared
            .iter()
            .map(|(d, up_to)| replica.flushes.flush_shared(d, up_to, wall));
        let own = flushed
            .iter()
            .map(|(d, up_to)| replica.flushes.flush(d, up_to, wall));
        for refusal in of_others.chain(own).filter_map(Result::err) {
            warn!(%refusal, "ignored a flush found on disk: it is too far ahead of this node's clock");
        }
        flushed.merge(&shared);
        flushed
    }

    /// Returns how many of the entries have an unknown format.
    fn restore_hints(&self, entries: &[(Vec<u8>, Vec<u8>)], flushed: &Flushes) -> usize {
        let hints = entries.iter().filter(|(key, _)| !flushes::is_flushes(key));
        // Decoded first: requests wait for the locks.
        let hints = Vec::from_iter(hints.map(|(key, value)| (key, entry::read(key, value))));
        let mut changes = Changes::default();
        let mut unreadable = 0;
        let order = lock(&self.order);
        let mut queues = self.queues();
        for (journal_key, hint) in hints {
            let Some((home, key, hint)) = hint else {
                unreadable += 1;
                continue;
            };
            let has_other = queues.get(home, key).is_some();
            if !hint.missed.is_flushed(flushed.of(Database::split(key).0)) {
                queues.restore(home, key, hint);
            }
            match queues.get(home, key) {
                None => changes.removes.push(journal_key.clone()),
                // The other hint replaces this one in the journal, even if it is older.
                Some(both) if has_other => {
                    let value = entry::journal_value(both);
                    changes.puts.push((journal_key.clone(), value));
                }
                Some(_) => {}
            }
        }
        drop(queues);
        if changes != Changes::default() {
            let done = Box::new(|_result| {});
            if let Err(busy) = self.journal.commit(changes, Durability::Written, done) {
                warn!(%busy, "cannot update the hints on disk after loading them");
            }
        }
        drop(order);
        unreadable
    }
}

/// Requests that store or read hints wait for the locks while this many are restored.
const RESTORED_TOGETHER: usize = 128;
