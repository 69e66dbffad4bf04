//! Streams: entries with growing IDs, and the consumer groups that read them.
//!
//! A stream is one sequence of records in [`Form::Pairs`], sorted by name, so that each is found in O(log n) time. The first
//! byte of a name says what the record is. Numbers are big endian, and `group` and `consumer` follow their lengths if more
//! comes after them. There, a long name is replaced by `u32::MAX` and its number: see [`StreamName`].
//!
//! | name | value |
//! | --- | --- |
//! | 0, number | the long name that has this number |
//! | 1, group | the last delivered ID, the number of entries read, and any number of the name |
//! | 2, group, consumer | when the consumer was last seen, when it last got an entry, and any number of the name |
//! | 3, group, ID | a pending entry: the time and the number of its deliveries, and then its consumer; or first `u64::MAX` and the consumer's number |
//! | 4, group, consumer, ID | nothing: it finds the pending entries of a consumer |
//! | 5, ID | an entry: the number of its block, and its fields in [`Form::Names`] |
//! | 6 | the head |
//!
//! The head is next to the newest entry, so that `XADD` changes one place. A stream without entries still has it.

mod block;
mod groups;
mod id;
mod name;

use std::ops::{Range, RangeInclusive};

use bytes::{Buf, BufMut, Bytes};

use self::block::OpenBlock;
pub use self::groups::{ConsumerTimes, GroupProgress, PendingEntry};
pub use self::id::EntryId;
pub use self::name::StreamName;
use super::runs::{Entries, Form, Parts, Runs};
use crate::model::Packed;

/// The records of a stream, which can be changed.
#[derive(Debug, Clone)]
pub struct StreamLog {
    runs: Runs,
}

/// What a stream remembers of entries that may be gone.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamHead {
    /// The next entry must have a greater ID.
    pub last: EntryId,
    /// The greatest ID that `XDEL` has removed.
    pub last_deleted: EntryId,
    /// How many entries were ever added.
    pub added: u64,
    block: OpenBlock,
    /// The block before that one. Redis fills it further if all later entries are deleted.
    closed_block: OpenBlock,
}

/// The record of an entry, or of the ID of one that no longer exists.
#[derive(Debug, Clone, Copy)]
pub struct StreamEntry<'a>(pub Parts<'a>);

impl<'a> StreamEntry<'a> {
    /// The ID of the entry.
    #[must_use]
    pub fn id(self) -> EntryId {
        EntryId::at_end(self.0.0)
    }

    /// The names and values of the entry's fields, in turn. `None`: the entry no longer exists.
    #[must_use]
    pub fn fields(self) -> Option<impl Iterator<Item = &'a [u8]> + Clone> {
        let fields = self.0.1.get(size_of::<u32>()..)?;
        Some(Entries::of(Form::Names, fields).map(|(part, _)| part))
    }

    fn block(self) -> u32 {
        let mut value = self.0.1;
        value.try_get_u32().unwrap_or(0)
    }
}

impl Default for StreamLog {
    fn default() -> Self {
        Self {
            runs: Runs::new(Form::Pairs),
        }
    }
}

impl StreamLog {
    pub(super) fn find_entries(value: &Bytes) -> Option<Self> {
        let runs = Runs::decode(Form::Pairs, value)?;
        Some(Self { runs })
    }

    #[expect(clippy::unused_self, reason = "all collections have the same method")]
    pub(super) const fn with(&self, runs: Runs) -> Self {
        Self { runs }
    }

    pub(super) const fn runs(&self) -> &Runs {
        &self.runs
    }

    /// The head. That of a stream that does not exist yet is all zeros.
    #[must_use]
    pub fn head(&self) -> StreamHead {
        let decode = |mut bytes: &[u8]| {
            Some(StreamHead {
                last: EntryId::of_number(bytes.try_get_u128().ok()?),
                added: bytes.try_get_u64().ok()?,
                block: OpenBlock::take(&mut bytes)?,
                closed_block: OpenBlock::take(&mut bytes)?,
                last_deleted: EntryId::at_end(bytes),
            })
        };
        self.value(&[HEAD]).and_then(decode).unwrap_or_default()
    }

    /// Replaces the head. That creates the stream.
    pub fn set_head(&mut self, head: &StreamHead) {
        self.set(&[HEAD], &head.encode());
    }

    /// The places of the entries with these IDs. They are valid until the next change.
    #[must_use]
    pub fn places(&self, ids: RangeInclusive<EntryId>) -> Range<usize> {
        self.between(&[ENTRY], ids)
    }

    /// The places of all entries.
    #[must_use]
    pub fn all_places(&self) -> Range<usize> {
        let end = self.runs.len().saturating_sub(1);
        self.rank(&[ENTRY]).min(end)..end
    }

