//! The state of a key on a replica, and the rule for merging two states.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{HlcTime, Kind, LargeCollection, Millis, NodeTag};

/// The order of writes on one key: by clock, and by the writer's tag if the clocks are equal. It is a
/// total order.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Version {
    /// The time of the write, by the writer's hybrid logical clock.
    pub hlc: HlcTime,
    /// The writer.
    pub node: NodeTag,
}

impl Version {
    /// Above the version of every write.
    pub const MAX: Self = Self {
        hlc: HlcTime(u64::MAX),
        node: NodeTag(u64::MAX),
    };

    /// A version just above this one.
    #[must_use]
    pub const fn next(self) -> Self {
        Self {
            hlc: HlcTime(self.hlc.0.saturating_add(1)),
            node: self.node,
        }
    }

    /// Whether this version comes from a plain write: one that does not depend on the previous value.
    #[must_use]
    pub const fn is_plain(self) -> bool {
        self.node.0 & 1 == 0
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{:x}", self.hlc, self.node.0)
    }
}

/// Orders two states of one key: first by the version of the value, then by that of the expiry.
///
/// A change of expiry alone changes only `expiry`. So it can win over an older expiry of the same
/// value, but never over a newer value.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct Stamp {
    /// The version of the value (or tombstone).
    pub value: Version,
    /// The version of the last write of the value or the expiry. It is newer than `value` after a plain change of the
    /// expiry, and older if the record was rewritten without a change, as for a lock.
    pub expiry: Version,
}

impl Stamp {
    /// The stamp of a new write: value and expiry have the same version.
    #[must_use]
    pub const fn fresh(version: Version) -> Self {
        Self {
            value: version,
            expiry: version,
        }
    }

    /// The newest version in it: a later write must exceed this.
    #[must_use]
    pub fn newest(self) -> Version {
        self.value.max(self.expiry)
    }

    /// The content version, which only writes of the value or the expiry change. `None`: the key was never written.
    #[must_use]
    pub fn content(self) -> Option<Version> {
        let mut content = self.expiry;
        if content > self.value {
            // One plain change of the expiry may have met different values on different replicas.
            content.node.0 ^= self.value.hlc.0 ^ self.value.node.0;
        }
        (content != Version::default()).then_some(content)
    }
}

/// When a record expires, and which write set that.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Expiry {
    /// The version of the write that set it.
    pub version: Version,
    /// The time at which the record expires; `None`: never.
    pub at: Option<Millis>,
}

/// What a key holds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Body {
    /// A value.
    Value(Bytes),
    /// A value that is a large collection or a long string.
    Large(Box<LargeCollection>),
    /// The key was deleted.
    Tombstone,
}

/// The state of one key on one replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Record {
    /// The version of `body`.
    pub version: Version,
    /// The expiry; for its version, see [`Stamp::expiry`].
    pub expiry: Expiry,
    /// The value or the tombstone.
    pub body: Body,
    /// The kind of the value.
    pub kind: Kind,
    /// An older state of this key was seen that would expire later. So this record must leave a
    /// tombstone when it expires. Otherwise a replica that missed it could restore the older state.
    pub covers: bool,
}

impl Record {
    /// A new write of a value.
    #[must_use]
    pub const fn value(version: Version, expires_at: Option<Millis>, value: Bytes) -> Self {
        Self {
            version,
            expiry: Expiry {
                version,
                at: expires_at,
            },
            body: Body::Value(value),
            kind: Kind::String,
            covers: false,
        }
    }

    /// A delete.
    #[must_use]
    pub const fn tombstone(version: Version) -> Self {
        Self {
            version,
            expiry: Expiry { version, at: None },
            body: Body::Tombstone,
            kind: Kind::String,
            covers: false,
        }
    }

    /// Stands for a state whose value has stayed on its home. It must never be stored.
    #[must_use]
    pub fn without_value(held: Summary) -> Self {
        Self {
            expiry: Expiry {
                version: held.stamp.expiry,
                at: held.expires_at,
            },
            kind: held.kind,
            ..Self::value(held.stamp.value, None, Bytes::new())
        }
    }

    /// The length of its value; 0: a tombstone.
    #[must_use]
    pub fn value_bytes(&self) -> usize {
        match &self.body {
            Body::Value(value) => value.len(),
            Body::Large(large) => large.entries().bytes(),
            Body::Tombstone => 0,
        }
    }

