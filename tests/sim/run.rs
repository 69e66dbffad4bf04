//! One run: a cluster, clients, faults, and the result. Everything is derived from the seed.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::env::SeededRng;
use quorate::model::{Level, Quorum};
use quorate::node::consensus::UpdateError;
use quorate::node::coordinator::{Action, Outcome, Request, RequestError};
use serde::{Deserialize, Serialize};
use tokio::runtime::Runtime;
use tokio::time::{Instant, sleep};
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;

use crate::changes::{self, Change};
use crate::cluster::{Cluster, Door, Membership, PARTITIONS, Plan, REQUEST_MAX, now};
use crate::entropy::seed_this_thread;
use crate::ring;
use crate::scenario::{Scenario, Variant};
use crate::world::faults::{Fault, Faults};
use crate::world::full;
use support::checker::{
    ABSENT, Kind, NEVER, Operation, check_linearizable, check_regular, stale_reads,
};

/// The parameters of a run besides the seed.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Setting {
    pub(crate) level: Level,
    /// Other nodes may stand in for home nodes. Then `quorum` guarantees less: no acknowledged write is lost,
    /// and all nodes converge. Stale reads are allowed, but counted.
    pub(crate) is_sloppy: bool,
    pub(crate) variant: Variant,
    pub(crate) membership: Membership,
    /// The memory limit of each node.
    pub(crate) memory: Option<u64>,
}

impl Setting {
    /// Breakages are searched for in the simplest setting that can show them.
    pub(crate) fn of(seed: u64, variant: Variant) -> Self {
        let Some(breakage) = variant.target() else {
            return Self::of_seed(seed);
        };
        Self {
            level: breakage.level(),
            is_sloppy: breakage.is_of_hints() || breakage.level() == Level::Linearizable,
            variant,
            memory: None,
            ..Self::of_seed(0)
        }
    }

    /// Half of the seeds test `linearizable`, nearly half `quorum`. A few measure how stale reads at `one` are.
    fn of_seed(seed: u64) -> Self {
        let level = match seed % 20 {
            17 => Level::One,
            even if even.is_multiple_of(2) => Level::Linearizable,
            _ => Level::Quorum,
        };
        Self {
            level,
            // At `linearizable` sloppy quorums must make no difference.
            is_sloppy: level == Level::Linearizable || matches!(seed % 40, 3 | 9 | 19 | 29),
            variant: Variant::Usual,
            // Gossip takes more time than everything else: only one seed in ten uses the real one.
            membership: if seed % 20 >= 18 {
                Membership::Gossip
            } else {
                Membership::Oracle
            },
            memory: full::memory_of_seed(seed),
        }
    }
}

impl Setting {
    /// Whether this run tests hints and stand-ins.
    fn is_of_hints(&self) -> bool {
        self.is_sloppy && self.level == Level::Quorum
    }

    /// See [`World::grain`].
    fn grain(&self, quorum: Quorum) -> Duration {
        let is_ordered_by_clocks = quorum.w() == 1;
        Duration::from_millis(if is_ordered_by_clocks { 2 } else { 0 })
    }

    fn scenario(&self, seed: u64) -> Scenario {
        let nodes = 3 + (SeededRng::from_seed(seed).next_u64() % 3) as u8;
        self.variant.scenario().unwrap_or_else(|| Scenario {
            nodes: if self.is_of_hints() { 5 } else { nodes },
            clients: CLIENTS,
            keys: KEYS,
            virtual_time: Duration::from_secs(72),
            ..Scenario::USUAL
        })
    }

    fn plan(&self, seed: u64) -> Plan {
        Plan {
            quorum: match self.variant.target() {
                Some(breakage) => breakage.quorum(),
                None => self.quorum(seed),
            },
            breakage: self.variant.breakage(),
            membership: self.membership,
            hint_window: Duration::from_secs(3_600),
            timeout: REQUEST_MAX,
            partitions: PARTITIONS,
            memory: self.memory,
            has_small: false,
            has_ring_changes: self.membership == Membership::Gossip
                || ring::changes_in(seed, self.variant.target()),
            has_all_changes: self.variant == Variant::Usual,
        }
    }

