//! Evicts records when memory runs out, and keeps the homes of a key in agreement about it.
//!
//! Any home may decide an eviction, usually the one with the least room. It sends the keys to the other homes, which
//! drop the same versions. While records are mostly written, it simply evicts the oldest: then it sends the few keys
//! that stay, and a check of what is dropped. If many stay, or a home holds other records, it sends
//! the whole list. So all homes of a key hold the same records, and their digests stay equal: an eviction counts
//! from the digest epoch in which it was decided, whenever the message arrives.
//!
//! No home is appointed to decide: the one that runs out of memory first cannot wait for another. Two decisions about one
//! key are harmless, as each names a version.
//!
//! A node with much less memory than another home evicts alone: the other one keeps its records. The digests of the
//! small node then differ from those of the others for good, so it publishes none for a while. Meanwhile the homes
//! compare tombstones, and keys that are never evicted, one by one (`anti_entropy::key_by_key`).
//!
//! Writes and evictions overtake each other. A home that gets a write after the eviction of newer records refuses it, and asks
//! the other homes a moment later whether they have kept it.
//!
//! A lost message is sent again a few times. If that fails too, or a home was down, the homes differ. Anti-entropy finds
//! the difference and decides it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use serde_bytes::Bytes as ByteSlice;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};
use tracing::debug;

use quorate_core::model::{Backoff, Epoch, NodeTag, PartitionId, Version};
use quorate_core::wire::call::EvictReply;
use quorate_core::wire::{Operation, WireEviction, to_wire};
use quorate_env::Clock;
use quorate_net::{CallError, Lane, Operations, Response, Transport};
use quorate_node::calls::call;
use quorate_node::context::NodeContext;
use quorate_node::replica::{Evicted, Replica};
use quorate_node::state::pubsub::{Channels, KeyEvent};
use quorate_store::{EvictedRecords, EvictionCheck};

/// The task that evicts records of one node.
#[derive(Debug)]
pub struct Evictor {
    /// The node.
    pub node: NodeContext,
    /// The records.
    pub replica: Arc<Replica>,
    /// Knows who subscribes to notifications of evicted keys.
    pub channels: Arc<Channels>,
}

