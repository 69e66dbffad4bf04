//! Coordinator, replicas and the peer protocol over an in-memory network, in virtual time: wrong clocks,
//! cut links, and replicas that missed writes.

#![cfg(test)]

mod bulk;
mod clocks;
mod edges;
mod failover;
mod flush;
mod hot;
mod large;
mod leases;
mod memory;
mod moments;
mod reach;
#[cfg(feature = "scripts")]
mod released_clients;
mod sloppy;
#[cfg(feature = "scripts")]
mod slow;
mod thrifty;
mod values;
mod values_in_rings;

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate::app::{Doors, Memory, Work, assemble};
use quorate::cluster::membership::{MemoryBoard, MemoryDirectory};
use quorate::config::{Settings, Sources};
use quorate::env::{Clock, Disk, Env, MemoryDisk, SeededRng, SystemClock, Tasks};
use quorate::model::{HashedKey, KeyHasher, Level, Millis, NodeId, NodeTag, Quorum, Record};
use quorate::net::{MemoryNetwork, PeerService};
use quorate::node::consensus::UpdateError;
use quorate::node::coordinator::{Action, Coordinator, Outcome, Request, RequestError};
use quorate::node::gateway::Gateway;
use quorate::node::replica::Replica;
use quorate::node::state::handoff::{self, Handoff, Owed};
use quorate::ring::{Member, Partitions, RingParams, View};
use quorate::store::{Applied, Store};
use tokio::sync::watch;
use tokio::time::Instant;

/// Virtual time, with an adjustable offset for the wall clock.
#[derive(Debug)]
struct SkewedClock {
    started: Instant,
    offset_ms: AtomicI64,
    suspended_ms: AtomicU64,
}

impl Clock for SkewedClock {
    fn wall(&self) -> Millis {
        // Far enough from 1970 for an offset of hours.
        let virtual_ms = i64::try_from(self.started.elapsed().as_millis()).unwrap();
        let ms = 1_800_000_000_000 + virtual_ms + self.offset_ms.load(Ordering::Relaxed);
        Millis(u64::try_from(ms).unwrap())
    }

    fn since_boot(&self) -> Option<Duration> {
        Some(
            self.started.elapsed()
                + Duration::from_millis(self.suspended_ms.load(Ordering::Relaxed)),
        )
    }

    fn monotonic(&self) -> Instant {
        SystemClock.monotonic()
    }
}

struct Node {
    id: NodeId,
    tag: NodeTag,
    clock: Arc<SkewedClock>,
    store: Arc<Store>,
    replica: Arc<Replica>,
    coordinator: Coordinator,
    gateway: Gateway,
    handoff: Arc<Handoff>,
    view: watch::Sender<Arc<View>>,
    owed: watch::Sender<Arc<Owed>>,
    /// The tasks of this node only: stopping them kills the node.
    tasks: Tasks,
    disk: Arc<MemoryDisk>,
    parts: quorate::app::Node,
}

struct Ring {
    nodes: Vec<Node>,
    network: MemoryNetwork,
    hasher: KeyHasher,
    partitions: Partitions,
    view: Arc<View>,
    quorum: Quorum,
    is_sloppy: bool,
    /// What nodes do in the background, if they start from now on.
    works: &'static [Work],
    started: Instant,
    tasks: Tasks,
}

/// The settings of a node, as an operator would give them.
fn settings(id: &NodeId, quorum: Quorum) -> Settings {
    let set = [
        "cluster=test".to_owned(),
        format!("node={id}"),
        // These files are never read: an in-memory network has no certificates.
        "ca_file=none".to_owned(),
        "cert_file=none".to_owned(),
        "key_file=none".to_owned(),
        "partitions=64".to_owned(),
        format!("n={}", quorum.n()),
        format!("r={}", quorum.r()),
        format!("w={}", quorum.w()),
        "request_timeout=1s".to_owned(),
        "hint_max_bytes=100000".to_owned(),
        "hint_window=1h".to_owned(),
        "cache=all".to_owned(),
        "persist=off".to_owned(),
        "hint_replay_bytes_per_s=1MiB".to_owned(),
    ];
    let sources = Sources {
        set: set.to_vec(),
        ..Sources::default()
    };
    Settings::load(&sources).unwrap().settings
}

impl Ring {
    fn new(count: u8, r: u8, w: u8) -> Self {
        Self::with_delay(count, r, w, Duration::from_millis(1))
    }

    fn with_delay(count: u8, r: u8, w: u8, delay: Duration) -> Self {
        let zones = vec![""; usize::from(count)];
        Self::in_zones(&zones, Quorum::new(count, r, w).unwrap(), delay)
    }

