//! Atomic updates mixed with plain reads and writes, under all faults. The history of each key must be
//! linearizable, counters must be exact, and a lock must have at most one holder at a time.
//!
//! One more client sends bursts of updates through one node, which then keeps a promise for its next ballot. Updates and
//! plain writes through other nodes interrupt them.

mod interleavings;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::command::{Change, Reply};
use quorate::env::SeededRng;
use quorate::model::{Level, Quorum};
use quorate::node::consensus::UpdateError;
use quorate::node::coordinator::{Action, Outcome, Request, RequestError};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::chains::{Kind, Operation, check};
use crate::cluster::{Cluster, Door, Membership, PARTITIONS, Plan, REQUEST_MAX, now};
use crate::ring;
use crate::run::{run_seed, spawn};
use crate::scenario::{Scenario, Variant};
use crate::world::faults::{Fault, Faults};
use crate::world::full::{self, EVICTED};
use support::checker::{ABSENT, NEVER};

/// The result of one run.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// Updates that had a reply.
    pub(crate) updates: u64,
    /// Updates with an unknown outcome.
    pub(crate) uncertain: u64,
    /// Plain reads and writes that had a reply.
    pub(crate) plain: u64,
    /// Times that a lock was held.
    pub(crate) held: u64,
    /// Accepts without a prepare, and contended keys that were handed over.
    pub(crate) fast_accepts: u64,
    pub(crate) handovers: u64,
    pub(crate) evicted: u64,
    pub(crate) faults: BTreeMap<Fault, u64>,
    pub(crate) trace: u64,
}

impl Tally {
    /// Adds the result of another run.
    pub(crate) fn add(&mut self, other: Self) {
        self.updates += other.updates;
        self.uncertain += other.uncertain;
        self.plain += other.plain;
        self.held += other.held;
        self.fast_accepts += other.fast_accepts;
        self.handovers += other.handovers;
        self.evicted += other.evicted;
        for (fault, count) in other.faults {
            *self.faults.entry(fault).or_default() += count;
        }
    }
}

/// What clients have seen. Calls and ends are ordered by one shared counter.
#[derive(Debug, Default)]
struct History {
    clock: u64,
    of_key: BTreeMap<usize, Vec<Operation>>,
    counters: BTreeMap<usize, Counter>,
    held: Vec<(u64, u64)>,
    notes: Vec<String>,
    tally: Tally,
}

/// What was seen of a key that is only incremented.
#[derive(Debug, Default)]
struct Counter {
    /// Call, end and value of each increment that had a reply, and of each read.
    counted: Vec<(u64, u64, u64)>,
    read: Vec<(u64, u64, u64)>,
    /// Calls of increments that had no reply.
    open: Vec<u64>,
}

#[derive(Clone)]
struct World {
    cluster: Arc<Mutex<Cluster>>,
    history: Arc<Mutex<History>>,
    values: Arc<AtomicU64>,
    /// Nodes evict.
    is_full: bool,
    /// How many registers and counters all clients use.
    keys: usize,
    started: Instant,
}

/// The outcome of one request.
enum Seen {
    Reply(Reply),
    Value(Option<u64>),
    Written,
    /// It was not sent, or the reply says that nothing was changed.
    Nothing,
    /// It may have taken effect, or may still.
    Open,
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

