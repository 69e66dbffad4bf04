//! Entries of streams as replies.

use std::ops::Range;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_core::model::{Collected, Entries, EntryId, Form, StreamEntry, StreamLog};

/// Entries of a stream, as a reply. They stay encoded, because decoded they would take many times as much memory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ShownEntries(Bytes);

impl ShownEntries {
    /// The entries at these places of a stream.
    pub(super) fn at(stream: &StreamLog, places: Range<usize>) -> Self {
        Self(stream.slice(places.start, places.len()))
    }

    /// The entries with these IDs, which need not exist.
    pub(super) fn with_ids(stream: &StreamLog, ids: impl Iterator<Item = EntryId>) -> Self {
        let found = Vec::from_iter(ids.map(|id| (id.encode(), stream.find(id))));
        let records = found
            .iter()
            .map(|(id, entry)| entry.map_or((&id[..], &[][..]), |entry| entry.0));
        Self(Form::Pairs.encode(records))
    }

    pub(super) fn reversed(&self) -> Self {
        Self(Form::Pairs.reversed(&self.0))
    }

    /// The entries, in the order of the reply.
    pub fn iter(&self) -> impl Iterator<Item = StreamEntry<'_>> {
        Entries::of(Form::Pairs, &self.0).map(StreamEntry)
    }

    /// Whether there are no entries.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A field's name or value that these entries contain, shared.
    #[must_use]
    pub fn share(&self, part: &[u8]) -> Bytes {
        self.0.slice_ref(part)
    }

    pub(super) const fn bytes(&self) -> usize {
        self.0.len()
    }
}
