//! Full nodes. Each key has one writer, which writes ever greater numbers; anybody reads. What must always hold:
//!
//! - **Never older.** At `quorum` a read returns the last acknowledged number or a greater one, or nothing. It never
//!   returns an older one, whatever was evicted, deleted or has expired.
//! - **An eviction happens once.** At `linearizable`, a number that was missing is never seen again.
//! - **Never newer.** A home that follows an eviction keeps what was written since. One with much more memory keeps all.
//! - **Counters.** An increment continues from the last number, or begins again at 1.
//! - **Agreement.** When the load and the faults end, all homes hold the same.
//!
//! In some runs one node has much less memory than the others. It evicts alone, and is not compared. Some runs
//! have five copies, with r = w = 3.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate::command::{Change, Reply, Update};
use quorate::env::{Clock, SeededRng};
use quorate::model::{Level, Quorum};
use quorate::node::coordinator::{Action, Outcome, Request};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until};

use crate::breakage::Breakage;
use crate::cluster::{Cluster, PARTITIONS, Plan, REQUEST_MAX, now};
use crate::merging::plain_plan;
use crate::ring;
use crate::run::{run_seed, spawn};
use crate::scenario::{Scenario, Variant};
use crate::world::faults::{Fault, Faults};

/// The result of one run.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    /// Reads that returned a number, and reads that returned nothing although one was acknowledged.
    pub(crate) hits: u64,
    pub(crate) misses: u64,
    pub(crate) evicted: u64,
    /// Counters that began again.
    pub(crate) reset: u64,
    pub(crate) sessions: u64,
    /// Reads that nodes without their data had to answer.
    pub(crate) incomplete: u64,
}

impl Tally {
    /// Adds the result of another run.
    pub(crate) fn add(&mut self, other: Self) {
        self.hits += other.hits;
        self.misses += other.misses;
        self.evicted += other.evicted;
        self.reset += other.reset;
        self.sessions += other.sessions;
        self.incomplete += other.incomplete;
    }
}

/// Runs a seed. The error describes the violation.
pub(crate) fn run(seed: u64, variant: Variant) -> Result<Tally, String> {
    run_seed(seed, simulate(seed, variant))
}

/// What is known of a key.
#[derive(Debug, Clone, Copy, Default)]
struct Known {
    /// The last number that was acknowledged.
    acknowledged: u64,
    /// Up to this number, all were missing in a linearizable read that no write overlapped.
    missing: u64,
    /// The writer is at work, or does not know the outcome of its last write.
    is_open: bool,
    /// How many writes have begun.
    begun: u64,
}

#[derive(Debug, Default)]
struct History {
    keys: BTreeMap<String, Known>,
    /// Numbers of writes whose outcome is unknown: they may take effect at any later time.
    uncertain: BTreeSet<(String, u64)>,
    notes: Vec<(String, String)>,
    wrong: Option<(String, String)>,
    tally: Tally,
}

#[derive(Clone)]
struct World {
    cluster: Arc<Mutex<Cluster>>,
    history: Arc<Mutex<History>>,
    started: Instant,
}