    /// The quorum sizes, at n = 3.
    fn quorum(&self, seed: u64) -> Quorum {
        let quorum = match seed % 3 {
            0 if self.is_of_hints() => Quorum::new(3, 2, 3),
            1 if self.is_of_hints() => Quorum::new(3, 3, 1),
            _ => Quorum::majority(3),
        };
        quorum.expect("at most three")
    }
}

/// The result of a run.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Report {
    pub(crate) operations: u64,
    pub(crate) answered: u64,
    pub(crate) messages: u64,
    pub(crate) virtual_time: Duration,
    pub(crate) faults: BTreeMap<Fault, u64>,
    /// Reads at level `one` or of sloppy quorums, and how many of them were stale.
    pub(crate) stale: (u64, u64),
    pub(crate) is_sloppy: bool,
    /// Hints stored and replayed.
    pub(crate) hints: (u64, u64),
    pub(crate) evicted: u64,
    /// Epochs of the ring that the nodes have decided by themselves.
    pub(crate) epochs: u64,
    pub(crate) has_gossip: bool,
    /// The changes of the ring that were completed.
    pub(crate) changes: BTreeMap<Change, u64>,
    pub(crate) trace: u64,
}

/// What happened to each key. Calls and ends are ordered by one shared counter.
#[derive(Debug, Default)]
struct History {
    clock: u64,
    of_key: BTreeMap<usize, Vec<Operation>>,
    notes: BTreeMap<(usize, u64), String>,
    answered: u64,
}

impl History {
    /// Turns reads that found nothing into what full nodes promise about them.
    fn allow_evictions(&mut self, setting: &Setting) {
        if setting.memory.is_none() {
            return;
        }
        for operations in self.of_key.values_mut() {
            *operations = match setting.level {
                Level::Linearizable => full::with_evictions(operations),
                _ => full::without_misses(operations),
            };
        }
    }

    /// The number of reads, and how many of them were stale.
    fn stale_reads(&self) -> (u64, u64) {
        let of_keys = self.of_key.values().map(|of_key| stale_reads(of_key));
        of_keys.fold((0, 0), |(a, b), (reads, stale)| (a + reads, b + stale))
    }
}

#[derive(Clone)]
struct World {
    cluster: Arc<Mutex<Cluster>>,
    history: Arc<Mutex<History>>,
    values: Arc<AtomicU64>,
    level: Level,
    is_sloppy: bool,
    /// Nodes have a memory limit.
    is_full: bool,
    /// With w = 1 only the clocks order two writes through different nodes, at a resolution of a millisecond.
    /// So a write that begins in the millisecond in which another ends is treated as concurrent with it.
    grain: Duration,
    /// Unless the ring needs more.
    keys: usize,
    started: Instant,
}

