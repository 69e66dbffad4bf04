//! Random splits of five members and two proxies, with restarts, wrong clocks, evictions and ring changes.
//!
//! Each key has one client, which goes from node to node. A value lists the numbers of the commands that have made it.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate::cluster::change::requests::RingRequest;
use quorate::env::SeededRng;
use quorate::model::{Metric, MetricValue};
use tokio::time::sleep;

use super::evict;
use crate::breakage::Breakage;
use crate::cluster::Memory;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;
use crate::seeds::{Family, series};

#[test]
#[ignore = "slow: many seeds"]
fn nothing_that_was_replaced_is_back_after_splits() {
    let tallies = Family::Splits.run_all(series(12), |seed| run(seed, None));
    let sums = [0, 1].map(|place| tallies.iter().map(|tally| tally[place]).sum::<u64>());
    println!("hints and local reads: {sums:?}");
    assert!(sums.iter().all(|sum| *sum > 0));
}

struct Run {
    ring: Deployed,
    rng: SeededRng,
    is_over: Cell<bool>,
}

/// What the client of a key knows.
#[derive(Debug, Default)]
struct History {
    key: String,
    lines: Vec<String>,
    /// The last acknowledged `SET` or `DEL`.
    replaced_by: usize,
    must_exist: bool,
}

/// Returns the number of hints and of local reads.
pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<[u64; 2], String> {
    run_seed_with(seed, async move || {
        // A loan evicts cache keys too.
        let evicts = seed.is_multiple_of(4);
        let cache = if evicts { "cache=all" } else { "cache=none" };
        let ring = Box::pin(Deployed::start(seed, 5, breakage, &[cache]))
            .await
            .with_sidecars(seed, breakage.is_none());
        ring.cluster().network.lock().weather.loss =
            [0.0, 0.005][usize::from(seed.is_multiple_of(5))];
        let run = Run {
            ring,
            rng: SeededRng::from_seed(seed),
            is_over: Cell::new(false),
        };

        let clients = try_join_all((0..KEYS).map(|number| run.use_key(number, evicts)));
        let (histories, ()) = tokio::try_join!(biased; clients, Box::pin(run.strike()))?;
        run.ring.cluster().network.lock().weather.loss = 0.0;
        run.ring.settle().await?;
        for history in &histories {
            // At `all`, the newest record of any home wins, as it does by anti-entropy.
            let read = format!("QUORATE LEVEL READ all;GET {}", history.key);
            history.check(&run.ring.send(run.ring.proxies[0], &read).await)?;
        }
        let cluster = run.ring.cluster();
        let nodes = (0..=run.ring.spare).filter_map(|node| cluster.status(node));
        let metrics = Vec::from_iter(nodes.flat_map(|node| node.metrics()));
        Ok(["hints_stored", "local_reads"]
            .map(|name| metrics.iter().map(|row| count(row, name)).sum()))
    })
}

fn count(row: &Metric, name: &str) -> u64 {
    match row.value {
        MetricValue::Count(count) if row.name == name => count,
        _ => 0,
    }
}

