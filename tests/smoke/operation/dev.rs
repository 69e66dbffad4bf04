//! `quorate dev`, and how other commands find its nodes.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::Stdio;

use redis::Commands;
use support::dev::Dev;
use support::{connect, free_ports};

#[test]
fn nodes_are_added_to_a_running_cluster() {
    let dev = Dev::start();
    let added = dev.ask(&["dev", "add", "-n", "1"]);
    let text = String::from_utf8_lossy(&added.stdout);
    assert!(
        added.status.success() && text.contains("\nnode-2 "),
        "{added:?}"
    );
    let config = fs::read_to_string(dev.node(2)["config"].as_str().unwrap()).unwrap();
    for seed in [0, 1].map(|number| dev.node(number)["quic"].to_string()) {
        assert!(config.contains(&seed), "{seed} is no seed: {config}");
    }
    let resp = dev.node(2)["resp"].as_str().unwrap().to_owned();
    let () = connect(&resp).set("key", "value").unwrap();
    let elsewhere = dev.ask(&["dev", "add", "--dir", "elsewhere"]);
    let text = String::from_utf8_lossy(&elsewhere.stderr);
    assert!(text.contains("no `quorate dev` runs in"), "{text}");
}

#[test]
fn a_ring_with_too_few_members_is_not_called_ready() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = Dev::command(dir.path(), free_ports(2), &["--set=n=3", "--set=w=3"]);
    let child = command.stdout(Stdio::piped()).spawn().unwrap();
    let mut dev = Dev { child, dir };
    let mut lines = BufReader::new(dev.child.stdout.take().unwrap()).lines();
    let verdict = lines.find(|line| {
        line.as_ref()
            .unwrap()
            .trim_start_matches("not ")
            .starts_with("ready")
    });
    assert_eq!(
        verdict.unwrap().unwrap(),
        "not ready: n, r and w need more members; run `quorate dev add -n 1`"
    );
}
