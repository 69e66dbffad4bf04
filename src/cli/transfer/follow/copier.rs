//! Writes whole keys to the cluster: those of a snapshot, and those that have to be copied again.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Context, ensure};
use redis::Value;
use tokio::time::Instant;

use super::expiries::Expiries;
use super::known_keys::WrittenKeys;
use super::repairs::{RepairState, Repairs};
use super::stream::StreamWrite;
use super::{Fatal, Job, Key, LATE_MAX, REPAIRS_BYTES_MAX};
use crate::cli::transfer::files::SavedKeys;
use crate::cli::transfer::key_copy::{BATCH_KEYS, DATABASES, KeyCopy, Scanned, quoted};
use crate::cli::transfer::login::ServerLogin;
use crate::cli::transfer::progress::TransferProgress;
use crate::cli::transfer::server::{RespClient, ServerRefusal, parsed};
use crate::cli::transfer::target::ImportTarget;
use crate::cli::transfer::values::ValueReader;
use quorate_core::text::excerpt;
use quorate_env::{Clock, SystemClock};

/// The connections for one primary, and what is known of its keys in the cluster.
pub(super) struct Copier<'a> {
    job: &'a Job,
    source: RespClient,
    pub(super) target: ImportTarget<'a>,
    pub(super) repairs: Repairs,
    pub(super) expiries: Expiries,
    pub(super) written: WrittenKeys,
    /// The hashes of the keys that were listed as skipped.
    listed: BTreeSet<u64>,
    /// The commands that the cluster lacks, each with the place of its key if it always has one.
    unknown: BTreeMap<Vec<u8>, Option<usize>>,
    /// The commands without keys that the cluster lacks, and that were listed as skipped.
    keyless: BTreeSet<Vec<u8>>,
    /// A `SET` of a mergeable key would add a sibling.
    has_siblings: bool,
}

impl<'a> Copier<'a> {
    pub(super) fn new(
        job: &'a Job,
        primary: &ServerLogin,
        out: &'a mut dyn Write,
    ) -> anyhow::Result<Self> {
        let mut progress = TransferProgress::new(out);
        progress.refused = Some(Vec::new());
        let node = RespClient::connect(&job.node)?;
        Ok(Self {
            job,
            source: RespClient::connect(primary)?,
            has_siblings: node.may_have_siblings(),
            target: ImportTarget::new(node, progress),
            repairs: Repairs::default(),
            expiries: Expiries::default(),
            written: WrittenKeys::new().context("cannot create a file in TMPDIR")?,
            listed: BTreeSet::new(),
            unknown: BTreeMap::new(),
            keyless: BTreeSet::new(),
        })
    }

    /// Whether commands on this key can be sent as they are.
    pub(super) fn can_replay(&self, key: &Key) -> bool {
        !self.has_siblings && key.database < DATABASES && self.job.scope.has(key)
    }

    /// How many keys and other items the cluster lacks.
    pub(super) fn missing(&self) -> u64 {
        self.repairs.keys_in(RepairState::Refused).len() as u64 + self.target.progress.skipped
    }

    /// Replaces all keys that were written by those of a snapshot.
    pub(super) fn load(&mut self, snapshot: &SavedKeys) -> anyhow::Result<()> {
        let limit = self.target.node.size_limits();
        snapshot
            .read(limit, &mut |_| Ok(()))
            .context("cannot use the snapshot")?;
        self.delete_written(None)?;
        self.persist(|this| {
            this.repairs = Repairs::default();
            this.expiries = Expiries::default();
            this.keyless.clear();
            this.target.progress.skipped = 0;
            snapshot.read(limit, &mut |scanned| {
                let key = key_of(&scanned);
                if key.as_ref().is_some_and(|key| !this.job.scope.has(key)) {
                    return Ok(());
                }
                this.job
                    .keys
                    .fetch_add(key.is_some().into(), Ordering::Relaxed);
                store(
                    scanned,
                    this.job,
                    &mut this.target,
                    &mut this.expiries,
                    &mut this.written,
                )?;
                this.note_refused()
            })?;
            this.target.flush()?;
            this.note_refused()
        })
    }