impl World {
    fn cluster(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn tick(&self) -> u64 {
        let mut history = self.history();
        history.clock += 1;
        history.clock
    }

    fn keys(&self) -> usize {
        match self.cluster().has_ring_changes() {
            true => self.keys.max(KEYS_MOVED),
            false => self.keys,
        }
    }

    /// Runs one client operation through a node and records it in the history.
    async fn operate(&self, client: u32, node: usize, key: usize, is_write: bool) -> Option<u64> {
        let level = self.level;
        self.operate_at(level, client, node, key, is_write).await
    }

    async fn operate_at(
        &self,
        level: Level,
        client: u32,
        node: usize,
        key: usize,
        is_write: bool,
    ) -> Option<u64> {
        let door = self.open(node)?;
        let value = self.values.fetch_add(1, Ordering::Relaxed) + 1;
        let action = if is_write {
            let value = Bytes::from(value.to_string());
            Action::set(value, None)
        } else {
            Action::Get
        };
        let call = self.tick();
        let at = self.started.elapsed().as_millis();
        let request = Request {
            key: Bytes::from(format!("key-{key}")),
            action,
            level,
            is_sloppy: self.is_sloppy,
        };
        let outcome = door.run(request).await;
        if is_write && !self.grain.is_zero() {
            sleep(self.grain).await;
        }
        let end = self.tick();
        let (kind, end, read) = match &outcome {
            Some(Outcome::Written) => (Kind::Write(value), end, None),
            Some(Outcome::Value(found)) => {
                let found = found.as_ref().map_or(ABSENT, number);
                (Kind::Read(found), end, Some(found))
            }
            // The reply says that it was not applied: its value must never be read.
            Some(Outcome::Failed(RequestError::Update(
                UpdateError::NotApplied(_) | UpdateError::Busy,
            ))) => {
                return None;
            }
            _ if is_write => (Kind::MaybeWrite(value), NEVER, None),
            _ => return None,
        };
        let operation = Operation {
            client,
            call,
            end,
            kind,
        };
        let mut history = self.history();
        history.answered += u64::from(end != NEVER);
        history.of_key.entry(key).or_default().push(operation);
        let took = self.started.elapsed().as_millis() - at;
        let note = format!("{at:>6} ms +{took:<4} client {client:<3} n{node} {kind:?}");
        history.notes.insert((key, call), note);
        drop(history);
        let cluster = self.cluster();
        cluster.network.note((call, end, format!("{kind:?}")));
        read
    }

    /// A connection to the node, unless it is down or paused.
    fn open(&self, node: usize) -> Option<Door> {
        let cluster = self.cluster();
        let is_paused = cluster.network.is_paused(cluster.tag(node));
        if is_paused {
            None
        } else {
            cluster.client_door(node)
        }
    }

    async fn client(self, client: u32, seed: u64, until: Instant) {
        let rng = SeededRng::from_seed(seed ^ (u64::from(client) << 40));
        let below = |bound: u64| (rng.next_u64() % bound) as usize;
        let nodes = self.cluster().nodes.len() as u64;
        let mut node = below(nodes);
        let all_keys = self.keys();
        while now() < until {
            // Bursts and pauses: most races need two operations at the same time.
            let think = if rng.fraction() < 0.5 { 5 } else { 400 };
            sleep(Duration::from_millis(below(think) as u64)).await;
            if rng.fraction() < 0.3 {
                node = below(nodes);
            }
            // The last keys rest long enough to be moved as they are.
            let is_resting = all_keys > KEYS && below(2) == 0;
            let keys = if is_resting { all_keys } else { KEYS };
            let (key, is_write) = (below(keys as u64), rng.fraction() < 0.5);
            self.operate(client, node, key, is_write).await;
        }
    }

    /// Whether the write of a value was never acknowledged.
    fn has_failed(&self, key: usize, value: u64) -> bool {
        let is_write =
            |of: &Operation| matches!(of.kind, Kind::MaybeWrite(written) if written == value);
        self.history().of_key[&key].iter().any(is_write)
    }

    /// After all faults are healed: all nodes must converge to the same value for every key.
    async fn settle(&self) -> Result<(), String> {
        // The hints for a node that has died while it joined wait until the ring has given it up.
        for awaits_hints in [false, true] {
            for _ in 0..600 {
                let is_whole = self.cluster().is_whole() && self.cluster().is_complete();
                if is_whole && !(awaits_hints && self.cluster().hints() > 0) {
                    break;
                }
                sleep(Duration::from_millis(50)).await;
            }
        }
        let hints = self.cluster().hints();
        if hints > 0 {
            return Err(format!(
                "{hints} hints were not replayed within 30 s after the ring had settled"
            ));
        }
        if !self.cluster().is_whole() || !self.cluster().is_complete() {
            return Err(format!("{NOT_CAUGHT_UP}{}", self.cluster().rings_text()));
        }
        if self.is_sloppy && self.level == Level::Quorum {
            // A lost message is a fault too. For a read it is a home that is down, and then a stand-in may reply.
            self.cluster().network.lock().weather.loss = 0.0;
        }
        sleep(Duration::from_secs(2)).await;
        let nodes = self.cluster().nodes.len();
        for key in 0..self.keys() {
            for round in 0..3 {
                let mut seen = Vec::new();
                for node in 0..nodes {
                    let client = FINAL_READERS + u32::try_from(node).unwrap_or(0);
                    // Reads at `one` repair nothing, so use at least `quorum`.
                    let level = self.level.max(Level::Quorum);
                    if let Some(value) = self.operate_at(level, client, node, key, false).await {
                        seen.push(value);
                    }
                }
                let is_readable = !seen.is_empty();
                if self.is_full {
                    seen.retain(|value| *value != ABSENT);
                }
                let agree = seen.windows(2).all(|pair| pair[0] == pair[1]);
                // Reads do not copy a recent write that has failed, so it may appear only now. Then it must stay.
                let has_appeared = round == 1
                    && seen
                        .last()
                        .is_some_and(|value| self.has_failed(key, *value));
                if round > 0 && !agree && !has_appeared {
                    return Err(format!("key-{key} did not converge: nodes see {seen:?}"));
                }
                if !is_readable {
                    return Err(format!("key-{key} cannot be read after the faults ended"));
                }
                if round == 1 && agree {
                    break;
                }
            }
        }
        Ok(())
    }
}

/// Runs a seed on its own thread, so that no thread-local state of an earlier run is left.
pub(crate) fn run(seed: u64, setting: Setting) -> Result<Report, String> {
    run_seed(seed, simulate(seed, setting))
}

/// Runs the simulation of a seed on its own thread and runtime, in virtual time.
pub(crate) fn run_seed<T: Send + 'static>(
    seed: u64,
    simulation: impl Future<Output = T> + Send + 'static,
) -> T {
    run_seed_with(seed, async || simulation.await)
}

