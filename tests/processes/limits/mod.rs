//! What happens at the limits that Redis lacks, at their real sizes: see `docs/reference/limits.md`.

mod chart;
mod full;
mod libraries;
mod long_queue;
mod products;
mod reserved;
mod shapes;
mod sizes;
mod table;

use std::ops::Range;

use redis::{Connection, FromRedisValue, RedisResult};
use support::Cluster;

/// For tests of memory whose commands take many seconds on a busy machine.
const PATIENT: &str = "request_timeout=15s";

/// A command of words. `#5` at the end of one stands for five bytes, and `~` for a space.
fn command(words: &str) -> redis::Cmd {
    let mut command = redis::Cmd::new();
    for word in words.split(' ') {
        let padded = word.rsplit_once('#');
        let padded = padded.and_then(|(text, length)| Some((text, length.parse().ok()?)));
        let (text, length) = padded.unwrap_or((word, 0));
        command.arg(text.replace('~', " ") + &"x".repeat(length));
    }
    command
}

#[track_caller]
fn must<T: FromRedisValue>(client: &mut Connection, words: &str) -> T {
    command(words)
        .query(client)
        .unwrap_or_else(|error| panic!("{words:.80}: {error}"))
}

/// Sends a command for each number, which takes the place of `%`.
#[track_caller]
fn repeat(client: &mut Connection, numbers: Range<usize>, words: &str) {
    for some in Vec::from_iter(numbers).chunks(200) {
        let mut pipeline = redis::pipe();
        for number in some {
            pipeline.add_command(command(&words.replace('%', &number.to_string())));
        }
        pipeline.exec(client).unwrap();
    }
}

fn eval<T: FromRedisValue>(client: &mut Connection, script: &str) -> RedisResult<T> {
    redis::cmd("EVAL").arg(script).arg(0).query(client)
}

/// The most memory that a node has had since its start.
fn peak_mib(cluster: &Cluster, node: usize) -> u64 {
    let status =
        std::fs::read_to_string(format!("/proc/{}/status", cluster.nodes[node].pid)).unwrap();
    let kib = status
        .split_once("VmHWM:")
        .unwrap()
        .1
        .split_whitespace()
        .next()
        .unwrap();
    kib.parse::<u64>().unwrap().div_ceil(1024)
}
