//! Writes that have arrived after this node had evicted or purged newer records of their partition.
//!
//! It must refuse them, although the other homes may have taken them in time. Their digests would then differ, and a repair
//! session would have to search for what is known already. So the keys are kept for anti-entropy, which queries the other
//! homes for each.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::Notify;

use super::Replica;
use quorate_core::model::{HashedKey, Millis, Version, lock};

/// The keys of such writes.
#[derive(Debug, Default)]
pub(super) struct LateWrites {
    /// The keys, and the bytes that they take.
    keys: Mutex<(BTreeSet<Vec<u8>>, usize)>,
    added: Notify,
}

impl Replica {
    /// The store has refused a record with this version.
    #[cold]
    pub(super) fn note_superseded(&self, key: HashedKey<'_>, version: Version, wall: Millis) {
        let is_recent = version.hlc.millis().saturating_add(RECENT) >= wall;
        // A node that evicts alone holds less than the others in any case.
        let is_late =
            is_recent && version <= self.eviction_floor(key.partition) && !self.evicts_alone(wall);
        // Below the purge floor, no other repair gets in.
        let is_to_fetch = is_late || version <= self.store.purge_floor(key.partition);
        if !is_to_fetch || self.summary(key).is_some() {
            return;
        }
        let (keys, bytes) = &mut *lock(&self.late_writes.keys);
        if *bytes < BYTES_MAX && keys.insert(key.bytes.to_vec()) {
            *bytes += key.bytes.len() + OVERHEAD_BYTES;
            self.late_writes.added.notify_one();
        }
    }

    /// Resolves when a write was refused below the eviction floor, or has been since the last call.
    pub fn late_write(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            self.late_writes.added.notified().await;
        })
    }

    /// Takes the keys of those writes.
    #[must_use]
    pub fn take_late_writes(&self) -> BTreeSet<Vec<u8>> {
        std::mem::take(&mut *lock(&self.late_writes.keys)).0
    }
}

/// Older records come from hints and repairs. It also ends the attempts for a key.
const RECENT: Duration = Duration::from_secs(8);
/// Some ten thousand keys: what a node refuses after it was silent for half a second. Digests find the others.
const BYTES_MAX: usize = 1024 * 1024;
/// The memory that a key in the set takes besides its own bytes.
const OVERHEAD_BYTES: usize = 48;
