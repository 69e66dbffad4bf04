//! Large values by reference. A home that locks or reads a key receives only the content version of such a value, and takes
//! the value from its own copy.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::{Instant, sleep};

use super::{UpdateError, Updater};
use crate::context::NodeContext;
use quorate_command::{Change, Reply, State, Step};
use quorate_core::model::{
    HashedKey, KeyLock, Kind, LARGE_COLLECTION_BYTES, Record, Summary, Version,
};
use quorate_net::LARGE_BYTES;

impl Updater {
    /// The state in a reply that has this summary in place of its value, which is not fetched.
    pub(crate) async fn own_or_remote(
        &self,
        key: &Bytes,
        reply: &Reply,
        summary: Summary,
    ) -> State {
        let own = self.own_copy(key, summary.stamp.content()).await;
        State::of_reply(reply, own.as_ref()).unwrap_or_else(|| State::remote(&summary))
    }

    /// The change that reads a key whose value is needed. Its reply is for [`Self::state_of`].
    #[must_use]
    pub(crate) fn read_change(&self, key: &Bytes) -> Change {
        if self.has_large_copy(key) {
            Change::ReadUpTo(SENT_BYTES_MAX, None)
        } else {
            Change::Read
        }
    }

    /// The state that a read or this lock has found; `None`: another transaction has locked the key. If neither the reply nor
    /// this node's copy has the value, the key is read or locked again.
    ///
    /// # Errors
    /// If that fails.
    pub(crate) async fn state_of(
        &self,
        key: &Bytes,
        mut reply: Reply,
        lock: Option<KeyLock>,
        until: Instant,
    ) -> Result<Option<State>, UpdateError> {
        let mut reads = 1;
        while let Some(version) = reply.omitted().map(|summary| summary.stamp.content()) {
            let own = self.own_copy(key, version).await;
            if let Some(state) = State::of_reply(&reply, own.as_ref()) {
                return Ok(Some(state));
            }
            if reads > READS_MAX {
                // The whole value was requested.
                return Err(UpdateError::Uncertain);
            }
            reads += 1;
            reply = match lock {
                // Boxed: its state is large.
                Some(lock) => Box::pin(self.step(key.clone(), Step::Lock(lock), until)).await?,
                None => {
                    // The copy of a busy key may be ahead. To ask again costs less than a long value.
                    let is_long = self.0.proposer.held_bytes(key) >= LARGE_BYTES;
                    let change = if is_long && reads <= READS_MAX {
                        self.read_change(key)
                    } else {
                        Change::Read
                    };
                    let pending = self.submit(key, change)?;
                    pending.await.unwrap_or(Err(UpdateError::Uncertain))?
                }
            };
        }
        Ok(State::of_reply(&reply, None).map(|state| state.keeping_content(true)))
    }

    /// The state of a key in this node's copy, which may be outdated or locked. `None`: the node is no home of the key, or
    /// would have to copy a long value.
    #[must_use]
    pub(crate) fn own_state(&self, key: &Bytes) -> Option<State> {
        let node = &self.0.node;
        let key = hashed(node, key);
        if !node
            .view
            .borrow()
            .homes(key.partition)
            .contains(&node.self_tag)
        {
            return None;
        }
        let record = match node.replica().and_then(|replica| replica.collection(key)) {
            Some(shared) => Some(shared),
            None if node.service.is_none() => None,
            None => node.replica()?.read(key, |held| {
                let is_short = held.is_none_or(|held| held.value_bytes() < LARGE_BYTES);
                is_short.then(|| held.map(|held| held.to_record()))
            })?,
        };
        Some(State::of(record.as_ref(), self.0.proposer.now()))
    }

    /// About how much of this node's copy of a value a transaction copies. A large collection shares the memory of the store.
    pub(crate) fn copied_bytes(&self, key: &Bytes) -> usize {
        let node = &self.0.node;
        let bytes = self.0.proposer.held_bytes(key);
        let shared = || node.replica()?.collection(hashed(node, key));
        let is_shared = bytes >= LARGE_COLLECTION_BYTES
            && shared().is_some_and(|record| record.kind != Kind::String);
        if is_shared { 0 } else { bytes }
    }

    fn has_large_copy(&self, key: &Bytes) -> bool {
        self.0.proposer.held_bytes(key) >= LARGE_COLLECTION_BYTES
    }

    /// This node's record of a key, if it has this content version. A copy that is behind gets a moment to catch up: the
    /// majority that has accepted the last write need not include it.
    async fn own_copy(&self, key: &Bytes, version: Option<Version>) -> Option<Record> {
        let node = &self.0.node;
        let own = hashed(node, key);
        let mut held = node.replica()?.summary(own)?;
        for _ in 0..PAUSES_MAX {
            if held.stamp.content() >= version {
                break;
            }
            sleep(PAUSE).await;
            held = node.replica()?.summary(own)?;
        }
        if held.stamp.content() != version {
            return None;
        }
        if let Some(shared) = node.replica()?.collection(own) {
            return Some(shared);
        }
        let shared = Arc::clone(node);
        let key = key.clone();
        let copy = move || {
            let key = hashed(&shared, &key);
            shared.replica()?.read(key, |held| Some(held?.to_record()))
        };
        if held.value_bytes < Some(LARGE_BYTES as u64) {
            copy()
        } else {
            node.env.tasks.offload(copy).await.ok()?
        }
    }
}

fn hashed<'a>(node: &NodeContext, key: &'a [u8]) -> HashedKey<'a> {
    let hash = node.hasher.hash(key);
    HashedKey {
        bytes: key,
        hash,
        partition: node.view.borrow().params().partitions.of(hash),
    }
}

/// A value that has shrunk to this length is sent with the reply.
const SENT_BYTES_MAX: u32 = 1_024;
/// So often a key is read without its value.
const READS_MAX: u32 = 3;
/// Together about as long as it takes to fetch some megabytes instead.
const PAUSES_MAX: u32 = 5;
const PAUSE: Duration = Duration::from_millis(1);
