//! Readers on every node, which hold leases, and a few writers, under faults, flushes, expiry, eviction and ring changes.
//!
//! Each pair of keys has one writer, which numbers its writes. No read may return a lower number than was acknowledged or
//! read before it began, and a transaction that shows on one key must show on the other.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate::command::{Change, Reply};
use quorate::env::{Clock, SeededRng};
use quorate::model::{Database, Level, lock};
use quorate::node::coordinator::{Action, Outcome, Request, Together};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use crate::breakage::Breakage;
use crate::cluster::{Cluster, Door, Plan, now};
use crate::merging::plain_plan;
use crate::ring;
use crate::run::{run_seed_with, spawn};
use crate::scenario::Scenario;
use crate::seeds::{Family, series};
use crate::transfers::command;
use crate::world::faults::{Fault, Faults, Pace};
use crate::world::full;

#[test]
#[ignore = "slow: many seeds"]
fn no_lease_serves_an_older_value() {
    let seeds = series(SEEDS);
    let tallies = Family::Leases.run_all(seeds.clone(), |seed| run(seed, None));
    let sum = |of: fn(&Tally) -> u64| tallies.iter().map(of).sum::<u64>();
    let total = Tally {
        reads: sum(|of| of.reads),
        local: sum(|of| of.local),
        writes: sum(|of| of.writes),
        flushes: sum(|of| of.flushes),
        evicted: sum(|of| of.evicted),
        rings: sum(|of| of.rings),
    };
    println!("seeds {seeds:?}: {total:?}");
    assert!(total.local > total.reads / 4, "{total:?}");
    assert!(
        ![total.flushes, total.evicted, total.rings].contains(&0),
        "{total:?}"
    );
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    reads: u64,
    local: u64,
    writes: u64,
    flushes: u64,
    evicted: u64,
    rings: u64,
}

/// What is known of a key, in the numbers of its writer.
#[derive(Debug, Default)]
struct Known {
    begun: u64,
    acknowledged: u64,
    /// No read that begins now may return less.
    floor: u64,
    /// The key may be missing as long as the floor is not above this.
    removed: u64,
    /// These writes may take effect at any time.
    failed: BTreeSet<u64>,
    transactions: BTreeSet<u64>,
    /// Flushes in progress, and removals that have failed.
    open_removals: u64,
}

struct World {
    cluster: Arc<Mutex<Cluster>>,
    keys: Mutex<[Known; KEYS.len()]>,
    tally: Mutex<Tally>,
    rng: SeededRng,
    is_full: bool,
    until: Instant,
}

pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<Tally, String> {
    run_seed_with(seed, async move || Box::pin(simulate(seed, breakage)).await)
}

async fn simulate(seed: u64, breakage: Option<Breakage>) -> Result<Tally, String> {
    let memory = full::memory_of_seed(seed).map(|_| 200_000);
    let plan = Plan {
        memory,
        has_ring_changes: ring::changes_in(seed, breakage),
        has_all_changes: true,
        breakage,
        ..plain_plan()
    };
    let cluster = Arc::new(Mutex::new(
        Cluster::start(seed, 3 + u8::try_from(seed % 3).unwrap(), plan)
            .with_sidecars(seed, plan.breakage.is_none()),
    ));
    sleep(Duration::from_secs(2)).await;
    let (until, nodes) = (now() + Duration::from_secs(12), lock(&cluster).nodes.len());
    spawn(full::fill(Arc::clone(&cluster), memory, seed, until));
    spawn(ring::change(Arc::clone(&cluster), seed, until));
    let world = World {
        cluster,
        keys: Mutex::default(),
        tally: Mutex::default(),
        rng: SeededRng::from_seed(seed),
        is_full: memory.is_some(),
        until,
    };
    // Expiries are checked against the true time, so most clocks must stay right. And `quorum` promises less while homes have lost their data.
    let kinds = Fault::ALL.into_iter().filter(|fault| {
        let keeps_data = matches!(fault, Fault::CrashWithData | Fault::ClockWrongAtStart);
        (!fault.is_of_clocks() || matches!(fault, Fault::ClockWrongAtStart | Fault::ClockStill))
            && (!fault.loses_memory() || (keeps_data && memory.is_none()))
    });
    let scenario = Scenario {
        fault_pace: Pace {
            gap_ms: 1_200,
            lasts_ms: 800,
        },
        ..Scenario::USUAL
    };
    let mut faults = Faults::new(seed, kinds.collect()).during(&scenario);
    let (read, written, (), ()) = tokio::join!(
        try_join_all((0..nodes).map(|node| world.read(node))),
        try_join_all((0..KEYS.len() / 2).map(|pair| world.write(pair))),
        world.flush(),
        faults.run(&world.cluster, until),
    );
    read.and(written)
        .map_err(|why| format!("{why}\n{:?}", faults.log))?;
    let (cluster, tally) = (
        lock(&world.cluster),
        std::mem::take(&mut *lock(&world.tally)),
    );
    Ok(Tally {
        evicted: cluster.evicted(),
        rings: cluster.rings.len() as u64 - 1,
        ..tally
    })
}

impl World {
    async fn read(&self, node: usize) -> Result<(), String> {
        // Now and then a reader sleeps, for longer than its sessions are renewed.
        while self
            .pause(if self.below(400) == 0 { 5_000 } else { 20 })
            .await
        {
            let Some(door) = lock(&self.cluster).client_door(node) else {
                continue;
            };
            self.read_once(&door, self.below(KEYS.len()))
                .await
                .map_err(|why| format!("n{node} {why}"))?;
        }
        Ok(())
    }

