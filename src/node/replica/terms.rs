//! The terms that have locked keys of this home.
//!
//! Listings and counts look behind locks, and a term replies long before it unlocks. So they first wait for the terms to end. A home
//! does not list or count a partition in which one cannot be ended.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};

use super::Replica;
use quorate_core::model::{Database, HashedKey, KeyLock, NodeTag, PartitionId, lock};

#[derive(Debug, Default)]
pub(super) struct LockingTerms {
    known: Mutex<Known>,
    /// One for each listing that waits. It goes on when this is dropped.
    waiting: Mutex<Vec<oneshot::Sender<()>>>,
    is_wanted: Notify,
}

/// Most of these have ended. They are looked at when their number has doubled.
#[derive(Debug, Default)]
struct Known {
    terms: BTreeMap<(NodeTag, u64), LockingTerm>,
    open_last: usize,
}

/// A term, and keys that it has locked here.
#[derive(Debug)]
pub(crate) struct LockingTerm {
    pub(crate) lock: KeyLock,
    keys: Vec<(Bytes, u64, PartitionId)>,
    /// An attempt to end it has failed.
    is_stuck: bool,
}

impl Replica {
    /// A record with a lock was accepted.
    pub(super) fn note_lock(&self, key: HashedKey<'_>) {
        let Some(held) = self.store.lock_of(key).filter(|held| held.id.may_be_term()) else {
            return;
        };
        let mut known = lock(&self.terms.known);
        if known.terms.len() > 2 * known.open_last + TERMS_UNCHECKED {
            self.drop_ended(&mut known);
        }
        let term = known.terms.entry((held.id.coordinator, held.id.number));
        let term = term.or_insert_with(|| LockingTerm {
            lock: held,
            keys: Vec::new(),
            is_stuck: false,
        });
        let bytes = Bytes::copy_from_slice(key.bytes);
        term.keys.push((bytes, key.hash, key.partition));
    }

    /// Waits until the terms that now have locks here have ended, or cannot be ended. It waits for batches too. Returns the
    /// partitions in which these still hide keys of a database.
    pub(crate) async fn await_terms(&self, database: Database) -> BTreeSet<PartitionId> {
        let mut hidden = self.pins.await_votes().await;
        if self.drop_ended(&mut lock(&self.terms.known)) {
            self.await_attempt().await;
        }
        let known = lock(&self.terms.known);
        let stuck = known.terms.values().filter(|term| term.is_stuck);
        let locked = stuck.flat_map(|term| {
            let keys = term.keys.iter();
            keys.filter(|key| Database::split(&key.0).0 == database && self.has(term.lock, key))
        });
        hidden.extend(locked.map(|(.., partition)| *partition));
        hidden
    }

    /// Like [`Self::await_terms`], for statistics, which wait for each term only once.
    pub(super) async fn await_new_terms(&self) {
        self.pins.await_votes().await;
        let has_new = {
            let mut known = lock(&self.terms.known);
            self.drop_ended(&mut known) && known.terms.values().any(|term| !term.is_stuck)
        };
        if has_new {
            self.await_attempt().await;
        }
    }

    async fn await_attempt(&self) {
        let (sender, ended) = oneshot::channel();
        lock(&self.terms.waiting).push(sender);
        self.terms.is_wanted.notify_one();
        let _dropped = ended.await;
    }

    /// Waits for listings. Returns the terms that the caller has to end, and what lets the listings go on when it is dropped.
    pub(crate) async fn awaited_terms(&self) -> (Vec<LockingTerm>, Vec<oneshot::Sender<()>>) {
        self.terms.is_wanted.notified().await;
        let waiting = std::mem::take(&mut *lock(&self.terms.waiting));
        let known = lock(&self.terms.known);
        let copy = |term: &LockingTerm| LockingTerm {
            lock: term.lock,
            keys: term.keys.clone(),
            is_stuck: term.is_stuck,
        };
        (known.terms.values().map(copy).collect(), waiting)
    }

    /// The keys that a term still has locked.
    pub(crate) fn locked_by(&self, term: &LockingTerm) -> Vec<Bytes> {
        let locked = term.keys.iter().filter(|key| self.has(term.lock, key));
        locked.map(|(key, ..)| key.clone()).collect()
    }

    /// A term has not ended in time.
    pub(crate) fn on_stuck(&self, term: &LockingTerm) {
        let id = term.lock.id;
        let mut known = lock(&self.terms.known);
        if let Some(term) = known.terms.get_mut(&(id.coordinator, id.number)) {
            term.is_stuck = true;
        }
    }

    /// Returns whether any terms are left.
    fn drop_ended(&self, known: &mut Known) -> bool {
        known
            .terms
            .retain(|_, term| term.keys.iter().any(|key| self.has(term.lock, key)));
        known.open_last = known.terms.len();
        known.open_last > 0
    }

    fn has(&self, held: KeyLock, located: &(Bytes, u64, PartitionId)) -> bool {
        let (bytes, hash, partition) = located;
        let key = HashedKey {
            bytes,
            hash: *hash,
            partition: *partition,
        };
        self.store.lock_of(key) == Some(held)
    }
}

const TERMS_UNCHECKED: usize = 8;