/// Runs a seed whose simulation cannot be sent to another thread once it has begun.
pub(crate) fn run_seed_with<T: Send + 'static>(
    seed: u64,
    simulate: impl AsyncFnOnce() -> T + Send + 'static,
) -> T {
    with_runtime(seed, |runtime| runtime.block_on(simulate()))
}

/// Gives a function the thread and the runtime of a seed.
pub(crate) fn with_runtime<T: Send + 'static>(
    seed: u64,
    simulate: impl FnOnce(&Runtime) -> T + Send + 'static,
) -> T {
    let runner = std::thread::Builder::new().stack_size(4 << 20);
    let running = runner.spawn(move || {
        seed_this_thread(seed);
        // As a node's threads do. The few blocks that each seed loses are worth the time.
        quorate::env::reuse_freed_blocks();
        note_panics();
        let mut builder = tokio::runtime::Builder::new_current_thread();
        builder.enable_time().start_paused(true);
        let runtime = builder.build().expect("a runtime without I/O");
        let _context = runtime.enter();
        let _log = std::env::var(LOG).ok().map(|level| log(&level));
        let result = simulate(&runtime);
        crate::previous::assert_all_were_readable();
        assert_eq!(FIRST_PANIC.take(), None, "a node has panicked");
        result
    });
    let ended = running.expect("a thread for the seed").join();
    ended.unwrap_or_else(|_panic| {
        panic!("seed {seed} panicked: tests/README.md explains how to run it again")
    })
}

thread_local! {
static FIRST_PANIC: std::cell::Cell<Option<String>> = const { std::cell::Cell::new(None) };
}

/// Nodes catch their panics, and a ring may get over one. It must still fail the seed.
fn note_panics() {
    static HOOK: std::sync::Once = std::sync::Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            FIRST_PANIC.set(FIRST_PANIC.take().or_else(|| Some(panic.to_string())));
            print(panic);
        }));
    });
}

/// Prints the logs of all nodes, with the virtual time.
fn log(level: &str) -> DefaultGuard {
    struct Since(Instant);
    impl FormatTime for Since {
        fn format_time(&self, out: &mut Writer<'_>) -> std::fmt::Result {
            write!(out, "{:>6} ms", self.0.elapsed().as_millis())
        }
    }
    let level: tracing::Level = level.parse().expect("a log level, such as info");
    let log = tracing_subscriber::fmt().with_max_level(level);
    let log = log.with_timer(Since(now())).with_ansi(false);
    tracing::subscriber::set_default(log.finish())
}

