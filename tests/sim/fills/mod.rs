//! Readers that fetch, compute slowly and fill, and writers that invalidate, under faults, eviction and ring changes.
//!
//! The source is one counter, which a writer raises before each invalidation. No fetch may return a lower number than that of
//! an invalidation that was acknowledged before the fetch began.

mod native;
mod rules;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate::Client;
use quorate::command::Reply;
use quorate::env::SeededRng;
use quorate::model::{Database, Level, lock};
use quorate::node::coordinator::{Action, Outcome, Request};
use tokio::time::{Instant, sleep};

use crate::breakage::Breakage;
use crate::cluster::{Cluster, Door, Plan, now};
use crate::merging::plain_plan;
use crate::native::{connect, start};
use crate::ring;
use crate::run::{run_seed_with, spawn};
use crate::scenario::Scenario;
use crate::seeds::{Family, series};
use crate::world::faults::{Fault, Faults, Pace};
use crate::world::full;

#[test]
#[ignore = "slow: many seeds"]
fn no_value_outlives_its_invalidation() {
    let mut total = Tally::new();
    for (name, count) in Family::Fills
        .run_all(series(SEEDS), |seed| run(seed, None))
        .into_iter()
        .flatten()
    {
        *total.entry(name).or_default() += count;
    }
    println!("{total:?}");
    for name in "hit stale miss local stored refused native invalidated evicted rings".split(' ') {
        assert!(total.get(name) > Some(&0), "{name}: {total:?}");
    }
}

/// Regression test: a native client sent new operations to a node that had just been rolled back.
#[test]
#[ignore = "slow: a whole seed"]
fn a_native_client_speaks_the_protocol_of_a_downgraded_node_at_once() {
    Family::Fills.check(117);
}

type Tally = BTreeMap<String, u64>;

/// The state, the value and the token of a fetch. What is nil is empty.
async fn fetch(door: &Door, args: &str) -> Option<[String; 3]> {
    let Reply::Array(parts) = door.fill_command(&format!("FETCH {args}")).await? else {
        panic!("FETCH {args}")
    };
    Some([0, 1, 2].map(|place| match &parts[place] {
        Reply::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
        _ => String::new(),
    }))
}

struct World {
    cluster: Arc<Mutex<Cluster>>,
    source: Cell<u64>,
    /// For each key, the least number of any value, and of a fresh one.
    floors: [Cell<(u64, u64)>; KEYS.len()],
    tally: RefCell<Tally>,
    rng: SeededRng,
    until: Instant,
}

pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<Tally, String> {
    run_seed_with(seed, async move || Box::pin(simulate(seed, breakage)).await)
}

async fn simulate(seed: u64, breakage: Option<Breakage>) -> Result<Tally, String> {
    // The smaller limit leaves no room for read leases.
    let memory =
        [None, Some(12_000), None, Some(200_000), None][usize::try_from(seed % 5).unwrap()];
    let plan = Plan {
        memory,
        has_ring_changes: ring::changes_in(seed, None),
        has_all_changes: true,
        breakage,
        ..plain_plan()
    };
    let cluster = start(seed, 3 + u8::try_from(seed % 3).unwrap(), plan)
        .await
        .with_sidecars(seed, plan.breakage.is_none());
    let clients = [
        connect(&cluster, 1, 0).await.0,
        connect(&cluster, 2, 0).await.0,
    ];
    let (until, nodes) = (now() + Duration::from_secs(15), cluster.nodes.len());
    let cluster = Arc::new(Mutex::new(cluster));
    spawn(full::fill(Arc::clone(&cluster), memory, seed, until));
    spawn(ring::change(Arc::clone(&cluster), seed, until));
    let world = World {
        cluster,
        source: Cell::new(0),
        floors: Default::default(),
        tally: RefCell::default(),
        rng: SeededRng::from_seed(seed),
        until,
    };
    let scenario = Scenario {
        fault_pace: Pace {
            gap_ms: 1_200,
            lasts_ms: 1_500,
        },
        ..Scenario::USUAL
    };
    let mut faults = Faults::new(seed, Fault::ALL.to_vec()).during(&scenario);
    let (read, computed, ..) = tokio::join!(
        try_join_all((0..3 * nodes).map(|reader| world.read(reader % nodes))),
        try_join_all(
            clients
                .iter()
                .chain(&clients)
                .map(|client| world.compute(client))
        ),
        world.write(),
        world.write(),
        faults.run(&world.cluster, until),
    );
    read.and(computed)
        .map_err(|why| format!("{why}\n{:?}", faults.log))?;
    world.count("evicted", lock(&world.cluster).evicted());
    world.count("rings", lock(&world.cluster).rings.len() as u64 - 1);
    Ok(world.tally.take())
}

