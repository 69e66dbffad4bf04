//! A journal in a directory. It uses fjall, a log-structured merge tree, on its own thread.
//!
//! Why fjall and not redb: with hints of 174 bytes and a sync for each batch, fjall writes 73,000
//! hints per second in batches of 16 (redb 25,500), and 185,000 in batches of 128 (46,000). It
//! needs a third of the processor time (7.8 against 24.6 microseconds per hint), because it appends
//! to a log where redb copies the pages of a tree. After a flipped bit, neither could be opened
//! again in many of 300 trials (284 and 203). For this reason every entry can be recognised by
//! itself (see [`super::frame`]): when a database does not open, its files are searched for
//! entries, which are written to a new one.

use std::fs;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, Weak};
use std::thread;
use std::time::Duration;

use tokio::time::Instant;

use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use tracing::{error, info, warn};

use super::frame::{frame, search, tree_key, unframe};
use super::sparse::read_used;
use super::{
    Changes, Committed, Durability, Found, Journal, JournalBusy, JournalFailed, JournalHealth,
    Restore,
};
use crate::{Clock, DiskError, SystemClock};
use quorate_core::model::{Backoff, MemoryLimit, MemoryPart, MemoryShare, lock};

/// A journal in a directory; see the module documentation.
#[derive(Debug)]
pub(crate) struct LsmJournal {
    queue: Sender<Job>,
    shared: Arc<Shared>,
    /// The journal's thread, which is parked while it gathers jobs.
    worker: thread::Thread,
    /// The thread waits for this when it has read the entries: see [`Self::open_later`].
    restore: Option<Sender<Restore>>,
}

/// Shows whether the thread of a journal still has the database open.
#[derive(Debug)]
pub(crate) struct JournalThread(Weak<Shared>);

impl JournalThread {
    pub(crate) fn has_ended(&self) -> bool {
        self.0.strong_count() == 0
    }
}

#[derive(Debug, Default)]
struct Shared {
    health: Mutex<JournalHealth>,
    queued_bytes: AtomicUsize,
    /// Unset: there is no memory limit.
    queued_max: OnceLock<MemoryPart>,
    wants_compaction: AtomicBool,
}

struct Job {
    changes: Changes,
    durability: Durability,
    done: Committed,
    bytes: usize,
}

/// The state of the journal's thread.
struct Worker {
    dir: PathBuf,
    /// Dropped before `shared`: see [`JournalThread`].
    tree: Option<Tree>,
    shared: Arc<Shared>,
    /// Something was written but is not synced yet.
    unsynced_since: Option<Instant>,
    /// Until then, jobs that are [`Durability::SyncedSoon`] wait for others.
    gather_until: Instant,
    /// About how many bytes the next start has to read, obsolete entries included.
    written_bytes: usize,
    /// When to reopen the database after a failure, and how long to wait before the next attempt.
    retry_at: Instant,
    retry_after: Backoff,
}

struct Tree {
    database: Database,
    entries: Keyspace,
}

/// Why a database could not be opened.
enum OpenError {
    /// Another process has it open.
    Locked,
    /// The disk returns errors. The data on it may be intact.
    Disk(String),
    /// The data on the disk is damaged.
    Damaged(String),
}

impl LsmJournal {
    /// Opens the journal in this directory, which contains nothing else, or creates it. This
    /// succeeds even if the journal cannot be written: then its health contains the error, and it
    /// retries.
    ///
    /// # Errors
    /// If another process has it open.
    pub(crate) fn open(dir: PathBuf) -> Result<(Self, Found), DiskError> {
        let mut worker = Worker::new(dir);
        let found = worker.start()?;
        Ok((Self::spawn(worker, |_| {})?, found))
    }

    /// Opens the journal like `open`, but returns at once.
    ///
    /// The journal's thread calls `until_closed`, which waits for another process to close the database, and then reads it:
    /// see [`Journal::restore_later`].
    ///
    /// # Errors
    /// If there is no thread for it.
    pub(crate) fn open_later(
        dir: PathBuf,
        until_closed: impl FnOnce() + Send + 'static,
    ) -> Result<Self, DiskError> {
        let (restore, restore_rx) = channel::<Restore>();
        let journal = Self::spawn(Worker::new(dir), move |worker| {
            until_closed();
            let found = worker.start().unwrap_or_else(|error| {
                worker.fail(&error.to_string());
                Files::search(&worker.dir).found
            });
            // An error: the journal was dropped.
            if let Ok(restore) = restore_rx.recv() {
                restore(found);
            }
        })?;
        Ok(Self {
            restore: Some(restore),
            ..journal
        })
    }