async fn simulate(seed: u64, setting: Setting) -> Result<Report, String> {
    let (is_of_hints, scenario) = (setting.is_of_hints(), setting.scenario(seed));
    let plan = setting.plan(seed);
    let cluster = Cluster::of_run(seed, scenario.nodes, plan, setting.variant);
    let started = now();
    let world = World {
        cluster: Arc::new(Mutex::new(cluster)),
        history: Arc::default(),
        values: Arc::default(),
        level: setting.level,
        is_sloppy: setting.is_sloppy,
        is_full: setting.memory.is_some(),
        grain: setting.grain(plan.quorum),
        keys: scenario.keys,
        started,
    };
    for _ in 0..300 {
        sleep(Duration::from_millis(100)).await;
        if world.cluster().is_whole() && world.cluster().is_complete() {
            break;
        }
    }
    let until = now() + scenario.virtual_time;
    let mut clients: Vec<_> = (0..scenario.clients)
        .map(|client| spawn(world.clone().client(client, seed, until)))
        .collect();
    let filling = full::fill(Arc::clone(&world.cluster), setting.memory, seed, until);
    clients.push(spawn(filling));
    let cluster = Arc::clone(&world.cluster);
    spawn(ring::change_at(scenario.ring_pace, cluster, seed, until));
    let mut faults = faults_of(seed, &setting, &plan);
    faults.run(&world.cluster, until).await;
    for client in clients {
        client.await.expect("the client does not panic");
    }
    faults.heal(&mut world.cluster());
    let settled = world.settle().await;

    let mut history = world.history();
    history.allow_evictions(&setting);
    // Report what clients saw first: it explains more than a cluster that does not converge.
    let violation = violation(&history, &setting)
        .or_else(|| settled.err().map(|why| (0, why)))
        .map(|(key, why)| format!("{why}\n{}", timeline(&history, key, &faults.log)));
    if let Some(violation) = violation {
        return Err(violation);
    }
    let cluster = world.cluster();
    let messages = cluster.network.lock().messages;
    Ok(Report {
        operations: history
            .of_key
            .values()
            .map(|of_key| of_key.len() as u64)
            .sum(),
        answered: history.answered,
        messages,
        virtual_time: started.elapsed(),
        faults: faults.counts,
        stale: match is_of_hints || setting.level == Level::One {
            true => history.stale_reads(),
            false => (0, 0),
        },
        is_sloppy: is_of_hints,
        hints: cluster.hints_handled(),
        evicted: cluster.evicted(),
        epochs: cluster.epochs.len() as u64,
        has_gossip: cluster.has_gossip(),
        changes: cluster.completed_changes(),
        trace: cluster.network.trace(),
    })
}

/// Some node is still syncing some partition 30 s after the faults ended.
pub(crate) const NOT_CAUGHT_UP: &str =
    "some node did not complete its sync within 30 s after the faults ended";

/// The faults that may occur in a run.
fn faults_of(seed: u64, setting: &Setting, plan: &Plan) -> Faults {
    // `quorum` guarantees nothing while replicas have lost their data.
    let may_forget = setting.level == Level::Linearizable;
    let is_of_hints = setting.is_of_hints();
    let scenario = setting.scenario(seed);
    let kinds = scenario.faults.iter().copied();
    let kinds = kinds.filter(|fault| match is_of_hints {
        // No clock faults: only clocks order two writes that have no home in common.
        true => !fault.is_of_clocks() && (!fault.loses_memory() || fault.keeps_disk()),
        false => may_forget || !fault.loses_memory(),
    });
    // A node may die at `quorum` too: unlike one that is back without its data, it answers no read.
    let may_die = plan.has_ring_changes && plan.has_all_changes;
    let death_ms = changes::time_of_death(seed).filter(|_| may_die);
    // The writes of a node whose clock was an hour ahead are refused for an hour. With a dead node too, no quorum is left.
    let kinds = kinds.filter(|fault| death_ms.is_none() || *fault != Fault::ClockHour);
    let mut faults = Faults::new(seed, kinds.collect()).during(&scenario);
    faults.death_ms = death_ms;
    if is_of_hints {
        // A write that two nodes acknowledged (homes in memory, or stand-ins on disk) survives if one node
        // loses its memory. A write that only one node acknowledged does not.
        faults.losses_left = u64::from(plan.quorum.w() > 1);
    }
    faults
}

