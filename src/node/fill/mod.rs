//! Fill tokens and tags, built from reads and updates of single keys.
//!
//! A writer changes the source and then invalidates. A reader captures the IDs of its tags, gets a token, reads the source,
//! and then fills. So if the reader has missed the change, the invalidation comes after its token and its IDs, and destroys
//! one of them for good. A fill without its token is refused, and a value with an outdated ID is never returned.
//!
//! A lost record only causes a computation, so entries and tags need no special care in eviction, repair or ring changes.
//! The fill token follows an idea from Facebook's memcache, which calls it a "lease".

mod access;
mod fetch;
mod flights;
mod local_hit;
mod stats;
mod tags;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;

pub use self::access::FillRecords;
use self::access::ring_key;
use self::fetch::EntryState;
pub use self::fetch::Fetching;
pub use self::flights::{FlightMember, FlightRound, Flights, POLLS};
pub use self::local_hit::CheckedTags;
pub use self::stats::FillStats;
use crate::coordinator::{Coordinator, Outcome, RequestError};
use quorate_command::{FillArgs, FillCommand, FillUpdate, FillValue, Invalidated, Reply};
use quorate_core::model::{CacheEntry, Database, FillId, Kind, Millis, TagList};
use quorate_core::resp::Args;

/// How far a command gets without waiting for another client.
#[derive(Debug)]
pub enum FillProgress<'a> {
    /// The command has its reply.
    Done(Reply),
    /// Another client computes the value.
    Waiting(Box<Fetching<'a>>),
}

/// The fills of a node. Clones share their fetches and counts.
#[derive(Clone)]
pub struct Fills {
    coordinator: Coordinator,
    fetches: Arc<Flights<Result<EntryState, RequestError>>>,
    stats: Arc<FillStats>,
}

impl std::fmt::Debug for Fills {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fills").finish_non_exhaustive()
    }
}

impl Fills {
    pub(crate) fn new(coordinator: Coordinator) -> Self {
        Self {
            coordinator,
            fetches: Arc::default(),
            stats: Arc::default(),
        }
    }

    /// What was counted about fills.
    #[must_use]
    pub fn stats(&self) -> &FillStats {
        &self.stats
    }

    /// The access to the entries of fills.
    pub const fn records(&self) -> FillRecords<'_> {
        FillRecords(&self.coordinator)
    }

    /// Runs a command to its end.
    pub fn run<'f>(
        &'f self,
        database: Database,
        command: FillCommand<'f>,
    ) -> BoxFuture<'f, Result<Reply, RequestError>> {
        Box::pin(async move {
            match self.begin(database, command).await? {
                FillProgress::Done(reply) => Ok(reply),
                FillProgress::Waiting(fetching) => {
                    fetching.wait(Box::pin(std::future::pending())).await
                }
            }
        })
    }

    /// Runs a command until it has to wait.
    pub fn begin<'a>(
        &'a self,
        database: Database,
        command: FillCommand<'a>,
    ) -> BoxFuture<'a, Result<FillProgress<'a>, RequestError>> {
        Box::pin(async move {
            let checked = self.coordinator.node().check_clock(|| false).await;
            checked.map_err(RequestError::ClockRefused)?;
            Ok(FillProgress::Done(match command {
                FillCommand::Fetch(args) => {
                    let fetching = Fetching::new(self, database, args);
                    let Some(reply) = fetching.begin().await? else {
                        return Ok(FillProgress::Waiting(Box::new(fetching)));
                    };
                    reply
                }
                FillCommand::Fill(args) => {
                    let reply = self.fill(&ring_key(database, args.key), args).await?;
                    let stats = self.stats();
                    let outcome = if reply == true.into() {
                        &stats.stored
                    } else {
                        &stats.refused
                    };
                    outcome.fetch_add(1, Ordering::Relaxed);
                    reply
                }
                FillCommand::Abandon(key, token) => {
                    let key = ring_key(database, key);
                    match token.zip(self.tags_of_token(&key, token).await?) {
                        Some((token, tags)) => self.abandon(&key, token, TagList(&tags)).await?,
                        None => false.into(),
                    }
                }
                FillCommand::Invalidate(what, names) => {
                    self.invalidate(database, what, names).await?
                }
            }))
        })
    }

    async fn fill(&self, key: &Bytes, args: FillArgs<'_>) -> Result<Reply, RequestError> {
        let Some((token, tags)) = args.token.zip(self.tags_of_token(key, args.token).await?) else {
            return Ok(false.into());
        };
        let fresh_until = Millis(self.records().hybrid_now().0 + args.fresh_ms);
        let expires_at = Millis(fresh_until.0 + args.stale_ms);
        if !self
            .records()
            .keep_tags(key, TagList(&tags), expires_at)
            .await?
        {
            self.abandon(key, token, TagList(&tags)).await?;
            return Ok(false.into());
        }
        let value = FillValue {
            caller: self.records().new_fill_id(),
            token,
            value: Bytes::copy_from_slice(args.value),
            fresh_until,
            expires_at,
        };
        self.end_token(key, FillUpdate::Store(value)).await
    }

    async fn abandon(
        &self,
        key: &Bytes,
        token: FillId,
        tags: TagList<'_>,
    ) -> Result<Reply, RequestError> {
        // First, because the next caller's pins have the same name.
        self.records().unpin_tags(key, tags).await;
        self.end_token(key, FillUpdate::Abandon(token)).await
    }

    /// The waiters on this node need not wait for their next poll.
    async fn end_token(&self, key: &Bytes, update: FillUpdate) -> Result<Reply, RequestError> {
        let reply = self.records().update_entry(key, update).await?;
        self.fetches.wake(key);
        Ok(reply)
    }

    async fn invalidate(
        &self,
        database: Database,
        what: Invalidated,
        names: Args<'_>,
    ) -> Result<Reply, RequestError> {
        let (database, update) = match what {
            Invalidated::Keys => (database, FillUpdate::Invalidate),
            Invalidated::Freshness => (database, FillUpdate::Outdate),
            Invalidated::Tags => (database.tags(), FillUpdate::Invalidate),
        };
        let updates = Vec::from_iter(
            names
                .iter()
                .map(|name| (ring_key(database, name), update.clone())),
        );
        let replies = self.records().update_with_retries(updates).await?;
        Ok(Reply::integer(
            replies
                .iter()
                .filter(|reply| **reply == true.into())
                .count(),
        ))
    }

    /// The encoded tags that were captured with a token. `None`: the key does not have it.
    async fn tags_of_token(
        &self,
        key: &Bytes,
        token: Option<FillId>,
    ) -> Result<Option<Bytes>, RequestError> {
        if token.is_some_and(FillId::is_untagged) {
            // The update that follows checks the token.
            return Ok(Some(Bytes::new()));
        }
        let Outcome::Collection(Kind::Cached, record) = self.records().read_entry(key).await?
        else {
            return Ok(None);
        };
        let issued = CacheEntry::decode(&record)
            .token
            .filter(|issued| Some(issued.id) == token);
        Ok(issued.map(|issued| Bytes::copy_from_slice(issued.tags.0)))
    }
}
