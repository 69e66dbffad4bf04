//! A persistent map with many small entries that survive a crash.
//!
//! [`Disk`](super::Disk) replaces whole files; a journal changes single entries. Its calls never
//! block: changes are queued and written by another thread, many with one sync.

#[cfg(feature = "server")]
mod frame;
#[cfg(feature = "server")]
mod lsm;
#[cfg(any(debug_assertions, feature = "testing"))]
mod memory;
#[cfg(feature = "server")]
mod sparse;

use std::fmt::Debug;
use std::sync::Arc;

use thiserror::Error;

use quorate_core::model::MemoryLimit;

#[doc(hidden)]
#[cfg(feature = "server")]
pub use frame::count_entries;
#[cfg(feature = "server")]
pub use lsm::{JOURNAL_BYTES_MAX, JOURNAL_QUEUE_BYTES_MAX};
#[cfg(feature = "server")]
pub(super) use lsm::{JournalThread, LsmJournal};
#[cfg(any(debug_assertions, feature = "testing"))]
pub(crate) use memory::MemoryJournal;

/// A map from keys to values on disk.
pub trait Journal: Debug + Send + Sync + 'static {
    /// Queues changes. They are applied in the order in which they were queued, those of one call
    /// atomically. Then `done` is called, possibly from within this call or on another thread.
    ///
    /// # Errors
    /// If too much is queued already. Then the changes are not queued, and `done` is not called.
    fn commit(
        &self,
        changes: Changes,
        durability: Durability,
        done: Committed,
    ) -> Result<(), JournalBusy>;

    /// Returns `false` if the journal was read when it was opened. Otherwise that happens in the background, and `restore`
    /// gets the entries on another thread. No commit is written before it has returned. Call this once.
    fn restore_later(&self, _restore: Restore) -> bool {
        false
    }

    /// From now on, what is queued for the disk takes only a part of this limit.
    fn limit_memory(&self, _limit: &Arc<MemoryLimit>) {}

    /// Drops obsolete entries from the disk, if that makes the next start much faster. It is done when the next commit is.
    fn compact(&self) {}

    /// The state of the journal.
    fn health(&self) -> JournalHealth;
}

/// Called when changes are on disk or could not be written.
pub type Committed = Box<dyn FnOnce(Result<(), JournalFailed>) + Send>;

/// Called with the entries of a journal that was read in the background.
pub type Restore = Box<dyn FnOnce(Found) + Send>;

/// A set of changes.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Changes {
    /// Keys and their new values.
    pub puts: Vec<(Vec<u8>, Vec<u8>)>,
    /// Keys to remove. Missing keys are ignored.
    pub removes: Vec<Vec<u8>>,
}

#[cfg(feature = "server")]
impl Changes {
    fn bytes(&self) -> usize {
        let puts = self.puts.iter().map(|(key, value)| key.len() + value.len());
        puts.chain(self.removes.iter().map(Vec::len)).sum::<usize>() + CHANGES_BYTES
    }
}

/// When changes count as committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// After they are synced to disk: they survive a power failure.
    Synced,
    /// After they are synced to disk, but the sync may be put off for 15 ms, so that later changes share it.
    SyncedSoon,
    /// After they are written to the operating system: they survive a crash of this process. They
    /// are synced to disk within 200 ms.
    Written,
}

/// Too much is queued for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("too much is queued for the disk")]
pub struct JournalBusy;

/// The changes are not on disk, or their state is unknown; see [`JournalHealth::error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("the disk failed")]
pub struct JournalFailed;

/// The state of a journal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JournalHealth {
    /// Why the journal currently cannot be written.
    pub error: Option<String>,
    /// The number of commits that failed.
    pub failures: u64,
    /// The number of entries that were ignored because their checksum is wrong.
    pub damaged: u64,
    /// Incremented when the journal was reopened after a failure, and may lack entries. Its user must then write all
    /// entries again.
    pub generation: u64,
}

/// The content of a journal when it was opened.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct Found {
    /// All intact entries.
    pub entries: Vec<(Vec<u8>, Vec<u8>)>,
}

#[cfg(feature = "server")]
impl Found {
    fn bytes(&self) -> usize {
        let entries = self.entries.iter();
        entries.map(|(key, value)| key.len() + value.len()).sum()
    }
}

#[cfg(feature = "server")]
const CHANGES_BYTES: usize = 64;
