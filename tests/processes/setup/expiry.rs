//! A cluster of one machine outlives its certificate.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use redis::Commands;
use support::setup::{command, expect};
use support::{
    PATIENCE, connect, eventually, faketime_library, free_ports, remove_faketime_files, signal,
    skipped,
};

use super::Started;

/// Runs `quorate init` with a clock in the past. Returns false if libfaketime is not installed.
fn init_at(dir: &Path, offset: &str, args: &str) -> bool {
    let Some(library) = faketime_library() else {
        skipped("expired certificates", "libfaketime is not installed");
        return false;
    };
    let mut init = command(dir, &format!("init --dir . --set partitions=64 {args}"));
    init.env("LD_PRELOAD", library).env("FAKETIME", offset);
    let mut child = init.stdout(Stdio::null()).spawn().unwrap();
    assert!(child.wait().unwrap().success());
    remove_faketime_files(child.id());
    true
}

fn start(dir: &Path) -> Started {
    let node = Started::new(&mut command(dir, "run solo"));
    eventually("it is ready", PATIENCE, || {
        let health = command(dir, "health --ready --config solo").output();
        health.unwrap().status.success()
    });
    node
}

fn has_expired_without_harm(dir: &Path) -> bool {
    let report = command(dir, "doctor --config solo")
        .output()
        .unwrap()
        .stdout;
    let report = String::from_utf8(report).unwrap();
    assert!(!report.contains("PROBLEM certificates"), "{report}");
    report.contains("expired on") && report.contains("serves Redis clients without it")
}

#[test]
#[ignore = "slow: real processes"]
fn a_single_machine_starts_after_its_certificate_and_its_authority_have_expired() {
    for offset in ["-400d", "-4000d"] {
        let temporary = tempfile::tempdir().unwrap();
        let dir = temporary.path();
        let port = free_ports(1);
        // As long as the certificates of 0.3.0 last.
        let solo = format!("--days 365 --set n=1 solo=127.0.0.1:{}", port + 100);
        if !init_at(dir, offset, &solo) {
            return;
        }
        expect(&mut command(dir, "config check solo"), 0, "is good");
        let node = start(dir);
        assert_eq!(connect(&format!("127.0.0.1:{port}")).incr("n", 1), Ok(1));
        assert!(has_expired_without_harm(dir));
        if offset == "-400d" {
            expect(&mut command(dir, "certs issue --admin admin"), 0, "");
            let remote = format!("health --connect 127.0.0.1:{}", port + 100);
            expect(&mut command(dir, &remote), 1, "expired");
        }
        node.stop();
        for of_cluster in ["n=3", "seeds=127.0.0.2"] {
            let run = format!("run solo --set {of_cluster}");
            expect(&mut command(dir, &run), 78, "expired on");
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_single_machine_serves_and_reloads_while_its_certificate_expires() {
    let temporary = tempfile::tempdir().unwrap();
    let dir = temporary.path();
    let port = free_ports(1);
    let solo = format!("--days 1 --set n=1 solo=127.0.0.1:{}", port + 100);
    if !init_at(dir, "-86395s", &solo) {
        return;
    }
    let node = start(dir);
    eventually("it has expired", PATIENCE, || has_expired_without_harm(dir));
    let file = dir.join("solo/quorate.toml");
    let config = fs::read_to_string(&file).unwrap();
    fs::write(file, config + "max_memory = \"300MiB\"\n").unwrap();
    signal(node.0.id(), "-HUP");
    let client = &mut connect(&format!("127.0.0.1:{port}"));
    eventually("it has reloaded", PATIENCE, || {
        let limit = redis::cmd("CONFIG").arg(("GET", "maxmemory")).query(client);
        limit == Ok(("maxmemory".to_owned(), 300 << 20))
    });
    assert_eq!(client.incr("n", 1), Ok(1));
    node.stop();
}
