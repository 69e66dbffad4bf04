//! Clients mix levels, updates, expiry, flushes, scripts and transactions on the same keys, under all faults. Each
//! seed leaves out random kinds of work and faults, and draws its constants (swarm testing: Groce et al., ISSTA
//! 2012). What must always hold:
//!
//! - **Tagged increments.** Each increment has its own field in a hash, member of a sorted set, or element of a list. In
//!   the end it is there once if its increment was acknowledged, absent if the reply was "not applied", and never twice.
//! - **Refused values.** A value whose `SET NX` got the reply nil or "not applied" is never seen at `quorum` or
//!   above. (A home may briefly hold a value that was proposed but not decided, and a read at `one` may return it.)
//! - **Values that are gone.** Where only updates write, a value that was seen and then replaced or gone is never
//!   seen again, neither by an update nor by a read at `quorum` or above. So no value comes back after its TTL.
//! - **Flushes.** After an acknowledged flush, no read at `quorum` or above returns a value that was written before
//!   the flush began, and no counter continues from one.
//! - **Evictions.** On full nodes values may be missing, but the above holds. (At `quorum` a missing value may be seen
//!   again, because one home may have evicted it and another not.)
//! - **Progress.** When a majority of the nodes is healed and the rest stays broken, requests at every level succeed
//!   within ten seconds on every node of that majority.
//!
//! Reads through a node whose wall clock or hybrid clock is off by more than `max_clock_drift` are not checked: that
//! node decides by its clock what has expired, and it and the others refuse each other's versions. The
//! clock probe corrects such a clock, or stops the node from coordinating, but only if it reaches most nodes.
//! Replies of the other nodes are checked. For the same reason that node is the broken one in
//! **Progress** if the run has such a fault: with a second broken node, keys with both as homes would have no majority.
//!
//! Unlike in `updates`, requests are not duplicated here, because QUIC delivers a request once. With duplicates, an
//! update that was reported as not applied could still be applied by its duplicate.

mod history;
mod work;

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::env::SeededRng;
use quorate::model::{Level, Quorum};
use serde::{Deserialize, Serialize};
use tokio::time::sleep;

use self::history::History;
pub(crate) use self::work::Work;
use self::work::World;
use crate::breakage::Breakage;
use crate::cluster::{Cluster, Membership, Memory, Plan, now};
use crate::ring;
use crate::run::{run_seed, spawn};
use crate::scenario::{Scenario, Variant};
use crate::world::faults::{Fault, Faults};
use crate::world::full;

/// The result of one run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// Requests that had a reply, by kind of work.
    pub(crate) answered: BTreeMap<Work, u64>,
    /// Requests that may or may not have taken effect.
    pub(crate) uncertain: u64,
    pub(crate) flushes: u64,
    pub(crate) evicted: u64,
    /// Runs in which a majority made progress without the other nodes.
    pub(crate) progressed: u64,
    pub(crate) faults: BTreeMap<Fault, u64>,
    pub(crate) virtual_time: Duration,
    pub(crate) trace: u64,
}

impl Tally {
    /// Adds the result of another run.
    pub(crate) fn add(&mut self, other: Self) {
        for (work, count) in other.answered {
            *self.answered.entry(work).or_default() += count;
        }
        for (fault, count) in other.faults {
            *self.faults.entry(fault).or_default() += count;
        }
        self.uncertain += other.uncertain;
        self.flushes += other.flushes;
        self.evicted += other.evicted;
        self.progressed += other.progressed;
        self.virtual_time += other.virtual_time;
    }
}

/// What a seed draws: its constants, its kinds of work and its faults.
#[derive(Debug, Clone)]
struct Swarm {
    nodes: u8,
    works: Vec<Work>,
    faults: Vec<Fault>,
    timeout: Duration,
    partitions: u32,
    batch_max: u64,
    think_ms: u64,
    hint_window: Duration,
}

