//! Writes whole keys to the cluster: those of a snapshot, and those that have to be copied again.

use std::collections::BTreeSet;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use anyhow::{Context, ensure};
use tokio::time::Instant;

use super::expiries::Expiries;
use super::fatal::Fatal;
use super::job::Job;
use super::known_keys::KeyFile;
use super::ledger::Ledger;
use super::link::Link;
use super::repairs::{RepairState, Repairs};
use super::source_reader::SourceReader;
use super::standing::Position;
use super::stream::StreamWrite;
use super::{REPAIRS_BYTES_MAX, groups};
use crate::cli::transfer::files::SavedKeys;
use crate::cli::transfer::key_copy::{BATCH_BYTES, BATCH_KEYS, DATABASES, Scanned, encoded};
use crate::cli::transfer::progress::TransferProgress;
use crate::cli::transfer::scope::Key;
use crate::cli::transfer::server::{RespClient, ServerRefusal, parsed};
use crate::cli::transfer::target::ImportTarget;
use crate::cli::transfer::values::ValueReader;
use crate::cli::transfer::write_gate::LATE_MAX;
use quorate_core::text::excerpt;
use quorate_env::{Clock, SystemClock};

/// The connections for one primary, and what is known of its keys in the cluster.
pub(super) struct Copier<'a> {
    job: &'a Job,
    source: SourceReader<'a>,
    pub(super) target: ImportTarget<'a>,
    pub(super) repairs: Repairs,
    pub(super) ledger: Ledger,
    /// The hashes of the keys that were listed as skipped.
    listed: BTreeSet<u64>,
    /// The commands without keys that the cluster lacks, and that were listed as skipped.
    keyless: BTreeSet<Vec<u8>>,
}

impl<'a> Copier<'a> {
    /// `replaced`: keys to delete before the first snapshot is written.
    pub(super) fn new(
        job: &'a Job,
        link: &'a Link,
        replaced: KeyFile,
        out: &'a mut dyn Write,
    ) -> anyhow::Result<Self> {
        let mut progress = TransferProgress::new(out);
        progress.refused = Some(Vec::new());
        let mut node = RespClient::connect(&job.node)?;
        node.gate = Some(Arc::clone(&job.gate));
        Ok(Self {
            job,
            source: SourceReader::new(link),
            target: ImportTarget::new(node, progress),
            repairs: Repairs::default(),
            ledger: Ledger::new(replaced)?,
            listed: BTreeSet::new(),
            keyless: BTreeSet::new(),
        })
    }

