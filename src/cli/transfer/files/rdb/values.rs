//! The values of an RDB file, in each of their encodings.

use super::codes::types;
use super::foreign::{self, ARRAY};
use super::packed::Packing;
use super::primitives::{Dialect, RdbInput};
use super::streams::{self, STREAM_5};
use crate::cli::transfer::files::input::damaged;
use crate::cli::transfer::key_copy::{
    KeyCopy, PAGE_BYTES, PAGE_ITEMS_MAX, Scanned, SizeLimits, Verb,
};

/// How a type of the file is laid out.
#[derive(Clone, Copy)]
enum Layout {
    String,
    /// A count, and the words of each element.
    Plain(Verb),
    /// A count, and members with their scores; binary ones or not.
    Scores {
        is_binary: bool,
    },
    Packed(Verb, Packing),
    /// A list of ziplists.
    Quicklist,
    /// A list of listpacks and of large elements.
    Quicklist2,
    /// The earliest expiry, and fields with their distance to it.
    TimedHash,
    /// The earliest expiry, and a listpack with an expiry behind each value.
    TimedListpack,
    /// Fields with their expiries, in Valkey.
    TimedHashOfValkey,
    Stream,
    Array,
    Module,
}

pub(super) const fn is_type(code: u8, dialect: Dialect) -> bool {
    layout(code, dialect).is_some()
}

/// Reads the value of a key. `None`: it is empty.
pub(super) fn read(
    code: u8,
    copy: KeyCopy,
    limits: SizeLimits,
    input: &mut RdbInput<'_>,
) -> anyhow::Result<Option<Scanned>> {
    let layout = layout(code, input.dialect).ok_or_else(|| damaged("a type is unknown"))?;
    let other_type = match layout {
        Layout::Stream => return streams::read(code, copy, limits.collection, input),
        Layout::Array => foreign::skip_array(input).map(|()| "array")?,
        Layout::Module => foreign::skip_module(input).map(|()| "of a module")?,
        _ => {
            let bytes_max = limits.of(layout.verb());
            let mut value = PartialValue::new(copy, layout.verb(), bytes_max);
            value.read(layout, input)?;
            return Ok(value.finish(bytes_max));
        }
    };
    Ok(Some(copy.of_other_type(other_type)))
}

const fn layout(code: u8, dialect: Dialect) -> Option<Layout> {
    Some(match (code, dialect) {
        (types::STRING, _) => Layout::String,
        (types::LIST, _) => Layout::Plain(Verb::Push),
        (types::SET, _) => Layout::Plain(Verb::AddMembers),
        (types::HASH, _) => Layout::Plain(Verb::SetFields),
        (types::ZSET, _) => Layout::Scores { is_binary: false },
        (types::ZSET_2, _) => Layout::Scores { is_binary: true },
        (types::HASH_ZIPMAP, _) => Layout::Packed(Verb::SetFields, Packing::Zipmap),
        (types::SET_INTSET, _) => Layout::Packed(Verb::AddMembers, Packing::Intset),
        (types::LIST_ZIPLIST, _) => Layout::Packed(Verb::Push, Packing::Ziplist),
        (types::ZSET_ZIPLIST, _) => Layout::Packed(Verb::AddScores, Packing::Ziplist),
        (types::HASH_ZIPLIST, _) => Layout::Packed(Verb::SetFields, Packing::Ziplist),
        (types::SET_LIST_PACK, _) => Layout::Packed(Verb::AddMembers, Packing::Listpack),
        (types::ZSET_LIST_PACK, _) => Layout::Packed(Verb::AddScores, Packing::Listpack),
        (types::HASH_LIST_PACK, _) => Layout::Packed(Verb::SetFields, Packing::Listpack),
        (types::LIST_QUICKLIST, _) => Layout::Quicklist,
        (types::LIST_QUICKLIST_2, _) => Layout::Quicklist2,
        (types::MODULE_2, _) => Layout::Module,
        (types::STREAM_LIST_PACKS | types::STREAM_LIST_PACKS_2 | types::STREAM_LIST_PACKS_3, _)
        | (types::STREAM_LIST_PACKS_4 | STREAM_5, Dialect::Redis) => Layout::Stream,
        (types::HASH_METADATA, Dialect::Redis) => Layout::TimedHash,
        (types::HASH_LIST_PACK_EX, Dialect::Redis) => Layout::TimedListpack,
        (ARRAY, Dialect::Redis) => Layout::Array,
        (HASH_2, Dialect::Valkey) => Layout::TimedHashOfValkey,
        _ => return None,
    })
}

impl Layout {
    const fn verb(self) -> Verb {
        match self {
            Self::Plain(verb) | Self::Packed(verb, _) => verb,
            Self::Scores { .. } => Verb::AddScores,
            Self::Quicklist | Self::Quicklist2 => Verb::Push,
            Self::TimedHash | Self::TimedListpack | Self::TimedHashOfValkey => Verb::SetFields,
            Self::String | Self::Stream | Self::Array | Self::Module => Verb::Set,
        }
    }
}

/// A value that is being read.
struct PartialValue {
    copy: KeyCopy,
    verb: Verb,
    /// The words of the elements that are in no command yet, and their size.
    page: Vec<Vec<u8>>,
    page_bytes: usize,
    /// How many more bytes the value may have. `None`: the value is too large, and the rest is skipped.
    room: Option<usize>,
}

