//! Writes the snapshot and the stream of one primary to the cluster.

use std::io::ErrorKind;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use anyhow::{bail, ensure};
use tokio::time::Instant;

use super::batch::WriteBatch;
use super::copier::Copier;
use super::effect::{Effect, ExpiryChange};
use super::link::{Link, Session};
use super::repairs::RepairState;
use super::spool::Spool;
use super::stream::{StreamCommands, StreamWrite};
use super::{Job, Key, LATE_MAX, Lag, REPAIRS_BYTES_MAX};
use quorate_core::model::lock;
use quorate_env::{Clock, SystemClock};

/// The work for one primary.
pub(super) struct Shard<'a> {
    job: &'a Job,
    link: &'a Link,
    lag: &'a Mutex<Lag>,
    copier: Copier<'a>,
    batch: WriteBatch,
    /// Since when keys wait to be copied, and before which time that does not happen.
    wanted_since: Option<Instant>,
    next_copy: Instant,
    /// How many snapshots were needed since the stream was last applied to its end.
    snapshots: u32,
}

/// Why a stream is no longer read.
enum End {
    CaughtUp,
    NeedsSnapshot,
}

impl Shard<'_> {
    /// Follows the primary until the user ends that. Returns how many keys and other items are missing.
    pub(super) fn run(
        job: &Job,
        link: &Link,
        sessions: &Receiver<Session>,
        lag: &Mutex<Lag>,
    ) -> anyhow::Result<u64> {
        let mut out = job;
        let mut shard = Shard {
            job,
            link,
            lag,
            copier: Copier::new(job, &link.primary, &mut out)?,
            batch: WriteBatch::default(),
            wanted_since: None,
            next_copy: SystemClock.monotonic(),
            snapshots: 0,
        };
        loop {
            let session = sessions.recv()?;
            shard.snapshots += 1;
            ensure!(
                shard.snapshots <= SNAPSHOTS_MAX,
                "it cannot keep up with {}: raise repl-backlog-size and client-output-buffer-limit there, or import with --match in parts",
                link.primary.name()
            );
            *lock(lag) = Lag::CopyingSnapshot;
            shard.batch = WriteBatch::default();
            let Session { snapshot, stream } = session;
            shard.copier.load(&snapshot)?;
            let database = snapshot.stream_database()?;
            drop(snapshot);
            match shard.apply(&stream, database)? {
                End::CaughtUp => return Ok(shard.copier.missing()),
                End::NeedsSnapshot => link.restart(&stream),
            }
            job.say(&format!("{} has to be copied again", link.primary.name()));
            *lock(lag) = Lag::AwaitingSnapshot;
        }
    }

    /// `database`: the one that is selected at the start of the stream.
    fn apply(&mut self, stream: &Arc<Spool>, database: u32) -> anyhow::Result<End> {
        let mut commands = StreamCommands::new(&**stream, stream.applied(), database);
        let mut goal = None;
        while !stream.is_closed() {
            if goal.is_none() && self.job.is_ending.load(Ordering::Relaxed) {
                let (history, offset) = self.copier.position()?;
                // A source that has restarted begins a new history, which the link is about to notice.
                goal = self.link.follows(&history, stream).then_some(offset);
            }
            if goal.is_some_and(|goal| commands.offset() >= goal) {
                self.copier
                    .repairs
                    .want_again(|state| state == RepairState::Refused);
                self.copier.copy_wanted(self.next_copy)?;
                return Ok(End::CaughtUp);
            }
            let mut wait = IDLE_WAIT;
            while !self.batch.is_full()
                && (commands.has_input() || stream.await_input(std::mem::take(&mut wait)))
            {
                let group = match commands.next_group() {
                    Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                        return Ok(End::NeedsSnapshot);
                    }
                    group => group?,
                };
                if !self.add(group)? {
                    return Ok(End::NeedsSnapshot);
                }
                wait = Duration::ZERO;
            }
            let is_at_end = !self.batch.is_full();
            self.send_batch()?;
            stream.on_applied(commands.offset());
            if is_at_end && !self.link.is_broken() {
                self.snapshots = 0;
                self.copier
                    .expiries
                    .on_caught_up(SystemClock.wall().0.saturating_sub(DELAY_MAX_MS));
            }
            self.repair(commands.offset())?;
        }
        Ok(End::NeedsSnapshot)
    }

    /// Takes a command or a transaction. Returns `false` if only a new snapshot can show its effect.
    fn add(&mut self, group: Vec<StreamWrite>) -> anyhow::Result<bool> {
        self.job
            .writes
            .fetch_add(group.len() as u64, Ordering::Relaxed);
        self.batch.begin_group();
        for write in group {
            match Effect::of(&write) {
                Effect::Replay(keys, expiry) => self.replay(write, keys, expiry)?,
                Effect::Copy(keys) => self.miss(&keys, write.end, true),
                Effect::Unknown => {
                    let keys = self.copier.keys_of(&write)?;
                    self.miss(&keys, write.end, false);
                }
                Effect::Flush(database) => {
                    self.send_batch()?;
                    self.copier.delete_written(database)?;
                }
                Effect::Resync => return Ok(false),
            }
        }
        Ok(true)
    }

    fn replay(
        &mut self,
        write: StreamWrite,
        keys: Vec<Key>,
        expiry: ExpiryChange,
    ) -> anyhow::Result<()> {
        let replaces = matches!(expiry, ExpiryChange::Replaced(_));
        let others = keys
            .iter()
            .filter(|key| self.job.other_keys.take(key))
            .count();
        if (others > 0 && !replaces) || !keys.iter().all(|key| self.copier.can_replay(key)) {
            self.miss(&keys, write.end, replaces);
        } else if self.copier.repairs.admits(&keys, write.end, replaces) {
            keys.iter()
                .try_for_each(|key| self.copier.written.add(key))?;
            let doubtful_from = self.copier.expiries.on_command(&keys, expiry);
            self.batch.push(&write, keys, doubtful_from);
        }
        Ok(())
    }

    /// A command is not applied, so its keys are copied.
    fn miss(&mut self, keys: &[Key], end: u64, replaces: bool) {
        for key in keys.iter().filter(|key| self.job.scope.has(key)) {
            self.copier.repairs.on_missed(key, end, replaces);
        }
    }

    fn send_batch(&mut self) -> anyhow::Result<()> {
        let sent = std::mem::take(&mut self.batch)
            .send(&mut self.copier.target.node, &mut self.copier.repairs);
        if sent.may_arrive_late {
            // A copy must come after it.
            self.next_copy = SystemClock.monotonic() + LATE_MAX;
        }
        if sent.is_disconnected {
            self.copier.reconnect()?;
        }
        Ok(())
    }

    /// Copies the keys that need it, if that is due.
    fn repair(&mut self, applied: u64) -> anyhow::Result<()> {
        let now = SystemClock.monotonic();
        let is_crowded = self.copier.repairs.bytes() >= REPAIRS_BYTES_MAX;
        if now >= self.next_copy || is_crowded {
            self.copier.copy_wanted(self.next_copy)?;
            self.copier.repairs.retire(applied);
            // The stream gets at least half of the time.
            self.next_copy = SystemClock.monotonic() + now.elapsed().max(COPY_PAUSE);
            if self.copier.repairs.bytes() >= REPAIRS_BYTES_MAX {
                bail!(
                    "too many keys of {} are skipped or have to be copied again: import it with --match in parts",
                    self.link.primary.name()
                );
            }
        }
        self.wanted_since =
            (self.copier.repairs.wanted() > 0).then(|| self.wanted_since.unwrap_or(now));
        *lock(self.lag) = Lag::Behind(
            self.wanted_since
                .map_or(Duration::ZERO, |since| since.elapsed()),
        );
        Ok(())
    }
}

const IDLE_WAIT: Duration = Duration::from_millis(50);
const COPY_PAUSE: Duration = Duration::from_millis(100);
/// How long a command may be on its way from the source, if the link seems healthy.
const DELAY_MAX_MS: u64 = 60_000;
const SNAPSHOTS_MAX: u32 = 5;
