//! The attackers: a separate process at a lower priority, so that it takes no processor time from the nodes.
//! It is controlled by lines on its standard input, see [`run`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Write as _;
use std::io::{self, BufRead, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Mutex;
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use serde::{Deserialize, Serialize};

use super::classes::CLASSES;
use super::words::{self, Chance, Row};

/// The environment variable with the attackers' orders as JSON.
pub(crate) const VARIABLE: &str = "QUORATE_HOSTILE_ATTACK";

/// What to attack, and how.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Orders {
    pub(crate) resp: SocketAddr,
    pub(crate) http: SocketAddr,
    pub(crate) quic: SocketAddr,
    pub(crate) seed: u64,
    /// Only these classes; empty: all.
    pub(crate) only: Vec<String>,
}

/// What was sent so far.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Sent {
    /// Requests and fragments of requests.
    pub(crate) requests: u64,
    /// FLUSHALLs and FLUSHDBs among them: they may empty a canary's keys.
    pub(crate) flushes: u64,
    /// Episodes by class.
    pub(crate) classes: BTreeMap<String, u64>,
    /// Commands that have not been sent yet.
    pub(crate) missing: BTreeSet<String>,
}

/// The state that the attackers' threads share.
pub(crate) struct Attack {
    pub(crate) orders: Orders,
    pub(crate) table: Vec<Row>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    sent: Sent,
    recent: VecDeque<Recent>,
}

/// Something that was sent recently, or a reply to it.
struct Recent {
    at_ms: u64,
    class: &'static str,
    port: u16,
    /// `None`: everything sent before on this connection has been replied to.
    length: Option<usize>,
    start: Vec<u8>,
}

/// Attacks until standard input ends. The reply to a line `count` is [`Sent`] as a line of JSON. The reply to a
/// line `sent FROM TO` lists what was sent between these times. A line `.` ends each reply.
pub(crate) fn run(orders: &str) {
    let orders: Orders = serde_json::from_str(orders).unwrap();
    let table = words::command_table(&orders.resp.to_string());
    let mut state = State::default();
    let attacked = table.iter().filter(|row| !row.is_meant_to_stall());
    state.sent.missing = attacked.map(|row| row.name.clone()).collect();
    let attack: &'static Attack = Box::leak(Box::new(Attack {
        orders,
        table,
        state: Mutex::new(state),
    }));
    for number in 0..THREADS {
        std::thread::spawn(move || attack.go_on(number));
    }
    for line in io::stdin().lock().lines() {
        let reply = match line.unwrap().as_str() {
            "count" => {
                let state = attack.state.lock().unwrap();
                serde_json::to_string(&state.sent).unwrap()
            }
            line => match *line.split(' ').collect::<Vec<_>>() {
                ["sent", from, to] => attack.sent(from.parse().unwrap(), to.parse().unwrap()),
                _ => panic!("unknown order: {line}"),
            },
        };
        println!("{PREFIX}{}", reply.replace('\n', &format!("\n{PREFIX}")));
        println!("{PREFIX}.");
    }
    // The threads end with the process.
}

impl Attack {
    /// Runs all classes again and again, each time in another order.
    fn go_on(&self, thread: u64) {
        let chance = Chance::new(
            self.orders
                .seed
                .wrapping_add(thread.wrapping_mul(0x9e37_79b9)),
        );
        let is_chosen =
            |name: &str| self.orders.only.is_empty() || self.orders.only.iter().any(|o| o == name);
        let mut deck: Vec<_> = CLASSES.iter().filter(|(name, _)| is_chosen(name)).collect();
        loop {
            chance.shuffle(&mut deck);
            for (name, class) in &deck {
                let mut episode = Episode {
                    attack: self,
                    class: name,
                    until: SystemClock.monotonic() + EPISODE,
                    work: SystemClock.monotonic(),
                };
                class(&mut episode, &chance);
                let mut state = self.state.lock().unwrap();
                *state.sent.classes.entry((*name).to_owned()).or_default() += 1;
            }
        }
    }

    fn note(&self, class: &'static str, port: u16, bytes: &[u8]) {
        let mut state = self.state.lock().unwrap();
        state.sent.requests += 1;
        state.remember(Recent {
            at_ms: SystemClock.wall().0,
            class,
            port,
            length: Some(bytes.len()),
            start: bytes[..bytes.len().min(SHOWN_BYTES)].to_vec(),
        });
    }

    fn note_replied(&self, class: &'static str, port: u16) {
        self.state.lock().unwrap().remember(Recent {
            at_ms: SystemClock.wall().0,
            class,
            port,
            length: None,
            start: Vec::new(),
        });
    }

    /// Counts a request for this command.
    pub(crate) fn cover(&self, words: &[Vec<u8>]) {
        let name = String::from_utf8_lossy(&words[0]).to_lowercase();
        let mut state = self.state.lock().unwrap();
        state.sent.flushes += u64::from(name.starts_with("flush"));
        state.sent.missing.remove(&name);
    }

    /// What was sent between these times, and what was sent shortly before and had no reply by then.
    fn sent(&self, from_ms: u64, to_ms: u64) -> String {
        let state = self.state.lock().unwrap();
        // For each connection, the index of the last reply before this time.
        let mut replied = BTreeMap::new();
        for (place, recent) in state.recent.iter().enumerate() {
            if recent.length.is_none() && recent.at_ms < from_ms {
                replied.insert(recent.port, place);
            }
        }
        let earliest_ms = from_ms.saturating_sub(IN_FLIGHT_MS);
        let mut text = String::new();
        for (place, recent) in state.recent.iter().enumerate() {
            let at = i128::from(recent.at_ms) - i128::from(from_ms);
            let is_replied = replied.get(&recent.port).is_some_and(|&last| place <= last);
            if is_replied || !(earliest_ms..=to_ms).contains(&recent.at_ms) {
                continue;
            }
            let (class, port) = (recent.class, recent.port);
            _ = match recent.length {
                Some(length) => {
                    let shown = recent.start.escape_ascii();
                    writeln!(text, "{at:+} ms {class} :{port} {length} B {shown}")
                }
                None => writeln!(text, "{at:+} ms {class} :{port} has its replies"),
            };
        }
        text.trim_end().to_owned()
    }
}

