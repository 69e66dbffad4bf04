//! The replica's end of Redis's replication protocol: `PSYNC`, the snapshot, and acknowledgements.

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{Context, anyhow, bail, ensure};
use tokio::time::Instant;

use super::fatal::Fatal;
use super::spool::Spool;
use crate::cli::redis::RawConnection;
use crate::cli::transfer::files::SavedKeys;
use crate::cli::transfer::key_copy::encoded;
use crate::cli::transfer::login::ServerLogin;
use quorate_core::model::lock;
use quorate_core::text::excerpt;
use quorate_env::{Clock, SystemClock};

/// The connection to one primary, which is opened again when it breaks.
pub(super) struct Link {
    primary: Mutex<ServerLogin>,
    /// Whether the connection is to a former primary.
    has_moved: AtomicBool,
    /// How often a primary has continued the stream in a new history.
    branches: AtomicU64,
    is_shutting_down: AtomicBool,
    /// The ID of the primary's history, and its stream since the last snapshot.
    present: Mutex<Option<(String, Arc<Spool>)>>,
    broken_since: Mutex<Option<Instant>>,
    wants_snapshot: AtomicBool,
    sessions: SyncSender<Session>,
}

/// A snapshot, and the writes that follow it. The stream is closed when the primary can no longer continue it.
pub(super) struct Session {
    pub(super) snapshot: SavedKeys,
    pub(super) stream: Arc<Spool>,
}

impl Link {
    pub(super) fn new(primary: &ServerLogin) -> (Self, Receiver<Session>) {
        let (sessions, received) = sync_channel(1);
        let link = Self {
            primary: Mutex::new(primary.clone()),
            has_moved: AtomicBool::new(false),
            branches: AtomicU64::new(0),
            is_shutting_down: AtomicBool::new(false),
            present: Mutex::default(),
            broken_since: Mutex::default(),
            wants_snapshot: AtomicBool::new(false),
            sessions,
        };
        (link, received)
    }

    pub(super) fn primary(&self) -> ServerLogin {
        lock(&self.primary).clone()
    }

    /// Asks another server to continue the stream.
    pub(super) fn move_to(&self, primary: &ServerLogin) {
        *lock(&self.primary) = primary.clone();
        *lock(&self.broken_since) = Some(SystemClock.monotonic());
        self.has_moved.store(true, Ordering::SeqCst);
    }

    /// How often the history has changed. The number grows before the first byte of a new history is in the stream.
    pub(super) fn branches(&self) -> u64 {
        self.branches.load(Ordering::SeqCst)
    }

    pub(super) fn set_shutting_down(&self, is_shutting_down: bool) {
        self.is_shutting_down
            .store(is_shutting_down, Ordering::Relaxed);
    }

    /// `FAILOVER` hands over to the first replica that acknowledges the primary's exact offset, so this stays one byte
    /// behind. `WAIT` is still answered, because its own request moves the offset on. Only a shutdown waits for the last byte.
    fn acknowledged(&self, stream: &Spool) -> u64 {
        let is_exact = self.is_shutting_down.load(Ordering::Relaxed);
        (stream.applied().saturating_sub((!is_exact).into())).max(NO_OFFSET)
    }

    /// Gives up the present stream, and asks the primary for a new snapshot.
    pub(super) fn restart(&self, stream: &Spool) {
        if !stream.is_closed() {
            self.wants_snapshot.store(true, Ordering::Relaxed);
        }
    }

    pub(super) fn is_broken(&self) -> bool {
        lock(&self.broken_since).is_some()
    }

    /// The stream, if its offsets are those of the history with this ID.
    pub(super) fn stream_of(&self, history: &str) -> Option<Arc<Spool>> {
        let present = lock(&self.present).clone();
        present.and_then(|(id, stream)| (id == history).then_some(stream))
    }

    /// See [`Spool::oldest_unapplied`].
    pub(super) fn oldest_unapplied(&self) -> Duration {
        lock(&self.present)
            .as_ref()
            .map_or_default(|(_, stream)| stream.oldest_unapplied())
    }

    /// Receives until that has become impossible. Returns why.
    pub(super) fn run(
        &self,
        outage_max: impl Fn() -> Duration,
        say: impl Fn(&str),
    ) -> anyhow::Error {
        loop {
            if self.wants_snapshot.swap(false, Ordering::Relaxed) {
                self.end_session();
            }
            let Err(error) = self.receive(&say) else {
                continue;
            };
            if self.has_moved.load(Ordering::SeqCst) {
                continue;
            } else if error.is::<Fatal>() {
                return error;
            }
            let is_news = !self.is_broken();
            let since = *lock(&self.broken_since).get_or_insert_with(|| SystemClock.monotonic());
            let error = error.context(format!("lost the connection to {}", self.primary().name()));
            if since.elapsed() >= outage_max() {
                return error;
            }
            if is_news {
                say(&format!("{error:#}"));
            }
            std::thread::sleep(RECONNECT_PAUSE);
        }
    }

