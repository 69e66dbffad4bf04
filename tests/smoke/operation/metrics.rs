//! `/metrics`: its formats, the names that dashboards and alerts use, and its reference.

use std::collections::{BTreeMap, BTreeSet};

use redis::Commands;
use support::generated::OF_CONTROL_GROUP;
use support::generated::read;
use support::{Cluster, PATIENCE, eventually, http_get, http_get_as};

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
