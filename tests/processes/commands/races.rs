//! The races of [`oracle`](crate::oracle) on real processes, with redis-server as the control.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::env::{Clock, SeededRng, SystemClock};
use redis::{Commands, Connection};
use support::oracle::{Client, History, Mix, Round, Sets, Table, Tally, race};
use support::redis_server::Redis;
use support::{Cluster, PATIENCE, connect, eventually, signal, skipped, suspend};
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::deployed::{Deployed, PROXY};

#[test]
#[ignore = "slow: real processes"]
fn the_oracle_accepts_what_redis_does() {
    let Some(redis) = Redis::start() else {
        return skipped("races on Redis", "redis-server is not installed");
    };
    let known = redis::cmd("COMMAND")
        .arg("LIST")
        .query(&mut connect(&redis.address));
    let known: Vec<String> = known.unwrap();
    // Redis defines ranges of names only among equal scores, and rounds long sums.
    let is_raced = |name: &str| {
        known.contains(&name.to_lowercase()) && !name.contains("LEX") && name != "INCRBYFLOAT"
    };
    // Redis 7.0 refuses blocking pops in scripts, so Valkey is their control.
    let blocks = |name: &str| {
        let kind = quorate::command::CommandKind::of(name.as_bytes());
        kind.is_some_and(|kind| kind.facts().flags.contains(&"blocking"))
    };
    // It also counts consumers and the entries that a group has read in other ways than later versions.
    let is_older = |name: &str| ["XINFO", "XGROUP", "XSETID"].contains(&name);
    check_control(
        &redis,
        Table::of(|name| is_raced(name) && !blocks(name) && !is_older(name)),
    );
    // Unlike Redis, it takes a `BITCOUNT` with a start and no end.
    let for_valkey = Table::of(|name| is_raced(name) && name != "BITCOUNT");
    match Redis::valkey(&[]) {
        Some(valkey) => check_control(&valkey, for_valkey),
        None => skipped("races of blocking pops", "valkey-server is not installed"),
    }
}

fn check_control(server: &Redis, table: Table) {
    // Otherwise Redis returns long entries in any order.
    redis::cmd("CONFIG")
        .arg(&[
            "SET",
            "hash-max-listpack-value",
            "65536",
            "zset-max-listpack-value",
            "65536",
        ])
        .exec(&mut connect(&server.address))
        .unwrap();
    let races = Races::new(table, vec![server.address.clone()]);
    check(&races.run_while(|| races.go_on(4)), Sets::Succeed);
}

#[test]
#[ignore = "slow: real processes"]
fn races_on_a_healthy_cluster_have_a_serial_order() {
    let cluster = Deployed::own(&[]);
    let races = Races::through(&cluster);
    let histories = races.run_while(|| races.go_on(4));
    // Beside other tests, a node may get no processor for so long that it counts as paused.
    check(&histories, Sets::MayRace);
}

#[test]
#[ignore = "slow: real processes"]
fn races_on_a_single_node_have_a_serial_order() {
    let cluster = Cluster::start(1, &["threads=4", "request_timeout=6s"]);
    let races = Races::through(&cluster);
    check(&races.run_while(|| races.go_on(4)), Sets::Succeed);
}

#[test]
#[ignore = "slow: real processes"]
fn races_have_a_serial_order_when_a_node_is_killed() {
    let cluster = Deployed::own(&[]);
    let mut races = Races::through(&cluster);
    races.victim = Some(2);
    let histories = races.run_while(|| {
        races.go_on(1);
        cluster.kill(2);
        races.go_on(2);
    });
    check(&histories, Sets::MayRace);
}

#[test]
#[ignore = "slow: real processes"]
fn races_have_a_serial_order_when_a_node_is_paused() {
    let cluster = Deployed::own(&[]);
    let mut races = Races::through(&cluster);
    races.addresses.remove(2);
    let histories = races.run_while(|| {
        races.go_on(1);
        suspend(cluster.nodes[2].pid);
        races.go_on(1);
        signal(cluster.nodes[2].pid, "-CONT");
        races.go_on(1);
    });
    check(&histories, Sets::MayRace);
}

