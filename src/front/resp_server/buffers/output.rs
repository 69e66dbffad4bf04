//! Sends replies and messages to a client, and disconnects a client that does not read them.
//!
//! Commands are not known here. The output is limited by back pressure: callers send their replies before they
//! produce more, and sending waits for the client. The wait ends when the client reads or when the connection is
//! closed: because it was killed, the client has read nothing for too long, the server is shutting down, or other
//! clients need the memory (`unread`).

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use tokio::io::AsyncWrite;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::budget::Memory;
use super::socket::Socket;
use super::unread::Reserved;
use crate::resp_server::clients::Client;
use crate::resp_server::clients::calls::CallMeter;
use quorate_core::resp::{Encoder, Protocol};
use quorate_env::{BudgetShare, Clock, RunsOn};
use quorate_net::LARGE_BYTES;

/// The output of one client.
pub(crate) struct Output {
    pub(crate) stream: Box<dyn Socket>,
    /// On which threads the connection's task runs.
    pub(crate) runs_on: RunsOn,
    /// The connection's counts of calls and errors. They are kept here because every error reply passes through the
    /// output.
    pub(crate) calls: CallMeter,
    buffer: Vec<u8>,
    /// Output after this position is not sent: the client wants no reply.
    muted_from: Option<usize>,
    client: Arc<Client>,
    killed: watch::Receiver<bool>,
    draining: watch::Receiver<bool>,
    memory: Memory,
    /// The share of memory that allows a large buffer, if the connection has one.
    large_buffer: Option<BudgetShare>,
    /// Room for the current reply, if that is long.
    reserved: Option<Reserved>,
    clock: Arc<dyn Clock>,
    /// How long a client may read nothing.
    pub(crate) write_max: Duration,
    /// A request was refused because of overload: the connection pauses after this reply.
    pub(crate) is_shed: bool,
    closed: Option<Closed>,
    /// Bytes sent since the connection last yielded to other tasks.
    sent: usize,
    turn: Turn,
    /// When the connection first noticed that the server is shutting down.
    draining_since: Option<Instant>,
    has_waited: bool,
}

/// How long a connection has worked without yielding to other tasks.
///
/// The clock is only read after some work, so that short commands stay cheap.
#[derive(Debug)]
struct Turn {
    /// Work since the last check, in short commands.
    work: usize,
    /// About when the turn began.
    since: Instant,
    /// The poll of the connection's task that the turn belongs to.
    poll: u64,
    /// How often the task was polled. Other tasks could run before each poll.
    polls: Arc<AtomicU64>,
}

/// Why nothing more is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Closed {
    /// The connection was lost.
    Lost,
    /// The connection was killed, for example by `CLIENT KILL` or because too much output was waiting for it.
    Killed,
    /// The server is shutting down, and the client does not read.
    Draining,
    /// The client has read nothing for too long.
    Unread,
    /// The rest of a reply that had begun could not be read from the ring.
    Truncated,
}

/// Signals that end a connection.
pub(crate) struct Signals {
    pub(crate) killed: watch::Receiver<bool>,
    pub(crate) draining: watch::Receiver<bool>,
}

impl Output {
    pub(crate) fn new(
        stream: Box<dyn Socket>,
        client: Arc<Client>,
        Signals { killed, draining }: Signals,
        memory: Memory,
        clock: Arc<dyn Clock>,
        write_max: Duration,
    ) -> Self {
        // [`Self::is_killed`] only sees later changes.
        let closed = (*killed.borrow()).then_some(Closed::Killed);
        let turn = Turn {
            work: 0,
            since: clock.monotonic(),
            poll: 0,
            polls: Arc::default(),
        };
        Self {
            stream,
            runs_on: RunsOn::default(),
            calls: CallMeter::default(),
            buffer: Vec::new(),
            muted_from: None,
            client,
            killed,
            draining,
            memory,
            large_buffer: None,
            reserved: None,
            clock,
            write_max,
            is_shed: false,
            closed,
            sent: 0,
            turn,
            draining_since: None,
            has_waited: false,
        }
    }