    /// Whether the record is a value, as opposed to a tombstone.
    #[must_use]
    pub const fn is_value(&self) -> bool {
        !matches!(self.body, Body::Tombstone)
    }

    /// Everything but the value.
    #[must_use]
    pub fn summary(&self) -> Summary {
        Summary {
            value_bytes: self.is_value().then_some(self.value_bytes() as u64),
            ..Summary::of(self.header())
        }
    }

    /// The record with an empty value, or the tombstone.
    #[must_use]
    pub fn header(&self) -> RecordRef<'static> {
        RecordRef {
            version: self.version,
            expiry: self.expiry,
            value: self.is_value().then_some(&[]),
            kind: self.kind,
            covers: self.covers,
        }
    }

    /// The whole value of the record; `None`: the record is a tombstone.
    #[must_use]
    pub fn whole(&self) -> Option<&Bytes> {
        match &self.body {
            Body::Value(value) => Some(value),
            Body::Large(large) => Some(large.value()),
            Body::Tombstone => None,
        }
    }

    /// The stamp, which orders the states of a key.
    #[must_use]
    pub const fn stamp(&self) -> Stamp {
        Stamp {
            value: self.version,
            expiry: self.expiry.version,
        }
    }

    /// Whether the record has expired at `now`.
    #[must_use]
    pub fn is_expired(&self, now: Millis) -> bool {
        self.expiry.at.is_some_and(|at| at <= now)
    }

    /// The newer of two states of one key: the one with the greater [`Stamp`].
    ///
    /// Merging is commutative, idempotent and associative: `a.merge(b) == b.merge(a)`, `a.merge(a) ==
    /// a`, `a.merge(b).merge(c) == a.merge(b.merge(c))`. This requires that equal stamps mean equal
    /// states, which holds because each version belongs to a single write.
    #[must_use]
    #[cfg(test)]
    pub(crate) fn merge(self, other: Self) -> Self {
        if other.stamp() > self.stamp() {
            other
        } else {
            self
        }
    }
}

/// A [`Record`] that borrows its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RecordRef<'a> {
    /// The version of the value or tombstone.
    pub version: Version,
    /// When the record expires, and the version of that expiry.
    pub expiry: Expiry,
    /// The value; `None`: a tombstone.
    pub value: Option<&'a [u8]>,
    /// The kind of the value.
    pub kind: Kind,
    /// See [`Record::covers`].
    pub covers: bool,
}

impl RecordRef<'_> {
    /// The length of its value in bytes; 0: a tombstone.
    #[must_use]
    pub const fn value_bytes(&self) -> usize {
        match self.value {
            Some(value) => value.len(),
            None => 0,
        }
    }

    /// The stamp, which orders records.
    #[must_use]
    pub const fn stamp(&self) -> Stamp {
        Stamp {
            value: self.version,
            expiry: self.expiry.version,
        }
    }

    /// Whether the record has expired at `now`.
    #[must_use]
    pub fn is_expired(&self, now: Millis) -> bool {
        self.expiry.at.is_some_and(|at| at <= now)
    }

    /// Whether the record is a value without an expiry, with a single version.
    #[inline]
    #[must_use]
    pub fn is_plain(&self) -> bool {
        self.value.is_some() && self.expiry.at.is_none() && self.expiry.version == self.version
    }

    /// The time from which the record only hides older states, as a tombstone or an empty mergeable value does. Such a
    /// record is purged when all homes agree.
    #[inline]
    #[must_use]
    pub fn hides_from(&self) -> Option<Millis> {
        let written = || self.stamp().newest().hlc.millis();
        match (self.value, self.expiry.at) {
            (None, _) => Some(written()),
            (Some(_), Some(at)) if self.kind.is_mergeable() => Some(at.max(written())),
            (Some(_), _) => None,
        }
    }

    /// The tombstone that replaces it when it expires.
    #[must_use]
    pub const fn ended(self) -> Self {
        Self {
            expiry: Expiry {
                version: self.expiry.version,
                at: None,
            },
            value: None,
            kind: Kind::String,
            covers: false,
            ..self
        }
    }

    /// An owned copy.
    #[must_use]
    pub fn to_record(&self) -> Record {
        self.to_record_with(Bytes::copy_from_slice)
    }

    /// An owned record whose value comes from `keep`, which may copy or share the bytes.
    #[must_use]
    pub fn to_record_with(&self, keep: impl FnOnce(&[u8]) -> Bytes) -> Record {
        let keep = |value| Body::Value(keep(value));
        Record {
            version: self.version,
            expiry: self.expiry,
            body: self.value.map_or(Body::Tombstone, keep),
            kind: self.kind,
            covers: self.covers,
        }
    }
}

