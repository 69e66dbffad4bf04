//! Siblings, counters and sets under all faults, with ring changes, flushes, expiry and eviction. What must hold:
//!
//! - An acknowledged write is there, unless something that has seen it has removed it.
//! - What was removed never returns, and no increment is counted twice.
//! - When the load and the faults end, all homes hold the same.
//!
//! With strict quorums this is checked at every read. With sloppy ones it is checked at the end.

pub(crate) mod broken;
mod cart;
mod oracle;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use quorate::command::{Change, Reply};
use quorate::env::{Clock, SeededRng};
use quorate::model::{Database, Entries, Form, Level, Quorum, lock};
use quorate::node::coordinator::{Action, Outcome, Request};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use self::oracle::Oracle;
use crate::breakage::Breakage;
use crate::cluster::{Cluster, Door, Membership, PARTITIONS, Plan, REQUEST_MAX, now};
use crate::ring;
use crate::run::{run_seed, spawn};
use crate::world::faults::{Fault, Faults};
use crate::world::full;

/// The setting `keyspace_conflict` of all simulated nodes.
pub(crate) const KEYSPACES: &str = "siblings:=siblings,counter:=counter,set:=set";

/// The result of one run.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    pub(crate) operations: u64,
    pub(crate) failed: u64,
    pub(crate) checked_reads: u64,
    pub(crate) evicted: u64,
}

/// Runs a seed. The error describes the violation.
pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<Tally, String> {
    run_seed(seed, simulate(seed, breakage))
}

struct World {
    cluster: Arc<Mutex<Cluster>>,
    history: Mutex<History>,
    rng: SeededRng,
    started: Instant,
    is_sloppy: bool,
    /// Any write may be evicted.
    is_full: bool,
}

#[derive(Default)]
struct History {
    keys: BTreeMap<String, Oracle>,
    notes: Vec<(String, String)>,
    wrong: Option<(String, String)>,
    /// Until then, a flush may remove new writes.
    flushing: Option<Instant>,
    tally: Tally,
}

/// What a read has returned.
#[derive(Clone, Default)]
struct Found {
    writes: u64,
    context: String,
}

/// A cluster without a memory limit, whose ring does not change.
pub(crate) fn plain_plan() -> Plan {
    Plan {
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
    }
}

async fn simulate(seed: u64, breakage: Option<Breakage>) -> Result<Tally, String> {
    let memory = full::memory_of_seed(seed).map(|bytes| 4 * bytes);
    let plan = Plan {
        breakage,
        memory,
        has_ring_changes: ring::changes_in(seed, breakage),
        ..plain_plan()
    };
    let nodes = 3 + u8::try_from(seed % 3).unwrap();
    let is_sloppy = seed % 2 == 1 && memory.is_none();
    let world = World::start(seed, nodes, plan, is_sloppy).await;
    let until = now() + VIRTUAL_TIME;
    let client = |_| spawn(Arc::clone(&world).client(until));
    let mut clients: Vec<_> = (0..CLIENTS).map(client).collect();
    if !is_sloppy {
        clients.push(spawn(Arc::clone(&world).expire(until)));
        clients.push(spawn(Arc::clone(&world).flush()));
    }
    spawn(ring::change(Arc::clone(&world.cluster), seed, until));
    spawn(full::fill(Arc::clone(&world.cluster), memory, seed, until));
    let kinds = Fault::ALL.into_iter().filter(|_| world.below(2) == 0);
    let mut faults = Faults::new(seed, kinds.chain([Fault::Split]).collect());
    if is_sloppy {
        // A hint is not copied to another node when its stand-in loses its disk.
        faults.losses_left = 1;
    }
    faults.run(&world.cluster, until).await;
    for client in clients {
        client.await.expect("the client does not panic");
    }
    faults.heal(&mut lock(&world.cluster));
    let settled = world.settle().await;
    let keys: Vec<String> = lock(&world.history).keys.keys().cloned().collect();
    for key in keys {
        world.read_finally(&key).await;
    }
    let history = lock(&world.history);
    if let Some((key, why)) = &history.wrong {
        let of_key = history.notes.iter().filter(|(of, _)| of == key);
        let notes: Vec<&str> = of_key.map(|(_, note)| note.as_str()).collect();
        let (notes, faults) = (notes.join("\n"), faults.log);
        return Err(format!(
            "{key}: {why}\n{nodes} nodes, sloppy: {is_sloppy}, {plan:?}\n{notes}\n{faults:?}"
        ));
    }
    settled.map_err(|why| format!("{why}\n{plan:?}\n{:?}", faults.log))?;
    let evicted = lock(&world.cluster).evicted();
    Ok(Tally {
        evicted,
        ..history.tally
    })
}

impl World {
    async fn start(seed: u64, nodes: u8, plan: Plan, is_sloppy: bool) -> Arc<Self> {
        let cluster = Arc::new(Mutex::new(
            Cluster::start(seed, nodes, plan).with_sidecars(seed, plan.breakage.is_none()),
        ));
        sleep(Duration::from_secs(8)).await;
        Arc::new(Self {
            cluster,
            history: Mutex::default(),
            rng: SeededRng::from_seed(seed ^ 0x006d_6572_6765),
            started: now(),
            is_sloppy,
            is_full: plan.memory.is_some(),
        })
    }

