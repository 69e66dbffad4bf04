//! Nodes at their default settings are killed while transfers and a queue run.

use std::collections::BTreeSet;
use std::os::unix::fs::PermissionsExt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use redis::{Commands, Connection, RedisResult};
use support::images::retried;
use support::scale::scaled;
use support::{Cluster, PATIENCE, eventually};

#[test]
#[ignore = "slow: real processes"]
fn a_single_node_loses_only_its_last_second() {
    crash_repeatedly(Cluster::start(1, &["n=1", "r=1", "w=1"]), |_| vec![0]);
}

#[test]
#[ignore = "slow: real processes"]
fn a_ring_loses_only_its_last_second() {
    crash_repeatedly(Cluster::start(3, &[]), |_| vec![0, 1, 2]);
}

#[test]
#[ignore = "slow: real processes"]
fn two_of_three_members_lose_only_their_last_second() {
    crash_repeatedly(Cluster::start(3, &[]), |round| {
        vec![round % 3, (round + 1) % 3]
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_clean_stop_loses_nothing_and_leaves_private_files() {
    let mut cluster = Cluster::start(1, &["n=1", "r=1", "w=1", "shutdown_timeout=1s"]);
    eventually("it is ready", PATIENCE, || cluster.settled());
    retried(|| cluster.connect(0).set::<_, _, ()>("last", "write"));
    cluster.end(0);
    let mut entries = vec![cluster.nodes[0].config.with_file_name("data")];
    let log = entries[0].join("log.1.0");
    entries.extend([entries[0].join("hints"), log]);
    for path in entries {
        assert_eq!(
            path.metadata().unwrap().permissions().mode() & 0o077,
            0,
            "{}",
            path.display()
        );
    }
    cluster.restart(0);
    eventually("it is ready", PATIENCE, || cluster.settled());
    assert_eq!(
        retried(|| cluster.connect(0).get::<_, String>("last")),
        "write"
    );
}

fn crash_repeatedly(mut cluster: Cluster, victims: impl Fn(usize) -> Vec<usize>) {
    let nodes = cluster.nodes.len();
    let mut promised = BTreeSet::new();
    eventually("it is ready", PATIENCE, || cluster.settled());
    for round in 0..usize::try_from(scaled(2)).unwrap() {
        let is_running = AtomicBool::new(true);
        let [mut bank, mut scripts, mut producer, mut worker] =
            [0, 1, 2, 3].map(|node| cluster.connect(node % nodes));
        let repeat = |step: &mut dyn FnMut(usize) -> RedisResult<()>| {
            let numbers = (0..).take_while(|_| is_running.load(Ordering::Relaxed));
            Vec::from_iter(numbers.filter_map(|number| {
                step(number)
                    .ok()
                    .map(|()| (number, SystemClock.monotonic()))
            }))
        };
        let job = |number| format!("{round}-{number}");
        thread::scope(|scope| {
            let transfers = scope.spawn(|| repeat(&mut |number| transfer(&mut bank, number)));
            scope.spawn(|| {
                repeat(&mut |number| {
                    redis::cmd("EVAL")
                        .arg((TRANSFER, 2, number % 5, number % 7))
                        .exec(&mut scripts)
                })
            });
            scope.spawn(|| {
                repeat(&mut |_| {
                    redis::cmd("EVAL")
                        .arg((WORK, 2, "jobs", "done"))
                        .exec(&mut worker)
                })
            });
            let pushes = scope.spawn(|| repeat(&mut |number| producer.rpush("jobs", job(number))));
            thread::sleep(Duration::from_millis(3_000 + 137 * (round as u64 % 8)));
            let kept_until = SystemClock
                .monotonic()
                .checked_sub(Duration::from_secs(1))
                .unwrap();
            let ids = Vec::from_iter(
                victims(round)
                    .into_iter()
                    .map(|node| cluster.nodes[node].pid.to_string()),
            );
            std::process::Command::new("kill")
                .arg("-9")
                .args(ids)
                .status()
                .unwrap();
            is_running.store(false, Ordering::Relaxed);
            assert!(!transfers.join().unwrap().is_empty());
            let pushes = pushes.join().unwrap().into_iter();
            promised.extend(
                pushes
                    .filter(|(_, at)| *at <= kept_until)
                    .map(|(number, _)| job(number)),
            );
        });
        for node in victims(round) {
            cluster.await_end(node);
            cluster.restart(node);
        }
        eventually("it is back", PATIENCE, || cluster.settled());
        check(&mut cluster.connect(0), &promised, round);
    }
    assert!(!promised.is_empty());
    cluster.assert_no_panic();
}

fn check(client: &mut Connection, promised: &BTreeSet<String>, round: usize) {
    let balances =
        (0..7).map(|account| retried(|| client.get::<_, Option<i64>>(account)).unwrap_or(0));
    assert_eq!(balances.sum::<i64>(), 0, "round {round}");
    let (waiting, done): (Vec<String>, BTreeSet<String>) = retried(|| {
        redis::pipe()
            .atomic()
            .lrange("jobs", 0, -1)
            .smembers("done")
            .query(client)
    });
    assert!(
        waiting.iter().all(|job| !done.contains(job)),
        "round {round}: a job stands twice"
    );
    let found = BTreeSet::from_iter(waiting.into_iter().chain(done));
    assert_eq!(promised.difference(&found).next(), None, "round {round}");
}

fn transfer(client: &mut Connection, number: usize) -> RedisResult<()> {
    redis::pipe()
        .atomic()
        .decr(number % 7, 3)
        .incr(number % 3, 3)
        .exec(client)
}

const TRANSFER: &str = "redis.call('decr', KEYS[1]) redis.call('incr', KEYS[2])";
const WORK: &str =
    "local job = redis.call('lpop', KEYS[1]) if job then redis.call('sadd', KEYS[2], job) end";
