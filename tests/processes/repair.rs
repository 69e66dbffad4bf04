//! Homes that were unreachable, without hints and without reads: only anti-entropy can repair them.

use quorate::env::{Clock, SystemClock};
use quorate::model::Epoch;
use redis::Commands;
use support::{Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, eventually, json, quorate, signal};

fn socket(cluster: &Cluster, node: usize) -> String {
    cluster.nodes[node].socket.to_str().unwrap().to_owned()
}

fn status(cluster: &Cluster, node: usize) -> Option<serde_json::Value> {
    json(&[
        "repair",
        "status",
        "--json",
        "--socket",
        &socket(cluster, node),
    ])
}

/// Whether every node agrees with every other in all partitions.
fn is_agreed(cluster: &Cluster) -> bool {
    (0..3).all(|node| {
        status(cluster, node).is_some_and(|status| {
            status["total"] == 2 * 256 && status["in_agreement"] == status["total"]
        })
    })
}

/// Why a node is unreachable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Absence {
    /// Paused: it comes back with its old data.
    Stopped,
    Killed,
    KilledAndEmptied,
}

#[test]
#[ignore = "slow: real processes"]
fn a_home_that_was_stopped_is_repaired_without_hints_and_reads() {
    is_repaired(Absence::Stopped);
}

#[test]
#[ignore = "slow: real processes"]
fn a_home_that_was_killed_is_repaired_without_hints_and_reads() {
    is_repaired(Absence::Killed);
}

#[test]
#[ignore = "slow: real processes"]
fn a_home_that_was_emptied_is_repaired_without_hints_and_reads() {
    is_repaired(Absence::KilledAndEmptied);
}

fn is_repaired(absence: Absence) {
    let mut cluster = Cluster::start(3, &["hint_max_bytes=0", FEW_PARTITIONS, LOAD_TIMEOUT]);
    let mut writer = cluster.connect(0);
    let key = |number: u64| format!("key:{number}");
    for number in 0..1_000 {
        let () = writer.set(key(number), "before").unwrap();
    }
    eventually("all agree", PATIENCE, || {
        (0..3).all(|node| cluster.metric(node, "quorate_store_keys") == Some(1_000))
            && is_agreed(&cluster)
    });
    let before = counts(&cluster);
    let pid = cluster.nodes[2].pid;
    match absence {
        Absence::Stopped => signal(pid, "-STOP"),
        _ => cluster.kill(2),
    }
    eventually("its death is seen", PATIENCE, || {
        // Until the connection is closed, writes still reach the socket of a paused node.
        let connection = "quorate_peer_packets_sent_total{peer=\"node-2\"}";
        (0..2).all(|node| cluster.reachable(node) == [true, true, false])
            && cluster.metric(0, connection).is_none()
    });
    for number in 500..2_000 {
        let () = writer.set(key(number), number).unwrap();
    }
    for number in 0..500 {
        let existed: u64 = writer.del(key(number)).unwrap();
        assert_eq!(existed, 1);
    }
    let data = cluster.nodes[2].config.parent().unwrap().join("data");
    match absence {
        Absence::Stopped => {
            // A comparison for an epoch that lacks some of the writes could find their keys twice.
            let written = SystemClock.monotonic();
            eventually("digests cover all writes", PATIENCE, || {
                written.elapsed() > 2 * Epoch::DURATION
            });
            signal(pid, "-CONT");
        }
        Absence::Killed => cluster.restart(2),
        Absence::KilledAndEmptied => {
            std::fs::remove_dir_all(data).unwrap();
            cluster.restart(2);
        }
    }
    // Unoptimised and with other tests running, it takes a while to repair 2,000 records.
    eventually("it holds what the others hold", 3 * PATIENCE, || {
        cluster.metric(2, "quorate_store_keys") == Some(1_500) && is_agreed(&cluster)
    });
    // Only here: a node that restarts without its data syncs everything, and leaves no differences.
    if absence == Absence::Stopped {
        each_was_repaired_once(before, counts(&cluster));
    }
    let mut reader = cluster.connect(2);
    let set = ["LEVEL", "READ", "one"];
    let () = redis::cmd("QUORATE").arg(&set).query(&mut reader).unwrap();
    for number in 0..2_000 {
        let read: Option<u64> = reader.get(key(number)).unwrap();
        assert_eq!(read, (number >= 500).then_some(number), "{absence:?}");
    }
}

