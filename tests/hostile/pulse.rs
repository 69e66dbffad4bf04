//! Tells whether a node was blocked itself, or whether the machine had no processor for it.
//!
//! From outside, the kernel counts for each thread how long it ran, and how long it was ready to run but waited
//! for a processor. From inside, the node measures its own threads: `quorate_scheduler_delay_seconds`.
//!
//! The kernel does not count two ways in which a thread lacks a processor: the host of a virtual machine takes it away, or
//! the thread waits for a lock whose holder has none.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::{self, Write as _};
use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use tokio::time::Instant;

use super::attack::pause;

/// A thread that samples the kernel's counters many times a second.
pub(crate) struct Pulse {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    stop: AtomicBool,
    pids: Vec<u32>,
    samples: Mutex<VecDeque<Sample>>,
}

struct Sample {
    at: Instant,
    /// In the order of the nodes.
    nodes: Vec<Threads>,
    /// Of this process, which runs the canaries.
    own: Taken,
    idle: Duration,
    /// For each processor, the total time for which the host has taken it away.
    stolen: Vec<Duration>,
}

/// The threads of a node.
struct Threads {
    /// The single one that serves requests.
    serving: Taken,
    /// Whether that one sleeps until a lock is free.
    is_at_lock: bool,
    /// By their ids.
    others: BTreeMap<u32, Taken>,
}

/// The total processor time of a thread, as the kernel counts it.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Taken {
    /// It ran on a processor.
    pub(crate) ran: Duration,
    /// It was ready to run, but had no processor.
    pub(crate) waited: Duration,
}

/// How the time between two moments was spent.
#[derive(Debug, Default)]
pub(crate) struct Spent {
    passed: Duration,
    nodes: Vec<Taken>,
    /// Of all threads of this process together.
    own: Taken,
    /// Of all processors together.
    idle: Duration,
}

/// How often the serving threads of a node were delayed, as the node itself measures it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Delays {
    /// For more than 0.1 s.
    pub(crate) long: u64,
    /// For more than [`HELD_UP`].
    pub(crate) held_up: u64,
    /// For more than 0.1 s, because the process had no processor.
    pub(crate) of_process: u64,
}

impl Pulse {
    pub(crate) fn start(pids: Vec<u32>) -> Self {
        let shared = Arc::new(Shared {
            stop: AtomicBool::new(false),
            pids,
            samples: Mutex::default(),
        });
        let sampler = Arc::clone(&shared);
        let thread = std::thread::spawn(move || {
            while !sampler.stop.load(Ordering::Relaxed) {
                sampler.sample();
                pause(INTERVAL);
            }
        });
        Self {
            shared,
            thread: Some(thread),
        }
    }

    /// How the time between these moments was spent, rounded up to whole samples.
    pub(crate) fn spent(&self, from: Instant, to: Instant) -> Spent {
        let samples = self.shared.samples.lock().unwrap();
        let before = samples.iter().rev().find(|sample| sample.at <= from);
        let after = samples
            .iter()
            .find(|sample| sample.at >= to)
            .or_else(|| samples.back());
        match (before.or_else(|| samples.front()), after) {
            (Some(before), Some(after)) => Spent::between(before, after),
            _ => Spent::default(),
        }
    }

    /// The longest time that the thread of a node has lacked a processor in any window of length `within`
    /// during the last `lately`.
    pub(crate) fn starved_most(&self, node: usize, within: Duration, lately: Duration) -> Duration {
        let samples = self.shared.samples.lock().unwrap();
        let Some(now) = samples.back().map(|sample| sample.at) else {
            return Duration::ZERO;
        };
        let recent: Vec<_> = samples
            .iter()
            .filter(|sample| now.saturating_duration_since(sample.at) <= lately)
            .collect();
        let starved = |from: usize| {
            let later = &recent[from..];
            let is_over = |sample: &&Sample| sample.at >= later[0].at + within;
            let end = later.iter().position(is_over).unwrap_or(later.len() - 1);
            starved(node, &later[..=end])
        };
        (0..recent.len()).map(starved).max().unwrap_or_default()
    }
}

