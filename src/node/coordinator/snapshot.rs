//! Makes the reads of one command or transaction show one moment.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::changes::{commands_of, take_outcome};
use super::routes::transaction::of_query;
use super::{
    Action, CommandPart, Coordinator, Outcome, Request, RequestError, Together, WINDOW_MAX,
};
use crate::consensus::UpdateError;
use crate::transactions::PlainReader;
use quorate_command::{MetadataQuery, Reply};
use quorate_core::model::{Kind, LARGE_COLLECTION_BYTES, Level};
use quorate_protocol::snapshot::{Observation, Snapshot};

impl Coordinator {
    /// Whether reads that are not whole by themselves show one moment all the same, because their keys have not changed since.
    /// `read` returns the request at each place. At most `window` keys are read at once.
    ///
    /// # Errors
    /// If a key cannot be read.
    pub fn confirm<'f>(
        &'f self,
        snapshot: &'f Snapshot,
        read: &'f (dyn Fn(usize) -> Request + Sync),
        window: usize,
    ) -> BoxFuture<'f, Result<bool, RequestError>> {
        Box::pin(async move {
            let Some(places) = snapshot.to_confirm() else {
                return Ok(false);
            };
            let mut requests = places.clone().map(|place| Request {
                action: Action::Summary,
                ..read(place)
            });
            let mut stream = self.stream(&mut requests, usize::MAX);
            stream.set_window(window);
            stream.omit_events();
            stream.keep_order(&|_| CommandPart::Later);
            for place in places {
                if let Some(Outcome::Failed(error)) = stream.next().await
                    && error != RequestError::Contended
                {
                    return Err(error);
                }
                if !snapshot.is_unchanged(place, stream.observation()) {
                    return Ok(false);
                }
                tokio::task::consume_budget().await;
            }
            Ok(true)
        })
    }

    /// Runs so many reads as a transaction, which locks their keys if they keep changing. Those that promise no order run beside it.
    ///
    /// # Errors
    /// If the transaction fails.
    pub fn read_atomically<'f>(
        &'f self,
        read: &'f (dyn Fn(usize) -> Request + Sync),
        count: usize,
    ) -> BoxFuture<'f, Result<Vec<Outcome>, RequestError>> {
        Box::pin(async move {
            let keys_max = self.transactions().keys_max();
            if count > keys_max {
                return Err(UpdateError::TooManyKeys(keys_max).into());
            }
            let (ordered, others): (Vec<_>, Vec<_>) = (0..count)
                .map(read)
                .partition(|read| self.is_ordered_read(read));
            let together = Together {
                commands: ordered.iter().flat_map(commands_of).collect(),
                watched: Vec::new(),
            };
            let level = ordered
                .iter()
                .map(|read| read.level)
                .find(|level| *level == Level::Linearizable);
            let Reply::Array(replies) = self
                .run_at(level.unwrap_or(Level::Quorum), together)
                .await?
            else {
                return Err(RequestError::TooLong(self.node().memory.reply_bytes()));
            };
            let mut replies = replies.into_iter();
            let mut others = self.run(others).await.outcomes.into_iter();
            let outcome = |read: Request| match self.is_ordered_read(&read) {
                true => Some(take_outcome(&read, &mut replies)),
                false => others.next(),
            };
            Ok((0..count).map(read).filter_map(outcome).collect())
        })
    }
}

impl PlainReader for Coordinator {
    fn read<'a>(
        &'a self,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<Vec<Option<(Reply, Observation)>>, UpdateError>> {
        Box::pin(async move {
            // As a query, the read leaves a large value on its homes.
            let query = || Action::Query(vec![MetadataQuery::Usage(0).into()]);
            let mut requests = keys.iter().map(|key| at_quorum(key, query()));
            let mut stream = self.stream(&mut requests, keys.len() * LARGE_COLLECTION_BYTES);
            stream.omit_events();
            stream.keep_order(&|_| CommandPart::Later);
            let mut found = Vec::with_capacity(keys.len());
            for _ in keys {
                if stream.next_beyond_room().await.is_some() {
                    stream.skip(1);
                    found.push(None);
                    continue;
                }
                let value = match stream.next().await {
                    Some(Outcome::Failed(error)) => return Err(of_query(error)),
                    Some(Outcome::Value(value)) => Some(value.map(|value| (value, Kind::String))),
                    Some(Outcome::Collection(kind, value)) => Some(Some((value, kind))),
                    _ => None,
                };
                let observation = stream.observation();
                let is_short = |(value, _): &(Bytes, Kind)| value.len() < LARGE_COLLECTION_BYTES;
                let value = value.filter(|value| {
                    observation.state.is_some() && value.as_ref().is_none_or(is_short)
                });
                found.push(value.map(|value| {
                    let seen = value.map(|(value, kind)| (value, kind, stream.expires_at()));
                    (Reply::Seen(seen, None), observation)
                }));
            }
            Ok(found)
        })
    }

    fn is_whole<'a>(
        &'a self,
        snapshot: &'a Snapshot,
        keys: &'a [Bytes],
    ) -> BoxFuture<'a, Result<bool, UpdateError>> {
        Box::pin(async move {
            let read = |place: usize| at_quorum(&keys[place], Action::Summary);
            Ok(snapshot.is_whole()
                || self
                    .confirm(snapshot, &read, WINDOW_MAX)
                    .await
                    .map_err(of_query)?)
        })
    }
}

fn at_quorum(key: &Bytes, action: Action) -> Request {
    Request {
        key: key.clone(),
        action,
        level: Level::Quorum,
        is_sloppy: false,
    }
}
