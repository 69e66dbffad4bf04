//! Adds, reads and removes the entries of a stream.

use std::ops::Range;

use bytes::Bytes;

use super::edit::{NO_KEY, StreamEdit, show_id};
use super::operation::{INVALID_ID, Ids, Interval, Keep, NewId, ReadFrom, Trim};
use crate::data::positions::at_most;
use crate::{KeyEvent, Reply, ShownEntries};
use quorate_core::model::{Collected, EntryId, Millis, Packed, StreamLog};

impl StreamEdit<'_> {
    pub(super) fn add(
        &mut self,
        id: NewId,
        fields: &Packed,
        trim: Option<Trim>,
    ) -> Result<Reply, Reply> {
        let id = id.after(self.stream.head().last, self.lead.to_civil(self.now))?;
        // The rest is for pending entries. Without it, nobody could work off a full stream.
        let bytes_max = self.value_bytes_max - self.value_bytes_max / RESERVED_ONE_IN;
        let bytes_max = bytes_max.max(self.stream.bytes());
        let may_not_fit = self.stream.bytes() + fields.bytes() + ENTRY_BYTES_MAX > bytes_max;
        let before = may_not_fit.then(|| self.stream.clone());
        self.stream.append(id, fields);
        let trimmed = trim.map_or(0..0, |trim| trim.places(&self.stream));
        self.stream.remove_places(trimmed.clone());
        if let Some(before) = before.filter(|_| self.stream.bytes() > bytes_max) {
            self.stream = before;
            return Err(Reply::too_long(self.value_bytes_max));
        }
        self.note(KeyEvent::XAdd);
        if !trimmed.is_empty() {
            self.note(KeyEvent::XTrim);
        }
        Ok(show_id(id))
    }

    pub(super) fn trim(&mut self, trim: Trim) -> Reply {
        let places = trim.places(&self.stream);
        if !places.is_empty() {
            self.stream.remove_places(places.clone());
            self.note(KeyEvent::XTrim);
        }
        Reply::integer(places.len())
    }

    pub(super) fn delete(&mut self, ids: &Ids) -> Result<Reply, Reply> {
        if !self.exists() {
            return Ok(Reply::Integer(0));
        }
        let mut head = self.stream.head();
        let mut count = 0;
        for id in ids.as_ref().ok_or_else(|| Reply::error(INVALID_ID))? {
            if self.stream.delete(*id) {
                count += 1;
                head.last_deleted = head.last_deleted.max(*id);
            }
        }
        if count > 0 {
            self.stream.set_head(&head);
            self.note(KeyEvent::XDel);
        }
        Ok(Reply::Integer(count))
    }

    pub(super) fn set_last(
        &mut self,
        last: EntryId,
        added: Option<u64>,
        last_deleted: EntryId,
    ) -> Result<Reply, Reply> {
        self.must_exist(NO_KEY)?;
        let mut head = self.stream.head();
        let all = self.stream.all_places();
        let too_small = |what, than| {
            Err(Reply::Error(format!(
                "ERR The {what} specified in XSETID is smaller than {than}"
            )))
        };
        if last < head.last_deleted {
            return too_small("ID", "current max_deleted_entry_id");
        } else if !all.is_empty() && last < self.stream.id_at(all.end - 1) {
            return too_small("ID", "the target stream top item");
        } else if added.is_some_and(|added| at_most(added) < all.len()) {
            return too_small("entries_added", "the target stream length");
        }
        head.last = last;
        head.added = added.unwrap_or(head.added);
        if last_deleted != EntryId::MIN {
            head.last_deleted = last_deleted;
        }
        self.stream.set_head(&head);
        self.note(KeyEvent::XSetId);
        Ok(Reply::Ok)
    }

    pub(super) fn range(&self, interval: Interval, is_reversed: bool) -> Reply {
        if interval.count == 0 && self.exists() {
            return Reply::NoArray;
        }
        let places = interval.places(&self.stream, is_reversed);
        let shown = ShownEntries::at(&self.stream, places);
        Reply::StreamEntries(if is_reversed { shown.reversed() } else { shown })
    }

    pub(super) fn read(&self, key: &Bytes, from: ReadFrom, count: u64) -> Reply {
        let places = from.places(&self.stream, count);
        if places.is_empty() {
            return Reply::NoArray;
        }
        Reply::Streams(vec![(key.clone(), ShownEntries::at(&self.stream, places))])
    }
}

impl NewId {
    /// The ID of a new entry. It is greater than `last`, whatever the clock says.
    fn after(self, last: EntryId, now: Millis) -> Result<EntryId, Reply> {
        let next = last.next().ok_or_else(|| {
            Reply::error(
                "ERR The stream has exhausted the last possible ID, unable to add more items",
            )
        })?;
        let first_of = |ms| EntryId { ms, sequence: 0 };
        let id = match self {
            Self::Next => next.max(first_of(now.0)),
            Self::NextOf(ms) if ms == next.ms => next,
            Self::NextOf(ms) => first_of(ms),
            Self::Exactly(id) => id,
        };
        (id > last).then_some(id).ok_or_else(|| {
            Reply::error(
                "ERR The ID specified in XADD is equal or smaller than the target stream top item",
            )
        })
    }
}

impl Trim {
    /// The places of the entries to remove.
    pub(super) fn places(self, stream: &StreamLog) -> Range<usize> {
        let all = stream.all_places();
        let end = match self.keep {
            Keep::Newest(count) => all.end - at_most(count).min(all.len()),
            Keep::From(id) => stream.places(id..=EntryId::MAX).start,
        };
        match self.roughly {
            Some(limit) if end > all.start => {
                let end = end.min(all.start.saturating_add(at_most(limit)));
                all.start..stream.block_at(end).start
            }
            Some(_) | None => all.start..end,
        }
    }
}

impl Interval {
    pub(super) fn places(self, stream: &StreamLog, is_reversed: bool) -> Range<usize> {
        let all = stream.places(self.first..=self.last);
        if is_reversed {
            all.end - at_most(self.count).min(all.len())..all.end
        } else {
            first_places(all, self.count)
        }
    }
}

impl ReadFrom {
    pub(super) fn places(self, stream: &StreamLog, count: u64) -> Range<usize> {
        match self {
            Self::After(id) => id.next().map_or(0..0, |first| {
                first_places(stream.places(first..=EntryId::MAX), count)
            }),
            Self::End => 0..0,
            // As in Redis 7.4 and Valkey, there is none if the newest entry was deleted.
            Self::LastEntry => stream.places(stream.head().last..=EntryId::MAX),
        }
    }
}

pub(super) fn first_places(all: Range<usize>, count: u64) -> Range<usize> {
    all.start..all.start + at_most(count).min(all.len())
}

const RESERVED_ONE_IN: usize = 16;
/// More than an entry and a head take besides the fields.
const ENTRY_BYTES_MAX: usize = 192;