    /// Whether commands on this key can be sent as they are.
    pub(super) fn can_replay(&self, key: &Key) -> bool {
        !self.target.has_siblings && key.database < DATABASES && self.job.scope.has(key)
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
            this.ledger.expiries = Expiries::default();
            this.keyless.clear();
            this.target.progress.skipped = 0;
            snapshot.read(limit, &mut |scanned| {
                let key = scanned.key();
                if key.as_ref().is_some_and(|key| !this.job.scope.has(key)) {
                    return Ok(());
                }
                this.job
                    .keys
                    .fetch_add(key.is_some().into(), Ordering::Relaxed);
                this.ledger.store(scanned, this.job, &mut this.target)?;
                this.note_refused()
            })?;
            this.target.flush()?;
            this.note_refused()
        })
    }

    /// Deletes the keys that were written to one database, or to all.
    pub(super) fn delete_written(&mut self, database: Option<u32>) -> anyhow::Result<()> {
        self.ledger.written = self.persist(|this| {
            let mut kept = KeyFile::new()?;
            let mut keys = Vec::new();
            this.ledger.written.visit(|key| {
                if database.is_some_and(|only| only != key.database) {
                    return Ok(kept.add(&key)?);
                }
                keys.push(key);
                if keys.len() >= DELETED_AT_ONCE {
                    this.target.delete(std::mem::take(&mut keys))?;
                }
                Ok(())
            })?;
            this.target.delete(keys)?;
            Ok(kept)
        })?;
        // Copies may be of a later time than the flush.
        self.repairs.want_again(|_| true);
        Ok(())
    }

    /// Copies the keys and expiries that need it. Some may be left while the source changes its primary.
    pub(super) fn copy_wanted(&mut self) -> anyhow::Result<()> {
        for state in [RepairState::Wanted, RepairState::ExpiryWanted] {
            let wanted = self.repairs.keys_in(state);
            let of_databases = wanted.chunk_by(|one, other| one.database == other.database);
            for keys in of_databases.flat_map(|keys| keys.chunks(BATCH_KEYS)) {
                self.persist(|this| match this.source.position()? {
                    Some(before) if state == RepairState::Wanted => this.copy(keys, &before),
                    Some(before) => this.copy_expiries(keys, &before),
                    None => Ok(()),
                })?;
            }
        }
        Ok(())
    }

    /// Copies keys of one database.
    fn copy(&mut self, keys: &[Key], before: &Position) -> anyhow::Result<()> {
        let mut gone = BTreeSet::from_iter(keys.iter().cloned());
        let mut large = BTreeSet::new();
        let names = keys.iter().map(|key| key.name.clone()).collect();
        let mut reader = ValueReader::new(self.source.server()?, self.target.node.size_limits())?;
        reader.read_keys(keys[0].database, names, &mut |scanned| {
            let key = scanned.key().and_then(|key| gone.take(&key));
            let is_large = matches!(&scanned, Scanned::Copy(copy) if copy.bytes() >= BATCH_BYTES);
            large.extend(key.filter(|_| is_large));
            self.ledger.store(scanned, self.job, &mut self.target)
        })?;
        let after = self.source.offset_after(before)?;
        for key in &gone {
            self.job.take_extra(key);
            self.ledger.expiries.set(key, None);
        }
        self.target.delete(Vec::from_iter(gone))?;
        let Some(after) = after else {
            self.target.progress.refused = Some(Vec::new());
            return Ok(());
        };
        for key in keys {
            let is_large = large.contains(key);
            let copied = RepairState::Copied {
                before: before.offset,
                after,
                is_large,
            };
            self.repairs.set(key.clone(), copied);
        }
        self.note_refused()
    }

    /// Copies the expiries of keys of one database. If one has none by now, a later command of the stream sees to that.
    fn copy_expiries(&mut self, keys: &[Key], before: &Position) -> anyhow::Result<()> {
        let expiries = self.source.expiries(keys)?;
        let Some(after) = self.source.offset_after(before)? else {
            return Ok(());
        };
        let mut commands = Vec::new();
        for (key, at) in keys.iter().zip(expiries) {
            let Some(at) = at else { continue };
            self.ledger.expiries.set_of_key(key, at);
            commands.push(encoded(&[
                b"PEXPIREAT",
                &key.name,
                at.to_string().as_bytes(),
            ]));
        }
        self.target.node.select(keys[0].database)?;
        let replies = self.target.node.pipeline(&commands)?;
        replies.into_iter().try_for_each(parsed)?;
        for key in keys {
            self.repairs
                .set(key.clone(), RepairState::ExpiryCopied { after });
        }
        Ok(())
    }

    /// Compares the groups of all streams. A stream whose groups cannot be mended is to be copied.
    pub(super) fn align_groups(&mut self) -> anyhow::Result<()> {
        self.persist(|this| {
            this.ledger.with_groups.visit(1, |keys| {
                let key = &keys[0];
                let is_left_out = key.database >= DATABASES || this.repairs.is_refused(key);
                if !is_left_out && !groups::align(key, this.source.server()?, &mut this.target)? {
                    this.repairs.set(key.clone(), RepairState::Wanted);
                }
                Ok(())
            })
        })
    }

    /// Lists the keys that the cluster has refused, each once. An older value must not pass for theirs.
    fn note_refused(&mut self) -> anyhow::Result<()> {
        let refused = self.target.progress.refused.as_mut().map(std::mem::take);
        for (database, name, reason) in refused.into_iter().flatten() {
            let key = Key { database, name };
            if self.listed.len() < LISTED_MAX && self.listed.insert(key.hash()) {
                self.job.say(&format!("skipped {key}: {reason}"));
            }
            self.repairs.set(key.clone(), RepairState::Refused);
            if database < DATABASES {
                self.target.flush()?;
                self.target.node.select(database)?;
                // It is refused too if the name is too long.
                self.target.node.call(&[b"DEL", &key.name])?;
            }
        }
        ensure!(
            self.repairs.bytes() < 2 * REPAIRS_BYTES_MAX,
            Fatal("too many keys are skipped: name the others with --match".to_owned())
        );
        Ok(())
    }

    /// The keys of a command that the cluster lacks. One without any is listed.
    pub(super) fn keys_of(&mut self, write: &StreamWrite) -> anyhow::Result<Vec<Key>> {
        let keys = self.persist(|this| this.source.keys_of(write))?;
        let name = write.word(0).to_ascii_uppercase();
        if keys.is_none() && self.keyless.len() < LISTED_MAX && self.keyless.insert(name.clone()) {
            let what = format!(
                "the command {}: it is not supported, and the source names no keys for it",
                excerpt(&String::from_utf8_lossy(&name))
            );
            self.target.add(Scanned::Unread(what))?;
        }
        Ok(keys.unwrap_or_default())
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
            let is_lasting =
                |refusal: &ServerRefusal| !refusal.is_temporary() && !refusal.is_of_failover();
            let is_final = error.is::<Fatal>()
                || error.is::<std::io::Error>()
                || error.downcast_ref().is_some_and(is_lasting);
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
            std::thread::sleep(LATE_MAX);
            self.target.discard();
            self.source.disconnect();
            // If it fails, so does the step.
            drop(self.target.node.reopen());
        }
    }
}

const DELETED_AT_ONCE: usize = 10 * BATCH_KEYS;
const LISTED_MAX: usize = 100_000;