    async fn read_once(&self, door: &Door, key: usize) -> Result<(), String> {
        let (floor, begun, incomplete) =
            (lock(&self.keys)[key].floor, now(), door.incomplete_reads());
        // A reader that is cut off would otherwise spend the life of its copies waiting for another key.
        let read = tokio::time::timeout(
            Duration::from_millis(40),
            door.run(request(key, Action::Get)),
        );
        let Ok(Some(Outcome::Value(found))) = read.await else {
            return Ok(());
        };
        let found = found.map(|text| String::from_utf8_lossy(&text).parse().unwrap());
        tracing::info!(
            "a client reads {found:?} of {} in {:?}",
            KEYS[key],
            begun.elapsed()
        );
        if door.incomplete_reads() == incomplete && !self.is_fresh(key, floor, found) {
            return Err(format!(
                "read {found:?} of {} after {floor}, in {:?}",
                KEYS[key],
                begun.elapsed()
            ));
        }
        let mut tally = lock(&self.tally);
        tally.reads += 1;
        tally.local += u64::from(now() == begun);
        Ok(())
    }

    fn is_fresh(&self, key: usize, floor: u64, found: Option<u64>) -> bool {
        let mut keys = lock(&self.keys);
        let known = &mut keys[key];
        let Some(found) = found else {
            return self.is_full || known.open_removals > 0 || known.removed >= floor;
        };
        known.floor = known.floor.max(found);
        let is_fresh = found >= floor || known.failed.contains(&found);
        if known.transactions.contains(&found) {
            keys[key ^ 1].floor = keys[key ^ 1].floor.max(found);
        }
        is_fresh
    }

    async fn write(&self, pair: usize) -> Result<(), String> {
        let mut number = 0;
        while self.pause(500).await {
            let Some(door) = self.any_door() else {
                continue;
            };
            // A flush takes the number in between.
            number += 2;
            let key = 2 * pair + self.below(2);
            Box::pin(self.write_once(&door, key, number)).await;
            // At once, before a recall could reach the copy of its own node.
            self.read_once(&door, key)
                .await
                .map_err(|why| format!("the writer {why}"))?;
        }
        Ok(())
    }

    async fn write_once(&self, door: &Door, key: usize, number: u64) {
        let set = |expires_at: Option<quorate::model::Millis>| {
            Action::set(number.to_string().into(), expires_at.map(Into::into))
        };
        let soon = lock(&self.cluster).nodes[0]
            .clock
            .wall()
            .saturating_add(Duration::from_millis(700));
        let (action, removes) = match self.below(6) {
            0 => (None, false),
            1 => (Some(Action::Delete), true),
            2 => (Some(set(Some(soon))), true),
            3 => (
                Some(Action::Update(Change::of(&format!("GETSET key {number}")))),
                false,
            ),
            _ => (Some(set(None)), false),
        };
        tracing::info!("{number} of {} begins: {action:?}", KEYS[key]);
        let keys = if action.is_some() {
            vec![key]
        } else {
            vec![key, key ^ 1]
        };
        for key in &keys {
            let known = &mut lock(&self.keys)[*key];
            known.begun = number;
            known.removed = if removes { number } else { known.removed };
            known
                .transactions
                .extend(action.is_none().then_some(number));
        }
        let is_done = match action {
            Some(action) => door
                .run(request(key, action))
                .await
                .is_some_and(|of| !matches!(of, Outcome::Failed(_))),
            None => {
                let commands = keys
                    .iter()
                    .map(|key| command(&["SET".into(), KEYS[*key].into(), number.to_string()]));
                let together = Together {
                    commands: commands.collect(),
                    watched: Vec::new(),
                };
                matches!(door.transact(together).await, Some(Ok(Reply::Array(_))))
            }
        };
        tracing::info!("{number} of {} is done: {is_done}", KEYS[key]);
        for key in keys {
            let known = &mut lock(&self.keys)[key];
            if is_done {
                (known.floor, known.acknowledged) = (known.floor.max(number), number);
            } else {
                known.failed.insert(number);
                known.open_removals += u64::from(removes);
            }
        }
        lock(&self.tally).writes += u64::from(is_done);
    }

    async fn flush(&self) {
        while self.pause(8_000).await {
            let Some(door) = self.any_door() else {
                continue;
            };
            let before = lock(&self.keys).each_mut().map(|known| {
                known.open_removals += 1;
                known.acknowledged
            });
            if door.flush(Database::default()).await {
                tracing::info!("flushed {before:?}");
                for (known, before) in lock(&self.keys).iter_mut().zip(before) {
                    (known.floor, known.removed) = (known.floor.max(before + 1), known.begun + 1);
                    known.open_removals -= 1;
                }
                lock(&self.tally).flushes += 1;
            }
        }
    }

    fn any_door(&self) -> Option<Door> {
        let cluster = lock(&self.cluster);
        cluster.client_door(self.below(cluster.nodes.len()))
    }

    /// Waits for up to so many milliseconds. Returns whether the run goes on.
    async fn pause(&self, ms: u64) -> bool {
        sleep(Duration::from_millis(1 + self.rng.next_u64() % ms)).await;
        now() < self.until
    }

    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound as u64).unwrap()
    }
}

fn request(key: usize, action: Action) -> Request {
    Request {
        key: KEYS[key].into(),
        action,
        level: Level::Quorum,
        is_sloppy: false,
    }
}

/// Full nodes evict the last two before all others.
const KEYS: [&str; 4] = ["hot:0", "hot:1", "first:0", "first:1"];
const SEEDS: u64 = 50;
