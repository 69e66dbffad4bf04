//! Real software in several processes, through members and proxies at once: see `tests/clients`. Each program first runs against
//! Valkey or Redis, to show that what it expects is right. `tests/clients/install` installs the libraries.

use std::path::Path;
use std::process::Command;

use crate::commands::replies::Redis;
use crate::common::skipped;
use crate::deployed::Deployed;

#[test]
#[ignore = "slow: real processes"]
fn the_cache_store_of_rails_and_rack_attack_run_unchanged() {
    let probe = "%w[activesupport rack-attack redis].each { |name| gem name }";
    run(["ruby", "-e", probe], "rails.rb", &[]);
}

#[test]
#[ignore = "slow: real processes"]
fn sessions_and_scans_of_phpredis_run_unchanged() {
    run(["php", "-r", "new Redis();"], "phpredis.php", &[]);
}

#[test]
#[ignore = "slow: real processes"]
fn the_tag_adapter_of_symfony_runs_unchanged() {
    let probe = "new Redis(); require 'Symfony/Component/Cache/autoload.php';";
    run(["php", "-r", probe], "symfony.php", &["eviction=volatile"]);
}

#[test]
#[ignore = "slow: real processes"]
fn django_cacheops_runs_unchanged() {
    let probe = "from importlib.metadata import version; version('django-cacheops')";
    run([PYTHON, "-c", probe], "querysets.py", &[]);
}

#[test]
#[ignore = "slow: real processes"]
fn sidekiq_runs_unchanged() {
    run(["ruby", "-e", "gem 'sidekiq'"], "jobs.rb", &[]);
}

#[test]
#[ignore = "slow: real processes"]
fn celery_huey_channels_and_a_waiting_lock_run_unchanged() {
    run([PYTHON, "-c", "import channels_redis"], "queues.py", &[]);
}

#[test]
#[ignore = "slow: real processes"]
fn messages_invalidations_and_waits_are_as_libraries_expect() {
    run([PYTHON, "-c", "import redis"], "expectations.py", &[]);
}

const PYTHON: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/target/clients/venv/bin/python"
);

/// `probe` is the interpreter, with arguments that make it fail if a library is missing.
fn run(probe: [&str; 3], program: &str, settings: &[&str]) {
    let probed = Command::new(probe[0]).args(&probe[1..]).output();
    if !probed.is_ok_and(|output| output.status.success()) {
        return skipped(
            program,
            "its libraries are missing: run tests/clients/install",
        );
    }
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("tests/clients")
        .join(program);
    let passes_on = |server: &str, addresses: Vec<&String>| {
        // Workers that are killed leave their temporary files behind.
        let dir = tempfile::tempdir().unwrap();
        let output = Command::new(probe[0])
            .env("TMPDIR", dir.path())
            .arg(&path)
            .args(addresses)
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && text.ends_with("all passed\n"),
            "{program} on {server}:\n{text}{}",
            String::from_utf8_lossy(&output.stderr)
        );
    };
    let cluster = if settings.is_empty() {
        Deployed::shared()
    } else {
        Deployed::own(settings)
    };
    match Redis::valkey(&[]).or_else(Redis::start) {
        Some(redis) => passes_on("Redis", vec![&redis.address]),
        None => skipped(
            &format!("{program} on Redis"),
            "redis-server is not installed",
        ),
    }
    passes_on(
        "Quorate",
        cluster.nodes.iter().map(|node| &node.resp).collect(),
    );
}
