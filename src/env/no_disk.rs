//! The disk of a native client, which has no files.

use std::sync::Arc;

use super::disk::{Disk, DiskError};
use super::journal::{Changes, Committed, Durability, Found, Journal, JournalBusy, JournalHealth};

/// Discards what is written. Files and journals are read only at a start, and a client always starts with nothing.
#[derive(Debug)]
pub struct NoDisk;

impl Disk for NoDisk {
    fn read(&self, _name: &str) -> Result<Option<Vec<u8>>, DiskError> {
        Ok(None)
    }

    fn write(&self, _name: &str, _content: &[u8]) -> Result<(), DiskError> {
        Ok(())
    }

    fn journal(&self, _name: &str) -> Result<(Arc<dyn Journal>, Found), DiskError> {
        Ok((Arc::new(Self), Found::default()))
    }
}

impl Journal for NoDisk {
    fn commit(&self, _: Changes, _: Durability, done: Committed) -> Result<(), JournalBusy> {
        done(Ok(()));
        Ok(())
    }

    fn health(&self) -> JournalHealth {
        JournalHealth::default()
    }
}
