//! A collection together with its lock and the expiries of its fields.
//!
//! Between nodes and in hints, the three are one sequence of bytes:
//!
//! ```text
//! head: lock, if locked | head of the expiries, if any || expiries || entries
//! ```
//!
//! In memory they are apart, so that a change of one does not touch the others. A difference refers to the offsets in the
//! sequence, so it applies to either form. Unless both values have only entries, it also shows the sections: its first change
//! replaces the head, and an empty change ends those of the expiries.

use bytes::{Bytes, BytesMut};

use super::expiries::{HEAD_BYTES, count_in};
use super::{Collection, FieldExpiries};
use crate::model::patch::{Splice, changes, put_splice};
use crate::model::{Kind, LockedValue};

/// The value of a record that holds a collection or a long string. Clones share the entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredCollection {
    /// The kind of the record.
    pub kind: Kind,
    /// [`LockedValue::header`] if it is locked, and then [`FieldExpiries::head`] if there are expiries.
    pub head: Bytes,
    /// When fields of a hash expire.
    pub expiries: Option<Box<FieldExpiries>>,
    /// The entries.
    pub collection: Collection,
}

/// What the head says about the rest of a value.
struct Layout {
    head_bytes: usize,
    /// The number of expiries, in a hash that has some.
    expiries: Option<usize>,
    /// The kind of the entries.
    kind: Kind,
}

/// A difference by section, with offsets from the beginning of each.
#[derive(Default)]
struct Sections<'a> {
    head: &'a [u8],
    expiries: Vec<Splice<'a>>,
    entries: Vec<Splice<'a>>,
}

impl StoredCollection {
    /// Finds the sections of a value, whose memory they share. `None`: it holds no collection, or is damaged.
    #[must_use]
    pub fn decode(kind: Kind, value: &Bytes) -> Option<Self> {
        let layout = Layout::of(kind, value)?;
        let (expiries, entries) = if layout.expiries.is_some() {
            let timed = value.slice(layout.head_bytes - HEAD_BYTES..);
            let (expiries, fields) = FieldExpiries::split(&timed)?;
            (Some(Box::new(expiries)), fields)
        } else {
            (None, value.slice(layout.head_bytes..))
        };
        Some(Self {
            kind,
            head: Bytes::copy_from_slice(&value[..layout.head_bytes]),
            expiries,
            collection: Collection::decode(layout.kind, &entries)?,
        })
    }

    /// Whether a value holds a collection. Only its head is read.
    #[must_use]
    pub fn is_in(kind: Kind, value: &[u8]) -> bool {
        Layout::of(kind, value).is_some()
    }

    /// A copy that shares no memory with the value that it was decoded from.
    #[must_use]
    pub fn owned(self) -> Self {
        Self {
            expiries: self.expiries.map(|expiries| Box::new(expiries.owned())),
            collection: self.collection.owned(),
            ..self
        }
    }

    /// See [`Collection::indexed`].
    #[must_use]
    pub fn indexed(self) -> Self {
        Self {
            collection: self.collection.indexed(),
            ..self
        }
    }

    /// The value of this kind that results from a difference, in time proportional to the changes. `None`: the difference is
    /// from another value, or does not show its sections.
    #[must_use]
    pub fn patched(&self, kind: Kind, difference: &[u8]) -> Option<Self> {
        let (layout, sections) = self.sections(kind, difference)?;
        let none = FieldExpiries::default();
        let expiries = self.expiries.as_deref().unwrap_or(&none);
        let expiries = expiries.patched(&sections.expiries)?;
        if expiries.len() != layout.expiries.unwrap_or(0) {
            return None;
        }
        Some(Self {
            kind,
            head: Bytes::copy_from_slice(sections.head),
            expiries: layout.expiries.map(|_| Box::new(expiries)),
            collection: self.collection.patched(&sections.entries)?,
        })
    }

    /// Whether a difference has the form that [`Self::patched`] needs.
    #[must_use]
    pub fn takes(&self, kind: Kind, difference: &[u8]) -> bool {
        self.sections(kind, difference).is_some_and(|(_, sections)| !matches!(&self.collection, Collection::String(string) if !string.takes(&sections.entries)))
    }

