//! Ends transactions that no request waits for: those of a node that is gone, and those that listings look behind.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::Transactions;
use crate::consensus::LockWait;
use crate::replica::Replica;
use crate::replica::terms::LockingTerm;
use quorate_core::model::Millis;

impl Transactions {
    /// Looks for old locks in this node's records, for as long as the tasks of the node run.
    pub(super) async fn unlock_forgotten(self) {
        let node = &self.0.node;
        for round in 1..=u64::MAX {
            // Not all nodes at the same time.
            sleep(EVERY.mul_f64(0.5 + node.env.rng.fraction())).await;
            self.0.kept_values.sweep(node.env.clock.monotonic());
            for slots in [&self.0.slots, &self.0.term_slots] {
                for id in slots.abandoned() {
                    let updater = &self.0.updater;
                    if !Box::pin(updater.conclude_earlier(id)).await
                        || !Box::pin(updater.conclude(id)).await
                    {
                        break;
                    }
                    slots.on_concluded(id);
                }
            }
            let Some(replica) = node.replica() else {
                continue;
            };
            if round.is_multiple_of(LEFTOVER_AGE_MS / EVERY.as_millis() as u64) {
                Box::pin(self.clear_leftovers(replica)).await;
            }
            for group in 0..replica.groups_with_locks() {
                let now = node.clock.read(node.env.clock.wall()).millis();
                let before = Millis(now.0.saturating_sub(AGE_MS));
                for (key, lock) in replica.locked(group, before) {
                    let until = node.env.clock.monotonic() + node.timeout;
                    self.0.updater.settle(&key, lock, until).await;
                }
                sleep(PAUSE).await;
            }
        }
    }

    /// Frees the old decision records and stages in this node's records.
    async fn clear_leftovers(&self, replica: &Replica) {
        let node = &self.0.node;
        let now = node.clock.read(node.env.clock.wall()).millis();
        let before = Millis(now.0.saturating_sub(LEFTOVER_AGE_MS));
        for group in 0..replica.store.groups() {
            for key in replica.store.lasting_hidden(group, before) {
                self.0.updater.clear_leftover(key).await;
            }
            tokio::task::yield_now().await;
        }
    }

    /// Ends the terms that listings wait for, for as long as the tasks of the node run.
    pub(super) async fn end_awaited_terms(self, replica: Arc<Replica>) {
        loop {
            let (terms, _listings) = replica.awaited_terms().await;
            join_all(terms.iter().map(|term| self.end_awaited(&replica, term))).await;
        }
    }

    async fn end_awaited(&self, replica: &Replica, term: &LockingTerm) {
        let ended = async {
            let mut wait = LockWait::default();
            while let keys @ [_, ..] = &replica.locked_by(term)[..] {
                let updater = &self.0.updater;
                updater.wait_for_owner(keys, term.lock, &mut wait).await;
            }
        };
        // The rest of the timeout is for the listing.
        if timeout(self.0.node.timeout / 2, Box::pin(ended))
            .await
            .is_err()
        {
            replica.on_stuck(term);
        }
    }
}

const EVERY: Duration = Duration::from_secs(20);
/// Far longer than a transaction takes.
const AGE_MS: u64 = 10_000;
/// Far longer than it takes to fill a stage. To clear a decision record sooner would only cost messages.
const LEFTOVER_AGE_MS: u64 = 600_000;
/// To look at a group takes about a millisecond if there are ten million records.
const PAUSE: Duration = Duration::from_millis(20);