#[test]
#[ignore = "slow: real processes"]
fn races_on_full_members_with_small_values_have_a_serial_order() {
    let cluster = Deployed::own(&["max_memory=64MiB", "eviction=none", "max_value_bytes=12KiB"]);
    let mut races = Races::through(&cluster);
    races.has_limits = true;
    let client = &mut cluster.connect(PROXY);
    let fill = |client: &mut Connection, first: usize| {
        let is_refused = |key: &usize| client.set(key, "x".repeat(12_000)) != Ok(());
        (first..).find(is_refused).unwrap()
    };
    let full_at = fill(client, 0);
    let histories = races.run_while(|| {
        let () = client.del(Vec::from_iter(0..full_at / 2)).unwrap();
        races.go_on(1);
        fill(client, full_at);
        races.go_on(1);
    });
    assert!(check(&histories, Sets::MayRace) > 0);
}

/// Checks the rounds of each mix. Returns how many requests have met a limit.
fn check(histories: &[(Mix, History)], sets: Sets) -> u64 {
    let mut limited = 0;
    let failures = Mix::ALL.into_iter().filter_map(|mix| {
        let mut tally = Tally::default();
        for (_, history) in histories.iter().filter(|(of, _)| *of == mix) {
            tally.check(history, sets);
        }
        println!("{mix:?}: {tally}");
        limited += tally.limited;
        tally.verdict().err().map(|why| format!("{mix:?}: {why}"))
    });
    let failures: Vec<_> = failures.collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
    limited
}

struct Races {
    table: Table,
    addresses: Vec<String>,
    /// The node whose clients may get no reply.
    victim: Option<usize>,
    has_limits: bool,
    begun: AtomicU64,
    is_over: AtomicBool,
    started: Instant,
}

impl Races {
    fn new(table: Table, addresses: Vec<String>) -> Self {
        Self {
            table,
            addresses,
            victim: None,
            has_limits: false,
            begun: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
            started: SystemClock.monotonic(),
        }
    }

    /// With clients on all nodes.
    fn through(cluster: &Cluster) -> Self {
        let addresses = cluster.nodes.iter().map(|node| node.resp.clone());
        Self::new(Table::of(|_| true), addresses.collect())
    }

    /// Runs rounds until `events` returns.
    fn run_while(&self, events: impl FnOnce() + Send) -> Vec<(Mix, History)> {
        std::thread::scope(|scope| {
            let racing = scope.spawn(|| {
                let mut runtime = tokio::runtime::Builder::new_current_thread();
                let runtime = runtime.enable_all().build().unwrap();
                runtime.block_on(join_all((0..LANES).map(|_| self.run_rounds())))
            });
            let ended = scope.spawn(events).join();
            self.is_over.store(true, Ordering::Relaxed);
            ended.unwrap();
            racing.join().unwrap().into_iter().flatten().collect()
        })
    }

    /// Waits for so many more batches of rounds.
    fn go_on(&self, batches: u64) {
        for _ in 0..batches * variable("QUORATE_RACES_TIMES").unwrap_or(1) {
            let goal = self.begun.load(Ordering::Relaxed) + BATCH_ROUNDS;
            eventually("the races go on", PATIENCE, || {
                self.begun.load(Ordering::Relaxed) >= goal
            });
        }
    }

    async fn run_rounds(&self) -> Vec<(Mix, History)> {
        let seed = variable("QUORATE_RACES_SEED").unwrap_or(0);
        let mut histories = Vec::new();
        while !self.is_over.load(Ordering::Relaxed) {
            let number = self.begun.fetch_add(1, Ordering::Relaxed);
            let rng = SeededRng::from_seed(seed << 32 | number);
            let turn = usize::try_from(number).unwrap();
            let (mix, prefix) = (Mix::ALL[turn % Mix::ALL.len()], format!("r{number}"));
            let round = Round::draw(&self.table, mix, &prefix, SystemClock.wall(), &rng);
            let clients = self.connect(turn / Mix::ALL.len(), round.clients()).await;
            let history = race(round, clients, self.started, || Duration::ZERO).await;
            histories.push((mix, history));
        }
        histories
    }

    /// Connects to the nodes that are up, in turn.
    async fn connect(&self, mut turn: usize, count: usize) -> Vec<Client<TcpStream>> {
        let mut clients = Vec::new();
        while clients.len() < count {
            turn += 1;
            let node = turn % self.addresses.len();
            let may_fail = self.victim == Some(node);
            match TcpStream::connect(&self.addresses[node]).await {
                Ok(stream) => {
                    clients.push(Client::new(stream, node, may_fail).at_limits(self.has_limits));
                }
                Err(error) => assert!(may_fail, "node {node}: {error}"),
            }
        }
        clients
    }
}

fn variable(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// Rounds that run at the same time.
const LANES: usize = 3;
const BATCH_ROUNDS: u64 = 150;
