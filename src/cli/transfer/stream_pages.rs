//! Reads a stream from a server: a short one in one reply, a long one in pages.
//!
//! A long stream may change meanwhile. Its groups are read first, then their pending entries, and the entries last. So an
//! entry that a group has not acknowledged by the end is either pending in the copy, or still to be delivered.

use std::collections::BTreeMap;

use anyhow::{Context, ensure};

use super::key_copy::{KeyCopy, PAGE_BYTES, PageLength, encoded};
use super::server::{RespClient, ServerRefusal, parsed, with_retries};
use super::stream_copy::{Counters, ENTRY_BYTES_MIN, PendingDelivery, StreamCopy};
use crate::cli::redis::FromReply;
use quorate_core::model::EntryId;
use quorate_core::resp::Reply;
use quorate_env::{Clock, SystemClock};

/// Reads one stream.
pub(super) struct StreamPages<'a> {
    server: &'a mut RespClient,
    key: &'a [u8],
    stream: StreamCopy,
    /// How many more bytes the stream may have on a node. `None`: it is too large.
    room: Option<usize>,
}

/// What came of reading a stream.
pub(super) enum StreamRead {
    Whole(Box<StreamCopy>),
    TooLarge,
    /// The stream or one of its groups was deleted meanwhile.
    Interrupted,
}

impl<'a> StreamPages<'a> {
    pub(super) fn new(
        server: &'a mut RespClient,
        database: u32,
        key: &'a [u8],
        bytes_max: usize,
    ) -> Self {
        Self {
            server,
            key,
            stream: StreamCopy::new(KeyCopy::new(database, key)),
            room: Some(bytes_max),
        }
    }

    pub(super) fn read(mut self) -> anyhow::Result<StreamRead> {
        let read = self.read_all();
        self.outcome(read)
    }

    /// Leaves out the entries.
    pub(super) fn read_without_entries(mut self) -> anyhow::Result<StreamRead> {
        let read = self.read_groups();
        self.outcome(read)
    }

    fn outcome(self, read: anyhow::Result<bool>) -> anyhow::Result<StreamRead> {
        match read {
            Ok(true) if self.room.is_none() => Ok(StreamRead::TooLarge),
            Ok(true) => Ok(StreamRead::Whole(Box::new(self.stream))),
            Err(error) if !error.downcast_ref().is_some_and(is_gone) => Err(error),
            Ok(false) | Err(_) => Ok(StreamRead::Interrupted),
        }
    }

    /// Returns whether it was the same stream all the time.
    fn read_all(&mut self) -> anyhow::Result<bool> {
        let length: usize = self.ask(&[b"XLEN", self.key])?;
        if self.room < Some(length.saturating_mul(ENTRY_BYTES_MIN)) {
            self.room = None;
            return Ok(true);
        }
        let usage = parsed::<usize>(self.server.call(&[b"MEMORY", b"USAGE", self.key])?);
        let is_short = usage.map_or(length <= SHORT_UNMEASURED_MAX, |bytes| bytes <= PAGE_BYTES);
        if is_short && self.read_at_once()? {
            return Ok(true);
        }
        self.read_groups()?;
        let counters = self.stream.counters;
        self.in_pages(|this, range, count| {
            let [first, last] = range;
            let entries = this.ask(&[b"XRANGE", this.key, first, last, b"COUNT", count])?;
            this.add_entries(entries)
        })?;
        let after = self.read_counters()?;
        Ok(after.last >= counters.last && after.added >= counters.added)
    }