    /// Starts the thread, which calls `first` before any commit.
    fn spawn(
        mut worker: Worker,
        first: impl FnOnce(&mut Worker) + Send + 'static,
    ) -> Result<Self, DiskError> {
        let shared = Arc::clone(&worker.shared);
        let (queue, jobs) = channel();
        let name = "journal".to_owned();
        let dir = worker.dir.clone();
        let spawned = thread::Builder::new()
            .name(name)
            .spawn(move || {
                first(&mut worker);
                worker.run(&jobs);
            })
            .map_err(|cause| DiskError {
                action: "start a thread for",
                path: dir,
                cause,
            })?;
        let worker = spawned.thread().clone();
        Ok(Self {
            queue,
            shared,
            worker,
            restore: None,
        })
    }

    pub(crate) fn thread(&self) -> JournalThread {
        JournalThread(Arc::downgrade(&self.shared))
    }
}

impl Journal for LsmJournal {
    fn commit(
        &self,
        changes: Changes,
        durability: Durability,
        done: Committed,
    ) -> Result<(), JournalBusy> {
        let bytes = changes.bytes();
        let part = self.shared.queued_max.get();
        let queued_max = part.map_or(JOURNAL_QUEUE_BYTES_MAX, MemoryPart::bytes);
        if self.shared.queued_bytes.load(Ordering::Relaxed) + bytes > queued_max {
            return Err(JournalBusy);
        }
        let queued = self.shared.queued_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let job = Job {
            changes,
            durability,
            done,
            bytes,
        };
        // Cannot fail: the thread runs until this end of the queue is dropped.
        self.queue.send(job).map_err(|_| JournalBusy)?;
        if durability == Durability::Synced || queued >= GROUP_BYTES_MAX {
            self.worker.unpark();
        }
        Ok(())
    }

    fn restore_later(&self, restore: Restore) -> bool {
        let to_thread = self.restore.as_ref();
        to_thread.is_some_and(|to_thread| to_thread.send(restore).is_ok())
    }

    fn limit_memory(&self, limit: &Arc<MemoryLimit>) {
        // As much as the hints may take: all of them are queued when the journal is written again.
        let part = || MemoryPart::new(limit, MemoryShare::Hints, JOURNAL_QUEUE_BYTES_MAX);
        self.shared.queued_max.get_or_init(part);
    }

    fn compact(&self) {
        self.shared.wants_compaction.store(true, Ordering::Relaxed);
    }

    fn health(&self) -> JournalHealth {
        self.shared.health().clone()
    }
}

impl Shared {
    fn health(&self) -> MutexGuard<'_, JournalHealth> {
        lock(&self.health)
    }
}

impl Worker {
    fn new(dir: PathBuf) -> Self {
        Self {
            dir,
            tree: None,
            shared: Arc::default(),
            unsynced_since: None,
            gather_until: SystemClock.monotonic(),
            written_bytes: 0,
            retry_at: SystemClock.monotonic(),
            retry_after: BACKOFF,
        }
    }