/// How long the serving thread of a node has lacked a processor, from the first of these samples to the last.
fn starved(node: usize, samples: &[&Sample]) -> Duration {
    let (first, last) = (samples[0], samples[samples.len() - 1]);
    let (before, after) = (&first.nodes[node], &last.nodes[node]);
    let waited = after.serving.since(before.serving).waited;
    let others = after.others.iter().map(|(id, taken)| {
        let before = before.others.get(id).copied().unwrap_or_default();
        taken.since(before).waited
    });
    let others_waited = others.max().unwrap_or_default();
    let at_locks = samples
        .windows(2)
        .filter(|pair| pair.iter().all(|sample| sample.nodes[node].is_at_lock));
    let at_locks: Duration = at_locks.map(|pair| pair[1].at - pair[0].at).sum();
    let stolen = first.stolen.iter().zip(&last.stolen);
    let stolen = stolen.map(|(before, after)| after.saturating_sub(*before));
    waited + at_locks.min(others_waited) + stolen.max().unwrap_or_default()
}

impl Drop for Pulse {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

impl Shared {
    fn sample(&self) {
        let processors = fs::read_to_string("/proc/stat").unwrap_or_default();
        let mut rows = processors.lines().filter(|row| row.starts_with("cpu"));
        let all = rows.next().unwrap_or_default();
        let sample = Sample {
            at: SystemClock.monotonic(),
            nodes: self.pids.iter().map(|&pid| threads(pid)).collect(),
            own: of_this_process(),
            idle: column(all, IDLE) + column(all, WAITING_FOR_DISK),
            stolen: rows.map(|row| column(row, STOLEN)).collect(),
        };
        let mut samples = self.samples.lock().unwrap();
        samples.push_back(sample);
        if samples.len() > SAMPLES_MAX {
            samples.pop_front();
        }
    }
}

impl Spent {
    fn between(before: &Sample, after: &Sample) -> Self {
        let nodes = before.nodes.iter().zip(&after.nodes);
        let nodes = nodes.map(|(before, after)| after.serving.since(before.serving));
        Self {
            passed: after.at.saturating_duration_since(before.at),
            nodes: nodes.collect(),
            own: after.own.since(before.own),
            idle: after.idle.saturating_sub(before.idle),
        }
    }
}

impl Spent {
    /// How long a node was ready to run, but had no processor.
    pub(crate) fn starved(&self) -> Duration {
        let waited = self.nodes.iter().map(|taken| taken.waited);
        waited.max().unwrap_or_default()
    }
}

impl fmt::Display for Spent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "of {:.0?}:", self.passed)?;
        for (number, taken) in self.nodes.iter().enumerate() {
            let Taken { ran, waited } = taken;
            let slept = self.passed.saturating_sub(*ran + *waited);
            write!(
                f,
                " node {number} ran {ran:.0?}, waited for a processor {waited:.0?}, slept {slept:.0?};"
            )?;
        }
        let Taken { ran, waited } = self.own;
        write!(
            f,
            " the canaries' process ran {ran:.0?}, waited {waited:.0?}; processors idle {:.0?}",
            self.idle
        )
    }
}

impl Taken {
    fn since(self, before: Self) -> Self {
        Self {
            ran: self.ran.saturating_sub(before.ran),
            waited: self.waited.saturating_sub(before.waited),
        }
    }
}

impl Delays {
    /// `None`: the node does not reply. Other checks report that.
    pub(crate) fn of(http: &str) -> Option<Self> {
        let page = metrics(http.parse().ok()?)?;
        let above = |of: &str, bound: f64| {
            let buckets = page.lines().filter_map(|line| {
                let line = line.strip_prefix("quorate_scheduler_delay_seconds_bucket{")?;
                let (labels, count) = line.split_once('}')?;
                let label = |name: &str| {
                    let (_, value) = labels.split_once(&format!("{name}=\""))?;
                    value.split('"').next()
                };
                let count: u64 = count.trim().parse().ok()?;
                let bound = match label("le")? {
                    "+Inf" => f64::INFINITY,
                    bound => bound.parse().ok()?,
                };
                (label("of")? == of).then_some((bound, count))
            });
            let buckets: Vec<_> = buckets.collect();
            let all = buckets.last().map_or_default(|(_, count)| *count);
            let up_to = buckets
                .iter()
                .find(|(is, _)| *is >= bound)
                .map_or_default(|(_, count)| *count);
            all - up_to
        };
        Some(Self {
            long: above("worker", 0.1),
            held_up: above("worker", HELD_UP.as_secs_f64()),
            of_process: above("process", 0.1),
        })
    }

