//! Follows keys for caches: by watches, or beside nodes of the previous release by leases, whose end may mean a change.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{FutureExt, join};

use super::{Action, Coordinator, Outcome, Request};
use crate::model::{Database, Level};
use crate::node::leases::requests::CopyReason;
use crate::node::watches::{Follower, WatchEnd};
use crate::protocol::{SESSION_AT_HOLDER, WatchTable};

impl Coordinator {
    /// Has a follower notified of the next change of these keys, or at once if that is not possible.
    pub async fn follow(
        &self,
        keys: &[Bytes],
        follower: &Arc<dyn Follower>,
        is_sloppy: impl Fn(&[u8]) -> bool,
    ) {
        match self.watching().filter(|watching| watching.is_possible()) {
            Some(watching) if self.local().is_some() => {
                drop(watching.follow(keys, None, follower).await);
            }
            // With a lease, the read that follows needs no round trip of its own.
            Some(watching) => drop(
                join(
                    watching.follow(keys, None, follower),
                    Box::pin(self.lease(keys, &is_sloppy)),
                )
                .await,
            ),
            None => {
                for key in Box::pin(self.follow_leased(keys, follower, is_sloppy)).await {
                    follower.ended(&key, WatchEnd::Other);
                }
            }
        }
    }

    /// Has a follower notified when the leases on these keys end. Returns the keys that get none.
    pub async fn follow_leased(
        &self,
        keys: &[Bytes],
        follower: &Arc<dyn Follower>,
        is_sloppy: impl Fn(&[u8]) -> bool,
    ) -> Vec<Bytes> {
        let mut left = keys.to_vec();
        let Some(reads) = &self.0.local_reads else {
            return left;
        };
        // The first read may have to repair the homes, wait for open recalls, or show which homes answer.
        for _ in 0..2 {
            self.lease(&left, &is_sloppy).await;
            let until = self.0.node.env.clock.monotonic() + SESSION_AT_HOLDER;
            for key in std::mem::take(&mut left) {
                if !reads.follow(&key, follower, until).await {
                    left.push(key);
                }
            }
        }
        left
    }

    /// Whether a follower is still to be notified of the next change of a key.
    #[must_use]
    pub fn is_followed(&self, key: &[u8], follower: &Arc<dyn Follower>) -> bool {
        self.watching()
            .is_some_and(|watching| watching.is_followed(key, follower))
            || self
                .0
                .local_reads
                .as_ref()
                .is_some_and(|reads| reads.is_followed(key, follower))
    }

    /// How many keys have followers, and how many these are in all.
    #[must_use]
    pub fn followed(&self) -> (usize, usize) {
        let watched = self.watching().map_or((0, 0), |watching| {
            watching.watches().table(WatchTable::followed)
        });
        let leased = self
            .0
            .local_reads
            .as_ref()
            .map_or((0, 0), |reads| reads.followed());
        (watched.0 + leased.0, watched.1 + leased.1)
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
        // With its type erased: the futures of a connection would be nested beyond the compiler's default limit.
        while let Some(outcome) = stream.next().boxed().await {
            outcomes.push(outcome);
        }
        outcomes
    }
}
