//! Sends one batch, and checks and counts each of its replies.

use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::task::{Context, Poll};

use tokio::io::ReadBuf;
use tokio::time::{Instant, Sleep};

use super::pace::Schedule;
use super::record::Tally;
use super::scanner::{Malformed, ScannedReply, Scanner};
use super::socket::{Channel, Loss, SILENCE_MAX, Socket};
use super::workload::{Batch, Kind};
use crate::client::{Client, Value};
use quorate_core::model::lock;
use quorate_core::resp::{Limits, Parsed, Parser};
use quorate_env::{Clock, SystemClock};

/// The counters that all connections of one thread share.
#[derive(Debug)]
pub(super) struct Recorder {
    // std Mutex: held while the replies of one read are counted, never across an await. No other
    // thread takes it before the run is over.
    tally: Mutex<Tally>,
    /// Requests that have ended so far, including the warm-up; the progress line reads it.
    pub(super) ended: AtomicU64,
    /// Requests that have failed so far, out of `ended`.
    pub(super) failed: AtomicU64,
}

impl Recorder {
    pub(super) fn new() -> Self {
        Self {
            tally: Mutex::new(Tally::new()),
            ended: AtomicU64::new(0),
            failed: AtomicU64::new(0),
        }
    }

    pub(super) fn tally(&self) -> MutexGuard<'_, Tally> {
        // Counting does not panic halfway, so the tally behind a poisoned lock is still consistent.
        lock(&self.tally)
    }
}

/// The time from which the latency of a batch's requests is measured.
#[derive(Debug, Clone, Copy)]
pub(super) enum Since {
    /// For all requests, the time when they were sent.
    Sent(Instant),
    /// For each request, the time when it was due: a delay that the server causes is part of its latency.
    Due {
        schedule: Schedule,
        connection: u64,
        /// The number of the batch's first request, among those of the connection.
        first: u64,
    },
}

impl Since {
    pub(super) fn of(&self, place: usize) -> Instant {
        match *self {
            Self::Sent(at) => at,
            Self::Due {
                schedule,
                connection,
                first,
            } => schedule.due_at(connection, first + place as u64),
        }
    }
}

/// The state that one connection needs to exchange batches; reused for each.
#[derive(Debug)]
pub(super) struct Exchange {
    clock: SystemClock,
    /// Replicas that each write waits for.
    wait: Option<i64>,
    scanner: Scanner,
    buffer: Box<[u8]>,
    /// How many bytes of the buffer are filled and not scanned yet.
    filled: usize,
    /// How many bytes of the batch are written.
    written: usize,
    /// How many requests of the batch are answered.
    answered: usize,
    /// Set after the reply to a write, until the reply to its `WAIT`. Holds the error text if the write
    /// failed.
    write_reply: Option<Option<Vec<u8>>>,
    /// Which requests of the batch missed.
    pub(super) misses: Vec<usize>,
    last_read: Instant,
    /// Wakes up now and then to compare `last_read` with the clock, which is cheaper than one timer per
    /// batch.
    watchdog: Pin<Box<Sleep>>,
}

/// A batch and how to count it.
#[derive(Debug)]
pub(super) struct Sending<'a> {
    pub(super) batch: &'a Batch,
    pub(super) since: Since,
    /// Whether the batch is measured: false during the warm-up.
    pub(super) counts: bool,
    pub(super) recorder: &'a Recorder,
}

impl Exchange {
    /// Must be called inside a runtime.
    pub(super) fn new(clock: SystemClock, read_bytes: usize, wait: Option<i64>) -> Self {
        let now = clock.monotonic();
        Self {
            clock,
            wait,
            scanner: Scanner::default(),
            buffer: vec![0; read_bytes].into_boxed_slice(),
            filled: 0,
            written: 0,
            answered: 0,
            write_reply: None,
            misses: Vec::new(),
            last_read: now,
            watchdog: Box::pin(tokio::time::sleep_until(now + SILENCE_MAX)),
        }
    }

    /// Sends a batch and waits for all its replies.
    ///
    /// # Errors
    /// The connection is lost and must not be used again. Unanswered requests count as failed.
    pub(super) async fn run(
        &mut self,
        channel: &mut Channel,
        sending: Sending<'_>,
    ) -> Result<(), Loss> {
        self.written = 0;
        self.answered = 0;
        self.misses.clear();
        self.last_read = self.clock.monotonic();
        let done = match channel {
            Channel::Resp(socket) => {
                std::future::poll_fn(|context| self.poll(socket, &sending, context)).await
            }
            Channel::Native(client) => self.run_native(client, &sending).await.map_err(Loss::from),
        };
        if done.is_err() {
            self.on_loss(&sending);
        }
        done
    }

