//! Statistics of keys, for `INFO` and `quorate top`.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{Database, Kind, PartitionId};

/// A key as reports name it. Its size is limited.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct KeyLabel {
    /// The first [`Self::BYTES_MAX`] bytes of the key.
    #[serde(with = "serde_bytes")]
    pub start: Vec<u8>,
    /// The length of the whole key.
    pub length: usize,
    /// The number of its database.
    pub database: usize,
    /// See [`Self::hash_of`].
    pub hash: u64,
}

impl KeyLabel {
    /// Longer keys are truncated.
    pub const BYTES_MAX: usize = 256;

    /// Identifies a key on all nodes.
    #[must_use]
    pub fn hash_of(database: Database, key: &[u8]) -> u64 {
        xxh3_64_with_seed(key, database.number() as u64)
    }

    /// Makes it the label of this key, and reuses its memory.
    pub fn set(&mut self, database: Database, key: &[u8]) {
        let start = &key[..key.len().min(Self::BYTES_MAX)];
        self.start.clear();
        self.start.reserve_exact(start.len());
        self.start.extend_from_slice(start);
        self.length = key.len();
        self.database = database.number();
        self.hash = Self::hash_of(database, key);
    }
}

/// A key that clients use often.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct HotKey {
    /// The key.
    pub label: KeyLabel,
    /// Reads per second.
    pub reads: f64,
    /// Writes per second.
    pub writes: f64,
}

impl HotKey {
    /// Requests per second.
    #[must_use]
    pub fn rate(&self) -> f64 {
        self.reads + self.writes
    }
}

/// A key with a large value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LargeKey {
    /// The key.
    pub label: KeyLabel,
    /// The type of its value.
    pub kind: Kind,
    /// The length of its value.
    pub bytes: u64,
}

/// The live keys of a database, or of a part of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyCounts {
    /// All keys.
    pub keys: u64,
    /// The number of keys that have a TTL.
    pub expires: u64,
    /// The sum of the keys' TTLs in milliseconds.
    pub ttl_ms: u64,
}

impl KeyCounts {
    /// Adds other keys.
    pub const fn add(&mut self, other: Self) {
        self.keys = self.keys.saturating_add(other.keys);
        self.expires = self.expires.saturating_add(other.expires);
        self.ttl_ms = self.ttl_ms.saturating_add(other.ttl_ms);
    }
}

/// The live keys of a partition.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PartitionKeys {
    /// The partition.
    pub partition: PartitionId,
    /// By the number of the database, without the empty ones.
    pub databases: Vec<(usize, KeyCounts)>,
}

impl PartitionKeys {
    /// Adds the keys of another partition. The sum goes by the lower of the two.
    pub fn add(&mut self, other: &Self) {
        self.partition = self.partition.min(other.partition);
        for (number, counts) in &other.databases {
            match self
                .databases
                .iter_mut()
                .find(|(database, _)| database == number)
            {
                Some((_, sum)) => sum.add(*counts),
                None => self.databases.push((*number, *counts)),
            }
        }
    }

    /// How many keys a database has in it.
    #[must_use]
    pub fn count(&self, database: Database) -> u32 {
        let found = self
            .databases
            .iter()
            .find(|(number, _)| *number == database.number());
        found.map_or_default(|(_, counts)| counts.keys.try_into().unwrap_or(u32::MAX))
    }
}

/// How many of the hottest and of the largest keys are reported.
pub const TOP_KEYS: usize = 50;