    /// Opens the existing database, and repairs it if it is damaged.
    fn start(&mut self) -> Result<Found, DiskError> {
        let mut found = Found::default();
        let before = Files::search(&self.dir);
        let mut damaged = before.damaged;
        self.written_bytes = before.bytes;
        // An earlier process was interrupted while it moved these entries to a new database. Read them first: that one
        // is probably damaged, and its repair replaces them.
        let aside = self.aside();
        let mut interrupted = Files::search(&aside).found.entries;
        let mut rescued = Found::default();
        match open(&self.dir) {
            Ok(tree) => match tree.entries(&mut found) {
                Ok(unreadable) => {
                    damaged = damaged.max(unreadable);
                    rescued = before.cut_off();
                    if found.bytes() + KEPT_BYTES < before.bytes / 4 {
                        // Nearly all of it is obsolete: the rest is written to a new database.
                        drop(tree);
                        found.entries.append(&mut rescued.entries);
                        info!(dir = %self.dir.display(), bytes = before.bytes, left = found.bytes(), "rewriting the journal, most of it is obsolete");
                        self.recreate(&found);
                    } else {
                        self.tree = Some(tree);
                    }
                }
                Err(why) => {
                    drop(tree);
                    found = before.found;
                    self.log_damage(&why, &found);
                    self.recreate(&found);
                }
            },
            Err(OpenError::Locked) => {
                let cause = "another process has it open: two nodes cannot share a data directory";
                return Err(DiskError {
                    action: "use",
                    path: self.dir.clone(),
                    cause: io::Error::other(cause),
                });
            }
            Err(OpenError::Disk(why)) => {
                // The entries that can be read are used for this run.
                found = before.found;
                self.fail(&why);
            }
            Err(OpenError::Damaged(why)) => {
                found = before.found;
                damaged = damaged.max(1);
                self.log_damage(&why, &found);
                self.recreate(&found);
            }
        }
        rescued.entries.append(&mut interrupted);
        let is_rescued = rescued.entries.is_empty() || self.write_all(&rescued);
        if is_rescued && self.tree.is_some() && aside.exists() {
            remove(&aside);
        }
        found.entries.extend(rescued.entries);
        if damaged > 0 {
            warn!(dir = %self.dir.display(), damaged, "ignored damaged entries of the journal");
        }
        self.shared.health().damaged = damaged;
        Ok(found)
    }

    fn log_damage(&self, why: &str, found: &Found) {
        error!(dir = %self.dir.display(), why, intact = found.entries.len(), "the journal is damaged: creating a new one with the intact entries");
    }

    /// Moves the database aside and creates a new one with these entries.
    fn recreate(&mut self, found: &Found) {
        let aside = self.aside();
        if aside.exists() {
            remove(&aside);
        }
        if let Err(cause) = fs::rename(&self.dir, &aside) {
            return self.fail(&cause.to_string());
        }
        match open(&self.dir) {
            Ok(tree) => self.tree = Some(tree),
            Err(error) => return self.fail(&error.to_string()),
        }
        self.written_bytes = found.bytes();
        if self.write_all(found) {
            remove(&aside);
        }
    }

    /// Writes the entries to a new database, if they are few and nearly all of the present one is obsolete.
    fn compact(&mut self) {
        if self.written_bytes < COMPACTED_BYTES_MIN {
            return;
        }
        // They are copied, and the memory of the node may be full.
        let bytes_max = (self.written_bytes / 4).min(KEPT_BYTES);
        let tree = self.tree.as_ref();
        if let Some(found) = tree.and_then(|tree| tree.entries_within(bytes_max)) {
            self.tree = None;
            self.recreate(&found);
        }
    }

    /// Writes entries and syncs them. Returns whether this succeeded.
    fn write_all(&mut self, found: &Found) -> bool {
        let Some(tree) = &self.tree else { return false };
        let changes = Changes {
            puts: found.entries.clone(),
            removes: Vec::new(),
        };
        match tree.write(vec![changes], true) {
            Ok(()) => true,
            Err(why) => {
                self.fail(&why);
                false
            }
        }
    }

    fn run(mut self, jobs: &Receiver<Job>) {
        loop {
            let next = match self.unsynced_since {
                Some(since) => {
                    let waited = SystemClock.monotonic().saturating_duration_since(since);
                    match SYNC_INTERVAL.checked_sub(waited) {
                        Some(left) => jobs.recv_timeout(left),
                        // There may always be another job: the interval must not depend on that.
                        None => Err(RecvTimeoutError::Timeout),
                    }
                }
                None => jobs.recv().map_err(|_| RecvTimeoutError::Disconnected),
            };
            match next {
                Ok(job) => self.commit(job, jobs),
                Err(RecvTimeoutError::Timeout) => self.sync(),
                Err(RecvTimeoutError::Disconnected) => {
                    self.sync();
                    return;
                }
            }
        }
    }

