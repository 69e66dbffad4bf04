//! Keys that are still locked although their transactions have replied.
//!
//! This node's next requests wait for them here. They would otherwise preempt the unlock, and at level `one` miss the write.

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use futures_util::future::{JoinAll, join_all};
use tokio_util::sync::{CancellationToken, WaitForCancellationFutureOwned};

use quorate_core::model::lock;

/// The keys that are still locked although their transactions have replied. The size of this table is bounded by the
/// number of decision records.
#[derive(Debug, Default)]
pub(crate) struct Unlocking {
    keys: Mutex<HashMap<Bytes, CancellationToken>>,
    has_keys: AtomicBool,
}

impl Unlocking {
    /// Holds back the requests for these keys while `unlock` runs.
    pub(super) async fn during<T>(&self, keys: &[Bytes], unlock: impl Future<Output = T>) -> T {
        let ended = CancellationToken::new();
        self.change(|all| all.extend(keys.iter().map(|key| (key.clone(), ended.clone()))));
        let ended = ended.drop_guard();
        let result = unlock.await;
        drop(ended);
        self.change(|all| {
            for key in keys {
                if all.get(key).is_some_and(CancellationToken::is_cancelled) {
                    all.remove(key);
                }
            }
        });
        result
    }

    /// Resolves when the unlocks of these keys have ended. `None`: there are none.
    pub(crate) fn ended(
        &self,
        keys: impl IntoIterator<Item: AsRef<[u8]>>,
    ) -> Option<JoinAll<WaitForCancellationFutureOwned>> {
        let all = self
            .has_keys
            .load(Ordering::SeqCst)
            .then(|| lock(&self.keys))?;
        Some(join_all(keys.into_iter().filter_map(|key| {
            Some(all.get(key.as_ref())?.clone().cancelled_owned())
        })))
    }

    fn change(&self, change: impl FnOnce(&mut HashMap<Bytes, CancellationToken>)) {
        let mut all = lock(&self.keys);
        change(&mut all);
        self.has_keys.store(!all.is_empty(), Ordering::SeqCst);
    }
}
