//! Batches that only set keys. They know their records, so they offer them with their pins, and take one round trip.
//!
//! The writes of callers that are ready at the same time are one batch. Those that share a key with a batch in progress wait for
//! it here, and not on the homes.

use std::collections::{HashSet, VecDeque};
use std::hash::BuildHasherDefault;
use std::sync::Mutex;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use tokio::sync::oneshot;

use super::Setback;
use super::attempt::BatchAttempt;
use super::layout::{BatchAccess, BatchLayout, KeyUse};
use crate::consensus::UpdateError;
use crate::transactions::Transactions;
use crate::transactions::queues::GATHERED_BYTES_MAX;
use quorate_command::PlainSet;
use quorate_core::model::{Body, Record, Spread, lock};
use quorate_net::LARGE_BYTES;
use quorate_protocol::batch::{BATCH_BYTES_MAX, BATCH_KEYS_MAX};

/// A `SET` of a key, as the ring names it.
pub(crate) struct KeyWrite {
    pub(crate) key: Bytes,
    pub(crate) hash: u64,
    pub(crate) set: PlainSet,
}

/// The writes that wait for their batch. Admission control limits how many do.
#[derive(Default)]
pub(in crate::transactions) struct SetQueue(Mutex<Waiting>);

#[derive(Default)]
struct Waiting {
    callers: VecDeque<Caller>,
    /// The keys of the batches in progress.
    busy: Hashes,
    /// Whether a task is about to begin the next batch.
    has_starter: bool,
}

struct Caller {
    writes: Vec<KeyWrite>,
    bytes: usize,
    reply_to: oneshot::Sender<Result<(), Setback>>,
}

type Hashes = HashSet<u64, BuildHasherDefault<Spread>>;

impl KeyWrite {
    pub(crate) const fn bytes(&self) -> usize {
        self.key.len() + self.set.value.len()
    }
}

impl Waiting {
    /// Takes the callers of the next batch. None overtakes an earlier one with one of its keys. Returns whether others could begin too.
    fn take_ready(&mut self, keys_max: usize) -> (Vec<Caller>, bool) {
        let mut ready = Vec::new();
        let mut passed = Hashes::default();
        let mut keys = 0;
        let mut bytes = 0;
        let mut place = 0;
        while let Some(caller) = self.callers.get(place) {
            let mut hashes = caller.writes.iter().map(|write| write.hash);
            if hashes
                .clone()
                .any(|hash| self.busy.contains(&hash) || passed.contains(&hash))
            {
                passed.extend(&mut hashes);
                place += 1;
                continue;
            }
            keys += caller.writes.len();
            bytes += caller.bytes;
            if !ready.is_empty() && (keys > keys_max || bytes > GATHERED_BYTES_MAX) {
                break;
            }
            ready.extend(self.callers.remove(place));
        }
        let writes = ready.iter().flat_map(|caller| &caller.writes);
        self.busy.extend(writes.map(|write| write.hash));
        (ready, place < self.callers.len())
    }
}

impl Transactions {
    /// Sets keys at one instant; of two writes of a key, the later one counts. `false`: nothing was changed, and the writes
    /// have to run as a transaction.
    ///
    /// # Errors
    /// If it is not known whether they are committed.
    pub(crate) async fn set_together(&self, writes: Vec<KeyWrite>) -> Result<bool, UpdateError> {
        let bytes = writes.iter().map(KeyWrite::bytes).sum();
        let is_fit = |write: &KeyWrite| {
            write.set.value.len() < LARGE_BYTES && self.0.updater.check_key(&write.key).is_ok()
        };
        if writes.len() > BATCH_KEYS_MAX || bytes > BATCH_BYTES_MAX || !writes.iter().all(is_fit) {
            return Ok(false);
        }
        let (reply_to, reply) = oneshot::channel();
        let caller = Caller {
            writes,
            bytes,
            reply_to,
        };
        self.change_waiting(|waiting| waiting.callers.push_back(caller));
        match reply.await {
            Ok(Ok(())) => Ok(true),
            Ok(Err(Setback::Conflict | Setback::Locked | Setback::Unfit)) => Ok(false),
            // Without a reply, the node is stopping.
            Ok(Err(Setback::Uncertain)) | Err(_) => Err(UpdateError::Uncertain),
        }
    }

    /// Makes a change after which another batch may be able to begin.
    fn change_waiting(&self, change: impl FnOnce(&mut Waiting)) {
        // std Mutex: never held across an await.
        let mut waiting = lock(&self.0.sets.0);
        change(&mut waiting);
        if !waiting.callers.is_empty() && !std::mem::replace(&mut waiting.has_starter, true) {
            drop(waiting);
            self.0.node.env.tasks.spawn(self.clone().run_sets());
        }
    }

    /// Each batch has a task of its own: if a client disconnects, its writes must not stay pinned.
    fn run_sets(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            // Lets all connections that are ready add their writes first.
            tokio::task::yield_now().await;
            let (callers, has_more) = {
                let mut waiting = lock(&self.0.sets.0);
                waiting.has_starter = false;
                waiting.take_ready(self.0.queues.gathered_keys())
            };
            if has_more {
                self.change_waiting(|_| {});
            }
            if callers.is_empty() {
                return;
            }
            let mut writes = Vec::from_iter(
                callers
                    .iter()
                    .rev()
                    .flat_map(|caller| caller.writes.iter().rev()),
            );
            writes.sort_by(|a, b| a.hash.cmp(&b.hash).then_with(|| a.key.cmp(&b.key)));
            writes.dedup_by(|a, b| a.key == b.key);
            let mut result = self.offer_sets(&writes).await;
            if result == Err(Setback::Conflict) {
                // Now it is the younger batch, which waits for the other one.
                result = self.offer_sets(&writes).await;
            }
            self.change_waiting(|waiting| {
                for write in &writes {
                    waiting.busy.remove(&write.hash);
                }
            });
            for caller in callers {
                // The caller may have given up.
                let _gone = caller.reply_to.send(result);
            }
        })
    }

    /// Each of the writes has another key.
    async fn offer_sets(&self, writes: &[&KeyWrite]) -> Result<(), Setback> {
        let uses = writes.iter().map(|write| KeyUse {
            key: write.key.clone(),
            hash: write.hash,
            access: BatchAccess::Set,
            wants_value: false,
        });
        let bytes = writes.iter().map(|write| write.bytes()).sum();
        let layout = BatchLayout::new(self, uses, bytes).ok_or(Setback::Unfit)?;
        let mut attempt = BatchAttempt::begin(self, layout).await?;
        let version = attempt.version;
        let lead = self.0.node.lead();
        attempt.set_records(writes.iter().map(|write| {
            let mut record = Record::tombstone(version);
            record.body = Body::Value(write.set.value.clone());
            record.expiry.at = write
                .set
                .expiry
                .map(|expiry| expiry.moment(version.hlc.millis(), lead));
            Some(record)
        }));
        let votes = attempt.pin(true).await;
        let decided = attempt.decide(&votes).await;
        attempt.end(decided).await;
        decided
    }
}
