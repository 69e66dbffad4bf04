//! The records of one partition, as an image stores them: one [`SavedRecord`] after the other.

use quorate_core::model::{KeyHasher, Version, check_key};
use quorate_store::{KeyState, SavedRecord};

/// Records outside a store. A key may have several.
#[derive(Debug, Default)]
pub struct RecordSet {
    bytes: Vec<u8>,
    /// The state and the offset of each record, in the order of the keys' hashes.
    index: Vec<(KeyState, usize)>,
    /// Versions up to this one may have been evicted.
    pub floor: Version,
}

impl RecordSet {
    /// Indexes encoded records. `None`: they are malformed.
    #[must_use]
    pub fn new(bytes: Vec<u8>, floor: Version, hasher: KeyHasher) -> Option<Self> {
        let mut index = Vec::new();
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let at = bytes.len() - rest.len();
            let SavedRecord { key, record, .. } = SavedRecord::read(&mut rest)?;
            check_key(key).ok()?;
            let hash = hasher.hash(key);
            index.push((
                KeyState::new(hash, hasher.digest_of(hash, record.stamp()), record),
                at,
            ));
        }
        index.sort_unstable_by_key(|(state, _)| (state.hash, state.digest));
        index.dedup_by_key(|(state, _)| *state);
        Some(Self {
            bytes,
            index,
            floor,
        })
    }

    /// The records, in the order of their keys' hashes.
    pub fn records(&self) -> impl Iterator<Item = (KeyState, SavedRecord<'_>)> {
        self.index
            .iter()
            .filter_map(|(state, at)| Some((*state, SavedRecord::read(&mut &self.bytes[*at..])?)))
    }

    pub(crate) fn states(&self) -> Vec<KeyState> {
        self.index.iter().map(|(state, _)| *state).collect()
    }

    pub(crate) fn has(&self, hash: u64) -> bool {
        self.index
            .binary_search_by_key(&hash, |(state, _)| state.hash)
            .is_ok()
    }

    pub(crate) const fn bytes(&self) -> usize {
        self.bytes.len()
    }
}
