//! `quorate dev`, and how other commands find its nodes.

use std::fs;

use redis::Commands;
use support::connect;
use support::dev::Dev;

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
