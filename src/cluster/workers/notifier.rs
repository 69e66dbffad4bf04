//! Sends keyspace notifications, and finds the keys that have expired.
//!
//! Each home tells its own subscribers that a key has expired, and the first home also tells those of the nodes that are
//! not homes. A home gets a write before the events of that write, so its subscribers see `expired` before them.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use futures_util::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::sleep;

use quorate_core::model::{Database, HashedKey, Level, Millis, NodeTag, PartitionId, lock};
use quorate_core::ring::View;
use quorate_env::until_tick;
use quorate_node::context::NodeContext;
use quorate_node::coordinator::{Action, Coordinator, Outcome, Request};
use quorate_node::replica::Replica;
use quorate_node::state::pubsub::{Audience, Channels, KeyEvent};
use quorate_protocol::ClientSettings;
use quorate_store::{ExpiredKey, ExpiryObserver, Store};

/// The tasks that send the notifications of one node.
#[derive(Debug)]
pub struct Notifier {
    /// The node.
    pub node: NodeContext,
    /// The records.
    pub store: Arc<Store>,
    /// Knows the clock of the cluster.
    pub replica: Arc<Replica>,
    /// The subscribers on this node, and the events.
    pub channels: Arc<Channels>,
    /// Reads keys, and reaches the subscribers on other nodes.
    pub coordinator: Coordinator,
    /// Say for which keys stand-ins count.
    pub settings: watch::Receiver<ClientSettings>,
}

impl Notifier {
    /// Sends messages about events, for as long as the environment's tasks run.
    pub fn send(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            loop {
                let messages = self.channels.key_events().next().await;
                let now = self.node.env.clock.monotonic();
                for (_, message) in &messages {
                    self.channels
                        .publish(message.kind, &message.channel, &message.text, now);
                    // With very many patterns, each message takes about a millisecond.
                    tokio::task::yield_now().await;
                }
                self.coordinator.broadcast().publish_all(&messages).await;
            }
        })
    }

    /// Finds keys that have expired, for as long as the environment's tasks run.
    pub fn find_expired(self: Arc<Self>) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            if self.node.neighbours.is_proxy() {
                // It holds no keys.
                return std::future::pending().await;
            }
            let events = self.channels.key_events();
            let recent = Arc::new(Mutex::new(Arc::clone(&self.node.view.borrow())));
            self.store.observe_expiries(Box::new(Overwrites {
                notifier: Arc::downgrade(&self),
                view: Arc::clone(&recent),
            }));
            let mut after = self.now();
            loop {
                sleep(until_tick(&*self.node.env.clock, EVERY)).await;
                let view = Arc::clone(&self.node.view.borrow());
                *lock(&recent) = Arc::clone(&view);
                let now = Millis(self.now().0.saturating_sub(LAG_MS)).max(after);
                let watches = self
                    .node
                    .leases()
                    .map(|leases| &leases.watches)
                    .filter(|watches| watches.is_logging());
                if events.wants(KeyEvent::Expired) || watches.is_some() {
                    for group in 0..self.store.groups() {
                        let mut expired = self.store.expired(group, after, now);
                        if let Some(watches) = watches {
                            expired
                                .iter()
                                .for_each(|found| watches.log(&found.key, None));
                            let log = |key: &[u8]| watches.log(key, None);
                            self.store.visit_expired_fields(group, after, now, log);
                        }
                        expired.retain(|found| {
                            events.wants(KeyEvent::Expired)
                                && self.audience(&view, found.partition).is_some()
                        });
                        for some in expired.chunks(READS_AT_ONCE) {
                            self.note_expired(&view, some).await;
                        }
                        // Requests come first.
                        tokio::task::yield_now().await;
                    }
                }
                after = now;
            }
        })
    }

    fn now(&self) -> Millis {
        self.replica.clock.read(self.node.env.clock.wall()).millis()
    }

    /// Whom this node tells that a key of a partition has expired.
    fn audience(&self, view: &View, partition: PartitionId) -> Option<Audience> {
        let is_there = |home: NodeTag| {
            home == self.node.self_tag || view.member(home).is_some_and(|member| member.reachable)
        };
        let homes = view.homes(partition);
        let is_first = homes.iter().find(|&&home| is_there(home)) == Some(&self.node.self_tag);
        if is_first {
            Some(Audience::NonHomes(partition))
        } else {
            homes.contains(&self.node.self_tag).then_some(Audience::Own)
        }
    }

    fn note(&self, view: &View, partition: PartitionId, key: &[u8]) {
        let events = self.channels.key_events();
        if events.wants(KeyEvent::Expired)
            && let Some(audience) = self.audience(view, partition)
        {
            events.note_for(audience, KeyEvent::Expired, key);
        }
    }

    /// Notes the events of these keys, unless this node has missed a write from before their expiry.
    async fn note_expired(&self, view: &View, keys: &[ExpiredKey]) {
        let requests = keys.iter().map(|found| Request {
            key: found.key.clone(),
            action: Action::Summary,
            level: Level::Quorum,
            is_sloppy: self
                .settings
                .borrow()
                .allows_stand_ins(Database::split(&found.key).1),
        });
        let mut requests = Vec::from_iter(requests).into_iter();
        let mut outcomes = self.coordinator.stream(&mut requests, usize::MAX);
        outcomes.omit_events();
        for found in keys {
            if let Some(Outcome::Summary(live)) = outcomes.next().await
                && live.is_none_or(|live| live.stamp.value.hlc.millis() >= found.at)
            {
                self.note(view, found.partition, &found.key);
            }
        }
    }
}

#[derive(Debug)]
struct Overwrites {
    /// Weak, because it holds the store that holds this.
    notifier: Weak<Notifier>,
    /// A recent view of the ring. Waiting for the ring's own lock while holding that of a key could deadlock.
    view: Arc<Mutex<Arc<View>>>,
}

impl ExpiryObserver for Overwrites {
    fn on_overwritten(&self, key: HashedKey<'_>) {
        if let Some(notifier) = self.notifier.upgrade() {
            notifier.note(&lock(&self.view), key.partition, key.bytes);
        }
    }
}

/// Scans stay so far behind the clock: a value with a short TTL may expire on its way to a home.
const LAG_MS: u64 = 100;
/// How late a message about an expired key may be.
const EVERY: Duration = Duration::from_millis(500);
const READS_AT_ONCE: usize = 64;