impl Evictor {
    /// Evicts whenever memory runs out, for as long as the environment's tasks run.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let permits = Permits {
                sending: Arc::new(Semaphore::new(SENDING_MAX)),
                retrying: Arc::new(Semaphore::new(RETRYING_MAX)),
            };
            let mut backoff = BACKOFF;
            loop {
                self.replica.full().await;
                let is_only_home = self.node.view.borrow().members().len() == 1;
                self.replica.set_only_home(is_only_home);
                let mut fruitless = 0;
                let mut rested = self.node.env.clock.monotonic();
                while self.replica.is_full() && fruitless < self.replica.eviction_turns() {
                    if self.replica.awaits_purge(self.node.env.clock.wall()) {
                        self.send_all(&permits);
                        sleep(PURGE_WAIT).await;
                        continue;
                    }
                    match self.replica.evict(self.node.env.clock.wall()) {
                        0 => fruitless += 1,
                        _ => fruitless = 0,
                    }
                    self.send_all(&permits);
                    self.give_way(&mut rested).await;
                }
                self.send_all(&permits);
                let has_no_victims = fruitless >= self.replica.eviction_turns();
                self.replica.set_no_victims(has_no_victims);
                if has_no_victims {
                    // All records must stay, or are still being copied.
                    sleep(backoff.take()).await;
                } else {
                    backoff = BACKOFF;
                }
            }
        })
    }

    /// Requests come first. Unless the limit is exceeded, so do other threads and processes: a thread that never sleeps
    /// keeps its processor for several milliseconds.
    async fn give_way(&self, rested: &mut Instant) {
        let clock = &self.node.env.clock;
        if clock.monotonic() < *rested + WORK_MAX || !self.replica.has_room(1) {
            return tokio::task::yield_now().await;
        }
        sleep(REST).await;
        *rested = clock.monotonic();
    }

    fn send_all(&self, permits: &Permits) {
        for evicted in self.replica.unsent_evictions() {
            for key in &evicted.records.names {
                self.channels.key_events().note(KeyEvent::Evicted, key);
            }
            self.send(&evicted, permits);
        }
    }

    /// Sends an eviction to the other homes of the records.
    fn send(&self, evicted: &Evicted, permits: &Permits) {
        let view = Arc::clone(&self.node.view.borrow());
        let mut of_homes: BTreeMap<NodeTag, EvictionCheck> = BTreeMap::new();
        for &(partition, key) in &evicted.records.keys {
            let homes = view.writers(partition).iter();
            for &home in homes.filter(|&&home| home != self.node.self_tag) {
                of_homes.entry(home).or_default().add(partition, key);
            }
        }
        // Homes of the same partitions get the same message.
        let mut encoded: BTreeMap<u16, Keys> = BTreeMap::new();
        let message = Message {
            group: evicted.group,
            epoch: evicted.epoch,
            up_to: evicted.records.up_to,
            clock: Arc::clone(&self.node.env.clock),
            replica: Arc::clone(&self.replica),
            transport: Arc::clone(&self.node.transport),
            retrying: Arc::clone(&permits.retrying),
        };
        for (home, check) in of_homes {
            // Without a permit, anti-entropy finds the difference.
            let Ok(permit) = Arc::clone(&permits.sending).try_acquire_owned() else {
                return;
            };
            let keys = encoded.entry(check.partitions);
            let keys = keys.or_insert_with(|| Keys::new(&evicted.records, check));
            let message = message.clone();
            let keys = keys.clone();
            self.node.env.tasks.spawn(async move {
                message.deliver(home, keys).await;
                drop(permit);
            });
        }
    }
}

/// Limits for the messages on their way, each of which has a task.
struct Permits {
    sending: Arc<Semaphore>,
    /// The limit for eviction messages that are being sent again.
    retrying: Arc<Semaphore>,
}

/// The keys of an eviction that concern one home.
#[derive(Debug, Clone)]
struct Keys {
    evicted: Bytes,
    /// The older keys that stay, if they are few. They are sent first: only a home that holds the same records can use them.
    staying: Option<Bytes>,
    check: EvictionCheck,
}

impl Keys {
    fn new(records: &EvictedRecords, check: EvictionCheck) -> Self {
        let of_home = |keys: &[(PartitionId, u32)]| -> Vec<u32> {
            let covered = keys
                .iter()
                .filter(|(partition, _)| check.covers(*partition));
            covered.map(|(_, key)| *key).collect()
        };
        let list = |keys: &[u32]| keys.iter().flat_map(|key| key.to_le_bytes()).collect();
        let evicted = of_home(&records.keys);
        assert_eq!(
            evicted.len(),
            check.count as usize,
            "the check counts the keys of its partitions"
        );
        let staying = records.staying.as_deref().map(of_home);
        let staying = staying.filter(|staying| staying.len() < evicted.len() / 2);
        Self {
            evicted: list(&evicted),
            staying: staying.as_deref().map(list),
            check,
        }
    }
}

/// An eviction on its way to the other homes.
#[derive(Clone)]
struct Message {
    group: u16,
    epoch: Epoch,
    up_to: Version,
    clock: Arc<dyn Clock>,
    replica: Arc<Replica>,
    transport: Arc<dyn Transport>,
    /// A permit for each message that is being sent again.
    retrying: Arc<Semaphore>,
}

/// What came of sending an eviction once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Sent {
    /// The home has replied, or is down.
    Done,
    /// The home holds other records, and needs the keys that were evicted.
    Differs,
    /// The eviction message was lost or refused, or its reply was lost.
    Failed,
}

