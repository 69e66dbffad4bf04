//! Job queues with a backlog, through the proxies: see `tests/clients/backlog.*`.

use std::process::Command;

use crate::commands::applications::{PYTHON, has_libraries};
use crate::deployed::{Deployed, OTHER_PROXY, PROXY};

/// The command that runs the program with this extension, if its libraries are installed.
pub(super) fn backlog(extension: &str, case: &str) -> Option<Command> {
    let probe = match extension {
        "mjs" => [
            "node",
            "-e",
            "require('./target/clients/node_modules/bullmq')",
        ],
        "php" => [
            "php",
            "-r",
            "new Redis(); require 'Illuminate/Queue/autoload.php';",
        ],
        "rb" => ["ruby", "-e", "gem 'sidekiq'"],
        _ => [PYTHON, "-c", "import celery"],
    };
    let mut path = format!("./tests/clients/backlog.{extension}");
    has_libraries(probe, &path).then_some(())?;
    if extension == "mjs" {
        // Node looks for libraries beside the program.
        let copy = format!("target/clients/backlog-{case}.mjs");
        std::fs::copy(path, &copy).unwrap();
        path = copy;
    }
    let mut command = Command::new(probe[0]);
    command.arg(path).env("CASE", case);
    Some(command)
}

fn run(extension: &str, case: &str) {
    let Some(mut command) = backlog(extension, case) else {
        return;
    };
    let cluster = Deployed::shared();
    let output = command
        .args([PROXY, OTHER_PROXY].map(|node| &cluster.nodes[node].resp))
        .output()
        .unwrap();
    assert!(
        output.status.success() && output.stdout.ends_with(b"all passed\n"),
        "{}",
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
    );
}

#[test]
#[ignore = "slow: real processes"]
fn laravel_adds_due_jobs_to_a_long_queue() {
    run("php", "due");
}

#[test]
#[ignore = "slow: real processes"]
fn bullmq_keeps_long_results_in_its_events() {
    run("mjs", "results");
}

#[test]
#[ignore = "slow: real processes"]
fn bullmq_lists_and_cleans_large_jobs() {
    run("mjs", "clean");
}

#[test]
#[ignore = "slow: real processes"]
fn bullmq_runs_large_jobs_that_are_due_together() {
    run("mjs", "due");
}

#[test]
#[ignore = "slow: real processes"]
fn bullmq_discards_six_thousand_jobs() {
    run("mjs", "discard");
}

#[test]
#[ignore = "slow: real processes"]
fn sidekiq_adds_to_thousands_of_retries() {
    run("rb", "retries");
}

#[test]
#[ignore = "slow: real processes"]
fn celery_holds_large_tasks_with_a_countdown() {
    run("py", "countdown");
}
