//! Two nodes that both hold all partitions. The test controls their clock and their digest epochs.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate::app::{Doors, Memory, Node, Work, assemble};
use quorate::cluster::anti_entropy::AntiEntropy;
use quorate::cluster::membership::{Directory, Load, MemoryBoard, MemoryDirectory};
use quorate::config::{Settings, Sources};
use quorate::env::{Clock, Disk, Env, MemoryDisk, SeededRng, SystemClock, Tasks};
use quorate::model::{
    Epoch, HashedKey, HlcTime, KeyHasher, Millis, NodeId, NodeTag, Record, Version,
};
use quorate::net::{MemoryNetwork, PeerService};
use quorate::node::state::handoff::Owed;
use quorate::ring::{Member, Partitions, Phase, RingParams, View};
use quorate::store::Store;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

pub struct Pair {
    pub sides: [Side; 2],
    pub network: MemoryNetwork,
    pub partitions: Partitions,
    clock: Arc<ManualClock>,
    hasher: KeyHasher,
    view: watch::Sender<Arc<View>>,
    board: MemoryBoard,
}

pub struct Side {
    pub id: NodeId,
    pub store: Arc<Store>,
    pub anti_entropy: Arc<AntiEntropy>,
    node: Node,
}

#[derive(Debug)]
struct ManualClock(AtomicU64);

impl Clock for ManualClock {
    fn wall(&self) -> Millis {
        Millis(self.0.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> Instant {
        SystemClock.monotonic()
    }
}

impl Pair {
    /// Two empty replicas with this number of partitions. `a` is the lower name.
    pub fn new(partitions: u32, bytes_per_s: u64) -> Self {
        let tasks = Tasks::new();
        let network = MemoryNetwork::new(tasks.clone(), Duration::from_micros(50));
        let clock = Arc::new(ManualClock(AtomicU64::new(START_MS)));
        let partitions = Partitions::new(partitions).unwrap();
        let params = RingParams {
            cluster: "pair".to_owned(),
            partitions,
            n: 2,
        };
        let ids = ["a", "b"].map(|name| name.parse::<NodeId>().unwrap());
        let view = Arc::new(View::new(params, ids.iter().map(member).collect()));
        let view = watch::Sender::new(view);
        let board = MemoryBoard::default();
        let hasher = KeyHasher::new("pair");
        let sides = ids.map(|id| {
            let directory = MemoryDirectory::new(id.clone(), 1, view.clone(), board.clone());
            let doors = Doors {
                env: Env {
                    clock: Arc::clone(&clock) as Arc<dyn Clock>,
                    rng: SeededRng::from_seed(id.tag().0),
                    tasks: tasks.clone(),
                    disk: Arc::new(MemoryDisk::default()) as Arc<dyn Disk>,
                },
                transport: Arc::new(network.transport(id.tag())),
                directory: Arc::new(directory),
                certificate_until: watch::Sender::new(None).subscribe(),
                memory_limit: Arc::default(),
                memory: Memory::Complete,
            };
            let mut node = assemble(&settings(&id, partitions, bytes_per_s), doors).unwrap();
            network.connect(
                id.tag(),
                Arc::clone(&node.peer_server) as Arc<dyn PeerService>,
            );
            node.start(&[Work::AntiEntropy]);
            Side {
                id,
                store: Arc::clone(&node.status.store),
                anti_entropy: Arc::clone(&node.status.anti_entropy),
                node,
            }
        });
        Self {
            sides,
            network,
            partitions,
            clock,
            hasher,
            view,
            board,
        }
    }

    pub fn tag(&self, side: usize) -> NodeTag {
        self.sides[side].id.tag()
    }

    /// A new service of a side, as after a restart: it has read no states for comparisons.
    pub fn service(&self, side: usize) -> Arc<dyn PeerService> {
        self.sides[side].node.new_peer_server()
    }

    /// Replaces the service of a side.
    pub fn serve(&self, side: usize, service: Arc<dyn PeerService>) {
        self.network.connect(self.tag(side), service);
    }

    pub fn now(&self) -> Millis {
        self.clock.wall()
    }

    /// The version of a write made now.
    pub fn version(&self, counter: u64) -> Version {
        Version {
            hlc: HlcTime(HlcTime::from_millis(self.now()).0 + counter),
            node: NodeTag(7),
        }
    }

    pub fn hashed<'a>(&self, key: &'a [u8]) -> HashedKey<'a> {
        let hash = self.hasher.hash(key);
        HashedKey {
            bytes: key,
            hash,
            partition: self.partitions.of(hash),
        }
    }

    pub fn put(&self, side: usize, key: &str, record: &Record) {
        let key = self.hashed(key.as_bytes());
        self.sides[side].store.apply(key, record.into(), self.now());
    }