    fn end_session(&self) {
        if let Some((_, stream)) = lock(&self.present).take() {
            stream.close();
        }
    }

    /// Uses one connection. It ends without an error if a new snapshot is wanted.
    fn receive(&self, say: &impl Fn(&str)) -> anyhow::Result<()> {
        self.has_moved.store(false, Ordering::SeqCst);
        let login = self.primary();
        let mut primary = Primary::log_in(&login, &self.has_moved)?;
        let present = lock(&self.present).clone();
        let (id, next) = present.as_ref().map_or_else(
            || ("?", "-1".to_owned()),
            |(id, stream)| (id, (stream.received() + 1).to_string()),
        );
        primary.send(&encoded(&[b"PSYNC", id.as_bytes(), next.as_bytes()]))?;
        primary.acknowledge(NO_OFFSET)?;
        let reply = primary.line()?;
        let stream = match (&Vec::from_iter(reply.split(' '))[..], present) {
            (["+CONTINUE", new_id @ ..], Some((id, stream))) => {
                if let Some(new_id) = new_id.first().filter(|new_id| **new_id != id) {
                    self.branches.fetch_add(1, Ordering::SeqCst);
                    *lock(&self.present) = Some(((*new_id).to_owned(), Arc::clone(&stream)));
                }
                say(&format!("resumed following {}", login.name()));
                stream
            }
            (["+FULLRESYNC", id, offset], _) => {
                self.end_session();
                let offset = offset
                    .parse()
                    .context("the offset of the snapshot is no number")?;
                let snapshot = SavedKeys(primary.snapshot()?);
                let stream = Arc::new(Spool::new(offset).map_err(no_room)?);
                *lock(&self.present) = Some(((*id).to_owned(), Arc::clone(&stream)));
                self.wants_snapshot.store(false, Ordering::Relaxed);
                let session = Session {
                    snapshot,
                    stream: Arc::clone(&stream),
                };
                // It fails only if the other thread has.
                drop(self.sessions.send(session));
                stream
            }
            (["-NOMASTERLINK" | "-LOADING" | "-BUSY" | "-MASTERDOWN", ..], _) => {
                bail!("{}", excerpt(&reply))
            }
            _ => return Err(refusal(&login.name(), &reply)),
        };
        *lock(&self.broken_since) = None;
        self.stream_into(&stream, &mut primary)
    }

    /// Passes on the stream of writes, and acknowledges what is applied. It ends without an error if a new snapshot is wanted.
    fn stream_into(&self, stream: &Spool, primary: &mut Primary<'_>) -> anyhow::Result<()> {
        let mut acknowledged_at = None::<Instant>;
        while !self.wants_snapshot.load(Ordering::Relaxed) {
            if acknowledged_at.is_none_or(|at| at.elapsed() >= POLL) {
                primary.acknowledge(self.acknowledged(stream))?;
                acknowledged_at = Some(SystemClock.monotonic());
            }
            if stream.is_full() {
                std::thread::sleep(POLL);
                primary.heard_at = SystemClock.monotonic();
                continue;
            }
            let arrived = primary.arrived()?;
            let count = arrived.len();
            if count > 0 {
                stream.append(arrived).map_err(no_room)?;
            }
            primary.input.consume(count);
        }
        Ok(())
    }
}

pub(super) fn refusal(server: &str, reply: &str) -> anyhow::Error {
    anyhow!(Fatal(format!(
        "{server} refuses replication ({}): --follow needs a Redis or Valkey whose user has +psync +replconf +info. Most managed \
         services do not allow that; import without --follow, stop the writes, and run `quorate verify --repair --delete-extra`",
        excerpt(reply.trim_start_matches('-'))
    )))
}

/// One connection to a primary.
struct Primary<'a> {
    has_moved: &'a AtomicBool,
    input: BufReader<Box<dyn RawConnection>>,
    heard_at: Instant,
}

