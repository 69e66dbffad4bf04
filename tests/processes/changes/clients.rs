//! What the clients do, and what they compare.

use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Duration;

use quorate::env::{Clock, SeededRng, SystemClock};
use support::connect;
use tokio::time::Instant;

use crate::history::{History, KEYS};
use crate::operation::takeover::Client;

/// What all clients share.
pub(super) struct Work {
    pub(super) history: History,
    begun: Instant,
    stop: AtomicBool,
    seed: u64,
    /// Requests per second of all clients together.
    rate: AtomicU64,
    done: AtomicU64,
    counters: [Counter; COUNTERS],
    failures: Mutex<Vec<String>>,
    /// The `SET`s that have met another write while a home was silent, and when they ran.
    raced: Mutex<Vec<(Range<Instant>, String)>>,
}

#[derive(Default)]
struct Counter {
    incremented: AtomicU64,
    /// Increments that failed, and may have taken effect.
    uncertain: AtomicU64,
    /// The greatest reply so far.
    greatest: AtomicU64,
    /// For each number, whether it was a reply.
    replies: Mutex<Vec<bool>>,
}

/// What one client has written to its own keys, and how long its requests took.
pub(super) struct Own {
    client: usize,
    /// The node that it is connected to.
    pub(super) node: usize,
    /// The number that each key holds. 0: none yet. `None`: a write failed, so it is not known.
    keys: Vec<Option<u64>>,
    /// When each request was sent, and its latency.
    pub(super) latencies: Vec<(Duration, Duration)>,
}

impl Work {
    /// `rate`: requests per second of all clients together.
    pub(super) fn new(rate: u64, seed: u64) -> Self {
        Self {
            history: History::default(),
            begun: SystemClock.monotonic(),
            stop: AtomicBool::new(false),
            seed,
            rate: AtomicU64::new(rate),
            done: AtomicU64::new(0),
            counters: Default::default(),
            failures: Mutex::default(),
            raced: Mutex::default(),
        }
    }

    /// Measures how many requests per second the clients can make.
    pub(super) fn saturation(&self) -> u64 {
        let rate = self.rate.swap(u64::MAX, Ordering::Relaxed);
        let (from, before) = (self.elapsed(), self.done.load(Ordering::Relaxed));
        std::thread::sleep(SATURATED_FOR);
        let done = u128::from(self.done.load(Ordering::Relaxed) - before);
        self.set_rate(rate);
        u64::try_from(done * 1_000 / (self.elapsed() - from).as_millis()).unwrap()
    }

    /// Sets the requests per second of all clients together.
    pub(super) fn set_rate(&self, rate: u64) {
        self.rate.store(rate.max(1), Ordering::Relaxed);
    }

    /// Between two requests of one client.
    fn pause(&self) -> Duration {
        Duration::from_secs(CLIENTS as u64).div_f64(self.rate.load(Ordering::Relaxed) as f64)
    }

    pub(super) fn elapsed(&self) -> Duration {
        self.begun.elapsed()
    }

    pub(super) fn is_stopped(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// All failures but the one that cannot be avoided: that of a `SET` which meets another just as a node is killed.
    pub(super) fn failures(&self, kills: &[Instant]) -> Vec<String> {
        let mut all = self.failures.lock().unwrap().clone();
        for (ran, failure) in self.raced.lock().unwrap().iter() {
            let is_at = |kill: &Instant| *kill < ran.end && ran.start < *kill + NOTICED_WITHIN;
            all.extend((!kills.iter().any(is_at)).then(|| failure.clone()));
        }
        all
    }

    /// Stops the clients, also on a panic.
    pub(super) const fn stop_on_drop(&self) -> StopOnDrop<'_> {
        StopOnDrop(&self.stop)
    }

