//! Answers what scripts ask about the whole ring: `PUBSUB`, `DBSIZE` and `KEYS`.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::databases::Databases;
use super::keyspace::Keyspace;
use super::queries::answer_channel_query;
use crate::consensus::UpdateError;
use crate::coordinator::{Coordinator, RequestError, RingQueries};
use crate::transactions::KEYS_MAX;
use quorate_command::{Command, Pattern, Reply, RingCommand, RingQuery};
use quorate_core::model::Database;
use quorate_core::resp::KeptRequest;
use quorate_core::wire::KeyQuery;

/// The ring as scripts see it.
pub(crate) struct ScriptQueries(pub(crate) Arc<Databases>);

impl RingQueries for ScriptQueries {
    fn answer<'a>(
        &'a self,
        coordinator: &'a Coordinator,
        query: &'a RingQuery,
    ) -> BoxFuture<'a, Result<Reply, RequestError>> {
        Box::pin(async move {
            let (database, words) = query;
            let request = KeptRequest::of_words(words);
            if let Ok(Command::Ring(_, RingCommand::Channels(query))) =
                Command::parse(request.args())
            {
                return Ok(answer_channel_query(coordinator.broadcast(), query).await);
            }
            self.0.count(*database).await.map(Reply::integer)
        })
    }

    fn matching<'a>(
        &self,
        coordinator: &'a Coordinator,
        database: Database,
        text: &'a Bytes,
        pattern: &'a Pattern,
    ) -> BoxFuture<'a, Result<Vec<Bytes>, RequestError>> {
        Box::pin(async move {
            let query = KeyQuery {
                database: database.number(),
                pattern: Some(text.clone()),
                kind: None,
            };
            let mut found = Vec::new();
            let mut cursor = 0;
            let mut steps = 0;
            loop {
                let page = Keyspace::of(coordinator)
                    .narrowed(&query)
                    .keys(cursor, KEYS_MAX)
                    .await?;
                for key in page.keys {
                    let (own, rest) = Database::split(&key.key);
                    if own == database && pattern.matches_counted(rest, &mut steps) {
                        found.push(Bytes::copy_from_slice(rest));
                    }
                    if steps >= STEPS_A_TURN {
                        steps = 0;
                        tokio::task::yield_now().await;
                    }
                }
                let keys_max = coordinator.transactions().keys_max();
                if found.len() > keys_max {
                    return Err(UpdateError::TooManyKeys(keys_max).into());
                }
                if page.next == 0 {
                    return Ok(found);
                }
                cursor = page.next;
                tokio::task::yield_now().await;
            }
        })
    }
}

/// About half a millisecond.
const STEPS_A_TURN: usize = 500_000;
