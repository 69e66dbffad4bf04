//! Atomic updates through real nodes, while nodes are killed and restarted.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use redis::{Commands, RedisResult};
use support::{
    Cluster, FEW_PARTITIONS, PATIENCE, QUICK_RESTART, eventually, signal, skipped, suspend,
};

use crate::commands::clients;

/// A connection to any node that accepts one.
fn connect_to_any(addresses: &[String], first: usize) -> redis::Connection {
    let mut found = None;
    let mut node = first;
    eventually("some node accepts a connection", PATIENCE, || {
        let address = &addresses[node % addresses.len()];
        node += 1;
        let client = redis::Client::open(format!("redis://{address}")).unwrap();
        found = client.get_connection().ok();
        found.is_some()
    });
    found.unwrap()
}

/// The results of the increments of a key.
#[derive(Debug, Default)]
struct Counted {
    acknowledged: AtomicU64,
    /// It is unknown whether they were applied: the reply was `UNCERTAIN`, or the node died.
    uncertain: AtomicU64,
    /// The reply was that nothing was changed, and they were retried.
    retried: AtomicU64,
}

/// Ends the clients, also if the test fails.
struct Over<'a>(&'a AtomicBool);

impl Drop for Over<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The increments of one client, which goes on until the last kill however fast it is.
fn count(
    client: usize,
    addresses: &[String],
    of_keys: &[Counted; KEYS],
    (done, is_over): (&AtomicU64, &AtomicBool),
) {
    let mut connection = connect_to_any(addresses, client);
    let mut number = 0;
    while number < INCREMENTS || !is_over.load(Ordering::Relaxed) {
        let key = (client + number) % KEYS;
        let counted = &of_keys[key];
        let result: RedisResult<u64> = connection.incr(format!("count:{key}"), 1);
        match result {
            Ok(_) => counted.acknowledged.fetch_add(1, Ordering::Relaxed),
            Err(error) if error.to_string().contains("nothing was changed") => {
                counted.retried.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            Err(error) => {
                if !error.to_string().contains("UNCERTAIN") {
                    connection = connect_to_any(addresses, client + number);
                }
                counted.uncertain.fetch_add(1, Ordering::Relaxed)
            }
        };
        number += 1;
        done.fetch_add(1, Ordering::Relaxed);
    }
}

#[test]
#[ignore = "slow: real processes"]
fn counters_are_exact_while_nodes_are_killed() {
    let mut cluster = Cluster::start_for_load(3, &[FEW_PARTITIONS, QUICK_RESTART]);
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.resp.clone()).collect();
    let of_keys: [Counted; KEYS] = Default::default();
    let (done, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    thread::scope(|scope| {
        let _over = Over(&is_over);
        for client in 0..CLIENTS {
            let (addresses, of_keys, progress) = (&addresses, &of_keys, (&done, &is_over));
            scope.spawn(move || count(client, addresses, of_keys, progress));
        }
        // One node after the other, while all clients are running.
        for (node, part) in [(1, 10), (2, 2)] {
            let goal = (CLIENTS * INCREMENTS) as u64 / part;
            eventually("increments go on", PATIENCE, || {
                done.load(Ordering::Relaxed) >= goal
            });
            cluster.kill(node);
            let goal = done.load(Ordering::Relaxed) + 1_000;
            eventually("two nodes go on", PATIENCE, || {
                done.load(Ordering::Relaxed) >= goal
            });
            cluster.restart(node);
            eventually("all nodes are back", PATIENCE, || cluster.settled());
        }
    });
    let mut all = (0, 0, 0);
    for (key, counted) in of_keys.iter().enumerate() {
        let [acknowledged, uncertain, retried] =
            [&counted.acknowledged, &counted.uncertain, &counted.retried]
                .map(|counter| counter.load(Ordering::Relaxed));
        let values: Vec<u64> = (0..3)
            .map(|node| cluster.connect(node).get(format!("count:{key}")).unwrap())
            .collect();
        assert!(
            values.windows(2).all(|pair| pair[0] == pair[1]),
            "{values:?}"
        );
        let could_be = acknowledged..=acknowledged + uncertain;
        assert!(
            could_be.contains(&values[0]),
            "count:{key}: {} {counted:?}",
            values[0]
        );
        all = (all.0 + acknowledged, all.1 + uncertain, all.2 + retried);
    }
    println!(
        "{} increments acknowledged, {} uncertain, {} refused and retried",
        all.0, all.1, all.2
    );
    assert_eq!(all.0 + all.1, done.load(Ordering::Relaxed));
}

/// Increments a new field each time, so that an increment that is applied twice shows. Returns for each of them whether it
/// was acknowledged; otherwise its outcome is unknown.
fn tag(
    client: usize,
    addresses: &[String],
    least: usize,
    done: &AtomicU64,
    is_over: &AtomicBool,
) -> Vec<bool> {
    let mut connection = connect_to_any(addresses, client);
    let mut acknowledged = Vec::new();
    while acknowledged.len() < least || !is_over.load(Ordering::Relaxed) {
        let number = acknowledged.len();
        let (key, field) = tagged(client, number);
        let result: RedisResult<u64> = connection.hincr(key, &field, 1);
        match result {
            Ok(count) => {
                assert_eq!(count, 1, "{field}");
                acknowledged.push(true);
            }
            Err(error) if error.to_string().contains("nothing was changed") => continue,
            Err(error) => {
                if !error.to_string().contains("UNCERTAIN") {
                    connection = connect_to_any(addresses, client + number);
                }
                acknowledged.push(false);
            }
        }
        done.fetch_add(1, Ordering::Relaxed);
    }
    acknowledged
}

/// The hash and the field of an increment. Half of the clients share few hashes, the others seldom meet.
fn tagged(client: usize, number: usize) -> (String, String) {
    let key = match client % 2 {
        0 => format!("busy:{}", number / 50),
        _ => format!("quiet:{}", (client * 997 + number) % 1_000),
    };
    (key, format!("{client}:{number}"))
}

#[test]
#[ignore = "slow: real processes"]
fn no_increment_is_applied_twice_while_nodes_are_killed_and_paused() {
    let least = std::env::var("QUORATE_TAGGED_INCREMENTS");
    let least = least.map_or(100, |least| least.parse().unwrap());
    let mut cluster = Cluster::start_for_load(3, &[FEW_PARTITIONS, QUICK_RESTART]);
    let addresses: Vec<String> = cluster.nodes.iter().map(|node| node.resp.clone()).collect();
    let (done, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let go_on = || {
        let goal = done.load(Ordering::Relaxed) + (CLIENTS * least / 20) as u64;
        eventually("increments go on", PATIENCE, || {
            done.load(Ordering::Relaxed) >= goal
        });
    };
    let of_clients: Vec<Vec<bool>> = thread::scope(|scope| {
        let over = Over(&is_over);
        let (addresses, done, is_over) = (&addresses, &done, &is_over);
        let mut clients = Vec::new();
        for client in 0..CLIENTS {
            clients.push(scope.spawn(move || tag(client, addresses, least, done, is_over)));
        }
        let killed = if least < 1_000 { 1 } else { 3 };
        for node in 0..killed {
            for paused in &cluster.nodes {
                go_on();
                suspend(paused.pid);
                go_on();
                signal(paused.pid, "-CONT");
            }
            cluster.kill(node);
            go_on();
            cluster.restart(node);
            eventually("all nodes are back", PATIENCE, || cluster.settled());
        }
        drop(over);
        clients
            .into_iter()
            .map(|client| client.join().unwrap())
            .collect()
    });
    let (mut connection, mut hashes) = (cluster.connect(0), BTreeMap::new());
    let (mut uncertain, mut applied) = (0, 0);
    for (client, acknowledged) in of_clients.iter().enumerate() {
        for (number, is_acknowledged) in acknowledged.iter().enumerate() {
            let (key, field) = tagged(client, number);
            let hash: &mut BTreeMap<String, u64> = hashes
                .entry(key)
                .or_insert_with_key(|key| connection.hgetall(key).unwrap());
            let count = hash.get(&field).copied().unwrap_or(0);
            assert!(
                (u64::from(*is_acknowledged)..=1).contains(&count),
                "{field} is {count}"
            );
            if !is_acknowledged {
                (uncertain, applied) = (uncertain + 1, applied + count);
            }
        }
    }
    let all = done.load(Ordering::Relaxed);
    println!(
        "{all} increments; {uncertain} had no certain reply, and {applied} of these were applied"
    );
}

/// The results of the updates of one client.
#[derive(Debug, Default)]
struct Updated {
    increments: u64,
    /// The keys for which this client's `SET NX` succeeded. All clients try the same keys.
    locks: Vec<u64>,
    fields: u64,
    failed: Vec<String>,
}

/// Different kinds of updates, mostly on keys that all clients share.
fn update(mut connection: redis::Connection, client: usize, stop: &AtomicBool) -> Updated {
    let mut updated = Updated::default();
    for number in 0_u64.. {
        if stop.load(Ordering::Relaxed) {
            break;
        }
        let key = number % 4;
        let counted: RedisResult<u64> = connection.incr(format!("silent:count:{key}"), 1);
        let locked: RedisResult<bool> = connection.set_nx(format!("silent:lock:{number}"), client);
        let field = format!("{client}:{number}");
        let added: RedisResult<u64> = connection.hset(format!("silent:hash:{client}"), field, 1);
        match counted {
            Ok(_) => updated.increments += 1,
            Err(error) => updated.failed.push(format!("INCR: {error}")),
        }
        match locked {
            Ok(true) => updated.locks.push(number),
            Ok(false) => {}
            Err(error) => updated.failed.push(format!("SET NX: {error}")),
        }
        match added {
            Ok(1) => updated.fields += 1,
            other => updated.failed.push(format!("HSET: {other:?}")),
        }
    }
    updated
}

/// A short pause of a process, machine or network must not cause failures.
#[test]
#[ignore = "slow: real processes"]
fn a_pause_of_half_a_second_fails_no_update_and_each_is_applied_once() {
    // With the usual timeout, half a second is left for each update. Other tests must not use that up.
    let cluster = Cluster::start_for_all_load(3, &[]);
    // Updates need two complete homes. Until all are complete, a pause could leave only one.
    eventually("all homes are complete", PATIENCE, || cluster.settled());
    let stop = AtomicBool::new(false);
    let updated: Vec<Updated> = thread::scope(|scope| {
        let clients = (0..6).map(|client| {
            let (connection, stop) = (cluster.connect(client % 3), &stop);
            scope.spawn(move || update(connection, client, stop))
        });
        let clients: Vec<_> = clients.collect();
        for round in 0..6 {
            thread::sleep(Duration::from_millis(700));
            let pid = cluster.nodes[round % 3].pid;
            signal(pid, "-STOP");
            thread::sleep(Duration::from_millis(500));
            signal(pid, "-CONT");
        }
        thread::sleep(Duration::from_millis(700));
        stop.store(true, Ordering::Relaxed);
        let updated = clients.into_iter().map(|client| client.join().unwrap());
        updated.collect()
    });
    let failed: Vec<&String> = updated.iter().flat_map(|updated| &updated.failed).collect();
    let increments: u64 = updated.iter().map(|updated| updated.increments).sum();
    assert!(
        failed.is_empty(),
        "{} of {increments}: {failed:?}",
        failed.len()
    );
    for node in 0..3 {
        let mut connection = cluster.connect(node);
        let mut count = |key| -> u64 { connection.get(format!("silent:count:{key}")).unwrap() };
        assert_eq!((0..4).map(&mut count).sum::<u64>(), increments);
        for (client, updated) in updated.iter().enumerate() {
            let fields: u64 = connection.hlen(format!("silent:hash:{client}")).unwrap();
            assert_eq!(fields, updated.fields);
            for number in &updated.locks {
                let holder: usize = connection.get(format!("silent:lock:{number}")).unwrap();
                assert_eq!(holder, client);
            }
        }
    }
    println!("{increments} rounds of updates");
}

#[test]
#[ignore = "slow: real processes"]
fn a_lock_has_one_holder_while_nodes_are_killed() {
    let Some(python) = clients::python() else {
        return skipped(
            "a_lock_has_one_holder_while_nodes_are_killed",
            "no Python libraries: run tests/clients/install",
        );
    };
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS, QUICK_RESTART]);
    let until_removed = tempfile::NamedTempFile::new().unwrap();
    let mut args = vec![until_removed.path().display().to_string()];
    args.extend(cluster.nodes.iter().map(|node| node.resp.clone()));
    let running = clients::start(&python, "lock.py", &args);
    for node in [0, 2] {
        // The sum over all nodes, because any home may apply the updates.
        let applied = |cluster: &Cluster| -> u64 {
            let of = |node| cluster.metric(node, "quorate_updates_applied_total");
            (0..3).filter_map(of).sum()
        };
        let before = applied(&cluster);
        eventually("the lock changes hands", PATIENCE, || {
            applied(&cluster) > before + 20
        });
        cluster.kill(node);
        eventually("its death is noticed", PATIENCE, || {
            !cluster.reachable(1)[node]
        });
        cluster.restart(node);
        eventually("all nodes are back", PATIENCE, || cluster.settled());
    }
    drop(until_removed);
    let output = running.wait_with_output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    println!("{text}");
    assert!(output.status.success(), "{text}");
}

