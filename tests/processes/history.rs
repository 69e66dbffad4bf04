//! Checks what clients see while real nodes are killed, paused and given wrong clocks.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate::Client;
use quorate::env::SeededRng;
use redis::{Commands, RedisResult};
use support::checker::{ABSENT, Kind, NEVER, Operation, Violation, check_linearizable};
use support::{
    Cluster, FEW_PARTITIONS, PATIENCE, QUICK_RESTART, connect, eventually, faketime_library,
    signal, skipped,
};
use tokio::runtime::Runtime;

/// A check of the history of one key.
type Check = fn(&[Operation]) -> Result<(), Violation>;

/// What happened to each key. Calls and ends are ordered by one shared counter.
#[derive(Default)]
pub(crate) struct History {
    clock: AtomicU64,
    values: AtomicU64,
    answered: AtomicU64,
    of_key: [Mutex<Vec<Operation>>; KEYS],
}

impl History {
    fn tick(&self) -> u64 {
        self.clock.fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Runs one operation on one of the keys. `run` gets the name of the key, and the value if it is to be written. It
    /// returns the value that it has read.
    pub(crate) fn operate<E: ToString>(
        &self,
        client: u32,
        key: usize,
        is_write: bool,
        run: impl FnOnce(&str, Option<u64>) -> Result<Option<u64>, E>,
    ) -> Result<(), E> {
        let value = self.values.fetch_add(1, Ordering::Relaxed) + 1;
        let call = self.tick();
        let result = run(&format!("key:{key}"), is_write.then_some(value));
        let kind = match &result {
            Ok(_) if is_write => Some(Kind::Write(value)),
            Ok(found) => Some(Kind::Read(found.unwrap_or(ABSENT))),
            // The write was not applied, so its value must never be read.
            Err(error) if error.to_string().contains("nothing was changed") => None,
            Err(_) => is_write.then_some(Kind::MaybeWrite(value)),
        };
        let end = match kind {
            Some(Kind::MaybeWrite(_)) => NEVER,
            _ => self.tick(),
        };
        if let Some(kind) = kind {
            self.answered.fetch_add(1, Ordering::Relaxed);
            let operation = Operation {
                client,
                call,
                end,
                kind,
            };
            self.of_key[key].lock().unwrap().push(operation);
        }
        result.map(|_found| ())
    }

    /// Panics if the history of a key violates the guarantees of the level.
    pub(crate) fn check(&self, level: &str, check: Check) {
        for (key, operations) in self.of_key.iter().enumerate() {
            let operations = operations.lock().unwrap();
            if let Err(violation) = check(&operations) {
                panic!("key:{key} at level {level}: {violation}");
            }
            println!(
                "key:{key} at level {level}: {} operations",
                operations.len()
            );
        }
    }

    /// A native client.
    fn native_client(&self, client: u32, cache: &Client, runtime: &Runtime, stop: &AtomicBool) {
        let rng = SeededRng::from_seed(u64::from(client));
        let run = |name: &str, value: Option<u64>| match value {
            Some(value) => runtime
                .block_on(cache.set(name, value.to_string()))
                .map(|()| None),
            None => {
                let found = runtime.block_on(cache.get(name))?;
                Ok(found.map(|text| str::from_utf8(&text).unwrap().parse().unwrap()))
            }
        };
        let mut answered = 0;
        while !stop.load(Ordering::Relaxed) {
            let key = usize::try_from(rng.next_u64() % KEYS as u64).unwrap();
            answered += u64::from(self.operate(client, key, rng.fraction() < 0.4, run).is_ok());
            std::thread::sleep(Duration::from_millis(rng.next_u64() % 4));
        }
        assert!(answered > 0, "no request of a native client has succeeded");
    }

    /// A client of one node. It reconnects after errors.
    fn client(&self, client: u32, addr: &str, stop: &AtomicBool) {
        let rng = SeededRng::from_seed(u64::from(client));
        let mut connection = None;
        while !stop.load(Ordering::Relaxed) {
            if connection.is_none() {
                let client = redis::Client::open(format!("redis://{addr}")).unwrap();
                connection = client.get_connection_with_timeout(ANSWER_MAX).ok();
                if let Some(connection) = &connection {
                    connection.set_read_timeout(Some(ANSWER_MAX)).unwrap();
                }
            }
            let Some(open) = &mut connection else {
                // The node is down: wait before the next attempt.
                std::thread::sleep(Duration::from_millis(20));
                continue;
            };
            let key = usize::try_from(rng.next_u64() % KEYS as u64).unwrap();
            let is_write = rng.fraction() < 0.4;
            let done = self.operate(client, key, is_write, |name, value| {
                on_connection(open, name, value)
            });
            if done.is_err_and(|error| !error.to_string().contains("nothing was changed")) {
                connection = None;
            }
            std::thread::sleep(Duration::from_millis(rng.next_u64() % 4));
        }
    }
}

/// Writes the value, or reads one.
fn on_connection(
    connection: &mut redis::Connection,
    name: &str,
    value: Option<u64>,
) -> RedisResult<Option<u64>> {
    match value {
        Some(value) => connection.set(name, value).map(|()| None),
        None => connection.get(name),
    }
}

/// Waits until the node is complete: it holds all that it ever acknowledged.
pub(crate) fn until_complete(cluster: &Cluster, node: usize) {
    let http = cluster.nodes[node].http.clone();
    eventually("the node is complete", PATIENCE, || {
        support::http_get(&http, "/metrics")
            .is_some_and(|text| text.contains("quorate_partitions_syncing 0"))
    });
}

fn faults(cluster: &mut Cluster, history: &History) {
    let faketime = faketime_library();
    if faketime.is_none() {
        skipped(
            "histories with wrong clocks",
            "libfaketime is not installed",
        );
    }
    let go_on = || {
        let goal = history.answered.load(Ordering::Relaxed) + 500;
        eventually("operations go on", PATIENCE, || {
            history.answered.load(Ordering::Relaxed) >= goal
        });
    };
    go_on();
    for round in 0..2 {
        // First too short to be noticed, then long enough for the node to be seen as down.
        signal(cluster.nodes[1].pid, "-STOP");
        std::thread::sleep(Duration::from_millis(600 + 3_000 * round));
        signal(cluster.nodes[1].pid, "-CONT");
        eventually("all are reachable", PATIENCE, || {
            cluster.reachable(0) == [true; 3] && cluster.reachable(2) == [true; 3]
        });
        go_on();
        cluster.kill(2);
        go_on();
        // It restarts without its data, and with its clock 4 s ahead if libfaketime is installed.
        if let Some(library) = &faketime {
            let clock = [("LD_PRELOAD", library.as_str()), ("FAKETIME", "+4s")];
            let keep = ("FAKETIME_DONT_FAKE_MONOTONIC", "1");
            cluster.restart_with(2, &[clock[0], clock[1], keep]);
        } else {
            cluster.restart(2);
        }
        eventually("it is reachable again", PATIENCE, || {
            cluster.reachable(0) == [true; 3] && cluster.reachable(2) == [true; 3]
        });
        until_complete(cluster, 2);
        go_on();
    }
}

/// Stops the clients, also on a panic.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn holds_under_faults(level: &str) {
    let resp_level = format!("resp_level={level}");
    let mut cluster = Cluster::start_for_load(3, &[&resp_level, FEW_PARTITIONS, QUICK_RESTART]);
    (0..3).for_each(|node| until_complete(&cluster, node));
    let history = History::default();
    let stop = AtomicBool::new(false);
    let runtime = Runtime::new().unwrap();
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(&stop);
        for client in 0..6u32 {
            let addr = cluster.nodes[client as usize % 3].resp.clone();
            let (history, stop) = (&history, &stop);
            scope.spawn(move || history.client(client, &addr, stop));
        }
        for client in 6..9 {
            let cache = runtime.block_on(support::connect_native(&cluster));
            let (history, runtime, stop) = (&history, &runtime, &stop);
            scope.spawn(move || history.native_client(client, &cache, runtime, stop));
        }

        faults(&mut cluster, &history);
    });
    for (key, node) in (0..KEYS).flat_map(|key| (0..3).map(move |node| (key, node))) {
        let mut connection = connect(&cluster.nodes[node].resp);
        let read = |name: &str, value| on_connection(&mut connection, name, value);
        history.operate(100, key, false, read).unwrap();
    }
    history.check(level, check_linearizable);
}

#[test]
#[ignore = "slow: real processes"]
fn linearizable_holds_while_real_nodes_are_killed_stopped_and_have_wrong_clocks() {
    holds_under_faults("linearizable");
}

#[test]
#[ignore = "slow: real processes"]
fn quorum_holds_while_real_nodes_are_killed_stopped_and_have_wrong_clocks() {
    holds_under_faults("quorum");
}

pub(crate) const KEYS: usize = 3;
/// Longer than the request timeout of a coordinator.
const ANSWER_MAX: Duration = Duration::from_secs(3);
