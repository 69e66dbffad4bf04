//! Turns the values of an RDB file into the commands that create them.

use super::file::FileInput;
use crate::cli::transfer::key_copy::{
    KeyCopy, PAGE_BYTES, PAGE_ITEMS_MAX, Scanned, SizeLimits, Verb,
};
use crate::cli::transfer::stream_copy::{Counters, PendingDelivery, StreamCopy};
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
    let input_max = match value_type.kind() {
        Some(Kind::Stream) => limits.of(Verb::AddEntry),
        _ => bytes_max,
    };
    let mut value = PartialValue {
        copy,
        verb: Verb::Set,
        page: Vec::new(),
        page_bytes: 0,
        stream: None,
    };
    let end = input.value(value_type, input_max, &mut |piece| {
        value.take(piece);
        Ok(())
    })?;
    Ok(match end {
        ValueEnd::Whole => value.finish()?,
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

struct PartialStream {
    copy: StreamCopy,
    /// The pending entries of the last group, in the order of their IDs. The file names their consumers afterwards.
    pending: Vec<Pending>,
    consumer: Vec<u8>,
}

/// A pending entry. It is kept small, because a group may have millions.
struct Pending {
    id: EntryId,
    /// [`CLAIMED`] once it has a consumer.
    delivered_at: u64,
    deliveries: u64,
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
            Piece::Stream(piece) => {
                let stream = self.stream.get_or_insert_with(|| PartialStream {
                    copy: StreamCopy::new(KeyCopy::new(self.copy.database, &self.copy.key)),
                    pending: Vec::new(),
                    consumer: Vec::new(),
                });
                stream.take(piece);
            }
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

    fn finish(mut self) -> anyhow::Result<Option<Scanned>> {
        if let Some(mut stream) = self.stream {
            stream.end_group();
            return Ok(stream.copy.finish(self.copy.expires_at)?);
        }
        self.end_page();
        Ok(self.copy.finish())
    }
}

impl PartialStream {
    fn take(&mut self, piece: StreamPiece<'_>) {
        match piece {
            StreamPiece::Entry { id, fields } => self.copy.add_entry(id, &Vec::from_iter(fields)),
            StreamPiece::Counters(counters) => {
                self.copy.counters = Counters {
                    last: counters.last,
                    added: counters.added,
                    last_deleted: counters.last_deleted,
                };
            }
            StreamPiece::Group { name, last, read } => {
                self.end_group();
                self.copy.add_group(name, last, read);
            }
            StreamPiece::Pending {
                id,
                delivered_at,
                deliveries,
            } => self.pending.push(Pending {
                id,
                delivered_at,
                deliveries,
            }),
            StreamPiece::Consumer { name, .. } => {
                name.clone_into(&mut self.consumer);
                self.copy.add_consumer(name);
            }
            StreamPiece::Owned(id) => {
                if let Ok(place) = self.pending.binary_search_by_key(&id, |entry| entry.id) {
                    self.claim(place);
                }
            }
        }
    }

    /// Claims the pending entries that no consumer owns.
    fn end_group(&mut self) {
        self.consumer.clear();
        (0..self.pending.len()).for_each(|place| self.claim(place));
        self.pending = Vec::new();
    }

    fn claim(&mut self, place: usize) {
        let entry = &mut self.pending[place];
        let at = std::mem::replace(&mut entry.delivered_at, CLAIMED);
        if at != CLAIMED {
            let delivery = PendingDelivery {
                consumer: self.consumer.clone(),
                at,
                count: entry.deliveries,
            };
            self.copy.add_pending(entry.id, delivery);
        }
    }
}

/// No file has this time: its times are signed.
const CLAIMED: u64 = u64::MAX;
