//! Clients in cluster mode and in Sentinel mode.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use support::transfer::run;
use support::{Cluster, LOAD_TIMEOUT, connect, expect, free_ports, skipped};

use super::clients::python;

#[test]
#[ignore = "slow: real processes"]
fn clients_find_a_node_and_move_on_when_it_dies() {
    let (Some(python), Ok(_)) = (
        python(),
        std::fs::copy(
            "tests/clients/discovery.mjs",
            "target/clients/discovery.mjs",
        ),
    ) else {
        return skipped("discovery", "no libraries: run tests/clients/install");
    };
    let (port, password) = (free_ports(2), tempfile::NamedTempFile::new().unwrap());
    std::fs::write(&password, "secret").unwrap();
    let [first, second] =
        [0, 1].map(|node| format!("--set-on=node-{node}:sentinel_listen={}", port + node));
    let cluster = Cluster::start_dev(
        3,
        &[
            "--nodes=3",
            &first,
            &second,
            "--set-on=node-2:cluster_mode=emulated",
        ],
        &[
            LOAD_TIMEOUT,
            &format!("resp_password_file={}", password.path().display()),
        ],
    );
    let mut sentinel = connect(&format!("127.0.0.1:{port}"));
    expect(&mut sentinel, "SENTINEL MASTERS", "NOAUTH");
    expect(&mut sentinel, "AUTH secret;GET key", "unknown command");
    expect(&mut sentinel, "INFO", "redis_mode:sentinel");
    expect(&mut cluster.connect(2), "CLUSTER SLOTS", "NOAUTH");
    expect(
        &mut cluster.connect(0),
        "AUTH secret;CLUSTER SLOTS",
        "cluster_mode",
    );
    expect(
        &mut cluster.connect(2),
        "AUTH secret;SENTINEL MASTERS",
        "sentinel_listen",
    );

    let ports = [
        cluster.nodes[2].resp.replace("127.0.0.1:", ""),
        port.to_string(),
        (port + 1).to_string(),
    ];
    let clients = [
        (python, "tests/clients/discovery.py"),
        ("node".into(), "target/clients/discovery.mjs"),
    ]
    .map(|(interpreter, program)| {
        let mut client = Command::new(interpreter)
            .arg(program)
            .args(&ports)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let line = BufReader::new(client.stdout.as_mut().unwrap())
            .lines()
            .next();
        assert_eq!(line.expect(program).unwrap(), "ready");
        client
    });
    cluster.kill(0);
    cluster.await_end(0);
    for mut client in clients {
        assert!(client.wait().unwrap().success());
    }
}

#[test]
#[ignore = "slow: real processes"]
fn named_clients_of_other_nodes_are_listed_and_their_ids_hit_nobody_here() {
    let cluster = Cluster::start(3, &[LOAD_TIMEOUT]);
    let [mut asking, mut worker, mut nameless] = [0, 1, 2].map(|node| cluster.connect(node));
    expect(&mut worker, "CLIENT SETNAME worker", "ok");
    expect(&mut nameless, "PING", "PONG");
    let list: String = run(&mut asking, "CLIENT LIST");
    let [own, other] = Vec::from_iter(list.lines())[..] else {
        panic!("{list}");
    };
    assert!(
        !own.contains("node=") && other.contains(" name=worker ") && other.contains(" node=node-1"),
        "{list}"
    );
    let id = other.split([' ', '=']).nth(1).unwrap();
    assert_eq!(
        run::<u64>(&mut asking, &format!("CLIENT KILL ID {id} SKIPME no")),
        0
    );
    expect(&mut worker, "PING", "PONG");
}

#[test]
#[ignore = "slow: real processes"]
fn a_sidecar_on_loopback_lists_only_itself_and_its_sentinel_has_its_own_channels() {
    let port = free_ports(1);
    let sentinel = format!("--set-on=node-0:sentinel_listen={port}");
    let cluster = Cluster::start_dev(
        3,
        &["--nodes=3", &sentinel],
        &[LOAD_TIMEOUT, "cluster_mode=emulated"],
    );
    let node = &mut cluster.connect(0);
    assert_eq!(run::<String>(node, "CLUSTER NODES").lines().count(), 1);
    let mut sentinel = connect(&format!("127.0.0.1:{port}"));
    assert_eq!(
        run::<Vec<redis::Value>>(&mut sentinel, "SENTINEL SENTINELS mymaster"),
        []
    );
    let mut subscriber = sentinel.as_pubsub();
    subscriber.psubscribe("*").unwrap();
    assert_eq!(run::<u64>(node, "PUBLISH +switch-master forged"), 0);
}
