//! Job queues through two proxies, while their runner is killed and a proxy is paused: see `tests/clients/runners.*`.

use std::io::{BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc;
use std::time::Duration;

use support::{PATIENCE, eventually, signal, suspend};

use super::applications::{PYTHON, has_libraries};
use crate::deployed::{Deployed, MEMBER, OTHER_PROXY, PROXY};

#[test]
#[ignore = "slow: real processes"]
fn libraries_finish_each_job_once_although_their_runner_dies() {
    finish_jobs(500);
}

#[test]
#[ignore = "slow: real processes"]
fn libraries_finish_ten_thousand_jobs_although_their_runner_dies() {
    finish_jobs(10_000);
}

/// The name, the extension of the program, and what fails if the library is missing.
const LIBRARIES: [(&str, &str, [&str; 3]); 5] = [
    (
        "BullMQ",
        "mjs",
        [
            "node",
            "-e",
            "require('./target/clients/node_modules/bullmq')",
        ],
    ),
    (
        "Bull",
        "mjs",
        [
            "node",
            "-e",
            "require('./target/clients/node_modules/bull')",
        ],
    ),
    ("RQ", "py", [PYTHON, "-c", "import rq"]),
    ("Sidekiq", "rb", ["ruby", "-e", "gem 'sidekiq'"]),
    (
        "Laravel",
        "php",
        [
            "php",
            "-r",
            "new Redis(); require 'Illuminate/Queue/autoload.php';",
        ],
    ),
];

/// A producer and its workers. They are killed when this is dropped.
struct Program(Child);

impl Drop for Program {
    fn drop(&mut self) {
        let group = format!("-{}", self.0.id());
        let _gone = Command::new("kill").args(["-KILL", "--", &group]).status();
        self.0.wait().unwrap();
    }
}

fn finish_jobs(jobs: usize) {
    let mut cluster = Deployed::own(&[]);
    for (library, extension, probe) in LIBRARIES {
        let mut path = format!("./tests/clients/runners.{extension}");
        if !has_libraries(probe, &path) {
            continue;
        }
        if extension == "mjs" {
            // Node looks for libraries beside the program.
            let copy = format!("target/clients/runners-{jobs}.mjs");
            std::fs::copy(path, &copy).unwrap();
            path = copy;
        }
        let mut command = Command::new(probe[0]);
        command
            .arg(path)
            .args([PROXY, OTHER_PROXY].map(|node| &cluster.nodes[node].resp))
            .env("CASE", library)
            .env("JOBS", jobs.to_string());
        let runner = watch(&cluster, library, jobs, command);
        cluster.restart(runner);
        eventually("it is back", PATIENCE, || cluster.settled());
    }
}

/// Runs a program until all jobs are done. Returns the member that was killed.
fn watch(cluster: &Deployed, library: &str, jobs: usize, mut command: Command) -> usize {
    let terms = || {
        let of = |member| cluster.metric(member, "quorate_transaction_terms_total");
        Vec::from_iter((MEMBER..OTHER_PROXY).map(|member| (of(member).unwrap(), member)))
    };
    let before = terms();
    let command = command.stdout(Stdio::piped()).process_group(0);
    let mut program = Program(command.spawn().unwrap());
    let output = BufReader::new(program.0.stdout.take().unwrap());
    let (sender, lines) = mpsc::channel();
    std::thread::spawn(move || {
        output
            .lines()
            .try_for_each(|line| sender.send(line.unwrap()))
    });
    let (mut runs, mut done, mut runner, mut longest) = (vec![0; jobs], 0, MEMBER, None);
    // After the last job, a second run of one would still be noticed.
    let patience = |is_over| if is_over { PAUSE } else { 2 * PATIENCE };
    while let Ok(line) = lines.recv_timeout(patience(done >= jobs && longest.is_some())) {
        match line.split_once(' ') {
            Some(("done", number)) => runs[number.parse::<usize>().unwrap()] += 1,
            Some(("longest", millis)) => {
                longest = Some(millis.to_owned());
                continue;
            }
            _ => panic!("{library}: {line}"),
        }
        done += 1;
        if done == jobs / 10 {
            let now = terms().into_iter().zip(&before);
            let added = now.map(|((count, member), before)| (count - before.0, member));
            let count;
            (count, runner) = added.max().unwrap();
            println!("{library}: member {runner} has run {count} terms, and is killed");
            cluster.kill(runner);
        } else if done == jobs / 2 {
            let pid = cluster.nodes[OTHER_PROXY].pid;
            suspend(pid);
            std::thread::sleep(PAUSE);
            signal(pid, "-CONT");
        }
    }
    let wrong = Vec::from_iter(runs.iter().enumerate().filter(|of| *of.1 != 1).take(10));
    assert_eq!(wrong, [], "{library}: these jobs did not run once");
    assert_eq!(program.0.try_wait().unwrap(), None, "{library} has failed");
    println!(
        "{library}: the producer has waited for at most {} ms",
        longest.unwrap()
    );
    runner
}

const PAUSE: Duration = Duration::from_secs(1);