impl Run {
    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound as u64).unwrap()
    }

    async fn pause(&self, ms_max: usize) {
        sleep(Duration::from_millis(5 + self.below(ms_max) as u64)).await;
    }

    async fn strike(&self) -> Result<(), String> {
        let ring = &self.ring;
        let changes_in = self.below(6);
        for round in 0..3 {
            self.pause(3_000).await;
            ring.cluster_mut().note_epochs();
            if round == changes_in {
                self.change_ring().await;
                self.pause(3_000).await;
            }
            let first = self.below(5);
            let side = [first, (first + 1 + self.below(4)) % 5, ring.proxies[0]];
            tracing::info!("split {side:?}");
            split(&ring.cluster(), &side, true);
            self.pause(8_000).await;
            if self.below(3) == 0 {
                self.restart(self.below(5));
            }
            if self.below(3) == 0 {
                let proxy = ring.proxies[self.below(2)];
                ring.cluster_mut().crash(proxy);
                let offset = i64::try_from(self.below(18_000)).unwrap() - 9_000;
                ring.cluster().nodes[proxy].clock.set_offset(offset);

                ring.cluster_mut().start_node(proxy, &Memory::Kept);
            }
            self.pause(4_000).await;
            tracing::info!("heal");
            split(&ring.cluster(), &side, false);
            if self.below(3) == 0 {
                self.stand_still(ring.proxies[1]).await;
            }
        }
        self.is_over.set(true);
        Ok(())
    }

    /// Pauses a machine with all its clocks.
    async fn stand_still(&self, node: usize) {
        let set_still = |is_still| {
            let cluster = self.ring.cluster();
            cluster.nodes[node].clock.set_still(is_still);
            cluster.network.set_paused(cluster.tag(node), is_still);
        };
        set_still(true);
        self.pause(1_500).await;
        set_still(false);
    }

    async fn change_ring(&self) {
        if self.below(2) == 0 {
            let mut cluster = self.ring.cluster_mut();
            cluster.nodes[self.ring.spare].is_dead = false;
            return cluster.start_node(self.ring.spare, &Memory::Nothing);
        }
        let leaving = self.ring.cluster().status(4).unwrap().clone();
        // It refuses while it still misses other members.
        let _refused = leaving
            .ring_admin()
            .change_ring(RingRequest::Leave(None))
            .await;
    }

    /// Its records are lost, so no other node may lack any.
    fn restart(&self, node: usize) {
        let mut cluster = self.ring.cluster_mut();
        cluster.note_epochs();
        if cluster.is_complete() && cluster.is_member(node) {
            tracing::info!("restart n{node}");
            cluster.crash(node);
            cluster.start_node(node, &Memory::Kept);
        }
    }

    async fn use_key(&self, number: usize, evicts: bool) -> Result<History, String> {
        let key = format!("key{number}");
        let mut history = History {
            key: key.clone(),
            ..History::default()
        };
        // Later writes would hide what the earlier splits have done.
        let writes_until = 5 + self.below(30);
        while !self.is_over.get() {
            self.pause(1_500).await;
            let id = history.lines.len();
            let node = self.below(self.ring.spare);
            let kind = if id < writes_until {
                self.below(12)
            } else {
                6 + self.below(6)
            };
            let command = match kind {
                0 | 1 => format!("SET {key} {id},"),
                2 => format!("MULTI;SET {key} {id},;INCR beside-{key};EXEC"),
                3 => format!("SET {key} {id}, EX 15"),
                4 | 5 => format!("DEL {key}"),
                6 | 7 => format!("APPEND {key} {id},"),
                8 => format!("MULTI;APPEND {key} {id},;INCR beside-{key};EXEC"),
                9 => format!("SET {key} {id}, NX"),
                10 => format!("EXPIRE {key} 3600"),
                _ => format!("GET {key}"),
            };
            let reply = self.ring.send(node, &command).await;
            history
                .lines
                .push(format!("{id}: n{node} {command} = {reply:.20}"));
            tracing::info!("{}", history.lines[id]);
            history.must_exist &= !(3..6).contains(&kind);
            if reply.starts_with('-') {
                // It may still take effect.
                sleep(2 * SECOND).await;
            } else if kind < 6 {
                history.replaced_by = id;
                history.must_exist = kind < 3 && !evicts;
            } else if kind == 11 {
                history.check(&reply)?;
                self.read_often(node, &history).await?;
            }
            if evicts && self.below(12) == 0 {
                evict(&self.ring.cluster(), self.below(5), &key);
            }
        }
        Ok(history)
    }

    /// That gives the node a lease.
    async fn read_often(&self, node: usize, history: &History) -> Result<(), String> {
        for _ in 0..10 {
            let reply = self.ring.send(node, &format!("GET {}", history.key)).await;
            if reply.starts_with('-') {
                break;
            }
            history.check(&reply)?;
            self.pause(5).await;
        }
        Ok(())
    }
}

impl History {
    fn check(&self, value: &str) -> Result<(), String> {
        let ids = Result::<Vec<usize>, _>::from_iter(value.split_terminator(',').map(str::parse));
        let fault = match ids {
            Err(_) if value != "nil" => "cannot be read",
            Err(_) if self.must_exist => "is lost",
            Ok(ids) if ids[0] < self.replaced_by => "is back",
            Ok(ids) if !ids.is_sorted_by(|a, b| a < b) => "has an update twice or out of order",
            _ => return Ok(()),
        };
        Err(format!(
            "{} {fault}: {value}\n{}",
            self.key,
            self.lines.join("\n")
        ))
    }
}

const KEYS: usize = 32;
