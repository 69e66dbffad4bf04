//! The recalls of other homes that requests of this node must wait for.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::oneshot;

use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::notices::UnsentNotices;
use quorate_core::model::{Metric, NodeTag, lock};
use quorate_core::wire::CachedMark;
use quorate_protocol::MarkTally;

/// What the marks of responses have said lately. No entry lasts longer than [`SESSION_AT_HOME`](quorate_protocol::SESSION_AT_HOME).
#[derive(Debug, Default)]
pub struct RecallWaits {
    /// The marks of standing grants.
    pub(crate) tally: Mutex<MarkTally<Instant, Arc<oneshot::Sender<()>>>>,
    pub(crate) has_tally: AtomicBool,
    /// What the tally has found settled.
    pub(crate) notices: UnsentNotices,
    /// The open recalls, by key hash.
    open: Mutex<HashMap<u64, Vec<KeyRecall>>>,
    has_open: AtomicBool,
    /// Homes that have restarted, and until when their earlier grants may be in use.
    restarted: Mutex<BTreeMap<NodeTag, Instant>>,
    has_restarted: AtomicBool,
    count: AtomicU64,
    micros: AtomicU64,
}

/// The recalls of one home in one response.
#[derive(Debug)]
pub(crate) struct OpenRecalls {
    home: NodeTag,
    pub(crate) closed: CancellationToken,
}

/// An open recall of a key, with the number of its mark if it is only about cached values.
type KeyRecall = (Arc<OpenRecalls>, Option<u64>);

impl RecallWaits {
    pub(crate) fn has(&self, key_hash: u64) -> bool {
        !self.is_empty() && lock(&self.open).contains_key(&key_hash)
    }

    /// Whether this home was asked about the same recalls already.
    pub(crate) fn is_watched(&self, home: NodeTag, mark: &CachedMark) -> bool {
        lock(&self.open).get(&mark.hash).is_some_and(|all| {
            all.iter()
                .any(|(open, number)| open.home == home && *number == Some(mark.number))
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        !self.has_open.load(Ordering::SeqCst)
    }

    /// The homes at which a recall of this key is known to be open.
    pub(crate) fn homes_of(&self, key_hash: u64, now: Instant) -> Vec<NodeTag> {
        let mut homes = Vec::from_iter(lock(&self.tally).open(key_hash, now).map(|(home, _)| home));
        homes.extend(self.of(key_hash).into_iter().map(|open| open.home));
        homes
    }

    pub(crate) fn of(&self, key_hash: u64) -> Vec<Arc<OpenRecalls>> {
        lock(&self.open)
            .get(&key_hash)
            .into_iter()
            .flatten()
            .map(|(open, _)| Arc::clone(open))
            .collect()
    }

    pub(crate) fn add(&self, home: NodeTag, keys: &[(u64, Option<u64>)]) -> Arc<OpenRecalls> {
        let recalls = Arc::new(OpenRecalls {
            home,
            closed: CancellationToken::new(),
        });
        let mut open = lock(&self.open);
        for (hash, number) in keys {
            let of_key = open.entry(*hash).or_default();
            // The later question to the same home covers the earlier one.
            of_key
                .retain(|(earlier, its)| earlier.home != home || its.is_some() != number.is_some());
            of_key.push((Arc::clone(&recalls), *number));
        }
        self.has_open.store(true, Ordering::SeqCst);
        recalls
    }

    pub(crate) fn close(&self, recalls: &Arc<OpenRecalls>, hashes: &[u64]) {
        let mut open = lock(&self.open);
        for hash in hashes {
            let of_key = open.entry(*hash).or_default();
            of_key.retain(|(other, _)| !Arc::ptr_eq(other, recalls));
            if of_key.is_empty() {
                open.remove(hash);
            }
        }
        self.has_open.store(!open.is_empty(), Ordering::SeqCst);
        recalls.closed.cancel();
    }

    pub(crate) fn on_restarted(&self, home: NodeTag, until: Instant) {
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
        self.micros
            .fetch_add(waited.as_micros() as u64, Ordering::Relaxed);
    }

    pub(super) fn metrics(&self) -> [Metric; 2] {
        let seconds = Duration::from_micros(self.micros.load(Ordering::Relaxed)).as_secs_f64();
        [
            Metric::counter(
                "lease_waits",
                "Times that writes, or reads of their keys, waited for leases to end",
                &self.count,
            ),
            Metric::total(
                "lease_wait_seconds",
                "How long requests have waited for leases to end, in seconds",
                seconds,
            ),
        ]
    }
}
