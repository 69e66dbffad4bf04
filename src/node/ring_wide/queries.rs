//! Answers `PUBSUB`.

use std::collections::BTreeSet;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use thiserror::Error;

use crate::drivers::pubsub::ChannelNames;
use crate::drivers::pubsub::{Broadcast, Respondents};
use quorate_command::{ChannelQuery, Pattern, PatternTooLong, Reply};
use quorate_core::model::ChannelKind;

/// Why channels cannot be listed. The text is the error reply.
#[derive(Debug, Error)]
enum ChannelsError {
    #[error("ERR {0}")]
    Pattern(#[from] PatternTooLong),
    #[error("ERR too many channels match: use a pattern that matches fewer")]
    TooMany,
}

/// The reply to a query about the channels of all nodes.
pub fn answer_channel_query<'f>(
    broadcast: Broadcast<'f>,
    query: ChannelQuery<'f>,
) -> BoxFuture<'f, Reply> {
    Box::pin(async move {
        let replied = match query {
            ChannelQuery::Channels(kind, pattern) => {
                let names = names(kind, pattern.unwrap_or(b"*"), broadcast).await;
                names.map(|names| Reply::Array(names.into_iter().map(Reply::Bulk).collect()))
            }
            ChannelQuery::Patterns => {
                let patterns = names(ChannelKind::Pattern, b"*", broadcast).await;
                patterns.map(|patterns| Reply::integer(patterns.len()))
            }
            ChannelQuery::Subscribers(kind, names) => {
                let mut counted = Vec::with_capacity(2 * names.len());
                for some in Vec::from_iter(names.iter()).chunks(NAMES_PER_FRAME) {
                    let others = broadcast.subscribers(Respondents::Others, kind, some).await;
                    for (name, others) in some.iter().zip(others) {
                        let own = broadcast.channels.count(kind, name) as u64;
                        counted.extend([Reply::bulk(name), Reply::integer(own + others)]);
                    }
                }
                Ok(Reply::Array(counted))
            }
        };
        replied.unwrap_or_else(|error| Reply::Error(error.to_string()))
    })
}

/// The channels or patterns that clients of any node are subscribed to, each once. Yields to other tasks in between:
/// there may be many.
async fn names(
    kind: ChannelKind,
    pattern: &[u8],
    broadcast: Broadcast<'_>,
) -> Result<BTreeSet<Bytes>, ChannelsError> {
    let compiled = Pattern::new(pattern)?;
    let mut all = BTreeSet::new();
    let mut bytes = 0;
    let mut after = None::<Bytes>;
    loop {
        let mut own = ChannelNames::default();
        own.next = broadcast
            .channels
            .names(kind, &compiled, after.as_deref(), &mut own.names);
        let others = broadcast.channel_names(Respondents::Others, kind, pattern, after.as_deref());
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
