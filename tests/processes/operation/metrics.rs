//! `/metrics`: its formats, the names that dashboards and alerts use, and its reference.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;

use redis::Commands;

use crate::common::{Cluster, LOAD_TIMEOUT, PATIENCE, eventually, http_get, http_get_as};
use crate::generated::{assert_generated, cell, read};

/// All names `quorate_...` in a text.
fn names(text: &str) -> BTreeSet<String> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let mut found = BTreeSet::new();
    for (start, _) in text.match_indices("quorate_") {
        let rest = text.get(start..).unwrap_or_default();
        found.insert(rest.chars().take_while(|c| is_word(*c)).collect());
    }
    found
}

/// The metrics of an `OpenMetrics` text and their types. Asserts that the text is well-formed.
fn parse_metrics(text: &str) -> BTreeMap<String, String> {
    let (mut types, mut seen, mut helped) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
    let mut lines = text.lines().peekable();
    while let Some(line) = lines.next() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap();
            assert!(["counter", "gauge", "histogram"].contains(&kind), "{line}");
            assert!(
                types.insert(name.to_owned(), kind.to_owned()).is_none(),
                "twice: {line}"
            );
        } else if let Some(rest) = line.strip_prefix("# HELP ") {
            let (name, help) = rest.split_once(' ').unwrap();
            assert!(!help.is_empty() && helped.insert(name.to_owned()), "{line}");
        } else if line == "# EOF" {
            assert!(lines.peek().is_none(), "there is something after the end");
            return types;
        } else {
            let (series, value) = line.rsplit_once(' ').unwrap();
            assert!(value.parse::<f64>().is_ok(), "{line}");
            assert!(seen.insert(series.to_owned()), "twice: {line}");
            let name = series.split('{').next().unwrap();
            let base = ["_total", "_bucket", "_sum", "_count"]
                .iter()
                .find_map(|suffix| {
                    name.strip_suffix(suffix)
                        .filter(|base| types.contains_key(*base))
                })
                .unwrap_or(name);
            let kind = types.get(base).unwrap_or_else(|| panic!("untyped: {line}"));
            assert_eq!(name.ends_with("_total"), kind == "counter", "{line}");
        }
    }
    panic!("there is no `# EOF`");
}

/// Asserts that every series has help and a type under its own name, including counters.
fn check_prometheus_text(text: &str) {
    let (mut types, mut helped) = (BTreeMap::new(), BTreeSet::new());
    for line in text.lines() {
        if let Some(rest) = line.strip_prefix("# TYPE ") {
            let (name, kind) = rest.split_once(' ').unwrap();
            assert!(helped.contains(name), "no help: {line}");
            assert_eq!(name.ends_with("_total"), kind == "counter", "{line}");
            types.insert(name, kind);
        } else if let Some(rest) = line.strip_prefix("# HELP ") {
            helped.insert(rest.split_once(' ').unwrap().0);
        } else {
            assert!(!line.starts_with('#'), "{line}");
            let name = line.split(['{', ' ']).next().unwrap();
            let histogram = ["_bucket", "_sum", "_count"].iter();
            let mut histogram = histogram.filter_map(|suffix| name.strip_suffix(suffix));
            let is_typed = types.contains_key(name)
                || histogram.any(|base| types.get(base) == Some(&"histogram"));
            assert!(is_typed, "untyped: {line}");
        }
    }
    assert!(types.len() > 50, "{}", types.len());
}

#[test]
fn metrics_are_well_formed_and_include_those_of_dashboards_and_alerts() {
    let cluster = Cluster::start(3, &[]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let mut connection = cluster.connect(0);
    let () = connection.set("a", "b").unwrap();
    let _read: String = connection.get("a").unwrap();
    let failed: redis::RedisResult<()> = redis::cmd("GET").query(&mut connection);
    assert!(failed.is_err());
    eventually("clocks are compared", PATIENCE, || {
        let page = http_get(&cluster.nodes[0].http, "/metrics").unwrap();
        page.contains("quorate_peer_clock_offset_seconds{")
    });
    let page = http_get(&cluster.nodes[0].http, "/metrics").unwrap();
    let (head, body) = page.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("text/plain; version=0.0.4"), "{head}");
    check_prometheus_text(body);
    let asked = "application/openmetrics-text;version=1.0.0,text/plain;q=0.5";
    let page = http_get_as(&cluster.nodes[0].http, "/metrics", asked).unwrap();
    let (head, body) = page.split_once("\r\n\r\n").unwrap();
    assert!(head.contains("application/openmetrics-text"), "{head}");
    let mut types = parse_metrics(body);
    for name in [
        "process_cpu_seconds",
        "process_resident_memory_bytes",
        "process_open_fds",
        "process_max_fds",
        "process_start_time_seconds",
    ] {
        assert!(types.remove(name).is_some(), "there is no {name}");
    }
    let mut there: BTreeSet<String> = BTreeSet::new();
    for (name, kind) in &types {
        match kind.as_str() {
            "counter" => _ = there.insert(format!("{name}_total")),
            "histogram" => ["_bucket", "_sum", "_count"]
                .iter()
                .for_each(|suffix| _ = there.insert(format!("{name}{suffix}"))),
            _ => _ = there.insert(name.clone()),
        }
    }
    there.insert(OF_CONTROL_GROUP.to_owned());
    for file in ["deploy/grafana-dashboard.json", "deploy/alerts.yaml"] {
        let watched = names(&read(file));
        assert!(watched.len() > 10, "{file}");
        for name in watched {
            assert!(
                there.contains(&name),
                "{file} has {name}, which nodes do not export"
            );
        }
    }
}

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
            rows.entry(topic(name, help)).or_default().insert(row);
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
    format!("{{{}}}", Vec::from_iter(names).join(","))
}

/// The place of a metric in [`TOPICS`].
fn topic(name: &str, help: &str) -> usize {
    if help.starts_with("Deprecated") {
        return TOPICS.len() - 1;
    }
    let name = name.strip_prefix("quorate_").unwrap_or(name);
    let has_it = |starts: &str| {
        starts
            .split_whitespace()
            .any(|start| name.starts_with(start))
    };
    let found = TOPICS.iter().position(|(_, starts)| has_it(starts));
    found.unwrap_or_else(|| panic!("{name} has no topic"))
}

/// Each with the beginnings of its names. The first match counts.
const TOPICS: [(&str, &str); 11] = [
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
        "reads read_repairs hedged final cross_zone local lease superseded split sloppy incomplete staleness fresh clock siblings",
    ),
    ("Atomic updates", "update transaction"),
    ("Hints", "hint"),
    ("Repair", "entropy"),
    (
        "Data and nodes",
        "store partitions ring transfer peer proxies gossip settings ready",
    ),
    ("Certificates", "certificate"),
    (
        "Process",
        "process memory collection largest writes_out_of_memory evict floor build uptime panics_",
    ),
    ("Deprecated names", ""),
];
/// It exists only if a control group sets a limit.
const OF_CONTROL_GROUP: &str = "quorate_process_memory_limit_bytes";
