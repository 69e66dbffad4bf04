//! Canaries: clients that send small requests at a steady pace and must get quick replies.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use hdrhistogram::Histogram;
use quorate::env::{Clock, SystemClock};
use quorate::resp::Reply;
use support::resp::RawClient;
use tokio::time::Instant;

use super::attack::pause;
use support::resp::encode;

/// A request that took long.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Late {
    pub(crate) what: &'static str,
    pub(crate) begun: Instant,
    pub(crate) begun_ms: u64,
    pub(crate) took: Duration,
}

/// One client of one node. It sends PING, SET, GET and INCR in turn.
pub(crate) struct Canary {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

struct Shared {
    name: String,
    stop: AtomicBool,
    seen: Mutex<Seen>,
}

/// What a canary has seen since the last call of [`Canary::take`].
#[derive(Debug)]
pub(crate) struct Seen {
    /// In microseconds.
    pub(crate) latencies: Histogram<u64>,
    /// Wrong replies. One is enough for the test to fail.
    pub(crate) wrong: Vec<String>,
    /// The number of error replies, and the first of them.
    pub(crate) errors: u64,
    pub(crate) first_errors: Vec<String>,
    /// The first requests that took long.
    pub(crate) late: Vec<Late>,
    /// How often the node closed the connection.
    pub(crate) hang_ups: u64,
    /// How often a key no longer existed: FLUSHALL removes it.
    pub(crate) resets: u64,
}

impl Canary {
    pub(crate) fn start(name: &str, addr: &str) -> Self {
        let shared = Arc::new(Shared {
            name: name.to_owned(),
            stop: AtomicBool::new(false),
            seen: Mutex::new(Seen::new()),
        });
        let (state, addr) = (Arc::clone(&shared), addr.to_owned());
        let thread = std::thread::spawn(move || Worker::new(&state, &addr).run());
        Self {
            shared,
            thread: Some(thread),
        }
    }

    pub(crate) fn name(&self) -> &str {
        &self.shared.name
    }

    /// The requests that took long, since the last call.
    pub(crate) fn take_late(&self) -> Vec<Late> {
        std::mem::take(&mut self.shared.seen.lock().unwrap().late)
    }

    /// The first reply that was wrong.
    pub(crate) fn wrong(&self) -> Option<String> {
        self.shared.seen.lock().unwrap().wrong.first().cloned()
    }

    /// What was seen since the last call, except the requests that took long.
    pub(crate) fn take(&self) -> Seen {
        let mut seen = self.shared.seen.lock().unwrap();
        let late = std::mem::take(&mut seen.late);
        std::mem::replace(
            &mut *seen,
            Seen {
                late,
                ..Seen::new()
            },
        )
    }
}

impl Drop for Canary {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take() {
            thread.join().unwrap();
        }
    }
}

impl Seen {
    pub(crate) fn new() -> Self {
        Self {
            latencies: Histogram::new(3).unwrap(),
            wrong: Vec::new(),
            errors: 0,
            first_errors: Vec::new(),
            late: Vec::new(),
            hang_ups: 0,
            resets: 0,
        }
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.latencies.add(&other.latencies).unwrap();
        self.wrong.extend(other.wrong);
        self.wrong.truncate(FIRST_MAX);
        self.errors += other.errors;
        self.first_errors.extend(other.first_errors);
        self.first_errors.truncate(FIRST_MAX);
        self.hang_ups += other.hang_ups;
        self.resets += other.resets;
    }

    pub(crate) fn p99(&self) -> Duration {
        Duration::from_micros(self.latencies.value_at_quantile(0.99))
    }

    pub(crate) fn p50(&self) -> Duration {
        Duration::from_micros(self.latencies.value_at_quantile(0.5))
    }

    pub(crate) fn longest(&self) -> Duration {
        Duration::from_micros(self.latencies.max())
    }
}

/// The state of a canary's thread.
struct Worker<'a> {
    shared: &'a Shared,
    addr: &'a str,
    stream: Option<RawClient>,
    /// The value of the SET key, if it is known.
    value: Option<u64>,
    /// The last reply to INCR, if no increment has failed since.
    count: Option<i64>,
    round: u64,
}

