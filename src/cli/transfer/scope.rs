//! Names keys, and says which of them an import or a comparison is about.

use std::fmt;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use quorate_command::Pattern;

/// The keys that are imported or compared.
pub(super) struct Scope {
    pattern: Pattern,
    pub(super) pattern_text: Vec<u8>,
    pub(super) database: Option<u32>,
}

impl Scope {
    pub(super) fn new(pattern: &[u8], database: Option<u32>) -> anyhow::Result<Self> {
        Ok(Self {
            pattern: Pattern::new(pattern)?,
            pattern_text: pattern.to_vec(),
            database,
        })
    }

    pub(super) fn has_database(&self, database: u32) -> bool {
        self.database.is_none_or(|only| only == database)
    }

    pub(super) fn has(&self, key: &Key) -> bool {
        self.has_database(key.database) && self.pattern.matches(&key.name)
    }
}

/// A key with its database.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    pub(super) database: u32,
    pub(super) name: Vec<u8>,
}

impl Key {
    pub(super) fn new(database: u32, name: &[u8]) -> Self {
        Self {
            database,
            name: name.to_vec(),
        }
    }

    pub(super) fn hash(&self) -> u64 {
        xxh3_64_with_seed(&self.name, self.database.into())
    }
}

impl fmt::Display for Key {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&quoted(self.database, &self.name))
    }
}

/// A key for a message: quoted, escaped and of limited length.
pub(super) fn quoted(database: u32, key: &[u8]) -> String {
    let (start, rest) = key.split_at(key.len().min(QUOTED_BYTES_MAX));
    let more = if rest.is_empty() { "" } else { "..." };
    format!("\"{}\"{more} in database {database}", start.escape_ascii())
}

const QUOTED_BYTES_MAX: usize = 200;