impl<'a> Primary<'a> {
    fn log_in(login: &ServerLogin, has_moved: &'a AtomicBool) -> anyhow::Result<Self> {
        let mut primary = Self {
            has_moved,
            input: login.connect_raw(POLL)?.0,
            heard_at: SystemClock.monotonic(),
        };
        if let Some(auth) = login.auth() {
            let reply = primary.call(&auth)?;
            if reply != "+OK" {
                bail!(Fatal(format!(
                    "{} refuses the login: {}",
                    login.name(),
                    excerpt(&reply)
                )));
            }
        }
        let reply = primary.call(&encoded(&[
            b"REPLCONF",
            b"capa",
            b"eof",
            b"capa",
            b"psync2",
        ]))?;
        if reply.starts_with("-NOPERM") {
            return Err(refusal(&login.name(), &reply));
        }
        // Valkey writes the expiry of hash fields only for a replica that can read it. Redis refuses this option.
        primary.call(&encoded(&[b"REPLCONF", b"version", b"9.1.0"]))?;
        Ok(primary)
    }

    fn send(&mut self, command: &[u8]) -> io::Result<()> {
        self.input.get_mut().write_all(command)?;
        self.input.get_mut().flush()
    }

    fn acknowledge(&mut self, offset: u64) -> io::Result<()> {
        let offset = offset.to_string();
        self.send(&encoded(&[b"REPLCONF", b"ACK", offset.as_bytes()]))
    }

    fn call(&mut self, command: &[u8]) -> anyhow::Result<String> {
        self.send(command)?;
        self.line()
    }

    /// The next line that is not empty. A primary sends empty ones while it makes a snapshot.
    fn line(&mut self) -> anyhow::Result<String> {
        let mut line = Vec::new();
        loop {
            let mut byte = [0];
            if self.arrived()?.read(&mut byte)? == 0 {
                continue;
            }
            self.input.consume(1);
            match byte {
                [b'\n'] if !line.is_empty() => {
                    return Ok(String::from_utf8_lossy(&line).into_owned());
                }
                [b'\r' | b'\n'] => {}
                [byte] if line.len() < LINE_BYTES_MAX => line.push(byte),
                _ => bail!("a reply is too long"),
            }
        }
    }

    /// Stores the snapshot in a temporary file. It has a length before it, or a mark at both ends.
    fn snapshot(&mut self) -> anyhow::Result<File> {
        let header = self.line()?;
        let mark = header.strip_prefix("$EOF:").map(str::as_bytes);
        let mut left = match (mark, header.strip_prefix('$').map(str::parse::<usize>)) {
            (Some(_), _) => usize::MAX,
            (None, Some(Ok(length))) => length,
            (None, _) => bail!("it has sent no snapshot: {}", excerpt(&header)),
        };
        let mut file = tempfile::tempfile().map_err(no_room)?;
        let mut tail = Vec::new();
        while left > 0 && mark != Some(&tail[..]) {
            let arrived = self.arrived()?;
            let part = &arrived[..arrived.len().min(left)];
            file.write_all(part).map_err(no_room)?;
            tail.extend_from_slice(&part[part.len().saturating_sub(MARK_BYTES)..]);
            tail.drain(..tail.len().saturating_sub(MARK_BYTES));
            let count = part.len();
            self.input.consume(count);
            left -= count;
        }
        Ok(file)
    }

    /// What has arrived. It is empty if nothing has within [`POLL`].
    fn arrived(&mut self) -> anyhow::Result<&[u8]> {
        ensure!(
            !self.has_moved.load(Ordering::SeqCst),
            "it is no longer the primary"
        );
        match self.input.fill_buf().map(<[u8]>::len) {
            Ok(0) => bail!("it has closed the connection"),
            Ok(_) => self.heard_at = SystemClock.monotonic(),
            Err(error)
                if !matches!(
                    error.kind(),
                    ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted
                ) =>
            {
                return Err(error.into());
            }
            Err(_) if self.heard_at.elapsed() >= SILENCE_MAX => {
                bail!("it has sent nothing for {SILENCE_MAX:?}")
            }
            Err(_) => {}
        }
        Ok(self.input.buffer())
    }
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
pub(super) fn no_room(error: io::Error) -> anyhow::Error {
    anyhow!(Fatal(format!(
        "cannot store what the source sends in {} (TMPDIR): {error}",
        std::env::temp_dir().display()
    )))
}

/// No stream ever ends here, since its first command has several bytes. A replica that has acknowledged nothing counts as
/// being at 0, where the stream of a new primary does end.
const NO_OFFSET: u64 = 1;
const POLL: Duration = Duration::from_millis(100);
/// A primary sends a `PING` every ten seconds.
const SILENCE_MAX: Duration = Duration::from_secs(30);
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

const LINE_BYTES_MAX: usize = 4 << 10;
const MARK_BYTES: usize = 40;
