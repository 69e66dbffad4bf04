//! Follows keys for the caches of clients, by watches on their homes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join};

use super::Watching;
use crate::context::NodeContext;
use crate::coordinator::{Coordinator, RequestError};
use crate::state::watches::{Follower, WatchEnd};
use crate::transactions::WatchedKey;
use quorate_protocol::WatchTable;

/// Notifies the followers of keys when these change. Clones share their watches.
#[derive(Debug, Clone)]
pub struct Followers {
    coordinator: Coordinator,
    watching: Option<Arc<Watching>>,
}

impl Followers {
    pub(crate) fn start(node: &Arc<NodeContext>, coordinator: Coordinator) -> Self {
        Self {
            coordinator,
            watching: Watching::start(node),
        }
    }

    /// The watches of this node. A native client has none.
    #[must_use]
    pub fn watching(&self) -> Option<&Watching> {
        self.watching.as_deref()
    }

    /// Has a follower notified of the next change of these keys, or at once if that is not possible.
    pub fn follow<'f>(
        &'f self,
        keys: &'f [Bytes],
        follower: &'f Arc<dyn Follower>,
        is_sloppy: &'f (dyn Fn(&[u8]) -> bool + Sync),
    ) -> BoxFuture<'f, ()> {
        Box::pin(async move {
            match self.watching() {
                Some(watching) if self.coordinator.local().is_some() => {
                    drop(watching.follow(keys, None, follower).await);
                }
                // With a lease, the read that follows needs no round trip of its own.
                Some(watching) => drop(
                    join(
                        watching.follow(keys, None, follower),
                        Box::pin(self.lease(keys, is_sloppy)),
                    )
                    .await,
                ),
                None => {
                    for key in keys {
                        follower.ended(key, WatchEnd::Other);
                    }
                }
            }
        })
    }

    /// Finds out what `WATCH` needs in order to notice any change of these keys.
    ///
    /// # Errors
    /// If one of them cannot be read.
    pub fn watch(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Result<Vec<WatchedKey>, RequestError>> {
        Box::pin(async move {
            let mut watched = self.coordinator.watch(keys).await?;
            if let Some(watching) = &self.watching {
                watching.witness(&mut watched).await;
            }
            Ok(watched)
        })
    }

    /// Whether a follower is still to be notified of the next change of a key.
    #[must_use]
    pub fn is_followed(&self, key: &[u8], follower: &Arc<dyn Follower>) -> bool {
        self.watching()
            .is_some_and(|watching| watching.is_followed(key, follower))
    }

    /// How many keys have followers, and how many these are in all.
    #[must_use]
    pub fn followed(&self) -> (usize, usize) {
        self.watching().map_or((0, 0), |watching| {
            watching.watches().table(WatchTable::followed)
        })
    }

    /// Asks for leases on these keys.
    async fn lease(&self, keys: &[Bytes], is_sloppy: impl Fn(&[u8]) -> bool) {
        let Some(reads) = self.coordinator.local_reads() else {
            return;
        };
        let keys = Vec::from_iter(
            keys.iter()
                .filter(|key| reads.allows(key) && !reads.has(key))
                .cloned(),
        );
        reads.reserve_followed(&keys);
        self.coordinator.summaries(&keys, is_sloppy).await;
    }
}
