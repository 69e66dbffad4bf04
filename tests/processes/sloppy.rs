//! Homes that die during writes, and stand-ins that die while they hold hints.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use redis::{Commands, RedisResult};
use support::{Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, eventually, json, quorate, signal};

/// Three copies, all of which must acknowledge a write.
const SETTINGS: [&str; 5] = ["n=3", "r=2", "w=3", FEW_PARTITIONS, LOAD_TIMEOUT];

fn cluster() -> Cluster {
    Cluster::start_for_load(5, &SETTINGS)
}

fn hints(cluster: &Cluster, node: usize) -> Option<u64> {
    let socket = cluster.nodes[node].socket.to_str()?.to_owned();
    json(&["hints", "--json", "--socket", &socket])?["count"].as_u64()
}

/// `None`: one of the nodes does not reply.
fn all_hints(cluster: &Cluster, nodes: &[usize]) -> Option<u64> {
    nodes.iter().map(|&node| hints(cluster, node)).sum()
}

/// Writes numbered keys through these nodes until `until` returns. Asserts that no write failed, and returns their
/// number.
fn write(cluster: &Cluster, through: &[usize], until: impl FnOnce(&AtomicU64)) -> u64 {
    let (stop, written) = (AtomicBool::new(false), AtomicU64::new(0));
    /// Stops the writers, also when the test fails.
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::Relaxed);
        }
    }
    let failed = std::thread::scope(|scope| {
        let writers: Vec<_> = through
            .iter()
            .map(|&node| {
                let (stop, written) = (&stop, &written);
                let mut connection = cluster.connect(node);
                scope.spawn(move || {
                    let mut failed = Vec::new();
                    while !stop.load(Ordering::Relaxed) {
                        let number = written.fetch_add(1, Ordering::Relaxed);
                        let set: RedisResult<()> = connection.set(format!("key:{number}"), number);
                        failed.extend(set.err());
                    }
                    failed
                })
            })
            .collect();
        let stopped = Stop(&stop);
        until(&written);
        drop(stopped);
        let failed = writers
            .into_iter()
            .flat_map(|writer| writer.join().unwrap());
        failed.collect::<Vec<_>>()
    });
    assert!(
        failed.is_empty(),
        "{} failed: {:?}",
        failed.len(),
        failed.first()
    );
    written.into_inner()
}

fn until_more(written: &AtomicU64, more: u64) {
    let goal = written.load(Ordering::Relaxed) + more;
    eventually("writes go on", PATIENCE, || {
        written.load(Ordering::Relaxed) >= goal
    });
}

