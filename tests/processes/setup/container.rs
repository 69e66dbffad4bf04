//! The program in the environment of its image.

use std::fs::{self, File};
use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use support::setup::{command, expect};
use support::{PATIENCE, eventually, free_ports, http_get};

use super::{Started, assert_serves_at_once};

fn in_image(dir: &Path, args: &str) -> Command {
    let mut command = command(dir, args);
    command.env("QUORATE_CONTAINER", "true");
    command
}

/// Only a listener on all addresses has 127.0.0.2.
#[test]
#[ignore = "slow: real processes"]
fn with_arguments_a_single_node_serves_other_hosts_and_its_page() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_ports(1);
    let run = format!("run --set max_memory=256MiB --port {port}");
    let mut run = in_image(dir.path(), &run);
    let mut node = Started::new(run.env("QUORATE_PROTECTED_MODE", "false"));
    let lines = BufReader::new(node.0.stdout.take().unwrap()).lines();
    let mut lines = lines.map(Result::unwrap);
    let page = lines.find_map(|line| Some(line.split_once("http://")?.1.replace('/', "")));
    // Its port is 7579 unless another test has that. The test of the guides has a machine of its own.
    let page = format!(
        "127.0.0.2:{}",
        page.unwrap().strip_prefix("0.0.0.0:").unwrap()
    );
    assert!(http_get(&page, "/").unwrap().contains("One node is up"));
    assert_serves_at_once(&format!("127.0.0.2:{port}"));
    expect(&mut in_image(dir.path(), "health"), 0, "alive");
    node.stop();
}

#[test]
#[ignore = "slow: real processes"]
fn a_node_of_a_ring_stays_on_loopback_and_protected() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let port = free_ports(1);
    let init = format!("init --dir . --set n=1 a=localhost:{}", port + 100);
    expect(&mut in_image(dir, &init), 0, "Created");
    let open = format!("run a --set resp_listen=0.0.0.0:{port}");
    expect(&mut in_image(dir, &open), 78, "protected mode");
    let log = File::create(dir.join("log")).unwrap();
    let node = Started(in_image(dir, "run a").stderr(log).spawn().unwrap());
    eventually("it is ready", PATIENCE, || {
        let health = in_image(dir, "health --ready --config a").output();
        health.unwrap().status.success()
    });
    for port in [port, port + 200] {
        assert!(TcpStream::connect(("127.0.0.1", port)).is_ok());
        assert!(TcpStream::connect(("127.0.0.2", port)).is_err());
    }
    node.stop();
    let log = fs::read_to_string(dir.join("log")).unwrap();
    assert!(
        log.contains("started") && !log.contains("QUORATE_CONTAINER"),
        "{log}"
    );
}