    /// The entries at these places.
    pub fn entries_at(
        &self,
        places: Range<usize>,
    ) -> impl Iterator<Item = StreamEntry<'_>> + Clone {
        self.records(places).map(StreamEntry)
    }

    /// The ID of the entry at this place.
    #[must_use]
    pub fn id_at(&self, place: usize) -> EntryId {
        let record = self.runs.get(self.runs.place(place));
        record.map_or(EntryId::MIN, |record| StreamEntry(record).id())
    }

    /// The entry with this ID.
    #[must_use]
    pub fn find(&self, id: EntryId) -> Option<StreamEntry<'_>> {
        self.record(&entry_name(id)).map(StreamEntry)
    }

    /// Appends an entry. Its ID must be greater than the last one of the head.
    pub fn append(&mut self, id: EntryId, fields: &Packed) {
        let mut head = self.head();
        let place = self.runs.find_name(&[HEAD]);
        let previous = self.runs.number(place).checked_sub(1);
        let newest_block = previous
            .and_then(|number| self.runs.get(self.runs.place(number)))
            .filter(|record| record.0.first() == Some(&ENTRY))
            .map(|record| StreamEntry(record).block());
        if newest_block == Some(head.closed_block.number)
            && head.closed_block.number != head.block.number
        {
            head.block = head.closed_block;
        }
        let before = head.block;
        head.block
            .add(id, fields.iter(), newest_block != Some(before.number));
        if head.block.number != before.number {
            head.closed_block = before;
        }
        head.last = id;
        head.added = head.added.saturating_add(1);
        let fields = Form::Names.encode(fields.iter().map(|part| (part, &[][..])));
        let value = [&head.block.number.to_be_bytes()[..], &fields].concat();
        let removed = usize::from(self.runs.get(place).is_some());
        let added: [Parts<'_>; 2] = [(&entry_name(id), &value), (&[HEAD], &head.encode())];
        self.runs.splice(place, removed, &added);
    }

    /// Removes an entry. Returns whether it existed.
    pub fn delete(&mut self, id: EntryId) -> bool {
        self.remove(&entry_name(id))
    }

    /// Removes the entries at these places.
    pub fn remove_places(&mut self, places: Range<usize>) {
        if !places.is_empty() {
            let from = self.runs.place(places.start);
            self.runs.splice(from, places.len(), &[]);
        }
    }

    /// The places of the entries that Redis would keep in one block with the entry at this place.
    #[must_use]
    pub fn block_at(&self, place: usize) -> Range<usize> {
        let all = self.all_places();
        let block = |place| {
            self.entries_at(place..all.end)
                .next()
                .map(StreamEntry::block)
        };
        let (Some(first), Some(own)) = (block(all.start), block(place)) else {
            return all.end..all.end;
        };
        // Counted from the first block, because the numbers wrap around.
        let start_of = |block: u32| {
            self.runs
                .number(self.runs.find(|record| match record.0.first() {
                    Some(&ENTRY) => StreamEntry(record).block().wrapping_sub(first) < block,
                    tag => tag < Some(&ENTRY),
                }))
        };
        let own = own.wrapping_sub(first);
        start_of(own)..start_of(own.saturating_add(1))
    }

    /// How many blocks Redis would have. Those in the middle count even if all their entries were deleted.
    #[must_use]
    pub fn blocks(&self) -> u32 {
        let all = self.all_places();
        let block = |place| {
            self.entries_at(place..all.end)
                .next()
                .map(StreamEntry::block)
        };
        let ends = block(all.start).zip(block(all.end.saturating_sub(1)));
        ends.map_or_default(|(first, last)| last.wrapping_sub(first).saturating_add(1))
    }

    /// The number of the first record whose name is not less than this one.
    fn rank(&self, name: &[u8]) -> usize {
        self.runs.number(self.runs.find_name(name))
    }

    /// The records whose names begin with this prefix.
    fn within(&self, prefix: &[u8]) -> Range<usize> {
        let end = self
            .runs
            .find(|(name, _)| name < prefix || name.starts_with(prefix));
        self.rank(prefix)..self.runs.number(end)
    }

    /// The records whose names are this prefix and one of these IDs.
    fn between(&self, prefix: &[u8], ids: RangeInclusive<EntryId>) -> Range<usize> {
        let start = self.rank(&[prefix, &ids.start().encode()].concat());
        let end = self.rank(&[prefix, &ids.end().encode(), &[0]].concat());
        start..end.max(start)
    }

    fn records(&self, numbers: Range<usize>) -> impl Iterator<Item = Parts<'_>> + Clone {
        let from = self.runs.place(numbers.start);
        self.runs.iter_from(from).take(numbers.len())
    }

    fn record(&self, name: &[u8]) -> Option<Parts<'_>> {
        let found = self.runs.get(self.runs.find_name(name));
        found.filter(|(other, _)| *other == name)
    }

    fn value(&self, name: &[u8]) -> Option<&[u8]> {
        self.record(name).map(|(_, value)| value)
    }

    fn set(&mut self, name: &[u8], value: &[u8]) {
        let place = self.runs.find_name(name);
        let exists = self.runs.get(place).is_some_and(|(other, _)| other == name);
        self.runs.splice(place, exists.into(), &[(name, value)]);
    }

    fn remove(&mut self, name: &[u8]) -> bool {
        let place = self.runs.find_name(name);
        let exists = self.runs.get(place).is_some_and(|(other, _)| other == name);
        if exists {
            self.runs.splice(place, 1, &[]);
        }
        exists
    }
}

impl StreamHead {
    fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEAD_BYTES);
        out.put_slice(&self.last.encode());
        out.put_u64(self.added);
        self.block.put(&mut out);
        self.closed_block.put(&mut out);
        out.put_slice(&self.last_deleted.encode());
        out
    }
}

fn entry_name(id: EntryId) -> [u8; 17] {
    let mut name = [ENTRY; 17];
    name[1..].copy_from_slice(&id.encode());
    name
}

const NUMBERED: u8 = 0;
const GROUP: u8 = 1;
const CONSUMER: u8 = 2;
const PENDING: u8 = 3;
const OWNED: u8 = 4;
const ENTRY: u8 = 5;
const HEAD: u8 = 6;
const HEAD_BYTES: usize = 106;
