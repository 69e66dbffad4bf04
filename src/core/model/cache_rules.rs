//! Which keys are a cache. All others are *kept*: they are never evicted.

use serde::{Deserialize, Serialize};

use super::{Database, DatabaseSet, EvictionPolicy};

/// When the records of a keyspace are evicted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum EvictionTurn {
    /// Never.
    Never,
    /// Records are evicted when they have not been requested for a while.
    Usual,
    /// Before all others, even if they are in use.
    First,
}

/// The keys that an operator has declared a cache. Only the key decides, so that all its homes agree. By default there are none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheRules {
    /// The bits of a [`DatabaseSet`].
    databases: u16,
    /// The longest matching prefix overrides the database.
    prefixes: Vec<(String, EvictionTurn)>,
}

impl CacheRules {
    /// The rules and the policy that follow from the settings `cache`, `eviction` and `keyspace_evict`.
    #[must_use]
    pub fn of_settings(
        cache: DatabaseSet,
        eviction: Option<EvictionPolicy>,
        mut prefixes: Vec<(String, EvictionTurn)>,
    ) -> (Self, EvictionPolicy) {
        prefixes.sort();
        let rules = Self {
            databases: match (cache.bits(), eviction) {
                (0, Some(_)) => DatabaseSet::ALL.bits(),
                (bits, _) => bits,
            },
            prefixes,
        };
        if eviction == Some(EvictionPolicy::None) || rules.keeps_all() {
            return (Self::default(), EvictionPolicy::None);
        }
        (rules, eviction.unwrap_or(EvictionPolicy::All))
    }

    /// Rules by which every key of a client is a cache key.
    #[must_use]
    pub const fn all() -> Self {
        Self {
            databases: DatabaseSet::ALL.bits(),
            prefixes: Vec::new(),
        }
    }

    /// When a key of the ring is evicted. Its time is linear in the number of prefixes.
    #[must_use]
    #[inline]
    pub fn turn_of(&self, key: &[u8]) -> EvictionTurn {
        let (database, key) = Database::split(key);
        let matching = self.prefixes.iter();
        let matching = matching.filter(|(prefix, _)| key.starts_with(prefix.as_bytes()));
        match matching.max_by_key(|(prefix, _)| prefix.len()) {
            Some((_, turn)) if database != Database::SYSTEM => *turn,
            _ if self.has_database(database) => EvictionTurn::Usual,
            _ => EvictionTurn::Never,
        }
    }

    /// Whether a key of the ring is kept.
    #[must_use]
    #[inline]
    pub fn keeps(&self, key: &[u8]) -> bool {
        self.turn_of(key) == EvictionTurn::Never
    }

    /// Whether no key is a cache key.
    #[must_use]
    pub fn keeps_all(&self) -> bool {
        let is_kept = |(_, turn): &(String, EvictionTurn)| *turn == EvictionTurn::Never;
        self.databases == 0 && self.prefixes.iter().all(is_kept)
    }

    /// Whether a database is a cache, apart from the keys that have a rule of their own.
    #[must_use]
    pub const fn has_database(&self, database: Database) -> bool {
        DatabaseSet::from_bits(self.databases).contains(database)
    }

    /// The databases of which every key is a cache key.
    #[must_use]
    pub fn whole_databases(&self) -> DatabaseSet {
        let has_kept = self
            .prefixes
            .iter()
            .any(|(_, turn)| *turn == EvictionTurn::Never);
        DatabaseSet::from_bits(if has_kept { 0 } else { self.databases })
    }

    /// The rules as an image names them: prefixes of keys, each with whether it is kept.
    #[must_use]
    pub fn exemptions(&self) -> Vec<(Vec<u8>, bool)> {
        let kept = Database::all().filter(|database| !self.has_database(*database));
        let kept = kept.map(|database| (database.key(b"").into_owned(), true));
        let prefixes = self.prefixes.iter();
        let prefixes =
            prefixes.map(|(prefix, turn)| (prefix.clone().into(), *turn == EvictionTurn::Never));
        kept.chain(prefixes).collect()
    }

    /// The rules for gossip. `None`: the prefixes are too long for that.
    #[must_use]
    pub fn published(&self) -> Option<Self> {
        let sizes = self
            .prefixes
            .iter()
            .map(|(prefix, _)| prefix.len() + RULE_BYTES);
        (sizes.sum::<usize>() <= PUBLISHED_BYTES_MAX).then(|| self.clone())
    }
}

/// What a rule takes in gossip besides its prefix.
const RULE_BYTES: usize = 13;
const PUBLISHED_BYTES_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use super::*;

    /// Which of `a` and `page:1` are kept in the databases 0 and 1.
    fn kept(cache: u16, eviction: Option<EvictionPolicy>, page: Option<EvictionTurn>) -> [bool; 4] {
        let prefixes = Vec::from_iter(page.map(|turn| ("page:".to_owned(), turn)));
        let (rules, policy) =
            CacheRules::of_settings(DatabaseSet::from_bits(cache), eviction, prefixes);
        assert_eq!(rules.keeps_all(), policy == EvictionPolicy::None);
        assert!(rules.keeps(&Database::SYSTEM.key(b"page:1")));
        let one = Database::try_from(1).unwrap();
        assert_eq!(
            rules.keeps(&one.tags().key(b"a")),
            rules.keeps(&one.key(b"a"))
        );
        [
            b"a".into(),
            b"page:1".into(),
            one.key(b"a"),
            one.key(b"page:1"),
        ]
        .map(|key| rules.keeps(&key))
    }

    #[test]
    fn a_key_is_kept_unless_it_is_declared_a_cache() {
        use EvictionTurn::{First, Never};
        assert_eq!(kept(0, None, None), [true; 4]);
        assert_eq!(kept(0, None, Some(Never)), [true; 4]);
        assert_eq!(kept(0, None, Some(First)), [true, false, true, false]);
        assert_eq!(kept(0b10, None, None), [true, true, false, false]);
        assert_eq!(
            kept(0b10, Some(EvictionPolicy::Volatile), Some(Never)),
            [true, true, false, true]
        );
        assert_eq!(kept(0, Some(EvictionPolicy::All), None), [false; 4]);
        assert_eq!(
            kept(0b11, Some(EvictionPolicy::None), Some(First)),
            [true; 4]
        );
    }
}
