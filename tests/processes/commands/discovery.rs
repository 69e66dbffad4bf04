//! Clients in cluster mode and in Sentinel mode.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use super::clients::python;
use super::users::expect;
use crate::common::{Cluster, LOAD_TIMEOUT, connect, free_ports, skipped};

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
