//! The recalls of other homes that requests of this node must wait for.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::model::{Metric, NodeTag, lock};

/// What the marks of responses have said lately. No entry lasts longer than [`SESSION_AT_HOME`].
#[derive(Debug, Default)]
pub(crate) struct RecallWaits {
    /// By key hash.
    open: Mutex<HashMap<u64, Vec<Arc<OpenRecalls>>>>,
    has_open: AtomicBool,
    /// Homes that have restarted, and until when their earlier grants may be in use.
    restarted: Mutex<BTreeMap<NodeTag, Instant>>,
    has_restarted: AtomicBool,
    count: AtomicU64,
    micros: AtomicU64,
}

/// The recalls of one home in one response.
#[derive(Debug)]
pub(super) struct OpenRecalls {
    home: NodeTag,
    pub(super) closed: CancellationToken,
}

impl RecallWaits {
    pub(super) fn is_empty(&self) -> bool {
        !self.has_open.load(Ordering::SeqCst)
    }

    /// The other homes at which a recall of this key is known to be open.
    pub(super) fn homes_of(&self, key_hash: u64) -> impl Iterator<Item = NodeTag> {
        self.of(key_hash).into_iter().map(|open| open.home)
    }

    pub(super) fn of(&self, key_hash: u64) -> Vec<Arc<OpenRecalls>> {
        lock(&self.open).get(&key_hash).cloned().unwrap_or_default()
    }

    pub(super) fn add(&self, home: NodeTag, hashes: &[u64]) -> Arc<OpenRecalls> {
        let (recalls, mut open) = (
            Arc::new(OpenRecalls {
                home,
                closed: CancellationToken::new(),
            }),
            lock(&self.open),
        );
        for hash in hashes {
            let of_key = open.entry(*hash).or_default();
            // The later question to the same home covers the earlier one.
            of_key.retain(|earlier| earlier.home != home);
            of_key.push(Arc::clone(&recalls));
        }
        self.has_open.store(true, Ordering::SeqCst);
        recalls
    }

    pub(super) fn close(&self, recalls: &Arc<OpenRecalls>, hashes: &[u64]) {
        let mut open = lock(&self.open);
        for hash in hashes {
            let of_key = open.entry(*hash).or_default();
            of_key.retain(|other| !Arc::ptr_eq(other, recalls));
            if of_key.is_empty() {
                open.remove(hash);
            }
        }
        self.has_open.store(!open.is_empty(), Ordering::SeqCst);
        recalls.closed.cancel();
    }

    pub(super) fn on_restarted(&self, home: NodeTag, until: Instant) {
        let mut restarted = lock(&self.restarted);
        restarted.insert(home, until);
        self.has_restarted.store(true, Ordering::SeqCst);
    }

    /// Whether [`Self::unknown_until`] may have anything to say.
    pub(crate) fn has_restarted(&self) -> bool {
        self.has_restarted.load(Ordering::SeqCst)
    }

    /// Until when nodes may use grants that a home has forgotten, if that is after `now`.
    pub(crate) fn unknown_until(&self, home: NodeTag, now: Instant) -> Option<Instant> {
        let mut restarted = self.has_restarted().then(|| lock(&self.restarted))?;
        restarted.retain(|_, until| now < *until);
        self.has_restarted
            .store(!restarted.is_empty(), Ordering::SeqCst);
        restarted.get(&home).copied()
    }

    pub(crate) fn count(&self, waited: Duration) {
        self.count.fetch_add(1, Ordering::Relaxed);
        self.micros.fetch_add(
            u64::try_from(waited.as_micros()).unwrap_or(0),
            Ordering::Relaxed,
        );
    }

    pub(super) fn metrics(&self) -> [Metric; 2] {
        let seconds = Duration::from_micros(self.micros.load(Ordering::Relaxed)).as_secs_f64();
        [
            Metric::counter(
                "lease_waits",
                "Times that writes, or reads of their keys, waited for leases to end",
                &self.count,
            ),
            Metric::total("lease_wait_seconds", "The duration of these waits", seconds),
        ]
    }
}