impl State {
    fn remember(&mut self, recent: Recent) {
        self.recent.push_back(recent);
        if self.recent.len() > RECENT_MAX {
            self.recent.pop_front();
        }
    }
}

/// One short run of a class.
pub(crate) struct Episode<'a> {
    pub(crate) attack: &'a Attack,
    class: &'static str,
    until: tokio::time::Instant,
    work: tokio::time::Instant,
}

impl<'a> Episode<'a> {
    /// Whether there is time for another step. First waits as long as the last step took, so that an attacker works
    /// for half of the time at most.
    pub(crate) fn goes_on(&mut self) -> bool {
        let worked = self.work.elapsed();
        pause(worked.clamp(Duration::from_millis(1), Duration::from_millis(50)));
        self.work = SystemClock.monotonic();
        self.work < self.until
    }

    /// A connection, if the node accepts one.
    pub(crate) fn connect(&self) -> Option<Client<'a>> {
        self.connect_to(self.attack.orders.resp)
    }

    pub(crate) fn connect_to(&self, addr: SocketAddr) -> Option<Client<'a>> {
        let stream = TcpStream::connect_timeout(&addr, PATIENCE).ok()?;
        stream.set_write_timeout(Some(PATIENCE)).ok()?;
        let port = stream.local_addr().ok()?.port();
        Some(Client {
            attack: self.attack,
            class: self.class,
            stream,
            port,
        })
    }

    pub(crate) fn note(&self, bytes: &[u8]) {
        self.attack.note(self.class, 0, bytes);
    }
}

/// A connection of an attacker. Errors are ignored, because the node may close the connection.
pub(crate) struct Client<'a> {
    attack: &'a Attack,
    class: &'static str,
    stream: TcpStream,
    port: u16,
}

impl Client<'_> {
    /// Sends bytes. Returns whether that succeeded.
    pub(crate) fn send(&mut self, bytes: &[u8]) -> bool {
        self.attack.note(self.class, self.port, bytes);
        self.stream.write_all(bytes).is_ok()
    }

    /// Sends a request. Returns whether that succeeded.
    pub(crate) fn request(&mut self, words: &[Vec<u8>]) -> bool {
        self.attack.cover(words);
        self.send(&support::resp::encode(words))
    }

    /// The same for a request as text, split at spaces.
    pub(crate) fn text(&mut self, request: &str) -> bool {
        let words: Vec<Vec<u8>> = request
            .split(' ')
            .map(|word| word.as_bytes().to_vec())
            .collect();
        self.request(&words)
    }

    /// The plain connection, to keep it open.
    pub(crate) fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Reads until all requests have their replies: it sends an ECHO and waits for that reply. Returns false if it
    /// does not come in time, or if the node closes the connection.
    pub(crate) fn finish(&mut self) -> bool {
        const NONCE: &[u8] = b"hostile-nonce-7c1f";
        let echo = support::resp::encode(&[b"ECHO".as_slice(), NONCE]);
        if self.stream.write_all(&echo).is_err() {
            return false;
        }
        let mut tail = Vec::new();
        let is_done = self.read(PATIENCE, |bytes| {
            tail.extend_from_slice(bytes);
            let is_there = tail.windows(NONCE.len()).any(|window| window == NONCE);
            tail.drain(..tail.len().saturating_sub(NONCE.len()));
            is_there
        });
        if is_done {
            self.attack.note_replied(self.class, self.port);
        }
        is_done
    }

    /// Reads until `is_enough` returns true. Returns false if that does not happen in time.
    pub(crate) fn read(
        &mut self,
        limit: Duration,
        mut is_enough: impl FnMut(&[u8]) -> bool,
    ) -> bool {
        let end = SystemClock.monotonic() + limit;
        let mut chunk = vec![0; 65_536];
        loop {
            let left = end.saturating_duration_since(SystemClock.monotonic());
            if left.is_zero() || self.stream.set_read_timeout(Some(left)).is_err() {
                return false;
            }
            match self.stream.read(&mut chunk) {
                Ok(0) | Err(_) => return false,
                Ok(bytes) if is_enough(&chunk[..bytes]) => return true,
                Ok(_) => {}
            }
        }
    }
}

/// Waits. Only the pace of the test depends on it.
pub(crate) fn pause(time: Duration) {
    let end = SystemClock.monotonic() + time;
    while let Some(left) = end.checked_duration_since(SystemClock.monotonic())
        && !left.is_zero()
    {
        std::thread::sleep(left);
    }
}

/// The prefix of the attackers' lines: the test harness prints to the same output.
pub(crate) const PREFIX: &str = "hostile| ";
/// Requests that were sent longer ago are not listed as pending.
const IN_FLIGHT_MS: u64 = 1_500;
/// A few megabytes, for some tens of seconds.
const RECENT_MAX: usize = 20_000;
const SHOWN_BYTES: usize = 160;
/// Two attackers that use half a core each: suitable for a machine with two cores and three nodes.
const THREADS: u64 = 2;
/// Short enough that all classes run at least once in the shortest test.
const EPISODE: Duration = Duration::from_millis(400);
/// How long an attacker waits for a reply before it gives up the connection.
const PATIENCE: Duration = Duration::from_millis(1_000);
