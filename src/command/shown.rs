//! Entries of collections as replies.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::number::score_text;
use quorate_core::model::{Collected, Entries, Form, Kind, Parts, Score};

/// Entries of a collection, as a reply. They stay encoded, because decoded they would take many times as much memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    form: Form,
    entries: Bytes,
    count: u32,
    /// Which parts of the entries are shown, and how.
    pub show: Show,
}

/// Which parts of entries a reply has. The types are those of RESP3; RESP2 has only arrays.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Show {
    /// An array of names.
    #[serde(rename = "n")]
    Names,
    /// An array of values.
    #[serde(rename = "v")]
    Values,
    /// A set of names.
    #[serde(rename = "s")]
    Set,
    /// A map of names to values.
    #[serde(rename = "m")]
    Map,
    /// An array in which each name is followed by its value.
    #[serde(rename = "f")]
    Flat,
    /// In RESP3 an array of pairs, in RESP2 like [`Show::Flat`].
    #[serde(rename = "p")]
    Pairs,
}

/// A part of a reply that shows entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part<'a> {
    /// The start of an array with a name and its value.
    Pair,
    /// A name or a value.
    Bytes(&'a [u8]),
    /// A score, as a number.
    Score(String),
    /// A score, as a string.
    Text(String),
}

impl Shown {
    /// A reply of `count` entries that are already encoded.
    pub(super) fn new(form: Form, entries: Bytes, count: usize, show: Show) -> Self {
        Self {
            form,
            entries,
            count: count as u32,
            show,
        }
    }

    /// A reply with a copy of these entries.
    pub(super) fn of<'a, P: Iterator<Item = Parts<'a>> + Clone>(
        form: Form,
        entries: P,
        show: Show,
    ) -> Self {
        let count = entries.clone().count();
        Self::new(form, form.encode(entries), count, show)
    }

    /// All entries of a collection, which are not copied if it was not changed.
    pub(super) fn all<C: Collected>(of: &C, show: Show) -> Self {
        Self::new(C::FORM, of.slice(0, of.len()), of.len(), show)
    }

    /// All entries of a value, which is not copied.
    #[must_use]
    pub fn of_value(kind: Kind, value: &Bytes) -> Self {
        let (form, show) = match kind {
            Kind::Hash | Kind::TimedHash => (Form::Fields, Show::Map),
            Kind::Set => (Form::Names, Show::Set),
            Kind::SortedSet => (Form::Pairs, Show::Pairs),
            // Its records are not for display.
            Kind::Stream => return Self::new(Form::Names, Bytes::new(), 0, Show::Names),
            Kind::String | Kind::List | Kind::Locked => (Form::Names, Show::Names),
            Kind::Siblings | Kind::Counter | Kind::MergeableSet => (Form::Names, Show::Names),
            Kind::Cached | Kind::Pending | Kind::Tag => (Form::Names, Show::Names),
        };
        let count = Entries::of(form, value).count();
        Self::new(form, value.clone(), count, show)
    }

    /// A reply with these entries in reverse order.
    pub(super) fn reversed(&self) -> Self {
        Self {
            entries: self.form.reversed(&self.entries),
            ..*self
        }
    }

    /// The entries themselves.
    pub(super) fn entries(&self) -> Entries<'_> {
        Entries::of(self.form, &self.entries)
    }

    /// The number of entries.
    #[must_use]
    pub const fn len(&self) -> usize {
        // Each has at least one byte. Another node may have sent a greater number.
        let count = self.count as usize;
        let most = self.entries.len();
        if count < most { count } else { most }
    }

    /// Whether there are no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The parts of the reply behind its length. `has_pairs`: a name and its value are an array of their own.
    pub fn parts(&self, has_pairs: bool) -> impl Iterator<Item = Part<'_>> {
        let (has_name, has_value) = match self.show {
            Show::Names | Show::Set => (true, false),
            Show::Values => (false, true),
            Show::Map | Show::Flat | Show::Pairs => (true, true),
        };
        let entries = Entries::of(self.form, &self.entries);
        // Entries from another node may be damaged: a reply with fewer of them would not end.
        let missing = std::iter::repeat_with(|| (&[][..], &[][..]));
        entries
            .chain(missing)
            .take(self.len())
            .flat_map(move |(name, value)| {
                let value = has_value.then(|| self.value(value));
                let name = has_name.then_some(Part::Bytes(name));
                let pair = has_pairs.then_some(Part::Pair);
                pair.into_iter().chain(name).chain(value)
            })
    }

    fn value<'a>(&self, value: &'a [u8]) -> Part<'a> {
        match self.form {
            Form::Fields | Form::Names | Form::Times => Part::Bytes(value),
            Form::Pairs => {
                let text = Score::decode(value).map_or_default(score_text);
                match self.show {
                    Show::Flat => Part::Text(text),
                    Show::Names | Show::Values | Show::Set | Show::Map | Show::Pairs => {
                        Part::Score(text)
                    }
                }
            }
        }
    }

    /// A part that these entries contain, shared.
    #[must_use]
    pub fn share(&self, part: &[u8]) -> Bytes {
        self.entries.slice_ref(part)
    }

    /// The size of the encoded entries in bytes.
    #[must_use]
    pub(crate) const fn bytes(&self) -> usize {
        self.entries.len()
    }
}
