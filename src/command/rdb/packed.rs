//! The compact encodings of collections. Each is one string with all items, and repeats some of its lengths: all are checked.

use std::borrow::Cow;

use super::error::RdbError;
use quorate_core::resp::integer;

/// A compact encoding.
#[derive(Debug, Clone, Copy)]
pub(super) enum Packing {
    Intset,
    Listpack,
    Ziplist,
    Zipmap,
}

/// An item of a packed string.
#[derive(Debug, Clone, Copy)]
pub(super) enum PackedItem<'a> {
    Text(&'a [u8]),
    Number(i64),
}

/// The items of a packed string that was checked.
#[derive(Debug, Clone)]
pub(super) struct PackedItems<'a> {
    packing: Packing,
    rest: Unread<'a>,
    /// The number of items that were taken.
    taken: usize,
    /// The size of the previous entry of a ziplist, or of each number of an intset.
    entry_bytes: usize,
}

impl Packing {
    /// Checks a packed string, in time proportional to its length and without memory.
    pub(super) fn unpack(self, packed: &[u8]) -> Result<PackedItems<'_>, RdbError> {
        PackedItems::checked(self, packed).ok_or(RdbError::PackedLengths)
    }
}

impl<'a> PackedItem<'a> {
    pub(super) fn text(self) -> Cow<'a, [u8]> {
        match self {
            Self::Text(text) => text.into(),
            Self::Number(number) => number.to_string().into_bytes().into(),
        }
    }

    pub(super) fn number(self) -> Option<i64> {
        match self {
            Self::Text(text) => integer(text),
            Self::Number(number) => Some(number),
        }
    }
}

impl<'a> PackedItems<'a> {
    fn checked(packing: Packing, packed: &'a [u8]) -> Option<Self> {
        let mut rest = Unread(packed);
        let mut entry_bytes = 0;
        let mut last_offset = None;
        let count = match packing {
            Packing::Intset => {
                entry_bytes = rest.length(4).filter(|width| [2, 4, 8].contains(width))?;
                Some(rest.length(4)?)
            }
            Packing::Listpack | Packing::Ziplist => {
                rest.length(4).filter(|bytes| *bytes == packed.len())?;
                if matches!(packing, Packing::Ziplist) {
                    last_offset = Some(rest.length(4)?);
                }
                Some(rest.length(2)?).filter(|count| *count != MANY)
            }
            Packing::Zipmap => {
                let pairs = Some(rest.byte()?).filter(|pairs| *pairs < LONG);
                pairs.map(|pairs| 2 * usize::from(pairs))
            }
        };
        let items = Self {
            packing,
            rest,
            taken: 0,
            entry_bytes,
        };
        let mut end = items.clone();
        while !end.has_ended() {
            end.take_item()?;
        }
        let is_last = last_offset.is_none_or(|at| at + end.entry_bytes + 1 == packed.len());
        (is_last && count.is_none_or(|count| count == end.taken)).then_some(items)
    }

    fn has_ended(&self) -> bool {
        match self.packing {
            Packing::Intset => self.rest.0.is_empty(),
            Packing::Listpack | Packing::Ziplist => self.rest.0 == [END],
            Packing::Zipmap => self.rest.0 == [END] && self.taken.is_multiple_of(2),
        }
    }

    fn take_item(&mut self) -> Option<PackedItem<'a>> {
        let rest = &mut self.rest;
        let item = match self.packing {
            Packing::Intset => rest.integer(self.entry_bytes)?,
            Packing::Listpack => listpack_entry(rest)?,
            Packing::Ziplist => {
                let before = rest.0.len();
                rest.short_or_long()
                    .filter(|bytes| *bytes == self.entry_bytes)?;
                let item = ziplist_entry(rest)?;
                self.entry_bytes = before - rest.0.len();
                item
            }
            Packing::Zipmap => {
                let bytes = rest.short_or_long()?;
                let is_name = self.taken.is_multiple_of(2);
                let unused = if is_name { 0 } else { rest.byte()? };
                let item = rest.string(bytes)?;
                rest.take(unused.into())?;
                item
            }
        };
        self.taken += 1;
        Some(item)
    }
}