    fn value(&self) -> u64 {
        self.values.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// A register that nobody has used.
    fn new_key(&self) -> usize {
        self.keys + usize::try_from(self.value()).expect("a run is short")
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

    /// Runs one request. Returns when it began and ended, and its outcome.
    async fn ask(&self, node: usize, key: &str, action: Action) -> (u64, u64, Seen) {
        self.ask_at(Level::Linearizable, node, key, action).await
    }

    async fn ask_at(
        &self,
        level: Level,
        node: usize,
        key: &str,
        action: Action,
    ) -> (u64, u64, Seen) {
        let call = self.tick();
        let at = self.started.elapsed().as_millis();
        let Some(door) = self.open(node) else {
            return (call, call, Seen::Nothing);
        };
        let shown = format!("{action:?} {level}");
        let request = Request {
            key: Bytes::copy_from_slice(key.as_bytes()),
            action,
            level,
            // At `linearizable` it must make no difference.
            is_sloppy: level == Level::Linearizable,
        };
        let outcome = door.run(request).await;
        let end = self.tick();
        let took = self.started.elapsed().as_millis() - at;
        let note =
            format!("{at:>6} ms +{took:<4} {call:>5}-{end:<5} n{node} {key} {shown}: {outcome:?}");
        self.cluster().network.note((call, end, &note));
        self.history().notes.push(note);
        let seen = match outcome {
            Some(Outcome::Updated(reply)) => Seen::Reply(reply),
            Some(Outcome::Written) => Seen::Written,
            Some(Outcome::Value(value)) => Seen::Value(value.as_ref().map(number)),
            Some(Outcome::Failed(
                RequestError::Update(UpdateError::NotApplied(_) | UpdateError::Busy)
                | RequestError::Read(_),
            )) => Seen::Nothing,
            _ => Seen::Open,
        };
        (call, end, seen)
    }

    async fn command(&self, node: usize, key: &str, command: String) -> (u64, u64, Seen) {
        let change = Change::of(&command);
        let outcome = self.ask(node, key, Action::Update(change)).await;
        let mut history = self.history();
        match &outcome.2 {
            Seen::Reply(_) => history.tally.updates += 1,
            Seen::Open => history.tally.uncertain += 1,
            _ => {}
        }
        drop(history);
        outcome
    }

    fn note(&self, key: usize, call: u64, end: u64, kind: Kind) {
        // An eviction is a write without a reply.
        let evicted = match kind {
            Kind::Read(ABSENT) | Kind::Swap(ABSENT, _) if self.is_full => EVICTED + self.value(),
            _ => ABSENT,
        };
        let kind = match kind {
            Kind::Read(ABSENT) => Kind::Read(evicted),
            Kind::Swap(ABSENT, value) => Kind::Swap(evicted, value),
            kind => kind,
        };
        let mut history = self.history();
        let of_key = history.of_key.entry(key).or_default();
        if evicted != ABSENT {
            of_key.push(Operation {
                call: 0,
                end: NEVER,
                kind: Kind::Write(evicted),
            });
        }
        of_key.push(Operation { call, end, kind });
    }

    async fn read(&self, node: usize, key: usize) -> Option<u64> {
        let (call, end, seen) = self.ask(node, &format!("r{key}"), Action::Get).await;
        let Seen::Value(value) = seen else {
            return None;
        };
        let value = value.unwrap_or(ABSENT);
        self.note(key, call, end, Kind::Read(value));
        self.history().tally.plain += 1;
        Some(value)
    }

    /// Returns whether the write was acknowledged.
    async fn write(&self, level: Level, node: usize, key: usize) -> bool {
        let value = self.value();
        let action = Action::set(Bytes::from(value.to_string()), None);
        let (call, end, seen) = self.ask_at(level, node, &format!("r{key}"), action).await;
        match seen {
            Seen::Written => {
                self.note(key, call, end, Kind::Write(value));
                self.history().tally.plain += 1;
            }
            Seen::Open => self.note(key, call, NEVER, Kind::Write(value)),
            _ => {}
        }
        matches!(seen, Seen::Written)
    }

    /// Replaces the value: any value, or only the expected one.
    async fn swap(&self, node: usize, key: usize, expected: Option<u64>) {
        let value = self.value();
        let command = match expected {
            None => format!("GETSET r{key} {value}"),
            Some(ABSENT) => format!("SET r{key} {value} NX GET"),
            Some(expected) => format!("SET r{key} {value} IFEQ {expected} GET"),
        };
        let (call, end, seen) = self.command(node, &format!("r{key}"), command).await;
        let before = match seen {
            Seen::Reply(Reply::Nil) => ABSENT,
            Seen::Reply(Reply::Bulk(before)) => number(&before),
            Seen::Open => {
                let kind = expected.map_or(Kind::Write(value), |before| Kind::Swap(before, value));
                return self.note(key, call, NEVER, kind);
            }
            _ => return,
        };
        let kind = match expected {
            Some(expected) if expected != before => Kind::Read(before),
            _ => Kind::Swap(before, value),
        };
        self.note(key, call, end, kind);
    }

    async fn count(&self, node: usize, key: usize) {
        let name = format!("c{key}");
        let (call, end, seen) = self.command(node, &name, format!("INCR {name}")).await;
        let mut history = self.history();
        let counter = history.counters.entry(key).or_default();
        match seen {
            Seen::Reply(Reply::Integer(value)) => {
                let value = u64::try_from(value).expect("counters are never negative");
                counter.counted.push((call, end, value));
            }
            Seen::Open => counter.open.push(call),
            _ => {}
        }
    }

    async fn read_count(&self, node: usize, key: usize) -> Option<u64> {
        let (call, end, seen) = self.ask(node, &format!("c{key}"), Action::Get).await;
        let Seen::Value(value) = seen else {
            return None;
        };
        let value = value.unwrap_or(0);
        let mut history = self.history();
        let counter = history.counters.entry(key).or_default();
        counter.read.push((call, end, value));
        history.tally.plain += 1;
        Some(value)
    }

    /// Tries to acquire the lock, holds it for a while, and releases it.
    async fn lock(&self, rng: &SeededRng, until: Instant) {
        let nodes = self.cluster().nodes.len() as u64;
        let node = || (rng.next_u64() % nodes) as usize;
        let token = self.value();
        let (_, begin, seen) = self
            .command(node(), "lock", format!("SET lock {token} NX"))
            .await;
        let is_held = match seen {
            Seen::Reply(Reply::Ok) => true,
            // The client may hold the lock, or may still get it: it releases it in any case.
            Seen::Open => false,
            _ => return,
        };
        sleep(Duration::from_millis(rng.next_u64() % 40)).await;
        let mut end = None;
        // Until long after the end of the run, when all faults are healed.
        while now() < until + Duration::from_secs(60) {
            let release = format!("DELIFEQ lock {token}");
            let (call, _, seen) = self.command(node(), "lock", release).await;
            end.get_or_insert(call);
            if let Seen::Reply(Reply::Integer(_)) = seen {
                break;
            }
            sleep(Duration::from_millis(20)).await;
        }
        if is_held {
            let mut history = self.history();
            history.tally.held += 1;
            history.held.push((begin, end.unwrap_or(NEVER)));
        }
    }

    async fn client(self, client: u32, seed: u64, until: Instant) {
        let rng = SeededRng::from_seed(seed ^ (u64::from(client) << 40));
        let below = |bound: u64| (rng.next_u64() % bound) as usize;
        let nodes = self.cluster().nodes.len() as u64;
        let (mut node, mut seen) = (below(nodes), vec![None; self.keys]);
        while now() < until {
            // Bursts and pauses: most races need two operations at the same time.
            let think = if rng.fraction() < 0.8 { 4 } else { 120 };
            sleep(Duration::from_millis(below(think) as u64)).await;
            if rng.fraction() < 0.2 {
                node = below(nodes);
            }
            let key = below(self.keys as u64);
            match below(20) {
                0..3 => seen[key] = self.read(node, key).await.or(seen[key]),
                3 => _ = self.write(Level::Linearizable, node, key).await,
                4..7 => self.swap(node, key, None).await,
                7..10 => self.swap(node, key, seen[key].or(Some(ABSENT))).await,
                10..16 => self.count(node, key).await,
                16 => _ = self.read_count(node, key).await,
                _ => self.lock(&rng, until).await,
            }
        }
    }

    /// Sends two updates of a new key at a time, through nodes in different epochs. Both propose, because neither knows
    /// that the key is contended. Only one may add it, even if the reply to the other is unknown.
    async fn pairs(self, client: u32, seed: u64, until: Instant) {
        let rng = SeededRng::from_seed(seed ^ (u64::from(client) << 40));
        let nodes = self.cluster().nodes.len() as u64;
        let node = || (rng.next_u64() % nodes) as usize;
        let ring = |node: usize| self.cluster().nodes[node].ring;
        while now() < until {
            sleep(Duration::from_millis(rng.next_u64() % 10)).await;
            let (ahead, behind) = (node(), node());
            if ring(ahead) <= ring(behind) {
                continue;
            }
            let key = self.new_key();
            let second = async {
                sleep(Duration::from_millis(1)).await;
                self.swap(behind, key, Some(ABSENT)).await;
            };
            tokio::join!(self.swap(ahead, key, Some(ABSENT)), second);
            self.read(behind, key).await;
        }
    }

    /// Sends bursts of updates, each of a new key and through one node.
    async fn bursts(self, seed: u64, until: Instant) {
        let rng = SeededRng::from_seed(seed ^ 0x6275_7273_7473);
        let below = |bound: u64| (rng.next_u64() % bound) as usize;
        let nodes = self.cluster().nodes.len() as u64;
        while now() < until {
            let (node, key) = (below(nodes), self.new_key());
            let end = until.min(now() + BURST);
            for number in 0..BURST_UPDATES_MAX {
                let mut goes_on = now() < end;
                // The first updates make the key this node's own.
                match (below(8), below(nodes)) {
                    (0, other) if number >= UNINTERRUPTED => {
                        tokio::join!(self.swap(node, key, None), self.swap(other, key, None));
                    }
                    // A plain write whose acknowledgement is lost may take effect twice. So nothing overlaps it,
                    // and the key is not used again unless it has ended.
                    (1, other) if number >= UNINTERRUPTED => {
                        goes_on &= self.write(Level::Quorum, other, key).await;
                    }
                    _ => self.swap(node, key, None).await,
                }
                if !goes_on {
                    break;
                }
            }
            sleep(Duration::from_millis(rng.next_u64() % BURST_PAUSE_MS_MAX)).await;
        }
    }

    /// The least and the greatest value of a counter that nodes return.
    async fn final_counts(&self, key: usize) -> Result<(u64, u64), String> {
        let nodes = self.cluster().nodes.len();
        let mut counts = Vec::new();
        for node in 0..nodes {
            let mut count = None;
            for _ in 0..20 {
                count = self.read_count(node, key).await;
                if count.is_some() {
                    break;
                }
                sleep(Duration::from_millis(100)).await;
            }
            counts.push(count.ok_or_else(|| format!("c{key} cannot be read after the end"))?);
            self.read(node, key).await;
        }
        counts.sort_unstable();
        Ok((counts[0], counts[nodes - 1]))
    }

    /// After all faults are healed: the final values of the counters.
    async fn settle(&self) -> Result<BTreeMap<usize, u64>, String> {
        for _ in 0..600 {
            if self.cluster().is_whole() && self.cluster().is_complete() {
                break;
            }
            sleep(Duration::from_millis(50)).await;
        }
        // By then the last started node is a voter.
        sleep(Duration::from_secs(2)).await;
        let mut counts = BTreeMap::new();
        for key in 0..self.keys {
            // An increment without a reply may still be on one home. Then a read completes it once that home replies first.
            for round in 1.. {
                let (least, greatest) = self.final_counts(key).await?;
                if least == greatest {
                    counts.insert(key, least);
                    break;
                }
                if round == ROUNDS_MAX {
                    return Err(format!("c{key} did not converge: {least} and {greatest}"));
                }
            }
        }
        Ok(counts)
    }
}

impl Counter {
    /// Whether each increment added exactly one, in an order that the times allow.
    fn check(&self, last: u64) -> Result<(), String> {
        let (acknowledged, open) = (self.counted.len() as u64, self.open.len() as u64);
        if !(acknowledged..=acknowledged + open).contains(&last) {
            return Err(format!(
                "it is {last} after {acknowledged} increments and {open} that had no reply"
            ));
        }
        let mut values: Vec<u64> = self.counted.iter().map(|(.., value)| *value).collect();
        values.sort_unstable();
        if let Some(pair) = values.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("two increments both made it {}", pair[0]));
        }
        let counted = self.counted.iter().map(|(c, e, v)| (*c, *e, *v, true));
        let read = self.read.iter().map(|(c, e, v)| (*c, *e, *v, false));
        let mut all: Vec<(u64, u64, u64, bool)> = counted.chain(read).collect();
        all.sort_unstable();
        // What had been seen by each end, and how many had begun by then.
        let mut ends: Vec<(u64, u64)> = all
            .iter()
            .map(|(_, end, value, _)| (*end, *value))
            .collect();
        ends.sort_unstable();
        let mut newest = 0;
        for (_, value) in &mut ends {
            newest = newest.max(*value);
            *value = newest;
        }
        let mut calls: Vec<u64> = self.counted.iter().map(|(call, ..)| *call).collect();
        calls.extend(&self.open);
        calls.sort_unstable();
        for (call, end, value, is_increment) in all {
            let before = ends.partition_point(|(end, _)| *end < call);
            let least = before.checked_sub(1).map_or_default(|index| ends[index].1);
            if value < least + u64::from(is_increment) {
                return Err(format!("it was {least} before {call} and {value} after"));
            }
            let begun = calls.partition_point(|begun| *begun < end) as u64;
            if value > begun {
                return Err(format!("it was {value} when {begun} increments had begun"));
            }
        }
        Ok(())
    }
}

