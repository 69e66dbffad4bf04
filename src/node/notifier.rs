//! Sends keyspace notifications, and finds the keys that have expired.
//!
//! Each home of a key could report that it has expired. The first one that can be reached does, after a read of the other
//! homes has shown that the key was not written since.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::sync::watch;
use tokio::time::sleep;

use super::coordinator::{Action, Coordinator, Outcome, Request};
use super::pubsub::{Channels, KeyEvent};
use super::replica::Replica;
use crate::env::Env;
use crate::model::{Level, Millis, NodeTag, PartitionId};
use crate::ring::View;
use crate::store::Store;

/// The tasks that send the notifications of one node.
#[derive(Debug)]
pub struct Notifier {
    /// This node.
    pub self_tag: NodeTag,
    /// The clock.
    pub env: Env,
    /// The ring, as it changes.
    pub view: watch::Receiver<Arc<View>>,
    /// The records.
    pub store: Arc<Store>,
    /// Knows the clock of the cluster.
    pub replica: Arc<Replica>,
    /// The subscribers on this node, and the events.
    pub channels: Arc<Channels>,
    /// Reads keys, and reaches the subscribers on other nodes.
    pub coordinator: Coordinator,
}

impl Notifier {
    /// Sends messages about events, for as long as the environment's tasks run.
    pub async fn send(self: Arc<Self>) {
        loop {
            let messages = self.channels.key_events().next().await;
            let now = self.env.clock.monotonic();
            for (_, message) in &messages {
                self.channels
                    .publish(message.kind, &message.channel, &message.text, now);
                // With very many patterns, each message takes about a millisecond.
                tokio::task::yield_now().await;
            }
            self.coordinator.publish_all(&messages).await;
        }
    }

    /// Finds keys that have expired, for as long as the environment's tasks run.
    pub async fn find_expired(self: Arc<Self>) {
        let events = self.channels.key_events();
        let mut after = self.now();
        loop {
            sleep(EVERY).await;
            let now = self.now();
            if events.wants(KeyEvent::Expired) {
                for group in 0..self.store.groups() {
                    let mut expired = self.store.expired(group, after, now);
                    expired.retain(|(partition, _)| self.is_first_home(*partition));
                    for some in expired.chunks(READS_AT_ONCE) {
                        self.note_expired(some).await;
                    }
                    // Requests come first.
                    tokio::task::yield_now().await;
                }
            }
            after = now;
        }
    }

    fn now(&self) -> Millis {
        self.replica.now(self.env.clock.wall()).millis()
    }

    /// Whether this node is the first home of a partition that can be reached.
    fn is_first_home(&self, partition: PartitionId) -> bool {
        let view = self.view.borrow();
        let is_there = |home: NodeTag| {
            home == self.self_tag || view.member(home).is_some_and(|member| member.reachable)
        };
        let mut homes = view.homes(partition).iter().copied();
        homes.find(|&home| is_there(home)) == Some(self.self_tag)
    }

    /// Notes the events of keys that no home has a newer value of.
    async fn note_expired(&self, keys: &[(PartitionId, Bytes)]) {
        let requests = keys.iter().map(|(_, key)| Request {
            key: key.clone(),
            action: Action::Summary,
            level: Level::Quorum,
            is_sloppy: true,
        });
        let ran = self.coordinator.run(requests.collect()).await;
        for ((_, key), outcome) in keys.iter().zip(ran.outcomes) {
            if outcome == Outcome::Summary(None) {
                self.channels.key_events().note(KeyEvent::Expired, key);
            }
        }
    }
}

/// How late a message about an expired key may be.
const EVERY: Duration = Duration::from_millis(500);
const READS_AT_ONCE: usize = 64;
