//! The memory that a reply may take.
//!
//! A reply can be far longer than both its command and its value, because either may repeat a part of the other. There are two
//! defences. A command that *copies* into its reply takes [`ReplyRoom`] as it goes. And [`Update::apply`](crate::Update::apply)
//! measures each reply before it can be encoded for another node, which would copy the parts that it only *shares*.

use std::cell::Cell;

use super::{Reply, Rows};
use crate::{Context, Limit};

/// What is left of the memory for the reply to one command.
pub(crate) struct ReplyRoom<'a> {
    limit: &'a Limit,
    bytes_max: usize,
    taken: Cell<usize>,
}

impl ReplyRoom<'_> {
    /// Takes memory that the reply is about to use.
    pub(crate) fn take(&self, bytes: usize) -> Result<(), Reply> {
        self.taken.update(|taken| taken.saturating_add(bytes));
        if self.taken.get() > self.bytes_max {
            return Err(Reply::too_large(self.bytes_max));
        }
        self.limit.make_room(self.taken.get());
        Ok(())
    }

    /// An array of replies that share nothing with the value. It ends at the first one that has no room.
    pub(crate) fn rows(&self, rows: impl Iterator<Item = Reply>) -> Result<Reply, Reply> {
        Rows::reply(rows.map(|row| self.take(row.bytes()).map(|()| row)))
    }
}

impl<'a> Context<'a> {
    /// The memory that a reply may take. In a transaction, that is all that it may read.
    pub(crate) fn reply_bytes_max(self) -> usize {
        self.bounds.reply_bytes.max(self.bounds.read_bytes)
    }

    pub(crate) fn reply_room(self) -> ReplyRoom<'a> {
        ReplyRoom {
            limit: self.limit,
            bytes_max: self.reply_bytes_max(),
            taken: Cell::new(0),
        }
    }

    /// Checks that an array of so many replies fits, if they are short or share their bytes with the value.
    pub(crate) fn check_array(self, count: usize) -> Result<(), Reply> {
        self.reply_room()
            .take(count.saturating_mul(size_of::<Reply>()))
    }

    /// An array with such a reply for each item.
    pub(crate) fn array_for<I: Iterator + Clone>(
        self,
        items: I,
        reply: impl FnMut(I::Item) -> Reply,
    ) -> Reply {
        let count = items.clone().count();
        if let Err(refusal) = self.check_array(count) {
            return refusal;
        }
        let mut replies = Vec::with_capacity(count);
        replies.extend(items.map(reply));
        Reply::Array(replies)
    }

    /// Checks that a command may use so much memory for each of `count` items while it computes its result.
    pub(crate) fn check_work(self, count: usize, each_bytes: usize) -> Result<(), Reply> {
        let bytes_max = self.bounds.reply_bytes;
        let bytes = count.saturating_mul(each_bytes);
        if bytes > bytes_max {
            return Err(Reply::Error(format!(
                "TOOBIG the command needs more than {bytes_max} bytes of memory (limited by max_memory); nothing was changed"
            )));
        }
        self.limit.make_room(bytes);
        Ok(())
    }
}

const TOO_LARGE: &str = "TOOBIG the reply has";

impl Reply {
    /// The error of a transaction in which a command has met a limit. A read may still fit alone, where it is sent bit by bit.
    pub(crate) fn for_transaction(self, is_read: bool, context: Context<'_>) -> Self {
        match is_read && matches!(&self, Self::Error(text) if text.starts_with(TOO_LARGE)) {
            true => Self::reads_too_much(context.reply_bytes_max()),
            false => self,
        }
    }

    /// The error for a reply that has no room.
    pub(crate) fn too_large(bytes_max: usize) -> Self {
        Self::Error(format!(
            "{TOO_LARGE} more than {bytes_max} bytes (limited by max_memory): ask for less at a time"
        ))
    }
}