async fn simulate(seed: u64, variant: Variant) -> Result<Tally, String> {
    let rng = SeededRng::from_seed(seed ^ 0x6576_6963_7473);
    let scenario = variant.scenario();
    let nodes = 3 + (rng.next_u64() % 3) as u8;
    let nodes = scenario.map_or(nodes, |scenario| scenario.nodes);
    let memory = 3_000 << (rng.next_u64() % 3);
    let memory = scenario
        .and_then(|scenario| scenario.memory)
        .unwrap_or(memory);
    let has_small = rng.next_u64().is_multiple_of(4) || scenario.is_some();
    let has_small = has_small || variant.target() == Some(Breakage::SmallDropsAtOthers);
    let has_ring_changes = ring::changes_in(seed, variant.target());
    // With three copies, one home that confirms a record makes a quorum with its holder. With five it does not.
    let has_five =
        nodes == 5 && !has_ring_changes && variant == Variant::Usual && seed.is_multiple_of(2);
    let has_five = has_five || variant.target() == Some(Breakage::OneVoucher);
    let level = match variant.target() {
        Some(Breakage::EvictionNotAccepted) => Level::Linearizable,
        _ => Level::Quorum,
    };
    let plan = Plan {
        quorum: Quorum::majority(if has_five { 5 } else { 3 }).expect("a majority"),
        breakage: variant.breakage(),
        hint_window: Duration::from_secs(3_600),
        timeout: REQUEST_MAX,
        partitions: PARTITIONS,
        memory: Some(memory),
        has_small,
        has_ring_changes,
        ..plain_plan()
    };
    let world = World {
        cluster: Arc::new(Mutex::new(Cluster::of_run(seed, nodes, plan, variant))),
        history: Arc::default(),
        started: now(),
    };
    world.cluster().network.lock().newer_dropped = Some(0);
    world.cluster().network.lock().taken_below_floor = Some(0);
    sleep(Duration::from_secs(8)).await;
    let until = now() + scenario.map_or(VIRTUAL_TIME, |scenario| scenario.virtual_time);
    let (clients, mut faults) = match scenario {
        None => (world.start(seed, until), Faults::new(seed, faults_of(&rng))),
        Some(scenario) => (
            world.start_in_stages(scenario, level, seed, until),
            Faults::new(seed, scenario.faults.to_vec()).during(&scenario),
        ),
    };
    faults.run(&world.cluster, until).await;
    for client in clients {
        client.await.expect("the client does not panic");
    }
    faults.heal(&mut world.cluster());
    world.settle(has_small).await;
    let mut history = world.history();
    if let Some((key, why)) = &history.wrong {
        let of_key = history.notes.iter().filter(|(of, _)| of == key);
        let notes: Vec<&str> = of_key.map(|(_, note)| note.as_str()).collect();
        return Err(format!(
            "{key}: {why}\nmemory {memory}, one small: {has_small}\n{}\n{:?}",
            notes.join("\n"),
            faults.log
        ));
    }
    for node in 0..usize::from(nodes) {
        if let Some((_, anti_entropy)) = world.cluster().kept_alike(node) {
            history.tally.sessions += anti_entropy.report("").sessions;
        }
    }
    history.tally.evicted = world.cluster().evicted();
    Ok(history.tally)
}

/// About half of all faults.
fn faults_of(rng: &SeededRng) -> Vec<Fault> {
    let mut kinds: Vec<Fault> = Fault::ALL
        .into_iter()
        .filter(|_| !rng.next_u64().is_multiple_of(2))
        .collect();
    kinds.retain(|fault| !matches!(fault, Fault::Duplication | Fault::ClockHour));
    kinds.push(Fault::Loss);
    kinds
}

impl History {
    fn key(&mut self, key: &str) -> &mut Known {
        self.keys.entry(key.to_owned()).or_default()
    }

    fn is_wrong(&mut self, key: &str, why: String) {
        self.wrong.get_or_insert_with(|| (key.to_owned(), why));
    }
}

impl World {
    fn cluster(&self) -> MutexGuard<'_, Cluster> {
        self.cluster.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Without load and faults, all homes soon hold the same. A node with little memory holds less.
    async fn settle(&self, has_small: bool) {
        let mut differs = None;
        let dropped = self.cluster().network.lock().newer_dropped;
        if let Some(dropped @ 1..) = dropped {
            return self.history().is_wrong(
                "",
                format!("evictions dropped {dropped} records that must stay"),
            );
        }
        let taken = self.cluster().network.lock().taken_below_floor;
        if let Some(taken @ 1..) = taken {
            let why = format!("homes took {taken} writes below their floors");
            return self.history().is_wrong("", why);
        }
        for _ in 0..AGREEMENT_TICKS {
            sleep(Duration::from_secs(5)).await;
            differs = self.cluster().difference();
            if differs.is_none() || has_small {
                return;
            }
        }
        let why = format!("homes still differ: {differs:?}");
        self.history().is_wrong("", why);
    }

