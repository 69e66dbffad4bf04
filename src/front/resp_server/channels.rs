//! `PUBLISH` and `PUBSUB`, for the clients of all nodes.

use std::collections::BTreeSet;

use bytes::Bytes;
use thiserror::Error;

use super::Shared;
use super::executor::Executor;
use super::replies::number;
use crate::command::{ChannelQuery, Pattern, PatternTooLong, Reply};
use crate::model::ChannelKind;
use crate::node::coordinator::ChannelNames;

/// Why channels cannot be listed. The text is the error reply.
#[derive(Debug, Error)]
enum ChannelsError {
    #[error("ERR {0}")]
    Pattern(#[from] PatternTooLong),
    #[error("ERR too many channels match: use a pattern that matches fewer")]
    TooMany,
    #[error("ERR the connection was closed")]
    Closed,
}

impl Executor<'_> {
    /// Answers a query about channels. Returns whether it succeeded.
    pub(super) async fn channels(&mut self, query: ChannelQuery<'_>) -> bool {
        let shared = self.shared;
        let answer = async {
            match query {
                ChannelQuery::Channels(kind, pattern) => {
                    let names = names(kind, pattern.unwrap_or(b"*"), shared).await?;
                    Ok(Reply::Array(names.into_iter().map(Reply::Bulk).collect()))
                }
                ChannelQuery::Patterns => {
                    let patterns = names(ChannelKind::Pattern, b"*", shared).await?;
                    Ok(number(patterns.len() as u64))
                }
                ChannelQuery::Subscribers(kind, names) => {
                    let names: Vec<&[u8]> = names.iter().collect();
                    let others = shared.coordinator.subscribers(kind, &names).await;
                    let counted = names.iter().zip(others).flat_map(|(name, others)| {
                        let own = shared.channels.count(kind, name) as u64;
                        [
                            Reply::Bulk(Bytes::copy_from_slice(name)),
                            number(own + others),
                        ]
                    });
                    Ok(Reply::Array(counted.collect()))
                }
            }
        };
        let mut answered = Err(ChannelsError::Closed);
        self.output
            .unless_over(async { answered = answer.await })
            .await;
        let reply = answered.unwrap_or_else(|error| Reply::Error(error.to_string()));
        self.send_reply(&reply).await
    }
}

/// Delivers a message to the subscribers of all nodes.
pub(super) async fn publish(
    kind: ChannelKind,
    channel: &[u8],
    message: Bytes,
    shared: &Shared,
) -> Reply {
    let channel = Bytes::copy_from_slice(channel);
    let now = shared.env.clock.monotonic();
    let own = shared.channels.publish(kind, &channel, &message, now);
    let others = shared.coordinator.publish(kind, &channel, &message);
    number(own as u64 + others.await)
}

/// The channels or patterns that clients of any node are subscribed to, each once. Yields to other tasks in between:
/// there may be many.
async fn names(
    kind: ChannelKind,
    pattern: &[u8],
    shared: &Shared,
) -> Result<BTreeSet<Bytes>, ChannelsError> {
    let compiled = Pattern::new(pattern)?;
    let (mut all, mut bytes, mut after) = (BTreeSet::new(), 0, None::<Bytes>);
    loop {
        let mut own = ChannelNames::default();
        own.next = shared
            .channels
            .names(kind, &compiled, after.as_deref(), &mut own.names);
        let others = shared
            .coordinator
            .channel_names(kind, pattern, after.as_ref());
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
