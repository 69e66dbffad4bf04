//! Memory goes to live data, however many keys come and go.
//!
//! By default, few but long keys fill the memory. With `QUORATE_CHURN_PAIRS=5000000`, keys have a usual length, there are so
//! many pairs of commands, and locks are held for 15 s in nodes of 128 MiB.
//! `QUORATE_CHURN_EVICTION=s3-fifo,volatile` chooses the policies under which keys are deleted.

use std::ops::Range;
use std::thread;
use std::time::Duration;

use redis::{Connection, Pipeline};
use support::{Cluster, LOAD_TIMEOUT, PATIENCE, eventually};

#[test]
#[ignore = "slow: real processes"]
fn live_keys_outlast_deleted_ones() {
    let policies = std::env::var("QUORATE_CHURN_EVICTION").unwrap_or_else(|_| "none".to_owned());
    for policy in policies.split(',') {
        churn(&format!("eviction={policy}"), [&["SET", "value"], &["DEL"]]);
    }
}

#[test]
#[ignore = "slow: real processes"]
fn live_keys_outlast_expired_counters() {
    churn("eviction=s3-fifo", [&["INCR"], &["EXPIRE", "1"]]);
}

#[test]
#[ignore = "slow: real processes"]
fn a_full_cache_keeps_fresh_locks_counters_and_sessions() {
    let (memory, filled, steps) = match full_pairs() {
        Some(_) => ("max_memory=128MiB", 350, 150),
        None => ("max_memory=64MiB", 120, 50),
    };
    let cluster = Cluster::start_for_load(3, &[memory, "cache=all", LOAD_TIMEOUT]);
    let mut connection = cluster.connect(0);
    let fill = |connection: &mut Connection, step: usize| {
        send(
            connection,
            step * 150..(step + 1) * 150,
            |pipeline, number| {
                pipeline.set_ex(format!("page:{number}"), &[b'v'; 2_000][..], 600);
            },
        );
    };
    (0..filled).for_each(|step| fill(&mut connection, step));
    send(&mut connection, 0..200, |pipeline, number| {
        pipeline
            .cmd("SET")
            .arg(format!("lock:{number}"))
            .arg(&["token", "NX", "EX", "600"]);
        pipeline.incr(format!("counter:{number}"), 1);
        pipeline.set_ex(format!("session:{number}"), &[b's'; 100][..], 600);
    });
    let evicted = || cluster.metric(0, "quorate_evicted_bytes_total").unwrap();
    let before = evicted();
    for step in filled..filled + steps {
        // 3 MB per second.
        thread::scope(|scope| {
            scope.spawn(|| thread::sleep(Duration::from_millis(100)));
            fill(&mut connection, step);
        });
    }
    assert!(evicted() > before, "the cache is full");
    for kind in ["lock", "counter", "session"] {
        assert_eq!(
            existing(
                &mut connection,
                (0..200).map(|number| format!("{kind}:{number}"))
            ),
            200,
            "{kind}"
        );
    }
}

/// `pair`: two commands, each without its key.
fn churn(eviction: &str, pair: [&[&str]; 2]) {
    // Kept keys also need the buffers of the write log, and the margin of a node that cannot evict.
    let memory = ["max_memory=64MiB", "max_memory=72MiB"][usize::from(eviction == "eviction=none")];
    let cluster = Cluster::start_for_load(3, &[memory, eviction]);
    // The long keys come at no more than 3 MB per second.
    let (pairs, width, batch, pause) = match full_pairs() {
        Some(pairs) => (pairs, 16, 500, Duration::ZERO),
        None => (6_000, 4_000, 10, Duration::from_millis(40)),
    };
    let (live, gone) = (
        |number| format!("live:{number}"),
        |number| format!("{number:0width$}"),
    );
    let mut connection = cluster.connect(0);
    for first in (0..LIVE).step_by(200) {
        send(&mut connection, first..first + 200, |pipeline, number| {
            pipeline.set(live(number), &[b'v'; 600][..]);
        });
    }
    thread::scope(|scope| {
        for node in 0..3 {
            let mut connection = cluster.connect(node);
            scope.spawn(move || {
                for first in (node * batch..pairs).step_by(3 * batch) {
                    // In turns, each command would wait for the one before it.
                    for command in pair {
                        send(&mut connection, first..first + batch, |pipeline, number| {
                            pipeline
                                .cmd(command[0])
                                .arg(gone(number))
                                .arg(&command[1..]);
                        });
                    }
                    thread::sleep(pause);
                }
            });
        }
    });
    let (report, _) = cluster.ask(0, &["memory"]);
    let kept = existing(&mut connection, (0..LIVE).map(live));
    println!("{eviction}: {kept} of {LIVE} keys are left after {pairs} pairs\n{report}");
    assert!(kept >= LIVE / 100 * 99);
    assert!(report.contains("tombstones of deleted keys"));
    assert!(
        cluster
            .ask(0, &["doctor", "--json"])
            .0
            .contains("tombstones")
    );
    eventually("only the live keys exist", PATIENCE, || {
        redis::cmd("DBSIZE").query(&mut connection).ok() == Some(kept)
    });
    assert_eq!(
        existing(&mut connection, (0..pairs).step_by(50).map(gone)),
        0
    );
    for node in 0..3 {
        assert_eq!(
            cluster.metric(node, "quorate_writes_out_of_memory_total"),
            Some(0)
        );
        eventually("tombstones were purged", PATIENCE, || {
            cluster.metric(node, "quorate_entropy_tombstones_purged_total") > Some(0)
        });
    }
}

/// Sends one pipeline.
fn send(connection: &mut Connection, numbers: Range<usize>, add: impl Fn(&mut Pipeline, usize)) {
    let mut pipeline = redis::pipe();
    numbers.for_each(|number| add(&mut pipeline, number));
    retried(|| pipeline.exec(connection));
}

fn existing(connection: &mut Connection, keys: impl Iterator<Item = String>) -> usize {
    let keys: Vec<_> = keys.collect();
    let count =
        |keys: &[String]| retried(|| redis::cmd("EXISTS").arg(keys).query::<usize>(connection));
    keys.chunks(200).map(count).sum()
}

/// Purges wait for `request_timeout`, so it keeps its default, which a busy machine may exceed.
fn retried<T>(mut request: impl FnMut() -> redis::RedisResult<T>) -> T {
    for _ in 0..5 {
        match request() {
            Ok(reply) => return reply,
            Err(error) => println!("retried after {:.200}", error.to_string()),
        }
    }
    request().unwrap()
}

fn full_pairs() -> Option<usize> {
    Some(std::env::var("QUORATE_CHURN_PAIRS").ok()?.parse().unwrap())
}

const LIVE: usize = 10_000;