impl History {
    fn check(&self, counts: &BTreeMap<usize, u64>) -> Result<(), (String, String)> {
        for (key, operations) in &self.of_key {
            check(operations).map_err(|why| (format!("r{key}"), why.to_string()))?;
        }
        for (key, counter) in &self.counters {
            let last = counts.get(key).copied().unwrap_or(0);
            counter
                .check(last)
                .map_err(|why| (format!("c{key}"), why))?;
        }
        let mut held = self.held.clone();
        held.sort_unstable();
        match held.windows(2).find(|pair| pair[1].0 < pair[0].1) {
            Some(pair) => Err((
                "lock".to_owned(),
                format!("two clients held the lock: {:?} and {:?}", pair[0], pair[1]),
            )),
            None => Ok(()),
        }
    }

    /// The operations on one key, and the faults of the run.
    fn timeline(&self, key: &str, faults: &[(u64, String)]) -> String {
        let mut lines = String::new();
        let of_key = format!(" {key} ");
        for note in self.notes.iter().filter(|note| note.contains(&of_key)) {
            writeln!(lines, "{note}").expect("writing to a string cannot fail");
        }
        for (at, fault) in faults {
            writeln!(lines, "{at:>6} ms fault {fault}").expect("writing to a string cannot fail");
        }
        lines
    }
}

