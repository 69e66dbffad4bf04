//! What is known of the keys that one primary has had written to the cluster.

use anyhow::ensure;

use super::expiries::Expiries;
use super::fatal::Fatal;
use super::job::Job;
use super::known_keys::{KeyFile, KeySet};
use super::link::no_room;
use crate::cli::transfer::key_copy::{DATABASES, KeyCopy, Scanned, Verb};
use crate::cli::transfer::scope::Key;
use crate::cli::transfer::target::ImportTarget;
use quorate_core::resp::integer;
use quorate_env::{Clock, SystemClock};

/// The names and expiries of the keys that were written.
pub(super) struct Ledger {
    /// A flush of the source deletes only these, and so does a new snapshot.
    pub(super) written: KeyFile,
    pub(super) expiries: Expiries,
    /// The streams that may have groups.
    pub(super) with_groups: KeySet,
}

impl Ledger {
    pub(super) fn new(written: KeyFile) -> anyhow::Result<Self> {
        Ok(Self {
            written,
            expiries: Expiries::default(),
            with_groups: KeySet::new().map_err(no_room)?,
        })
    }

    /// Writes what a source has found, soon.
    pub(super) fn store(
        &mut self,
        scanned: Scanned,
        job: &Job,
        target: &mut ImportTarget<'_>,
    ) -> anyhow::Result<()> {
        let Scanned::Copy(copy) = &scanned else {
            return target.add(scanned);
        };
        let key = Key::new(copy.database, &copy.key);
        job.take_extra(&key);
        self.written.add(&key).map_err(no_room)?;
        self.set_groups(&key, copy.has(Verb::AddGroup))?;
        self.expiries.set(&key, copy.expires_at);
        for command in copy.commands_of(Verb::ExpireFields) {
            if let [at, .., name] = Vec::from_iter(command?.words())[..] {
                let at = integer(at).map_or_default(i64::unsigned_abs);
                self.expiries.set_of_field(&key, name, at);
            }
        }
        let soon = SystemClock.wall().0 + EXPIRES_SOON_MS;
        if copy.database < DATABASES && copy.expires_at.is_some_and(|at| at <= soon) {
            // The copy is left out if it has expired, and an older value must not stay.
            target.add(Scanned::Copy(KeyCopy::deleted(key.database, &key.name)))?;
        }
        target.add(scanned)
    }

    pub(super) fn set_groups(&mut self, key: &Key, has_groups: bool) -> anyhow::Result<()> {
        if !has_groups {
            self.with_groups.remove(key);
            return Ok(());
        }
        self.with_groups.insert(key).map_err(no_room)?;
        ensure!(
            !self.with_groups.is_full(),
            Fatal("too many streams have groups: import with --match in parts".to_owned())
        );
        Ok(())
    }
}

/// Longer than it takes until a copy is added to a batch.
const EXPIRES_SOON_MS: u64 = 1_000;
