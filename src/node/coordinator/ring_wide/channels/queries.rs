//! Answers `PUBSUB`, and what else scripts ask about the whole ring.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use thiserror::Error;

use super::Respondents;
use crate::coordinator::{ChannelNames, Coordinator, RequestError};
use crate::pubsub::StreamId;
use crate::transactions::Messenger;
use quorate_command::{
    ChannelQuery, Command, Pattern, PatternTooLong, Reply, RingCommand, RingQuery,
};
use quorate_core::model::{ChannelKind, Published};
use quorate_core::resp::KeptRequest;

/// Why channels cannot be listed. The text is the error reply.
#[derive(Debug, Error)]
enum ChannelsError {
    #[error("ERR {0}")]
    Pattern(#[from] PatternTooLong),
    #[error("ERR too many channels match: use a pattern that matches fewer")]
    TooMany,
}

impl Coordinator {
    /// The reply to a query about the channels of all nodes.
    pub fn channels<'f>(&'f self, query: ChannelQuery<'f>) -> BoxFuture<'f, Reply> {
        Box::pin(async move {
            let replied = match query {
                ChannelQuery::Channels(kind, pattern) => {
                    let names = names(kind, pattern.unwrap_or(b"*"), self).await;
                    names.map(|names| Reply::Array(names.into_iter().map(Reply::Bulk).collect()))
                }
                ChannelQuery::Patterns => {
                    let patterns = names(ChannelKind::Pattern, b"*", self).await;
                    patterns.map(|patterns| Reply::integer(patterns.len()))
                }
                ChannelQuery::Subscribers(kind, names) => {
                    let mut counted = Vec::with_capacity(2 * names.len());
                    for some in Vec::from_iter(names.iter()).chunks(NAMES_PER_FRAME) {
                        let others = self
                            .broadcast()
                            .subscribers(Respondents::Others, kind, some)
                            .await;
                        for (name, others) in some.iter().zip(others) {
                            let own = self.0.channels.count(kind, name) as u64;
                            counted.extend([Reply::bulk(name), Reply::integer(own + others)]);
                        }
                    }
                    Ok(Reply::Array(counted))
                }
            };
            replied.unwrap_or_else(|error| Reply::Error(error.to_string()))
        })
    }

    /// The reply to `PUBSUB` or `DBSIZE` in a script.
    pub(crate) async fn answer_script(&self, query: &RingQuery) -> Result<Reply, RequestError> {
        let (database, words) = query;
        let request = KeptRequest::of_words(words);
        if let Ok(Command::Ring(_, RingCommand::Channels(query))) = Command::parse(request.args()) {
            return Ok(self.channels(query).await);
        }
        self.databases().count(*database).await.map(Reply::integer)
    }
}

/// Publishes for a connection, on whichever task its transaction is committed.
#[derive(Debug)]
pub(in crate::coordinator) struct ConnectionMessenger {
    pub(in crate::coordinator) coordinator: Coordinator,
    pub(in crate::coordinator) stream: StreamId,
}

impl Messenger for ConnectionMessenger {
    fn deliver<'a>(&'a self, messages: &'a [Published]) -> BoxFuture<'a, Vec<u64>> {
        Box::pin(
            self.stream
                .scope(self.coordinator.broadcast().deliver(messages)),
        )
    }

    fn count<'a>(&'a self, messages: &'a [Published]) -> BoxFuture<'a, Vec<u64>> {
        Box::pin(self.coordinator.broadcast().count(messages))
    }
}

/// The channels or patterns that clients of any node are subscribed to, each once. Yields to other tasks in between:
/// there may be many.
async fn names(
    kind: ChannelKind,
    pattern: &[u8],
    coordinator: &Coordinator,
) -> Result<BTreeSet<Bytes>, ChannelsError> {
    let compiled = Pattern::new(pattern)?;
    let (mut all, mut bytes, mut after) = (BTreeSet::new(), 0, None::<Bytes>);
    loop {
        let mut own = ChannelNames::default();
        own.next = coordinator
            .0
            .channels
            .names(kind, &compiled, after.as_deref(), &mut own.names);
        let others = coordinator.broadcast().channel_names(
            Respondents::Others,
            kind,
            pattern,
            after.as_deref(),
        );
        let mut lists = others.await;
        lists.push(own);
        // All nodes continue after the same name. What some have listed beyond it is listed again.
        let next = lists.iter().filter_map(|list| list.next.clone());
        // A node that does not get further must not make this endless.
        let next = next.filter(|next| Some(next) > after.as_ref()).min();
        let is_before = |name: &Bytes| next.as_ref().is_none_or(|next| name <= next);
        for name in lists.into_iter().flat_map(|list| list.names) {
            let length = name.len();
            if is_before(&name) && all.insert(name) {
                bytes += length + NAME_OVERHEAD_BYTES;
            }
        }
        if bytes > NAMES_BYTES_MAX {
            return Err(ChannelsError::TooMany);
        }
        after = next;
        if after.is_none() {
            return Ok(all);
        }
        tokio::task::yield_now().await;
    }
}

/// Names in one reply.
const NAMES_BYTES_MAX: usize = 32 * 1024 * 1024;
const NAME_OVERHEAD_BYTES: usize = 64;
const NAMES_PER_FRAME: usize = 1_024;