impl<'a> From<&'a Record> for RecordRef<'a> {
    fn from(record: &'a Record) -> Self {
        Self {
            version: record.version,
            expiry: record.expiry,
            value: record.whole().map(|value| &value[..]),
            kind: record.kind,
            covers: record.covers,
        }
    }
}

/// The state of a key on a replica, without the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// The stamp of the record.
    pub stamp: Stamp,
    /// When the record expires; `None`: never.
    pub expires_at: Option<Millis>,
    /// The length of its value in bytes; `None`: a tombstone.
    pub value_bytes: Option<u64>,
    /// The kind of the value.
    pub kind: Kind,
}

impl Summary {
    /// The summary of a record.
    #[must_use]
    pub fn of(record: RecordRef<'_>) -> Self {
        Self {
            stamp: record.stamp(),
            expires_at: record.expiry.at,
            value_bytes: record.value.map(|value| value.len() as u64),
            kind: record.kind,
        }
    }

    /// Whether the record has expired at `now`.
    #[must_use]
    pub fn is_over(&self, now: Millis) -> bool {
        self.expires_at.is_some_and(|at| at <= now)
    }

    /// Whether there is a value that a client may see at `now`.
    #[must_use]
    pub fn is_live(&self, now: Millis) -> bool {
        self.value_bytes.is_some() && !self.is_over(now) && self.kind != Kind::Pending
    }
}

/// The state of a key on a replica before a change.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prior {
    /// The stamp of the previous record, even if it had expired; `None`: there was none.
    pub stamp: Option<Stamp>,
    /// Whether the previous record was a value that had not expired.
    pub live: bool,
}

impl Prior {
    /// A prior state of which only the version is known.
    #[must_use]
    pub const fn of(version: Version) -> Self {
        Self {
            stamp: Some(Stamp::fresh(version)),
            live: false,
        }
    }
}

impl RecordRef<'_> {
    /// Whether this is a *stub*: the record of a collection whose entries were left out of a page, because they are long.
    #[must_use]
    pub fn is_stub(&self) -> bool {
        use Kind as K;
        self.value.is_some_and(<[u8]>::is_empty)
            && matches!(
                self.kind,
                K::Hash | K::TimedHash | K::Set | K::SortedSet | K::List | K::Stream | K::Locked
            )
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// States as writes create them: the body is a function of the version, and the time of expiry a
    /// function of the expiry's version, because each version belongs to a single write.
    fn record() -> impl Strategy<Value = Record> {
        (0u64..4, 0u64..3, 0u64..4).prop_map(|(hlc, node, later)| {
            let version = Version {
                hlc: HlcTime(hlc),
                node: NodeTag(node),
            };
            let expiry_version = Version {
                hlc: HlcTime(hlc + later),
                node: NodeTag(node),
            };
            let body = match hlc {
                0 => Body::Tombstone,
                _ => Body::Value(Bytes::from(format!("{version}"))),
            };
            let at = (later % 2 == 1).then_some(Millis(hlc + later));
            Record {
                version,
                expiry: Expiry {
                    version: expiry_version,
                    at,
                },
                body,
                kind: Kind::String,
                covers: false,
            }
        })
    }

    proptest! {
        #[test]
        fn merge_is_commutative(a in record(), b in record()) {
            prop_assert_eq!(a.clone().merge(b.clone()), b.merge(a));
        }

        #[test]
        fn merge_is_associative(a in record(), b in record(), c in record()) {
            let left = a.clone().merge(b.clone()).merge(c.clone());
            prop_assert_eq!(left, a.merge(b.merge(c)));
        }

        #[test]
        fn merge_is_idempotent(a in record(), b in record()) {
            let once = a.clone().merge(b.clone());
            prop_assert_eq!(a.clone().merge(a.clone()), a);
            prop_assert_eq!(once.clone().merge(b), once);
        }

        #[test]
        fn an_expiry_never_beats_a_newer_value(a in record(), b in record()) {
            prop_assume!(a.version < b.version);
            prop_assert_eq!(a.merge(b.clone()).body, b.body);
        }
    }
}