impl World {
    async fn read(&self, node: usize) -> Result<(), String> {
        while self.pause(80).await {
            let Some(door) = lock(&self.cluster).client_door(node) else {
                continue;
            };
            let key = self.below(STRING);
            let ((name, tags), (floor, fresh_floor), begun) =
                (KEYS[key], self.floors[key].get(), now());
            let args = format!("{name} LEASE 200 WAIT {} TAGS {tags}", self.below(3) * 150);
            let Some([state, value, token]) = fetch(&door, &args).await else {
                continue;
            };
            tracing::info!(
                "n{node} {name}: {state} {value} {token} in {:?}",
                begun.elapsed()
            );
            let floor = if state == "hit" { fresh_floor } else { floor };
            if state != "miss" && value.parse::<u64>().unwrap() < floor {
                return Err(format!(
                    "n{node} {name}: {state} {value} after {floor}, in {:?}",
                    begun.elapsed()
                ));
            }
            self.count(&state, 1);
            self.count("local", (now() == begun).into());
            if !token.is_empty() {
                self.fill(name, &token).await;
            }
        }
        Ok(())
    }

    async fn fill(&self, name: &str, token: &str) {
        let value = self.query().await;
        let Some(door) = self.any_door() else { return };
        if self.below(10) == 0 {
            return drop(door.fill_command(&format!("ABANDON {name} {token}")).await);
        }
        let line = format!(
            "FILL {name} {token} {value} PX {} STALE {}",
            [100, 1_000, 60_000][self.below(3)],
            self.below(2) * 3_000
        );
        let reply = door.fill_command(&line).await;
        tracing::info!("{line}: {reply:?}");
        self.count("stored", (reply == Some(true.into())).into());
        self.count("refused", (reply == Some(false.into())).into());
    }

    async fn compute(&self, client: &Client) -> Result<(), String> {
        let client = client
            .at(Level::Linearizable)
            .within(Duration::from_secs(1));
        while self.pause(200).await {
            let (floor, _) = self.floors[STRING].get();
            let query = async || Ok::<_, quorate::Error>(self.query().await.to_string());
            if let Ok(value) = client
                .get_or_compute(KEYS[STRING].0, Duration::from_secs(3), query)
                .await
            {
                if String::from_utf8_lossy(&value).parse::<u64>().unwrap() < floor {
                    return Err(format!("a native client got {value:?} after {floor}"));
                }
                self.count("native", 1);
            }
        }
        Ok(())
    }

    async fn write(&self) {
        while self.pause(700).await {
            let Some(door) = self.any_door() else {
                continue;
            };
            self.source.update(|number| number + 1);
            let (number, name, tag) = (
                self.source.get(),
                KEYS[self.below(KEYS.len())].0,
                ["red", "first:blue"][self.below(2)],
            );
            let invalidate = async |what: String| {
                door.fill_command(&format!("INVALIDATE {what}"))
                    .await
                    .is_some()
            };
            let delete = Request {
                key: name.into(),
                action: Action::Delete,
                level: Level::Quorum,
                is_sloppy: false,
            };
            let (target, is_soft, is_done) = match self.below(25) {
                0 => ("*", false, door.flush(Database::default()).await),
                1..7 => (tag, false, invalidate(format!("TAGS {tag}")).await),
                7..13 => (name, false, invalidate(format!("KEYS {name}")).await),
                13..19 => (name, true, invalidate(format!("SOFT KEYS {name}")).await),
                _ => (
                    name,
                    false,
                    matches!(door.run(delete).await, Some(Outcome::Deleted(_))),
                ),
            };
            tracing::info!("{number} invalidates {target}, soft {is_soft}: {is_done}");
            for ((name, tags), floors) in KEYS.into_iter().zip(&self.floors) {
                if is_done && (["*", name].contains(&target) || tags.contains(target)) {
                    floors.update(|(any, fresh)| {
                        (
                            if is_soft { any } else { any.max(number) },
                            fresh.max(number),
                        )
                    });
                }
            }
            self.count("invalidated", is_done.into());
        }
    }

    /// Reads the source, and often takes longer than a lease to return.
    async fn query(&self) -> u64 {
        let number = self.source.get();
        self.pause([20, 600][self.below(2)]).await;
        number
    }

    fn count(&self, name: &str, count: u64) {
        *self.tally.borrow_mut().entry(name.to_owned()).or_default() += count;
    }

    fn any_door(&self) -> Option<Door> {
        let cluster = lock(&self.cluster);
        cluster.client_door(self.below(cluster.nodes.len()))
    }

    /// Waits for up to so many milliseconds. Returns whether the run goes on.
    async fn pause(&self, ms: usize) -> bool {
        sleep(Duration::from_millis(1 + self.below(ms) as u64)).await;
        now() < self.until
    }

    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound as u64).unwrap()
    }
}

/// Keys with their tags. Full nodes evict the names with `first:` before all others.
const KEYS: [(&str, &str); 5] = [
    ("page:0", "0"),
    ("page:1", "1 red"),
    ("page:2", "2 red first:blue"),
    ("first:3", "1 red"),
    ("first:4", "0"),
];
/// The key of the native clients.
const STRING: usize = 4;
const SEEDS: u64 = 40;