fn violation(history: &History, setting: &Setting) -> Option<(usize, String)> {
    let level = setting.level;
    history.of_key.iter().find_map(|(&key, operations)| {
        let checked = match level {
            Level::Linearizable => check_linearizable(operations).map_err(|why| why.to_string()),
            Level::Quorum if setting.is_sloppy => check_nothing_lost(operations),
            Level::Quorum => check_regular(operations)
                .and_then(|()| check_linearizable(&without_early_reads(operations)))
                .map_err(|why| why.to_string()),
            // `one` guarantees only that replicas converge, which `settle` has checked.
            _ => Ok(()),
        };
        let why = checked.err()?;
        Some((key, format!("key-{key} at level {level}: {why}")))
    })
}

/// The history without the reads that began before the write of their value was acknowledged. Until then a write whose
/// acknowledgements are lost may take effect again. The rest must be linearizable at `quorum` too.
fn without_early_reads(operations: &[Operation]) -> Vec<Operation> {
    let ends = operations
        .iter()
        .filter_map(|operation| match operation.kind {
            Kind::Write(value) | Kind::MaybeWrite(value) => Some((value, operation.end)),
            Kind::Read(_) => None,
        });
    let ends: BTreeMap<u64, u64> = ends.collect();
    let is_early =
        |of: &Operation| matches!(of.kind, Kind::Read(value) if ends.get(&value) > Some(&of.call));
    operations
        .iter()
        .filter(|of| !is_early(of))
        .copied()
        .collect()
}

/// Whether the last reads, made after the faults ended, return a write that no later write had replaced.
/// Earlier reads may be stale.
fn check_nothing_lost(operations: &[Operation]) -> Result<(), String> {
    let counts = |operation: &&Operation| {
        let is_write = !matches!(operation.kind, Kind::Read(_));
        is_write || operation.client >= FINAL_READERS
    };
    let of_interest: Vec<Operation> = operations.iter().filter(counts).copied().collect();
    match stale_reads(&of_interest) {
        (_, 0) => Ok(()),
        (_, stale) => Err(format!(
            "an acknowledged write was lost ({stale} stale reads after the faults ended)"
        )),
    }
}

/// The operations on one key, and the faults of the run.
fn timeline(history: &History, key: usize, faults: &[(u64, String)]) -> String {
    let mut lines = String::new();
    for ((of, _), note) in &history.notes {
        if *of == key {
            writeln!(lines, "{note}").expect("writing to a string cannot fail");
        }
    }
    for (at, fault) in faults {
        writeln!(lines, "{at:>6} ms fault {fault}").expect("writing to a string cannot fail");
    }
    lines
}

fn number(value: &Bytes) -> u64 {
    std::str::from_utf8(value)
        .ok()
        .and_then(|text| text.parse().ok())
        .expect("values are the numbers that were written")
}

#[expect(
    clippy::disallowed_methods,
    reason = "clients belong to no node; they end with the runtime of the seed"
)]
pub(crate) fn spawn(
    client: impl Future<Output = ()> + Send + 'static,
) -> tokio::task::JoinHandle<()> {
    tokio::spawn(client)
}

/// Clients from this number on read after all faults are healed.
const FINAL_READERS: u32 = 100;
const LOG: &str = "QUORATE_SIM_LOG";
const CLIENTS: u32 = 4;
const KEYS: usize = 2;
/// With the others that are used if the ring changes.
const KEYS_MOVED: usize = 16;
