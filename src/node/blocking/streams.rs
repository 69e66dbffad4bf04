//! `XREAD` and `XREADGROUP` with `BLOCK`. A read that finds nothing watches its keys, and tries again after each change.
//!
//! The consumers of one group take turns: on each node, only the one that has waited longest watches and tries.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::{OwnedMutexGuard, oneshot};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::line::{Bell, RETRY};
use super::{BlockedWait, PopProgress, Popped, Pops, SOURCES_MAX, Waiters, too_many_keys};
use crate::consensus::UpdateError;
use crate::coordinator::RequestError;
use crate::state::watches::WatchEnd;
use quorate_command::{Reply, StreamsRead, WRONG_TYPE};
use quorate_core::model::{Database, EntryId, lock};

/// The reads of a node that wait for streams. There is at most one for each connection.
#[derive(Debug, Default)]
pub(super) struct StreamWaiters {
    count: AtomicUsize,
    bytes: AtomicUsize,
    turns: Mutex<BTreeMap<KeysAndGroup, Arc<tokio::sync::Mutex<()>>>>,
    /// How many reads wait for each key.
    pub(super) awaited: Mutex<BTreeMap<Bytes, usize>>,
}

type KeysAndGroup = (Vec<Bytes>, Bytes);

/// A read that waits. If it is dropped without [`BlockedWait::leave`], the entries that it gets stay pending.
#[derive(Debug)]
pub struct ReadWait {
    reply: oneshot::Receiver<Result<Reply, RequestError>>,
    leaving: DropGuard,
}

/// The task of a waiting read.
struct Waiter {
    pops: Pops,
    database: Database,
    read: StreamsRead,
    /// The keys as the ring uses them.
    keys: Vec<Bytes>,
    leaving: CancellationToken,
}

impl StreamWaiters {
    pub(super) fn count(&self) -> usize {
        self.count.load(Ordering::Relaxed)
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes.load(Ordering::Relaxed)
    }
}

impl Pops {
    /// Begins a read of streams that may wait. `last_ids` is what `$` has stood for; it is set if it is still `None`, so that
    /// a read that has to begin again misses nothing.
    ///
    /// # Errors
    /// If its keys cannot be read or changed, or there is no memory for another waiter.
    pub fn begin_read<'p: 'f, 'f>(
        &'p self,
        database: Database,
        read: &'f StreamsRead,
        last_ids: &'f mut Option<Vec<EntryId>>,
    ) -> BoxFuture<'f, Result<PopProgress<'p>, RequestError>> {
        Box::pin(async move {
            if read.keys().len() > SOURCES_MAX {
                return Ok(PopProgress::Done(too_many_keys()));
            }
            let mut read = read.clone();
            last_ids.iter().for_each(|ids| read.wait_after(ids));
            let commands = std::iter::once(read.attempt()).chain(read.questions());
            let commands = commands.map(|multi_key| (database, multi_key)).collect();
            let mut replies = match self.coordinator.execute(commands).await? {
                Reply::Array(replies) => replies.into_iter(),
                error => return Ok(PopProgress::Done(error)),
            };
            if let Some(reply) = replies.next().filter(|reply| *reply != Reply::NoArray) {
                return Ok(PopProgress::Done(reply));
            }
            let id = |reply| {
                if let Reply::Bulk(id) = reply {
                    EntryId::parse(&id, 0)
                } else {
                    None
                }
            };
            read.wait_after(last_ids.get_or_insert_with(|| replies.filter_map(id).collect()));
            let leaving = CancellationToken::new();
            let waiter = Waiter::admit(self, database, read, leaving.clone())?;
            let (reply_to, reply) = oneshot::channel();
            self.coordinator.tasks().spawn(async move {
                if let Some(result) = waiter.wait().await {
                    let _gone = reply_to.send(result);
                }
            });
            let leaving = leaving.drop_guard();
            Ok(PopProgress::Waiting(BlockedWait::Read(ReadWait {
                reply,
                leaving,
            })))
        })
    }
}

impl ReadWait {
    pub(super) async fn served(&mut self) -> Popped {
        (&mut self.reply).await.ok().transpose()
    }

    /// Stops waiting. An attempt that has begun is completed.
    pub(super) async fn leave(self) -> Popped {
        drop(self.leaving);
        self.reply.await.ok().transpose()
    }
}

