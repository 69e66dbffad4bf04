//! How much data a change of the ring moves, and how long that takes. The large tests are run by hand: see tests/README.md.

use std::collections::BTreeMap;
use std::fs::read_to_string;
use std::ops::Range;

use quorate::env::{Clock, SeededRng, SystemClock};
use support::{Cluster, PATIENCE, eventually, json};

#[test]
#[ignore = "a measurement that needs 6 GB of memory"]
fn three_nodes_become_five_and_three_again() {
    let (mut cluster, records) = filled(3, 1_000_000, random_value);
    let ratio = change(&mut cluster, records, 0..5, |cluster| cluster.join(2));
    assert!(ratio <= BYTES_RATIO_MAX);
    let ratio = change(&mut cluster, records, 0..3, |cluster| {
        for node in ["node-3", "node-4"] {
            let (text, is_done) = cluster.ask(0, &["ring", "leave", node, "--no-wait"]);
            assert!(is_done, "{text}");
        }
    });
    assert!(ratio <= BYTES_RATIO_MAX);
}

#[test]
#[ignore = "a measurement"]
fn a_dead_node_of_five_is_removed() {
    let (mut cluster, records) = filled(5, 200_000, random_value);
    cluster.kill(4);
    eventually("it is seen as down", PATIENCE, || {
        cluster.reachable(0).contains(&false)
    });
    // Each partition is copied from both homes that are left, because either may have missed a write.
    let ratio = change(&mut cluster, records, 0..4, |cluster| {
        let (text, is_done) = cluster.ask(0, &["ring", "remove", "node-4", "--no-wait"]);
        assert!(is_done, "{text}");
    });
    assert!(ratio <= 2.0 * BYTES_RATIO_MAX);
}

#[test]
#[ignore = "a measurement; nothing else may use the loopback interface"]
fn records_are_compressed_where_that_pays() {
    let (random, text) = (sent_percent(random_value), sent_percent(json_value));
    assert!(random <= 110 && text <= 50);
}

/// The bytes on the network during a join, in percent of those of the records that it moves.
fn sent_percent(value: fn(&SeededRng) -> Vec<u8>) -> u64 {
    let number = |text: &str| text.trim().parse::<u64>().unwrap();
    let sent = || number(&read_to_string("/sys/class/net/lo/statistics/tx_bytes").unwrap());
    let ticks = |cluster: &Cluster| -> u64 {
        let stat = |pid| read_to_string(format!("/proc/{pid}/stat")).unwrap();
        // The time in user mode and in the kernel: see proc_pid_stat(5).
        let used = |stat: String| stat.split(' ').skip(13).take(2).map(number).sum::<u64>();
        cluster.nodes.iter().map(|node| used(stat(node.pid))).sum()
    };
    let (mut cluster, _) = filled(3, 400_000, value);
    let (begun, sent_before, ticks_before) = (SystemClock.monotonic(), sent(), ticks(&cluster));
    cluster.join(1);
    until_changed(&cluster, 4);
    let (took, moved) = (begun.elapsed(), moved_bytes(&cluster));
    let percent = (sent() - sent_before) * 100 / moved;
    let busy_ms = (ticks(&cluster) - ticks_before) * 10;
    println!("{moved} bytes in {took:.1?}, {busy_ms} ms of processor time; {percent} % were sent");
    percent
}

