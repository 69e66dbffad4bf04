//! Hashes, sets, sorted sets, lists and streams: how their entries are encoded in a value, found and changed.
//!
//! A value is one sequence of bytes: its entries, one after the other. [`Fields`], [`Members`], [`Ranking`] and
//! [`Elements`] find the entries in it without copying it. Finding one and changing it takes O(log n) time then, and O(n)
//! in hashes and sorted sets that are so short that a search from the beginning is as fast.

mod bulk;
mod elements;
mod expiries;
mod fields;
mod index;
mod members;
mod paged;
mod ranking;
mod runs;
mod scan;
mod stored;
mod stream;
mod tree;

use std::sync::OnceLock;

use bytes::{Bytes, BytesMut};
use thiserror::Error;

use self::index::NameIndex;
use super::Kind;
use super::patch::Splice;
pub use elements::Elements;
pub use expiries::FieldExpiries;
pub use expiries::own_expiry;
pub use fields::Fields;
pub use members::Members;
pub use paged::PagedString;
pub use ranking::{Ranking, Score};
use runs::Runs;
pub use runs::{Entries, Form, Parts};
pub use scan::SCANNED_AT_ONCE;
pub use stored::StoredCollection;
pub use stream::{
    ConsumerTimes, EntryId, GroupProgress, PendingEntry, StreamEntry, StreamHead, StreamLog,
    StreamName,
};

/// The value does not have the form of its type.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("ERR the value is damaged")]
pub struct Damaged;

/// A type of collection.
pub trait Collected: Default + Clone + Into<Collection> {
    /// The type of its values.
    const KIND: Kind;
    /// How their entries are encoded.
    const FORM: Form;

    /// Finds the entries of a value, which is not copied.
    ///
    /// # Errors
    /// If the value does not have the form of this type.
    fn decode(value: &Bytes) -> Result<Self, Damaged>;

    /// The collection, if it is of this type.
    fn of(collection: Collection) -> Option<Self>;

    /// All entries, in order.
    fn entries(&self) -> impl Iterator<Item = Parts<'_>> + Clone;

    /// The entry with this number.
    fn entry(&self, number: usize) -> Option<Parts<'_>>;

    /// Up to `count` entries from number `from` on, encoded. They are not copied if there are few, or if nothing was
    /// changed.
    fn slice(&self, from: usize, count: usize) -> Bytes;

    /// The encoded size.
    fn bytes(&self) -> usize;

    /// How many entries there are.
    fn len(&self) -> usize;