    /// Runs the commands of a batch through the native client.
    async fn run_native(
        &mut self,
        client: &Client,
        sending: &Sending<'_>,
    ) -> Result<(), Malformed> {
        let mut rest = &sending.batch.bytes[..];
        let mut parser = Parser::new(Limits {
            value_bytes_max: rest.len(),
            request_bytes_max: rest.len(),
            args_max: rest.len(),
        });
        parser.set_authenticated(true);
        let mut commands: Vec<Vec<Vec<u8>>> = Vec::new();
        while !rest.is_empty() {
            let Ok(Parsed::Request { consumed }) = parser.parse(rest) else {
                return Err(Malformed);
            };
            commands.push(parser.args(rest).iter().map(<[u8]>::to_vec).collect());
            rest = &rest[consumed..];
        }
        let results = client.batch(&commands).await;
        let results = results.unwrap_or_else(|error| vec![Err(error); commands.len()]);
        let mut count = Count::new(self.clock.monotonic(), sending);
        for (place, (&kind, result)) in sending.batch.kinds.iter().zip(results).enumerate() {
            let verdict = match (kind, result) {
                (_, Err(error)) => Verdict::Failed(error.to_string().into_bytes()),
                (Kind::Get, Ok(Value::Nil)) => Verdict::Miss,
                (Kind::Get, Ok(_)) => Verdict::Hit,
                (Kind::Set | Kind::Del, Ok(_)) => Verdict::Done,
            };
            if verdict == Verdict::Miss {
                self.misses.push(place);
            }
            count.add(place, kind, &verdict);
        }
        count.finish(commands.len());
        Ok(())
    }

    /// Reads while it writes. Otherwise there would be a deadlock with a server that stops reading until
    /// the client has read its replies.
    fn poll(
        &mut self,
        socket: &mut Socket,
        sending: &Sending<'_>,
        context: &mut Context<'_>,
    ) -> Poll<Result<(), Loss>> {
        loop {
            let mut moved = false;
            let unwritten = &sending.batch.bytes[self.written..];
            if !unwritten.is_empty()
                && let Poll::Ready(written) = socket.poll_write(context, unwritten)?
            {
                if written == 0 {
                    return Poll::Ready(Err(Loss::Closed));
                }
                self.written += written;
                moved = true;
            }
            let mut room = ReadBuf::new(&mut self.buffer[self.filled..]);
            if socket.poll_read(context, &mut room)?.is_ready() {
                match room.filled().len() {
                    0 => return Poll::Ready(Err(Loss::Closed)),
                    read => self.filled += read,
                }
                self.on_bytes(sending)?;
                if self.answered == sending.batch.len() {
                    return Poll::Ready(Ok(()));
                }
                moved = true;
            }
            if !moved {
                return self.poll_silence(context);
            }
        }
    }

    fn poll_silence(&mut self, context: &mut Context<'_>) -> Poll<Result<(), Loss>> {
        while self.watchdog.as_mut().poll(context).is_ready() {
            let silent_at = self.last_read + SILENCE_MAX;
            if self.clock.monotonic() >= silent_at {
                return Poll::Ready(Err(Loss::Silent(SILENCE_MAX)));
            }
            self.watchdog.as_mut().reset(silent_at);
        }
        Poll::Pending
    }

    /// Scans what was read, with one reading of the clock and one lock for all replies.
    fn on_bytes(&mut self, sending: &Sending<'_>) -> Result<(), Malformed> {
        let now = self.clock.monotonic();
        self.last_read = now;
        let mut count = Count::new(now, sending);
        let answered_before = self.answered;
        let mut at = 0;
        let scanned = self.scan(&mut at, &mut count);
        count.finish(self.answered - answered_before);
        scanned?;
        if at == 0 && self.filled == self.buffer.len() {
            // A line longer than the whole buffer.
            return Err(Malformed);
        }
        self.buffer.copy_within(at..self.filled, 0);
        self.filled -= at;
        Ok(())
    }

    fn scan(&mut self, at: &mut usize, count: &mut Count<'_>) -> Result<(), Malformed> {
        while let Some(reply) = self.scanner.next(&self.buffer[..self.filled], at)? {
            let place = self.answered;
            let kind = *count.sending.batch.kinds.get(place).ok_or(Malformed)?;
            let verdict = match self.wait {
                Some(replicas) if kind != Kind::Get => {
                    match judge_waited(reply, replicas, &mut self.write_reply, kind)? {
                        Some(verdict) => verdict,
                        None => continue,
                    }
                }
                _ => judge(kind, reply)?,
            };
            if verdict == Verdict::Miss {
                self.misses.push(place);
            }
            count.add(place, kind, &verdict);
            self.answered += 1;
        }
        Ok(())
    }