    /// Deletes the keys that were written to one database, or to all.
    pub(super) fn delete_written(&mut self, database: Option<u32>) -> anyhow::Result<()> {
        let kept = self.persist(|this| {
            let mut kept = WrittenKeys::new()?;
            let mut keys = Vec::new();
            this.written.visit(|key| {
                if database.is_some_and(|only| only != key.database) {
                    return Ok(kept.add(&key)?);
                }
                keys.push(key);
                if keys.len() >= DELETED_AT_ONCE {
                    delete(std::mem::take(&mut keys), &mut this.target)?;
                }
                Ok(())
            })?;
            delete(keys, &mut this.target)?;
            Ok(kept)
        })?;
        self.written = kept;
        // Copies may be of a later time than the flush.
        self.repairs.want_again(|_| true);
        Ok(())
    }

    /// Copies the keys that need it, not before this time.
    pub(super) fn copy_wanted(&mut self, not_before: Instant) -> anyhow::Result<()> {
        if self.repairs.wanted() == 0 {
            return Ok(());
        }
        while SystemClock.monotonic() < not_before {
            std::thread::park_timeout(PAUSE);
        }
        let wanted = self.repairs.keys_in(RepairState::Wanted);
        let of_databases = wanted.chunk_by(|one, other| one.database == other.database);
        for keys in of_databases.flat_map(|keys| keys.chunks(BATCH_KEYS)) {
            self.persist(|this| this.copy(keys))?;
        }
        Ok(())
    }

    /// Copies keys of one database.
    fn copy(&mut self, keys: &[Key]) -> anyhow::Result<()> {
        let (_, before) = self.read_position()?;
        let mut gone = BTreeSet::from_iter(keys.iter().cloned());
        let names = keys.iter().map(|key| key.name.clone()).collect();
        let mut reader = ValueReader::new(&mut self.source, self.target.node.size_limits())?;
        reader.read_keys(keys[0].database, names, &mut |scanned| {
            if let Some(key) = key_of(&scanned) {
                gone.remove(&key);
            }
            store(
                scanned,
                self.job,
                &mut self.target,
                &mut self.expiries,
                &mut self.written,
            )
        })?;
        let (_, after) = self.read_position()?;
        for key in &gone {
            self.job.other_keys.take(key);
            self.expiries.set(key, None, None);
        }
        delete(Vec::from_iter(gone), &mut self.target)?;
        for key in keys {
            self.repairs
                .set(key.clone(), RepairState::Copied { before, after });
        }
        self.note_refused()
    }

    /// Lists the keys that the cluster has refused, each once. An older value must not pass for theirs.
    fn note_refused(&mut self) -> anyhow::Result<()> {
        let refused = self.target.progress.refused.as_mut().map(std::mem::take);
        for (database, name, reason) in refused.into_iter().flatten() {
            let key = Key { database, name };
            if self.listed.len() < LISTED_MAX && self.listed.insert(key.hash()) {
                self.job.say(&format!(
                    "skipped {}: {reason}",
                    quoted(database, &key.name)
                ));
            }
            if database < DATABASES {
                self.target.flush()?;
                self.target.node.select(database)?;
                // It is refused too if the name is too long.
                self.target.node.call(&[b"DEL", &key.name])?;
            }
            self.repairs.set(key, RepairState::Refused);
        }
        ensure!(
            self.repairs.bytes() < 2 * REPAIRS_BYTES_MAX,
            Fatal("too many keys are skipped: name the others with --match".to_owned())
        );
        Ok(())
    }

    /// The keys of a command that the cluster lacks. One without any is listed.
    pub(super) fn keys_of(&mut self, write: &StreamWrite) -> anyhow::Result<Vec<Key>> {
        let name = write.word(0).to_ascii_uppercase();
        if !self.unknown.contains_key(&name) && self.unknown.len() < LISTED_MAX {
            let info = self.persist(|this| this.source.call(&[b"COMMAND", b"INFO", &name]))?;
            self.unknown.insert(name.clone(), only_key(info));
        }
        if let Some(Some(place)) = self.unknown.get(&name) {
            return Ok(vec![Key::new(write.database, write.word(*place))]);
        }
        let question = [&b"COMMAND"[..], b"GETKEYS"]
            .into_iter()
            .chain(write.words.iter().map(Vec::as_slice));
        let question = Vec::from_iter(question);
        let names = parsed::<Vec<Vec<u8>>>(self.persist(|this| this.source.call(&question))?);
        if names.is_err() && self.keyless.len() < LISTED_MAX && self.keyless.insert(name.clone()) {
            let what = format!(
                "the command {}: it is not supported, and the source names no keys for it",
                excerpt(&String::from_utf8_lossy(&name))
            );
            self.target.add(Scanned::Unread(what))?;
        }
        let names = names.unwrap_or_default().into_iter();
        Ok(names
            .map(|name| Key {
                database: write.database,
                name,
            })
            .collect())
    }

