//! Deletes, and a home node that is unreachable for longer than all retention windows and then returns with
//! old data. Nothing that was deleted or has expired may come back, all homes must converge without a read, and
//! tombstones must be purged in the end.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::env::SeededRng;
use quorate::model::{Level, Quorum};
use quorate::node::coordinator::{Action, Outcome, Request};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use crate::breakage::Breakage;
use crate::cluster::{Cluster, Membership, Memory, PARTITIONS, Plan, REQUEST_MAX, now};
use crate::merging::plain_plan;
use crate::run::{run_seed, spawn};
use crate::world::full;
use crate::world::network::Weather;

/// Why a home is unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Absence {
    Isolated,
    Paused,
    /// Killed, and restarted with the data it held then.
    KilledWithMemory,
    /// Killed, and restarted with older data.
    KilledWithOldMemory,
    KilledWithoutMemory,
}

impl Absence {
    pub(crate) const ALL: [Self; 5] = [
        Self::Isolated,
        Self::Paused,
        Self::KilledWithMemory,
        Self::KilledWithOldMemory,
        Self::KilledWithoutMemory,
    ];
}

/// The result of one run.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) gone: u64,
    pub(crate) reads: u64,
    pub(crate) purged: u64,
    pub(crate) sessions: u64,
    pub(crate) fixed: u64,
    pub(crate) evicted: u64,
}

impl Tally {
    /// Adds the result of another run.
    pub(crate) fn add(&mut self, other: Self) {
        self.gone += other.gone;
        self.reads += other.reads;
        self.purged += other.purged;
        self.sessions += other.sessions;
        self.fixed += other.fixed;
        self.evicted += other.evicted;
    }
}

/// Runs a seed. The error describes the violation.
pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<Tally, String> {
    run_seed(seed, simulate(seed, breakage))
}

struct World {
    cluster: Arc<Mutex<Cluster>>,
    rng: SeededRng,
    is_sloppy: bool,
    /// Nodes evict: a key may be missing.
    is_full: bool,
    victim: usize,
    /// The victim's clocks stand still while it is paused, or are wrong when it starts again.
    has_bad_clock: bool,
    tally: Tally,
}

async fn simulate(seed: u64, breakage: Option<Breakage>) -> Result<Tally, String> {
    let rng = SeededRng::from_seed(seed ^ 0x7a6f_6d62);
    let nodes = 3 + (rng.next_u64() % 3) as u8;
    let plan = Plan {
        quorum: Quorum::majority(3).expect("two of three"),
        breakage,
        hint_window: Duration::from_secs(5),
        timeout: REQUEST_MAX,
        partitions: PARTITIONS,
        // Breakages are searched for without a limit: their seeds are known.
        memory: full::memory_of_seed(seed).filter(|_| breakage.is_none()),
        has_small: false,
        has_ring_changes: false,
        ..plain_plan()
    };
    let cluster = Cluster::start(seed, nodes, plan).with_sidecars(seed, plan.breakage.is_none());
    let victim = (rng.next_u64() % u64::from(nodes)) as usize;
    let absence = Absence::ALL[(seed % 5) as usize];
    let mut world = World {
        cluster: Arc::new(Mutex::new(cluster)),
        is_sloppy: rng.fraction() < 0.5,
        is_full: plan.memory.is_some(),
        rng,
        victim,
        has_bad_clock: (seed / 5) % 2 == 1,
        tally: Tally::default(),
    };
    sleep(Duration::from_secs(5)).await;
    // Old values, which must not come back after they have been deleted.
    for key in 0..KEYS {
        world.write(key, "old", None, false).await;
    }
    sleep(Duration::from_secs(2)).await;
    world.cluster().remember(victim);
    for key in 0..KEYS / 4 {
        world.write(key, "old again", None, false).await;
    }
    sleep(Duration::from_secs(1)).await;

    world.leave(absence);
    let gone = world.delete().await;
    world.cluster().network.lock().weather = Weather {
        loss: 0.02,
        ..Weather::USUAL
    };
    // Longer than the TTL of the values, and than hints and tombstones are kept.
    let away = plan.tombstone_age() * 2 + Duration::from_secs(world.rng.next_u64() % 60);
    let filling = full::fill(Arc::clone(&world.cluster), plan.memory, seed, now() + away);
    spawn(filling);
    world.watch(&gone, away).await?;
    world.come_back(absence);
    world.cluster().network.lock().weather = Weather::USUAL;
    // A node that has evicted records which others keep publishes no digests for a minute.
    let periods = 1 + u32::from(world.is_full);
    world.watch(&gone, AGREEMENT_MAX * periods).await?;
    world.check(&gone).await?;
    // Without faults tombstones are purged, and still nothing comes back.
    world.watch(&gone, plan.tombstone_age() + PURGE_MAX).await?;
    world.check(&gone).await?;
    let left = world.cluster().tombstones();
    if left > 0 {
        return Err(format!("{left} tombstones are still there"));
    }
    for node in 0..usize::from(nodes) {
        let running = world.cluster().kept_alike(node);
        if let Some((_, anti_entropy)) = running {
            let report = anti_entropy.report("");
            world.tally.purged += report.tombstones_purged;
            world.tally.sessions += report.sessions;
            world.tally.fixed += report.fixed;
        }
    }
    let evicted = world.cluster().evicted();
    world.tally.evicted = evicted;
    Ok(world.tally)
}

