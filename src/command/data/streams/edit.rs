//! A stream while one command works on it.

use crate::{KeyEvent, Reply};
use quorate_core::model::{Collected, EntryId, Lead, Millis, StreamLog};

/// A stream, and what a command has done to it. A command that fails must not have changed it.
pub(super) struct StreamEdit {
    pub(super) stream: StreamLog,
    pub(super) now: Millis,
    pub(super) lead: Lead,
    /// The size to which entries may make the stream grow.
    pub(super) value_bytes_max: usize,
    /// The size to which consumer groups may make it grow.
    pub(super) record_bytes_max: usize,
    pub(super) is_changed: bool,
    pub(super) events: Vec<KeyEvent>,
}

impl StreamEdit {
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

    /// How many more bytes fit.
    pub(super) fn room(&self) -> usize {
        self.record_bytes_max.saturating_sub(self.stream.bytes())
    }

    pub(super) fn check_room(&self, bytes: usize) -> Result<(), Reply> {
        let fits = bytes <= self.room();
        fits.ok_or_else(|| Reply::too_long(self.record_bytes_max))
    }
}

pub(super) fn show_id(id: EntryId) -> Reply {
    Reply::Bulk(id.to_string().into())
}

pub(super) const NO_KEY: &str = "ERR no such key";
