//! Follows keys for the caches of clients, by watches on their homes.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, join};

use super::{Action, Coordinator, Outcome, Request};
use crate::leases::requests::CopyReason;
use crate::watches::{Follower, WatchEnd};
use quorate_core::model::{Database, Level};
use quorate_protocol::WatchTable;

impl Coordinator {
    /// Has a follower notified of the next change of these keys, or at once if that is not possible.
    pub fn follow<'f>(
        &'f self,
        keys: &'f [Bytes],
        follower: &'f Arc<dyn Follower>,
        is_sloppy: &'f (dyn Fn(&[u8]) -> bool + Sync),
    ) -> BoxFuture<'f, ()> {
        Box::pin(async move {
            match self.watching() {
                Some(watching) if self.local().is_some() => {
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

    /// Asks for copies of these keys.
    async fn lease(&self, keys: &[Bytes], is_sloppy: impl Fn(&[u8]) -> bool) {
        let Some(reads) = &self.0.local_reads else {
            return;
        };
        let keys = Vec::from_iter(
            keys.iter()
                .filter(|key| reads.allows(key) && !reads.has(key))
                .cloned(),
        );
        reads.reserve(&Vec::from_iter(keys.iter().map(|key| {
            (
                key.clone(),
                self.0.node.hasher.hash(key),
                CopyReason::Followed,
            )
        })));
        self.summaries(&keys, is_sloppy).await;
    }

    /// Asks the homes about these keys. No client learns of that, and it takes only the leases that were reserved.
    pub(super) async fn summaries(
        &self,
        keys: &[Bytes],
        is_sloppy: impl Fn(&[u8]) -> bool,
    ) -> Vec<Outcome> {
        let read = |key: &Bytes| Request {
            key: key.clone(),
            action: Action::Summary,
            level: Level::Quorum,
            is_sloppy: is_sloppy(Database::split(key).1),
        };
        let mut stream = self
            .stream(
                Vec::from_iter(keys.iter().map(read)).into_iter(),
                usize::MAX,
            )
            .without_events()
            .without_copies();
        let mut outcomes = Vec::with_capacity(keys.len());
        while let Some(outcome) = stream.next().await {
            outcomes.push(outcome);
        }
        outcomes
    }
}
