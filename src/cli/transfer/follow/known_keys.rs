//! Tells the keys that the import has written from the cluster's other keys.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Seek, Write};
use std::sync::Mutex;

use anyhow::ensure;

use super::{Key, Scope};
use crate::cli::transfer::key_copy::DATABASES;
use crate::cli::transfer::server::RespClient;
use quorate_core::model::lock;

/// The hashes of the keys that the cluster had before the import, and that it has not replaced. The source lacks these keys,
/// so its commands must not build on them.
pub(super) struct OtherKeys(Mutex<BTreeSet<u64>>);

impl OtherKeys {
    pub(super) fn in_cluster(node: &mut RespClient, scope: &Scope) -> anyhow::Result<Self> {
        let mut hashes = BTreeSet::new();
        for database in (0..DATABASES).filter(|database| scope.has_database(*database)) {
            node.select(database)?;
            let mut cursor = b"0".to_vec();
            loop {
                let names: Vec<Vec<u8>>;
                (cursor, names) = node.query(&[
                    b"SCAN",
                    &cursor,
                    b"MATCH",
                    &scope.pattern_text,
                    b"COUNT",
                    b"1000",
                ])?;
                hashes.extend(names.into_iter().map(|name| Key { database, name }.hash()));
                ensure!(
                    hashes.len() <= OTHER_KEYS_MAX,
                    "the cluster already has more than {OTHER_KEYS_MAX} keys: empty it, or name the source's keys with --match"
                );
                if cursor == b"0" {
                    break;
                }
            }
        }
        Ok(Self(Mutex::new(hashes)))
    }

    /// The import is about to write a key. Returns whether it was one of these.
    pub(super) fn take(&self, key: &Key) -> bool {
        let mut hashes = lock(&self.0);
        !hashes.is_empty() && hashes.remove(&key.hash())
    }

    pub(super) fn count(&self) -> usize {
        lock(&self.0).len()
    }
}

/// The names of the keys that were written, in a temporary file. A flush of the source deletes only these.
pub(super) struct WrittenKeys {
    file: BufWriter<File>,
    /// The hashes of some that are in the file, so that a busy key is not added again and again.
    recent: Vec<u64>,
}

impl WrittenKeys {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            file: BufWriter::new(tempfile::tempfile()?),
            recent: vec![0; RECENT_MAX],
        })
    }

    pub(super) fn add(&mut self, key: &Key) -> io::Result<()> {
        let hash = key.hash();
        let place = usize::try_from(hash % RECENT_MAX as u64).unwrap_or(0);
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

fn number(input: &mut impl Read) -> io::Result<u32> {
    let mut bytes = [0; 4];
    input.read_exact(&mut bytes)?;
    Ok(u32::from_le_bytes(bytes))
}

/// The most keys from before the import that are tracked: about 70 MB of memory.
const OTHER_KEYS_MAX: usize = 5_000_000;
const RECENT_MAX: usize = 1 << 20;
