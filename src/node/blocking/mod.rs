//! Blocking pops. One that finds nothing joins the lines of its keys, and the task of a line pops for it later.

mod line;

use std::fmt;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use self::line::{Bell, Line};
use crate::coordinator::{Coordinator, Outcome, RequestError};
use crate::watching::Followers;
use quorate_command::{BlockingPop, Reply, WRONG_TYPE};
use quorate_core::model::{Database, MemoryPart, MemoryShare, lock};
use quorate_protocol::{WaitPlace, WaitingLines};

type Waiters = WaitingLines<Waiter, Arc<Bell>>;
type Popped = Result<Option<Reply>, RequestError>;

struct Waiter {
    pop: Arc<BlockingPop>,
    reply_to: oneshot::Sender<Result<Reply, RequestError>>,
}

/// How a blocking pop has begun.
#[derive(Debug)]
pub enum PopProgress<'a> {
    /// The pop has its reply without waiting.
    Done(Reply),
    /// The pop waits in the lines of its keys.
    Waiting(PopWait<'a>),
}

/// A place in the lines. If it is dropped without [`Self::leave`], an element may be lost.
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
}

impl fmt::Debug for Pops {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pops").finish_non_exhaustive()
    }
}

impl Pops {
    pub(crate) fn new(coordinator: Coordinator, followers: Followers) -> Self {
        Self {
            coordinator,
            followers,
            waiters: Arc::default(),
        }
    }

    /// Begins a pop that has arrived at this microsecond.
    ///
    /// # Errors
    /// If its keys cannot be read or changed.
    pub fn begin<'f>(
        &'f self,
        database: Database,
        pop: &'f BlockingPop,
        since: u64,
    ) -> BoxFuture<'f, Result<PopProgress<'f>, RequestError>> {
        Box::pin(async move {
            if pop.sources().len() > SOURCES_MAX {
                return Ok(PopProgress::Done(Reply::Error(format!(
                    "ERR a client waits for at most {SOURCES_MAX} keys"
                ))));
            }
            let keys = Vec::from_iter(
                pop.sources()
                    .iter()
                    .map(|key| Bytes::copy_from_slice(&database.key(key))),
            );
            let is_first = |key: &Bytes| lock(&self.waiters).waits_since(key).is_none();
            let mut filled = Some(0);
            if keys.len() > 1 || !is_first(&keys[0]) {
                let outcomes = Box::pin(self.coordinator.summaries(&keys, |_| false)).await;
                filled = outcomes
                    .iter()
                    .position(|outcome| *outcome != Outcome::Summary(None));
                match filled.map(|place| &outcomes[place]) {
                    Some(Outcome::Failed(error)) => return Err(*error),
                    Some(Outcome::Summary(Some(held))) if held.kind != pop.kind => {
                        return Ok(PopProgress::Done(Reply::error(WRONG_TYPE)));
                    }
                    _ => {}
                }
            }
            if let Some(place) = filled.filter(|place| is_first(&keys[*place])) {
                if let Some(reply) = self.attempt_pop(database, pop, place).await? {
                    return Ok(PopProgress::Done(reply));
                }
                filled.take_if(|_| place + 1 == keys.len());
            }
            let mut waiters = lock(&self.waiters);
            if !waiters.has_room(
                &keys,
                MemoryPart::new(
                    self.coordinator.memory(),
                    MemoryShare::Requests,
                    WAITERS_BYTES_MAX,
                )
                .bytes(),
            ) {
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
            Ok(PopProgress::Waiting(PopWait {
                pops: self,
                database,
                pop,
                place,
                reply,
                has_seen_nothing: filled.is_none(),
            }))
        })
    }

    /// How many blocking pops wait.
    #[must_use]
    pub fn waiters(&self) -> usize {
        lock(&self.waiters).count()
    }

    /// The keys that blocked clients wait for, as the ring uses them.
    #[must_use]
    pub fn awaited_keys(&self) -> Vec<Bytes> {
        lock(&self.waiters).keys().cloned().collect()
    }

    async fn attempt_pop(&self, database: Database, pop: &BlockingPop, last: usize) -> Popped {
        Ok(
            match Box::pin(
                self.coordinator
                    .execute(vec![(database, pop.attempt(last))]),
            )
            .await?
            {
                Reply::Array(mut replies) => replies.pop().and_then(|reply| taken(pop, reply)),
                error => Some(error),
            },
        )
    }
}

impl PopWait<'_> {
    /// Resolves with the reply, once. It can be cancelled and called again.
    ///
    /// # Errors
    /// If a pop was refused, or its result is unknown.
    pub fn served(&mut self) -> BoxFuture<'_, Popped> {
        Box::pin(async move { (&mut self.reply).await.ok().transpose() })
    }

    /// Stops waiting. A pop that has begun is completed. After a timeout, `None` means that the keys were empty.
    ///
    /// # Errors
    /// As for [`Self::served`].
    pub fn leave<'f>(mut self, is_timeout: bool) -> BoxFuture<'f, Popped>
    where
        Self: 'f,
    {
        Box::pin(async move {
            self.leave_lines();
            match self.served().await? {
                None if is_timeout && !self.has_seen_nothing => {
                    self.pops
                        .attempt_pop(self.database, &self.pop, self.pop.sources().len() - 1)
                        .await
                }
                reply => Ok(reply),
            }
        })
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

const SOURCES_MAX: usize = 4_096;
const WAITERS_BYTES_MAX: usize = 256 * 1024 * 1024;
