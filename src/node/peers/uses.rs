//! Tells homes of the reads that they were not asked for. Any home may evict for all, so each must know what is in use.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::timeout;

use quorate_core::model::{NodeTag, lock};
use quorate_core::wire::OPERATIONS_MAX;

/// The key hashes that wait to be sent, by home.
#[derive(Debug, Default)]
pub struct UseReports {
    unsent: Mutex<BTreeMap<NodeTag, Vec<u64>>>,
    first: Notify,
    many: Notify,
}

impl UseReports {
    /// Each of these homes has missed a read of the key with this hash.
    pub(crate) fn note(&self, missed: impl Iterator<Item = (NodeTag, u64)>) {
        let mut unsent = None;
        for (home, hash) in missed {
            let unsent = unsent.get_or_insert_with(|| lock(&self.unsent));
            if unsent.is_empty() {
                self.first.notify_one();
            }
            let hashes = unsent.entry(home).or_default();
            if hashes.len() < OPERATIONS_MAX as usize {
                hashes.push(hash);
            }
            if hashes.len() == MANY {
                self.many.notify_one();
            }
        }
    }

    /// Takes all key hashes out.
    pub(crate) fn take(&self) -> BTreeMap<NodeTag, Vec<u64>> {
        std::mem::take(&mut *lock(&self.unsent))
    }

    /// Waits until there are enough key hashes for a message, or the first has waited long enough.
    pub(crate) async fn until_due(&self) {
        self.first.notified().await;
        let _elapsed = timeout(WAIT_MAX, self.many.notified()).await;
    }
}

/// The number of key hashes that is worth a message at once. A home counts them in about a tenth of a millisecond.
const MANY: usize = 512;
/// A report wakes both nodes, which costs a quiet one more than the reads did.
const WAIT_MAX: Duration = Duration::from_secs(1);