    /// Creates one node for each entry, in that zone.
    fn in_zones(zones: &[&str], quorum: Quorum, delay: Duration) -> Self {
        let tasks = Tasks::new();
        let network = MemoryNetwork::new(tasks.clone(), delay);
        let params = RingParams {
            cluster: "test".to_owned(),
            partitions: Partitions::new(64).unwrap(),
            n: quorum.n(),
        };
        let ids = (0..zones.len()).map(|i| format!("n{i}").parse().unwrap());
        let ids: Vec<NodeId> = ids.collect();
        let members = ids.iter().zip(zones).map(|(id, zone)| Member {
            zone: (*zone).to_owned(),
            ..member(id)
        });
        let mut ring = Self {
            nodes: Vec::new(),
            network,
            hasher: KeyHasher::new("test"),
            partitions: params.partitions,
            view: Arc::new(View::new(params, members.collect())),
            quorum,
            is_sloppy: true,
            works: &[Work::Replay],
            started: SystemClock.monotonic(),
            tasks,
        };
        for id in &ids {
            let disk = Arc::new(MemoryDisk::default());
            let node = ring.start(id, Memory::Complete, 1, disk);
            ring.nodes.push(node);
        }
        ring
    }

    fn start(&self, id: &NodeId, memory: Memory, incarnation: u64, disk: Arc<MemoryDisk>) -> Node {
        let tasks = self.tasks.child();
        let clock = Arc::new(SkewedClock {
            started: self.started,
            offset_ms: AtomicI64::new(0),
            suspended_ms: AtomicU64::new(0),
        });
        let view = watch::Sender::new(Arc::clone(&self.view));
        let directory = MemoryDirectory::new(
            id.clone(),
            incarnation,
            view.clone(),
            MemoryBoard::default(),
        );
        let doors = Doors {
            env: Env {
                clock: Arc::clone(&clock) as Arc<dyn Clock>,
                rng: SeededRng::from_seed(1),
                tasks: tasks.clone(),
                disk: Arc::clone(&disk) as Arc<dyn Disk>,
            },
            transport: Arc::new(self.network.transport(id.tag())),
            directory: Arc::new(directory),
            certificate_until: watch::Sender::new(None).subscribe(),
            memory_limit: Arc::default(),
            memory,
        };
        let mut node = assemble(&settings(id, self.quorum), doors).unwrap();
        let service = Arc::clone(&node.peer_server) as Arc<dyn PeerService>;
        self.network.connect(id.tag(), service);
        node.start(self.works);
        let status = node.status.clone();
        Node {
            id: id.clone(),
            tag: id.tag(),
            clock,
            store: status.store,
            replica: status.replica,
            coordinator: status.coordinator,
            gateway: status.gateway,
            handoff: status.handoff,
            view,
            owed: node.owed.clone(),
            parts: node,
            tasks,
            disk,
        }
    }

    /// Restarts a node with only this record in memory. It is syncing, not complete.
    fn restart(&mut self, node: usize, held: Option<&Record>) {
        let id = self.nodes[node].id.clone();
        self.nodes[node].tasks.stop();
        let disk = Arc::clone(&self.nodes[node].disk);
        self.nodes[node] = self.start(&id, Memory::Lost, 2, disk);
        if let Some(held) = held {
            let applied = self.nodes[node]
                .store
                .apply(self.key(), held.into(), Millis(0));
            std::assert_matches!(applied, Applied::Applied { .. });
        }
    }

    fn key(&self) -> HashedKey<'static> {
        let hash = self.hasher.hash(b"key");
        HashedKey {
            bytes: b"key",
            hash,
            partition: self.partitions.of(hash),
        }
    }

    async fn run_at(&self, level: Level, node: usize, action: Action) -> Outcome {
        let request = Request {
            key: Bytes::from_static(b"key"),
            action,
            level,
            is_sloppy: self.is_sloppy,
        };
        let coordinator = &self.nodes[node].coordinator;
        coordinator.run(vec![request]).await.outcomes.pop().unwrap()
    }

    async fn run(&self, node: usize, action: Action) -> Outcome {
        self.run_at(Level::Quorum, node, action).await
    }

    async fn set(&self, node: usize, value: &'static str) -> Outcome {
        let value = Bytes::from_static(value.as_bytes());
        self.run(node, Action::set(value, None)).await
    }

    async fn get(&self, node: usize) -> Option<Bytes> {
        match self.run(node, Action::Get).await {
            Outcome::Value(value) => value,
            other => panic!("{other:?}"),
        }
    }

    /// The record in a node's own store.
    fn held(&self, node: usize) -> Option<Record> {
        let now = self.nodes[node].clock.wall();
        self.nodes[node].store.read(self.key(), now, |record| {
            record.map(|record| record.to_record())
        })
    }

    /// The first node of the key's preference list.
    fn first_home(&self) -> usize {
        let home = self.view.homes(self.key().partition)[0];
        let is_home = |node: &Node| node.tag == home;
        self.nodes.iter().position(is_home).unwrap()
    }

    /// Cuts a node off, in both directions.
    fn isolate(&self, node: usize) {
        self.others(node, |network, a, b| network.cut(a, b));
    }

    fn heal(&self, node: usize) {
        self.others(node, |network, a, b| network.heal(a, b));
    }

    fn others(&self, node: usize, change: impl Fn(&MemoryNetwork, NodeTag, NodeTag)) {
        let tag = self.nodes[node].tag;
        for other in self.nodes.iter().filter(|other| other.tag != tag) {
            change(&self.network, tag, other.tag);
            change(&self.network, other.tag, tag);
        }
    }
}