    /// Returns whether one reply has held everything. If not, nothing was added.
    fn read_at_once(&mut self) -> anyhow::Result<bool> {
        let count = SHORT_MAX.to_string();
        let words: [&[u8]; 6] = [
            b"XINFO",
            b"STREAM",
            self.key,
            b"FULL",
            b"COUNT",
            count.as_bytes(),
        ];
        let reply = self.server.call(&words)?;
        // Redis 5 has no `FULL`.
        let Ok(mut facts) = Facts::of(reply) else {
            return Ok(false);
        };
        let entries: Vec<Reply> = facts.take("entries")?;
        let groups = facts.take::<Vec<Reply>>("groups")?.into_iter();
        let mut groups = groups.map(Facts::of).collect::<anyhow::Result<Vec<_>>>()?;
        let mut is_whole = entries.len() == facts.take::<usize>("length")?;
        for group in &mut groups {
            is_whole &= group.take::<usize>("pel-count")? <= SHORT_MAX;
        }
        if !is_whole {
            return Ok(false);
        }
        self.stream.counters = facts.counters()?;
        self.add_entries(entries)?;
        for mut group in groups {
            self.add_group(&mut group)?;
            self.add_consumers(group.take("consumers")?)?;
            self.add_pending(group.take("pending")?, i64::unsigned_abs)?;
        }
        Ok(true)
    }

    fn read_groups(&mut self) -> anyhow::Result<bool> {
        let groups: Vec<Reply> = self.ask(&[b"XINFO", b"GROUPS", self.key])?;
        self.stream.counters = self.read_counters()?;
        for group in groups {
            let name = self.add_group(&mut Facts::of(group)?)?;
            let consumers = self.ask(&[b"XINFO", b"CONSUMERS", self.key, &name])?;
            self.add_consumers(consumers)?;
            self.in_pages(|this, [first, last], count| {
                let page = encoded(&[b"XPENDING", this.key, &name, first, last, count]);
                let (rows, now) = with_retries(|| this.ask_with_time(&page))?;
                // An entry that `XNACK` has released is idle for -1.
                this.add_pending(rows, |idle| {
                    u64::try_from(idle).map_or_default(|idle| now.saturating_sub(idle))
                })
            })?;
        }
        Ok(true)
    }

    fn read_counters(&mut self) -> anyhow::Result<Counters> {
        Facts::of(self.ask(&[b"XINFO", b"STREAM", self.key])?)?.counters()
    }

    /// Goes through all IDs up to the stream's last one. `read` gets a range and a count, and returns what it has found.
    fn in_pages(
        &mut self,
        mut read: impl FnMut(&mut Self, [&[u8]; 2], &[u8]) -> anyhow::Result<Page>,
    ) -> anyhow::Result<()> {
        let last = self.stream.counters.last;
        let mut next = Some(EntryId::MIN);
        let mut length = PageLength::default();
        while let Some(first) = next.filter(|first| *first <= last && self.room.is_some()) {
            let count = length.items().min(PAGE_ENTRIES_MAX);
            let words = [first.to_string(), last.to_string(), count.to_string()];
            let [from, to, wanted] = words.each_ref().map(String::as_bytes);
            let page = match read(self, [from, to], wanted) {
                Err(error)
                    if count > 1 && error.downcast_ref().is_some_and(ServerRefusal::is_too_big) =>
                {
                    length.on_page(count, 8 * PAGE_BYTES);
                    continue;
                }
                page => page?,
            };
            if page.items < count {
                break;
            }
            ensure!(page.last >= first, "a page is not in order");
            next = page.last.next();
            length.on_page(count, page.bytes);
        }
        Ok(())
    }

    fn add_entries(&mut self, entries: Vec<Reply>) -> anyhow::Result<Page> {
        let mut page = Page::default();
        for entry in entries {
            let (id, fields): (String, Vec<Vec<u8>>) = parsed(entry)?;
            let bytes: usize = fields.iter().map(|word| word.len() + 1).sum();
            page.add(entry_id(&id)?, ENTRY_BYTES_MIN + bytes);
            self.stream.add_entry(page.last, &fields);
        }
        Ok(self.counted(page))
    }

    /// Returns its name.
    fn add_group(&mut self, group: &mut Facts) -> anyhow::Result<Vec<u8>> {
        let name: Vec<u8> = group.take("name")?;
        let last = entry_id(&group.take::<String>("last-delivered-id")?)?;
        self.stream
            .add_group(&name, last, group.take("entries-read")?);
        Ok(name)
    }