    fn below(&self, bound: u64) -> u64 {
        self.rng.next_u64() % bound
    }

    fn oracle<T>(&self, key: &str, change: impl FnOnce(&mut Oracle) -> T) -> T {
        change(lock(&self.history).keys.entry(key.to_owned()).or_default())
    }

    /// Waits until all homes hold the same.
    async fn settle(&self) -> Result<(), String> {
        let mut differs = None;
        for _ in 0..SETTLE_TICKS {
            sleep(Duration::from_secs(5)).await;
            let cluster = lock(&self.cluster);
            differs = cluster.difference();
            if differs.is_none() && cluster.hints() == 0 && cluster.is_settled() {
                break;
            }
        }
        differs.map_or(Ok(()), |differs| {
            Err(format!("homes still differ: {differs}"))
        })
    }

    fn any_door(&self) -> Option<(usize, Door)> {
        let cluster = lock(&self.cluster);
        let node = usize::try_from(self.below(cluster.nodes.len() as u64)).unwrap();
        Some((node, cluster.client_door(node)?))
    }

    /// Runs a request through any node. Also returns whether it has read all acknowledged writes. `None`: it failed.
    async fn request(&self, key: &str, action: Action) -> Option<(Outcome, bool)> {
        let (node, door) = self.any_door()?;
        let (at, what) = (self.started.elapsed().as_millis(), format!("{action:?}"));
        let request = Request {
            key: Bytes::from(key.to_owned()),
            action,
            level: Level::Quorum,
            is_sloppy: self.is_sloppy,
        };
        let incomplete = door.incomplete_reads();
        let outcome = door.run(request).await;
        let is_exact = !self.is_sloppy && door.incomplete_reads() == incomplete;
        let end = self.started.elapsed().as_millis();
        let note = format!("{at:>6}-{end:<6} ms n{node} {what}: {outcome:?}, exact: {is_exact}");
        let outcome = outcome.filter(|outcome| !matches!(outcome, Outcome::Failed(_)));
        let mut history = lock(&self.history);
        history.notes.push((key.to_owned(), note));
        history.tally.operations += 1;
        history.tally.failed += u64::from(outcome.is_none());
        Some((outcome?, is_exact))
    }

    async fn client(self: Arc<Self>, until: Instant) {
        let mut last_reads: BTreeMap<String, Found> = BTreeMap::new();
        while now() < until {
            sleep(Duration::from_millis(self.below(60))).await;
            let kind = ["siblings", "counter", "set"][usize::try_from(self.below(3)).unwrap()];
            // Each key is in use for twelve seconds.
            let key = format!(
                "{kind}:{}",
                self.started.elapsed().as_secs() / 2 + self.below(6)
            );
            let read = last_reads.get(&key).filter(|_| self.below(8) > 0);
            let read = read.cloned().unwrap_or_default();
            match self.below(100) {
                0..45 => self.write(&key, &read).await,
                45..55 if kind != "counter" => self.remove(&key, &read).await,
                55 => self.delete(&key).await,
                _ => last_reads.extend(self.read(&key, false).await.map(|found| (key, found))),
            }
        }
    }

    async fn write(&self, key: &str, read: &Found) {
        let Some(number) = self.oracle(key, Oracle::begin) else {
            return;
        };
        let (bit, name) = (1u64 << number, number.to_string());
        let (action, replaced) = if key.starts_with("siblings") {
            (
                command(&["QUORATE", "SSET", key, &read.context, &name]),
                read.writes,
            )
        } else if key.starts_with("set") {
            (command(&["SADD", key, &name]), 0)
        } else {
            let verb = if key.ends_with(['1', '3', '5']) {
                "DECRBY"
            } else {
                "INCRBY"
            };
            (command(&[verb, key, &bit.to_string()]), 0)
        };
        let may_vanish = self.is_full || lock(&self.history).flushing > Some(now());
        self.oracle(key, |of| {
            of.doubtful |= replaced | if may_vanish { bit } else { 0 }
        });
        if self.request(key, action).await.is_some() {
            self.oracle(key, |of| {
                of.acknowledged |= bit;
                of.removed |= replaced;
            });
        }
    }

    /// Removes the siblings that were read, or one of the members.
    async fn remove(&self, key: &str, read: &Found) {
        let first = read.writes.trailing_zeros();
        let (action, writes) = match key.starts_with("siblings") {
            true => (
                command(&["QUORATE", "SDEL", key, &read.context]),
                read.writes,
            ),
            false => (
                command(&["SREM", key, &first.to_string()]),
                1u64.unbounded_shl(first),
            ),
        };
        self.oracle(key, |of| of.doubtful |= writes);
        if let Some((Outcome::Updated(Reply::Ok | Reply::Integer(1)), _)) =
            self.request(key, action).await
        {
            self.oracle(key, |of| of.removed |= writes);
        }
    }

