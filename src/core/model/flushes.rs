//! The version of the last flush of each database: older records are ignored.

use bytes::Bytes;
use thiserror::Error;

use super::{Database, HlcTime, NodeTag, Version};

/// The newest flush of each database.
///
/// `a.merge(b) == b.merge(a)`; merging twice changes nothing.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Flushes([Version; Database::COUNT]);

/// The bytes are not what [`Flushes::encode`] returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("not a list of flushed databases")]
pub struct NotFlushes;

impl Flushes {
    /// The length of the longest encoding, in bytes.
    pub const BYTES_MAX: usize = Database::COUNT * ENTRY_BYTES;

    /// The newest flush of a database; the zero version if it was never flushed.
    #[must_use]
    pub fn of(&self, database: Database) -> Version {
        self.0
            .get(database.owner().number())
            .copied()
            .unwrap_or_default()
    }

    /// Removes flushes with a later version than this, which come from a wrong clock and which no other
    /// node has applied; returns whether there were any. For such a database, the flush in `before` is
    /// valid again. This is the only way in which a flush can become older.
    pub fn forget_after(&mut self, last: Version, before: &Self) -> bool {
        let mut is_any = false;
        for (held, before) in self.0.iter_mut().zip(before.0) {
            if *held > last {
                *held = Some(before).filter(|b| *b <= last).unwrap_or_default();
                is_any = true;
            }
        }
        is_any
    }

    /// Adds a flush; returns whether it is newer than the known one.
    pub fn raise(&mut self, database: Database, up_to: Version) -> bool {
        let Some(held) = self.0.get_mut(database.number()) else {
            return false;
        };
        let is_news = *held < up_to;
        *held = (*held).max(up_to);
        is_news
    }

    /// A number that changes with each further flush.
    #[must_use]
    pub fn digest(&self) -> u64 {
        self.0.iter().fold(0, |sum: u64, up_to| {
            sum.rotate_left(7).wrapping_add(up_to.hlc.0 ^ up_to.node.0)
        })
    }

    /// Adds all flushes of another value.
    pub fn merge(&mut self, other: &Self) {
        for (database, up_to) in other.iter() {
            self.raise(database, up_to);
        }
    }

    /// The databases that were flushed, and the versions of their flushes.
    pub fn iter(&self) -> impl Iterator<Item = (Database, Version)> {
        let all = Database::all().zip(self.0);
        all.filter(|(_, up_to)| *up_to > Version::default())
    }

    /// Seventeen bytes if all databases were flushed, and as many for each that was flushed since; `None` if there is
    /// none. Equal values have equal encodings.
    #[must_use]
    pub fn encode(&self) -> Option<Bytes> {
        let of_all = self.0.iter().copied().min().unwrap_or_default();
        let all = Some((ALL, of_all));
        let none = Version::default();
        self.encode_from(all.filter(|(_, up_to)| *up_to > none), of_all)
    }

    /// The form in files: seventeen bytes for each flushed database.
    #[must_use]
    pub fn encode_each(&self) -> Option<Bytes> {
        self.encode_from(None, Version::default())
    }

    /// Encodes this entry, and those of the databases that were flushed after `than`.
    fn encode_from(&self, first: Option<(u8, Version)>, than: Version) -> Option<Bytes> {
        let later = self.iter().filter(|(_, up_to)| *up_to > than);
        let later = later.map(|(database, up_to)| {
            let number = database.number() as u8;
            (number, up_to)
        });
        let mut out = Vec::new();
        for (number, up_to) in first.into_iter().chain(later) {
            out.push(number);
            out.extend(up_to.hlc.0.to_be_bytes());
            out.extend(up_to.node.0.to_be_bytes());
        }
        (!out.is_empty()).then(|| out.into())
    }

