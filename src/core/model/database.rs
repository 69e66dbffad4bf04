//! Databases: sixteen key spaces in one ring, as in Redis.

use std::borrow::Cow;

use thiserror::Error;

/// One of sixteen key spaces.
///
/// To the ring, the key of a database other than 0 is a longer key: a marker byte, the database, the
/// key. A key of database 0 is unchanged, unless it is empty or starts with the marker byte.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Database(u8);

/// The number of a database is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("there are {} databases, from 0 on", Database::COUNT)]
pub struct NoDatabase;

impl Database {
    /// The hidden database for records that the nodes themselves need. No client can see, flush or evict them.
    pub const SYSTEM: Self = Self(COUNT);
    /// The number of databases that clients can select.
    pub const COUNT: usize = 16;

    /// All databases that clients can select.
    pub fn all() -> impl Iterator<Item = Self> {
        (0..COUNT).map(Self)
    }

    /// The hidden database for the tags of this database's entries. No client sees tags as keys, but they are evicted and
    /// flushed like keys.
    #[must_use]
    pub const fn tags(self) -> Self {
        Self(self.0 | TAGS)
    }

    /// The database whose flush removes the records of this one.
    #[must_use]
    pub(crate) const fn owner(self) -> Self {
        Self(self.0 & !TAGS)
    }

    /// Whether clients cannot select this database: it is the system database, or holds tags.
    #[must_use]
    pub const fn is_hidden(self) -> bool {
        self.0 >= COUNT
    }

    /// The number of the database.
    #[must_use]
    pub const fn number(self) -> usize {
        self.0 as usize
    }

    /// The key that the ring uses for a key of this database.
    #[must_use]
    #[inline]
    pub fn key(self, key: &[u8]) -> Cow<'_, [u8]> {
        if self.0 == 0 && key.first().is_some_and(|first| *first != MARKER) {
            return Cow::Borrowed(key);
        }
        Cow::Owned(self.with_prefix(key))
    }

    /// A function of its own, so that the rest is short enough to be inlined.
    #[inline(never)]
    fn with_prefix(self, key: &[u8]) -> Vec<u8> {
        let mut longer = Vec::with_capacity(PREFIX_BYTES + key.len());
        longer.extend([MARKER, self.0]);
        longer.extend_from_slice(key);
        longer
    }

    /// The database of a key that the ring uses, and the key in that database.
    #[must_use]
    #[inline]
    pub fn split(key: &[u8]) -> (Self, &[u8]) {
        match key {
            [MARKER, number, rest @ ..] if *number & !TAGS <= COUNT => (Self(*number), rest),
            key => (Self(0), key),
        }
    }
}

impl TryFrom<i64> for Database {
    type Error = NoDatabase;

    fn try_from(number: i64) -> Result<Self, NoDatabase> {
        let number = u8::try_from(number).map_err(|_| NoDatabase)?;
        if number < COUNT {
            Ok(Self(number))
        } else {
            Err(NoDatabase)
        }
    }
}

const COUNT: u8 = 16;
/// The bit that marks the database of tags.
const TAGS: u8 = 32;
/// The first byte of a key that is prefixed with its database. It never occurs in valid UTF-8.
const MARKER: u8 = 0xfe;
const PREFIX_BYTES: usize = 2;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn no_two_databases_share_a_key(one in any::<Vec<u8>>(), other in any::<Vec<u8>>(), a in 0_i64..16, b in 0_i64..16) {
            let a = Database::try_from(a).unwrap();
            let b = Database::try_from(b).unwrap();
            let key = a.key(&one);
            prop_assert_eq!(Database::split(&key), (a, &one[..]));
            let is_same = key == b.key(&other);
            prop_assert_eq!(is_same, (a, &one) == (b, &other));
        }
    }

    #[test]
    fn keys_that_start_with_the_marker_are_valid() {
        let zero = Database::default();
        for key in [&b"\xfe"[..], b"\xfe\x01k", b"\xfe\xffk", b"k", b""] {
            assert_eq!(Database::split(&zero.key(key)), (zero, key));
        }
        assert!(Database::try_from(16).is_err() && Database::try_from(-1).is_err());
    }
}