impl Swarm {
    fn of_seed(seed: u64) -> Self {
        let rng = SeededRng::from_seed(seed ^ 0x0073_7761_726d);
        let below = |bound: u64| rng.next_u64() % bound;
        let mut works: Vec<Work> = Work::ALL.into_iter().filter(|_| below(3) > 0).collect();
        if works.is_empty() {
            works.push(Work::ALL[(seed % 4) as usize]);
        }
        let mut faults: Vec<Fault> = Fault::ALL.into_iter().filter(|_| below(2) > 0).collect();
        faults.retain(|fault| *fault != Fault::Duplication);
        if faults.is_empty() {
            faults.push(Fault::Pause);
        }
        Self {
            nodes: 3 + u8::try_from(below(3)).unwrap_or(0),
            works,
            faults,
            timeout: Duration::from_millis(300 + below(700)),
            partitions: 1 << below(5),
            batch_max: 1 + below(8),
            think_ms: 4 << below(6),
            hint_window: Duration::from_secs(20 + below(3_600)),
        }
    }

    /// The same with only the work that shows a breakage, and with the cluster and the faults of its scenario.
    fn narrowed(mut self, variant: Variant) -> Self {
        if let Some(work) = variant.target().and_then(Work::showing) {
            self.works = vec![work];
        }
        let Some(scenario) = variant.scenario() else {
            return self;
        };
        // A pipeline waits for its slowest key, and requests that overlap prove little.
        let has_pipelines = variant.target() == Some(Breakage::BatchFailureIsAccepted);
        Self {
            nodes: scenario.nodes,
            faults: scenario.faults.to_vec(),
            batch_max: if has_pipelines { 8 } else { 1 },
            think_ms: 4,
            ..self
        }
    }

    fn plan(&self, seed: u64, variant: Variant) -> Plan {
        let tags_every_ms = self.think_ms * self.works.len() as u64;
        Plan {
            quorum: Quorum::majority(3).expect("three"),
            breakage: variant.breakage(),
            // Gossip takes more time than everything else: only one seed in ten uses the real one.
            membership: match seed % 10 {
                9 if variant.scenario().is_none() => Membership::Gossip,
                _ => Membership::Oracle,
            },
            hint_window: self.hint_window,
            timeout: self.timeout,
            partitions: self.partitions,
            // Breakages are searched for without a limit: evictions would explain what they lose.
            // The tagged collections are never evicted. They grow with the rate of tags, and large ones store their names
            // twice: with a tag every 96 ms, they take 200 kB.
            memory: full::memory_of_seed(seed)
                .filter(|_| variant == Variant::Usual)
                .map(|memory| memory * if tags_every_ms < 256 { 256 } else { 64 }),
            has_small: false,
            has_ring_changes: ring::changes_in(seed, variant.target()),
            has_all_changes: variant == Variant::Usual,
        }
    }
}

/// Runs a seed. The error describes the violation.
pub(crate) fn run(seed: u64, variant: Variant) -> Result<Tally, String> {
    run_seed(seed, simulate(seed, variant))
}

async fn simulate(seed: u64, variant: Variant) -> Result<Tally, String> {
    let swarm = Swarm::of_seed(seed).narrowed(variant);
    let scenario = variant.scenario().unwrap_or(Scenario {
        clients: CLIENTS,
        keys: KEYS,
        virtual_time: VIRTUAL_TIME,
        ..Scenario::USUAL
    });
    let started = now();
    let plan = swarm.plan(seed, variant);
    let memory = plan.memory;
    let cluster = Cluster::of_run(seed, swarm.nodes, plan, variant);
    let network = cluster.network.clone();
    network.deliver_once();
    let world = World {
        cluster: Arc::new(Mutex::new(cluster)),
        history: Arc::new(Mutex::new(History::new(memory.is_some()))),
        values: Arc::new(AtomicU64::new(0)),
        works: swarm.works.clone().into(),
        keys: scenario.keys,
        has_short_ttls: variant.target() == Some(Breakage::ExpiredNotWrittenBack),
        batch_max: swarm.batch_max,
        think_ms: swarm.think_ms,
        faults: swarm.faults.clone().into(),
        started,
    };
    rest(&world).await;
    let until = now() + scenario.virtual_time;
    let mut clients: Vec<_> = (0..scenario.clients)
        .map(|client| spawn(world.clone().client(client, seed, until)))
        .collect();
    let filling = full::fill(Arc::clone(&world.cluster), memory, seed, until);
    clients.push(spawn(filling));
    let cluster = Arc::clone(&world.cluster);
    spawn(ring::change_at(scenario.ring_pace, cluster, seed, until));
    let mut faults = Faults::new(seed, swarm.faults.clone()).during(&scenario);
    faults.run(&world.cluster, until).await;
    for client in clients {
        client.await.expect("the client does not panic");
    }
    faults.heal(&mut world.cluster());
    let progressed = progress(&world, seed).await;
    let settled = settle(&world).await;
    let history = world.history();
    // Report what clients saw first: it explains more than a cluster that does not converge.
    let progressed_or_why = progressed.as_ref().map(|_| ());
    history
        .check()
        .and_then(|()| progressed_or_why.map_err(|why| (String::new(), why.clone())))
        .and_then(|()| settled.map_err(|why| (String::new(), why)))
        .map_err(|(key, why)| {
            let timeline = history.timeline(&key, &faults.log);
            format!("{key}: {why}\n{swarm:?}\n{timeline}")
        })?;
    Ok(Tally {
        progressed: u64::from(progressed.is_ok_and(|progressed| progressed)),
        faults: faults.counts,
        evicted: world.cluster().evicted(),
        virtual_time: started.elapsed(),
        trace: network.trace(),
        ..history.tally.clone()
    })
}

