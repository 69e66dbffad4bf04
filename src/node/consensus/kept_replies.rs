//! Makes replies that are too long for a lineage survive their proposer.
//!
//! The proposer sends them to the other homes ahead of its result. If it fails after the result is decided, the next proposer
//! learns from the lineage that the updates were applied, and fetches their replies from a home. The coordinator says when it has
//! a large reply, so that those take memory only while they are on their way.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use serde_bytes::Bytes as ByteSlice;
use tokio::time::{Instant, sleep};

use super::budget::of_coordinator;
use super::reply_store::ReplyStore;
use crate::context::NodeContext;
use quorate_command::Reply;
use quorate_core::model::{HlcTime, MemoryPart, MemoryShare, NodeTag, lock};
use quorate_core::wire::{
    FrameReader, Operation, RESPONSE_VALUES_BYTES_MAX, RepliesId, call, encode,
};
use quorate_net::{LARGE_BYTES, Lane, Response, time_budget};
use quorate_protocol::{UnrecordedReplies, UpdateId, Updated};

/// The long replies that this node keeps for others, and its way to those that others keep.
#[derive(Debug)]
pub struct KeptReplies {
    node: Arc<NodeContext>,
    memory: MemoryPart,
    /// For short replies and for large ones, so that neither kind pushes out the other.
    stores: Mutex<[ReplyStore; 2]>,
}

/// The homes of a key besides this node.
pub(super) struct OtherHomes {
    pub(super) key: Bytes,
    pub(super) homes: Vec<NodeTag>,
}

impl KeptReplies {
    pub(super) fn new(node: &Arc<NodeContext>) -> Arc<Self> {
        Arc::new(Self {
            memory: MemoryPart::new(&node.memory, MemoryShare::KeptReplies, KEPT_BYTES_MAX),
            node: Arc::clone(node),
            stores: Mutex::default(),
        })
    }

    /// Keeps the encoded outcome of updates for as long as their coordinator may retry them. An empty one only says that the
    /// coordinator has the earlier ones.
    pub fn keep(self: &Arc<Self>, key: &[u8], id: RepliesId, outcome: &[u8]) {
        let node = &self.node;
        let time = of_coordinator(2 * node.timeout, outcome.len());
        let until = node.env.clock.monotonic() + time;
        let hash = node.hasher.hash(key);
        let is_large = outcome.len() >= LARGE_BYTES;
        let bytes_max = match is_large {
            true => self.large_bytes_max(),
            false => self.memory.bytes().max(RESPONSE_VALUES_BYTES_MAX),
        };
        let outcome = Bytes::copy_from_slice(outcome);
        let mut stores = lock(&self.stores);
        let was_empty = stores.iter().all(ReplyStore::is_empty);
        for store in &mut *stores {
            store.drop_before(hash, id);
        }
        if !outcome.is_empty() {
            stores[usize::from(is_large)].keep(hash, id, outcome, until, bytes_max);
            if was_empty {
                node.env.tasks.spawn(Arc::clone(self).expire());
            }
        }
    }

    /// The replies of one result fit: it takes no further update once they exceed a response, and no pop returns more than a
    /// record holds. A pop frees as much as its reply takes.
    fn large_bytes_max(&self) -> usize {
        self.node.collections.record_bytes + 2 * RESPONSE_VALUES_BYTES_MAX
    }

    /// An encoded outcome that this node keeps.
    #[must_use]
    pub fn get(&self, key: &[u8], id: RepliesId) -> Option<Bytes> {
        let hash = self.node.hasher.hash(key);
        let stores = lock(&self.stores);
        stores.iter().find_map(|store| store.get(hash, id))
    }

    async fn expire(self: Arc<Self>) {
        loop {
            sleep(EXPIRY_INTERVAL).await;
            let now = self.node.env.clock.monotonic();
            let mut stores = lock(&self.stores);
            for store in &mut *stores {
                store.expire(now);
            }
            if stores.iter().all(ReplyStore::is_empty) {
                return;
            }
        }
    }

    /// This node has got these replies to its updates. If they are large, the homes need not keep them any longer.
    pub(super) fn release(self: &Arc<Self>, key: &Bytes, id: UpdateId, replies: &[Reply]) {
        let node = &self.node;
        if node.service.is_none() || replies.iter().map(Reply::bytes).sum::<usize>() < LARGE_BYTES {
            return;
        }
        let next = RepliesId {
            coordinator: id.coordinator,
            sequence: id.sequence + 1,
            at: HlcTime::default(),
        };
        self.keep(key, next, &[]);
        let view = Arc::clone(&node.view.borrow());
        let mut homes = view.homes(node.hashed(&view, key).partition).to_vec();
        homes.retain(|home| *home != node.self_tag);
        let to = OtherHomes {
            key: key.clone(),
            homes,
        };
        let deadline = node.env.clock.monotonic() + node.timeout;
        drop(self.send(&to, &[(next, Bytes::new())], deadline));
    }