    /// A job, and the following ones that can share its sync.
    fn gather(&self, first: Job, jobs: &Receiver<Job>) -> Vec<Job> {
        let is = |job: &Job, durability| job.durability == durability;
        let mut group = Vec::new();
        let mut bytes = 0;
        let mut may_wait = false;
        let mut is_urgent = false;
        let mut next = Some(first);
        while let Some(job) = next {
            bytes += job.bytes;
            may_wait |= is(&job, Durability::SyncedSoon);
            is_urgent |= is(&job, Durability::Synced);
            group.push(job);
            next = match may_wait && !is_urgent {
                _ if bytes >= GROUP_BYTES_MAX => None,
                true => self.next_to_gather(jobs),
                false => jobs.try_recv().ok(),
            };
        }
        group
    }

    /// The next job that arrives before `gather_until`. It does not wait on the queue, because then each job would wake
    /// this thread, and take the processor from requests.
    fn next_to_gather(&self, jobs: &Receiver<Job>) -> Option<Job> {
        loop {
            let now = SystemClock.monotonic();
            match jobs.try_recv() {
                Err(TryRecvError::Empty) if now < self.gather_until => {
                    thread::park_timeout(self.gather_until - now);
                }
                received => return received.ok(),
            }
        }
    }

    /// Commits a job, and all others that are queued, with one sync.
    fn commit(&mut self, first: Job, jobs: &Receiver<Job>) {
        let mut group = self.gather(first, jobs);
        let bytes: usize = group.iter().map(|job| job.bytes).sum();
        let is_synced = group
            .iter()
            .any(|job| job.durability != Durability::Written);
        if is_synced {
            self.gather_until = SystemClock.monotonic() + GATHER_MAX;
        }
        if self.tree.is_none() {
            self.open_again();
        }
        let changes = group.iter_mut().map(|job| std::mem::take(&mut job.changes));
        let result = match &self.tree {
            Some(tree) => tree.write(changes.collect(), is_synced),
            None => Err(String::new()),
        };
        let outcome = match result {
            Ok(()) => {
                self.retry_after = BACKOFF;
                let since = self
                    .unsynced_since
                    .unwrap_or_else(|| SystemClock.monotonic());
                self.unsynced_since = (!is_synced).then_some(since);
                Ok(())
            }
            Err(why) => {
                if !why.is_empty() {
                    self.fail(&why);
                }
                self.shared.health().failures += group.len() as u64;
                Err(JournalFailed)
            }
        };
        self.shared.queued_bytes.fetch_sub(bytes, Ordering::Relaxed);
        self.written_bytes = self.written_bytes.saturating_add(bytes);
        if self.shared.wants_compaction.swap(false, Ordering::Relaxed) {
            self.compact();
        }
        for job in group {
            (job.done)(outcome);
        }
    }

    fn sync(&mut self) {
        self.unsynced_since = None;
        if let Some(tree) = &self.tree
            && let Err(why) = tree.sync()
        {
            self.fail(&why);
        }
    }

    /// After a failed write the state on disk is unknown (Rebello et al., *Can Applications Recover
    /// from fsync Failures?*, 2020). So the database is closed and must be opened again before the
    /// next write.
    fn fail(&mut self, why: &str) {
        error!(dir = %self.dir.display(), why, "the journal cannot be written");
        self.shared.health().error = Some(why.to_owned());
        let tree = self.tree.take();
        drop(catch_unwind(AssertUnwindSafe(|| drop(tree))));
    }

    /// Tries to reopen the database after a failure, but not too often.
    fn open_again(&mut self) {
        let now = SystemClock.monotonic();
        if now < self.retry_at {
            return;
        }
        self.retry_at = now + self.retry_after.take();
        let opened = match open(&self.dir) {
            Err(OpenError::Damaged(why)) => {
                // The user of the journal has all entries in memory and writes them again.
                warn!(dir = %self.dir.display(), why, "the journal is damaged: creating a new one");
                remove(&self.dir);
                open(&self.dir)
            }
            opened => opened,
        };
        match opened {
            Ok(tree) => {
                info!(dir = %self.dir.display(), "the journal can be written again");
                self.tree = Some(tree);
                let mut health = self.shared.health();
                health.error = None;
                health.generation += 1;
            }
            Err(error) => self.shared.health().error = Some(error.to_string()),
        }
    }

