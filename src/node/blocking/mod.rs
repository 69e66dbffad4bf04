//! Blocking commands. A pop that finds nothing joins the lines of its keys, and the task of a line pops for it later.

mod line;
mod replicas;
mod streams;

use std::fmt;
use std::future::ready;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use self::line::{Bell, Line};
pub use self::replicas::{ReplicaWait, Writes};
pub use self::streams::ReadWait;
use self::streams::StreamWaiters;
use crate::coordinator::{Coordinator, Outcome, RequestError};
use crate::drivers::watches::Followers;
use quorate_command::{BlockingPop, Reply, WRONG_TYPE};
use quorate_core::model::{Database, MemoryPart, MemoryShare, lock};
use quorate_protocol::{WaitPlace, WaitingLines};

type Waiters = WaitingLines<Waiter, Arc<Bell>>;
type Popped = Result<Option<Reply>, RequestError>;

struct Waiter {
    pop: Arc<BlockingPop>,
    reply_to: oneshot::Sender<Result<Reply, RequestError>>,
}

/// How a blocking command has begun.
#[derive(Debug)]
pub enum PopProgress<'a> {
    /// The command has its reply without waiting.
    Done(Reply),
    /// The command waits.
    Waiting(BlockedWait<'a>),
}

/// A command that waits.
#[derive(Debug)]
pub enum BlockedWait<'a> {
    /// A pop.
    Pop(PopWait<'a>),
    /// A read of streams.
    Read(ReadWait),
    /// `WAIT`.
    Replicas(ReplicaWait),
    /// A wait that can be dropped at any time.
    Other(Awaited<'a>),
}

/// A reply that takes time.
pub struct Awaited<'a>(pub BoxFuture<'a, Reply>);

impl fmt::Debug for Awaited<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Awaited").finish_non_exhaustive()
    }
}

/// A place in the lines. If it is dropped without [`BlockedWait::leave`], an element may be lost.
#[derive(Debug)]
pub struct PopWait<'a> {
    pops: &'a Pops,
    database: Database,
    pop: Arc<BlockingPop>,
    place: WaitPlace,
    reply: oneshot::Receiver<Result<Reply, RequestError>>,
    /// True if the pop found all its keys empty, rather than other clients ahead of it.
    has_seen_nothing: bool,
}

/// The blocking pops of a node. Clones share their lines.
#[derive(Clone)]
pub struct Pops {
    coordinator: Coordinator,
    followers: Followers,
    waiters: Arc<Mutex<Waiters>>,
    streams: Arc<StreamWaiters>,
}

impl fmt::Debug for Pops {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pops").finish_non_exhaustive()
    }
}

impl Pops {
    pub(crate) fn new(coordinator: Coordinator, followers: Followers) -> Self {
        Self {
            streams: Arc::default(),
            coordinator,
            followers,
            waiters: Arc::default(),
        }
    }