const CLIENTS: usize = 50;
const INCREMENTS: usize = 2_000;
const KEYS: usize = 10;

/// Regression test: such an update failed at once, because too few homes could be reached.
#[test]
#[ignore = "slow: real processes"]
fn the_first_update_after_a_start_or_a_pause_waits_for_the_other_homes() {
    // On a busy machine the connections may take long. A node that starts votes after twice this time.
    let mut cluster = Cluster::start(3, &["request_timeout=10s"]);
    let increment = |cluster: &Cluster| -> u64 {
        let mut connection = cluster.connect(1);
        connection.incr("first", 1).unwrap()
    };
    for count in 1..=3 {
        signal(cluster.nodes[1].pid, "-STOP");
        eventually("it is seen as unreachable", PATIENCE, || {
            !cluster.reachable(0)[1]
        });
        signal(cluster.nodes[1].pid, "-CONT");
        assert_eq!(increment(&cluster), count);
    }
    cluster.kill(1);
    eventually("its death is noticed", PATIENCE, || {
        !cluster.reachable(0)[1]
    });
    cluster.restart(1);
    eventually("it accepts connections", PATIENCE, || {
        std::net::TcpStream::connect(&cluster.nodes[1].resp).is_ok()
    });
    assert_eq!(increment(&cluster), 4);
}