    async fn delete(&self, key: &str) {
        let before = self.oracle(key, |of| {
            of.deletes += 1;
            of.doubtful |= of.begun;
            of.acknowledged
        });
        let is_exact = matches!(self.request(key, Action::Delete).await, Some((_, true)));
        self.oracle(key, |of| {
            of.deletes -= 1;
            of.removed |= if is_exact { before } else { 0 };
        });
    }

    /// Lets a counter expire again and again.
    async fn expire(self: Arc<Self>, until: Instant) {
        let key = "counter:expiring";
        while now() < until {
            for _ in 0..4 {
                self.write(key, &Found::default()).await;
                self.read(key, false).await;
            }
            let before = self.oracle(key, |of| {
                of.doubtful |= of.begun;
                of.acknowledged
            });
            // The clock of the first node may be an hour ahead.
            let at = Some(lock(&self.cluster).nodes[1].clock.wall());
            let expired = self
                .request(
                    key,
                    Action::Expire {
                        expiry: at.map(Into::into),
                    },
                )
                .await;
            sleep(SKEW_MAX).await;
            if let Some((Outcome::Expiry { existed: true, .. }, true)) = expired {
                self.oracle(key, |of| of.removed |= before);
            } else {
                // It may still take effect.
                self.oracle(key, |of| of.doubtful = u64::MAX);
            }
        }
    }

    /// Flushes the database once, in some runs.
    async fn flush(self: Arc<Self>) {
        sleep(Duration::from_secs(self.below(50))).await;
        let Some((_, door)) = self.any_door().filter(|_| self.below(3) == 0) else {
            return;
        };
        let before = {
            let mut history = lock(&self.history);
            history.flushing = Some(now() + 10 * VIRTUAL_TIME);
            history
                .keys
                .values_mut()
                .for_each(|of| of.doubtful |= of.begun);
            history.keys.clone()
        };
        if door.flush(Database::default()).await {
            lock(&self.history).flushing = None;
            for (key, before) in before {
                self.oracle(&key, |of| of.removed |= before.acknowledged);
            }
        }
    }

    async fn read(&self, key: &str, is_final: bool) -> Option<Found> {
        let action = match key.starts_with("siblings") {
            true => command(&["QUORATE", "SGET", key]),
            false => Action::Get,
        };
        let before = self.oracle(key, |of| *of);
        let (outcome, is_exact) = self.request(key, action).await?;
        let found = Found::of(outcome);
        if is_exact || is_final {
            let checked = self.oracle(key, |of| of.check(&before, found.writes));
            let mut history = lock(&self.history);
            history.tally.checked_reads += 1;
            if let Err(why) = checked {
                let at = self.started.elapsed().as_millis();
                history
                    .wrong
                    .get_or_insert_with(|| (key.to_owned(), format!("{why} at {at} ms")));
            }
        }
        Some(found)
    }

    async fn read_finally(&self, key: &str) {
        for _ in 0..FINAL_ATTEMPTS {
            if self.read(key, true).await.is_some() {
                return;
            }
        }
        let wrong = (key.to_owned(), "it cannot be read".to_owned());
        lock(&self.history).wrong.get_or_insert(wrong);
    }
}

impl Found {
    fn of(outcome: Outcome) -> Self {
        let number = |text: &[u8]| str::from_utf8(text).unwrap().parse::<i64>().unwrap();
        let (writes, context) = match outcome {
            Outcome::Value(count) => (
                count.map_or_default(|count| number(&count).unsigned_abs()),
                String::new(),
            ),
            Outcome::Collection(_, members) => {
                let members = Entries::of(Form::Names, &members);
                (
                    members.map(|(name, _)| 1 << number(name)).sum(),
                    String::new(),
                )
            }
            outcome => {
                let (context, values) = siblings(&outcome);
                (values.iter().map(|name| 1 << number(name)).sum(), context)
            }
        };
        Self { writes, context }
    }
}

/// The context and the values in a reply to `SGET`.
fn siblings(outcome: &Outcome) -> (String, Vec<Bytes>) {
    let bulk = |reply: &Reply| match reply {
        Reply::Bulk(bytes) => bytes.clone(),
        other => panic!("{other:?}"),
    };
    let Outcome::Updated(Reply::Array(parts)) = outcome else {
        panic!("{outcome:?}");
    };
    let [context, Reply::Array(values)] = &parts[..] else {
        panic!("{outcome:?}");
    };
    let context = String::from_utf8(bulk(context).to_vec()).unwrap();
    (context, values.iter().map(bulk).collect())
}

fn command(words: &[&str]) -> Action {
    Action::Update(Change::of_words(words).unwrap())
}

const CLIENTS: usize = 6;
const VIRTUAL_TIME: Duration = Duration::from_secs(60);
/// More than clocks differ that accept each other's writes.
const SKEW_MAX: Duration = Duration::from_secs(15);
const SETTLE_TICKS: usize = 36;
const FINAL_ATTEMPTS: usize = 20;
