//! A journal in memory, for tests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use super::{Changes, Committed, Durability, Found, Journal, JournalBusy, JournalHealth};
use quorate_core::model::lock;

/// Keeps entries in memory and commits at once. Clones share the entries.
#[derive(Debug, Clone, Default)]
pub(crate) struct MemoryJournal(Arc<Mutex<BTreeMap<Vec<u8>, Vec<u8>>>>);

impl MemoryJournal {
    /// All entries.
    #[must_use]
    pub(crate) fn found(&self) -> Found {
        let entries = self.lock().clone().into_iter().collect();
        Found { entries }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<Vec<u8>, Vec<u8>>> {
        lock(&self.0)
    }
}

impl Journal for MemoryJournal {
    fn commit(
        &self,
        changes: Changes,
        _durability: Durability,
        done: Committed,
    ) -> Result<(), JournalBusy> {
        let mut entries = self.lock();
        entries.extend(changes.puts);
        for key in &changes.removes {
            entries.remove(key);
        }
        drop(entries);
        done(Ok(()));
        Ok(())
    }

    fn health(&self) -> JournalHealth {
        JournalHealth::default()
    }
}
