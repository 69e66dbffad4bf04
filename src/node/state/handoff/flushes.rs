//! Flushes (`FLUSHDB`, `FLUSHALL`) are stored on disk together with the hints. Hints survive a restart, so the
//! flushes that make them invalid must survive it as well.
//!
//! A node acknowledges a flush only when it is on disk. So even after a restart of all nodes, a majority of
//! each key's home nodes knows of it and passes it on. If a stand-in was down during the flush, the hints that
//! it replays from before the flush are ignored.

use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use tokio::sync::oneshot;
use tracing::warn;

use super::{Handoff, entry};
use quorate_core::model::{Database, Flushes, lock};
use quorate_env::{Changes, Durability, Found, JournalFailed};
use quorate_protocol::Hint;

impl Handoff {
    /// Writes the flushes so far to disk. The future resolves to whether that succeeded.
    pub fn keep_flushes(&self) -> BoxFuture<'static, bool> {
        let (sender, receiver) = oneshot::channel();
        let done = Box::new(move |result: Result<(), JournalFailed>| {
            // An error means that the caller no longer waits.
            let _sent: Result<(), bool> = sender.send(result.is_ok());
        });
        let order = lock(&self.order);
        let changes = self.flushes_entry();
        // If the journal is busy, `done` is dropped, and the future resolves to `false`.
        let _busy = self.journal.commit(changes, self.config.durability, done);
        drop(order);
        Box::pin(async move { receiver.await.unwrap_or(false) })
    }

    /// Drops hints that were invalidated by flushes since the last call.
    pub(crate) fn drop_flushed(&self) {
        let order = lock(&self.order);
        let known = self.replica.flushes.all();
        let mut dropped = lock(&self.dropped);
        if *dropped == known {
            return;
        }
        let mut queues = self.queues();
        let is_flushed =
            |key: &[u8], hint: &Hint| hint.missed.is_flushed(known.of(Database::split(key).0));
        let flushed_hints = queues.remove_where(is_flushed);
        let is_last = !flushed_hints.is_empty() && queues.count() == 0;
        drop(queues);
        let mut changes = self.flushes_entry();
        let keys = flushed_hints.iter();
        let keys = keys.map(|(home, key)| entry::journal_key(*home, key));
        changes.removes.extend(keys);
        let done = Box::new(|_result| {});
        match self.journal.commit(changes, Durability::Written, done) {
            Ok(()) => *dropped = known,
            // The next call tries again.
            Err(busy) => warn!(%busy, "cannot remove flushed hints from disk"),
        }
        drop(dropped);
        drop(order);
        let count = flushed_hints.len() as u64;
        self.stats.expired.fetch_add(count, Ordering::Relaxed);
        if is_last {
            self.notify();
        }
    }

    /// The journal entries for the flushes.
    pub(super) fn flushes_entry(&self) -> Changes {
        let mut changes = Changes::default();
        let all = self.replica.flushes.all();
        let shared = self.replica.flushes.shared();
        for (key, flushes) in [(KEY, all), (SHARED_KEY, shared)] {
            match flushes.encode_each() {
                Some(flushes) => changes.puts.push((key.to_vec(), flushes.to_vec())),
                None => changes.removes.push(key.to_vec()),
            }
        }
        changes
    }
}

/// The flushes in a journal: all of them, and those that other nodes have accepted. The second set is needed
/// because the newest flush may have come from a wrong clock and be refused now.
pub(super) fn found_flushes(found: &Found) -> [Flushes; 2] {
    [KEY, SHARED_KEY].map(|key| found_under(key, found))
}

fn found_under(wanted: &[u8], found: &Found) -> Flushes {
    let entry = found.entries.iter().find(|(key, _)| key == wanted);
    let flushes = entry.map(|(_, value)| Flushes::decode(value));
    match flushes {
        Some(Ok(flushes)) => flushes,
        Some(Err(malformed)) => {
            warn!(%malformed, "cannot read the flushes stored on disk: flushed hints may be replayed");
            Flushes::default()
        }
        None => Flushes::default(),
    }
}

/// Whether an entry contains flushes, not a hint.
pub(super) fn is_flushes(key: &[u8]) -> bool {
    key == KEY || key == SHARED_KEY
}

/// Shorter than the key of any hint, so it cannot collide with one.
const KEY: &[u8] = b"flushes";
const SHARED_KEY: &[u8] = b"flushed";
