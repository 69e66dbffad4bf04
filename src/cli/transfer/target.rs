//! Writes keys to a node in batches, and reports those that it cannot hold.

use std::collections::BTreeMap;

use anyhow::{Context, bail, ensure};

use super::key_copy::{BATCH_BYTES, BATCH_KEYS, DATABASES, KeyCopy, Scanned, Verb};
use super::login::NodeAccess;
use super::progress::TransferProgress;
use super::scope::{Key, quoted};
use super::server::{RespClient, ServerRefusal, with_retries};
use super::stream_copy::drop_placeholders;
use quorate_env::{Clock, SystemClock};

/// The cluster that an import writes to.
pub(super) struct ImportTarget<'a> {
    pub(super) node: RespClient,
    pub(super) progress: TransferProgress<'a>,
    /// A `SET` of a mergeable key would add a sibling.
    pub(super) has_siblings: bool,
    database: u32,
    /// By key: a scan may return a key twice, and the commands of two copies must not mix.
    batch: BTreeMap<Vec<u8>, KeyCopy>,
    batch_bytes: usize,
}

/// Connects to the node that is to be written to.
pub(super) fn connect_to_node(access: &NodeAccess) -> anyhow::Result<RespClient> {
    let node = RespClient::connect(&access.login()?)?;
    // With the addresses swapped, it would overwrite the original.
    ensure!(
        node.is_quorate(),
        "{} is not a Quorate node; nothing was written",
        node.name
    );
    Ok(node)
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
            Scanned::Computed(_) => {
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
        // `SET` replaces no sibling, so each run would add one. And a string that is written in parts must
        // not stay if one of them fails.
        let is_long = copy.bytes() > BATCH_BYTES && copy.bytes() > self.node.size_limits().string;
        if (self.has_siblings || is_long) && !copy.has(Verb::Delete) {
            copy.push(Verb::Delete, &[]);
        }
        self.batch_bytes += copy.bytes();
        self.batch.insert(copy.key.clone(), copy);
        if self.batch.len() >= BATCH_KEYS || self.batch_bytes >= BATCH_BYTES {
            self.flush()?;
        }
        Ok(())
    }

    /// Deletes these keys, and writes everything that was added before.
    pub(super) fn delete(&mut self, mut keys: Vec<Key>) -> anyhow::Result<()> {
        keys.sort_unstable();
        for key in keys.iter().filter(|key| key.database < DATABASES) {
            self.add(Scanned::Copy(KeyCopy::deleted(key.database, &key.name)))?;
        }
        self.flush()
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
        let mut refusals = self.send(pending)?;
        for (place, copy) in pending.iter_mut().enumerate() {
            let is_too_big = refusals.get(&place).is_some_and(ServerRefusal::is_too_big);
            if is_too_big && drop_placeholders(copy)? {
                match self.send(std::slice::from_ref(copy))?.remove(&0) {
                    Some(refusal) => drop(refusals.insert(place, refusal)),
                    None => drop(refusals.remove(&place)),
                }
            }
        }
        let mut result = Ok(());
        for (place, copy) in std::mem::take(pending).into_iter().enumerate() {
            let Some(refusal) = refusals.remove(&place) else {
                self.progress.on_copied();
                continue;
            };
            if !refusal.is_temporary() && copy.has(Verb::Delete) {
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

    /// Sends the commands of these keys once. Returns the first refusal of each, by its place.
    pub(super) fn send(&mut self, copies: &[KeyCopy]) -> anyhow::Result<Refusals> {
        let mut refusals = Refusals::new();
        let mut pipeline = Pipeline::default();
        let string_bytes_max = self.node.size_limits().string;
        // A node runs commands of one kind at the same time, and different kinds one after the other.
        for verb in Verb::ALL {
            for (place, copy) in copies.iter().enumerate() {
                for arguments in copy.commands_of(verb) {
                    if refusals.contains_key(&place) {
                        break;
                    }
                    let arguments = arguments?;
                    let parts = copy.encode_in_parts(verb, &arguments, string_bytes_max);
                    let whole = parts.is_none().then(|| copy.encode(verb, &arguments));
                    for command in parts.into_iter().flatten().chain(whole) {
                        pipeline.push(place, command);
                        if pipeline.bytes >= 2 * BATCH_BYTES {
                            std::mem::take(&mut pipeline).send(&mut self.node, &mut refusals)?;
                        }
                    }
                }
            }
        }
        pipeline.send(&mut self.node, &mut refusals)?;
        Ok(refusals)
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

type Refusals = BTreeMap<usize, ServerRefusal>;

/// Commands that are sent together.
#[derive(Default)]
struct Pipeline {
    commands: Vec<Vec<u8>>,
    /// For each command, the place of its key.
    places: Vec<usize>,
    bytes: usize,
}

impl Pipeline {
    fn push(&mut self, place: usize, command: Vec<u8>) {
        self.bytes += command.len();
        self.commands.push(command);
        self.places.push(place);
    }

    fn send(self, node: &mut RespClient, refusals: &mut Refusals) -> anyhow::Result<()> {
        let replies = node.pipeline(&self.commands)?;
        for (place, reply) in self.places.into_iter().zip(replies) {
            if let Some(refusal) = ServerRefusal::of(&reply) {
                refusals.entry(place).or_insert(refusal);
            }
        }
        Ok(())
    }
}

/// Whether the key or its value is the reason, so that other keys can still be written.
fn is_about_key(refusal: &ServerRefusal) -> bool {
    matches!(&*refusal.code, "ERR" | "TOOBIG" | "WRONGTYPE" | "SIBLINGS")
}