    fn aside(&self) -> PathBuf {
        self.dir.with_extension("damaged")
    }
}

impl Tree {
    /// Reads all intact entries and returns the number of damaged ones. Fails if the database
    /// cannot be read completely.
    fn entries(&self, found: &mut Found) -> Result<u64, String> {
        let read = || {
            let mut damaged = 0;
            for entry in self.entries.iter() {
                let value = entry.value()?;
                match unframe(&value) {
                    Some((key, value)) => found.entries.push((key.to_vec(), value.to_vec())),
                    None => damaged += 1,
                }
            }
            Ok(damaged)
        };
        unwinding(read)
    }

    /// All entries. `None`: they have more than this many bytes, or not all of them can be read.
    fn entries_within(&self, bytes_max: usize) -> Option<Found> {
        let read = || {
            let mut found = Found::default();
            let mut bytes = 0;
            for entry in self.entries.iter() {
                let framed = entry.value()?;
                bytes += framed.len();
                let Some((key, value)) = unframe(&framed).filter(|_| bytes <= bytes_max) else {
                    return Ok(None);
                };
                found.entries.push((key.to_vec(), value.to_vec()));
            }
            Ok(Some(found))
        };
        unwinding(read).ok().flatten()
    }

    /// Writes changes atomically.
    fn write(&self, changes: Vec<Changes>, is_synced: bool) -> Result<(), String> {
        let write = || {
            let mut batch = self.database.batch();
            for Changes { puts, removes } in changes {
                for (key, value) in puts {
                    let framed = frame(&key, &value);
                    // It may have megabytes, and the database makes two more copies.
                    drop(value);
                    batch.insert(&self.entries, &*tree_key(&key), framed);
                }
                for key in removes {
                    batch.remove(&self.entries, &*tree_key(&key));
                }
            }
            if batch.is_empty() {
                // Nothing to write, but earlier changes must be synced.
                return match is_synced {
                    true => self.database.persist(PersistMode::SyncData),
                    false => Ok(()),
                };
            }
            let mode = if is_synced {
                PersistMode::SyncData
            } else {
                PersistMode::Buffer
            };
            batch.durability(Some(mode)).commit()
        };
        unwinding(write)
    }

    fn sync(&self) -> Result<(), String> {
        unwinding(|| self.database.persist(PersistMode::SyncData))
    }
}

