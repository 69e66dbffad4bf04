//! Settles the records that other nodes have read, so that the next answer is final.
//!
//! This home asks the others for their reports, as a read of its own client would. A new session leaves all records unsettled.
//! So each such read also pays for some steps of a pass through the store, which settles many records with one message.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::LocalReads;
use quorate_core::model::{NodeTag, lock};
use quorate_core::wire::{call, pack_hashes};
use quorate_net::Lane;
use quorate_protocol::times::ROUND_TRIP_MAX;
use quorate_protocol::{SESSION_AT_HOLDER, may_serve};
use quorate_store::TablePlace;

/// The hashes of the keys whose answers were not final.
#[derive(Debug, Default)]
pub(super) struct UnsettledReads {
    hashes: Mutex<Vec<u64>>,
    noted: Notify,
}

/// The pass through the store. There is one for each era.
#[derive(Debug, Default)]
struct SettlingPass {
    era: u64,
    /// `None`: the pass has ended.
    next: Option<TablePlace>,
    /// How many more records the reads have paid for.
    credit: usize,
}

impl UnsettledReads {
    /// If too many keys wait, this one is left to its next read.
    pub(super) fn note(&self, key_hash: u64) {
        let mut hashes = lock(&self.hashes);
        if hashes.len() < KEYS_AT_ONCE {
            hashes.push(key_hash);
        }
        if hashes.len() == 1 {
            self.noted.notify_one();
        }
    }
}

impl LocalReads {
    pub(super) async fn settle_records(self: Arc<Self>) {
        let store = &self.service.replica.store;
        let mut pass = SettlingPass::default();
        loop {
            if pass.credit == 0 || pass.next.is_none() {
                self.unsettled.noted.notified().await;
            }
            sleep(PAUSE).await;
            if self.live_era().is_none() {
                // The read may have begun the sessions.
                sleep(ROUND_TRIP_MAX).await;
            }
            let mut hashes = std::mem::take(&mut *lock(&self.unsettled.hashes));
            let Some(era) = self.live_era() else {
                pass.credit = 0;
                continue;
            };
            if pass.era != era {
                pass = SettlingPass {
                    era,
                    next: Some(TablePlace::default()),
                    credit: 0,
                };
            }
            hashes.sort_unstable();
            hashes.dedup();
            hashes.retain(|hash| store.is_unsettled(*hash, era));
            pass.credit = CREDIT_MAX.min(pass.credit + hashes.len() * CREDIT_PER_READ);
            self.advance(&mut pass, &mut hashes);
            if !hashes.is_empty() {
                self.collect_reports(&hashes).await;
            }
        }
    }

    fn live_era(&self) -> Option<u64> {
        let leases = self.leases();
        lock(&leases.standing.holder).live_era(leases.now())
    }

    /// Adds the next unsettled records of the pass to `hashes`.
    fn advance(&self, pass: &mut SettlingPass, hashes: &mut Vec<u64>) {
        let store = &self.service.replica.store;
        let clock = self.clock();
        for _ in 0..STEPS_AT_ONCE {
            let has_room = pass.credit > 0 && hashes.len() < KEYS_AT_ONCE;
            let Some(place) = pass.next.filter(|_| has_room) else {
                return;
            };
            let before = hashes.len();
            pass.next = store.list_unsettled(place, pass.era, |key, held| {
                if may_serve(held, clock) && self.allows(key) {
                    hashes.push(self.node.hasher.hash(key));
                }
            });
            pass.credit = pass.credit.saturating_sub(hashes.len() - before);
        }
    }

    /// Asks the other homes of these keys what they hold, and settles what their reports allow.
    async fn collect_reports(&self, hashes: &[u64]) {
        let node = &self.node;
        let view = node.view.borrow().clone();
        let mut by_home = BTreeMap::<NodeTag, Vec<u64>>::new();
        for &hash in hashes {
            let partition = self.service.partitions.of(hash);
            for home in self.service.co_homes(&view, partition).unwrap_or_default() {
                by_home.entry(home).or_default().push(hash);
            }
        }
        by_home.retain(|home, _| view.is_reachable(*home));
        let deadline = node.env.clock.monotonic() + SESSION_AT_HOLDER;
        let calls = Vec::from_iter(by_home.into_iter().map(|(home, hashes)| {
            let packed = pack_hashes(&hashes);
            let hashes = serde_bytes::Bytes::new(&packed);
            let call = node.call_on_keys(home, Lane::Medium, deadline);
            call.in_ring(view.version()).notify(call::Report { hashes })
        }));
        join_all(calls).await;
        // No client learns of these states, so nobody has to wait for marks that are open.
        drop(node.standing_marks(hashes));
        node.settle(hashes);
    }
}

/// Lets the notice of a write arrive, and keeps a pass at a small share of the processor.
const PAUSE: Duration = Duration::from_millis(1);
/// A home reports so many keys in a few tenths of a millisecond.
const KEYS_AT_ONCE: usize = 512;
const STEPS_AT_ONCE: usize = 128;
/// So many reports cost about as much as a read that is not final and the messages that settle its record.
const CREDIT_PER_READ: usize = 256;
/// A pass stops about two seconds after the last read that was not final.
const CREDIT_MAX: usize = 512 * KEYS_AT_ONCE;