    /// Whether other homes keep the replies for this coordinator. This node's own clients end with it.
    pub(super) fn covers(&self, coordinator: NodeTag) -> bool {
        let node = &self.node;
        coordinator.of_plain_writes() != node.clock.writer(node.writer)
    }

    /// Removes the replies that need no keeping, or cannot be kept. Returns about how long the rest is.
    pub(super) fn select(&self, unrecorded: &mut Vec<UnrecordedReplies>) -> usize {
        let mut bytes = 0;
        unrecorded.retain(|replies| {
            let with_these = bytes + replies.replies.iter().map(Reply::bytes).sum::<usize>();
            let is_kept =
                self.covers(replies.id.coordinator) && with_these <= self.large_bytes_max();
            if is_kept {
                bytes = with_these;
            }
            is_kept
        });
        bytes
    }

    /// Sends replies to the other homes. The future resolves when one home has each of them, or none will. Short ones
    /// arrive before any short request that is sent later, even if it is dropped.
    pub(super) fn send(
        &self,
        to: &OtherHomes,
        outcomes: &[(RepliesId, Bytes)],
        deadline: Instant,
    ) -> impl Future<Output = ()> + use<> {
        let node = &self.node;
        let send_one = |(id, outcome): &(RepliesId, Bytes)| {
            let keep = Operation::KeepReplies(call::KeepReplies {
                key: ByteSlice::new(&to.key),
                id: *id,
                outcome: ByteSlice::new(outcome),
            });
            let mut operations = node.frame(node.env.clock.wall());
            operations.push_sharing(keep, outcome);
            let lane = match operations.bytes() {
                LARGE_BYTES.. => Lane::Large,
                _ => Lane::Foreground,
            };
            let is_kept = |response: &mut Response<'_>| {
                Ok(response.reply_to::<call::KeepReplies<'_>>()?.is_ok())
            };
            let call = |home: &NodeTag| {
                node.call(*home, lane, deadline)
                    .send(&operations, is_kept)
                    .ok()
            };
            to.homes
                .iter()
                .filter_map(call)
                .collect::<FuturesUnordered<_>>()
        };
        let sent = Vec::from_iter(outcomes.iter().map(send_one));
        async {
            for mut calls in sent {
                while calls.next().await.is_some_and(|kept| kept != Ok(true)) {}
            }
        }
    }

    /// The outcome with these replies, from this node or the first other home that has it.
    pub(super) async fn fetch(&self, from: OtherHomes, id: RepliesId) -> Option<Updated> {
        let node = &self.node;
        let outcome = match self.get(&from.key, id) {
            Some(outcome) => outcome,
            None => self.fetch_remote(from, id).await?,
        };
        let read = move || FrameReader::new(&outcome).read().ok();
        node.env.tasks.offload(read).await.ok()?
    }

    async fn fetch_remote(&self, from: OtherHomes, id: RepliesId) -> Option<Bytes> {
        let node = &self.node;
        let deadline =
            node.env.clock.monotonic() + time_budget(node.timeout / 2, self.large_bytes_max());
        let key = ByteSlice::new(&from.key);
        let call = |home: &NodeTag| {
            let call = node.call(*home, Lane::Large, deadline);
            let sent = call.send_one(
                call::FetchReplies { key, id },
                |reply, response| match reply {
                    Ok(call::KeptOutcome::Found { outcome }) => {
                        Ok(Some(response.frame.slice_ref(outcome)))
                    }
                    Ok(call::KeptOutcome::Missing) | Err(_) => Ok(None),
                },
            );
            sent.ok()
        };
        let mut calls: FuturesUnordered<_> = from.homes.iter().filter_map(call).collect();
        loop {
            if let Ok(Some(outcome)) = calls.next().await? {
                return Some(outcome);
            }
        }
    }
}

/// Encodes replies as the outcomes of their updates, in time proportional to their length.
pub(super) fn encode_outcomes(unrecorded: Vec<UnrecordedReplies>) -> Vec<(RepliesId, Bytes)> {
    let encode_one = |UnrecordedReplies { id, replies }| {
        let mut outcome = Vec::new();
        encode(&Updated::Applied(replies), &mut outcome);
        (id, outcome.into())
    };
    unrecorded.into_iter().map(encode_one).collect()
}

/// The short replies that a home keeps in all.
const KEPT_BYTES_MAX: usize = 64 * 1024 * 1024;
const EXPIRY_INTERVAL: Duration = Duration::from_secs(1);
