//! Turns the values of an RDB file into the commands that create them.

use std::borrow::Cow;
use std::collections::BTreeMap;

use super::file::FileInput;
use crate::cli::transfer::key_copy::{
    KeyCopy, PAGE_BYTES, PAGE_ITEMS_MAX, Scanned, SizeLimits, Verb,
};
use crate::cli::transfer::stream_copy::{GroupCopy, StreamCopy, Unacknowledged};
use quorate_command::rdb::{Piece, StreamPiece, ValueEnd, ValueType};
use quorate_core::model::{EntryId, Kind};

/// Reads the value of a key. `None`: it is empty.
pub(super) fn read(
    value_type: ValueType,
    copy: KeyCopy,
    limits: SizeLimits,
    input: &mut FileInput<'_>,
) -> anyhow::Result<Option<Scanned>> {
    let bytes_max = match value_type.kind() {
        Some(Kind::String) => limits.of(Verb::Set),
        _ => limits.collection,
    };
    let mut value = PartialValue {
        copy,
        verb: Verb::Set,
        page: Vec::new(),
        page_bytes: 0,
        stream: None,
    };
    let end = input.value(value_type, bytes_max, &mut |piece| {
        value.take(piece);
        Ok(())
    })?;
    Ok(match end {
        ValueEnd::Whole => value.finish(),
        ValueEnd::TooLarge => Some(value.copy.too_large(bytes_max)),
        ValueEnd::Foreign(name) => Some(value.copy.of_other_type(name)),
    })
}

/// A value that is being read.
struct PartialValue {
    copy: KeyCopy,
    /// The words of the elements that are in no command yet, their size, and the command that they need.
    page: Vec<Vec<u8>>,
    page_bytes: usize,
    verb: Verb,
    stream: Option<PartialStream>,
}

#[derive(Default)]
struct PartialStream {
    copy: StreamCopy,
    /// The pending entries of the last group that have no consumer yet.
    pending: BTreeMap<EntryId, Unacknowledged>,
}

impl PartialValue {
    fn take(&mut self, piece: Piece<'_>) {
        match piece {
            Piece::String(value) => self.copy.set(&value),
            Piece::Element(element) => self.add(Verb::Push, &[element]),
            Piece::Member(member) => self.add(Verb::AddMembers, &[member]),
            Piece::Scored { member, score } => {
                self.add(Verb::AddScores, &[member, format!("{score:?}").as_bytes()]);
            }
            Piece::Field {
                name,
                value,
                expires_at,
            } => {
                if let Some(at) = expires_at {
                    self.copy.expire_field(name, at);
                }
                self.add(Verb::SetFields, &[name, value]);
            }
            Piece::Stream(piece) => self.stream.get_or_insert_default().take(piece),
        }
    }

    fn add(&mut self, verb: Verb, words: &[&[u8]]) {
        self.verb = verb;
        self.page_bytes += words.iter().map(|word| word.len() + 1).sum::<usize>();
        self.page.extend(words.iter().map(|word| word.to_vec()));
        if self.page_bytes >= PAGE_BYTES || self.page.len() >= PAGE_ITEMS_MAX {
            self.end_page();
        }
    }

    fn end_page(&mut self) {
        self.copy
            .add(self.verb, self.page.chunks(self.verb.width()));
        self.page.clear();
        self.page_bytes = 0;
    }

    fn finish(mut self) -> Option<Scanned> {
        if let Some(mut stream) = self.stream {
            stream.end_group();
            return stream.copy.finish(self.copy);
        }
        self.end_page();
        self.copy.finish()
    }
}

impl PartialStream {
    fn take(&mut self, piece: StreamPiece<'_>) {
        match piece {
            StreamPiece::Entry { id, fields } => {
                let fields = fields.map(Cow::into_owned).collect();
                self.copy.entries.insert(id, fields);
            }
            StreamPiece::Counters(counters) => {
                self.copy.last = counters.last;
                self.copy.last_deleted = counters.last_deleted;
                self.copy.added = counters.added;
            }
            StreamPiece::Group { name, last, read } => {
                self.end_group();
                self.copy.groups.push(GroupCopy {
                    name: name.to_vec(),
                    last,
                    read,
                    consumers: Vec::new(),
                });
            }
            StreamPiece::Pending {
                id,
                delivered_at,
                deliveries,
            } => {
                self.pending.insert(id, (id, delivered_at, deliveries));
            }
            StreamPiece::Consumer { name, .. } => self.add_consumer(name, Vec::new()),
            StreamPiece::Owned(id) => {
                let group = self.copy.groups.last_mut();
                if let Some((_, own)) = group.and_then(|group| group.consumers.last_mut()) {
                    own.extend(self.pending.remove(&id));
                }
            }
        }
    }

    /// Redis 8.8 keeps rejected entries without a consumer. They must not be lost, so they get one without a name.
    fn end_group(&mut self) {
        let rejected = std::mem::take(&mut self.pending);
        if !rejected.is_empty() {
            self.add_consumer(b"", rejected.into_values().collect());
        }
    }

    fn add_consumer(&mut self, name: &[u8], pending: Vec<Unacknowledged>) {
        if let Some(group) = self.copy.groups.last_mut() {
            group.consumers.push((name.to_vec(), pending));
        }
    }
}
