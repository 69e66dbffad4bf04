//! `quorate run` without a configuration.

use std::io::{BufRead, BufReader};
use std::path::Path;

use redis::Commands;
use support::setup::{command, expect, names};
use support::{PATIENCE, connect, eventually, free_ports, http_get};

use super::{Started, assert_serves_at_once};

fn start(temporary: &Path, port: u16) -> Started {
    let mut run = command(temporary, &format!("run --port {port} --set persist=off"));
    // Not even root can write there. The variable is one that Kubernetes sets, not a setting.
    let mut node = Started::new(
        run.current_dir("/proc")
            .env("QUORATE_SERVICE_HOST", "10.0.0.1"),
    );
    assert_serves_at_once(&format!("127.0.0.1:{port}"));
    let mut lines = BufReader::new(node.0.stdout.take().unwrap())
        .lines()
        .map(Result::unwrap);
    let page = lines.find_map(|line| Some(line.split_once("http://")?.1.replace('/', "")));
    assert!(
        http_get(&page.unwrap(), "/")
            .unwrap()
            .contains("One node is up")
    );
    node
}

#[test]
#[ignore = "slow: real processes"]
fn nodes_that_save_nothing_serve_at_once_and_leave_nothing() {
    let temporary = tempfile::tempdir().unwrap();
    let (dir, port) = (temporary.path(), free_ports(1));
    let other = port + 200;
    let (first, second) = (start(dir, port), start(dir, other));
    expect(&mut command(dir, "ring status"), 0, "standalone");
    expect(
        &mut command(dir, &format!("ring status --port {other}")),
        0,
        &format!("local-{other}"),
    );
    expect(
        &mut command(dir, &format!("run --port {port} --set persist=off")),
        1,
        "another port with --port",
    );

    // The next start cleans up after a node that was killed, and leaves a running one alone.
    drop(first);
    expect(
        &mut command(dir, &format!("get c --port {port}")),
        1,
        "no node of this user",
    );
    start(dir, port).stop();
    expect(&mut command(dir, &format!("get c --port {other}")), 0, "5");
    second.stop();
    assert_eq!(names(dir), [""; 0]);
}

/// Starts a node in this directory, and waits until it is ready.
fn start_saving(dir: &Path, port: u16) -> (Started, redis::Connection) {
    let node = Started::new(&mut command(dir, &format!("run --port {port}")));
    let address = format!("127.0.0.1:{port}");
    eventually("it serves", PATIENCE, || {
        std::net::TcpStream::connect(&address).is_ok()
    });
    (node, connect(&address))
}

#[test]
#[ignore = "slow: real processes"]
fn without_any_setting_a_node_keeps_its_keys_or_says_why_it_cannot() {
    let temporary = tempfile::tempdir().unwrap();
    let (dir, port) = (temporary.path(), free_ports(1));
    expect(
        command(dir, &format!("run --port {port}")).current_dir("/proc"),
        1,
        "persist=off",
    );
    for count in 1..=3 {
        let (node, mut client) = start_saving(dir, port);
        assert_eq!(client.incr("starts", 1), Ok(count));
        assert_eq!(
            redis::cmd("WAITAOF").arg((1, 0, 0)).query(&mut client),
            Ok((1, 0))
        );
        if count % 2 == 1 {
            node.stop();
        } else {
            drop(node);
        }
    }
    assert_eq!(names(dir), [format!("quorate-data-{port}")]);
}

/// The archive is what a node with this format has left in a crash: an image, and a segment with differences and a flush.
#[test]
#[ignore = "slow: real processes"]
fn a_frozen_write_log_opens_whole() {
    let temporary = tempfile::tempdir().unwrap();
    let (dir, port) = (temporary.path(), free_ports(1));
    let archive = concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/tests/processes/releases/log-1.tar.gz"
    );
    let data = dir.join(format!("quorate-data-{port}"));
    std::fs::create_dir(&data).unwrap();
    let unpacked = std::process::Command::new("tar")
        .args(["-xzf", archive, "-C"])
        .arg(&data)
        .status();
    assert!(unpacked.unwrap().success());
    let (node, mut client) = start_saving(dir, port);
    for (line, expected) in [
        ("DBSIZE", 7),
        ("GET count", 2),
        ("EXISTS deleted", 0),
        ("LLEN list", 2_000),
        ("LINDEX list -1", 2_001),
        ("HGET hash field", 3),
        ("SCARD set", 2),
        ("ZSCORE ranking member", 4),
        ("XLEN stream", 2),
        ("EXPIRETIME timed", 32_503_680_000_i64),
    ] {
        assert_eq!(
            support::transfer::run::<i64>(&mut client, line),
            expected,
            "{line}"
        );
    }
    support::transfer::run::<()>(&mut client, "SELECT 1");
    assert_eq!(client.keys("*"), Ok(vec!["after-flush".to_owned()]));
    node.stop();
}

#[test]
#[ignore = "slow: real processes"]
fn settings_apply_on_top_of_the_defaults() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let port = free_ports(2);
    std::fs::create_dir(dir.join("etc")).unwrap();
    std::fs::write(
        dir.join("etc/users.acl"),
        "user reader on >secret ~* +@read",
    )
    .unwrap();
    std::fs::write(
        dir.join("etc/one.toml"),
        "persist = \"shutdown\"\nacl_file = \"users.acl\"",
    )
    .unwrap();
    expect(
        &mut command(dir, "config check etc/one.toml"),
        0,
        "good, for a single node",
    );
    // The keys outlast a change of the port.
    for (count, port, args) in [
        (1, port, "--set persist=shutdown"),
        (2, port + 1, "etc/one.toml"),
    ] {
        let mut run = command(dir, &format!("run {args} --port {port}"));
        let mut node = Started::new(
            run.env("QUORATE_MAX_MEMORY", "256MiB")
                .env("QUORATE_URL", "x"),
        );
        let lines = BufReader::new(node.0.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        let text = String::from_iter(lines.take_while(|line| line != "ready"));
        assert!(text.contains("saved in quorate-data"), "{text}");
        let client = &mut connect(&format!("127.0.0.1:{port}"));
        assert_eq!(client.incr("starts", 1), Ok(count));
        let limit = redis::cmd("CONFIG").arg(("GET", "maxmemory")).query(client);
        assert_eq!(limit, Ok(("maxmemory".to_owned(), 256 << 20)));
        let users: Vec<String> = redis::cmd("ACL").arg("USERS").query(client).unwrap();
        assert_eq!(users.len(), count);
        node.stop();
    }
    assert_eq!(names(dir), ["etc", "quorate-data"]);
}

#[test]
#[ignore = "slow: real processes"]
fn tls_that_is_unexpected_or_has_the_certificate_of_an_authority_is_explained() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let port = free_ports(2);
    expect(&mut command(dir, "certs init --cluster blue"), 0, "");
    let tls = "--set resp_tls_cert=certs/ca.pem --set resp_tls_key=certs/ca.key";
    let mut source = Started::new(&mut command(dir, &format!("run --port {port} {tls}")));
    let mut lines = BufReader::new(source.0.stdout.take().unwrap()).lines();
    assert!(lines.any(|line| line.unwrap() == "ready"));
    let _target = start(dir, port + 1);
    let import = format!(
        "import rediss://127.0.0.1:{port} --source-ca-file certs/ca.pem --port {}",
        port + 1
    );
    expect(&mut command(dir, &import), 1, "basicConstraints=CA:FALSE");
    let export = format!("export keys.resp --port {port}");
    expect(&mut command(dir, &export), 1, "it answers with TLS");
}