/// Reads every key through one node at level `one`, so from its own store where it is a home of the key.
fn read_at_one(cluster: &Cluster, node: usize, keys: std::ops::Range<u64>) {
    let mut reader = cluster.connect(node);
    let set = ["LEVEL", "READ", "one"];
    let () = redis::cmd("QUORATE").arg(&set).query(&mut reader).unwrap();
    for number in keys {
        let read: Option<u64> = reader.get(format!("key:{number}")).unwrap();
        if read != Some(number) {
            let socket = cluster.nodes[node].socket.to_str().unwrap();
            let key = format!("key:{number}");
            let owners = json(&["ring", "owners", &key, "--json", "--socket", socket]);
            let again: Option<u64> = reader.get(&key).unwrap();
            panic!(
                "{read:?} of key:{number} through node {node}, then {again:?}: {owners:?} {}",
                cluster.ring_status(node)
            );
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn no_write_fails_when_a_home_dies_and_it_gets_all_it_missed() {
    for is_emptied in [false, true] {
        let mut cluster = cluster();
        let left = [0, 1, 3, 4];
        let keys = write(&cluster, &left, |written| {
            until_more(written, 300);
            cluster.kill(2);
            until_more(written, 3_000);
        });
        let held = all_hints(&cluster, &left).unwrap();
        // With three homes among five nodes, a node is a home of three keys in five.
        assert!(held > keys / 3, "{held} hints for {keys} keys");
        let mut writer = cluster.connect(0);
        let sloppy = (0..50).any(|number| {
            let () = writer.set(format!("key:{number}"), number).unwrap();
            let last = redis::cmd("QUORATE").arg("LAST").query(&mut writer);
            let last: (String, u64) = last.unwrap();
            last == ("sloppy_writes".to_owned(), 1)
        });
        assert!(sloppy, "the client can see that stand-ins were counted");
        if is_emptied {
            std::fs::remove_dir_all(cluster.nodes[2].config.parent().unwrap().join("data"))
                .unwrap();
        }
        cluster.restart(2);
        eventually("hints are replayed", PATIENCE, || {
            all_hints(&cluster, &left) == Some(0)
        });
        eventually("it is complete", PATIENCE, || {
            cluster.metric(2, "quorate_partitions_syncing") == Some(0)
        });
        read_at_one(&cluster, 2, 0..keys);
    }
}

/// Regression test: the next process read them while clients waited at the socket of systemd, for 50 ms per megabyte.
#[test]
#[ignore = "slow: real processes"]
fn a_node_that_stops_drops_replayed_hints_from_its_disk() {
    let mut cluster = cluster();
    let (left, value) = ([0, 1, 3, 4], "replayed".repeat(512));
    cluster.kill(2);
    let mut writer = cluster.connect(0);
    for number in 0..300 {
        let () = writer.set(format!("key:{number}"), &value).unwrap();
    }
    let stand_in = left.into_iter().max_by_key(|&node| hints(&cluster, node));
    let stand_in = stand_in.unwrap();
    cluster.restart(2);
    eventually("hints are replayed", PATIENCE, || {
        all_hints(&cluster, &left) == Some(0)
    });
    let data = cluster.nodes[stand_in].config.with_file_name("data");
    let is_on_disk = || {
        let mut grep = Command::new("grep");
        grep.args(["-rqF", "replayed"]).arg(data.join("hints"));
        grep.status().unwrap().success()
    };
    assert!(is_on_disk());
    cluster.end(stand_in);
    assert!(!is_on_disk());
}

#[test]
#[ignore = "slow: real processes"]
fn a_process_that_takes_over_has_the_hints_and_replays_them() {
    let mut cluster = cluster();
    let (left, value) = ([0, 1, 3, 4], "v".repeat(1_024));
    cluster.kill(2);
    let mut writer = cluster.connect(0);
    for number in 0..300 {
        let () = writer.set(format!("key:{number}"), &value).unwrap();
    }
    let stand_in = left.into_iter().max_by_key(|&node| hints(&cluster, node));
    let stand_in = stand_in.unwrap();
    let held = hints(&cluster, stand_in);
    assert!(held > Some(0));
    cluster.take_over(stand_in);
    eventually("it has loaded the hints", PATIENCE, || {
        cluster.log(stand_in).contains("loaded hints from disk")
    });
    eventually("it has all of them", PATIENCE, || {
        hints(&cluster, stand_in) >= held
    });
    cluster.restart(2);
    eventually("hints are replayed", PATIENCE, || {
        all_hints(&cluster, &left) == Some(0)
    });
}

#[test]
#[ignore = "slow: real processes"]
fn no_write_is_lost_when_two_of_five_are_unreachable_and_a_stand_in_is_killed() {
    let mut cluster = Cluster::start_for_load(5, &[&SETTINGS[..], &["sloppy=true"]].concat());
    let left = [0, 1, 4];
    // Earlier writes have only their three copies in memory, and three nodes are about to lose their data.
    let first = AtomicU64::new(0);
    let keys = write(&cluster, &left, |written| {
        until_more(written, 300);
        cluster.kill(2);
        cluster.kill(3);
        first.store(written.load(Ordering::Relaxed), Ordering::Relaxed);
        until_more(written, 2_000);
    });
    let first = first.into_inner();
    let held = hints(&cluster, 4).unwrap();
    assert!(held > 0);
    cluster.kill(4);
    cluster.restart(4);
    eventually("it has loaded its hints", PATIENCE, || {
        hints(&cluster, 4) == Some(held)
    });
    cluster.restart(2);
    cluster.restart(3);
    eventually("hints are replayed", PATIENCE, || {
        all_hints(&cluster, &[0, 1, 2, 3, 4]) == Some(0)
    });
    for node in [2, 3] {
        eventually("it is complete", PATIENCE, || {
            cluster.metric(node, "quorate_partitions_syncing") == Some(0)
        });
        read_at_one(&cluster, node, first..keys);
    }
    // The stand-in has lost its data too. It reads from the others.
    let mut reader = cluster.connect(4);
    for number in first..keys {
        let read: Option<u64> = reader.get(format!("key:{number}")).unwrap();
        assert_eq!(read, Some(number));
    }
}

#[test]
#[ignore = "slow: real processes"]
fn no_write_fails_when_a_home_comes_and_goes() {
    let cluster = cluster();
    let left = [0, 1, 3, 4];
    let flaps = 5;
    let pid = cluster.nodes[2].pid;
    let keys = write(&cluster, &left, |written| {
        for _ in 0..flaps {
            signal(pid, "-STOP");
            until_more(written, 300);
            std::thread::sleep(Duration::from_secs(2));
            signal(pid, "-CONT");
            until_more(written, 300);
        }
    });
    eventually("hints are replayed", PATIENCE, || {
        all_hints(&cluster, &left) == Some(0)
    });
    read_at_one(&cluster, 2, 0..keys);
    // Dropping hints succeeds even if there are none.
    let socket = cluster.nodes[0].socket.to_str().unwrap().to_owned();
    let dropped = quorate(&["hints", "drop", "node-2", "--yes", "--socket", &socket]);
    assert_eq!(dropped.status.code(), Some(0));
    let text = String::from_utf8_lossy(&dropped.stdout);
    assert!(text.contains("no hints for node-2"), "{text}");
}