    pub fn held(&self, side: usize, key: &str) -> Option<Record> {
        let key = self.hashed(key.as_bytes());
        let store = &self.sides[side].store;
        store.read(key, Millis(0), |record| {
            record.map(|record| record.to_record())
        })
    }

    /// Ends the current digest epoch on both sides.
    pub fn pass_epoch(&self) {
        let epoch = u64::try_from(Epoch::DURATION.as_millis()).unwrap();
        self.clock.0.fetch_add(epoch, Ordering::Relaxed);
        let epoch = Epoch::of(self.now()).before();
        for side in &self.sides {
            for group in 0..side.store.groups() {
                side.store.roll(group, epoch, self.now());
            }
        }
        for side in &self.sides {
            side.node.epoch.send_replace(epoch);
        }
    }

    /// The same, and waits until each side has received the other's digests.
    pub async fn pass(&self) {
        self.pass_epoch();
        sleep(Duration::from_millis(700)).await;
    }

    /// Sets the members of the ring, and whether each is reachable.
    pub fn set_members(&self, members: &[(&str, bool)]) {
        let members = members.iter().map(|(name, reachable)| Member {
            reachable: *reachable,
            ..member(&name.parse().unwrap())
        });
        let view = self.view.borrow().update(members.collect());
        self.view.send_replace(Arc::new(view));
    }

    /// Begins a stable epoch of the ring, with members that are all reachable.
    pub fn turn(&self, epoch: u64, names: &[&str]) {
        self.turn_to(epoch, Phase::Stable, names);
    }

    /// The same in any phase.
    pub fn turn_to(&self, epoch: u64, phase: Phase, names: &[&str]) {
        let members = names.iter().map(|name| member(&name.parse().unwrap()));
        let view = self.view.borrow().turn(epoch, phase, members.collect());
        self.view.send_replace(Arc::new(view));
    }

    /// Publishes for a node which epoch of the ring it acts by, and whether it is syncing.
    pub fn publish(&self, name: &str, ring: u64, is_syncing: bool) {
        let directory = MemoryDirectory::new(
            name.parse().unwrap(),
            1,
            self.view.clone(),
            self.board.clone(),
        );
        directory.publish_load(Load {
            ring,
            is_syncing,
            ..Load::default()
        });
    }

    /// Whether a side is a home of a key.
    pub fn is_home(&self, side: usize, key: &str) -> bool {
        let partition = self.hashed(key.as_bytes()).partition;
        self.view
            .borrow()
            .homes(partition)
            .contains(&self.tag(side))
    }

    /// A side has just evicted records that the other one keeps.
    pub fn evict_alone(&self, side: usize) {
        let replica = &self.sides[side].node.status.replica;
        replica.set_evicts_alone(self.now());
    }

    /// Publishes whether some node holds hints for a side.
    pub fn owe(&self, side: usize, is_owed: bool) {
        let owed = [(NodeTag(99), self.tag(side))];
        let owed = Arc::new(Owed::new(owed.into_iter().filter(|_| is_owed)));
        for side in &self.sides {
            side.node.owed.send_replace(Arc::clone(&owed));
        }
    }

    /// Waits until a condition holds, for at most [`PATIENCE`].
    pub async fn until(&self, what: &str, condition: impl Fn() -> bool) {
        let deadline = SystemClock.monotonic() + PATIENCE;
        while !condition() {
            assert!(SystemClock.monotonic() < deadline, "never {what}");
            sleep(Duration::from_millis(10)).await;
        }
    }
}

/// The settings of a side, as an operator would give them.
fn settings(id: &NodeId, partitions: Partitions, bytes_per_s: u64) -> Settings {
    let set = [
        "cluster=pair".to_owned(),
        format!("node={id}"),
        // These files are never read: an in-memory network has no certificates.
        "ca_file=none".to_owned(),
        "cert_file=none".to_owned(),
        "key_file=none".to_owned(),
        format!("partitions={}", partitions.count()),
        "n=2".to_owned(),
        "digest_interval=4s".to_owned(),
        format!("repair_bytes_per_s={bytes_per_s}"),
        "hint_max_bytes=0".to_owned(),
        format!("hint_window={}s", HINT_WINDOW.as_secs()),
    ];
    let sources = Sources {
        set: set.to_vec(),
        ..Sources::default()
    };
    Settings::load(&sources).unwrap().settings
}

fn member(id: &NodeId) -> Member {
    Member::new(id.clone())
}

/// 2027.
const START_MS: u64 = 1_800_000_000_000;
const HINT_WINDOW: Duration = Duration::from_secs(160);
/// About sixty epochs: the hint window, twice the maximum clock drift, and a minute.
pub const TOMBSTONE_AGE: Duration = Duration::from_secs(240);
const PATIENCE: Duration = Duration::from_secs(600);