    /// How often the connection's task was polled: it has waited if that has changed.
    pub(crate) fn polled(&self) -> u64 {
        self.turn.polls.load(Ordering::Relaxed)
    }

    /// The counter of polls, to be incremented whenever the connection's task is polled.
    pub(crate) fn polls(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.turn.polls)
    }

    /// Records an amount of work, measured in short commands.
    pub(crate) const fn spend(&mut self, work: usize) {
        self.turn.work = self.turn.work.saturating_add(work);
    }

    /// Appends replies.
    pub(crate) fn encoder(&mut self, protocol: Protocol) -> Encoder<'_> {
        Encoder::new(&mut self.buffer, protocol).reporting_to(&mut self.calls)
    }

    /// Bytes that wait to be sent.
    pub(crate) const fn len(&self) -> usize {
        self.buffer.len()
    }

    /// Why the output is closed, if it is.
    pub(crate) const fn closed(&self) -> Option<Closed> {
        self.closed
    }

    /// Closes the output: nothing more is sent.
    pub(crate) fn close(&mut self, why: Closed) {
        self.closed = self.closed.or(Some(why));
        self.buffer = Vec::new();
    }

    /// Output from now on is not sent, until [`Self::unmute`].
    pub(crate) const fn mute(&mut self) {
        self.muted_from = Some(self.buffer.len());
    }

    /// Sends output again. Drops what was added since [`Self::mute`] if `forgets`.
    pub(crate) fn unmute(&mut self, forgets: bool) {
        if let Some(muted_from) = self.muted_from.take()
            && forgets
        {
            self.buffer.truncate(muted_from);
        }
    }

    /// How many bytes are collected before they are sent.
    pub(crate) const fn gathers(&self) -> usize {
        match self.large_buffer {
            Some(_) => BUFFER_BYTES_KEPT,
            None => SMALL_BUFFER_BYTES,
        }
    }

    /// Like [`Self::gathers`], but first tries to get a large buffer if `bytes` would fill the small one.
    fn gathers_for(&mut self, bytes: usize) -> usize {
        if bytes >= SMALL_BUFFER_BYTES && self.large_buffer.is_none() {
            self.large_buffer = self.memory.buffers.take(2 * BUFFER_BYTES_KEPT);
        }
        self.gathers()
    }

    /// Waits until there is room to read a value of so many bytes for the client. Earlier output is sent first, and its
    /// room is released: a waiting client must not hold any.
    pub(crate) async fn reserve(&mut self, bytes: usize) {
        self.reserved = None;
        // Exactly that many are reserved for short values whose lengths are not known.
        if bytes > LARGE_BYTES {
            self.runs_on.set_background(true);
            // Moves the task, so that the value is copied there.
            tokio::task::yield_now().await;
        }
        let unread = Arc::clone(&self.memory.unread);
        let client = Arc::clone(&self.client);
        let clock = Arc::clone(&self.clock);
        let mut reserved = None;
        let reserving = async { reserved = Some(unread.reserve(&client, bytes, &*clock).await) };
        self.unless_over(reserving).await;
        self.reserved = reserved;
        self.has_waited = true;
    }

    /// Counts a reply that exists already, until [`Self::release`], if it is long and has no room.
    pub(crate) fn hold(&mut self, bytes: usize) {
        if bytes >= LONG_BYTES && self.reserved.is_none() {
            self.reserved = Some(self.memory.unread.hold(&self.client, bytes));
        }
    }

    /// Waits for a moment if too many replies without reserved room are unread. Call it before producing another such reply.
    pub(crate) async fn await_room(&mut self) {
        if self.memory.unread.is_overdrawn() {
            Box::pin(self.memory.unread.await_room(&*self.clock)).await;
            self.has_waited = true;
        }
    }

    /// Releases the room of a long reply that was sent.
    pub(crate) fn release(&mut self) {
        self.reserved = None;
    }

    /// Adds a value. A long one is sent after the earlier output, without copying it.
    pub(crate) async fn bulk(&mut self, value: &Bytes, protocol: Protocol) {
        if value.len() < self.gathers_for(value.len()) {
            return self.encoder(protocol).bulk(value);
        }
        if self.muted_from.is_some() {
            return;
        }
        self.encoder(protocol).bulk_start(value.len());
        self.send().await;
        self.write(value).await;
        self.buffer.extend_from_slice(b"\r\n");
    }

    /// To be called between two commands, or two parts of a long one. Sends the output if there is enough of it, and
    /// yields to other tasks if this one has run for long. The caller must stop if the output is closed after that.
    pub(crate) async fn relieve(&mut self) {
        if self.is_relief_due() {
            self.relieve_now().await;
        }
    }

    /// Counts a command. Returns whether [`Self::relieve_now`] has something to do. For callers whose commands cost
    /// less than a future.
    #[inline]
    pub(crate) const fn is_relief_due(&mut self) -> bool {
        self.turn.work += 1;
        self.turn.work >= WORK_PER_CHECK || self.buffer.len() >= self.gathers()
    }

    /// See [`Self::relieve`].
    pub(crate) async fn relieve_now(&mut self) {
        if self.buffer.len() >= self.gathers_for(self.buffer.len()) {
            self.send().await;
        }
        if self.turn.work >= WORK_PER_CHECK {
            self.check_turn().await;
        }
    }

    /// Checks whether the connection must end, and how long it has worked without a pause.
    async fn check_turn(&mut self) {
        self.turn.work = 0;
        if self.is_killed() {
            return self.close(Closed::Killed);
        }
        let now = self.clock.monotonic();
        if *self.draining.borrow() {
            let since = *self.draining_since.get_or_insert(now);
            if now.saturating_duration_since(since) > DRAIN_WORK_MAX {
                // Commands that have run get their replies; the rest does not run.
                self.send().await;
                return self.close(Closed::Draining);
            }
        }
        let polls = self.turn.polls.load(Ordering::Relaxed);
        if polls != self.turn.poll {
            self.turn.poll = polls;
            self.turn.since = now;
        } else if now.saturating_duration_since(self.turn.since) >= TURN_MAX {
            self.turn.since = now;
            self.has_waited = true;
            tokio::task::yield_now().await;
        }
    }

    /// Sends the output. Returns when it is sent or the connection is closed.
    pub(crate) async fn send(&mut self) {
        if self.closed.is_some() {
            // Replies to interrupted commands must not be sent.
            self.buffer = Vec::new();
            return;
        }
        if let Some(muted_from) = self.muted_from {
            self.buffer.truncate(muted_from);
            self.muted_from = Some(0);
        }
        if self.buffer.is_empty() {
            return;
        }
        let mut buffer = std::mem::take(&mut self.buffer);
        if let Err(taken) = self.write_at_once(&buffer).await {
            // Boxed because the future is large.
            Box::pin(self.write(&buffer[taken..])).await;
        }
        if buffer.capacity() <= 2 * self.gathers() {
            buffer.clear();
            self.buffer = buffer;
        }
    }

    /// Waits for something other than the client, until the connection ends.
    pub(crate) async fn unless_ended(&mut self, other: impl Future<Output = ()>) {
        let ended = tokio::select! {
            biased;
            _ = self.killed.wait_for(|is_killed| *is_killed) => Some(Closed::Killed),
            _ = self.draining.wait_for(|is_draining| *is_draining) => Some(Closed::Draining),
            () = other => None,
        };
        if let Some(ended) = ended {
            self.close(ended);
        }
    }

    /// Sends the earlier output, then does some work for the client, until the connection is killed or must end because
    /// of a shutdown.
    pub(crate) async fn unless_over(&mut self, work: impl Future<Output = ()>) {
        self.send().await;
        if self.closed.is_some() {
            return;
        }
        let drained = async |draining: &mut watch::Receiver<bool>| {
            drop(draining.wait_for(|is_draining| *is_draining).await);
            tokio::time::sleep(DRAIN_WORK_MAX).await;
        };
        let ended = tokio::select! {
            biased;
            _ = self.killed.wait_for(|is_killed| *is_killed) => Some(Closed::Killed),
            () = work => None,
            () = drained(&mut self.draining) => Some(Closed::Draining),
        };
        if let Some(ended) = ended {
            self.close(ended);
        }
    }

    /// Whether the output has waited or yielded since the last call.
    pub(crate) const fn has_waited(&mut self) -> bool {
        std::mem::replace(&mut self.has_waited, false)
    }

    /// Writes as much as the stream accepts without waiting, which is mostly everything. Otherwise returns how much
    /// that was: the rest is for [`Self::write`].
    async fn write_at_once(&mut self, bytes: &[u8]) -> Result<(), usize> {
        if self.is_killed() || self.sent + bytes.len() >= TURN_BYTES {
            return Err(0);
        }
        let stream = &mut self.stream;
        let taken = poll_fn(|context| {
            let taken = match Step::Write(bytes).poll(stream, context) {
                Poll::Ready(Ok(taken)) => taken,
                // The next write returns the error again.
                Poll::Ready(Err(_)) | Poll::Pending => 0,
            };
            let is_on_its_way = taken == bytes.len()
                && matches!(Step::Flush.poll(stream, context), Poll::Ready(Ok(_)));
            Poll::Ready(match is_on_its_way {
                true => Ok(()),
                false => Err(taken),
            })
        });
        let taken = taken.await;
        self.sent += taken.map_or_else(|taken| taken, |()| bytes.len());
        taken
    }

    /// Whether the connection must close at once. Costs only an atomic load while it has not been killed.
    pub(crate) fn is_killed(&self) -> bool {
        self.killed.has_changed().unwrap_or(true) && *self.killed.borrow()
    }

    /// Writes bytes to the stream, a part at a time.
    async fn write(&mut self, bytes: &[u8]) {
        if bytes.len() >= LARGE_BYTES {
            self.runs_on.set_background(true);
        }
        let mut rest = bytes;
        let mut wait = Wait::default();
        while !rest.is_empty() && self.closed.is_none() {
            let part = &rest[..rest.len().min(PART_BYTES_MAX)];
            match self.step(Step::Write(part), rest.len(), &mut wait).await {
                Ok(0) => self.close(Closed::Lost),
                Ok(count) => {
                    rest = &rest[count..];
                    self.sent += count;
                }
                Err(closed) => self.close(closed),
            }
            if self.sent >= TURN_BYTES {
                // The socket may take gigabytes without ever making this task wait.
                self.sent = 0;
                tokio::task::yield_now().await;
            }
        }
        if self.closed.is_none()
            && let Err(closed) = self.step(Step::Flush, 0, &mut wait).await
        {
            self.close(closed);
        }
        if let (Some(_), Some(reserved)) = (wait.rest, &self.reserved) {
            reserved.on_read();
        }
    }

    /// Performs one operation, waiting for the client if necessary. `rest`: how many bytes are left to send.
    async fn step(
        &mut self,
        step: Step<'_>,
        rest: usize,
        wait: &mut Wait,
    ) -> Result<usize, Closed> {
        if self.is_killed() {
            return Err(Closed::Killed);
        }
        let stream = &mut self.stream;
        let at_once = poll_fn(|context| Poll::Ready(step.poll(stream, context))).await;
        if let Poll::Ready(done) = at_once {
            return done;
        }
        self.has_waited = true;
        // The client reads more slowly than this sends: from now on its progress is checked.
        let since = self.on_slow(rest, wait);
        let drained = async |draining: &mut watch::Receiver<bool>| {
            // The sender lives as long as the server.
            drop(draining.wait_for(|is_draining| *is_draining).await);
            tokio::time::sleep(DRAIN_WRITE_MAX).await;
        };
        let stream = &mut self.stream;
        tokio::select! {
            biased;
            _ = self.killed.wait_for(|is_killed| *is_killed) => Err(Closed::Killed),
            () = sleep_until(since + self.write_max) => Err(Closed::Unread),
            done = poll_fn(|context| step.poll(stream, context)) => done,
            () = drained(&mut self.draining) => Err(Closed::Draining),
        }
    }

    /// Records a wait for the client, with so many bytes left to send. Returns since when it has made no progress.
    fn on_slow(&self, rest: usize, wait: &mut Wait) -> Instant {
        let now = self.clock.monotonic();
        let has_read = wait.rest.replace(rest).is_none_or(|before| rest < before);
        if self.reserved.is_none() && wait.held.is_none() && rest >= LONG_BYTES {
            wait.held = Some(self.memory.unread.hold(&self.client, rest));
        }
        if let Some(reserved) = self.reserved.as_ref().or(wait.held.as_ref()) {
            reserved.on_slow(has_read, now);
        }
        wait.slow.since(now, rest)
    }
}