    pub(super) fn start<'scope>(
        &'scope self,
        scope: &'scope Scope<'scope, '_>,
        addresses: &[String],
    ) -> Vec<ScopedJoinHandle<'scope, Own>> {
        let client = |client: usize| {
            let node = client % addresses.len();
            let addr = addresses[node].clone();
            scope.spawn(move || self.client(client, node, &addr))
        };
        (0..CLIENTS).map(client).collect()
    }

    fn client(&self, client: usize, node: usize, addr: &str) -> Own {
        let rng = SeededRng::from_seed(self.seed ^ client as u64);
        let below = |end: usize| usize::try_from(rng.next_u64() % end as u64).unwrap();
        let mut quorum = Client::new(addr, None);
        let mut linearizable = Client::new(
            addr,
            Some("QUORATE LEVEL READ linearizable WRITE linearizable"),
        );
        let mut own = Own {
            client,
            node,
            keys: vec![Some(0); KEYS_OF_CLIENT],
            latencies: Vec::new(),
        };
        let mut next = self.pause().mul_f64(rng.fraction());
        while !self.is_stopped() {
            std::thread::sleep(next.saturating_sub(self.elapsed()));
            let from = self.elapsed();
            let kind = rng.fraction();
            if kind < 0.1 {
                self.register(client, &mut linearizable, below(KEYS), rng.fraction() < 0.4);
            } else if kind < 0.25 {
                self.count(&mut quorum, below(COUNTERS));
            } else {
                self.own(&mut own, &mut quorum, below(KEYS_OF_CLIENT), kind < 0.6);
            }
            let until = self.elapsed();
            own.latencies.push((from, until - from));
            self.done.fetch_add(1, Ordering::Relaxed);
            next = (next + self.pause()).max(until);
        }
        own
    }

    /// Reports failures, and what took long.
    fn command(&self, connection: &mut Client, command: &str) -> Result<Option<String>, String> {
        let from = self.elapsed();
        let begun = self.begun + from;
        let done = connection.command(command);
        let took = (self.elapsed() - from).as_secs_f64();
        let short: String = command.chars().take(40).collect();
        let (from, addr) = (from.as_secs_f64(), &connection.addr);
        let what = format!("{from:.3} s, after {took:.3} s at {addr}: {short}");
        match &done {
            Err(error) if error.starts_with("UNCERTAIN the write has met another one") => {
                println!("{what}: {error}");
                let ran = begun..SystemClock.monotonic();
                self.raced
                    .lock()
                    .unwrap()
                    .push((ran, format!("{what}: {error}")));
            }
            Err(error) => self.fail(format!("{what}: {error}")),
            Ok(_) if took >= SLOW => println!("{what}"),
            Ok(_) => {}
        }
        done
    }

    fn fail(&self, failure: String) {
        println!("{failure}");
        self.failures.lock().unwrap().push(failure);
    }

    /// A key that all clients read and write.
    fn register(&self, client: usize, connection: &mut Client, key: usize, is_write: bool) {
        let client = u32::try_from(client).unwrap();
        let run = |name: &str, value: Option<u64>| match value {
            Some(value) => self
                .command(connection, &format!("SET {name} {value}"))
                .map(|_ok| None),
            None => {
                let found = self.command(connection, &format!("GET {name}"))?;
                Ok(found.map(|text| text.parse().unwrap()))
            }
        };
        // Failures have been noted.
        let _noted = self.history.operate(client, key, is_write, run);
    }

    /// Increments are linearizable if no two get the same reply, and each gets more than all that ended before it began.
    fn count(&self, connection: &mut Client, number: usize) {
        let counter = &self.counters[number];
        let before = counter.greatest.load(Ordering::SeqCst);
        let Ok(reply) = self.command(connection, &format!("INCR count:{number}")) else {
            counter.uncertain.fetch_add(1, Ordering::Relaxed);
            return;
        };
        let reply: u64 = reply.unwrap().parse().unwrap();
        counter.incremented.fetch_add(1, Ordering::Relaxed);
        counter.greatest.fetch_max(reply, Ordering::SeqCst);
        let (mut replies, place) = (
            counter.replies.lock().unwrap(),
            usize::try_from(reply).unwrap(),
        );
        let length = replies.len().max(place + 1);
        replies.resize(length, false);
        if std::mem::replace(&mut replies[place], true) {
            self.fail(format!("count:{number} replied {reply} twice"));
        } else if reply <= before {
            self.fail(format!("count:{number} replied {reply} after {before}"));
        }
    }

    /// A key that only this client reads and writes.
    fn own(&self, own: &mut Own, connection: &mut Client, key: usize, is_write: bool) {
        let name = name(own.client, key);
        let held = own.keys[key];
        if is_write || held.is_none() {
            let number = held.unwrap_or(0) + 1;
            let done = self.command(connection, &format!("SET {name} {}", text(number)));
            own.keys[key] = done.is_ok().then_some(number);
        } else if let Ok(found) = self.command(connection, &format!("GET {name}")) {
            self.compare(&name, held, found.as_deref());
        }
    }

    fn compare(&self, name: &str, held: Option<u64>, found: Option<&str>) {
        let is_right = match held {
            None => true,
            Some(0) => found.is_none(),
            Some(number) => found == Some(&text(number)),
        };
        if !is_right {
            let found = found
                .and_then(|text| text.split_once(':'))
                .map(|(number, _)| number);
            self.fail(format!(
                "{:.3} s: {name} is {found:?}, not {held:?}",
                self.elapsed().as_secs_f64()
            ));
        }
    }

    /// Reads all keys of the clients through one node, each from a single home.
    pub(super) fn check_keys(&self, clients: &[Own], addr: &str) {
        let mut connection = connect(addr);
        let mut level = redis::cmd("QUORATE");
        let () = level
            .arg(&["LEVEL", "READ", "one"])
            .query(&mut connection)
            .unwrap();
        for own in clients {
            let mut pipeline = redis::pipe();
            (0..KEYS_OF_CLIENT).for_each(|key| _ = pipeline.get(name(own.client, key)));
            let found: Vec<Option<String>> = pipeline.query(&mut connection).unwrap();
            for (key, found) in found.iter().enumerate() {
                self.compare(&name(own.client, key), own.keys[key], found.as_deref());
            }
        }
    }

    pub(super) fn check_counters(&self, addr: &str) {
        let mut connection = Client::new(addr, None);
        for (number, counter) in self.counters.iter().enumerate() {
            let least = counter.incremented.load(Ordering::Relaxed);
            let most = least + counter.uncertain.load(Ordering::Relaxed);
            let found = connection.command(&format!("GET count:{number}")).unwrap();
            let found: u64 = found.map_or_default(|text| text.parse().unwrap());
            println!("count:{number} is {found}, incremented {least} to {most} times");
            if !(least..=most).contains(&found) {
                self.fail(format!("count:{number} is {found}, not {least} to {most}"));
            }
        }
    }
}

pub(super) struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

fn name(client: usize, key: usize) -> String {
    format!("own:{client}:{key}")
}

fn text(number: u64) -> String {
    format!("{number}:{:x<200}", "")
}

const CLIENTS: usize = 50;
const KEYS_OF_CLIENT: usize = 1_000;
const COUNTERS: usize = 4;
const SATURATED_FOR: Duration = Duration::from_secs(5);
/// In seconds.
const SLOW: f64 = 0.1;
/// From then on, a dead home is known to be late, and is not asked to vote.
const NOTICED_WITHIN: Duration = Duration::from_millis(500);
