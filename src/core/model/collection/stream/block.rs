//! Follows how Redis would pack the entries of a stream into blocks.
//!
//! `MAXLEN ~` removes only whole blocks. With the same blocks, a stream is as long here as there.

use bytes::{Buf, BufMut};
use xxhash_rust::xxh3::xxh3_64;

use super::EntryId;
use crate::model::PackedParts;

/// The block that takes the next entry if it has room.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct OpenBlock {
    pub(super) number: u32,
    /// Deleted entries count too.
    entries: u8,
    bytes: u64,
    first: EntryId,
    /// A hash of the field names of the first entry. Entries with the same names take less room.
    names: u64,
}

impl OpenBlock {
    /// Accounts for an entry. `is_gone`: all entries of this block were removed.
    pub(super) fn add(&mut self, id: EntryId, fields: PackedParts<'_>, is_gone: bool) {
        let names = fields.clone().step_by(2);
        let count = names.clone().count() as u64;
        let names_bytes = integer_bytes(count) + names.clone().map(text_bytes).sum::<u64>();
        let hash = names.fold(count, |hash, name| hash.rotate_left(7) ^ xxh3_64(name));
        let raw: u64 = fields.clone().map(|part| part.len() as u64).sum();
        if is_gone || self.entries >= ENTRIES_MAX || self.bytes + raw >= BYTES_MAX {
            *self = Self {
                number: self.number.wrapping_add(1),
                entries: 0,
                bytes: EMPTY_BYTES + names_bytes,
                first: id,
                names: hash,
            };
        }
        let (own_names, parts) = match hash == self.names {
            true => (0, count + 3),
            false => (names_bytes, 2 * count + 4),
        };
        let numbers = [
            0,
            id.ms.wrapping_sub(self.first.ms),
            id.sequence.wrapping_sub(self.first.sequence),
            parts,
        ];
        self.entries += 1;
        self.bytes += own_names
            + numbers.into_iter().map(integer_bytes).sum::<u64>()
            + fields.skip(1).step_by(2).map(text_bytes).sum::<u64>();
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_u32(self.number);
        out.put_u8(self.entries);
        out.put_u32(self.bytes as u32);
        out.put_slice(&self.first.encode());
        out.put_u64(self.names);
    }

    pub(super) fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(Self {
            number: bytes.try_get_u32().ok()?,
            entries: bytes.try_get_u8().ok()?,
            bytes: bytes.try_get_u32().ok()?.into(),
            first: EntryId::of_number(bytes.try_get_u128().ok()?),
            names: bytes.try_get_u64().ok()?,
        })
    }
}

/// The size of a signed number in a listpack.
const fn integer_bytes(number: u64) -> u64 {
    match number.cast_signed() {
        0..128 => 2,
        -0x1000..0x1000 => 3,
        -0x8000..0x8000 => 4,
        -0x80_0000..0x80_0000 => 5,
        -0x8000_0000..0x8000_0000 => 6,
        _ => 10,
    }
}

/// The size of a string in a listpack. It need not be exact for one that fills a block.
fn text_bytes(text: &[u8]) -> u64 {
    let is_plain = matches!(text, [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..]);
    let number = (is_plain && text.len() <= 20).then(|| str::from_utf8(text).ok()?.parse().ok());
    match (number.flatten(), text.len() as u64) {
        (Some(number), _) => integer_bytes(i64::cast_unsigned(number)),
        (None, length @ ..64) => length + 2,
        (None, length @ ..126) => length + 3,
        (None, length) => length + 4,
    }
}

/// The defaults of `stream-node-max-entries` and `stream-node-max-bytes`.
const ENTRIES_MAX: u8 = 100;
const BYTES_MAX: u64 = 4_096;
/// A listpack with the two counts and the end mark of a block's header.
const EMPTY_BYTES: u64 = 7 + 3 * 2;
