//! Transfers the long collections that sync and anti-entropy find as [stubs](quorate_core::model::RecordRef::is_stub).
//!
//! They move one at a time, only to a home that lacks them, and never on a thread that serves requests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{Instant, sleep};

use quorate_core::model::{HashedKey, NodeTag, RecordRef, Stamp};
use quorate_core::wire::call;
use quorate_core::wire::call::{ReadReply, WriteReply};
use quorate_env::give_way;
use quorate_net::{Lane, Response, time_budget};
use quorate_node::context::NodeContext;
use quorate_node::replica::{Replica, Written};
use quorate_store::ReadyRecord;

/// A state of a long collection.
#[derive(Debug, Clone)]
pub(crate) struct Stub {
    pub(crate) key: Bytes,
    stamp: Stamp,
}

impl Stub {
    pub(crate) fn of(key: &[u8], record: RecordRef<'_>) -> Self {
        Self {
            key: Bytes::copy_from_slice(key),
            stamp: record.stamp(),
        }
    }

    /// Whether the collection has just changed. Then its proposer brings all homes up to date, mostly by differences.
    pub(crate) fn is_in_use(&self, node: &NodeContext) -> bool {
        node.ring_time() < self.stamp.newest().hlc.millis().saturating_add(IN_USE_FOR)
    }

    fn hashed(&self, node: &NodeContext) -> HashedKey<'_> {
        node.hashed(&node.view.borrow(), &self.key)
    }

    /// Whether this node has that state, or a later one. It waits for one that is probably on its way.
    pub(crate) async fn arrives(&self, node: &NodeContext, replica: &Replica) -> bool {
        let is_held = || {
            replica
                .summary(self.hashed(node))
                .is_some_and(|held| held.stamp >= self.stamp)
        };
        let end = node.env.clock.monotonic() + IN_USE_FOR;
        while !is_held() && self.is_in_use(node) && node.env.clock.monotonic() < end {
            sleep(LOOK_INTERVAL).await;
        }
        is_held()
    }

    /// Copies the collection from a peer. Returns its length too. `None`: that has failed.
    pub(crate) async fn fetch(
        &self,
        node: &NodeContext,
        replica: &Arc<Replica>,
        from: NodeTag,
    ) -> Option<(Written, u64)> {
        let call = node.call(from, Lane::Large, deadline(node));
        let record = call
            .send_one(
                call::FetchLarge {
                    key: ByteSlice::new(&self.key),
                },
                |reply, response| match reply {
                    Ok(ReadReply::Record {
                        record: Some(record),
                    }) => Ok(Some(response.keep(record.into()))),
                    _ => Ok(None),
                },
            )
            .ok()?
            .await
            .ok()??;
        let bytes = record.value_bytes() as u64;
        let stub = self.clone();
        let own = node.clone();
        let replica = Arc::clone(replica);
        let store = move || {
            let ready = ReadyRecord::of_shared(&stub.key, &record, give_way);
            match replica.copy_ready(
                stub.hashed(&own),
                (&record).into(),
                Some(ready),
                own.env.clock.wall(),
            ) {
                // This node never stores it, so it is as complete as it can be.
                Err(quorate_core::wire::Refusal::TooBig) => {
                    Some(Written::Superseded(quorate_core::model::Prior::default()))
                }
                written => written
                    .ok()
                    .filter(|written| !matches!(written, Written::Promised(_))),
            }
        };
        Some((node.env.tasks.offload(store).await.ok()??, bytes))
    }

    /// Sends this node's collection to a peer. Returns its length too. `None`: the peer has it, or that has failed.
    pub(crate) async fn push(
        &self,
        node: &NodeContext,
        replica: &Replica,
        to: NodeTag,
    ) -> Option<(Written, u64)> {
        let key = ByteSlice::new(&self.key);
        let stamp = self.stamp;
        let lacks = move |reply: ReadReply<'_>| match reply {
            ReadReply::Summary { held } => held.is_none_or(|held| held.stamp < stamp).then_some(()),
            ReadReply::Evicted { .. } => Some(()),
            _ => None,
        };
        node.call(to, Lane::Bulk, node.env.clock.monotonic() + node.timeout)
            .ask(call::Summary { key }, lacks)
            .await?;
        let record = replica
            .collection(self.hashed(node))
            .filter(|record| record.stamp() == stamp)?;
        let (value, record) = node
            .env
            .tasks
            .offload(move || Some((record.whole()?.clone(), record)))
            .await
            .ok()??;
        let mut operations = node.frame(node.env.clock.wall());
        operations.push_sharing(
            call::Write {
                key,
                record: RecordRef::from(&record).into(),
            },
            &value,
        );
        let read = |response: &mut Response<'_>| {
            Ok(match response.reply_to::<call::Write<'_>>()? {
                Ok(WriteReply::Applied { prior }) => Some(Written::Applied(prior)),
                Ok(WriteReply::Superseded { by }) => Some(Written::Superseded(by)),
                _ => None,
            })
        };
        let written = node
            .call(to, Lane::Large, deadline(node))
            .send(&operations, read)
            .ok()?
            .await
            .ok()??;
        Some((written, value.len() as u64))
    }
}

fn deadline(node: &NodeContext) -> Instant {
    node.env.clock.monotonic() + time_budget(node.timeout, node.collections.record_bytes)
}

const IN_USE_FOR: Duration = Duration::from_secs(2);
const LOOK_INTERVAL: Duration = Duration::from_millis(20);
