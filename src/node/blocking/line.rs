//! The task that serves the waiters for one key.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

use super::{Pops, taken};
use crate::consensus::UpdateError;
use crate::coordinator::{Outcome, RequestError};
use crate::state::watches::{Follower, WatchEnd};
use quorate_command::{BlockingPop, Reply, WRONG_TYPE};
use quorate_core::model::{Backoff, Database, Kind, lock};
use quorate_protocol::WaitPlace;

/// Wakes the task when its waiters or its key have changed.
#[derive(Debug, Default)]
pub(super) struct Bell {
    rung: Notify,
    news: Mutex<Option<WatchEnd>>,
    /// The task has found the key empty, and waits for news.
    is_idle: AtomicBool,
}

impl Bell {
    pub(super) fn ring(&self) {
        self.rung.notify_one();
    }

    /// Whether the key is watched, and has been empty since then.
    pub(super) fn is_quiet(&self) -> bool {
        lock(&self.news).is_none() && self.is_idle.load(Ordering::SeqCst)
    }

    /// Waits until a watch has ended.
    pub(super) async fn news(&self) -> WatchEnd {
        loop {
            if let Some(news) = lock(&self.news).take() {
                return news;
            }
            self.rung.notified().await;
        }
    }
}

impl Follower for Bell {
    fn ended(&self, _: &Bytes, why: WatchEnd) {
        *lock(&self.news) = Some(why);
        self.ring();
    }
}

pub(super) struct Line {
    pops: Pops,
    key: Bytes,
    bell: Arc<Bell>,
    /// The type of the value that the key seems to have.
    kind: Option<Kind>,
    /// The bell rings when that may have changed.
    is_watched: bool,
    /// For how many waiters the next update pops. It doubles while all get an element.
    batch: usize,
    /// Attempts in a row that could not watch the key or pop.
    failures: u32,
}

type Claimed = Vec<(WaitPlace, (Arc<BlockingPop>, usize))>;

impl Line {
    pub(super) fn open(pops: &Pops, key: &Bytes) -> Arc<Bell> {
        let bell = Arc::<Bell>::default();
        let line = Self {
            pops: pops.clone(),
            key: key.clone(),
            bell: Arc::clone(&bell),
            kind: None,
            is_watched: false,
            batch: 1,
            failures: 0,
        };
        pops.coordinator.tasks().spawn(line.serve());
        bell
    }

    async fn serve(mut self) {
        while let Some(since) = self.first_waiter().await {
            let news = lock(&self.bell.news).take();
            self.is_watched &= news.is_none();
            if let Some(WatchEnd::Changed(state)) = news {
                self.kind = state.kind;
            }
            let claim = |kind| {
                lock(&self.pops.waiters).claim(&self.key, kind, self.batch, |waiter, last| {
                    (Arc::clone(&waiter.pop), last)
                })
            };
            if let Some(claimed) = self.kind.map(claim).filter(|claimed| !claimed.is_empty()) {
                Box::pin(self.pop(claimed)).await;
            } else if self.is_watched {
                self.failures = 0;
                self.batch = 1;
                self.bell
                    .is_idle
                    .store(self.kind.is_none(), Ordering::SeqCst);
                self.bell.rung.notified().await;
                self.bell.is_idle.store(false, Ordering::SeqCst);
            } else {
                if self.failures > 1 {
                    sleep(RETRY.after(self.failures - 2)).await;
                }
                Box::pin(self.look(since)).await;
            }
        }
    }

    /// Since when the first waiter in the line has been waiting. `None`: the line is closed.
    async fn first_waiter(&self) -> Option<u64> {
        let waiters = &self.pops.waiters;
        loop {
            let since = lock(waiters).waits_since(&self.key);
            if since.is_some() {
                return since;
            }
            if timeout(LINGER, self.bell.rung.notified()).await.is_err() {
                // Under the lock, because the next line has the same watch.
                let mut waiters = lock(waiters);
                if waiters.close(&self.key) {
                    self.pops.followers.watching()?.leave_queue(&self.key);
                    return None;
                }
            }
        }
    }

    /// Watches the key, and finds out what it holds.
    async fn look(&mut self, since: u64) {
        let keys = std::slice::from_ref(&self.key);
        let follower = Arc::<Bell>::clone(&self.bell) as _;
        let mut base = None;
        if let Some(watching) = self.pops.followers.watching() {
            // Homes do not report that a queue has become empty, so the base of an earlier watch may be outdated.
            watching.leave_queue(&self.key);
            lock(&self.bell.news).take();
            base = watching
                .follow(keys, Some(since), &follower)
                .await
                .pop()
                .flatten();
        }
        self.is_watched = base.is_some();
        self.kind = match base.filter(|base| base.kind != Some(Kind::Locked)) {
            Some(base) => base.kind,
            None => {
                let read = self.pops.coordinator.summaries(keys, |_| false).await.pop();
                self.is_watched &= matches!(read, Some(Outcome::Summary(_)));
                if let Some(Outcome::Summary(Some(held))) = read {
                    Some(held.kind)
                } else {
                    None
                }
            }
        };
        self.failures = self.failures.saturating_add((!self.is_watched).into());
    }

    /// Pops for these waiters in their order.
    async fn pop(&mut self, claimed: Claimed) {
        let database = Database::split(&self.key).0;
        let pops = Vec::from_iter(claimed.iter().map(|(_, (pop, last))| (&**pop, *last)));
        let (mut replies, failure) = match self.pops.attempt(database, &pops).await {
            Ok(Reply::Array(replies)) => (replies.into_iter(), None),
            failure => (Vec::new().into_iter(), Some(failure)),
        };
        let ends_all = match &failure {
            Some(Err(RequestError::Update(UpdateError::Uncertain | UpdateError::AnswerLost))) => {
                true
            }
            // Of several, only one may be at fault.
            Some(
                Ok(_)
                | Err(RequestError::Update(
                    UpdateError::Refused(_) | UpdateError::Mergeable | UpdateError::TooManyBytes(_),
                )),
            ) => claimed.len() == 1,
            Some(Err(_)) | None => false,
        };
        let mut waiters = lock(&self.pops.waiters);
        let mut served = 0;
        for (place, (pop, last)) in &claimed {
            // As in Redis, a value of another type under this key does not end the wait.
            let counts = |reply: &Reply| !matches!(reply, Reply::Error(text) if text == WRONG_TYPE && pop.attempt(*last).has_one_key());
            let reply = replies
                .next()
                .and_then(|reply| taken(pop, reply))
                .filter(counts);
            waiters.lines_of(*place).for_each(|bell| bell.ring());
            match reply
                .map(Ok)
                .or_else(|| failure.clone().filter(|_| ends_all))
            {
                Some(result) => {
                    served += 1;
                    drop(
                        waiters
                            .remove(*place)
                            .map(|waiter| waiter.reply_to.send(result)),
                    );
                }
                None => waiters.release(*place),
            }
        }
        self.failures = if failure.is_some() {
            self.failures.saturating_add(1)
        } else {
            0
        };
        self.batch = if served == claimed.len() {
            BATCH_MAX.min(2 * served)
        } else {
            1
        };
        // Mostly there was one element. To look costs less than to pop in vain, and lets other nodes have their turn.
        if self.batch <= 2 {
            self.kind = None;
            self.is_watched = false;
        }
    }
}

const BATCH_MAX: usize = 64;
/// A worker whose pop has timed out sends the next one at once.
const LINGER: Duration = Duration::from_millis(20);
/// While the key cannot be watched, it is read at these intervals.
pub(super) const RETRY: Backoff = Backoff::millis(10, 1_000);
