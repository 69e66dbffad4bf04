//! Unlocks keys that nobody uses, and that a node had locked before it was gone.

use std::time::Duration;

use tokio::time::sleep;

use super::Transactions;
use quorate_core::model::Millis;

impl Transactions {
    /// Looks for old locks in this node's records, for as long as the tasks of the node run.
    pub(super) async fn unlock_forgotten(self) {
        let node = &self.0.node;
        loop {
            // Not all nodes at the same time.
            sleep(EVERY.mul_f64(0.5 + node.env.rng.fraction())).await;
            let Some(replica) = node.replica() else {
                continue;
            };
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
}

const EVERY: Duration = Duration::from_secs(20);
/// Far longer than a transaction takes.
const AGE_MS: u64 = 10_000;
/// To look at a group takes about a millisecond if there are ten million records.
const PAUSE: Duration = Duration::from_millis(20);
