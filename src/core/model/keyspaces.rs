//! Settings that depend on how a key begins.

use serde::{Deserialize, Serialize};

use super::{Database, Kind};

/// A setting for each of some prefixes of keys. The longest matching prefix applies.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keyspaces<T>(Vec<(Vec<u8>, T)>);

impl<P: AsRef<[u8]>, T> FromIterator<(P, T)> for Keyspaces<T> {
    fn from_iter<I: IntoIterator<Item = (P, T)>>(keyspaces: I) -> Self {
        let owned = |(prefix, setting): (P, T)| (prefix.as_ref().to_vec(), setting);
        Self(keyspaces.into_iter().map(owned).collect())
    }
}

impl<T: Copy> Keyspaces<T> {
    /// The setting for a key as a client names it, if any prefix matches.
    #[must_use]
    pub fn of(&self, key: &[u8]) -> Option<T> {
        let matching = self.0.iter().filter(|(prefix, _)| key.starts_with(prefix));
        let (_, setting) = matching.max_by_key(|(prefix, _)| prefix.len())?;
        Some(*setting)
    }

    /// All prefixes with their settings.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], T)> {
        self.0
            .iter()
            .map(|(prefix, setting)| (&prefix[..], *setting))
    }

    /// Whether there are no prefixes.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// What becomes of concurrent writes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflicts {
    /// The mergeable type of each keyspace. `None`: the newest write wins.
    pub keyspaces: Keyspaces<Option<Kind>>,
    /// With so many siblings, a write that replaces none is refused.
    pub siblings_max: u32,
}

impl Conflicts {
    /// The mergeable type of a key as the ring names it. `None`: the newest write wins.
    #[inline]
    #[must_use]
    pub fn kind_of(&self, key: &[u8]) -> Option<Kind> {
        if self.keyspaces.is_empty() {
            return None;
        }
        let (database, key) = Database::split(key);
        let kind = self.keyspaces.of(key)?;
        kind.filter(|_| !database.is_hidden())
    }
}
