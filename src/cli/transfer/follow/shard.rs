//! Writes the snapshot and the stream of one primary to the cluster.

use std::io::ErrorKind;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::Receiver;
use std::time::Duration;

use anyhow::{bail, ensure};
use tokio::time::Instant;

use super::REPAIRS_BYTES_MAX;
use super::batch::{CLOCKS_APART_MS, WriteBatch};
use super::copier::Copier;
use super::effect::{Effect, Replayable};
use super::expiries::ExpiryChange;
use super::job::{CaughtUp, Job, Lag, Track};
use super::known_keys::KeyFile;
use super::link::{Session, no_room};
use super::repairs::RepairState;
use super::spool::Spool;
use super::stream::{StreamCommands, StreamWrite};
use crate::cli::transfer::scope::Key;
use crate::cli::transfer::source::SLOTS_HAVE_MOVED;
use crate::cli::transfer::write_gate::LATE_MAX;
use quorate_core::model::lock;
use quorate_env::{Clock, SystemClock};

/// The work for one primary.
pub(super) struct Shard<'a> {
    job: &'a Job,
    track: &'a Track,
    copier: Copier<'a>,
    batch: WriteBatch,
    /// Since when keys wait to be copied, and before which time that does not happen.
    wanted_since: Option<Instant>,
    next_copy: Instant,
    deferred_until: Instant,
    /// Whether an expiry was ever copied. It may come too late for a key that is renamed.
    has_copied_expiries: bool,
    /// How many snapshots were needed since the stream was last applied to its end.
    snapshots: u32,
    /// The counts of the job and of the link, as far as they are dealt with.
    losses: u64,
    branches: u64,
}