    async fn request(
        &self,
        node: usize,
        key: &str,
        action: Action,
        level: Level,
    ) -> Option<Outcome> {
        let door = self.cluster().client_door(node)?;
        let (at, what) = (self.started.elapsed().as_millis(), format!("{action:?}"));
        let request = Request {
            key: Bytes::from(key.to_owned()),
            // With stand-ins a read may be stale while a home is down: docs/design/repair.md documents this.
            is_sloppy: false,
            action,
            level,
        };
        let outcome = door.run(request).await;
        let end = self.started.elapsed().as_millis();
        let note = format!("{at:>6}-{end:<6} ms n{node} {key} {what} {level}: {outcome:?}");
        self.history().notes.push((key.to_owned(), note));
        outcome
    }

    /// Starts the changes of the ring, and the clients, which it returns.
    fn start(&self, seed: u64, until: Instant) -> Vec<JoinHandle<()>> {
        let client = |client| spawn(self.clone().client(client, seed, until));
        let clients = (0..CLIENTS).map(client).collect();
        spawn(ring::change(Arc::clone(&self.cluster), seed, until));
        clients
    }

    /// The same in thirds of the time: clients write, the ring begins to change, clients read. So nothing repairs or
    /// replaces what a home has missed before the others have moved.
    fn start_in_stages(
        &self,
        scenario: Scenario,
        level: Level,
        seed: u64,
        until: Instant,
    ) -> Vec<JoinHandle<()>> {
        let third = scenario.virtual_time / 3;
        let (changes_from, reads_from) = (until - 2 * third, until - third);
        let cluster = Arc::clone(&self.cluster);
        spawn(async move {
            sleep_until(changes_from).await;
            ring::change_at(scenario.ring_pace, cluster, seed, until).await;
        });
        let client = |client: u32| {
            let world = self.clone();
            let rng = SeededRng::from_seed(seed ^ (u64::from(client) << 40));
            spawn(async move {
                let node = || usize::from(rng.next_u64().to_le_bytes()[0] % scenario.nodes);
                let keys = (0..scenario.keys).map(|key| format!("plain-{client}-{key}"));
                for key in keys.cycle() {
                    if now() < changes_from {
                        world.write(node(), &key, level, &rng).await;
                    } else if now() < until {
                        sleep_until(reads_from).await;
                        world.read(node(), &key, level).await;
                    } else {
                        return;
                    }
                    sleep(Duration::from_millis(rng.next_u64() % 40)).await;
                }
            })
        };
        (0..scenario.clients).map(client).collect()
    }

    async fn client(self, client: usize, seed: u64, until: Instant) {
        let rng = SeededRng::from_seed(seed ^ ((client as u64) << 40));
        let below = |bound: u64| (rng.next_u64() % bound) as usize;
        let nodes = self.cluster().nodes.len() as u64;
        let mut counter = Counter::default();
        let mut filler = 0;
        while now() < until {
            sleep(Duration::from_millis(below(40) as u64)).await;
            let node = below(nodes);
            let is_strict = below(3) == 0;
            // Some keys are written all the time. The others rest long enough for a repair.
            let key = match below(2) {
                0 => below(BUSY_KEYS),
                _ => below(KEYS),
            };
            let level = if is_strict {
                Level::Linearizable
            } else {
                Level::Quorum
            };
            let kind = if is_strict { "strict" } else { "plain" };
            match below(11) {
                0..3 => {
                    // Each key has one writer.
                    let key = key / CLIENTS * CLIENTS + client;
                    self.write(node, &format!("{kind}-{key}"), level, &rng)
                        .await;
                }
                3..7 => self.read(node, &format!("{kind}-{key}"), level).await,
                7 => self.count(node, client, &mut counter).await,
                8 => {
                    // At `one`, the stamp of an old value becomes newer than floors. At `quorum` it is written again.
                    let wall = self.cluster().nodes[node].clock.wall();
                    let at = Some(wall.saturating_add(Duration::from_secs(below(60) as u64)));
                    self.request(
                        node,
                        &format!("plain-{key}"),
                        Action::Expire {
                            expiry: at.map(Into::into),
                        },
                        [Level::One, Level::Quorum][below(2)],
                    )
                    .await;
                }
                _ => {
                    filler += 1;
                    let set = Action::set(Bytes::from(vec![b'x'; 20 + below(300)]), None);
                    let name = format!("filler-{client}-{filler}");
                    self.request(node, &name, set, Level::Quorum).await;
                }
            }
        }
    }

