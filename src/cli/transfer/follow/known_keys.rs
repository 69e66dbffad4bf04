//! Many names of keys in little memory.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};

use crate::cli::transfer::scope::Key;

/// Names in a temporary file.
pub(super) struct KeyFile {
    file: BufWriter<File>,
    /// The hashes of some that are in the file, so that a busy key is not added again and again.
    recent: Vec<u64>,
}

/// A set whose names are in a file, and whose hashes are in memory.
pub(super) struct KeySet {
    names: KeyFile,
    hashes: BTreeSet<u64>,
}

impl KeyFile {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            file: BufWriter::new(tempfile::tempfile()?),
            recent: vec![0; RECENT_MAX],
        })
    }

    pub(super) fn add(&mut self, key: &Key) -> io::Result<()> {
        let hash = key.hash();
        let place = (hash % RECENT_MAX as u64) as usize;
        if std::mem::replace(&mut self.recent[place], hash) == hash {
            return Ok(());
        }
        let length = u32::try_from(key.name.len()).map_err(io::Error::other)?;
        self.file.write_all(&key.database.to_le_bytes())?;
        self.file.write_all(&length.to_le_bytes())?;
        self.file.write_all(&key.name)
    }

    /// Visits each key at least once.
    pub(super) fn visit(
        &mut self,
        mut visit: impl FnMut(Key) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        self.file.rewind()?;
        let mut input = BufReader::new(self.file.get_ref());
        let mut visit_all = || {
            while !input.fill_buf()?.is_empty() {
                let database = number(&mut input)?;
                let mut name = vec![0; number(&mut input)? as usize];
                input.read_exact(&mut name)?;
                visit(Key { database, name })?;
            }
            Ok(())
        };
        let visited = visit_all();
        self.file.seek(io::SeekFrom::End(0))?;
        visited
    }
}

impl KeySet {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            names: KeyFile::new()?,
            hashes: BTreeSet::new(),
        })
    }

    pub(super) fn insert(&mut self, key: &Key) -> io::Result<()> {
        if self.hashes.insert(key.hash()) {
            self.names.add(key)?;
        }
        Ok(())
    }

    /// Returns whether the key was in the set.
    pub(super) fn remove(&mut self, key: &Key) -> bool {
        !self.hashes.is_empty() && self.hashes.remove(&key.hash())
    }

    pub(super) fn contains(&self, key: &Key) -> bool {
        self.hashes.contains(&key.hash())
    }

    pub(super) fn is_full(&self) -> bool {
        self.hashes.len() > SET_KEYS_MAX
    }

    /// Visits each key at least once, in batches of one database.
    pub(super) fn visit(
        &mut self,
        batch_max: usize,
        mut visit: impl FnMut(&[Key]) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut batch = Vec::<Key>::new();
        self.names.visit(|key| {
            let is_elsewhere = batch
                .first()
                .is_some_and(|first| first.database != key.database);
            if is_elsewhere || batch.len() >= batch_max {
                visit(&std::mem::take(&mut batch))?;
            }
            batch.extend(self.hashes.contains(&key.hash()).then_some(key));
            Ok(())
        })?;
        if batch.is_empty() {
            return Ok(());
        }
        visit(&batch)
    }
}

fn number(input: &mut impl Read) -> io::Result<u32> {
    let mut bytes = [0; 4];
    input.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

/// About 70 MB of memory.
const SET_KEYS_MAX: usize = 5_000_000;
const RECENT_MAX: usize = 1 << 20;
