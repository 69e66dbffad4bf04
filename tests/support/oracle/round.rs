//! Sends the requests of a round over RESP, and records what happens.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate::model::lock;
use quorate::resp::{Reply, decode};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::{Instant, sleep, timeout};

use super::history::{Entry, History, Moment, Request};
use super::model::{Words, reads_of, split};
use super::workload::{RELAY, Round};

/// A connection to a node.
pub struct Client<S> {
    stream: S,
    input: Vec<u8>,
    node: usize,
    may_fail: bool,
    has_limits: bool,
}

/// Runs a round, with one client for each of its programs. Each waits for `pause()` before it sends a pipeline. The times
/// in the history count from `started`.
pub async fn race<S: AsyncRead + AsyncWrite + Unpin>(
    round: Round<'_>,
    mut clients: Vec<Client<S>>,
    started: Instant,
    pause: impl Fn() -> Duration,
) -> History {
    let log = Log {
        started,
        events: AtomicU64::new(0),
        entries: Mutex::default(),
    };
    // The first two prepare the keys and read them in the end.
    clients.sort_by_key(|client| client.may_fail);
    let programs = clients.iter_mut().zip(&round.programs);
    join_all(programs.map(|(client, program)| client.load_script(program))).await;
    for request in round.setup.chunks(1) {
        clients[0].exchange(0, request, &log).await;
    }
    if round.is_warmed {
        join_all(clients.iter_mut().map(|client| client.warm(&round.keys))).await;
    }
    let mut racing = Vec::new();
    for (number, (client, program)) in clients.iter_mut().zip(&round.programs).enumerate() {
        let pauses = program.iter().map(|_| pause()).collect();
        racing.push(client.run(number, program, pauses, &log));
    }
    join_all(racing).await;
    for (number, client) in clients.iter_mut().enumerate().take(2) {
        for key in &round.keys {
            let kind = [Request::plain(split(&format!("TYPE {key}")))];
            let Some(kind) = client.exchange(number, &kind, &log).await else {
                break;
            };
            let mut reads = reads_of(key, &kind);
            reads.retain(|words| round.table.has(&words[0]));
            let reads: Vec<_> = reads.into_iter().map(Request::plain).collect();
            client.exchange(number, &reads, &log).await;
        }
    }
    let mut entries = log.entries.into_inner().unwrap();
    entries.sort_by_key(|entry| entry.sent.number);
    History {
        keys: round.keys,
        now: round.now,
        entries,
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> Client<S> {
    /// `may_fail`: its requests may get errors or no reply, for example because its node will be killed.
    pub const fn new(stream: S, node: usize, may_fail: bool) -> Self {
        Self {
            stream,
            input: Vec::new(),
            node,
            may_fail,
            has_limits: false,
        }
    }

    /// Sets whether writes may get `OOM` or `TOOBIG`.
    pub fn at_limits(self, has_limits: bool) -> Self {
        Self { has_limits, ..self }
    }

    async fn load_script(&mut self, program: &[Vec<Request>]) {
        let calls = program.iter().flatten().flat_map(Request::calls);
        let is_needed = { calls }.any(|call| call.sent[0].starts_with("EVALSHA"));
        if is_needed {
            let load = ["SCRIPT", "LOAD", RELAY].map(str::to_owned);
            self.send(&[load.to_vec()]).await;
            self.receive().await;
        }
    }

    async fn warm(&mut self, keys: &[String]) {
        for _ in 0..3 {
            self.send(&[split(&format!("EXISTS {}", keys.join(" ")))])
                .await;
            self.receive().await;
        }
    }

    /// Stops at the first failure, after which it is not known what the connection watches.
    async fn run(
        &mut self,
        number: usize,
        program: &[Vec<Request>],
        pauses: Vec<Duration>,
        log: &Log,
    ) {
        for (pipeline, pause) in program.iter().zip(pauses) {
            if !pause.is_zero() {
                sleep(pause).await;
            }
            if self.exchange(number, pipeline, log).await.is_none() {
                return;
            }
        }
    }

    /// Sends a pipeline and records its replies. Returns the last one, or `None` if a request has failed.
    async fn exchange(&mut self, number: usize, pipeline: &[Request], log: &Log) -> Option<Reply> {
        let commands: Vec<_> = pipeline.iter().map(Request::commands).collect();
        let sent = log.moment();
        self.send(&commands.concat()).await;
        let (mut reply, mut has_failed) = (None, false);
        for (request, commands) in pipeline.iter().zip(commands) {
            for _ in commands {
                reply = self.receive().await;
            }
            let entry = Entry {
                client: number,
                node: self.node,
                may_fail: self.may_fail,
                has_limits: self.has_limits,
                request: request.clone(),
                sent,
                ended: log.moment(),
                reply: reply.clone(),
            };
            has_failed |= entry.result().is_none();
            lock(&log.entries).push(entry);
        }
        reply.filter(|_| !has_failed)
    }

    async fn send(&mut self, commands: &[Words]) {
        let mut pipeline = redis::pipe();
        for words in commands {
            pipeline.cmd(&words[0]).arg(&words[1..]);
        }
        // A closed connection is noticed when the reply is read.
        drop(self.stream.write_all(&pipeline.get_packed_pipeline()).await);
    }

    async fn receive(&mut self) -> Option<Reply> {
        loop {
            if let Some((reply, length)) = decode(&self.input).expect("a valid reply") {
                self.input.drain(..length);
                return Some(reply);
            }
            let read = timeout(SILENCE_MAX, self.stream.read_buf(&mut self.input)).await;
            read.ok()?.ok().filter(|bytes| *bytes > 0)?;
        }
    }
}

struct Log {
    started: Instant,
    events: AtomicU64,
    entries: Mutex<Vec<Entry>>,
}

impl Log {
    fn moment(&self) -> Moment {
        Moment {
            number: self.events.fetch_add(1, Ordering::Relaxed),
            time: self.started.elapsed(),
        }
    }
}

/// Far more than any timeout of a node.
const SILENCE_MAX: Duration = Duration::from_secs(60);
