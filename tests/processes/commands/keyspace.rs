//! Commands on all keys of the ring, through any node.

use std::collections::{BTreeMap, BTreeSet};

use redis::Commands;
use support::{Cluster, LOAD_TIMEOUT, LONG_TIMEOUT, PATIENCE, eventually, signal};

/// All keys that a scan returns, and how often it returns each.
fn scan(connection: &mut redis::Connection, options: &[&str]) -> BTreeMap<String, u32> {
    let (mut seen, mut cursor) = (BTreeMap::new(), "0".to_owned());
    loop {
        let (next, keys): (String, Vec<String>) = redis::cmd("SCAN")
            .arg(&cursor)
            .arg(options)
            .query(connection)
            .unwrap();
        keys.into_iter()
            .for_each(|key| *seen.entry(key).or_default() += 1);
        if next == "0" {
            return seen;
        }
        cursor = next;
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_scan_returns_every_key_through_any_node_and_when_a_node_dies() {
    let cluster = Cluster::start(3, &[LOAD_TIMEOUT]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let mut connection = cluster.connect(0);
    let mut pipe = redis::pipe();
    (0..5_000).for_each(|i| _ = pipe.set(format!("key:{i}"), "v").ignore());
    (0..100).for_each(|i| _ = pipe.del(format!("key:{i}")).ignore());
    (100..200).for_each(|i| _ = pipe.pexpire(format!("key:{i}"), 1).ignore());
    pipe.exec(&mut connection).unwrap();
    let expected: BTreeSet<String> = (200..5_000).map(|i| format!("key:{i}")).collect();
    for node in 0..3 {
        for options in [&[][..], &["COUNT", "1"], &["COUNT", "1000"]] {
            if node > 0 && options.len() == 2 && options[1] == "1" {
                continue;
            }
            let seen = scan(&mut cluster.connect(node), options);
            let keys: BTreeSet<String> = seen.keys().cloned().collect();
            assert_eq!(keys, expected, "through node {node}, {options:?}");
            assert!(
                seen.values().all(|times| *times == 1),
                "nothing changes meanwhile"
            );
        }
    }
    let matching = scan(&mut cluster.connect(1), &["MATCH", "key:49?[05]"]);
    assert_eq!(matching.len(), 20, "{matching:?}");
    assert!(scan(&mut cluster.connect(1), &["TYPE", "hash"]).is_empty());
    assert_eq!(
        scan(&mut cluster.connect(1), &["TYPE", "string"]).len(),
        4_800
    );
    let all: Vec<String> = redis::cmd("KEYS")
        .arg("*")
        .query(&mut cluster.connect(2))
        .unwrap();
    assert_eq!(all.into_iter().collect::<BTreeSet<_>>(), expected);
    let random: String = redis::cmd("RANDOMKEY").query(&mut connection).unwrap();
    assert!(expected.contains(&random), "{random}");

    // A cursor is valid on other nodes, and when a node dies.
    let (cursor, first): (String, Vec<String>) = redis::cmd("SCAN")
        .arg("0")
        .arg(&["COUNT", "1000"])
        .query(&mut connection)
        .unwrap();
    cluster.kill(2);
    let mut seen: BTreeSet<String> = first.into_iter().collect();
    let (mut cursor, mut other) = (cursor, cluster.connect(1));
    let mut written = 0;
    while cursor != "0" {
        // New keys are written meanwhile.
        let () = other.set(format!("new:{written}"), "v").unwrap();
        written += 1;
        let (next, keys): (String, Vec<String>) = redis::cmd("SCAN")
            .arg(&cursor)
            .arg(&["COUNT", "100"])
            .query(&mut other)
            .unwrap();
        seen.extend(keys);
        cursor = next;
    }
    let missing: Vec<_> = expected.difference(&seen).collect();
    assert!(
        missing.is_empty(),
        "{} are missing: {missing:?}",
        missing.len()
    );
}

#[test]
#[ignore = "slow: real processes"]
fn many_tombstones_and_long_keys_do_not_exceed_the_size_of_a_frame() {
    // The maximum frame is a few megabytes longer than the maximum value.
    let cluster = Cluster::start_for_load(3, &["max_value_bytes=64KiB", LONG_TIMEOUT]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let mut connection = cluster.connect(0);
    // With few keys, a scan reads hundreds of partitions at once. These tombstones have 9 MB of keys.
    let key = |i: usize| format!("{i}:{}", "k".repeat(48_000));
    for batch in 0..30 {
        let mut pipe = redis::pipe();
        for i in batch * 50..(batch + 1) * 50 {
            pipe.set(key(i), "v").ignore();
            if i != 1_234 {
                pipe.del(key(i)).ignore();
            }
        }
        pipe.exec(&mut connection).unwrap();
    }
    let seen = scan(&mut cluster.connect(1), &["COUNT", "1000"]);
    assert_eq!(seen.len(), 1);
    assert!(seen.contains_key(&key(1_234)));
    for node in 0..3 {
        let malformed = cluster.metric(node, "quorate_peer_malformed_frames_total");
        assert_eq!(malformed, Some(0));
    }
}

/// How many keys a database has, through each node.
fn sizes(cluster: &Cluster, database: u8) -> Vec<u64> {
    let size = |node: usize| {
        let mut connection = cluster.connect(node);
        let _: () = redis::cmd("SELECT")
            .arg(database)
            .query(&mut connection)
            .unwrap();
        redis::cmd("DBSIZE").query(&mut connection).unwrap()
    };
    (0..cluster.nodes.len()).map(size).collect()
}

fn fill(cluster: &Cluster, database: u8, keys: u64) {
    let mut connection = cluster.connect(0);
    let mut pipeline = redis::pipe();
    pipeline.cmd("SELECT").arg(database).ignore();
    (0..keys).for_each(|key| _ = pipeline.set(format!("key:{key}"), key).ignore());
    let _: () = pipeline.query(&mut connection).unwrap();
}

#[test]
#[ignore = "slow: real processes"]
fn a_flush_empties_one_database_on_every_node_even_if_it_was_unreachable() {
    let cluster = Cluster::start(3, &[LOAD_TIMEOUT]);
    fill(&cluster, 0, 1_000);
    fill(&cluster, 1, 100);
    // The home that counts a partition may not be among those that have acknowledged.
    eventually("all are counted", PATIENCE, || {
        (sizes(&cluster, 0), sizes(&cluster, 1)) == (vec![1_000; 3], vec![100; 3])
    });
    let mut first = cluster.connect(0);
    let _: () = redis::cmd("FLUSHDB").query(&mut first).unwrap();
    assert_eq!(
        (sizes(&cluster, 0), sizes(&cluster, 1)),
        (vec![0; 3], vec![100; 3])
    );
    fill(&cluster, 0, 50);
    eventually("they are counted", PATIENCE, || {
        sizes(&cluster, 0) == [50; 3]
    });
    // One node misses the flush. The hints for it must not bring the keys back.
    signal(cluster.nodes[2].pid, "-STOP");
    eventually("it is seen as unreachable", PATIENCE, || {
        !cluster.reachable(0)[2]
    });
    fill(&cluster, 0, 60);
    let _: () = redis::cmd("FLUSHDB").query(&mut first).unwrap();
    signal(cluster.nodes[2].pid, "-CONT");
    let mut last = cluster.connect(2);
    let level = redis::cmd("QUORATE")
        .arg(&["LEVEL", "READ", "one"])
        .query(&mut last);
    let () = level.unwrap();
    eventually("it is empty as well", PATIENCE, || {
        let keys: u64 = (0..60)
            .map(|key| last.exists::<_, u64>(format!("key:{key}")).unwrap())
            .sum();
        keys == 0 && cluster.metric(0, "quorate_hints_held") == Some(0)
    });
    // It may not have connected to both others yet.
    eventually("all nodes are ready again", PATIENCE, || cluster.settled());
    assert_eq!(
        (sizes(&cluster, 0), sizes(&cluster, 1)),
        (vec![0; 3], vec![100; 3])
    );
    let _: () = redis::cmd("FLUSHALL").query(&mut last).unwrap();
    assert_eq!(sizes(&cluster, 1), vec![0; 3]);
}