impl<'a> Iterator for PackedItems<'a> {
    type Item = PackedItem<'a>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.has_ended() {
            None
        } else {
            self.take_item()
        }
    }
}

/// The rest of a packed string.
#[derive(Debug, Clone)]
struct Unread<'a>(&'a [u8]);

impl<'a> Unread<'a> {
    fn take(&mut self, bytes: usize) -> Option<&'a [u8]> {
        self.0.split_off(..bytes)
    }

    fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    /// An unsigned number of up to four bytes, little endian.
    fn length(&mut self, bytes: usize) -> Option<usize> {
        let bytes = self.take(bytes)?.iter().rev();
        Some(bytes.fold(0, |number, byte| number << 8 | usize::from(*byte)))
    }

    fn string(&mut self, bytes: usize) -> Option<PackedItem<'a>> {
        self.take(bytes).map(PackedItem::Text)
    }

    /// A signed number of one to eight bytes, little endian.
    fn integer(&mut self, bytes: usize) -> Option<PackedItem<'a>> {
        let mut high = [0; 8];
        high[8 - bytes..].copy_from_slice(self.take(bytes)?);
        Some(PackedItem::Number(
            i64::from_le_bytes(high) >> (64 - 8 * bytes),
        ))
    }

    /// A length in one byte, or in the four that follow a mark.
    fn short_or_long(&mut self) -> Option<usize> {
        match self.byte()? {
            END => None,
            LONG => self.length(4),
            short => Some(short.into()),
        }
    }
}

fn listpack_entry<'a>(rest: &mut Unread<'a>) -> Option<PackedItem<'a>> {
    let before = rest.0.len();
    let first = rest.byte()?;
    let low = |bits: u8| first & ((1 << bits) - 1);
    let item = match first {
        ..0x80 => PackedItem::Number(first.into()),
        0x80..0xc0 => rest.string(low(6).into())?,
        // Thirteen bits with a sign.
        0xc0..0xe0 => {
            PackedItem::Number((i16::from_be_bytes([low(5), rest.byte()?]) << 3 >> 3).into())
        }
        0xe0..0xf0 => {
            let bytes = u16::from_be_bytes([low(4), rest.byte()?]);
            rest.string(bytes.into())?
        }
        0xf0 => {
            let bytes = rest.length(4)?;
            rest.string(bytes)?
        }
        0xf1..=0xf3 => rest.integer(usize::from(low(4)) + 1)?,
        0xf4 => rest.integer(8)?,
        0xf5.. => return None,
    };
    let bytes = before - rest.0.len();
    check_trailer(rest, bytes)?;
    Some(item)
}

/// An entry of a listpack ends with its length, seven bits to a byte. If that fills these bytes exactly, older servers put a
/// zero before them, and newer ones do not.
fn check_trailer(rest: &mut Unread<'_>, entry_bytes: usize) -> Option<()> {
    let least = entry_bytes.ilog2() as usize / 7 + 1;
    let is_full = least > 1 && (entry_bytes + 1) >> (7 * least) == 1;
    let width = least + usize::from(is_full && rest.0.first() == Some(&0));
    let (first, others) = rest.take(width)?.split_first()?;
    let add = |length: usize, byte: &u8| {
        (byte & 0x80 != 0).then(|| length << 7 | usize::from(byte & 0x7f))
    };
    (others.iter().try_fold(usize::from(*first), add)? == entry_bytes).then_some(())
}

