//! Writes keys to a node in batches, and reports those that it cannot hold.

use std::collections::BTreeMap;

use anyhow::{Context, bail};

use super::key_copy::{BATCH_BYTES, BATCH_KEYS, DATABASES, KeyCopy, Scanned, Verb, quoted};
use super::progress::TransferProgress;
use super::server::{RespClient, ServerRefusal, with_retries};
use quorate_env::{Clock, SystemClock};

/// The cluster that an import writes to.
pub(super) struct ImportTarget<'a> {
    pub(super) node: RespClient,
    pub(super) progress: TransferProgress<'a>,
    has_siblings: bool,
    database: u32,
    /// By key: a scan may return a key twice, and the commands of two copies must not mix.
    batch: BTreeMap<Vec<u8>, KeyCopy>,
    batch_bytes: usize,
}

impl<'a> ImportTarget<'a> {
    pub(super) fn new(node: RespClient, progress: TransferProgress<'a>) -> Self {
        Self {
            has_siblings: node.may_have_siblings(),
            node,
            progress,
            database: 0,
            batch: BTreeMap::new(),
            batch_bytes: 0,
        }
    }

    pub(super) fn add(&mut self, scanned: Scanned) -> anyhow::Result<()> {
        let mut copy = match scanned {
            Scanned::Copy(copy) => copy,
            Scanned::Computed => {
                self.progress.computed += 1;
                return Ok(());
            }
            Scanned::Unsearched(what) => return self.progress.list(&what),
            Scanned::Unread(what) => {
                self.progress.skipped += 1;
                return self.progress.list(&what);
            }
            Scanned::Skipped {
                database,
                key,
                reason,
            } => return self.progress.on_skipped(database, &key, &reason),
        };
        if copy.database >= DATABASES {
            return self.add(copy.skipped(format!("there are only {DATABASES} databases")));
        }
        if copy.expires_at.is_some_and(|at| at <= SystemClock.wall().0) {
            self.progress.expired += 1;
            return Ok(());
        }
        if copy.database != self.database {
            self.flush()?;
            self.database = copy.database;
        }
        // `SET` replaces no sibling, so each run would add one.
        if self.has_siblings && !deletes_first(&copy) {
            copy.push(Verb::Delete, &[]);
        }
        self.batch_bytes += copy.bytes();
        self.batch.insert(copy.key.clone(), copy);
        if self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Forgets the keys that were not written yet.
    pub(super) fn discard(&mut self) {
        self.batch.clear();
        self.batch_bytes = 0;
    }

    pub(super) fn flush(&mut self) -> anyhow::Result<()> {
        let mut pending = Vec::from_iter(std::mem::take(&mut self.batch).into_values());
        self.batch_bytes = 0;
        if !pending.is_empty() {
            self.node.select(self.database)?;
        }
        with_retries(|| self.write(&mut pending))
    }

    /// Leaves the keys in `pending` that have to be written again, from their first command on.
    fn write(&mut self, pending: &mut Vec<KeyCopy>) -> anyhow::Result<()> {
        let mut commands = Vec::new();
        for (place, copy) in pending.iter().enumerate() {
            commands.extend(
                copy.commands
                    .iter()
                    .map(|command| (command.0, place, command)),
            );
        }
        // A node runs commands of one kind at the same time, and different kinds one after the other.
        commands.sort_by_key(|(verb, ..)| *verb);
        let mut refusals = BTreeMap::new();
        let mut commands = commands.into_iter().peekable();
        while commands.peek().is_some() {
            let mut places = Vec::new();
            let mut encoded = Vec::new();
            let mut bytes = 0;
            while let Some((_, place, command)) = commands.next_if(|_| bytes < 2 * BATCH_BYTES) {
                places.push(place);
                bytes += encoded.push_mut(pending[place].encode(command)).len();
            }
            for (place, reply) in places.into_iter().zip(self.node.pipeline(&encoded)?) {
                if let Some(refusal) = ServerRefusal::of(&reply) {
                    refusals.entry(place).or_insert(refusal);
                }
            }
        }
        let mut result = Ok(());
        for (place, copy) in std::mem::take(pending).into_iter().enumerate() {
            let Some(refusal) = refusals.remove(&place) else {
                self.progress.on_copied();
                continue;
            };
            if !refusal.is_temporary() && deletes_first(&copy) {
                self.remove_part(&copy)?;
            }
            if is_about_key(&refusal) {
                self.progress
                    .on_skipped(copy.database, &copy.key, &refusal.to_string())?;
            } else {
                result = Err(refusal)
                    .with_context(|| format!("cannot write {}", quoted(copy.database, &copy.key)));
                pending.push(copy);
            }
        }
        result
    }

    /// Part of a collection would pass for all of it.
    fn remove_part(&mut self, copy: &KeyCopy) -> anyhow::Result<()> {
        match self.node.query::<()>(&[b"DEL", &copy.key]) {
            // Not as a refusal, which would be retried without the rest of the batch.
            Err(error) if !error.downcast_ref().is_some_and(is_about_key) => {
                bail!(
                    "{} is incomplete: {error:#}",
                    quoted(copy.database, &copy.key)
                )
            }
            _ => Ok(()),
        }
    }
}

fn deletes_first(copy: &KeyCopy) -> bool {
    copy.commands.iter().any(|(verb, _)| *verb == Verb::Delete)
}

/// Whether the key or its value is the reason, so that other keys can still be written.
fn is_about_key(refusal: &ServerRefusal) -> bool {
    matches!(&*refusal.code, "ERR" | "TOOBIG" | "WRONGTYPE" | "SIBLINGS")
}