    /// Begins a pop that has arrived at this microsecond.
    ///
    /// # Errors
    /// If its keys cannot be read or changed.
    pub fn begin<'p: 'f, 'f>(
        &'p self,
        database: Database,
        pop: &'f BlockingPop,
        since: u64,
    ) -> BoxFuture<'f, Result<PopProgress<'p>, RequestError>> {
        Box::pin(async move {
            if pop.sources().len() > SOURCES_MAX {
                return Ok(PopProgress::Done(too_many_keys()));
            }
            let keys = Vec::from_iter(
                pop.sources()
                    .iter()
                    .map(|key| Bytes::copy_from_slice(&database.key(key))),
            );
            let is_first = |key: &Bytes| lock(&self.waiters).waits_since(key).is_none();
            let mut filled = Some(0);
            let mut is_other_type = false;
            if keys.len() > 1 || !is_first(&keys[0]) {
                let outcomes = Box::pin(self.coordinator.summaries(&keys, |_| false)).await;
                filled = outcomes
                    .iter()
                    .position(|outcome| *outcome != Outcome::Summary(None));
                match filled.map(|place| &outcomes[place]) {
                    Some(Outcome::Failed(error)) => return Err(*error),
                    Some(Outcome::Summary(Some(held))) => is_other_type = held.kind != pop.kind,
                    _ => {}
                }
            }
            // Several keys were read at different moments, so only an attempt can tell what they held together.
            if is_other_type && filled == Some(0) {
                return Ok(PopProgress::Done(Reply::error(WRONG_TYPE)));
            }
            let mut has_seen_nothing = filled.is_none() && keys.len() == 1;
            if let Some(place) = filled.filter(|place| is_other_type || is_first(&keys[*place])) {
                if let Some(reply) = self.attempt_pop(database, pop, place).await? {
                    return Ok(PopProgress::Done(reply));
                }
                has_seen_nothing = place + 1 == keys.len();
            }
            let mut waiters = lock(&self.waiters);
            if !waiters.has_room(&keys, self.room_beside_reads()) {
                return Err(RequestError::Overloaded);
            }
            let pop = Arc::new(pop.clone());
            let (reply_to, reply) = oneshot::channel();
            let place = waiters.join(
                since,
                keys,
                pop.kind,
                Waiter {
                    pop: Arc::clone(&pop),
                    reply_to,
                },
                |key| Line::open(self, key),
            );
            waiters.lines_of(place).for_each(|bell| bell.ring());
            Ok(PopProgress::Waiting(BlockedWait::Pop(PopWait {
                pops: self,
                database,
                pop,
                place,
                reply,
                has_seen_nothing,
            })))
        })
    }

    /// How many blocking commands wait.
    #[must_use]
    pub fn waiters(&self) -> usize {
        lock(&self.waiters).count() + self.streams.count()
    }

    /// How many different keys blocking commands wait for. Takes time linear in their number.
    #[must_use]
    pub fn awaited_key_count(&self) -> usize {
        let waiters = lock(&self.waiters);
        let has_pop = |key: &&Bytes| waiters.waits_since(key).is_some();
        let of_reads = lock(&self.streams.awaited);
        waiters.keys().filter(has_pop).count() + of_reads.keys().filter(|key| !has_pop(key)).count()
    }

    /// The memory for waiters that reads of streams have not taken. It shrinks only while `waiters` is locked.
    fn room_beside_reads(&self) -> usize {
        let memory = self.coordinator.memory();
        let room = MemoryPart::new(memory, MemoryShare::Requests, WAITERS_BYTES_MAX);
        room.bytes().saturating_sub(self.streams.bytes())
    }

    /// Runs [attempts](BlockingPop::attempt) together. One that passes over a key locks it: nothing else keeps it empty
    /// for as long as a fault may hold up the pop.
    fn attempt(
        &self,
        database: Database,
        pops: &[(&BlockingPop, usize)],
    ) -> BoxFuture<'_, Result<Reply, RequestError>> {
        let attempts = pops
            .iter()
            .map(|(pop, last)| (database, pop.attempt(*last)));
        self.coordinator.execute(attempts.collect())
    }

    async fn attempt_pop(&self, database: Database, pop: &BlockingPop, last: usize) -> Popped {
        Ok(match self.attempt(database, &[(pop, last)]).await? {
            Reply::Array(mut replies) => replies.pop().and_then(|reply| taken(pop, reply)),
            error => Some(error),
        })
    }
}

impl BlockedWait<'_> {
    /// Resolves with the reply, once. It can be cancelled and called again.
    ///
    /// # Errors
    /// If an attempt was refused, or its result is unknown.
    pub fn served(&mut self) -> BoxFuture<'_, Popped> {
        match self {
            Self::Pop(wait) => Box::pin(wait.served()),
            Self::Read(wait) => Box::pin(wait.served()),
            Self::Replicas(wait) => Box::pin(async {
                wait.reached().await;
                Ok(Some(Reply::integer(wait.replicas())))
            }),
            Self::Other(wait) => Box::pin(async move { Ok(Some(wait.0.as_mut().await)) }),
        }
    }

    /// Stops waiting. An attempt that has begun is completed. After a timeout, `None` means that there was nothing.
    ///
    /// # Errors
    /// As for [`Self::served`].
    pub fn leave<'f>(self, is_timeout: bool) -> BoxFuture<'f, Popped>
    where
        Self: 'f,
    {
        match self {
            Self::Pop(wait) => Box::pin(wait.leave(is_timeout)),
            Self::Read(wait) => Box::pin(wait.leave()),
            Self::Replicas(wait) => Box::pin(ready(Ok(
                is_timeout.then(|| Reply::integer(wait.replicas()))
            ))),
            Self::Other(_) => Box::pin(ready(Ok(None))),
        }
    }
}

impl PopWait<'_> {
    async fn served(&mut self) -> Popped {
        (&mut self.reply).await.ok().transpose()
    }

    async fn leave(mut self, is_timeout: bool) -> Popped {
        let is_quiet = lock(&self.pops.waiters)
            .lines_of(self.place)
            .all(|bell| bell.is_quiet());
        self.leave_lines();
        match self.served().await? {
            None if is_timeout && !self.has_seen_nothing && !is_quiet => {
                let last = self.pop.sources().len() - 1;
                self.pops.attempt_pop(self.database, &self.pop, last).await
            }
            reply => Ok(reply),
        }
    }

    fn leave_lines(&self) {
        let mut waiters = lock(&self.pops.waiters);
        waiters.lines_of(self.place).for_each(|bell| bell.ring());
        waiters.leave(self.place);
    }
}

impl Drop for PopWait<'_> {
    fn drop(&mut self) {
        self.leave_lines();
    }
}

/// The reply of a pop, unless its attempt has found nothing.
fn taken(pop: &BlockingPop, attempted: Reply) -> Option<Reply> {
    Some(pop.reply(attempted)).filter(|reply| !matches!(reply, Reply::Nil | Reply::NoArray))
}

fn too_many_keys() -> Reply {
    Reply::Error(format!("ERR a client waits for at most {SOURCES_MAX} keys"))
}

const SOURCES_MAX: usize = 4_096;
const WAITERS_BYTES_MAX: usize = 256 * 1024 * 1024;
