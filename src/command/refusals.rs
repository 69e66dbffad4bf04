//! The errors of limits that Redis lacks. A script or a transaction that meets one is undone as a whole.

use super::{Context, Limit, Reply};
use quorate_core::model::Headroom;

impl Context<'_> {
    pub(crate) fn collection_bytes_max(self) -> usize {
        self.bounds.collection_bytes.unwrap_or(self.value_bytes_max)
    }

    /// The size to which a string may grow by changes of its parts. Homes keep it in pages, like a collection.
    pub(crate) fn grown_string_bytes_max(self) -> usize {
        self.collection_bytes_max().max(self.value_bytes_max)
    }

    fn read_bytes_max(self) -> usize {
        let string_bytes = self.value_bytes_max.min(self.bounds.reply_bytes);
        let two_strings = string_bytes.saturating_mul(2);
        self.bounds.read_bytes.max(two_strings)
    }

    /// Checks that a command may put together so many bytes of values.
    pub(crate) fn check_read(self, bytes: usize) -> Result<(), Reply> {
        let bytes_max = self.read_bytes_max();
        if bytes > bytes_max {
            return Err(Reply::reads_too_much(bytes_max));
        }
        self.limit.make_room(bytes);
        Ok(())
    }
}

impl Limit {
    /// The error of a command that has met a limit whose code is not `TOOBIG`.
    pub(crate) fn exceed(&self, text: impl Into<String>) -> Reply {
        self.note_exceeded();
        Reply::Error(text.into())
    }

    /// Notes the reply to a command that is no script, which may have come from another node.
    pub(crate) fn on_reply(&self, reply: &Reply) {
        if matches!(reply, Reply::Error(text) if text.starts_with("TOOBIG ")) {
            self.note_exceeded();
        }
    }
}

impl Reply {
    /// The error for a transaction that is not applied because it took too long.
    pub(crate) fn took_long(limit: &Limit) -> Self {
        let ms = limit.batch_max().as_millis();
        Self::Error(format!(
            "{TOOK_LONG} {ms} ms (four times the limit of a script); nothing was changed: \
             send fewer commands together"
        ))
    }

    /// The error of a transaction whose values or replies have no room.
    pub(crate) fn reads_too_much(bytes_max: usize) -> Self {
        Self::Error(format!(
            "{TOO_MUCH} reads more than {bytes_max} bytes (limited by max_memory): ask for less at a time; nothing was changed"
        ))
    }

    /// The error of a transaction that writes at least `bytes`.
    #[must_use]
    pub fn writes_too_much(bytes: usize, bytes_max: usize) -> Self {
        Self::Error(format!(
            "{TOO_MUCH} writes {bytes} bytes where at most {bytes_max} (max_value_bytes, or limited by max_memory) fit; \
             nothing was written"
        ))
    }

    /// Whether this error of a transaction is about its size or duration, so that each of its commands may still fit.
    #[must_use]
    pub fn is_about_all(&self) -> bool {
        let beginnings = [TOO_MUCH, TOOK_LONG];
        matches!(self, Self::Error(text) if beginnings.iter().any(|begin| text.starts_with(begin)))
    }

    /// Whether a full home has refused the request.
    #[must_use]
    pub fn is_out_of_memory(&self) -> bool {
        matches!(self, Self::Error(text) if text.starts_with("OOM command not allowed"))
    }
}

impl Reply {
    /// The error for a request that this headroom does not admit.
    pub(crate) fn no_room(headroom: Headroom) -> Self {
        Self::error(if headroom == Headroom::UNSAVED {
            UNSAVED
        } else {
            OUT_OF_MEMORY
        })
    }
}

/// The error begins with the text of Redis, by which clients know this error.
pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'. Keys are evicted only if the setting `cache` names their database.";
/// The code is that of Redis when it cannot write its append-only file.
pub const UNSAVED: &str = "MISCONF most home nodes of the key cannot save it to disk, so they take no more data: see their logs, and free or mend their data directories";
/// How the error of a transaction begins that has run out of time.
pub const TOOK_LONG: &str = "ERR the transaction took longer than";
const TOO_MUCH: &str = "TOOBIG the transaction";