    /// Decodes what [`Flushes::encode`] or [`Flushes::encode_each`] returned.
    ///
    /// # Errors
    /// If it is malformed or too long.
    pub fn decode(encoded: &[u8]) -> Result<Self, NotFlushes> {
        if encoded.len() > Self::BYTES_MAX {
            return Err(NotFlushes);
        }
        let (entries, []) = encoded.as_chunks::<ENTRY_BYTES>() else {
            return Err(NotFlushes);
        };
        let mut flushes = Self::default();
        for entry in entries {
            let (number, version) = entry.split_first().ok_or(NotFlushes)?;
            let (hlc, node) = version.split_first_chunk().ok_or(NotFlushes)?;
            let node = node.first_chunk().ok_or(NotFlushes)?;
            let up_to = Version {
                hlc: HlcTime(u64::from_be_bytes(*hlc)),
                node: NodeTag(u64::from_be_bytes(*node)),
            };
            if *number == ALL {
                for database in Database::all() {
                    flushes.raise(database, up_to);
                }
                continue;
            }
            let database = Database::try_from(i64::from(*number)).map_err(|_| NotFlushes)?;
            flushes.raise(database, up_to);
        }
        Ok(flushes)
    }
}

/// A set of databases, sent as one bit for each.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DatabaseSet(u16);

impl DatabaseSet {
    /// All databases that clients can select.
    pub const ALL: Self = Self(u16::MAX);

    /// The set with these bits.
    #[must_use]
    pub const fn from_bits(bits: u16) -> Self {
        Self(bits)
    }

    /// One bit for each database.
    #[must_use]
    pub const fn bits(self) -> u16 {
        self.0
    }

    /// Whether the set contains `database`. A database of tags counts as the database that owns it.
    #[must_use]
    pub const fn contains(self, database: Database) -> bool {
        let number = database.owner().number();
        number < Database::COUNT && self.0 >> number & 1 == 1
    }

    /// All databases in it.
    pub fn iter(self) -> impl Iterator<Item = Database> {
        Database::all().filter(move |database| self.contains(*database))
    }
}

impl FromIterator<Database> for DatabaseSet {
    fn from_iter<T: IntoIterator<Item = Database>>(databases: T) -> Self {
        let bits = databases.into_iter();
        Self(bits.fold(0, |bits, database| bits | 1 << database.number()))
    }
}

/// In the place of a number: all databases.
const ALL: u8 = u8::MAX;
/// The database's number, then its version.
const ENTRY_BYTES: usize = 1 + 8 + 8;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn flushes() -> impl Strategy<Value = Flushes> {
        let entry = (0_i64..16, 1_u64..20, 0_u64..3);
        let entries = prop::collection::vec(entry, 0..20);
        (entries, any::<bool>()).prop_map(|(mut entries, of_all)| {
            let mut flushes = Flushes::default();
            if of_all {
                entries.extend((0..16).map(|number| (number, 10, 1)));
            }
            for (number, hlc, node) in entries {
                let up_to = Version {
                    hlc: HlcTime(hlc),
                    node: NodeTag(node),
                };
                flushes.raise(Database::try_from(number).unwrap(), up_to);
            }
            flushes
        })
    }

    fn merged(mut a: Flushes, b: &Flushes) -> Flushes {
        a.merge(b);
        a
    }

    proptest! {
        #[test]
        fn merging_is_a_join(a in flushes(), b in flushes(), c in flushes()) {
            prop_assert_eq!(merged(a, &b), merged(b, &a));
            prop_assert_eq!(merged(a, &a), a);
            prop_assert_eq!(merged(merged(a, &b), &c), merged(a, &merged(b, &c)));
        }

        #[test]
        fn encoded_flushes_are_read_back_unchanged(a in flushes()) {
            let encoded = a.encode().unwrap_or_default();
            prop_assert!(encoded.len() <= Flushes::BYTES_MAX);
            prop_assert_eq!(Flushes::decode(&encoded), Ok(a));
            let each = a.encode_each().unwrap_or_default();
            prop_assert!(encoded.len() <= each.len());
            prop_assert_eq!(Flushes::decode(&each), Ok(a));
        }

        #[test]
        fn any_bytes_are_an_error_or_flushes(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            if let Ok(flushes) = Flushes::decode(&bytes) {
                prop_assert_eq!(Flushes::decode(&flushes.encode().unwrap_or_default()), Ok(flushes));
            }
        }
    }
}