fn open(dir: &Path) -> Result<Tree, OpenError> {
    let open = || {
        fs::create_dir_all(dir)?;
        let database = Database::builder(dir)
            .worker_threads(1)
            .cache_size(CACHE_BYTES)
            .max_journaling_size(LOG_BYTES_MAX)
            .open()?;
        let options = || KeyspaceCreateOptions::default().max_memtable_size(MEMTABLE_BYTES);
        let entries = database.keyspace(KEYSPACE, options)?;
        Ok(Tree { database, entries })
    };
    match catch_unwind(AssertUnwindSafe(open)) {
        Ok(Ok(tree)) => Ok(tree),
        Ok(Err(fjall::Error::Locked)) => Err(OpenError::Locked),
        Ok(Err(error)) => {
            let text = error.to_string();
            Err(match io_error(&error) {
                Some(io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
                | Some(io::ErrorKind::InvalidData | io::ErrorKind::InvalidInput)
                | None => OpenError::Damaged(text),
                Some(_) => OpenError::Disk(text),
            })
        }
        Err(_panic) => Err(OpenError::Damaged("the database panicked".to_owned())),
    }
}

/// Damaged files can make the database panic. This converts a panic to an error.
fn unwinding<T>(work: impl FnOnce() -> fjall::Result<T>) -> Result<T, String> {
    match catch_unwind(AssertUnwindSafe(work)) {
        Ok(result) => result.map_err(|error| error.to_string()),
        Err(_panic) => Err("the database panicked".to_owned()),
    }
}

fn io_error(error: &(dyn std::error::Error + 'static)) -> Option<io::ErrorKind> {
    let mut next = Some(error);
    while let Some(error) = next {
        if let Some(io) = error.downcast_ref::<io::Error>() {
            return Some(io.kind());
        }
        next = error.source();
    }
    None
}

/// The entries found in the files of a database, which need not be intact.
#[derive(Default)]
struct Files {
    /// Ordered from tables to logs and from old to new: of several versions of an entry, the newest
    /// comes last.
    found: Found,
    damaged: u64,
    bytes: usize,
    /// The log files with their content, [`LOG_BYTES_MAX`] at most together.
    logs: Vec<(PathBuf, Vec<u8>)>,
}

impl Files {
    fn search(dir: &Path) -> Self {
        let mut paths = Vec::new();
        list(dir, &mut paths);
        paths.sort_by_key(|path| {
            let number = path.file_stem().and_then(|stem| stem.to_str());
            let number = number.and_then(|stem| stem.parse::<u64>().ok());
            (is_log(path), number, path.clone())
        });
        let mut files = Self::default();
        for path in paths {
            match read_used(&path) {
                Ok(bytes) => {
                    files.bytes += bytes.len();
                    files.damaged += search_bytes(&bytes, &mut files.found);
                    if is_log(&path) {
                        files.logs.push((path, bytes));
                    }
                }
                Err(error) => warn!(file = %path.display(), %error, "cannot read"),
            }
        }
        files
    }

    /// The entries that the database has truncated from its logs since then. It takes a damaged
    /// part for an incomplete write at the end, but there can be intact entries behind it.
    fn cut_off(&self) -> Found {
        let mut cut = Found::default();
        for (path, before) in &self.logs {
            let Ok(now) = fs::metadata(path) else {
                continue;
            };
            let kept = usize::try_from(now.len()).unwrap_or(usize::MAX);
            if let Some(tail) = before.get(kept..) {
                search_bytes(tail, &mut cut);
            }
        }
        cut
    }
}

fn search_bytes(bytes: &[u8], found: &mut Found) -> u64 {
    search(bytes, |key, value| {
        found.entries.push((key.to_vec(), value.to_vec()));
    })
}

fn is_log(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "jnl")
}

fn list(dir: &Path, files: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(dir) else {
        return;
    };
    for entry in entries.flatten() {
        match entry.file_type() {
            Ok(kind) if kind.is_dir() => list(&entry.path(), files),
            Ok(kind) if kind.is_file() => files.push(entry.path()),
            _ => {}
        }
    }
}

fn remove(dir: &Path) {
    if let Err(error) = fs::remove_dir_all(dir) {
        warn!(dir = %dir.display(), %error, "cannot remove");
    }
}

impl std::fmt::Display for OpenError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Locked => f.write_str("another process has it open"),
            Self::Disk(why) | Self::Damaged(why) => f.write_str(why),
        }
    }
}

const KEYSPACE: &str = "entries";
/// A small cache is enough: entries are read only once, at the start.
const CACHE_BYTES: u64 = 1 << 20;
const MEMTABLE_BYTES: u64 = 8 << 20;
/// The minimum that the database accepts.
const LOG_BYTES_MAX: u64 = 64 << 20;
/// Added to the size of the remaining entries when deciding whether to rewrite a journal, so that
/// small ones are not rewritten.
const KEPT_BYTES: usize = 1 << 20;
/// To read less takes a few milliseconds.
const COMPACTED_BYTES_MIN: usize = 64 << 10;
/// How much may be queued for the disk, unless the memory limit allows less.
pub const JOURNAL_QUEUE_BYTES_MAX: usize = 64 << 20;
const GROUP_BYTES_MAX: usize = 4 << 20;
/// The maximum memory of a journal besides its queue: the cache, and two tables (one is being written).
pub const JOURNAL_BYTES_MAX: u64 = CACHE_BYTES + 2 * MEMTABLE_BYTES;
/// With the sync itself, still less than the 25 ms after which a coordinator asks another stand-in.
const GATHER_MAX: Duration = Duration::from_millis(15);
const SYNC_INTERVAL: Duration = Duration::from_millis(200);
const BACKOFF: Backoff = Backoff::millis(1_000, 10_000);

#[cfg(test)]
mod tests;
