//! `QUORATE FETCH`. However many clients of a node want a key, one of them reads, claims or polls it at a time.

use std::pin::pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, select};
use tokio::time::{Instant, timeout_at};

use super::Fills;
use super::access::ring_key;
use super::flights::{FlightMember, POLLS};
use crate::coordinator::{Outcome, RequestError};
use quorate_command::{FetchArgs, FillClaim, FillUpdate, Reply, WRONG_TYPE};
use quorate_core::model::{CacheEntry, Database, FillId, Kind, TagList, lock};

/// A fetch in progress.
#[derive(Debug)]
pub struct Fetching<'a> {
    fills: &'a Fills,
    database: Database,
    args: FetchArgs<'a>,
    member: FlightMember<'a, Result<EntryState, RequestError>>,
    deadline: Instant,
    /// The tags that this caller has pinned for a token that another one has got.
    pinned: Mutex<Bytes>,
}

/// The state of an entry, as one caller has found it on behalf of all that want the key.
#[derive(Debug, Clone)]
pub(crate) enum EntryState {
    Fresh(Bytes),
    Stale(Bytes),
    Missing,
    WrongType,
}

impl<'a> Fetching<'a> {
    pub(super) fn new(fills: &'a Fills, database: Database, args: FetchArgs<'a>) -> Self {
        Self {
            fills,
            database,
            args,
            member: fills.fetches.join(ring_key(database, args.key)),
            deadline: fills.coordinator.node().env.clock.monotonic() + args.wait,
            pinned: Mutex::default(),
        }
    }

    /// Polls the entry for the first time. `None`: the caller has to [wait](Self::wait).
    pub(super) async fn begin(&self) -> Result<Option<Reply>, RequestError> {
        Ok(match self.poll().await? {
            (EntryState::Missing, None) if !self.args.wait.is_zero() => None,
            (state, token) => Some(self.reply(state, token)),
        })
    }

    /// Waits for the value or the token, until the time is over or `interrupt` resolves. A round is never interrupted,
    /// because it may have taken the fill token.
    pub fn wait<'f>(
        &'f self,
        interrupt: BoxFuture<'f, ()>,
    ) -> BoxFuture<'f, Result<Reply, RequestError>> {
        Box::pin(async move {
            let stats = self.fills.stats();
            let _counted = Arc::clone(&stats.waiting);
            let mut over = pin!(timeout_at(self.deadline, interrupt));
            let mut pauses = POLLS;
            if let Either::Right((_poller, _)) =
                select(&mut over, pin!(self.member.become_poller())).await
            {
                while let Either::Right(_) =
                    select(&mut over, pin!(self.member.pause(pauses.take()))).await
                {
                    match self.poll().await? {
                        (EntryState::Missing, None) => {}
                        (state, token) => {
                            stats.saved.fetch_add(
                                matches!(state, EntryState::Fresh(_)).into(),
                                Ordering::Relaxed,
                            );
                            return Ok(self.reply(state, token));
                        }
                    }
                }
            }
            Ok(self.reply(EntryState::Missing, None))
        })
    }

    async fn poll(&self) -> Result<(EntryState, Option<FillId>), RequestError> {
        let (state, token) = match self.member.result_or_round().await {
            Ok(shared) => (shared?, None),
            Err(round) => {
                let found = Box::pin(self.read_and_claim()).await;
                round.finish(found.clone().map(|(state, _)| state));
                found?
            }
        };
        // The fill may have come before the pins, and then has not released them.
        if matches!(state, EntryState::Fresh(_) | EntryState::WrongType) {
            let pinned = std::mem::take(&mut *lock(&self.pinned));
            if !pinned.is_empty() {
                let records = self.fills.records();
                Box::pin(records.unpin_tags(self.member.key(), TagList(&pinned))).await;
            }
        }
        Ok((state, token))
    }

    async fn read_and_claim(&self) -> Result<(EntryState, Option<FillId>), RequestError> {
        let (state, due) = self.read().await?;
        let Some(void) = due else {
            return Ok((state, None));
        };
        match self.claim(void).await {
            Ok((Some(token), _)) => Ok((state, Some(token))),
            // Another node was faster.
            Ok((None, tags)) => {
                *lock(&self.pinned) = tags;
                Ok((self.read().await?.0, None))
            }
            Err(_) if matches!(state, EntryState::Stale(_)) => Ok((state, None)),
            Err(error) => Err(error),
        }
    }

    /// The state of the entry and, if it [is due](CacheEntry::is_due), its invalidated tag IDs.
    async fn read(&self) -> Result<(EntryState, Option<Vec<FillId>>), RequestError> {
        let record = match self.fills.records().read_entry(self.member.key()).await? {
            Outcome::Collection(Kind::Cached, record) => record,
            Outcome::Value(None) => Bytes::new(),
            _ => return Ok((EntryState::WrongType, None)),
        };
        // The tags are read after the entry. So an ID that differs is an earlier one, and never becomes valid.
        let entry = CacheEntry::decode(&record);
        let void = self.fills.records().void_ids(&entry).await?;
        let now = self.fills.records().hybrid_now();
        let entry = entry.valid(&void, now);
        let state = match entry.filled.map(|filled| record.slice_ref(filled.value)) {
            Some(value) if entry.fresh(now).is_some() => EntryState::Fresh(value),
            Some(value) => EntryState::Stale(value),
            None => EntryState::Missing,
        };
        Ok((state, entry.is_due(now).then_some(void)))
    }

    /// Returns the token if this caller has got it, and the tags that it has captured.
    async fn claim(&self, void: Vec<FillId>) -> Result<(Option<FillId>, Bytes), RequestError> {
        let fills = self.fills;
        let key = self.member.key();
        let token_life = self.args.token_life();
        let tag_keys = Vec::from_iter(
            self.args
                .tags
                .iter()
                .map(|tag| ring_key(self.database.tags(), tag)),
        );
        let tags = fills
            .records()
            .capture_tags(
                key,
                tag_keys,
                fills.records().hybrid_now().saturating_add(token_life),
            )
            .await?;
        let caller = fills.records().new_fill_id();
        let claim = FillClaim {
            caller: if tags.is_empty() {
                caller.untagged()
            } else {
                caller
            },
            exclusive_for: self.args.exclusive_for,
            token_life,
            tags: tags.clone(),
            void,
            is_for_string: false,
        };
        Ok((
            fills
                .records()
                .update_entry(key, FillUpdate::Claim(claim))
                .await?
                .fill_id(),
            tags,
        ))
    }

    fn reply(&self, state: EntryState, token: Option<FillId>) -> Reply {
        let stats = self.fills.stats();
        let (name, value) = match state {
            EntryState::Fresh(value) => ("hit", Reply::Bulk(value)),
            EntryState::Stale(value) => {
                stats.stale.fetch_add(1, Ordering::Relaxed);
                stats
                    .saved
                    .fetch_add(token.is_none().into(), Ordering::Relaxed);
                ("stale", Reply::Bulk(value))
            }
            EntryState::Missing => {
                stats
                    .timeouts
                    .fetch_add(token.is_none().into(), Ordering::Relaxed);
                ("miss", Reply::Nil)
            }
            EntryState::WrongType => return Reply::error(WRONG_TYPE),
        };
        stats
            .tokens
            .fetch_add(token.is_some().into(), Ordering::Relaxed);
        Reply::Array(vec![
            Reply::Bulk(name.into()),
            value,
            token.map_or(Reply::Nil, Reply::from),
        ])
    }
}
