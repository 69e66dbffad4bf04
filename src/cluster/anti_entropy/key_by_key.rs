//! What digests cannot do in partitions where a home evicts alone: that home holds less than the others, and publishes none.
//!
//! Two kinds of records must not wait until that ends. Tombstones would never be purged, and keys that are never evicted
//! would not be repaired. So each home goes through its own in the background, and queries the other homes for each:
//!
//! - A home that holds an older state is sent the record. So is one that lacks a key which is never evicted.
//! - A tombstone that is old enough is purged if every home is complete, and holds the same one or nothing. That is what
//!   equal digests prove for a whole partition. The other conditions are the same: a stable ring, no hints, and homes that
//!   have been in touch for a minute and have the same age of tombstones.
//!
//! This costs some 50 bytes per such record and home in each pass, within the rate limit of repairs. A second digest for
//! keys that are never evicted would cost less here. But every write would have to maintain it, on all nodes, and it would
//! differ whenever their `keyspace_evict` does.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_bytes::Bytes as ByteSlice;

use super::AntiEntropy;
use super::evicted::{Doubtful, EvictionReply, Frames, KEYS_A_CALL};
use super::session::FRAME_BYTES;
use quorate_core::model::{PartitionId, RecordRef, Stamp, lock};
use quorate_core::ring::{Phase, View};
use quorate_core::wire::{Operation, call};
use quorate_protocol::HomeState;
use quorate_store::Store;

impl AntiEntropy {
    /// Checks a few groups in each digest epoch, for as long as the environment's tasks run.
    pub(super) async fn check_key_by_key(self: Arc<Self>) {
        let mut epoch = self.parts.epoch.clone();
        let groups = self.parts.store.groups();
        let mut turns = (0..groups).cycle();
        while epoch.changed().await.is_ok() {
            for group in turns.by_ref().take(groups.div_ceil(PASS_EPOCHS).into()) {
                self.check_group(group).await;
            }
        }
    }

    async fn check_group(&self, group: u16) {
        let view = self.parts.node.view.borrow().unlent();
        let partitions = self.without_digests(group, &view);
        if partitions.is_empty() {
            return;
        }
        let store = Arc::clone(&self.parts.store);
        let search = self
            .parts
            .node
            .env
            .tasks
            .offload(move || store.lasting(&partitions));
        // An error: the node is stopping.
        let mut hashes = search.await.unwrap_or_default().into_iter().peekable();
        while hashes.peek().is_some() {
            let mut keys = Vec::new();
            let mut bytes = 0;
            while keys.len() < KEYS_A_CALL
                && bytes < FRAME_BYTES / 2
                && let Some(hash) = hashes.next()
            {
                let partition = view.params().partitions.of(hash);
                self.parts.store.find_keys(partition, hash, |key| {
                    bytes += key.len();
                    keys.push(key.to_vec());
                });
            }
            self.check_keys(&keys, &view).await;
        }
    }

    /// The partitions of a group whose homes are all up, and cannot all be compared by digests.
    fn without_digests(&self, group: u16, view: &View) -> Vec<PartitionId> {
        let agreement = lock(&self.agreement);
        let is_due = |partition: &PartitionId| {
            u32::from(partition.0) < view.params().partitions.count()
                && agreement.lacks_digest(self.parts.node.self_tag, *partition, view)
        };
        Store::partitions_of(group).filter(is_due).collect()
    }

    async fn check_keys(&self, keys: &[Vec<u8>], view: &View) {
        // Before the query too: a hint that is replayed meanwhile may arrive after its home has replied.
        let owed = Arc::clone(&self.parts.owed.borrow());
        let queried = self.query(keys, view).await;
        let is_stable = view.phase() == Phase::Stable
            && self.parts.node.view.borrow().version() == view.version();
        let mut frames = Frames::default();
        for (number, of) in queried.iter().enumerate() {
            let Some(stamp) = self.send_to_stale(of, number, &mut frames) else {
                continue;
            };
            let agrees = |state: &Option<HomeState>| {
                state.is_some_and(|state| state.held.is_none_or(|held| held == stamp))
            };
            if is_stable
                && of.states.iter().all(agrees)
                && !owed.bars_purges(of.homes)
                && !self.parts.owed.borrow().bars_purges(of.homes)
                && self.parts.store.purge_key(of.key, stamp)
            {
                self.stats.purged.fetch_add(1, Ordering::Relaxed);
            }
        }
        for (_, _, reply) in self.send(frames).await {
            if let EvictionReply::Changed(count) = reply {
                self.stats.fixed.fetch_add(count, Ordering::Relaxed);
            }
        }
    }

    /// Adds this node's record to the frames of the homes that need it. Returns its stamp.
    fn send_to_stale(&self, of: &Doubtful<'_>, number: usize, to: &mut Frames) -> Option<Stamp> {
        let own = self.own_state(of.key).held?;
        let now = self.parts.node.env.clock.wall();
        let is_stale = |state: &HomeState| state.held.is_none_or(|held| held < own);
        let homes = of.homes.iter().zip(&of.states);
        let stale = homes.filter_map(|(home, state)| Some((*home, state.filter(is_stale)?)));
        for (home, state) in stale.filter(|(home, _)| *home != self.parts.node.self_tag) {
            self.parts.replica.read(of.key, |record| {
                // A home that holds nothing needs no tombstone, and may just have purged it.
                let is_needed = |record: &RecordRef<'_>| {
                    state.held.is_some()
                        || record
                            .hides_from()
                            .is_none_or(|from| from > now && record.value.is_some())
                };
                if let Some(record) = record.filter(is_needed)
                    && !self.parts.replica.is_in_progress(record, now)
                {
                    let write = Operation::Write(call::Write {
                        key: ByteSlice::new(of.key.bytes),
                        record: record.into(),
                    });
                    to.push(self, home, &write, number);
                }
            });
        }
        Some(own)
    }
}

/// One pass over all groups takes about five minutes.
const PASS_EPOCHS: u16 = 75;