impl Shard<'_> {
    /// Follows the primary. It returns only with an error.
    pub(super) fn run(
        job: &Job,
        track: &Track,
        sessions: &Receiver<Session>,
        replaced: KeyFile,
    ) -> anyhow::Result<CaughtUp> {
        let mut out = job;
        let now = SystemClock.monotonic();
        let mut shard = Shard {
            job,
            track,
            copier: Copier::new(job, &track.link, replaced, &mut out)?,
            batch: WriteBatch::default(),
            wanted_since: None,
            next_copy: now,
            deferred_until: now,
            has_copied_expiries: false,
            snapshots: 0,
            losses: 0,
            branches: 0,
        };
        loop {
            let Session { snapshot, stream } = sessions.recv()?;
            let losses = job.losses.load(Ordering::SeqCst);
            let is_for_loss = std::mem::replace(&mut shard.losses, losses) != losses;
            shard.snapshots += u32::from(!is_for_loss);
            ensure!(
                shard.snapshots <= SNAPSHOTS_MAX,
                "it cannot keep up with {}: raise repl-backlog-size and client-output-buffer-limit there, or import with --match in parts",
                track.link.primary().name()
            );
            *lock(&track.lag) = Lag::CopyingSnapshot;
            shard.batch = WriteBatch::default();
            shard.await_late_writes();
            shard.copier.load(&snapshot)?;
            let database = snapshot.stream_database()?;
            drop(snapshot);
            shard.apply(&stream, database)?;
            *lock(&track.lag) = Lag::AwaitingSnapshot;
            track.link.restart(&stream);
            let name = track.link.primary().name();
            job.say(&format!("{name} has to be copied again"));
        }
    }

    /// Returns when a new snapshot is needed. `database`: the one that is selected at the start of the stream.
    fn apply(&mut self, stream: &Arc<Spool>, database: u32) -> anyhow::Result<()> {
        let mut commands = StreamCommands::new(&**stream, stream.applied(), database);
        loop {
            // The goal first: one that was set after a loss must not be met with the keys from before it.
            let goal = lock(&self.track.goal).clone();
            if stream.is_closed() || self.job.losses.load(Ordering::SeqCst) != self.losses {
                return Ok(());
            }
            if let Some((attempt, goal)) = goal
                && let Some(present) = self.track.link.stream_of(&goal.history)
                && Arc::ptr_eq(&present, stream)
                && commands.offset() >= goal.offset
            {
                self.settle(attempt)?;
                continue;
            }
            if !self.fill_batch(stream, &mut commands)? {
                return Ok(());
            }
            let is_at_end = !self.batch.is_full();
            self.send_batch()?;
            stream.on_applied(commands.offset());
            if is_at_end && !self.track.link.is_broken() {
                self.snapshots = 0;
                let time = SystemClock.wall().0.saturating_sub(DELAY_MAX_MS);
                self.copier.ledger.expiries.on_caught_up(time);
            }
            self.repair(commands.offset())?;
        }
    }

    /// Takes the commands that have arrived. Returns `false` if a new snapshot is needed.
    fn fill_batch(
        &mut self,
        stream: &Spool,
        commands: &mut StreamCommands<&Spool>,
    ) -> anyhow::Result<bool> {
        let mut wait = IDLE_WAIT;
        while !self.batch.is_full()
            && (commands.has_input() || stream.await_input(std::mem::take(&mut wait)))
        {
            let group = match commands.next_group() {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => return Ok(false),
                group => group?,
            };
            self.notice_failover();
            if !self.add(group)? {
                return Ok(false);
            }
            wait = Duration::ZERO;
        }
        Ok(true)
    }

    /// Does what was put off, once the stream has reached a goal. Then it writes no more, so that the import can end.
    fn settle(&mut self, attempt: u32) -> anyhow::Result<()> {
        if lock(&self.track.reached).is_some_and(|(reached, _)| reached == attempt) {
            std::thread::sleep(IDLE_WAIT);
            return Ok(());
        }
        self.notice_failover();
        self.copier
            .repairs
            .want_again(|state| matches!(state, RepairState::Deferred | RepairState::Refused));
        self.copy_wanted()?;
        self.copier.align_groups()?;
        self.copy_wanted()?;
        if self.copier.repairs.wanted() == 0 {
            *lock(&self.track.reached) = Some((attempt, self.copier.missing()));
        } else {
            self.next_copy = SystemClock.monotonic() + COPY_PAUSE;
        }
        Ok(())
    }

    /// What was read from the former primary may contain writes that the new one has never had.
    fn notice_failover(&mut self) {
        let branches = self.track.link.branches();
        if std::mem::replace(&mut self.branches, branches) != branches {
            let repairs = &mut self.copier.repairs;
            repairs.want_again(|state| state.read_before().is_some());
        }
    }

    /// Takes a command or a transaction. Returns `false` if only a new snapshot can show its effect.
    fn add(&mut self, group: Vec<StreamWrite>) -> anyhow::Result<bool> {
        self.job
            .writes
            .fetch_add(group.len() as u64, Ordering::Relaxed);
        self.batch.begin_group();
        let now = SystemClock.wall().0;
        for mut write in group {
            match Effect::of(&mut write, now) {
                Effect::Replay(replay) => self.replay(&write, replay, now)?,
                Effect::Copy(keys) => self.miss(&keys, write.end, true),
                Effect::Unknown => {
                    let keys = self.copier.keys_of(&write)?;
                    self.miss(&keys, write.end, false);
                }
                Effect::Flush(database) => {
                    self.send_batch()?;
                    self.await_late_writes();
                    self.copier.delete_written(database)?;
                }
                Effect::Resync => return Ok(false),
                Effect::Reshard => bail!(SLOTS_HAVE_MOVED),
            }
        }
        Ok(true)
    }

    fn replay(&mut self, write: &StreamWrite, replay: Replayable, now: u64) -> anyhow::Result<()> {
        let Replayable { keys, expiry, .. } = &replay;
        let replaces = matches!(expiry, ExpiryChange::Replaced(_));
        let mut has_extra = false;
        for key in keys.iter().filter(|key| self.job.take_extra(key)) {
            has_extra = true;
            self.copier.ledger.written.add(key).map_err(no_room)?;
        }
        if (has_extra && !replaces) || !keys.iter().all(|key| self.copier.can_replay(key)) {
            self.miss(keys, write.end, replaces);
            return Ok(());
        }
        // A batch keeps the order only within each database.
        let spans_databases = keys.iter().any(|key| key.database != write.database);
        if spans_databases {
            self.send_batch()?;
        }
        if !self.copier.repairs.admits(keys, write.end, replaces) {
            return Ok(());
        }
        self.note(write, &replay, now)?;
        let doubtful_from = self.copier.ledger.expiries.on_command(keys, expiry);
        self.batch.push(write, replay.keys, doubtful_from);
        if spans_databases {
            self.send_batch()?;
        }
        Ok(())
    }

    /// Records what a command that is about to be sent leaves to be done.
    fn note(&mut self, write: &StreamWrite, replay: &Replayable, now: u64) -> anyhow::Result<()> {
        let ledger = &mut self.copier.ledger;
        let is_inherited = replay.expiry == ExpiryChange::Inherited;
        for key in &replay.keys {
            ledger.written.add(key).map_err(no_room)?;
            if write.is("XGROUP") || (is_inherited && ledger.with_groups.contains(&replay.keys[0]))
            {
                ledger.set_groups(key, true)?;
            } else if matches!(replay.expiry, ExpiryChange::Replaced(_)) {
                ledger.set_groups(key, false)?;
            }
            let may_have_lost_expiry = matches!(replay.expiry, ExpiryChange::OfFields(_))
                && (ledger.expiries).may_have_run_empty(key, now + CLOCKS_APART_MS);
            if replay.is_relative
                || may_have_lost_expiry
                || (is_inherited && self.has_copied_expiries)
            {
                self.has_copied_expiries = true;
                let repairs = &mut self.copier.repairs;
                repairs.set(key.clone(), RepairState::ExpiryWanted);
            }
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

    fn copy_wanted(&mut self) -> anyhow::Result<()> {
        if self.copier.repairs.wanted() == 0 {
            return Ok(());
        }
        self.await_late_writes();
        self.copier.copy_wanted()
    }

    fn await_late_writes(&self) {
        while let Some(wait) = self
            .next_copy
            .checked_duration_since(SystemClock.monotonic())
        {
            std::thread::sleep(wait);
        }
    }

    /// Copies the keys that need it, if that is due.
    fn repair(&mut self, applied: u64) -> anyhow::Result<()> {
        let now = SystemClock.monotonic();
        self.notice_failover();
        if now >= self.deferred_until {
            self.deferred_until = now + DEFERRED_FOR;
            let repairs = &mut self.copier.repairs;
            repairs.want_again(|state| state == RepairState::Deferred);
        }
        let is_crowded = self.copier.repairs.bytes() >= REPAIRS_BYTES_MAX;
        if now >= self.next_copy || is_crowded {
            self.copy_wanted()?;
            self.copier.repairs.retire(applied);
            // The stream gets at least half of the time.
            self.next_copy = SystemClock.monotonic() + now.elapsed().max(COPY_PAUSE);
            if self.copier.repairs.bytes() >= REPAIRS_BYTES_MAX {
                bail!(
                    "too many keys of {} are skipped or have to be copied again: import it with --match in parts",
                    self.track.link.primary().name()
                );
            }
        }
        self.wanted_since =
            (self.copier.repairs.wanted() > 0).then(|| self.wanted_since.unwrap_or(now));
        *lock(&self.track.lag) =
            Lag::Behind(self.wanted_since.map_or_default(|since| since.elapsed()));
        Ok(())
    }
}

const IDLE_WAIT: Duration = Duration::from_millis(50);
const COPY_PAUSE: Duration = Duration::from_millis(100);
const DEFERRED_FOR: Duration = Duration::from_secs(30);
/// How long a command may be on its way from the source, if the link seems healthy.
const DELAY_MAX_MS: u64 = 60_000;
const SNAPSHOTS_MAX: u32 = 5;