impl<'a> Worker<'a> {
    fn new(shared: &'a Shared, addr: &'a str) -> Self {
        Self {
            shared,
            addr,
            stream: None,
            value: None,
            count: None,
            round: 0,
        }
    }

    fn run(mut self) {
        while !self.shared.stop.load(Ordering::Relaxed) {
            self.round += 1;
            let (begun, begun_ms) = (SystemClock.monotonic(), SystemClock.wall().0);
            let reply = self.ask();
            let took = begun.elapsed();
            {
                let mut seen = self.shared.seen.lock().unwrap();
                let us = u64::try_from(took.as_micros()).unwrap();
                seen.latencies.record(us).unwrap();
                if took >= LATE && seen.late.len() < FIRST_MAX {
                    let what = REQUESTS[usize::try_from(self.round % 4).unwrap()];
                    seen.late.push(Late {
                        what,
                        begun,
                        begun_ms,
                        took,
                    });
                }
            }
            match reply {
                Ok(reply) => self.judge(reply),
                Err(_hung_up) => {
                    self.stream = None;
                    self.value = None;
                    self.count = None;
                    self.shared.seen.lock().unwrap().hang_ups += 1;
                }
            }
            pause(PACE);
        }
    }

    fn ask(&mut self) -> io::Result<Reply> {
        let name = &self.shared.name;
        let (value_key, count_key) = (format!("canary:{name}:v"), format!("canary:{name}:n"));
        let value = self.round.to_string();
        let request = match self.round % 4 {
            0 => encode(&["PING"]),
            1 => encode(&["SET", &value_key, &value]),
            2 => encode(&["GET", &value_key]),
            _ => encode(&["INCR", &count_key]),
        };
        if self.stream.is_none() {
            self.stream = Some(RawClient::with_timeout(self.addr, LONGEST)?);
        }
        let Some(stream) = &mut self.stream else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let reply = stream.call(&request)?;
        if !stream.unread().is_empty() {
            let more = stream.unread().escape_ascii();
            let mut seen = self.shared.seen.lock().unwrap();
            seen.wrong.push(format!("more than a reply: {more}"));
            self.stream = None;
        }
        Ok(reply)
    }

    fn judge(&mut self, reply: Reply) {
        let mut seen = self.shared.seen.lock().unwrap();
        match (self.round % 4, reply) {
            (kind, Reply::Error(error)) => {
                // The write may have taken effect, or not.
                match kind {
                    1 => self.value = None,
                    3 => self.count = None,
                    _ => {}
                }
                seen.errors += 1;
                if seen.first_errors.len() < FIRST_MAX {
                    seen.first_errors.push(error);
                }
            }
            (0, Reply::Simple(pong)) if pong == "PONG" => {}
            (1, Reply::Simple(ok)) if ok == "OK" => self.value = Some(self.round),
            (2, Reply::Null) => {
                seen.resets += u64::from(self.value.is_some());
                self.value = None;
            }
            (2, Reply::Bulk(got)) => {
                let wanted = self.value.map(|value| value.to_string().into_bytes());
                if wanted.is_some_and(|wanted| wanted != got) {
                    let got = got.escape_ascii();
                    seen.wrong.push(format!("GET {got}, not {:?}", self.value));
                }
            }
            (3, Reply::Integer(count)) => {
                match self.count {
                    Some(before) if count == before + 1 => {}
                    // Flushed since.
                    Some(_) if count == 1 => seen.resets += 1,
                    Some(before) => seen.wrong.push(format!("INCR {count} after {before}")),
                    None => {}
                }
                self.count = Some(count);
            }
            (kind, reply) => seen.wrong.push(format!("request {kind}: {reply:?}")),
        }
    }
}

/// By the round modulo four.
const REQUESTS: [&str; 4] = ["PING", "SET", "GET", "INCR"];
/// From this latency on, the cause is examined.
pub(crate) const LATE: Duration = Duration::from_millis(100);
/// How many entries of each kind are kept.
const FIRST_MAX: usize = 20;
const PACE: Duration = Duration::from_millis(5);
/// The read timeout, much longer than a freeze.
const LONGEST: Duration = Duration::from_secs(10);