    async fn write(&self, node: usize, key: &str, level: Level, rng: &SeededRng) {
        let number = {
            let mut history = self.history();
            let known = history.key(key);
            known.begun += 1;
            known.is_open = true;
            known.begun
        };
        let wall = self.cluster().nodes[node].clock.wall();
        let ttl = Duration::from_millis(200 + rng.next_u64() % 3_000);
        let action = match rng.next_u64() % 8 {
            0 => Action::Delete,
            kind => Action::set(
                Bytes::from(format!("{number}:{}", "v".repeat(30))),
                (kind == 1)
                    .then(|| wall.saturating_add(ttl))
                    .map(Into::into),
            ),
        };
        let outcome = self.request(node, key, action, level).await;
        if matches!(
            outcome,
            Some(Outcome::Written | Outcome::Deleted(_) | Outcome::Updated(_))
        ) {
            let mut history = self.history();
            let known = history.key(key);
            (known.acknowledged, known.is_open) = (number, false);
        } else {
            self.history().uncertain.insert((key.to_owned(), number));
        }
    }

    async fn read(&self, node: usize, key: &str, level: Level) {
        let Some(door) = self.cluster().client_door(node) else {
            return;
        };
        let incomplete = door.incomplete_reads();
        let before = *self.history().key(key);
        let outcome = self.request(node, key, Action::Get, level).await;
        let Some(Outcome::Value(value)) = outcome else {
            return;
        };
        if level == Level::Quorum && door.incomplete_reads() > incomplete {
            // One home node has lost its data and another cannot be reached: the reply may be stale
            // (docs/consistency.md).
            self.history().tally.incomplete += 1;
            return;
        }
        let number = value.map(|value| number_in(&value));
        let mut history = self.history();
        let after = *history.key(key);
        let is_late = |number| history.uncertain.contains(&(key.to_owned(), number));
        match number {
            Some(number) if is_late(number) => {}
            Some(number) if number < before.acknowledged => {
                let last = before.acknowledged;
                history.is_wrong(
                    key,
                    format!("{number} was read after {last} was acknowledged"),
                );
            }
            Some(number) if level == Level::Linearizable && number <= before.missing => {
                history.is_wrong(key, format!("{number} was read after it was missing"));
            }
            Some(_) => history.tally.hits += 1,
            None if before.acknowledged == 0 => {}
            None => {
                history.tally.misses += 1;
                if !before.is_open && before.begun == after.begun {
                    history.key(key).missing = before.acknowledged;
                }
            }
        }
    }

    async fn count(&self, node: usize, client: usize, counter: &mut Counter) {
        let key = format!("counter-{client}");
        let increment = Update::of_words(&[b"INCR", key.as_bytes()]).expect("a command");
        let action = Action::Update(Change::Update(increment));
        let outcome = self.request(node, &key, action, Level::Linearizable).await;
        let Some(Outcome::Updated(Reply::Integer(count))) = outcome else {
            counter.unknown += 1;
            return;
        };
        let (last, unknown) = (counter.last, counter.unknown);
        let continues = count > last && count <= last + 1 + unknown;
        let begins = (1..=1 + unknown).contains(&count);
        let mut history = self.history();
        if !continues && !begins {
            let why = format!("{count} after {last}, with {unknown} unknown increments between");
            history.is_wrong(&key, why);
        }
        history.tally.reset += u64::from(!continues);
        // An increment of unknown outcome may be applied at any later time.
        let applied = if continues {
            count - last - 1
        } else {
            count - 1
        };
        (counter.last, counter.unknown) = (count, unknown - applied);
    }
}

/// The last count that a client saw, and how many increments may still be applied.
#[derive(Default)]
struct Counter {
    last: i64,
    unknown: i64,
}

fn number_in(value: &[u8]) -> u64 {
    let text = std::str::from_utf8(value).expect("text");
    let number = text
        .split(':')
        .next()
        .and_then(|number| number.parse().ok());
    number.expect("a number comes first")
}

const CLIENTS: usize = 4;
const BUSY_KEYS: u64 = 12;
const KEYS: u64 = 100;
const VIRTUAL_TIME: Duration = Duration::from_secs(60);
/// Digests, comparisons and decisions take about half a minute.
const AGREEMENT_TICKS: usize = 24;
