//! `/metrics`: its formats, the names that dashboards and alerts use, and its reference.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use redis::Commands;
use support::generated::OF_CONTROL_GROUP;
use support::generated::{assert_generated, cell};
use support::{Cluster, LOAD_TIMEOUT, PATIENCE, eventually, http_get};

#[test]
#[ignore = "slow: real processes"]
fn the_reference_has_the_metrics_of_a_node() {
    let cluster = Cluster::start(4, &[LOAD_TIMEOUT]);
    let page = || http_get(&cluster.nodes[0].http, "/metrics").unwrap();
    let mut connection = cluster.connect(0);
    redis::cmd("UNKNOWN").exec(&mut connection).unwrap_err();
    // Some metrics appear with the first measured writes, or with the first hint.
    let mut keys = 0_u32..;
    let mut write_until = |metric: &str| {
        eventually(metric, PATIENCE, || {
            for key in keys.by_ref().take(20) {
                let () = connection.set(key, "value").unwrap();
            }
            page().contains(metric)
        });
    };
    write_until("quorate_fresh_read_probability{");
    write_until("quorate_peer_clock_offset_seconds{");
    cluster.kill(3);
    write_until("quorate_hints_held_for{");
    let page = page();
    let (_head, body) = page.split_once("\r\n\r\n").unwrap();
    assert_generated("docs/reference/metrics.md", &tables(body));
}

/// The metrics of a Prometheus text, in a table for each topic.
fn tables(text: &str) -> String {
    let mut rows: BTreeMap<usize, BTreeSet<String>> = BTreeMap::new();
    for family in text.split("# HELP ").skip(1) {
        let mut lines = family.lines();
        let (name, help) = lines.next().unwrap().split_once(' ').unwrap();
        let (_, kind) = lines.next().unwrap().rsplit_once(' ').unwrap();
        let labels = labels(lines.next().unwrap());
        if name != OF_CONTROL_GROUP {
            let row = format!("| `{name}{labels}` | {kind} | {} |\n", cell(help));
            rows.entry(topic(name)).or_default().insert(row);
        }
    }
    let mut tables = String::new();
    for (topic, rows) in rows {
        let (title, _) = TOPICS[topic];
        let head = "| metric | type | meaning |\n| --- | --- | --- |";
        write!(tables, "\n## {title}\n\n{head}\n").unwrap();
        tables.extend(rows);
    }
    tables
}

/// The names of the labels of a series, in braces.
fn labels(series: &str) -> String {
    let Some((_, pairs)) = series.split_once('{') else {
        return String::new();
    };
    let names = pairs.split(',').filter_map(|pair| pair.split('=').next());
    // That label only tells the buckets of a histogram apart.
    let names = names.filter(|name| *name != "le");
    format!("{{{}}}", Vec::from_iter(names).join(","))
}

/// The place of a metric in [`TOPICS`].
fn topic(name: &str) -> usize {
    let name = name.trim_prefix("quorate_");
    let has_it = |starts: &str| {
        starts
            .split_whitespace()
            .any(|start| name.starts_with(start))
    };
    let found = TOPICS.iter().position(|(_, starts)| has_it(starts));
    found.unwrap_or_else(|| panic!("{name} has no topic"))
}

/// Each with the beginnings of its names. The first match counts.
const TOPICS: [(&str, &str); 10] = [
    (
        "Requests",
        "request routed quorums read_hits read_misses refused_commands unknown_commands scheduler admitted admission",
    ),
    (
        "Clients",
        "connections acl failed_logins refused_logins protocol unread replies native pop",
    ),
    ("Computed values", "fill"),
    (
        "Reads and writes",
        "reads read_repairs hedged final cross_zone local lease superseded sloppy incomplete staleness fresh clock siblings",
    ),
    ("Atomic updates", "update transaction batches"),
    ("Hints", "hint"),
    ("Repair", "entropy"),
    (
        "Data and nodes",
        "store partitions log_ lost_ last_loss ring transfer peer proxies gossip settings ready",
    ),
    ("Certificates", "certificate"),
    (
        "Process",
        "process memory kept_memory collection largest writes_out_of_memory evict floor build uptime panics_",
    ),
];