    /// Whether there are none.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

macro_rules! collections {
    ($($(#[$doc:meta])* $kind:ident($of:ident, $form:ident)),+ $(,)?) => {
        /// A collection of any type, or a long string.
        #[derive(Debug, Clone)]
        pub enum Collection {
            $($(#[$doc])* $kind($of),)+
            /// A string.
            String(PagedString),
        }

        impl Collection {
            fn runs(&self) -> Option<&Runs> {
                match self {
                    $(Self::$kind(of) => Some(of.runs()),)+
                    Self::String(_) => None,
                }
            }

            /// A collection of the same type that holds `runs` and has no index. A string is cloned unchanged.
            fn with(&self, runs: Runs) -> Self {
                match self {
                    $(Self::$kind(of) => Self::$kind(of.with(runs)),)+
                    Self::String(_) => self.clone(),
                }
            }

            /// The type of the collection.
            #[must_use]
            pub const fn kind(&self) -> Kind {
                match self {
                    $(Self::$kind(_) => Kind::$kind,)+
                    Self::String(_) => Kind::String,
                }
            }

            /// Finds the entries of a value. `None`: it has another kind, or is damaged.
            #[must_use]
            pub fn decode(kind: Kind, value: &Bytes) -> Option<Self> {
                match kind {
                    Kind::String => Some(Self::String(value.clone().into())),
                    Kind::Locked | Kind::TimedHash => None,
                    Kind::Siblings | Kind::Counter | Kind::MergeableSet => None,
                    Kind::Cached | Kind::Pending | Kind::Tag => None,
                    $(Kind::$kind => $of::find_entries(value).map(Self::$kind),)+
                }
            }
        }

        $(
            impl From<$of> for Collection {
                fn from(of: $of) -> Self {
                    Self::$kind(of)
                }
            }

            impl Collected for $of {
                const KIND: Kind = Kind::$kind;
                const FORM: Form = Form::$form;

                fn decode(value: &Bytes) -> Result<Self, Damaged> {
                    Self::find_entries(value).ok_or(Damaged)
                }

                fn of(collection: Collection) -> Option<Self> {
                    match collection {
                        Collection::$kind(of) => Some(of),
                        _ => None,
                    }
                }

                fn entries(&self) -> impl Iterator<Item = Parts<'_>> + Clone {
                    self.runs().iter()
                }

                fn entry(&self, number: usize) -> Option<Parts<'_>> {
                    self.runs().get(self.runs().place(number))
                }

                fn slice(&self, from: usize, count: usize) -> Bytes {
                    self.runs().slice(self.runs().place(from), count)
                }

                fn bytes(&self) -> usize {
                    self.runs().bytes()
                }

                fn len(&self) -> usize {
                    self.runs().len()
                }
            }
        )+
    };
}

collections! {
    /// A hash.
    Hash(Fields, Fields),
    /// A set.
    Set(Members, Names),
    /// A sorted set.
    SortedSet(Ranking, Pairs),
    /// A list.
    List(Elements, Names),
    /// A stream.
    Stream(StreamLog, Pairs),
}

impl Collection {
    /// The value. It is copied if it was changed.
    #[must_use]
    pub fn encode(&self) -> Bytes {
        self.first_bytes(usize::MAX)
    }

    /// The encoding of so many entries at the beginning. Those of a string are its bytes.
    #[must_use]
    pub fn first_bytes(&self, entries: usize) -> Bytes {
        if let Self::String(string) = self {
            return string.slice(0..entries.min(string.len()));
        }
        self.runs()
            .map_or_default(|runs| runs.slice(runs.place(0), entries.min(runs.len())))
    }

    /// The collection after the changes of a [`difference`](crate::model::difference); `None`: the difference is for another
    /// value.
    #[must_use]
    pub(crate) fn patched(&self, changes: &[Splice<'_>]) -> Option<Self> {
        if let Self::String(string) = self {
            return string.patched(changes).map(Self::String);
        }
        let mut runs = self.runs()?.clone();
        // From the end, so that the offsets of the others stay the same.
        let changes = changes.iter().copied().rev();
        let replaced = changes.map(|(offset, removed, added)| runs.patch(offset, removed, added));
        let replaced: Vec<_> = replaced.collect::<Option<_>>()?;
        let index = self.index().and_then(|index| index.patched(&replaced));
        Some(self.with(runs).with_index(index).indexed())
    }

    /// Prepares the collection for many changes, searches and scans: each takes O(log n) time from now on.
    #[must_use]
    pub(crate) fn indexed(self) -> Self {
        let needs_index = match &self {
            Self::Hash(_) | Self::Set(_) => self.count() > SCANNED_AT_ONCE,
            Self::SortedSet(_) => true,
            Self::List(_) | Self::Stream(_) | Self::String(_) => false,
        };
        if !needs_index || self.index().is_some() {
            return self;
        }
        let index = self.runs().map(NameIndex::of);
        self.with_index(index)
    }

    /// A copy that shares no memory with the value that it was decoded from.
    #[must_use]
    pub(crate) fn owned(&self) -> Self {
        if let Self::String(string) = self {
            return Self::String(string.owned());
        }
        self.runs().map_or_else(
            || self.clone(),
            |runs| self.with(runs.owned()).with_index(self.index().cloned()),
        )
    }

    /// About how much memory it takes.
    #[must_use]
    pub(crate) fn memory(&self) -> usize {
        if let Self::String(string) = self {
            return string.memory();
        }
        self.runs().map_or_default(Runs::memory) + self.index().map_or_default(NameIndex::memory)
    }

    /// The value in parts. Those that were not changed share the memory of the value that it was decoded from.
    #[must_use]
    pub fn parts(&self) -> Vec<Bytes> {
        self.runs().map_or_else(|| vec![self.encode()], Runs::parts)
    }

    /// The size of the value.
    #[must_use]
    pub fn bytes(&self) -> usize {
        if let Self::String(string) = self {
            return string.len();
        }
        self.runs().map_or_default(Runs::bytes)
    }

    /// The number of entries.
    #[must_use]
    pub fn count(&self) -> usize {
        self.runs().map_or_else(|| self.bytes(), Runs::len)
    }

    /// The mean size of an entry.
    #[must_use]
    pub fn mean_bytes(&self) -> usize {
        self.bytes() / self.count().max(1)
    }

    /// Adds the changes since an earlier state, which begins at this offset. `None`: it is another value altogether.
    fn put_difference(&self, before: &Self, offset: usize, out: &mut BytesMut) -> Option<()> {
        if let (Self::String(new), Self::String(old)) = (self, before) {
            return new.put_difference(old, offset, out);
        }
        let (new, old) = self.runs().zip(before.runs())?;
        (self.kind() == before.kind()).then(|| new.put_difference(old, offset, out))
    }

    const fn index(&self) -> Option<&NameIndex> {
        match self {
            Self::Hash(Fields { index, .. })
            | Self::Set(Members { index, .. })
            | Self::SortedSet(Ranking { index, .. }) => index.as_ref(),
            Self::List(_) | Self::Stream(_) | Self::String(_) => None,
        }
    }

    fn with_index(mut self, new: Option<NameIndex>) -> Self {
        if let Self::Hash(Fields { index, .. })
        | Self::Set(Members { index, .. })
        | Self::SortedSet(Ranking { index, .. }) = &mut self
        {
            *index = new;
        }
        self
    }
}

/// The value of a record that is a large collection or a long string. It is put together only where it is needed as a whole.
#[derive(Debug, Clone)]
pub struct LargeCollection {
    entries: StoredCollection,
    value: OnceLock<Bytes>,
}

impl LargeCollection {
    /// The entries of the collection, with its lock and the expiries of its fields.
    #[must_use]
    pub const fn entries(&self) -> &StoredCollection {
        &self.entries
    }

    /// Consumes the collection and returns its entries, with its lock and the expiries of its fields.
    #[must_use]
    pub fn into_entries(self) -> StoredCollection {
        self.entries
    }

    /// The whole value.
    #[must_use]
    pub fn value(&self) -> &Bytes {
        self.value.get_or_init(|| self.entries.encode())
    }
}

impl From<StoredCollection> for LargeCollection {
    fn from(entries: StoredCollection) -> Self {
        Self {
            entries: entries.indexed(),
            value: OnceLock::new(),
        }
    }
}

impl PartialEq for LargeCollection {
    fn eq(&self, other: &Self) -> bool {
        self.entries == other.entries
    }
}

impl Eq for LargeCollection {}

impl PartialEq for Collection {
    fn eq(&self, other: &Self) -> bool {
        std::mem::discriminant(self) == std::mem::discriminant(other)
            && self.encode() == other.encode()
    }
}

impl Eq for Collection {}

/// From this size on, the entries of a collection are kept apart in memory, so that a change copies only a few of them.
pub const LARGE_COLLECTION_BYTES: usize = 8 * 1024;

/// The maximum memory that is needed to change a collection whose value has this size: for the old value, the new one,
/// and the index.
#[must_use]
pub const fn changed_bytes_max(value_bytes: usize) -> usize {
    5 * value_bytes
}

/// Sorts entries by name. Of several with the same name, the last one stays.
fn sorted_by_name<'a>(entries: impl Iterator<Item = Parts<'a>>) -> Vec<Parts<'a>> {
    let mut entries: Vec<Parts<'a>> = entries.collect();
    entries.reverse();
    // Stable: the last one of each name comes first.
    entries.sort_by_key(|(name, _)| *name);
    entries.dedup_by_key(|(name, _)| *name);
    entries
}
