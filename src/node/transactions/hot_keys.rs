//! Keys that this node's transactions have recently waited for.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::time::Instant;

use quorate_core::model::lock;

/// When each was last waited for, by its hash. The mutex is never held across an await.
#[derive(Debug, Default)]
pub(super) struct HotKeys(Mutex<HashMap<u64, Instant>>);

impl HotKeys {
    pub(super) fn on_wait(&self, key_hash: u64, now: Instant) {
        let mut keys = lock(&self.0);
        if keys.len() >= KEYS_MAX {
            // Those that are really hot are back in a moment.
            keys.clear();
        }
        keys.insert(key_hash, now);
    }

    pub(super) fn contains(&self, key_hash: u64, now: Instant) -> bool {
        lock(&self.0)
            .get(&key_hash)
            .is_some_and(|at| now < *at + HOT_FOR)
    }

    /// Whether no key is hot.
    pub(super) fn is_empty(&self, now: Instant) -> bool {
        lock(&self.0).values().all(|at| now >= *at + HOT_FOR)
    }
}

const KEYS_MAX: usize = 256;
const HOT_FOR: Duration = Duration::from_secs(5);