impl Waiter {
    fn admit(
        pops: &Pops,
        database: Database,
        read: StreamsRead,
        leaving: CancellationToken,
    ) -> Result<Self, RequestError> {
        let stored = |key: &Bytes| Bytes::copy_from_slice(&database.key(key));
        let keys = Vec::from_iter(read.keys().map(stored));
        let bytes = Waiters::bytes_alone(&keys);
        let waiting_pops = lock(&pops.waiters);
        if waiting_pops.bytes() + bytes > pops.room_beside_reads() {
            return Err(RequestError::Overloaded);
        }
        pops.streams.bytes.fetch_add(bytes, Ordering::Relaxed);
        drop(waiting_pops);
        pops.streams.count.fetch_add(1, Ordering::Relaxed);
        let mut awaited = lock(&pops.streams.awaited);
        for key in &keys {
            *awaited.entry(key.clone()).or_default() += 1;
        }
        Ok(Self {
            pops: pops.clone(),
            database,
            read,
            keys,
            leaving,
        })
    }

    /// `None`: the client has left.
    async fn wait(&self) -> Option<Result<Reply, RequestError>> {
        let waiters = &self.pops.streams;
        let line = self
            .read
            .group()
            .map(|group| (self.keys.clone(), group.clone()));
        let turn = line
            .clone()
            .map(|line| Arc::clone(lock(&waiters.turns).entry(line).or_default()));
        let result = async {
            let _turn: Option<OwnedMutexGuard<()>> = match turn {
                Some(turn) => Some(self.leaving.run_until_cancelled(turn.lock_owned()).await?),
                None => None,
            };
            self.keep_trying().await
        };
        let result = result.await;
        let mut turns = lock(&waiters.turns);
        if let Some(line) = line.filter(|line| {
            turns
                .get(line)
                .is_some_and(|turn| Arc::strong_count(turn) == 1)
        }) {
            turns.remove(&line);
        }
        result
    }

    async fn keep_trying(&self) -> Option<Result<Reply, RequestError>> {
        let watching = self.pops.followers.watching()?;
        let bell = Arc::<Bell>::default();
        let follower = Arc::<Bell>::clone(&bell) as _;
        let mut failures = 0;
        loop {
            // First, so that the attempt finds whatever the watch does not report.
            self.leaving
                .run_until_cancelled(watching.follow(&self.keys, None, &follower))
                .await?;
            let news = match self.attempt().await {
                Ok(None) => self.leaving.run_until_cancelled(bell.news()).await?,
                Ok(Some(reply)) => return Some(Ok(reply)),
                Err(error) if self.read.group().is_some() && ends_wait(error) => {
                    return Some(Err(error));
                }
                Err(_) => WatchEnd::Other,
            };
            failures = if news == WatchEnd::Other {
                failures + 1
            } else {
                0
            };
            if failures > 1 {
                self.leaving
                    .run_until_cancelled(sleep(RETRY.after(failures - 2)))
                    .await?;
            }
        }
    }

    async fn attempt(&self) -> Popped {
        let commands = vec![(self.database, self.read.attempt())];
        Ok(match self.pops.coordinator.execute(commands).await? {
            Reply::Array(mut replies) => replies.pop().filter(|reply| match reply {
                // As in Redis, a value of another type ends only the wait of a consumer.
                Reply::Error(text) => text != WRONG_TYPE || self.read.group().is_some(),
                reply => *reply != Reply::NoArray,
            }),
            error => Some(error),
        })
    }
}

impl Drop for Waiter {
    fn drop(&mut self) {
        let waiters = &self.pops.streams;
        let bytes = Waiters::bytes_alone(&self.keys);
        waiters.bytes.fetch_sub(bytes, Ordering::Relaxed);
        waiters.count.fetch_sub(1, Ordering::Relaxed);
        let mut awaited = lock(&waiters.awaited);
        for key in &self.keys {
            match awaited.get_mut(key) {
                Some(reads @ 2..) => *reads -= 1,
                _ => _ = awaited.remove(key),
            }
        }
    }
}

/// Whether a consumer has to learn of an error: entries may have become pending for it, or another attempt would fail too.
const fn ends_wait(error: RequestError) -> bool {
    use UpdateError as E;
    matches!(
        error,
        RequestError::Update(
            E::Uncertain | E::AnswerLost | E::Refused(_) | E::Mergeable | E::TooManyBytes(_)
        )
    )
}