    /// The ID of the source's history, and its present offset in that.
    pub(super) fn position(&mut self) -> anyhow::Result<(String, u64)> {
        self.persist(Self::read_position)
    }

    fn read_position(&mut self) -> anyhow::Result<(String, u64)> {
        let info: String = self.source.query(&[b"INFO", b"replication"])?;
        let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name));
        let position = field("master_replid:")
            .zip(field("master_repl_offset:").and_then(|offset| offset.parse().ok()));
        position
            .map(|(id, offset)| (id.to_owned(), offset))
            .context("INFO of the source has no replication offset")
    }

    /// Replaces the connection to the cluster.
    pub(super) fn reconnect(&mut self) -> anyhow::Result<()> {
        self.persist(|this| this.target.node.reopen())
    }

    /// Repeats a step that may be repeated, with new connections, for as long as an outage may last.
    fn persist<T>(
        &mut self,
        mut step: impl FnMut(&mut Self) -> anyhow::Result<T>,
    ) -> anyhow::Result<T> {
        let mut failing_since = None;
        loop {
            let error = match step(self) {
                Ok(done) => return Ok(done),
                Err(error) => error,
            };
            let is_final = error.is::<Fatal>()
                || error.is::<std::io::Error>()
                || error
                    .downcast_ref()
                    .is_some_and(|refusal: &ServerRefusal| !refusal.is_temporary());
            if is_final
                || failing_since
                    .is_some_and(|since: Instant| since.elapsed() >= self.job.outage_max())
            {
                return Err(error);
            }
            if failing_since.is_none() {
                self.job.say(&format!("trying again: {error:#}"));
                failing_since = Some(SystemClock.monotonic());
            }
            // What was sent to the cluster may still take effect.
            std::thread::park_timeout(LATE_MAX);
            self.target.discard();
            // If one of them fails, so does the step.
            drop(self.source.reopen());
            drop(self.target.node.reopen());
        }
    }
}

/// Writes what a source has found, soon.
fn store(
    scanned: Scanned,
    job: &Job,
    target: &mut ImportTarget<'_>,
    expiries: &mut Expiries,
    written: &mut WrittenKeys,
) -> anyhow::Result<()> {
    let Scanned::Copy(copy) = &scanned else {
        return target.add(scanned);
    };
    let key = Key::new(copy.database, &copy.key);
    job.other_keys.take(&key);
    expiries.set(&key, copy.expires_at, copy.field_expires_at);
    written.add(&key)?;
    if copy.database < DATABASES
        && copy
            .expires_at
            .is_some_and(|at| at <= SystemClock.wall().0 + EXPIRES_SOON_MS)
    {
        // The copy is left out if it has expired, and an older value must not stay.
        target.add(Scanned::Copy(KeyCopy::deleted(key.database, &key.name)))?;
    }
    target.add(scanned)
}

fn delete(mut keys: Vec<Key>, target: &mut ImportTarget<'_>) -> anyhow::Result<()> {
    keys.sort_unstable();
    for key in keys.iter().filter(|key| key.database < DATABASES) {
        target.add(Scanned::Copy(KeyCopy::deleted(key.database, &key.name)))?;
    }
    target.flush()
}

fn key_of(scanned: &Scanned) -> Option<Key> {
    match scanned {
        Scanned::Copy(KeyCopy { database, key, .. }) | Scanned::Skipped { database, key, .. } => {
            Some(Key::new(*database, key))
        }
        Scanned::Computed | Scanned::Unread(_) | Scanned::Unsearched(_) => None,
    }
}

/// The place of a command's key, if this reply to `COMMAND INFO` says that it always has exactly one.
fn only_key(info: Value) -> Option<usize> {
    let facts = parsed::<Vec<Vec<Value>>>(info).ok()?.pop()?;
    let flags: Vec<String> = parsed(facts.get(2)?.clone()).ok()?;
    let [first, last] = [3, 4].map(|place| parsed::<usize>(facts.get(place)?.clone()).ok());
    first.filter(|first| {
        *first > 0 && Some(*first) == last && !flags.iter().any(|flag| flag == "movablekeys")
    })
}

const PAUSE: Duration = Duration::from_millis(10);
const DELETED_AT_ONCE: usize = 10 * BATCH_KEYS;
const LISTED_MAX: usize = 100_000;
/// Longer than it takes until a copy is added to a batch.
const EXPIRES_SOON_MS: u64 = 1_000;