fn member(id: &NodeId) -> Member {
    Member::new(id.clone())
}

/// Waits until all messages in transit have arrived.
async fn settle() {
    tokio::time::sleep(Duration::from_secs(3)).await;
}

fn value(text: &'static str) -> Option<Bytes> {
    Some(Bytes::from_static(text.as_bytes()))
}

#[tokio::test(start_paused = true)]
async fn a_later_write_wins_although_an_earlier_one_had_a_fast_clock() {
    for offset_ms in [5_000, -5_000] {
        let ring = Ring::new(3, 2, 2);
        ring.nodes[1]
            .clock
            .offset_ms
            .store(offset_ms, Ordering::Relaxed);
        for (node, text) in [(1, "first"), (0, "second"), (1, "third"), (2, "fourth")] {
            assert_eq!(
                ring.set(node, text).await,
                Outcome::Written,
                "offset {offset_ms} ms"
            );
            for reader in 0..3 {
                assert_eq!(ring.get(reader).await, value(text), "offset {offset_ms} ms");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_superseded_by_a_fast_clock_is_retried_with_a_newer_version() {
    // With w = 1 the write can be acknowledged by a replica that has not seen the first one.
    let ring = Ring::new(3, 3, 1);
    ring.nodes[1]
        .clock
        .offset_ms
        .store(5_000, Ordering::Relaxed);
    ring.isolate(1);
    assert_eq!(ring.set(1, "first").await, Outcome::Written);
    ring.heal(1);
    assert_eq!(ring.set(0, "second").await, Outcome::Written);
    settle().await;
    for node in 0..3 {
        assert_eq!(ring.get(node).await, value("second"), "node {node}");
    }
    let restamped = &ring.nodes[0].coordinator.stats().superseded_writes;
    assert_eq!(restamped.load(Ordering::Relaxed), 1);
}

#[tokio::test(start_paused = true)]
async fn a_clock_beyond_the_limit_is_refused_and_not_adopted() {
    let ring = Ring::new(3, 2, 2);
    ring.nodes[1]
        .clock
        .offset_ms
        .store(3_600_000, Ordering::Relaxed);
    let Outcome::Failed(error @ RequestError::Write(_)) = ring.set(1, "from the future").await
    else {
        panic!("two of three replicas refuse it")
    };
    assert!(
        error.to_string().contains("clock is too far ahead"),
        "{error}"
    );
    assert_eq!(ring.set(0, "now").await, Outcome::Written);
    assert_eq!(ring.get(2).await, value("now"));
}

#[tokio::test(start_paused = true)]
async fn a_node_an_hour_behind_gets_an_error_and_does_not_affect_others() {
    let ring = Ring::new(3, 2, 2);
    ring.nodes[1]
        .clock
        .offset_ms
        .store(-3_600_000, Ordering::Relaxed);
    assert_eq!(ring.set(0, "now").await, Outcome::Written);
    // Its write would need a newer version than the others hold, but it does not accept their clocks.
    let Outcome::Failed(error) = ring.set(1, "then").await else {
        panic!("it is refused")
    };
    assert!(error.to_string().contains("clock"), "{error}");
    assert_eq!(ring.set(2, "later").await, Outcome::Written);
    assert_eq!(ring.get(0).await, value("later"));
}

#[tokio::test(start_paused = true)]
async fn a_stale_replica_is_repaired_before_the_answer() {
    let ring = Ring::new(3, 2, 2);
    ring.set(0, "old").await;
    settle().await;
    ring.isolate(2);
    assert_eq!(ring.set(0, "new").await, Outcome::Written);
    settle().await;
    ring.heal(2);
    assert_eq!(
        ring.held(2).map(|record| record.body),
        Some(quorate::model::Body::Value(value("old").unwrap()))
    );
    // The stale node reads from itself and one more: it must not return its own value.
    assert_eq!(ring.get(2).await, value("new"));
    assert_eq!(ring.held(2), ring.held(0));
}

#[tokio::test(start_paused = true)]
async fn deletes_repair_like_writes() {
    let ring = Ring::new(3, 2, 2);
    ring.set(0, "value").await;
    settle().await;
    ring.isolate(2);
    assert_eq!(ring.run(0, Action::Delete).await, Outcome::Deleted(true));
    settle().await;
    ring.heal(2);
    assert_eq!(ring.get(2).await, None);
    assert_eq!(ring.run(1, Action::Delete).await, Outcome::Deleted(false));
    assert_eq!(
        ring.held(2).map(|record| record.body),
        Some(quorate::model::Body::Tombstone)
    );
}

#[tokio::test(start_paused = true)]
async fn an_expiry_reaches_all_replicas_and_is_undone() {
    let ring = Ring::new(3, 2, 3);
    ring.set(0, "value").await;
    settle().await;
    let at = Some(Millis(ring.nodes[0].clock.wall().0 + 60_000));
    let outcome = ring
        .run(
            1,
            Action::Expire {
                expiry: at.map(Into::into),
            },
        )
        .await;
    assert_eq!(
        outcome,
        Outcome::Expiry {
            existed: true,
            had_end: false
        }
    );
    for node in 0..3 {
        assert_eq!(
            ring.held(node).and_then(|record| record.expiry.at),
            at,
            "node {node}"
        );
    }
    let outcome = ring.run(2, Action::Expire { expiry: None }).await;
    assert_eq!(
        outcome,
        Outcome::Expiry {
            existed: true,
            had_end: true
        }
    );
    ring.run(0, Action::Delete).await;
    let outcome = ring
        .run(
            0,
            Action::Expire {
                expiry: at.map(Into::into),
            },
        )
        .await;
    assert_eq!(
        outcome,
        Outcome::Expiry {
            existed: false,
            had_end: false
        }
    );
}

#[tokio::test(start_paused = true)]
async fn an_expiry_repairs_a_replica_that_holds_an_older_value() {
    let ring = Ring::new(3, 2, 2);
    ring.set(0, "old").await;
    settle().await;
    ring.isolate(2);
    ring.set(0, "new").await;
    settle().await;
    ring.heal(2);
    let at = Some(Millis(ring.nodes[0].clock.wall().0 + 60_000));
    let outcome = ring
        .run(
            2,
            Action::Expire {
                expiry: at.map(Into::into),
            },
        )
        .await;
    assert_eq!(
        outcome,
        Outcome::Expiry {
            existed: true,
            had_end: false
        }
    );
    settle().await;
    assert_eq!(ring.held(2), ring.held(0));
    assert_eq!(ring.get(2).await, value("new"));
}

#[tokio::test(start_paused = true)]
async fn without_a_quorum_a_write_fails_at_the_timeout_with_the_number_of_acknowledgements() {
    let ring = Ring::new(3, 2, 3);
    ring.set(0, "value").await;
    ring.isolate(2);
    let start = SystemClock.monotonic();
    let Outcome::Failed(RequestError::Write(quorum)) = ring.set(0, "other").await else {
        panic!("two of three acknowledge")
    };
    assert_eq!((quorum.need, quorum.got), (3, 2));
    assert!(
        start.elapsed() <= Duration::from_millis(1_100),
        "{:?}",
        start.elapsed()
    );
    assert!(ring.get(0).await.is_some(), "reads at r = 2 go on");
}

#[tokio::test(start_paused = true)]
async fn writes_of_one_key_in_one_batch_keep_their_order() {
    let ring = Ring::new(3, 2, 2);
    let write = |number: usize| Request {
        key: Bytes::from_static(b"key"),
        action: Action::set(Bytes::from(number.to_string()), None),
        level: Level::Quorum,
        is_sloppy: true,
    };
    for round in 0..20 {
        // A competitor writes the same key at the same time.
        let batch = (0..50).map(|number| write(round * 100 + number)).collect();
        let (ran, _) = tokio::join!(ring.nodes[0].coordinator.run(batch), ring.set(1, "other"));
        assert!(
            ran.outcomes
                .iter()
                .all(|outcome| *outcome == Outcome::Written)
        );
        settle().await;
        let last = Bytes::from((round * 100 + 49).to_string());
        let read = ring.get(2).await;
        assert!(read == Some(last) || read == value("other"), "{read:?}");
    }
}