/// Waits until every node is up, sees all others and is complete. Returns whether that happened in time.
async fn rest(world: &World) -> bool {
    for _ in 0..600 {
        sleep(Duration::from_millis(100)).await;
        if world.cluster().is_whole() && world.cluster().is_complete() {
            // By then the last started node is a voter.
            sleep(Duration::from_secs(3)).await;
            return true;
        }
    }
    false
}

/// Keeps one node broken when the faults end, and checks that the others make progress at all levels.
async fn progress(world: &World, seed: u64) -> Result<bool, String> {
    let rng = SeededRng::from_seed(seed ^ 0x6c69_7665);

    let nodes = world.cluster().nodes.len();
    // Only one node: with n = 3 a second one could leave some key without a majority.
    let drawn = (rng.next_u64() % nodes as u64) as usize;
    let hurt: Vec<usize> = world.cluster().incomplete().collect();
    let broken = match world.faults.contains(&Fault::ClockHour) {
        true => ASTRAY,
        false => hurt.first().copied().unwrap_or(drawn),
    };
    // A node without its data needs two other homes to copy from. So does a new home.
    let needs_all = hurt.iter().any(|node| *node != broken) || world.cluster().has_ring_changes();
    if needs_all && !rest(world).await {
        return Err(NOT_COMPLETE.to_owned());
    }
    let how = rng.next_u64() % 3;
    {
        let mut cluster = world.cluster();
        match how {
            0 => cluster.kill(broken),
            1 => {
                let tag = cluster.tag(broken);
                cluster.network.set_paused(tag, true);
            }
            _ => (0..nodes).filter(|node| *node != broken).for_each(|node| {
                cluster.cut(broken, node, true);
                cluster.cut(node, broken, true);
            }),
        }
    }

    let mut stuck = Vec::new();
    for node in (0..nodes).filter(|node| *node != broken) {
        for level in [Level::One, Level::Quorum, Level::Linearizable] {
            let begun = now();
            let mut is_done = false;
            while !is_done && begun.elapsed() < PROGRESS_MAX {
                is_done = world.goes_on(node, level).await;
            }
            if !is_done {
                stuck.push(format!("{level} on n{node}"));
            }
        }
    }
    {
        let mut cluster = world.cluster();
        match how {
            0 => cluster.start_node(broken, &Memory::Kept),
            1 => {
                let tag = cluster.tag(broken);
                cluster.network.set_paused(tag, false);
            }
            _ => (0..nodes).filter(|node| *node != broken).for_each(|node| {
                cluster.cut(broken, node, false);
                cluster.cut(node, broken, false);
            }),
        }
    }
    match stuck.is_empty() {
        true => Ok(true),
        false => Err(format!(
            "no progress within {PROGRESS_MAX:?} at: {} (n{broken} is broken, way {how})",
            stuck.join(", ")
        )),
    }
}

/// After all faults are healed: reads the final values of all keys.
async fn settle(world: &World) -> Result<(), String> {
    if !rest(world).await {
        return Err(NOT_COMPLETE.to_owned());
    }
    world.read_all().await
}

const NOT_COMPLETE: &str =
    "some node did not become complete within a minute after the faults ended";
/// The node whose clock `ClockHour` sets.
const ASTRAY: usize = 0;
const CLIENTS: u32 = 5;
const KEYS: usize = 3;
const VIRTUAL_TIME: Duration = Duration::from_secs(45);
const PROGRESS_MAX: Duration = Duration::from_secs(10);
