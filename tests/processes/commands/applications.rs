//! Real software in several processes, through members and proxies at once: see `tests/clients`. Each program first runs against
//! Valkey or Redis, to show that what it expects is right. `tests/clients/install` installs the libraries.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use support::redis_server::Redis;
use support::{PATIENCE, eventually, skipped};

use crate::deployed::{Deployed, MEMBER, OTHER_PROXY, PROXY};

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

#[test]
#[ignore = "slow: real processes"]
fn laravel_moves_twenty_thousand_due_jobs() {
    let probe = "new Redis(); require 'Illuminate/Queue/autoload.php'; require 'Illuminate/Redis/autoload.php';";
    run(["php", "-r", probe], "laravel.php", &[]);
}

#[test]
#[ignore = "slow: real processes"]
fn queues_on_streams_finish_each_job_once_while_a_member_is_killed() {
    finish_jobs(300);
}

#[test]
#[ignore = "slow: real processes"]
fn queues_on_streams_finish_ten_thousand_jobs_while_a_member_is_killed() {
    finish_jobs(10_000);
}

/// Runs each program through the two proxies, and kills another member when it is half done.
fn finish_jobs(jobs: usize) {
    let symfony = "new Redis(); require 'Symfony/Component/Messenger/autoload.php';";
    let programs = [
        (
            "bullmq.mjs",
            [
                "node",
                "-e",
                "require('./target/clients/node_modules/bullmq')",
            ],
        ),
        (
            "sockets.mjs",
            [
                "node",
                "-e",
                "require('./target/clients/node_modules/@socket.io/redis-streams-adapter')",
            ],
        ),
        ("rq_jobs.py", [PYTHON, "-c", "import rq"]),
        ("messenger.php", ["php", "-r", symfony]),
    ];
    let mut cluster = Deployed::own(&[]);
    for (victim, (program, probe)) in (MEMBER..).zip(programs) {
        if !has_libraries(probe, program) {
            continue;
        }
        // Node looks for libraries beside the program.
        let path = format!("target/clients/{program}");
        std::fs::copy(format!("tests/clients/{program}"), &path).unwrap();
        let path = if probe[0] == "node" {
            path
        } else {
            format!("tests/clients/{program}")
        };
        let mut child = Command::new(probe[0])
            .env("JOBS", jobs.to_string())
            .args([
                &path,
                &cluster.nodes[PROXY].resp,
                &cluster.nodes[OTHER_PROXY].resp,
            ])
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap())
            .lines()
            .map(Result::unwrap);
        let lines = Vec::from_iter(lines.inspect(|line| {
            if line == "half" {
                cluster.kill(victim);
            }
        }));
        let has_passed = child.wait().unwrap().success() && lines.contains(&"half".to_owned());
        assert!(
            has_passed && lines.last().unwrap() == "all passed",
            "{program}: {lines:?}"
        );
        cluster.restart(victim);
        eventually("it is back", PATIENCE, || cluster.settled());
    }
}

/// `probe` is the interpreter, with arguments that make it fail if a library is missing.
pub(crate) fn has_libraries(probe: [&str; 3], program: &str) -> bool {
    let probed = Command::new(probe[0]).args(&probe[1..]).output();
    let has_all = probed.is_ok_and(|output| output.status.success());
    if !has_all {
        skipped(
            program,
            "its libraries are missing: run tests/clients/install",
        );
    }
    has_all
}

pub(crate) const PYTHON: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/target/clients/venv/bin/python"
);

/// See [`has_libraries`] for `probe`.
fn run(probe: [&str; 3], program: &str, settings: &[&str]) {
    if !has_libraries(probe, program) {
        return;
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
