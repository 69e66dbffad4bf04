//! Lists what other programs can rely on, by asking the program itself.

use std::collections::BTreeSet;

use serde_json::Value;
use support::releases::HintedRing;
use support::{connect, http_get, json, quorate};

/// One line for each subcommand, flag, setting, Redis command, field, metric, label and route.
pub(super) fn of(ring: &HintedRing) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    add_commands(&[], &mut found);
    let defaults = String::from_utf8(quorate(&["config", "default"]).stdout).unwrap();
    found.extend(first_words(&defaults, ' ').map(|key| format!("setting {key}")));

    let client = &mut connect(&ring.address(0));
    let commands: Vec<Vec<redis::Value>> = redis::cmd("COMMAND").query(client).unwrap();
    let names = commands
        .iter()
        .map(|facts| redis::from_redis_value_ref::<String>(&facts[0]).unwrap());
    found.extend(names.map(|name| format!("redis {name}")));
    let pairs: Vec<String> = redis::cmd("CONFIG")
        .arg(&["GET", "*"])
        .query(client)
        .unwrap();
    found.extend(
        pairs
            .iter()
            .step_by(2)
            .map(|name| format!("redis config {name}")),
    );
    let info: String = redis::cmd("INFO").query(client).unwrap();
    found.extend(first_words(&info, ':').map(|name| format!("redis info {name}")));

    redis::cmd("HSET")
        .arg(&["hash", "field", "value"])
        .exec(client)
        .unwrap();
    for command in WITH_JSON.split(',') {
        add_fields(
            &format!("json {command}: "),
            &ring.ask(0, command),
            &mut found,
        );
    }
    let (target, certificate) = (ring.address(0), ring.dir.path().join("node-0.pem"));
    for args in [
        &["certs", "show", "--json", certificate.to_str().unwrap()][..],
        &[
            "bench",
            "--json",
            "--target",
            &target,
            "--requests=9",
            "--keys=1",
            "--connections=1",
        ],
    ] {
        add_fields(
            &format!("json {}: ", args[0]),
            &json(args).unwrap(),
            &mut found,
        );
    }

    add_routes(ring, &mut found);
    found
}

fn add_routes(ring: &HintedRing, found: &mut BTreeSet<String>) {
    let page = |route| http_get(&ring.address(200), route).unwrap();
    let routes = [
        "/",
        "/healthz",
        "/readyz",
        "/joinedz",
        "/metrics",
        "/status.json",
    ]
    .into_iter()
    .filter(|route| is_served(&page(route)));
    found.extend(routes.map(|route| format!("route {route}")));
    let metrics = page("/metrics");
    for series in first_words(metrics.split_once("\r\n\r\n").unwrap().1, ' ') {
        let (name, labels) = series.split_once('{').unwrap_or((series, ""));
        found.insert(format!("metric {name}"));
        found.extend(
            labels
                .split(',')
                .filter_map(|label| Some(format!("metric {name} {}", label.split_once('=')?.0))),
        );
    }
}

fn first_words(text: &str, end: char) -> impl Iterator<Item = &str> {
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(move |line| Some(line.split_once(end)?.0))
}

fn add_commands(path: &[&str], found: &mut BTreeSet<String>) {
    let help = String::from_utf8(quorate(&[path, &["-h"]].concat()).stdout).unwrap();
    let (command, mut section) = ([&["quorate"], path].concat().join(" "), "");
    for line in help.lines().filter(|line| !line.is_empty()) {
        let mut words = line.split([' ', ',']).filter(|word| !word.is_empty());
        match (section, line.len() - line.trim_start().len()) {
            (_, 0) => section = line,
            ("Commands:", 2) => {
                if let Some(name) = words.next().filter(|name| *name != "help") {
                    add_commands(&[path, &[name]].concat(), found);
                }
            }
            ("Options:", 2 | 6) => found.extend(
                words
                    .take_while(|word| word.starts_with('-'))
                    .map(|flag| format!("{command} {flag}")),
            ),
            _ => {}
        }
    }
}

fn add_fields(path: &str, value: &Value, found: &mut BTreeSet<String>) {
    for item in value.as_array().into_iter().flatten() {
        add_fields(&format!("{path}[]"), item, found);
    }
    for (name, inner) in value.as_object().into_iter().flatten() {
        let path = format!("{path}.{name}");
        add_fields(&path, inner, found);
        found.insert(path);
    }
}

const WITH_JSON: &str = "ring status,ring owners a,ring staleness,ring plan --join 1,hints,hints replay node-3,repair status,\
    repair run --partition 1,doctor,health,top,memory,slowlog,slowlog --clear,set a b,get a,get hash,del a,drain --undo";

/// `/readyz` fails, because one node is down and w is 3.
fn is_served(page: &str) -> bool {
    page.starts_with("HTTP/1.1 200") || page.contains("partitions have no quorum")
}