/// Runs a seed. The error describes the violation.
pub(crate) fn run(seed: u64, variant: Variant) -> Result<Tally, String> {
    run_seed(seed, simulate(seed, variant))
}

fn plan(seed: u64, variant: Variant) -> Plan {
    Plan {
        quorum: Quorum::majority(3).expect("three"),
        breakage: variant.breakage(),
        // Gossip takes more time than everything else: only one seed in ten uses the real one.
        membership: if seed % 10 == 9 && variant.scenario().is_none() {
            Membership::Gossip
        } else {
            Membership::Oracle
        },
        hint_window: Duration::from_secs(3_600),
        timeout: REQUEST_MAX,
        partitions: PARTITIONS,
        // Breakages are searched for without a limit: evictions would explain what they lose.
        memory: full::memory_of_seed(seed).filter(|_| variant == Variant::Usual),
        has_small: false,
        has_ring_changes: ring::changes_in(seed, variant.target()),
        has_all_changes: variant == Variant::Usual,
    }
}

async fn simulate(seed: u64, variant: Variant) -> Result<Tally, String> {
    let rng = SeededRng::from_seed(seed);
    let scenario = variant.scenario().unwrap_or_else(|| Scenario {
        nodes: 3 + (rng.next_u64() % 3) as u8,
        clients: CLIENTS,
        keys: KEYS,
        virtual_time: VIRTUAL_TIME,
        ..Scenario::USUAL
    });
    let plan = plan(seed, variant);
    let memory = plan.memory;
    let cluster = Cluster::of_run(seed, scenario.nodes, plan, variant);
    let world = World {
        cluster: Arc::new(Mutex::new(cluster)),
        history: Arc::default(),
        values: Arc::default(),
        is_full: memory.is_some(),
        keys: scenario.keys,
        started: now(),
    };
    for _ in 0..300 {
        sleep(Duration::from_millis(100)).await;
        if world.cluster().is_whole() && world.cluster().is_complete() {
            break;
        }
    }
    world.interleave(&scenario, seed).await;
    let until = now() + scenario.virtual_time;
    let mut clients: Vec<_> = (0..scenario.clients)
        .map(|client| match scenario.has_pairs {
            true => spawn(world.clone().pairs(client, seed, until)),
            false => spawn(world.clone().client(client, seed, until)),
        })
        .collect();
    let cluster = || Arc::clone(&world.cluster);
    clients.push(spawn(full::fill(cluster(), memory, seed, until)));
    clients.push(spawn(world.clone().bursts(seed, until)));
    spawn(ring::change_at(scenario.ring_pace, cluster(), seed, until));
    let mut faults = Faults::new(seed, scenario.faults.to_vec()).during(&scenario);
    faults.run(&world.cluster, until).await;
    faults.heal(&mut world.cluster());
    for client in clients {
        client.await.expect("the client does not panic");
    }
    let settled = world.settle().await;
    let history = world.history();
    let none = BTreeMap::new();
    // Report what clients saw first: it explains more than a cluster that does not converge.
    let checked = match &settled {
        Ok(counts) => history.check(counts),
        Err(_) => history.check(&none).and_then(|()| {
            let why = settled.as_ref().err().cloned().unwrap_or_default();
            Err(("c0".to_owned(), why))
        }),
    };
    if let Err((key, why)) = checked {
        return Err(format!(
            "{key}: {why}\n{}",
            history.timeline(&key, &faults.log)
        ));
    }
    let cluster = world.cluster();
    Ok(Tally {
        faults: faults.counts,
        fast_accepts: cluster.proposed(|stats| &stats.fast_accepts),
        handovers: cluster.proposed(|stats| &stats.handovers),
        evicted: cluster.evicted(),
        trace: cluster.network.trace(),
        ..history.tally.clone()
    })
}

fn number(value: &Bytes) -> u64 {
    let text = std::str::from_utf8(value).ok();
    let number = text.and_then(|text| text.parse().ok());
    number.expect("values are the numbers that were written")
}

const CLIENTS: u32 = 5;
const KEYS: usize = 2;
/// A burst ends after this time or after this many updates.
const BURST: Duration = Duration::from_secs(1);
const BURST_UPDATES_MAX: u32 = 24;
const BURST_PAUSE_MS_MAX: u64 = 4_000;
/// So many updates of a burst meet no write.
const UNINTERRUPTED: u32 = 12;
/// How often the final values are read until all nodes return the same.
const ROUNDS_MAX: u32 = 5;
const VIRTUAL_TIME: Duration = Duration::from_secs(60);