    fn on_loss(&mut self, sending: &Sending<'_>) {
        let now = self.clock.monotonic();
        let unanswered = self.answered..sending.batch.len();
        let failed = unanswered.len() as u64;
        sending.recorder.ended.fetch_add(failed, Ordering::Relaxed);
        sending.recorder.failed.fetch_add(failed, Ordering::Relaxed);
        if sending.counts {
            let mut tally = sending.recorder.tally();
            for place in unanswered {
                tally.failed(None, now.saturating_duration_since(sending.since.of(place)));
            }
        }
        self.scanner = Scanner::default();
        self.filled = 0;
        self.write_reply = None;
    }
}

/// The result of a request, according to its reply.
#[derive(Debug, PartialEq, Eq)]
enum Verdict {
    Hit,
    Miss,
    Done,
    Failed(Vec<u8>),
}

fn judge(kind: Kind, reply: ScannedReply<'_>) -> Result<Verdict, Malformed> {
    match (kind, reply) {
        (_, ScannedReply::Error(text)) => Ok(Verdict::Failed(text.to_owned())),
        (Kind::Get, ScannedReply::Bulk) => Ok(Verdict::Hit),
        (Kind::Get, ScannedReply::Null) => Ok(Verdict::Miss),
        // A write may be `SET`, `SET NX` or `INCR`.
        (Kind::Set, ScannedReply::Simple | ScannedReply::Null | ScannedReply::Integer(_))
        | (Kind::Del, ScannedReply::Integer(_)) => Ok(Verdict::Done),
        // Any other type of reply belongs to another request: the stream is out of step.
        _ => Err(Malformed),
    }
}

/// Judges the two replies of a write with a `WAIT` behind it; the first one gives `None`.
fn judge_waited(
    reply: ScannedReply<'_>,
    replicas: i64,
    write_reply: &mut Option<Option<Vec<u8>>>,
    kind: Kind,
) -> Result<Option<Verdict>, Malformed> {
    let Some(write_error) = write_reply.take() else {
        *write_reply = Some(match judge(kind, reply)? {
            Verdict::Failed(text) => Some(text),
            Verdict::Hit | Verdict::Miss | Verdict::Done => None,
        });
        return Ok(None);
    };
    match (write_error, reply) {
        (Some(text), _) => Ok(Some(Verdict::Failed(text))),
        (None, ScannedReply::Error(text)) => Ok(Some(Verdict::Failed(text.to_owned()))),
        (None, ScannedReply::Integer(reached)) if reached >= replicas => Ok(Some(Verdict::Done)),
        (None, ScannedReply::Integer(reached)) => {
            let text = format!("WAIT reached {reached} of {replicas} replicas in 1 s");
            Ok(Some(Verdict::Failed(text.into_bytes())))
        }
        _ => Err(Malformed),
    }
}

/// The replies of one read, counted.
struct Count<'a> {
    now: Instant,
    sending: &'a Sending<'a>,
    tally: MutexGuard<'a, Tally>,
    /// Successful requests, which all have the same latency if it is measured from sending.
    succeeded: [(Kind, u64); 3],
}

impl<'a> Count<'a> {
    fn new(now: Instant, sending: &'a Sending<'a>) -> Self {
        Self {
            now,
            sending,
            tally: sending.recorder.tally(),
            succeeded: [(Kind::Get, 0), (Kind::Set, 0), (Kind::Del, 0)],
        }
    }

    fn add(&mut self, place: usize, kind: Kind, verdict: &Verdict) {
        if let Verdict::Failed(_) = verdict {
            self.sending.recorder.failed.fetch_add(1, Ordering::Relaxed);
        }
        if !self.sending.counts {
            return;
        }
        match verdict {
            Verdict::Hit => self.tally.hits += 1,
            Verdict::Miss => self.tally.misses += 1,
            Verdict::Done => {}
            Verdict::Failed(text) => {
                let latency = self.latency(place);
                return self.tally.failed(Some(text), latency);
            }
        }
        match self.sending.since {
            Since::Sent(_) => {
                for (each, count) in &mut self.succeeded {
                    *count += u64::from(*each == kind);
                }
            }
            Since::Due { .. } => {
                let latency = self.latency(place);
                self.tally.succeeded(kind, 1, latency);
            }
        }
    }

    fn finish(mut self, answered: usize) {
        let answered = answered as u64;
        self.sending
            .recorder
            .ended
            .fetch_add(answered, Ordering::Relaxed);
        if !self.sending.counts || answered == 0 {
            return;
        }
        self.tally.last_reply = self.tally.last_reply.max(Some(self.now));
        for (kind, count) in self.succeeded {
            if count > 0 {
                let latency = self.latency(0);
                self.tally.succeeded(kind, count, latency);
            }
        }
    }

    fn latency(&self, place: usize) -> std::time::Duration {
        self.now
            .saturating_duration_since(self.sending.since.of(place))
    }
}
