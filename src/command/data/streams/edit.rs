//! A stream while one command works on it.

use crate::reply::ReplyRoom;
use crate::{KeyEvent, Reply};
use quorate_core::model::{Collected, EntryId, Lead, Millis, StreamLog, StreamName};

/// A stream, and what a command has done to it. A command that fails must not have changed it.
pub(super) struct StreamEdit<'a> {
    pub(super) stream: StreamLog,
    pub(super) now: Millis,
    pub(super) lead: Lead,
    /// The size to which entries may make the stream grow. Its groups may take as much again.
    pub(super) value_bytes_max: usize,
    /// The longest record that all homes take.
    pub(super) record_bytes_max: usize,
    /// See [`Bounds::numbers_names`](crate::Bounds::numbers_names).
    pub(super) numbers_names: bool,
    pub(super) reply: ReplyRoom<'a>,
    pub(super) is_changed: bool,
    pub(super) events: Vec<KeyEvent>,
}

impl StreamEdit<'_> {
    pub(super) fn exists(&self) -> bool {
        !self.stream.is_empty()
    }

    pub(super) fn must_exist(&self, error: &str) -> Result<(), Reply> {
        self.exists().ok_or_else(|| Reply::error(error))
    }

    /// Notes a change that has a keyspace event.
    pub(super) fn note(&mut self, event: KeyEvent) {
        self.is_changed = true;
        self.events.push(event);
    }

    /// The name of a group or a consumer that is about to be created.
    pub(super) fn new_name<'n>(&self, text: &'n [u8]) -> StreamName<'n> {
        let number = self.numbers_names.then(|| self.stream.unused_number());
        StreamName::new(text, number)
    }

    /// How many more bytes the groups may take.
    pub(super) fn room(&self) -> usize {
        let of_groups = self
            .value_bytes_max
            .saturating_sub(self.stream.groups_bytes());
        of_groups.min(self.record_bytes_max.saturating_sub(self.stream.bytes()))
    }

    pub(super) fn check_room(&self, bytes: usize) -> Result<(), Reply> {
        let fits = bytes == 0 || bytes <= self.room();
        fits.ok_or_else(|| Reply::too_long(self.value_bytes_max))
    }
}

pub(super) fn show_id(id: EntryId) -> Reply {
    Reply::Bulk(id.to_string().into())
}

pub(super) const NO_KEY: &str = "ERR no such key";
