//! `BRPOP a b c` must take from `c` only while `a` and `b` are empty. A transaction on all three ensures that, but costs several
//! times as much as an update of `c`.
//!
//! So queues that pops keep passing over are watched. A write to a watched key is visible to nobody before this node has
//! acknowledged the notice, and the node holds that back while it updates `c`. Homes wait for it only so long: if the pop is
//! held up by a failure or by overload, it may still take from `c` just after `a` has got an element.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::timeout;

use crate::coordinator::{Coordinator, RequestError};
use crate::drivers::watches::Followers;
use crate::state::watches::{Follower, WatchEnd};
use quorate_command::{BlockingPop, Reply, StepReply};
use quorate_core::model::{Database, lock};

/// The queues that the pops of this node have lately passed over. Clones share them.
#[derive(Clone)]
pub(super) struct EmptyQueues {
    coordinator: Coordinator,
    followers: Followers,
    queues: Arc<Mutex<BTreeMap<Bytes, Passed>>>,
}

enum Passed {
    /// So many times in a row.
    Times(u8),
    Watched(Arc<Sentry>),
}

#[derive(Debug, Default)]
struct Sentry {
    ended: Notify,
    is_used: AtomicBool,
}

impl Follower for Sentry {
    fn ended(&self, _: &Bytes, _: WatchEnd) {
        self.ended.notify_one();
    }
}

impl EmptyQueues {
    pub(super) fn new(coordinator: Coordinator, followers: Followers) -> Self {
        Self {
            coordinator,
            followers,
            queues: Arc::default(),
        }
    }

    /// Whether a key, as the ring uses it, is watched and empty.
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        let sentry: Arc<dyn Follower> = match lock(&self.queues).get(key) {
            Some(Passed::Watched(sentry)) => {
                sentry.is_used.store(true, Ordering::Relaxed);
                Arc::<Sentry>::clone(sentry)
            }
            Some(Passed::Times(_)) | None => return false,
        };
        self.followers
            .watching()
            .is_some_and(|watching| watching.is_missing(key, &sentry))
    }

    /// Runs [attempts](BlockingPop::attempt) together, each up to the source at its place. That must be the same key for all.
    pub(super) async fn attempt(
        &self,
        database: Database,
        pops: &[(&BlockingPop, usize)],
    ) -> Result<Reply, RequestError> {
        let stored = |key: &Bytes| Bytes::copy_from_slice(&database.key(key));
        let passed = pops.iter().flat_map(|(pop, last)| &pop.sources()[..*last]);
        let mut passed = Vec::from_iter(passed.map(stored));
        passed.sort_unstable();
        passed.dedup();
        let source = &pops[0].0.sources()[pops[0].1];
        if let Some(watching) = self.followers.watching()
            && passed.first().is_some_and(|key| self.contains(key))
            && let Some(updates) = pops
                .iter()
                .map(|(pop, last)| Some(pop.attempt_only(*last).into_update()?.1))
                .collect()
        {
            let _hold = watching.hold().await;
            if passed.iter().all(|key| self.contains(key)) {
                // A transaction that has locked the source may itself be waiting for the hold to end.
                match self
                    .coordinator
                    .execute_unless_locked(stored(source), updates)
                    .await?
                {
                    Reply::Step(StepReply::Locked(_)) => {}
                    Reply::Array(replies) => {
                        let both = pops.iter().zip(replies);
                        let replies = both.map(|((pop, last), reply)| pop.reply_from(*last, reply));
                        return Ok(Reply::Array(replies.collect()));
                    }
                    error => return Ok(error),
                }
            }
        }
        let commands = pops
            .iter()
            .map(|(pop, last)| (database, pop.attempt(*last)));
        let reply = self.coordinator.execute(commands.collect()).await?;
        self.note(passed, &stored(source));
        Ok(reply)
    }

    /// A pop has passed over these keys to a source that had elements.
    fn note(&self, passed: Vec<Bytes>, source: &Bytes) {
        let mut queues = lock(&self.queues);
        if matches!(queues.get(source), Some(Passed::Times(_))) {
            queues.remove(source);
        }
        if passed.is_empty() || self.coordinator.local().is_some() {
            return;
        }
        if queues.len() + passed.len() > QUEUES_MAX {
            queues.retain(|_, passed| matches!(passed, Passed::Watched(_)));
        }
        let room = QUEUES_MAX.saturating_sub(queues.len());
        for key in passed.into_iter().take(room) {
            let entry = queues.entry(key.clone()).or_insert(Passed::Times(0));
            match entry {
                Passed::Times(times @ ..PASSES_MIN) => *times += 1,
                Passed::Times(_) => {
                    let sentry = Arc::<Sentry>::default();
                    *entry = Passed::Watched(Arc::clone(&sentry));
                    self.coordinator
                        .tasks()
                        .spawn(self.clone().watch(key, sentry));
                }
                Passed::Watched(_) => {}
            }
        }
    }

    /// Watches a key until it changes, or pops no longer pass over it.
    async fn watch(self, key: Bytes, sentry: Arc<Sentry>) {
        if let Some(watching) = self.followers.watching() {
            let follower = Arc::<Sentry>::clone(&sentry) as _;
            watching
                .follow(std::slice::from_ref(&key), None, &follower)
                .await;
            while timeout(KEPT_FOR, sentry.ended.notified()).await.is_err()
                && sentry.is_used.swap(false, Ordering::Relaxed)
            {}
        }
        lock(&self.queues).remove(&key);
    }
}

/// A watch costs the next push a round trip, so it is only for queues that stay empty.
const PASSES_MIN: u8 = 2;
const QUEUES_MAX: usize = 4_096;
const KEPT_FOR: Duration = Duration::from_secs(5);
