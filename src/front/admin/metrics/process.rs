//! Metrics of the process.

use rustix::process::{Resource, getrlimit};

use super::super::doctor::open_files;
use quorate_core::model::{Metric, Millis};
use quorate_env::{CpuTime, control_group_bytes, resident_bytes};

/// The process metrics whose names get the prefix `quorate_`.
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
    let seconds = CpuTime::of_process().map(|time| (time.user + time.system).as_secs_f64());
    let cpu = seconds.map(|seconds| Metric::total("process_cpu_seconds", help, seconds));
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