/// What follows the length of the previous entry.
fn ziplist_entry<'a>(rest: &mut Unread<'a>) -> Option<PackedItem<'a>> {
    let first = rest.byte()?;
    Some(match first {
        ..0x40 => rest.string(first.into())?,
        0x40..0x80 => {
            let bytes = u16::from_be_bytes([first & 0x3f, rest.byte()?]);
            rest.string(bytes.into())?
        }
        0x80..0xc0 => {
            let bytes = u32::from_be_bytes(rest.take(4)?.try_into().ok()?);
            rest.string(bytes.try_into().ok()?)?
        }
        0xc0 => rest.integer(2)?,
        0xd0 => rest.integer(4)?,
        0xe0 => rest.integer(8)?,
        0xf0 => rest.integer(3)?,
        0xf1..=0xfd => PackedItem::Number((first - 0xf1).into()),
        0xfe => rest.integer(1)?,
        _ => return None,
    })
}

const END: u8 = 0xff;
/// The number does not fit into this byte.
const LONG: u8 = 0xfe;
/// The count does not fit into its two bytes.
const MANY: usize = 0xffff;

#[cfg(test)]
mod tests {
    use super::*;

    /// A string that makes an entry of this length, with this trailer, and then `b`.
    fn listpack_with(entry_bytes: u32, trailer: &[u8]) -> Vec<u8> {
        let long = vec![b'x'; entry_bytes as usize - 5];
        let length = (entry_bytes - 5).to_le_bytes();
        let rest = [&[2, 0, 0xf0][..], &length, &long, trailer, b"\x81b\x02\xff"].concat();
        let all = u32::try_from(rest.len() + 4).unwrap();
        [&all.to_le_bytes()[..], &rest].concat()
    }

    #[test]
    fn a_full_trailer_has_either_width_and_no_other_value() {
        for (entry_bytes, trailer, is_right) in [
            (16_383, &[0x7f, 0xff][..], true),
            (16_383, &[0, 0xff, 0xff], true),
            (16_383, &[0x7f, 0xfe], false),
            (16_382, &[0, 0xff, 0xfe], false),
            (16_384, &[1, 0x80, 0x80], true),
            (2_097_151, &[0x7f, 0xff, 0xff], true),
            (2_097_151, &[0, 0xff, 0xff, 0xff], true),
        ] {
            let packed = listpack_with(entry_bytes, trailer);
            let items = Packing::Listpack.unpack(&packed);
            let last = items.ok().and_then(Iterator::last);
            let last = last.map(|item| item.text().into_owned());
            assert_eq!(
                last,
                is_right.then(|| b"b".to_vec()),
                "{entry_bytes} {trailer:?}"
            );
        }
    }

    #[test]
    fn no_length_can_be_wrong_unnoticed() {
        let ziplist = b"\x12\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xc0\xfe\xff\xff";
        for (packing, packed, lengths, expected) in [
            (
                Packing::Ziplist,
                &ziplist[..],
                &[0, 4, 8, 10, 11, 13][..],
                "a -2",
            ),
            (
                Packing::Listpack,
                b"\x0d\0\0\0\x02\0\x81a\x02\xdf\xfe\x02\xff",
                &[0, 4, 6, 8, 11],
                "a -2",
            ),
            (
                Packing::Intset,
                b"\x02\0\0\0\x02\0\0\0\xfe\xff\x07\0",
                &[0, 4],
                "-2 7",
            ),
            (
                Packing::Zipmap,
                b"\x01\x01a\x02\x01bc?\xff",
                &[0, 1, 3, 4],
                "a bc",
            ),
        ] {
            assert_eq!(
                Vec::from_iter(packing.unpack(packed).unwrap().map(PackedItem::text)).join(&b' '),
                expected.as_bytes()
            );
            for &place in lengths {
                let mut wrong = packed.to_vec();
                wrong[place] += 1;
                assert!(packing.unpack(&wrong).is_err(), "{packing:?} {place}");
            }
            assert!((0..packed.len()).all(|cut| packing.unpack(&packed[..cut]).is_err()));
        }
    }
}