impl PartialValue {
    const fn new(copy: KeyCopy, verb: Verb, bytes_max: usize) -> Self {
        Self {
            copy,
            verb,
            page: Vec::new(),
            page_bytes: 0,
            room: Some(bytes_max),
        }
    }

    /// Each element takes bytes of the file, so a wrong count ends with it.
    fn read(&mut self, layout: Layout, input: &mut RdbInput<'_>) -> anyhow::Result<()> {
        let earliest = match layout {
            Layout::TimedHash | Layout::TimedListpack => input.time()?.unwrap_or(0),
            _ => 0,
        };
        let count = match layout {
            Layout::String | Layout::Packed(..) | Layout::TimedListpack => 1,
            _ => input.length()?,
        };
        for _ in 0..count {
            match layout {
                Layout::String => {
                    let value = self.string(input)?;
                    self.copy.set(&value);
                }
                Layout::Plain(Verb::SetFields) => {
                    let field = [self.string(input)?, self.string(input)?];
                    self.add(field, None);
                }
                Layout::Plain(_) => self.read_single(input)?,
                Layout::Scores { is_binary } => {
                    let member = self.string(input)?;
                    let score = if is_binary {
                        input.score()?
                    } else {
                        input.text_score()?
                    };
                    self.add([member, score], None);
                }
                Layout::Packed(_, packing) => {
                    self.read_packed(packing, self.verb.width(), input)?;
                }
                Layout::Quicklist => self.read_packed(Packing::Ziplist, 1, input)?,
                Layout::Quicklist2 => match input.length()? {
                    PLAIN_NODE => self.read_single(input)?,
                    PACKED_NODE => self.read_packed(Packing::Listpack, 1, input)?,
                    _ => return Err(damaged("a list has a node of an unknown kind")),
                },
                Layout::TimedListpack => self.read_packed(Packing::Listpack, 3, input)?,
                Layout::TimedHash => {
                    let distance = input.length()?.checked_sub(1);
                    let field = [self.string(input)?, self.string(input)?];
                    self.add(
                        field,
                        distance.map(|distance| earliest.saturating_add(distance)),
                    );
                }
                Layout::TimedHashOfValkey => {
                    let field = [self.string(input)?, self.string(input)?];
                    self.add(field, input.time()?);
                }
                Layout::Stream | Layout::Array | Layout::Module => {}
            }
        }
        Ok(())
    }

    fn finish(mut self, bytes_max: usize) -> Option<Scanned> {
        if self.room.is_none() {
            return Some(self.copy.too_large(bytes_max));
        }
        self.end_page();
        self.copy.finish()
    }

    fn read_single(&mut self, input: &mut RdbInput<'_>) -> anyhow::Result<()> {
        let element = self.string(input)?;
        self.add([element], None);
        Ok(())
    }

    /// An element has `width` items. A third one is its expiry, or 0.
    fn read_packed(
        &mut self,
        packing: Packing,
        width: usize,
        input: &mut RdbInput<'_>,
    ) -> anyhow::Result<()> {
        // These encodings have more overhead than ours.
        let bytes_max = self.room.map_or(0, |room| room + PACKED_SLACK_BYTES);
        let Some(packed) = input.string(bytes_max)? else {
            self.room = None;
            return Ok(());
        };
        let items = packing.unpack(&packed)?;
        if !items.len().is_multiple_of(width) {
            return Err(damaged("an element is incomplete"));
        }
        let mut items = items.into_iter();
        while items.len() > 0 {
            let element = Vec::from_iter(items.by_ref().take(width.min(2)));
            let expiry = items.by_ref().take(width.saturating_sub(2)).next();
            let expiry = expiry.map(|at| String::from_utf8_lossy(&at).parse::<u64>());
            self.add(
                element,
                expiry.transpose().map_err(damaged)?.filter(|at| *at > 0),
            );
        }
        Ok(())
    }

    /// Reads a string of the value. The result is empty if the value has no room left for the string.
    fn string(&mut self, input: &mut RdbInput<'_>) -> anyhow::Result<Vec<u8>> {
        let string = input.string(self.room.unwrap_or(0))?;
        self.room = self.room.filter(|_| string.is_some());
        Ok(string.unwrap_or_default())
    }

    fn add(
        &mut self,
        element: impl AsRef<[Vec<u8>]> + IntoIterator<Item = Vec<u8>>,
        expires_at: Option<u64>,
    ) {
        let words = element.as_ref();
        // At least so much is stored. Scores are not stored as text.
        let stored = words
            .iter()
            .take(if self.verb == Verb::AddScores { 1 } else { 2 });
        let bytes: usize = stored.map(|word| word.len() + 1).sum();
        self.room = self.room.and_then(|room| room.checked_sub(bytes));
        if self.room.is_none() {
            return;
        }
        if let Some(at) = expires_at {
            self.copy.expire_field(&words[0], at);
        }
        self.page_bytes += bytes;
        self.page.extend(element);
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
}

const HASH_2: u8 = 22;
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;
const PACKED_SLACK_BYTES: usize = 256 << 10;
