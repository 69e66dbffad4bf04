//! Computes a missing value once for all callers in a process.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::OnceCell;
use tracing::debug;

use super::Client;
use super::error::Error;
use crate::model::lock;

/// The values that are being computed, by key.
pub(super) type Computations = Mutex<HashMap<Vec<u8>, Arc<OnceCell<Bytes>>>>;

/// One caller's interest in a computation.
struct Waiter<'a> {
    all: &'a Computations,
    key: &'a [u8],
    value: Arc<OnceCell<Bytes>>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut all = lock(self.all);
        // Released under the lock, so that the last caller knows that it is the last.
        drop(std::mem::take(&mut self.value));
        let is_over =
            |value: &Arc<OnceCell<_>>| value.initialized() || Arc::strong_count(value) == 1;
        if all.get(self.key).is_some_and(is_over) {
            all.remove(self.key);
        }
    }
}

impl Client {
    /// Reads a string. If there is none, computes it and stores it for `ttl`.
    ///
    /// Concurrent callers with clones of this client wait for one computation. If that fails or is cancelled, the next
    /// caller computes. A value that cannot be stored is returned all the same.
    ///
    /// ```no_run
    /// # async fn example(cache: quorate::Client) -> Result<(), quorate::Error> {
    /// let render = async || Ok::<_, quorate::Error>("<html>");
    /// let page = cache.get_or_compute("page:1", std::time::Duration::from_secs(60), render).await?;
    /// # Ok(()) }
    /// ```
    pub async fn get_or_compute<F, V, E>(
        &self,
        key: impl AsRef<[u8]>,
        ttl: Duration,
        compute: impl FnOnce() -> F,
    ) -> Result<Bytes, E>
    where
        F: Future<Output = Result<V, E>>,
        V: Into<Bytes>,
        E: From<Error>,
    {
        let (key, all) = (key.as_ref(), &self.shared.computations);
        if let Some(value) = self.get(key).await? {
            return Ok(value);
        }
        let value = Arc::clone(lock(all).entry(key.to_vec()).or_default());
        let waiter = Waiter { all, key, value };
        let computed = waiter.value.get_or_try_init(|| async {
            // Another computation may have ended since the first read.
            if let Some(value) = self.get(key).await? {
                return Ok(value);
            }
            let value: Bytes = compute().await?.into();
            if let Err(error) = self.set_for(key, value.clone(), ttl).await {
                debug!(%error, "cannot store a computed value");
            }
            Ok(value)
        });
        computed.await.cloned()
    }
}
