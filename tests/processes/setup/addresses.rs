//! Nodes with several addresses in `resp_listen`.

use std::net::{TcpListener, TcpStream};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use redis::Commands;
use support::setup::{command, expect};
use support::{PATIENCE, connect, eventually, free_ports, program};

use super::Started;

/// Writes the bundle `a` of a ring of one, and returns a port for its Redis clients.
fn bundle(dir: &Path, settings: impl Fn(u16) -> String) -> u16 {
    let port = free_ports(3);
    let own = format!("a=localhost:{} {}", port + 100, settings(port));
    let init = format!("init --dir . --set n=1 --set partitions=64 {own}");
    expect(&mut command(dir, &init), 0, "Created");
    port
}

fn wait_until_ready(dir: &Path) {
    eventually("it is ready", PATIENCE, || {
        let health = command(dir, "health --ready --config a").output();
        health.unwrap().status.success()
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_single_node_serves_each_address_and_moves_all_to_another_port() {
    let dir = tempfile::tempdir().unwrap();
    let port = free_ports(1);
    let mut run = command(dir.path(), &format!("run --port {port}"));
    let node = Started::new(run.env("QUORATE_RESP_LISTEN", "127.0.0.2:1,127.0.0.3:2"));
    eventually("it listens", PATIENCE, || {
        TcpStream::connect(("127.0.0.3", port)).is_ok()
    });
    for (host, count) in [("127.0.0.2", 1), ("127.0.0.3", 2)] {
        assert_eq!(connect(&format!("{host}:{port}")).incr("n", 1), Ok(count));
        let get = format!("get n --node {host}:{port}");
        expect(&mut command(dir.path(), &get), 0, &count.to_string());
    }
    assert!(TcpStream::connect(("127.0.0.1", port)).is_err());
    node.stop();
}

#[test]
#[ignore = "slow: real processes"]
fn other_hosts_are_told_their_address_and_local_tools_use_loopback() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let port = bundle(dir, |port| {
        let list = format!("127.0.0.1:{port},0.0.0.0:{}", port + 1);
        format!("--set resp_listen={list} --set protected_mode=false --set cluster_mode=emulated")
    });
    let node = Started::new(&mut command(dir, "run a"));
    wait_until_ready(dir);
    let public = port + 1;
    let nodes = redis::cmd("CLUSTER")
        .arg("NODES")
        .query::<String>(&mut connect(&format!("127.0.0.1:{port}")));
    assert!(nodes.unwrap().contains(&format!("127.0.0.1:{public}@")));
    let shown = format!("\"resp\":\"0.0.0.0:{public}\"");
    expect(&mut command(dir, "ring status --json"), 0, &shown);
    let checked = format!("resp_listen 127.0.0.1:{port}, resp_listen 0.0.0.0:{public}");
    let doctor = command(dir, "doctor --all").output().unwrap().stdout;
    assert!(String::from_utf8(doctor).unwrap().contains(&checked));
    expect(&mut command(dir, "export keys --config a"), 0, "exported");
    node.stop();

    let mut export = command(dir, "export keys --config a");
    export.env(
        "QUORATE_RESP_LISTEN",
        format!("0.0.0.0:{public},127.0.0.1:{port}"),
    );
    expect(&mut export, 1, &format!("connect to 127.0.0.1:{port}"));
}

#[test]
#[ignore = "slow: real processes"]
fn a_take_over_passes_on_the_longest_list_without_refusing_a_client() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let all = |port: u16| {
        let hosts = 1..=quorate::config::ListenList::MAX;
        Vec::from_iter(hosts.map(|host| format!("127.0.0.{host}:{port}")))
    };
    let port = bundle(dir, |port| {
        let others = format!(
            "--set resp_socket=resp.sock --set sentinel_listen={}",
            port + 1
        );
        format!("--set resp_listen={} {others}", all(port).join(","))
    });
    let mut old = Started::new(&mut command(dir, "run a"));
    wait_until_ready(dir);
    let addresses = all(port);
    let new = Started::new(&mut command(dir, "run a --take-over"));
    let begun = SystemClock.monotonic();
    while old.0.try_wait().unwrap().is_none() {
        assert!(begun.elapsed() < PATIENCE, "the old process goes on");
        TcpStream::connect(addresses.last().unwrap()).unwrap();
        std::thread::sleep(Duration::from_millis(2));
    }
    assert!(old.0.wait().unwrap().success());
    wait_until_ready(dir);
    for (count, address) in (1..).zip(&addresses) {
        assert_eq!(connect(address).incr("n", 1), Ok(count));
    }
    new.stop();
}

#[test]
#[ignore = "slow: real processes"]
fn systemd_may_hold_only_some_addresses_of_the_list() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let port = bundle(dir, |port| {
        format!("--set resp_listen=127.0.0.2:{port},127.0.0.1:{port}")
    });
    // As long as this is open, the node cannot open its own.
    let held = TcpListener::bind(("127.0.0.1", port)).unwrap();
    let start = "exec 3<&0 </dev/null; LISTEN_FDS=1 LISTEN_PID=$$ exec \"$0\" run a";
    let mut shell = Command::new("sh");
    shell.args(["-c", start]).arg(program().get_program());
    shell.stdin(OwnedFd::from(held.try_clone().unwrap()));
    let node = Started::new(shell.current_dir(dir));
    wait_until_ready(dir);
    for (host, count) in [("127.0.0.1", 1), ("127.0.0.2", 2)] {
        assert_eq!(connect(&format!("{host}:{port}")).incr("n", 1), Ok(count));
    }
    node.stop();
}