    fn add_consumers(&mut self, consumers: Vec<Reply>) -> anyhow::Result<()> {
        for consumer in consumers {
            let name: Vec<u8> = Facts::of(consumer)?.take("name")?;
            self.stream.add_consumer(&name);
        }
        Ok(())
    }

    /// `delivered_at` turns the time of a row into Unix time.
    fn add_pending(
        &mut self,
        rows: Vec<Reply>,
        delivered_at: impl Fn(i64) -> u64,
    ) -> anyhow::Result<Page> {
        let mut page = Page::default();
        for row in rows {
            let (id, consumer, time, count): (String, Option<Vec<u8>>, i64, u64) = parsed(row)?;
            let consumer = consumer.unwrap_or_default();
            page.add(entry_id(&id)?, 2 * (ENTRY_BYTES_MIN + consumer.len()));
            let at = delivered_at(time);
            let delivery = PendingDelivery {
                consumer,
                at,
                count,
            };
            self.stream.add_pending(page.last, delivery);
        }
        Ok(self.counted(page))
    }

    fn counted(&mut self, page: Page) -> Page {
        self.room = self.room.and_then(|room| room.checked_sub(page.bytes));
        page
    }

    /// One refused page must not begin the whole stream again.
    fn ask<T: FromReply>(&mut self, words: &[&[u8]]) -> anyhow::Result<T> {
        with_retries(|| parsed(self.server.call(words)?))
    }

    /// Also returns the server's Unix time in milliseconds, or this machine's if the user may not run `TIME`.
    fn ask_with_time(&mut self, command: &[u8]) -> anyhow::Result<(Vec<Reply>, u64)> {
        let mut replies = self.server.pipeline(&[command, &encoded(&[b"TIME"])])?;
        let time = parsed::<(u64, u64)>(replies.remove(1));
        let now = time.map_or_else(
            |_| SystemClock.wall().0,
            |(seconds, micros)| seconds.saturating_mul(1000).saturating_add(micros / 1000),
        );
        Ok((parsed(replies.remove(0))?, now))
    }
}

/// What one reply has held.
#[derive(Default)]
struct Page {
    items: usize,
    /// A lower bound of their size on a node.
    bytes: usize,
    last: EntryId,
}

impl Page {
    const fn add(&mut self, id: EntryId, bytes: usize) {
        self.items += 1;
        self.bytes += bytes;
        self.last = id;
    }
}

/// A reply with named parts.
struct Facts(BTreeMap<String, Reply>);

impl Facts {
    fn of(reply: Reply) -> anyhow::Result<Self> {
        parsed(reply).map(Self)
    }

    /// A part that is missing is nil.
    fn take<T: FromReply>(&mut self, name: &str) -> anyhow::Result<T> {
        parsed(self.0.remove(name).unwrap_or(Reply::Null))
    }

    fn counters(&mut self) -> anyhow::Result<Counters> {
        let last_deleted: Option<String> = self.take("max-deleted-entry-id")?;
        Ok(Counters {
            last: entry_id(&self.take::<String>("last-generated-id")?)?,
            added: self.take("entries-added")?,
            last_deleted: entry_id(last_deleted.as_deref().unwrap_or("0"))?,
        })
    }
}

/// Redis has no code of its own for a missing stream.
fn is_gone(refusal: &ServerRefusal) -> bool {
    refusal.code == "NOGROUP" || refusal.to_string() == "ERR no such key"
}

fn entry_id(text: &str) -> anyhow::Result<EntryId> {
    EntryId::parse(text.as_bytes(), 0).context("the ID of an entry is malformed")
}

/// The most entries, and pending entries of a group, that are read in one reply with everything else.
const SHORT_MAX: usize = 2_000;
/// The most entries of a short stream whose size the server does not tell.
const SHORT_UNMEASURED_MAX: usize = 16;
/// Entries may be far larger than those before them.
const PAGE_ENTRIES_MAX: usize = 2_000;