/// An operation on the stream.
#[derive(Clone, Copy)]
enum Step<'b> {
    Write(&'b [u8]),
    Flush,
}

impl Step<'_> {
    fn poll(
        self,
        stream: &mut Box<dyn Socket>,
        context: &mut Context<'_>,
    ) -> Poll<Result<usize, Closed>> {
        let stream = Pin::new(stream);
        let done = match self {
            Self::Write(bytes) => stream.poll_write(context, bytes),
            Self::Flush => stream.poll_flush(context).map_ok(|()| 0),
        };
        done.map_err(|_| Closed::Lost)
    }
}

/// The waits for the client during one write.
#[derive(Default)]
struct Wait {
    /// Room for the unsent bytes, if none was reserved.
    held: Option<Reserved>,
    /// How many bytes were left at the last wait.
    rest: Option<usize>,
    slow: Slow,
}

/// Since when a client has made no progress, and how many bytes were left then.
#[derive(Debug, Default)]
struct Slow(Option<(Instant, usize)>);

impl Slow {
    /// `rest` bytes are left. A byte now and then is no progress: the time only starts again when the client has read
    /// [`PROGRESS_BYTES`].
    fn since(&mut self, now: Instant, rest: usize) -> Instant {
        match self.0 {
            Some((since, before)) if before.saturating_sub(rest) < PROGRESS_BYTES => since,
            _ => {
                self.0 = Some((now, rest));
                now
            }
        }
    }
}