/// Records repaired, differences found, failed sessions, and the sessions that other nodes than the first have begun.
fn counts(cluster: &Cluster) -> [u64; 4] {
    let reports = [0, 1, 2].map(|node| status(cluster, node).unwrap());
    let sum = |from: usize, field: &str| -> u64 {
        let counts = reports[from..].iter().map(|report| &report[field]);
        counts.map(|count| count.as_u64().unwrap()).sum()
    };
    [
        sum(0, "fixed"),
        sum(0, "differences"),
        sum(0, "failed"),
        sum(1, "sessions"),
    ]
}

/// Checks the counters after 2,000 records were repaired.
fn each_was_repaired_once(before: [u64; 4], after: [u64; 4]) {
    let since = std::array::from_fn(|index| after[index] - before[index]);
    let [fixed, differences, failed, of_others] = since;
    assert!(fixed <= 2_000 && differences >= 2_000, "{since:?}");
    // A session that fails may have repaired records that nobody counts, and the next one finds the rest again.
    if failed == 0 {
        assert_eq!(fixed, 2_000, "{since:?}");
    }
    // If the first node needs too many epochs, the others begin as well, and find some of the same differences.
    if failed == 0 && of_others == 0 {
        assert_eq!(differences, 2_000);
    }
}

#[test]
#[ignore = "slow: real processes"]
fn repairs_can_be_watched_and_requested() {
    let cluster = Cluster::start(4, &[FEW_PARTITIONS]);
    let at = |node: usize| socket(&cluster, node);
    let mut writer = cluster.connect(0);
    for number in 0..100 {
        let () = writer.set(format!("key:{number}"), number).unwrap();
    }
    // A write is acknowledged before its third home has it, and a comparison would find that difference.
    eventually("all homes hold their keys", PATIENCE, || {
        let keys = (0..4).map(|node| cluster.metric(node, "quorate_store_keys"));
        keys.sum::<Option<u64>>() == Some(300)
    });
    let (table, _) = cluster.ask(0, &["repair", "status"]);
    assert!(table.starts_with("node-0 agrees in "), "{table}");
    assert!(table.contains("node-3"), "{table}");
    let owners = json(&["ring", "owners", "key:1", "--json", "--socket", &at(0)]).unwrap();
    let partition = owners["partition"].to_string();
    let number = |name: &serde_json::Value| {
        let name = name.as_str().unwrap().strip_prefix("node-").unwrap();
        name.parse::<usize>().unwrap()
    };
    let (home, peer) = (
        number(&owners["homes"][0]),
        owners["homes"][1].as_str().unwrap(),
    );
    let run = |node: usize, more: &[&str]| {
        let at = at(node);
        quorate(&[&["repair", "run", "--socket", &at], more].concat())
    };
    let compared = run(home, &["--partition", &partition, "--peer", peer]);
    assert_eq!(
        String::from_utf8_lossy(&compared.stdout),
        "1 comparisons: 0 differences found, 0 records repaired\n"
    );
    let all = run(home, &["--json"]);
    let all: serde_json::Value = serde_json::from_slice(&all.stdout).unwrap();
    // It is a home of three partitions in four, with two others each.
    let sessions = all["sessions"].as_u64().unwrap();
    assert!((300..500).contains(&sessions), "{all}");
    assert_eq!(
        (&all["failed"], &all["differences"]),
        (&0.into(), &0.into())
    );

    let other = (0..4).find(|node| {
        let name = format!("node-{node}");
        !owners["homes"]
            .as_array()
            .unwrap()
            .iter()
            .any(|home| *home == name)
    });
    for (node, more, wanted) in [
        (
            home,
            ["--partition", "256"],
            "there is no partition 256, the last one is 255",
        ),
        (
            home,
            ["--peer", "nobody"],
            "there is no other node `nobody` in the ring",
        ),
        (
            other.unwrap(),
            ["--partition", &partition],
            "is no home of partition",
        ),
    ] {
        let refused = run(node, &more);
        let error = String::from_utf8_lossy(&refused.stderr).into_owned();
        assert_eq!(refused.status.code(), Some(1), "{error}");
        assert!(error.contains(wanted), "{error}");
    }
}
