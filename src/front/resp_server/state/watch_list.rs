//! `WATCH`: the keys that a connection watches.

use std::collections::BTreeMap;

use bytes::Bytes;

use quorate_node::transactions::{KEYS_MAX, WatchedKey};

/// Watched keys, with their versions at the time of `WATCH`.
#[derive(Debug, Default)]
pub(crate) struct WatchList {
    keys: BTreeMap<Bytes, WatchedKey>,
    bytes: usize,
    /// A `WATCH` has failed, so nothing is known of its keys. A client that pipelines does not see that error in time.
    has_failed: bool,
}

impl WatchList {
    /// Watches a key, unless it is watched already. `false`: too many are.
    pub(crate) fn add(&mut self, watched: WatchedKey) -> bool {
        if self.keys.contains_key(&watched.key) {
            return true;
        }
        if self.keys.len() >= KEYS_MAX || self.bytes + watched.key.len() > BYTES_MAX {
            return false;
        }
        self.bytes += watched.key.len();
        self.keys.insert(watched.key.clone(), watched);
        true
    }

    pub(crate) fn clear(&mut self) {
        *self = Self::default();
    }

    pub(crate) const fn fail(&mut self) {
        self.has_failed = true;
    }

    /// Ends the watch. `None`: a transaction must not run.
    pub(crate) fn take(&mut self) -> Option<Vec<WatchedKey>> {
        let list = std::mem::take(self);
        (!list.has_failed).then(|| list.keys.into_values().collect())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.keys.is_empty() && !self.has_failed
    }

    /// About how many bytes of memory the list takes.
    pub(crate) fn memory(&self) -> usize {
        self.bytes + self.keys.len() * size_of::<(Bytes, WatchedKey)>()
    }
}

/// The total length of the keys: 256 of the longest.
const BYTES_MAX: usize = 16 * 1024 * 1024;
