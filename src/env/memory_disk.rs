//! Files in memory, for tests.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use bytes::Bytes;

use super::disk::{Disk, DiskError};
use super::journal::{Found, Journal, MemoryJournal};
use quorate_core::model::lock;

/// Files in memory, which end with the process.
#[derive(Debug, Default)]
pub struct MemoryDisk {
    files: Mutex<BTreeMap<String, Vec<u8>>>,
    journals: Mutex<BTreeMap<String, MemoryJournal>>,
}

impl Disk for MemoryDisk {
    fn read(&self, name: &str) -> Result<Option<Vec<u8>>, DiskError> {
        Ok(lock(&self.files).get(name).cloned())
    }

    fn write(&self, name: &str, content: &[u8]) -> Result<(), DiskError> {
        let mut files = lock(&self.files);
        files.insert(name.to_owned(), content.to_owned());
        Ok(())
    }

    fn append_long(&self, name: &str, parts: &[Bytes]) -> Result<(), DiskError> {
        let mut files = lock(&self.files);
        files
            .entry(name.to_owned())
            .or_default()
            .extend(parts.concat());
        Ok(())
    }

    fn names(&self) -> Result<Vec<String>, DiskError> {
        let files = lock(&self.files);
        let present = files.iter().filter(|(_, content)| !content.is_empty());
        Ok(present.map(|(name, _)| name.clone()).collect())
    }

    fn journal(&self, name: &str) -> Result<(Arc<dyn Journal>, Found), DiskError> {
        let mut journals = lock(&self.journals);
        let journal = journals.entry(name.to_owned()).or_default().clone();
        let found = journal.found();
        Ok((Arc::new(journal), found))
    }
}