fn until_changed(cluster: &Cluster, members: usize) {
    eventually("the ring has changed", 5 * PATIENCE, || {
        let ring = cluster.ring_status(0);
        ring["change"].is_null() && ring["nodes"].as_array().map(Vec::len) == Some(members)
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_plan_is_right_to_two_percent_with_values_of_very_different_sizes() {
    // If a busy machine makes a source look down, others are copied from too. Only that is a reason for another attempt.
    let mut attempts = std::iter::repeat_with(planned_and_moved).take(3);
    assert!(attempts.any(|(planned, moved)| {
        assert!(planned <= moved + moved / 50);
        planned >= moved - moved / 50
    }));
}

/// The bytes of a join from four nodes to five. Each of the four lacks some partitions, but all have the same plan.
fn planned_and_moved() -> (u64, u64) {
    let mut cluster = Cluster::start_for_load(4, &["partitions=64", "request_timeout=3s"]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let mut pipeline = redis::pipe();
    pipeline.cmd("QUORATE").arg(&["LEVEL", "WRITE", "all"]);
    // Half of the bytes are in one value. Of the others, more than half are keys and versions.
    pipeline.set("large", vec![b'v'; 60_000]);
    for key in 0..1_500 {
        pipeline.set(key, "value");
    }
    eventually("all homes have the records", PATIENCE, || {
        pipeline.exec(&mut cluster.connect(0)).is_ok()
    });
    let plan = measured_plan(&cluster, 0);
    let planned = plan["bytes"].as_u64().unwrap();
    for node in 1..4 {
        let other = measured_plan(&cluster, node)["bytes"].as_u64().unwrap();
        assert!(
            other.abs_diff(planned) <= planned / 1_000,
            "{other} on node {node}, {planned} on node 0"
        );
    }
    cluster.join(1);
    eventually("the ring has changed", PATIENCE, || {
        let ring = cluster.ring_status(4);
        ring["change"].is_null() && ring["nodes"][4]["partitions"] == plan["partitions"]
    });
    let moved = cluster.metric(4, MOVED).unwrap();
    println!("{planned} bytes planned, {moved} moved");
    (planned, moved)
}

/// A node's plan for the join of node 4, at a moment when all sources are up and reply in time.
fn measured_plan(cluster: &Cluster, node: usize) -> serde_json::Value {
    let mut plan = serde_json::Value::Null;
    eventually("there is a plan without averages", PATIENCE, || {
        let (text, _) = cluster.ask(node, &["ring", "plan", "--join", "node-4", "--json"]);
        plan = serde_json::from_str(&text).unwrap_or_default();
        let moves = plan["moves"].as_array().into_iter().flatten();
        let sent: u64 = moves.filter_map(|of| of["partitions"].as_u64()).sum();
        plan["members"] == 5 && plan["averaged"] == 0 && plan["partitions"] == sent
    });
    plan
}

/// A value that cannot be compressed.
fn random_value(rng: &SeededRng) -> Vec<u8> {
    let words = (0..VALUE_BYTES / 8).flat_map(|_| rng.next_u64().to_le_bytes());
    words.collect()
}

/// A list of JSON objects with random numbers, cut to the length of a value.
fn json_value(rng: &SeededRng) -> Vec<u8> {
    let item = || {
        let (id, cents) = (rng.next_u64() % 100_000_000, rng.next_u64() % 10_000);
        format!(r#"{{"id":{id},"price_cents":{cents},"currency":"EUR","in_stock":true}},"#)
    };
    let text = std::iter::repeat_with(item).flat_map(String::into_bytes);
    text.take(usize::try_from(VALUE_BYTES).unwrap()).collect()
}

/// A cluster with records, and their number.
fn filled(nodes: u16, records: u32, value: fn(&SeededRng) -> Vec<u8>) -> (Cluster, u32) {
    let wanted = std::env::var("QUORATE_MOVES_RECORDS").ok();
    let records = wanted.map_or(records, |records| records.parse().unwrap());
    let cluster = Cluster::start(nodes, &["transfer_bytes_per_s=10GiB", "request_timeout=1s"]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let (mut connection, rng) = (cluster.connect(0), SeededRng::from_seed(1));
    let set_level = ["LEVEL", "WRITE", "all"];
    redis::cmd("QUORATE")
        .arg(&set_level)
        .exec(&mut connection)
        .unwrap();
    for keys in batches(records) {
        let mut pipeline = redis::pipe();
        for key in keys {
            pipeline.set(key, value(&rng)).ignore();
        }
        pipeline.exec(&mut connection).unwrap();
    }
    (cluster, records)
}

/// Makes a change after which these are the members, and checks that they hold everything. Returns the bytes that were moved,
/// relative to the least possible.
fn change(
    cluster: &mut Cluster,
    records: u32,
    members: Range<usize>,
    begin: impl FnOnce(&mut Cluster),
) -> f64 {
    let (held, moved) = (partitions(cluster), moved_bytes(cluster));
    let begun = SystemClock.monotonic();
    begin(cluster);
    until_changed(cluster, members.len());
    let (took, moved) = (begun.elapsed(), moved_bytes(cluster) - moved);
    let gained = |(id, now): (String, u64)| now.saturating_sub(held.get(&id).copied().unwrap_or(0));
    let copies: u64 = partitions(cluster).into_iter().map(gained).sum();
    let least = copies * u64::from(records) * VALUE_BYTES / PARTITIONS;
    let ratio = moved as f64 / least as f64;
    println!(
        "to {} nodes: {took:.1?}, {moved} bytes, {ratio:.2} x the least",
        members.len()
    );
    // Before any read, which could repair something.
    eventually("all digests agree", PATIENCE, || {
        members.clone().all(|node| {
            let socket = cluster.nodes[node].socket.to_str().unwrap();
            let status = json(&["repair", "status", "--json", "--socket", socket]);
            status.is_some_and(|status| status["in_agreement"] == status["total"])
        })
    });
    for node in members.clone() {
        assert_eq!(missing(cluster, node, records), 0, "through node {node}");
    }
    for name in [
        "quorate_read_repairs_total",
        "quorate_entropy_differences_total",
    ] {
        for node in members.clone() {
            assert_eq!(cluster.metric(node, name), Some(0), "{name} of node {node}");
        }
    }
    ratio
}

/// What all running nodes have copied. One that leaves copies too, if another one leaves in an earlier change.
fn moved_bytes(cluster: &Cluster) -> u64 {
    let nodes = 0..cluster.nodes.len();
    nodes.filter_map(|node| cluster.metric(node, MOVED)).sum()
}

/// The number of partitions that each member holds.
fn partitions(cluster: &Cluster) -> BTreeMap<String, u64> {
    let ring = cluster.ring_status(0);
    let nodes = ring["nodes"].as_array().into_iter().flatten();
    let held = nodes.map(|node| (node["id"].to_string(), node["partitions"].as_u64().unwrap()));
    held.collect()
}

/// How many records are missing at level `one`, at which a home reads its own copy.
fn missing(cluster: &Cluster, node: usize, records: u32) -> usize {
    let mut connection = cluster.connect(node);
    let set_level = ["LEVEL", "READ", "one"];
    redis::cmd("QUORATE")
        .arg(&set_level)
        .exec(&mut connection)
        .unwrap();
    let missing = |keys: Range<u32>| {
        let count = keys.len();
        let exists = redis::cmd("EXISTS")
            .arg(Vec::from_iter(keys))
            .query::<usize>(&mut connection);
        count - exists.unwrap()
    };
    batches(records).map(missing).sum()
}

fn batches(records: u32) -> impl Iterator<Item = Range<u32>> {
    (0..records.div_ceil(BATCH)).map(move |batch| batch * BATCH..records.min((batch + 1) * BATCH))
}

const MOVED: &str = "quorate_transfer_bytes_total";
const BYTES_RATIO_MAX: f64 = 1.2;
const VALUE_BYTES: u64 = 1_024;
const PARTITIONS: u64 = 4_096;
const BATCH: u32 = 500;
