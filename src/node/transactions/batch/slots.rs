//! The decision records of a node's batches. Most are never written: they only name their batches, one after the other.
//!
//! Each has a name of its own. So one that cannot be used again is simply forgotten, and expires.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use tokio::sync::Notify;
use tokio::time::timeout;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::layout::BatchLayout;
use crate::context::NodeContext;
use quorate_core::model::{MemoryLimit, MemoryShare, NodeTag, TransactionId, lock};
use quorate_env::{BytePermit, ByteSemaphore};

/// The decision records that are free, and the batches that are committed but not stored yet.
pub(in crate::transactions) struct BatchSlots {
    // std Mutex: never held across an await.
    state: Mutex<SlotsState>,
    memory: ByteSemaphore,
    on_stored: Notify,
}

#[derive(Default)]
struct SlotsState {
    /// The version of the ring in which the free records have these homes.
    ring: u64,
    /// The last batch of each.
    free: BTreeMap<Vec<NodeTag>, Vec<TransactionId>>,
    unstored: BTreeSet<u64>,
    committed: u64,
    /// How many records this node has named.
    named: u64,
}

/// The decision record of a batch in progress.
pub(super) struct BatchSlot {
    pub(super) id: TransactionId,
    slots: Arc<BatchSlots>,
    /// The number of the batch among the committed ones.
    unstored: Option<u64>,
    _memory: BytePermit,
}

impl BatchSlots {
    pub(in crate::transactions) fn new(memory: &Arc<MemoryLimit>) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            memory: ByteSemaphore::new(memory, MemoryShare::Updates, IN_PROGRESS_BYTES_MAX),
            on_stored: Notify::new(),
        })
    }

    /// Waits for memory, and takes a record that has the homes of the first key. So it is out of reach only if that key is.
    pub(super) async fn take(
        self: &Arc<Self>,
        node: &NodeContext,
        layout: &BatchLayout,
    ) -> Option<BatchSlot> {
        let bytes = BATCH_BYTES + layout.bytes + layout.keys.len() * KEY_BYTES;
        let memory = match self.memory.try_acquire(bytes) {
            Some(memory) => memory,
            None => timeout(node.timeout, self.memory.acquire(bytes))
                .await
                .ok()?,
        };
        let free = {
            let mut state = lock(&self.state);
            if std::mem::replace(&mut state.ring, layout.view.version()) != state.ring {
                state.free.clear();
            }
            state.free.get_mut(&layout.sets[0].homes).and_then(Vec::pop)
        };
        let mut id = free.or_else(|| self.new_slot(node, layout))?;
        id.number += 1;
        Some(BatchSlot {
            id,
            slots: Arc::clone(self),
            unstored: None,
            _memory: memory,
        })
    }

    fn new_slot(&self, node: &NodeContext, layout: &BatchLayout) -> Option<TransactionId> {
        let number = {
            let mut state = lock(&self.state);
            state.named += 1;
            state.named
        };
        let first = TransactionId {
            coordinator: NodeTag(xxh3_64_with_seed(&number.to_le_bytes(), node.writer.0)),
            slot: 0,
            number: 0,
        };
        let view = &layout.view;
        let wanted = &layout.sets[0].homes;
        let mut key = first.decision_key().to_vec();
        let slot = (0..TransactionId::TERM_SLOT).find(|slot| {
            TransactionId::set_slot(&mut key, *slot);
            let partition = node.hashed(view, &key).partition;
            let mut homes = view.writers(partition).iter();
            view.loan(partition).is_none() && homes.all(|home| wanted.contains(home))
        })?;
        Some(TransactionId { slot, ..first })
    }

    /// Resolves when the homes have stored the batches that are committed now, or this node has given up on that.
    pub(in crate::transactions) async fn until_stored(&self) {
        let last = lock(&self.state).committed;
        loop {
            let stored = self.on_stored.notified();
            if lock(&self.state)
                .unstored
                .first()
                .is_none_or(|first| *first > last)
            {
                return;
            }
            stored.await;
        }
    }
}

impl BatchSlot {
    pub(super) fn on_commit(&mut self) {
        let mut state = lock(&self.slots.state);
        state.committed += 1;
        let number = state.committed;
        state.unstored.insert(number);
        self.unstored = Some(number);
    }

    /// No key needs the pins of the batch any more, so a later one may have its record.
    pub(super) fn free(self, layout: &BatchLayout) {
        let mut state = lock(&self.slots.state);
        if state.ring == layout.view.version() {
            let free = state.free.entry(layout.sets[0].homes.clone()).or_default();
            free.extend((free.len() < FREE_MAX).then_some(self.id));
        }
    }
}

impl Drop for BatchSlot {
    fn drop(&mut self) {
        if let Some(number) = self.unstored {
            lock(&self.slots.state).unstored.remove(&number);
            self.slots.on_stored.notify_waiters();
        }
    }
}

/// However much memory there is.
const IN_PROGRESS_BYTES_MAX: usize = 64 * 1024 * 1024;
/// About what a batch takes besides its commands, and what each of its keys does.
const BATCH_BYTES: usize = 2_048;
const KEY_BYTES: usize = 256;
/// For each set of homes.
const FREE_MAX: usize = 512;
