//! Lets reads wait for the renewals and grants that will make them local, where that is quicker than asking the homes.

use std::time::Duration;

use tokio::time::timeout;

use super::LocalReads;
use quorate_core::model::lock;
use quorate_net::LARGE_BYTES;
use quorate_protocol::times::late_after;

impl LocalReads {
    /// Waits until the cached values of the keys with these hashes lack no more replies, or these are late. Returns `false` at once if
    /// that would not help one of them. A read of several keys, unlike a plain one, takes longer than any such wait.
    pub(crate) async fn await_copies(&self, hashes: &[u64], is_multi_key: bool) -> bool {
        if hashes
            .iter()
            .any(|hash| self.time_left(*hash, is_multi_key).is_none())
        {
            return false;
        }
        loop {
            let renewed = self.leases().renewed.notified();
            let Some(left) = hashes
                .iter()
                .find_map(|hash| self.time_left(*hash, is_multi_key))
            else {
                return true;
            };
            if timeout(left, renewed).await.is_err() {
                return true;
            }
        }
    }

    /// For how long a read should still wait for a cached value.
    fn time_left(&self, key_hash: u64, is_multi_key: bool) -> Option<Duration> {
        let leases = self.leases();
        let now = leases.now();
        let (since, bytes) = lock(&leases.holder).awaited(key_hash, now)?;
        let view = self.node.view.borrow().clone();
        // A home in this zone answers sooner than the other grantor.
        let helps = |bytes| bytes >= LARGE_BYTES || !view.has_zones();
        if !is_multi_key && !bytes.is_some_and(helps) {
            return None;
        }
        let homes = view.homes(self.service.partitions.of(key_hash)).iter();
        let others = homes.copied().filter(|home| *home != self.node.self_tag);
        let end = since + late_after(self.node.contacts.slow_after(others));
        end.checked_sub(now).filter(|left| !left.is_zero())
    }
}
