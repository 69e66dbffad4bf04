//! The compact encodings of collections. Each is one string with all items, and repeats some of its lengths: all are checked.

use crate::cli::transfer::files::input::damaged;

/// A compact encoding.
#[derive(Debug, Clone, Copy)]
pub(super) enum Packing {
    Intset,
    Listpack,
    Ziplist,
    Zipmap,
}

type Items = Vec<Vec<u8>>;

impl Packing {
    /// The items, with numbers as text, in time and memory proportional to the length.
    pub(super) fn unpack(self, packed: &[u8]) -> anyhow::Result<Items> {
        let mut rest = Unread(packed);
        let items = match self {
            Self::Intset => intset(&mut rest),
            Self::Listpack => listpack(&mut rest),
            Self::Ziplist => ziplist(&mut rest),
            Self::Zipmap => zipmap(&mut rest),
        };
        items
            .filter(|_| rest.0.is_empty())
            .ok_or_else(|| damaged("the lengths in a packed collection do not match"))
    }
}

/// The rest of a packed string.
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

    fn string(&mut self, bytes: usize) -> Option<Vec<u8>> {
        self.take(bytes).map(<[u8]>::to_vec)
    }

    /// A signed number of one to eight bytes, little endian, as text.
    fn integer(&mut self, bytes: usize) -> Option<Vec<u8>> {
        let mut high = [0; 8];
        high[8 - bytes..].copy_from_slice(self.take(bytes)?);
        Some(text(i64::from_le_bytes(high) >> (64 - 8 * bytes)))
    }

    /// Takes the mark of the end, if that comes next.
    fn ends(&mut self) -> bool {
        self.0.first() == Some(&END) && self.byte().is_some()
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

fn text(number: i64) -> Vec<u8> {
    number.to_string().into_bytes()
}

fn intset(rest: &mut Unread<'_>) -> Option<Items> {
    let width = rest.length(4).filter(|width| [2, 4, 8].contains(width))?;
    let count = rest.length(4)?;
    (count.checked_mul(width)? == rest.0.len()).then_some(())?;
    (0..count).map(|_| rest.integer(width)).collect()
}

fn listpack(rest: &mut Unread<'_>) -> Option<Items> {
    let all = rest.0.len();
    rest.length(4).filter(|bytes| *bytes == all)?;
    let count = rest.length(2)?;
    let mut items = Vec::new();
    while !rest.ends() {
        let before = rest.0.len();
        let first = rest.byte()?;
        let low = |bits: u8| first & ((1 << bits) - 1);
        items.push(match first {
            ..0x80 => text(first.into()),
            0x80..0xc0 => rest.string(low(6).into())?,
            // Thirteen bits with a sign.
            0xc0..0xe0 => text((i16::from_be_bytes([low(5), rest.byte()?]) << 3 >> 3).into()),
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
        });
        let bytes = before - rest.0.len();
        check_trailer(rest, bytes)?;
    }
    (count == items.len() || count == MANY).then_some(items)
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

fn ziplist(rest: &mut Unread<'_>) -> Option<Items> {
    let all = rest.0.len();
    rest.length(4).filter(|bytes| *bytes == all)?;
    let last_offset = rest.length(4)?;
    let count = rest.length(2)?;
    let mut items = Vec::new();
    let mut previous_bytes = 0;
    while !rest.ends() {
        let before = rest.0.len();
        rest.short_or_long()
            .filter(|bytes| *bytes == previous_bytes)?;
        let first = rest.byte()?;
        items.push(match first {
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
            0xf1..=0xfd => text((first - 0xf1).into()),
            0xfe => rest.integer(1)?,
            _ => return None,
        });
        previous_bytes = before - rest.0.len();
    }
    let is_last = last_offset + previous_bytes + 1 == all;
    (is_last && (count == items.len() || count == MANY)).then_some(items)
}

fn zipmap(rest: &mut Unread<'_>) -> Option<Items> {
    let count = rest.byte()?;
    let mut items = Vec::new();
    while !rest.ends() {
        let name_bytes = rest.short_or_long()?;
        items.push(rest.string(name_bytes)?);
        let value_bytes = rest.short_or_long()?;
        let unused = rest.byte()?;
        items.push(rest.string(value_bytes)?);
        rest.take(unused.into())?;
    }
    (count >= LONG || usize::from(count) * 2 == items.len()).then_some(items)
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
            let items = Packing::Listpack.unpack(&listpack_with(entry_bytes, trailer));
            let last = items.ok().and_then(|mut items| items.pop());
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
                packing.unpack(packed).unwrap().join(&b' '),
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
