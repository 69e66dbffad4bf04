//! Metrics of the process.

use std::fs;

use rustix::process::{Resource, getrlimit};

use super::super::doctor::open_files;
use crate::env::{control_group_bytes, resident_bytes};
use crate::model::{Metric, Millis};

/// Those with the prefix `quorate_`.
pub(super) fn metrics() -> Vec<Metric> {
    let help = "Memory limit of the control group of the process";
    let limit = control_group_bytes();
    let limit = limit.map(|limit| Metric::gauge("process_memory_limit_bytes", help, limit));
    usage().into_iter().chain(limit).collect()
}

/// The process metrics that every Prometheus client library exports, with their standard names.
pub(super) fn standard_metrics(started_at: Millis) -> Vec<Metric> {
    let help = "When the process started, in seconds since 1970";
    let start = Metric::gauge("process_start_time_seconds", help, started_at.0 / 1_000);
    let help = "CPU time that the process has used, in seconds";
    let cpu = cpu_seconds().map(|seconds| Metric::total("process_cpu_seconds", help, seconds));
    usage().into_iter().chain([start]).chain(cpu).collect()
}

fn usage() -> [Metric; 3] {
    let resident = resident_bytes().unwrap_or(0);
    let files_max = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    [
        Metric::gauge(
            "process_resident_memory_bytes",
            "Resident memory of the process",
            resident,
        ),
        Metric::gauge(
            "process_open_fds",
            "Files that the process has open",
            open_files().unwrap_or(0),
        ),
        Metric::gauge(
            "process_max_fds",
            "Files that the process may have open",
            files_max,
        ),
    ]
}

/// CPU time of all threads, in user and kernel mode.
#[expect(clippy::cast_precision_loss, reason = "metrics are doubles")]
fn cpu_seconds() -> Option<f64> {
    let stat = fs::read_to_string("/proc/self/stat").ok()?;
    let ticks = cpu_ticks(&stat)?;
    Some(ticks as f64 / rustix::param::clock_ticks_per_second() as f64)
}

/// The sum of `utime` and `stime` of `/proc/self/stat`, the 14th and 15th field.
fn cpu_ticks(stat: &str) -> Option<u64> {
    // The second field is the program's name in parentheses. It may contain spaces and parentheses.
    let (_, behind) = stat.rsplit_once(')')?;
    let mut fields = behind.split_ascii_whitespace().skip(14 - 3);
    let mut ticks = || fields.next()?.parse::<u64>().ok();
    Some(ticks()? + ticks()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_is_found_after_any_program_name() {
        let stat = "42 (a) b (c) S 1 42 42 0 -1 4194560 9 0 0 0 250 50 0 0 20 0 1 0 7 8 9";
        assert_eq!(cpu_ticks(stat), Some(300));
        assert_eq!(cpu_ticks("42 (a) S 1"), None);
        assert!(cpu_seconds().is_some());
    }
}
