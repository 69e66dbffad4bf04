//! Evicts records when memory runs out, and keeps the homes of a key in agreement about it.
//!
//! Any home may decide an eviction, usually the one with the least room. It sends the keys to the other homes, which
//! drop the same versions. While records are mostly written, it simply evicts the oldest: then it sends the few keys
//! that stay, and a check of what is dropped. So all homes of a key hold the same records, and their digests stay
//! equal: an eviction counts from the digest epoch in which it was decided, whenever the message arrives.
//!
//! A node with much less memory than another home evicts alone: the other one keeps its records. The digests of the
//! small node then differ from those of the others for good, so it publishes none for a while.
//!
//! If a message is lost, or a home was down, the homes differ. Anti-entropy finds the difference and decides it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use serde_bytes::Bytes as ByteSlice;
use tokio::sync::watch;
use tokio::time::Instant;

use super::pubsub::{Channels, KeyEvent};
use super::replica::{Evicted, Replica};
use crate::env::Env;
use crate::model::{Epoch, Millis, NodeTag, Version};
use crate::net::{CallError, Lane, Operations, Response, Transport};
use crate::ring::View;
use crate::store::EvictionCheck;
use crate::wire::{Answer, Operation, WireEviction, to_wire};

/// The task that evicts records of one node.
#[derive(Debug)]
pub struct Evictor {
    /// This node.
    pub self_tag: NodeTag,
    /// The clock and the tasks.
    pub env: Env,
    /// The ring, as it changes.
    pub view: watch::Receiver<Arc<View>>,
    /// The records.
    pub replica: Arc<Replica>,
    /// Calls to peers.
    pub transport: Arc<dyn Transport>,
    /// Knows who wants to be told of evicted keys.
    pub channels: Arc<Channels>,
}

impl Evictor {
    /// Evicts whenever memory runs out, for as long as the environment's tasks run.
    pub async fn run(self) {
        let mut pause = PAUSE_MIN;
        loop {
            self.replica.full().await;
            let mut fruitless = 0;
            while self.replica.is_full() && fruitless < self.replica.eviction_turns() {
                match self.replica.evict(self.env.clock.wall()) {
                    0 => fruitless += 1,
                    _ => fruitless = 0,
                }
                self.send_all();
                // Requests come first.
                tokio::task::yield_now().await;
            }
            self.send_all();
            let has_no_victims = fruitless >= self.replica.eviction_turns();
            self.replica.set_no_victims(has_no_victims);
            if has_no_victims {
                // All records must stay, or are still being copied.
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(PAUSE_MAX);
            } else {
                pause = PAUSE_MIN;
            }
        }
    }

    fn send_all(&self) {
        for evicted in self.replica.unsent_evictions() {
            for key in &evicted.records.names {
                self.channels.key_events().note(KeyEvent::Evicted, key);
            }
            self.send(&evicted);
        }
    }

    /// Sends an eviction to the other homes of the records.
    fn send(&self, evicted: &Evicted) {
        let view = Arc::clone(&self.view.borrow());
        let mut of_homes: BTreeMap<NodeTag, Keys> = BTreeMap::new();
        let others = |partition| {
            let homes = view.writers(partition).iter().copied();
            homes.filter(|&home| home != self.self_tag)
        };
        for &(partition, key) in &evicted.records.keys {
            for home in others(partition) {
                let keys = of_homes.entry(home).or_default();
                keys.evicted.extend(key.to_le_bytes());
                keys.check.add(partition, key);
            }
        }
        for &(partition, key) in evicted.records.rest.iter().flatten() {
            for home in others(partition) {
                if let Some(keys) = of_homes.get_mut(&home) {
                    keys.rest.extend(key.to_le_bytes());
                }
            }
        }
        let message = Message {
            group: evicted.group,
            epoch: evicted.epoch,
            up_to: evicted.records.up_to,
            wall: self.env.clock.wall(),
            deadline: self.env.clock.monotonic() + CALL_MAX,
            replica: Arc::clone(&self.replica),
            transport: Arc::clone(&self.transport),
        };
        for (home, keys) in of_homes {
            let has_rest = evicted.records.rest.is_some();
            message.clone().send(home, keys, has_rest);
        }
    }
}

/// The keys of an eviction that concern one home.
#[derive(Debug, Default)]
struct Keys {
    evicted: Vec<u8>,
    /// The older keys that stay.
    rest: Vec<u8>,
    check: EvictionCheck,
}

/// What homes must know of an eviction besides its keys.
#[derive(Clone)]
struct Message {
    group: u16,
    epoch: Epoch,
    up_to: Version,
    wall: Millis,
    deadline: Instant,
    replica: Arc<Replica>,
    transport: Arc<dyn Transport>,
}

impl Message {
    /// Sends the keys that stay, if they are known, and otherwise those that were evicted. A home that holds other
    /// records asks for the latter.
    fn send(self, home: NodeTag, keys: Keys, has_rest: bool) {
        let check = keys.check;
        let operation = Operation::Evict(WireEviction {
            group: self.group,
            epoch: self.epoch,
            up_to: to_wire(self.up_to),
            memory: self.replica.memory().bytes().unwrap_or(0),
            keys: ByteSlice::new(if has_rest { &keys.rest } else { &keys.evicted }),
            all_but: has_rest.then_some((check.partitions, check.count, check.sum)),
        });
        let mut operations = Operations::new(self.replica.frame_context(self.wall));
        operations.push(&operation);
        self.replica.count_eviction_bytes(operations.bytes());
        let (transport, deadline) = (Arc::clone(&self.transport), self.deadline);
        let on_response = move |response: Result<Response<'_>, CallError>| {
            if let Ok(mut response) = response {
                match response.answers.read()? {
                    Answer::Kept => self.replica.set_evicts_alone(self.wall),
                    Answer::Differs if has_rest => self.send(home, keys, false),
                    _ => {}
                }
            }
            Ok(())
        };
        // If it is not sent, anti-entropy finds the difference.
        let sink = Box::new(on_response);
        let _sent = transport.call(home, Lane::Bulk, &operations, deadline, sink);
    }
}

/// Between two searches of all groups that find nothing. One takes about a tenth of a second of processor time.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
const CALL_MAX: Duration = Duration::from_secs(1);