/// Buffer size of a busy connection, both for reading and for writing.
pub(crate) const BUFFER_BYTES_KEPT: usize = 64 * 1024;
/// Output that any connection may collect, however many there are.
const SMALL_BUFFER_BYTES: usize = 8 * 1024;
/// Output memory that every connection may use without it being counted.
pub const OWN_BUFFER_BYTES: usize = 2 * SMALL_BUFFER_BYTES;
const LONG_BYTES: usize = OWN_BUFFER_BYTES;
/// The largest part of a value to write at once: copying it takes a tenth of a millisecond.
const PART_BYTES_MAX: usize = 256 * 1024;
/// How many bytes a connection sends before it yields to other connections.
const TURN_BYTES: usize = 256 * 1024;
/// How many bytes take about as long to copy or parse as a short command takes to run.
pub(crate) const BYTES_PER_COMMAND: usize = 16 * 1024;
/// Work between two checks: at most a millisecond, and mostly some hundredths of one.
const WORK_PER_CHECK: usize = 32;
/// How long a connection works before it yields to other connections.
const TURN_MAX: Duration = Duration::from_micros(500);
/// How long commands that have already arrived may still run during a shutdown.
const DRAIN_WORK_MAX: Duration = Duration::from_secs(1);
/// How many bytes a client must read within `write_max` to count as reading. At that pace, and with a `write_max` of a
/// minute, a MiB would take a quarter of an hour.
const PROGRESS_BYTES: usize = 64 * 1024;
/// How long a write waits during a shutdown: enough for a client that reads to receive what the socket has buffered.
const DRAIN_WRITE_MAX: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use tokio::io::AsyncRead;

    use super::*;

    #[test]
    fn a_byte_now_and_then_is_no_progress() {
        let start = quorate_env::SystemClock.monotonic();
        let later = |ms| start + Duration::from_millis(ms);
        let mut slow = Slow::default();
        assert_eq!(slow.since(start, 1_000_000), start);
        assert_eq!(slow.since(later(10), 999_999), start);
        assert_eq!(slow.since(later(20), 940_000), start);
        assert_eq!(slow.since(later(30), 900_000), later(30));
        assert_eq!(slow.since(later(40), 899_000), later(30));
    }

    /// Takes all bytes at once and counts them.
    struct Sink(Arc<AtomicU64>);

    impl Socket for Sink {}

    impl AsyncRead for Sink {
        fn poll_read(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            _: &mut tokio::io::ReadBuf<'_>,
        ) -> Poll<std::io::Result<()>> {
            Poll::Pending
        }
    }

    impl AsyncWrite for Sink {
        fn poll_write(
            self: Pin<&mut Self>,
            _: &mut Context<'_>,
            bytes: &[u8],
        ) -> Poll<std::io::Result<usize>> {
            self.0.fetch_add(bytes.len() as u64, Ordering::Relaxed);
            Poll::Ready(Ok(bytes.len()))
        }

        fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Ready(Ok(()))
        }

        fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<std::io::Result<()>> {
            Poll::Ready(Ok(()))
        }
    }

    /// A clock that advances by a fixed step with each reading.
    #[derive(Debug)]
    struct Steps(Instant, Duration, AtomicU64);

    impl Clock for Steps {
        fn wall(&self) -> quorate_core::model::Millis {
            quorate_core::model::Millis(0)
        }

        fn monotonic(&self) -> Instant {
            let readings = self.2.fetch_add(1, Ordering::Relaxed);
            self.0 + self.1 * u32::try_from(readings).unwrap()
        }
    }

    struct Opened {
        output: Output,
        client: Arc<Client>,
        draining: watch::Sender<bool>,
        sent: Arc<AtomicU64>,
    }

    fn client() -> Arc<Client> {
        let clients = crate::resp_server::clients::Clients::default();
        clients.register(String::new(), String::new(), quorate_core::model::Millis(0))
    }

    fn opened(per_reading: Duration) -> Opened {
        opened_for(client(), per_reading)
    }

    fn opened_for(client: Arc<Client>, per_reading: Duration) -> Opened {
        let draining = watch::Sender::new(false);
        let sent = Arc::<AtomicU64>::default();
        let signals = Signals {
            killed: client.killed(),
            draining: draining.subscribe(),
        };
        let start = quorate_env::SystemClock.monotonic();
        let clock = Arc::new(Steps(start, per_reading, AtomicU64::new(0)));
        let output = Output::new(
            Box::new(Sink(Arc::clone(&sent))),
            Arc::clone(&client),
            signals,
            Memory::new(&Arc::default()),
            clock,
            Duration::from_secs(60),
        );
        Opened {
            output,
            client,
            draining,
            sent,
        }
    }

    /// Runs a task and counts its polls: other tasks can run between them.
    async fn polls<T>(task: impl Future<Output = T>) -> (T, usize) {
        let mut task = std::pin::pin!(task);
        let mut polls = 0;
        let done = poll_fn(|context| {
            polls += 1;
            task.as_mut().poll(context)
        });
        let done = done.await;
        (done, polls)
    }

    /// A connection used to yield only after it had sent many bytes.
    #[tokio::test]
    async fn work_without_replies_yields_to_other_tasks() {
        let mut output = opened(Duration::from_micros(250)).output;
        output.mute();
        let work = async {
            for _ in 0..6_400 {
                output.encoder(Protocol::Resp2).simple("OK");
                output.relieve().await;
            }
        };
        // 200 checks; every second one ends a turn.
        let ((), turns) = polls(work).await;
        assert!((90..=201).contains(&turns), "{turns}");
        assert!(output.has_waited() && !output.has_waited());
        // Heavy work leads to a check each time.
        let work = async {
            for _ in 0..100 {
                output.spend(WORK_PER_CHECK);
                output.relieve().await;
            }
        };
        let ((), turns) = polls(work).await;
        assert!((45..=101).contains(&turns), "{turns}");
    }

    #[tokio::test]
    async fn a_task_that_was_polled_meanwhile_begins_another_turn() {
        let mut output = opened(Duration::from_micros(700)).output;
        let raised = output.polls();
        let work = async {
            for _ in 0..100 {
                raised.fetch_add(1, Ordering::Relaxed);
                output.spend(WORK_PER_CHECK);
                output.relieve().await;
            }
        };
        assert_eq!(polls(work).await.1, 1);
    }

    #[tokio::test]
    async fn commands_of_a_killed_client_stop_even_if_nothing_is_sent() {
        let mut opened = opened(Duration::ZERO);
        opened.output.mute();
        opened.client.kill();
        for _ in 0..WORK_PER_CHECK {
            assert_eq!(opened.output.closed(), None);
            opened.output.relieve().await;
        }
        assert_eq!(opened.output.closed(), Some(Closed::Killed));
    }

    #[tokio::test]
    async fn a_shutdown_does_not_wait_for_long_work() {
        let mut opened = opened(Duration::from_millis(400));
        opened.draining.send_replace(true);
        let mut checks = 0;
        while opened.output.closed().is_none() {
            opened.output.encoder(Protocol::Resp2).simple("OK");
            opened.output.spend(WORK_PER_CHECK);
            opened.output.relieve().await;
            checks += 1;
            assert!(checks < 10);
        }
        assert_eq!(opened.output.closed(), Some(Closed::Draining));
        // Commands that have run have their replies.
        assert_eq!(opened.sent.load(Ordering::Relaxed), 5 * checks);
    }

    #[tokio::test]
    async fn a_client_that_was_killed_before_its_first_request_is_served_nothing() {
        let client = client();
        client.kill();
        let opened = opened_for(client, Duration::ZERO);
        assert_eq!(opened.output.closed(), Some(Closed::Killed));
    }

    /// `OK` used to be sent for an `MSET` of which a part had not run.
    #[tokio::test]
    async fn an_interrupted_command_has_no_reply() {
        let mut opened = opened(Duration::ZERO);
        opened.output.close(Closed::Draining);
        opened.output.encoder(Protocol::Resp2).simple("OK");
        opened.output.send().await;
        assert_eq!(opened.sent.load(Ordering::Relaxed), 0);
    }

    /// `HMGET h f f f ...`: a short request whose reply contains the field once for each argument.
    #[tokio::test]
    async fn a_reply_that_has_one_value_many_times_is_sent_in_parts() {
        use quorate_command::Reply;
        let mut opened = opened(Duration::ZERO);
        let value = Bytes::from(vec![0; 1024 * 1024]);
        let small = Bytes::from(vec![0; 40 * 1024]);
        let pair = (small.clone(), value.clone());
        let reply = Reply::Array(vec![
            Reply::Array(vec![Reply::Bulk(value); 128]),
            Reply::Nil,
            Reply::Array(vec![Reply::Bulk(small); 1_000]),
            Reply::Map(vec![pair; 128]),
        ]);
        let sending =
            crate::resp_server::replies::send(&reply, &mut opened.output, Protocol::Resp3);
        let ((), turns) = polls(sending).await;
        assert!(turns > 1_000, "{turns}");
        assert!(opened.output.buffer.capacity() <= 4 * BUFFER_BYTES_KEPT);
        opened.output.send().await;
        let sent = usize::try_from(opened.sent.load(Ordering::Relaxed)).unwrap();
        assert!(sent > reply.bytes(), "{sent}");
        // For a client that wants no reply, nothing is copied.
        opened.output.mute();
        let sending =
            crate::resp_server::replies::send(&reply, &mut opened.output, Protocol::Resp3);
        sending.await;
        assert!(opened.output.buffer.capacity() <= 4 * BUFFER_BYTES_KEPT);
    }
}