    /// How it differs from an earlier state, as [`difference`](crate::model::difference) does. This takes as long as the
    /// changes since then, however large it is.
    #[must_use]
    pub fn difference(&self, before: &Self) -> Option<Bytes> {
        let mut out = BytesMut::new();
        if !self.head.is_empty() || !before.head.is_empty() {
            put_splice((0, before.head.len(), &self.head), &mut out);
            let none = FieldExpiries::default();
            let [old, new] = [before, self]
                .map(|collection| collection.expiries.as_deref().unwrap_or(&none).runs());
            new.put_difference(old, before.head.len(), &mut out);
            put_splice((before.entries_at(), 0, &[]), &mut out);
        }
        self.collection
            .put_difference(&before.collection, before.entries_at(), &mut out)?;
        let worth = (self.bytes() / 2).max(self.bytes().saturating_sub(SAVED_BYTES_MIN));
        (out.len() <= worth).then(|| out.freeze())
    }

    /// The whole value.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        if self.head.is_empty() {
            return self.collection.encode();
        }
        self.parts().concat().into()
    }

    /// The whole value, in parts that share its memory.
    #[must_use]
    pub fn parts(&self) -> Vec<Bytes> {
        let mut parts = vec![self.head.clone()];
        parts.extend(self.expiries.iter().flat_map(|expiries| expiries.parts()));
        parts.extend(self.collection.parts());
        parts
    }

    /// The kind of the record.
    #[must_use]
    pub const fn kind(&self) -> Kind {
        self.kind
    }

    /// The size of the whole value.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.entries_at() + self.collection.bytes()
    }

    /// About how much memory it takes.
    #[must_use]
    pub fn memory(&self) -> usize {
        // They are sorted by time too.
        let expiries = self
            .expiries
            .as_ref()
            .map(|expiries| 2 * expiries.runs().memory());
        self.head.len() + expiries.unwrap_or(0) + self.collection.memory()
    }

    fn entries_at(&self) -> usize {
        self.head.len()
            + self
                .expiries
                .as_ref()
                .map_or_default(|expiries| expiries.runs().bytes())
    }

    fn sections<'a>(&self, kind: Kind, difference: &'a [u8]) -> Option<(Layout, Sections<'a>)> {
        let changes = changes(difference)?;
        let mut sections = Sections::default();
        if self.head.is_empty() && kind == self.kind {
            sections.entries = changes;
        } else {
            let (&(offset, removed, head), rest) = changes.split_first()?;
            if (offset, removed) != (0, self.head.len()) {
                return None;
            }
            let border: Splice<'_> = (self.entries_at(), 0, &[]);
            let border = rest.iter().position(|change| *change == border)?;
            sections.head = head;
            sections.expiries = counted_from(self.head.len(), &rest[..border])?;
            sections.entries = counted_from(self.entries_at(), &rest[border + 1..])?;
        }
        let layout = Layout::of(kind, sections.head)?;
        let fits =
            layout.head_bytes == sections.head.len() && layout.kind == self.collection.kind();
        fits.then_some((layout, sections))
    }
}

impl From<Collection> for StoredCollection {
    fn from(collection: Collection) -> Self {
        Self {
            kind: collection.kind(),
            head: Bytes::new(),
            expiries: None,
            collection,
        }
    }
}

impl Layout {
    /// `None`: the value holds no collection, or its head is damaged.
    fn of(kind: Kind, value: &[u8]) -> Option<Self> {
        let (rest, kind) = if kind == Kind::Locked {
            LockedValue::behind(value)?
        } else {
            (value, kind)
        };
        let head_bytes = value.len() - rest.len();
        match kind {
            Kind::TimedHash => Some(Self {
                head_bytes: head_bytes + HEAD_BYTES,
                expiries: Some(count_in(rest)?),
                kind: Kind::Hash,
            }),
            Kind::Hash | Kind::Set | Kind::SortedSet | Kind::List | Kind::Stream | Kind::String => {
                Some(Self {
                    head_bytes,
                    expiries: None,
                    kind,
                })
            }
            Kind::Locked => None,
            Kind::Siblings | Kind::Counter | Kind::MergeableSet => None,
            Kind::Cached | Kind::Pending | Kind::Tag => None,
        }
    }
}

/// Rebases `changes` so that their offsets count from `begin`; `None`: a change starts before `begin`.
fn counted_from<'a>(begin: usize, changes: &[Splice<'a>]) -> Option<Vec<Splice<'a>>> {
    let moved = |&(at, removed, added): &Splice<'a>| Some((at.checked_sub(begin)?, removed, added));
    changes.iter().map(moved).collect()
}

/// A difference that saves this much is worth its work, however long it is.
const SAVED_BYTES_MIN: usize = 1024 * 1024;
