//! Records survive a clean stop and a take-over. `QUORATE_RESTARTS` sets how often a whole cluster is stopped.

mod crashes;
mod files;
mod single;

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use quorate::env::SeededRng;
use redis::{Commands, Connection, Pipeline};
use support::images::retried;
use support::{Cluster, FEW_PARTITIONS, PATIENCE, QUICK_RESTART, connect, eventually, signal};

#[test]
#[ignore = "slow: real processes"]
fn a_cluster_that_is_stopped_under_load_loses_nothing() {
    stop_and_start(|_| 0);
}

#[test]
#[ignore = "slow: real processes"]
fn no_stale_value_comes_from_disk_after_kills() {
    stop_and_start(|round| round % 4);
}

/// `kills`: how many nodes get `kill -9` in a round.
fn stop_and_start(kills: impl Fn(usize) -> usize) {
    let mut cluster = Cluster::start(3, &["persist=shutdown", FEW_PARTITIONS, QUICK_RESTART]);
    let (rng, mut clients) = (
        SeededRng::from_seed(1),
        Vec::from_iter((0..6).map(|database| Client {
            database,
            ..Client::default()
        })),
    );
    let pause = |ms_max| thread::sleep(Duration::from_millis(rng.next_u64() % ms_max));
    for round in 0..std::env::var("QUORATE_RESTARTS").map_or(4, |rounds| rounds.parse().unwrap()) {
        let mut nodes = [0, 1, 2];
        nodes.sort_by_cached_key(|_| rng.next_u64());
        thread::scope(|scope| {
            for client in &mut clients {
                let connection = client.connect(&cluster);
                scope.spawn(|| client.write_until_error(connection));
            }
            for (place, node) in nodes.into_iter().enumerate() {
                pause(600);
                signal(
                    cluster.nodes[node].pid,
                    if 2 - place < kills(round) {
                        "-KILL"
                    } else {
                        "-TERM"
                    },
                );
            }
            for node in nodes {
                cluster.await_end(node);
            }
        });
        nodes.sort_by_cached_key(|_| rng.next_u64());
        for node in nodes {
            pause(400);
            cluster.restart(node);
        }
        eventually("the ring is ready", PATIENCE, || cluster.settled());
        for client in &mut clients {
            client.check(client.connect(&cluster), kills(round) > 1);
        }
    }
    assert!(clients.iter().all(|client| client.writes > 10));
}

/// The only writer of a database.
#[derive(Default)]
struct Client {
    database: usize,
    writes: u64,
    acknowledged: BTreeMap<u64, u64>,
    /// The same with the write that has got no reply.
    attempted: BTreeMap<u64, u64>,
}

impl Client {
    fn connect(&self, cluster: &Cluster) -> Connection {
        connect(&format!(
            "{}/{}",
            cluster.nodes[self.database % 3].resp,
            self.database
        ))
    }

    fn write_until_error(&mut self, mut connection: Connection) {
        while self.next_write().exec(&mut connection).is_ok() {
            self.acknowledged.clone_from(&self.attempted);
            thread::sleep(Duration::from_millis(2));
        }
    }

    fn next_write(&mut self) -> Pipeline {
        self.writes += 1;
        let rng = SeededRng::from_seed(self.writes * 16 + self.database as u64);
        let (key, value, mut pipeline) = (
            rng.next_u64() % (KEYS - 1),
            self.writes * 1_000,
            redis::pipe(),
        );
        match rng.next_u64() % 200 {
            0 => {
                self.attempted.clear();
                pipeline.cmd("FLUSHDB")
            }
            1..50 => {
                self.attempted.remove(&key);
                pipeline.del(key)
            }
            50..100 => {
                *self.attempted.entry(key).or_default() += 1;
                pipeline.incr(key, 1)
            }
            100..150 => {
                self.attempted.insert(key, value);
                pipeline.set_ex(key, value, 3_600)
            }
            _ => {
                self.attempted.extend([(key, value), (key + 1, value)]);
                pipeline.atomic().set(key, value).set(key + 1, value)
            }
        };
        pipeline
    }

    fn check(&mut self, mut connection: Connection, may_lose: bool) {
        let found: Vec<Option<u64>> = retried(|| connection.mget(Vec::from_iter(0..KEYS)));
        let found = BTreeMap::from_iter(
            (0..)
                .zip(found)
                .filter_map(|(key, value)| Some((key, value?))),
        );
        let states = [&self.acknowledged, &self.attempted];
        let fits = |state: &BTreeMap<u64, u64>| {
            found
                .iter()
                .all(|(key, value)| state.get(key) == Some(value))
                && (may_lose || found.len() == state.len())
        };
        assert!(
            states.into_iter().any(fits),
            "{found:?} is none of {states:?}"
        );
        // The last write could still take effect, so it is made certain.
        if self.attempted.is_empty() {
            retried(|| redis::cmd("FLUSHDB").exec(&mut connection));
        }
        for key in 0..KEYS {
            match self.attempted.get(&key) {
                value if value == found.get(&key) && value == self.acknowledged.get(&key) => {}
                Some(value) => retried(|| connection.set::<_, _, ()>(key, value)),
                None => retried(|| connection.del::<_, ()>(key)),
            }
        }
        self.acknowledged.clone_from(&self.attempted);
    }
}

const KEYS: u64 = 100;