impl World {
    fn cluster(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A random node; on request not the one that is away.
    fn node(&self, without_victim: bool) -> usize {
        let nodes = self.cluster().nodes.len() as u64;
        loop {
            let node = (self.rng.next_u64() % nodes) as usize;
            if !without_victim || node != self.victim {
                return node;
            }
        }
    }

    async fn request(
        &self,
        node: usize,
        key: usize,
        action: Action,
        level: Level,
    ) -> Option<Outcome> {
        let door = self.cluster().client_door(node)?;
        let request = Request {
            key: Bytes::from(name(key)),
            action,
            level,
            is_sloppy: self.is_sloppy,
        };
        door.run(request).await
    }

    /// Retries a write until it is acknowledged.
    async fn write(&self, key: usize, value: &'static str, ttl: Option<Duration>, is_away: bool) {
        for _ in 0..ATTEMPTS {
            let node = self.node(is_away);
            let action = Action::set(Bytes::from_static(value.as_bytes()), ttl.map(Into::into));
            let outcome = self.request(node, key, action, Level::Quorum).await;
            if matches!(outcome, Some(Outcome::Written)) {
                return;
            }
        }
        panic!("{} cannot be written", name(key));
    }

    /// Deletes every other key, and replaces some of them by a value that soon expires. Returns the keys that
    /// must be gone.
    async fn delete(&mut self) -> BTreeSet<usize> {
        let mut gone = BTreeSet::new();
        for key in (0..KEYS).step_by(2) {
            if key % 8 == 0 {
                self.write(key, "short", Some(TTL), true).await;
                gone.insert(key);
                continue;
            }
            for _ in 0..ATTEMPTS {
                let node = self.node(true);
                let outcome = self.request(node, key, Action::Delete, Level::Quorum).await;
                if matches!(outcome, Some(Outcome::Deleted(_))) {
                    gone.insert(key);
                    break;
                }
            }
        }
        self.tally.gone += gone.len() as u64;
        sleep(TTL).await;
        gone
    }

    fn leave(&self, absence: Absence) {
        let mut cluster = self.cluster();
        let (victim, nodes) = (self.victim, cluster.nodes.len());
        match absence {
            Absence::Isolated => {
                for other in (0..nodes).filter(|other| *other != victim) {
                    cluster.cut(victim, other, true);
                    cluster.cut(other, victim, true);
                }
            }
            Absence::Paused => {
                cluster.network.set_paused(cluster.tag(victim), true);
                cluster.nodes[victim].clock.set_still(self.has_bad_clock);
            }
            _ => {
                cluster.kill(victim);
                if self.has_bad_clock {
                    let offset = i64::try_from(self.rng.next_u64() % 18_000).unwrap() - 9_000;
                    cluster.nodes[victim].clock.set_offset(offset);
                }
            }
        }
    }

    fn come_back(&self, absence: Absence) {
        let mut cluster = self.cluster();
        let (victim, nodes) = (self.victim, cluster.nodes.len());
        match absence {
            Absence::Isolated => {
                for other in (0..nodes).filter(|other| *other != victim) {
                    cluster.cut(victim, other, false);
                    cluster.cut(other, victim, false);
                }
            }
            Absence::Paused => {
                cluster.nodes[victim].clock.set_still(false);
                cluster.network.set_paused(cluster.tag(victim), false);
            }
            Absence::KilledWithMemory => cluster.start_node(victim, &Memory::Kept),
            Absence::KilledWithOldMemory => cluster.start_node(victim, &Memory::Earlier),
            Absence::KilledWithoutMemory => cluster.start_node(victim, &Memory::Nothing),
        }
    }

    /// For some time, reads keys that must be gone, through nodes that are reachable.
    async fn watch(&mut self, gone: &BTreeSet<usize>, time: Duration) -> Result<(), String> {
        let until = now() + time;
        while now() < until {
            sleep(Duration::from_millis(1_500)).await;
            let at = usize::try_from(self.rng.next_u64()).unwrap_or(0) % gone.len();
            let key = *gone.iter().nth(at).expect("within the set");
            let node = self.node(false);
            let is_reachable = self.is_reachable(node);
            if is_reachable {
                self.read(node, key, Level::Quorum).await?;
            }
        }
        Ok(())
    }

    fn is_reachable(&self, node: usize) -> bool {
        let cluster = self.cluster();
        let tag = cluster.tag(node);
        cluster.network.is_connected(tag, tag)
    }

    async fn read(&mut self, node: usize, key: usize, level: Level) -> Result<(), String> {
        let outcome = self.request(node, key, Action::Get, level).await;
        self.tally.reads += 1;
        match outcome {
            Some(Outcome::Value(Some(value))) => Err(format!(
                "{} is back at level {level} on n{node}: {value:?}",
                name(key)
            )),
            _ => Ok(()),
        }
    }

    /// Reads a key that must exist. Retries, because the network sometimes loses a message.
    async fn find(&self, node: usize, key: usize) -> Result<(), String> {
        for _ in 0..ATTEMPTS {
            match self.request(node, key, Action::Get, Level::Quorum).await {
                Some(Outcome::Value(Some(_))) => return Ok(()),
                Some(Outcome::Value(None)) if self.is_full => return Ok(()),
                // Without a reply, the proxy has died.
                None | Some(Outcome::Failed(_)) => {}
                other => return Err(format!("{} is lost: {other:?}", name(key))),
            }
        }
        Err(format!("{} cannot be read", name(key)))
    }

    /// After enough time without faults: all homes hold the same, and no node returns a deleted key.
    async fn check(&mut self, gone: &BTreeSet<usize>) -> Result<(), String> {
        let difference = self.cluster().difference();
        if let Some(difference) = difference {
            return Err(format!("homes still differ: {difference}"));
        }
        let nodes = self.cluster().nodes.len();
        for node in 0..nodes {
            for key in 0..KEYS {
                if gone.contains(&key) {
                    self.read(node, key, Level::One).await?;
                } else {
                    self.find(node, key).await?;
                }
            }
        }
        Ok(())
    }
}

/// Corrupts a record in one home's memory, and checks that this is detected, counted and repaired.
pub(crate) fn damage(seed: u64) -> Result<(), String> {
    run_seed(seed, simulate_damage(seed))
}

async fn simulate_damage(seed: u64) -> Result<(), String> {
    let plan = Plan {
        quorum: Quorum::majority(3).expect("two of three"),
        breakage: None,
        membership: Membership::Oracle,
        hint_window: Duration::from_secs(3_600),
        timeout: REQUEST_MAX,
        partitions: PARTITIONS,
        memory: None,
        has_small: false,
        has_ring_changes: false,
        has_all_changes: false,
    };
    let world = World {
        has_bad_clock: false,
        cluster: Arc::new(Mutex::new(Cluster::start(seed, 3, plan))),
        rng: SeededRng::from_seed(seed),
        is_sloppy: true,
        is_full: false,
        victim: 0,
        tally: Tally::default(),
    };
    sleep(Duration::from_secs(5)).await;
    for key in 0..KEYS {
        world.write(key, "value", None, false).await;
    }
    sleep(Duration::from_secs(30)).await;
    let key = name(usize::try_from(seed).unwrap_or(0) % KEYS);
    let (store, anti_entropy) = world.cluster().kept_alike(1).expect("it is up");
    let whole = world.cluster().hashed(key.as_bytes());
    let states = store.states(whole.partition, quorate::model::Epoch::default());
    let is_altered = store.alter(whole, |bytes| {
        // The stamp, the key or the value.
        let at = usize::try_from(world.rng.next_u64()).unwrap_or(0) % bytes.len();
        bytes[at] ^= 1 << (seed % 8);
    });
    assert!(is_altered, "all keys are there");
    sleep(Duration::from_secs(400)).await;
    if anti_entropy.report("").damaged_records != 1 {
        return Err("the damage was not counted".to_owned());
    }
    let healed = store.states(whole.partition, quorate::model::Epoch::default());
    let sorted = |mut states: Vec<(u64, u64)>| {
        states.sort_unstable();
        states
    };
    if sorted(healed) != sorted(states) {
        return Err("the damage was not healed".to_owned());
    }
    let value = store.read(whole, quorate::model::Millis(0), |record| {
        record.and_then(|record| record.value.map(<[u8]>::to_vec))
    });
    match value.as_deref() {
        Some(b"value") => Ok(()),
        other => Err(format!("healed to {other:?}")),
    }
}

fn name(key: usize) -> String {
    format!("key-{key}")
}

const KEYS: usize = 32;
const TTL: Duration = Duration::from_secs(4);
const ATTEMPTS: usize = 50;
/// Up to four digest epochs, a repair session and one more epoch take less than 40 seconds.
const AGREEMENT_MAX: Duration = Duration::from_secs(60);
/// Homes must agree for a minute before they purge.
const PURGE_MAX: Duration = Duration::from_secs(90);