    pub(crate) const fn since(self, before: Self) -> Self {
        Self {
            long: self.long.saturating_sub(before.long),
            held_up: self.held_up.saturating_sub(before.held_up),
            of_process: self.of_process.saturating_sub(before.of_process),
        }
    }
}

impl fmt::Display for Delays {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "scheduler_delay_seconds: {} of worker over 0.1 ({} over {}), {} of process over 0.1",
            self.long,
            self.held_up,
            HELD_UP.as_secs_f64(),
            self.of_process
        )
    }
}

fn metrics(http: SocketAddr) -> Option<String> {
    let mut stream = TcpStream::connect_timeout(&http, PATIENCE).ok()?;
    stream.set_read_timeout(Some(PATIENCE)).ok()?;
    let mut request = String::new();
    write!(
        request,
        "GET /metrics HTTP/1.1\r\nHost: {http}\r\nConnection: close\r\n\r\n"
    )
    .ok()?;
    stream.write_all(request.as_bytes()).ok()?;
    let mut page = String::new();
    stream.read_to_string(&mut page).ok()?;
    Some(page)
}

/// The thread that serves requests is the first one.
fn threads(pid: u32) -> Threads {
    let sleeps_in = fs::read_to_string(format!("/proc/{pid}/task/{pid}/wchan"));
    let mut others = of_threads(pid);
    Threads {
        serving: others.remove(&pid).unwrap_or_default(),
        is_at_lock: sleeps_in.is_ok_and(|function| function.contains("futex")),
        others,
    }
}

fn of_threads(pid: u32) -> BTreeMap<u32, Taken> {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter();
    let names = threads.flatten().flatten().map(|entry| entry.file_name());
    let ids = names.filter_map(|name| name.to_str()?.parse().ok());
    ids.map(|id| (id, schedstat(&format!("/proc/{pid}/task/{id}/schedstat"))))
        .collect()
}

/// The sum over all its threads.
fn of_this_process() -> Taken {
    let taken = of_threads(std::process::id()).into_values();
    taken.fold(Taken::default(), |all, one| Taken {
        ran: all.ran + one.ran,
        waited: all.waited + one.waited,
    })
}

fn schedstat(path: &str) -> Taken {
    let text = fs::read_to_string(path).unwrap_or_default();
    let mut numbers = text.split_whitespace().map_while(|word| word.parse().ok());
    let mut next = || Duration::from_nanos(numbers.next().unwrap_or(0));
    Taken {
        ran: next(),
        waited: next(),
    }
}

/// A time in a row of `/proc/stat`. The kernel counts in hundredths of a second.
fn column(row: &str, number: usize) -> Duration {
    let word = row.split_whitespace().nth(number);
    Duration::from_millis(10 * word.and_then(|word| word.parse().ok()).unwrap_or(0))
}

/// Columns of `/proc/stat`.
const IDLE: usize = 4;
const WAITING_FOR_DISK: usize = 5;
const STOLEN: usize = 8;
/// A serving thread that has a processor but is delayed for this long was blocked by the node's own work: a single
/// step may take at most a hundredth of it. This is also a bucket bound of the metric.
pub(crate) const HELD_UP: Duration = Duration::from_millis(250);
const INTERVAL: Duration = Duration::from_millis(20);
/// Half a minute of samples.
const SAMPLES_MAX: usize = 1_500;
const PATIENCE: Duration = Duration::from_secs(2);
