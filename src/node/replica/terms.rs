//! The terms that have locked keys of this home.
//!
//! Listings and counts look behind locks, and a term replies long before it unlocks. So they first wait for the terms to end.

use std::collections::BTreeMap;
use std::sync::Mutex;

use bytes::Bytes;
use tokio::sync::{Notify, oneshot};

use super::Replica;
use quorate_core::model::{HashedKey, KeyLock, NodeTag, PartitionId, lock};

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
        });
        let bytes = Bytes::copy_from_slice(key.bytes);
        term.keys.push((bytes, key.hash, key.partition));
    }

    /// Waits until the terms that now have locks here have ended, or cannot be ended.
    pub(crate) async fn await_terms(&self) {
        let is_any_open = self.drop_ended(&mut lock(&self.terms.known));
        if is_any_open {
            let (sender, ended) = oneshot::channel();
            lock(&self.terms.waiting).push(sender);
            self.terms.is_wanted.notify_one();
            let _dropped = ended.await;
        }
    }

    /// Waits for listings. Returns the terms that the caller has to end, and what lets the listings go on when it is dropped.
    pub(crate) async fn awaited_terms(&self) -> (Vec<LockingTerm>, Vec<oneshot::Sender<()>>) {
        self.terms.is_wanted.notified().await;
        let waiting = std::mem::take(&mut *lock(&self.terms.waiting));
        let known = lock(&self.terms.known);
        let copy = |term: &LockingTerm| LockingTerm {
            lock: term.lock,
            keys: term.keys.clone(),
        };
        (known.terms.values().map(copy).collect(), waiting)
    }

    /// The keys that a term still has locked.
    pub(crate) fn locked_by(&self, term: &LockingTerm) -> Vec<Bytes> {
        let locked = term.keys.iter().filter(|key| self.has(term.lock, key));
        locked.map(|(key, ..)| key.clone()).collect()
    }

    /// Later listings do not wait for this term.
    pub(crate) fn give_up_on(&self, term: &LockingTerm) {
        let id = term.lock.id;
        lock(&self.terms.known)
            .terms
            .remove(&(id.coordinator, id.number));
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