impl Message {
    /// Sends the keys that stay, if they are few, and otherwise the keys that were evicted. If that fails, the latter are
    /// sent a few more times: it is harmless if they arrive twice, and much cheaper than a repair.
    async fn deliver(self, home: NodeTag, keys: Keys) {
        let mut sent = self.send(home, &keys, keys.staying.as_ref()).await;
        if sent != Sent::Done {
            debug!(
                group = self.group,
                ?home,
                ?sent,
                "an eviction needs a list of its keys"
            );
        }
        if sent == Sent::Differs && keys.staying.is_some() {
            sent = self.send(home, &keys, None).await;
        }
        if sent != Sent::Failed {
            return;
        }
        // Without a permit, or after the last retry, anti-entropy finds the difference.
        let Ok(_retrying) = self.retrying.try_acquire() else {
            return;
        };
        for _ in 0..RETRIES_MAX {
            sleep(RETRY_PAUSE).await;
            if self.send(home, &keys, None).await != Sent::Failed {
                return;
            }
        }
    }

    async fn send(&self, home: NodeTag, keys: &Keys, staying: Option<&Bytes>) -> Sent {
        let now = self.clock.now();
        let check = keys.check;
        let operation = Operation::Evict(WireEviction {
            group: self.group,
            epoch: self.epoch,
            up_to: to_wire(self.up_to),
            memory: self.replica.memory().bytes().unwrap_or(0),
            keys: ByteSlice::new(staying.unwrap_or(&keys.evicted)),
            all_but: staying.map(|_| (check.partitions, check.count, check.sum)),
            is_filter: false,
        });
        let mut operations = Operations::new(self.replica.flushes.frame_context(now.wall));
        operations.push(operation);
        self.replica.count_eviction_bytes(operations.bytes());
        let replica = Arc::clone(&self.replica);
        let read = move |response: &mut Response<'_>| {
            Ok(match response.reply_to::<WireEviction<'_>>()? {
                Ok(EvictReply::Kept) => {
                    replica.set_evicts_alone(now.wall);
                    Sent::Done
                }
                Ok(EvictReply::NeedsList) => Sent::Differs,
                Ok(EvictReply::Dropped { .. }) => Sent::Done,
                Err(_) => Sent::Failed,
            })
        };
        let deadline = now.monotonic + CALL_MAX;
        let reply = call(
            &self.transport,
            home,
            Lane::Bulk,
            &operations,
            deadline,
            read,
        );
        drop(operations);
        let sent = match reply {
            Ok(reply) => reply.await,
            Err(error) => Err(error),
        };
        match sent {
            Ok(sent) => sent,
            Err(CallError::Unreachable | CallError::TooLong) => Sent::Done,
            Err(CallError::Busy | CallError::ConnectionLost | CallError::TimedOut) => Sent::Failed,
        }
    }
}

/// About one turn.
const WORK_MAX: Duration = Duration::from_millis(1);
/// The evictor's pause between stretches of work. Timers round it up to their next millisecond.
const REST: Duration = Duration::from_micros(100);
/// Between two searches of all groups that find nothing. One takes about a tenth of a second of processor time.
const BACKOFF: Backoff = Backoff::millis(100, 5_000);
/// Writes that reach the limit meanwhile evict for themselves.
const PURGE_WAIT: Duration = Duration::from_millis(10);
const CALL_MAX: Duration = Duration::from_secs(1);
/// How often an eviction message is sent again. With their timeouts the attempts take four seconds, a digest epoch. Repair
/// begins after digests have differed in two epochs.
const RETRIES_MAX: u32 = 3;
const RETRY_PAUSE: Duration = Duration::from_millis(300);
/// A message has at most 64 KiB, and usually about one.
const RETRYING_MAX: usize = 512;
/// More than a node sends while a peer is silent for [`CALL_MAX`].
const SENDING_MAX: usize = 4_096;
