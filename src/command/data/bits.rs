//! Commands on the bits of strings.

use serde::{Deserialize, Serialize};

use super::bitfield::{self, BITS_MAX, FieldAction, FieldOperation};
use super::strings::bounds;
use crate::facts::{Returns, Touched, UpdateFacts};
use crate::{Call, CommandError, Context, DataCommand, KeyEvent, Reply, State};
use quorate_core::model::PagedString;

/// An operation on the bits of a string. Bit 0 is the highest bit of the first byte.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BitsUpdate {
    /// `GETBIT`
    #[serde(rename = "g")]
    Get(u64),
    /// `SETBIT`
    #[serde(rename = "s")]
    Set(u64, bool),
    /// `BITCOUNT`, for the whole string or for a range
    #[serde(rename = "c")]
    Count(Option<BitRange>),
    /// `BITCOUNT` with wrong arguments. The error is returned only if there is a value.
    #[serde(rename = "w")]
    CountWrong(String),
    /// `BITPOS`: the first bit with this value, in a range
    #[serde(rename = "p")]
    Position(bool, PositionRange),
    /// `BITPOS` with wrong arguments for the range. The error is returned only if there is a value.
    #[serde(rename = "v")]
    PositionWrong(bool, String),
    /// `BITFIELD`, if it only reads
    #[serde(rename = "r")]
    ReadFields(Vec<FieldOperation>),
    /// `BITFIELD`
    #[serde(rename = "f")]
    Fields(Vec<FieldOperation>),
}

/// The range of `BITPOS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PositionRange {
    /// The first position. A negative one counts from the end of the string.
    pub start: i64,
    /// The last position. Without it, the string counts as followed by endless zeros.
    pub end: Option<i64>,
    /// Whether the positions are in bits, not in bytes.
    pub is_of_bits: bool,
}

/// A range of a string. Both ends are included. Negative ones count from the end of the string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BitRange {
    /// The first position.
    pub start: i64,
    /// The last position.
    pub end: i64,
    /// Whether the positions are in bits, not in bytes.
    pub is_of_bits: bool,
}

const fn between(start: i64, end: Option<i64>, is_of_bits: bool) -> Touched<'static> {
    let end = match end {
        Some(end) => end,
        None => -1,
    };
    if is_of_bits {
        Touched::Bits(start, end)
    } else {
        Touched::Bytes(start, end)
    }
}

impl BitsUpdate {
    #[inline(always)]
    pub(crate) const fn facts(&self) -> UpdateFacts<'_> {
        use {KeyEvent as E, UpdateFacts as F};
        let facts = match self {
            Self::Get(_) | Self::CountWrong(_) | Self::PositionWrong(..) => F::read(0),
            Self::Set(offset, _) => F::producer(0, &[E::SetBit])
                .touching(Touched::GapBefore(*offset / 8))
                .always_writing(),
            Self::Count(None) => F::read(0).touching(Touched::All),
            Self::Count(Some(range)) => {
                F::read(0).touching(between(range.start, Some(range.end), range.is_of_bits))
            }
            Self::Position(_, range) => {
                F::read(0).touching(between(range.start, range.end, range.is_of_bits))
            }
            Self::ReadFields(fields) => F::read(size_of_val(fields.as_slice()))
                .touching(Touched::Scattered(fields.len() as u64)),
            Self::Fields(fields) => F::producer(size_of_val(fields.as_slice()), &[E::SetBit])
                .touching(Touched::BitFields(fields.as_slice()))
                .always_writing(),
        };
        facts.returning(Returns::Short)
    }

    pub(crate) fn apply(&self, state: &mut State, context: Context<'_>) -> Result<Reply, Reply> {
        let value = state.paged()?;
        match self {
            Self::Get(offset) => Ok(bit(&value.unwrap_or_default(), *offset).into()),
            Self::Set(offset, bit) => {
                set_bit(state, value.unwrap_or_default(), *offset, *bit, context)
            }
            Self::Count(range) => Ok(Reply::integer(count_ones(
                &value.unwrap_or_default(),
                *range,
            ))),
            Self::CountWrong(error) => match value {
                Some(_) => Err(Reply::Error(error.clone())),
                None => Ok(Reply::Integer(0)),
            },
            Self::Position(bit, range) => Ok(Reply::Integer(match value {
                Some(value) => position(&value, *bit, *range),
                None => position_in_none(*bit),
            })),
            Self::PositionWrong(bit, error) => match value {
                Some(_) => Err(Reply::Error(error.clone())),
                None => Ok(Reply::Integer(position_in_none(*bit))),
            },
            Self::ReadFields(operations) | Self::Fields(operations) => {
                bitfield::apply(operations, state, value.unwrap_or_default(), context)
            }
        }
    }
}

fn set_bit(
    state: &mut State,
    held: PagedString,
    offset: u64,
    is_set: bool,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    let at = usize::try_from(offset / 8).ok();
    let Some(at) = at.filter(|at| *at < context.grown_string_bytes_max()) else {
        return Err(Reply::too_long(context.grown_string_bytes_max()));
    };
    context.limit.make_room(at.saturating_sub(held.len()));
    let before = bit(&held, offset);
    if before != is_set || at >= held.len() {
        let byte = held.byte(at) ^ u8::from(before != is_set) << (7 - offset % 8);
        drop(held);
        state.write_at(at, &[byte], context)?;
    }
    Ok(before.into())
}

/// One bit; 0 beyond the end.
fn bit(value: &PagedString, offset: u64) -> bool {
    usize::try_from(offset / 8).is_ok_and(|at| value.byte(at) >> (7 - offset % 8) & 1 == 1)
}

/// The number of bits that are set.
fn count_ones(value: &PagedString, range: Option<BitRange>) -> u64 {
    let ones = |bytes| {
        value
            .pieces(bytes)
            .flatten()
            .map(|byte| u64::from(byte.count_ones()))
            .sum()
    };
    let Some(range) = range else {
        return ones(0..value.len());
    };
    let per_byte = if range.is_of_bits { 8 } else { 1 };
    let Some((first, last)) = bounds(value.len() * per_byte, range.start, range.end) else {
        return 0;
    };
    let all: u64 = ones(first / per_byte..last / per_byte + 1);
    if !range.is_of_bits {
        return all;
    }
    // The bits of the whole bytes, minus those before the first and after the last position.
    let before = u32::from(value.byte(first / 8)) >> (8 - first % 8);
    let after = u32::from(value.byte(last / 8)) & ((1 << (7 - last % 8)) - 1);
    all - u64::from(before.count_ones() + after.count_ones())
}

/// The position of the first bit with this value; -1: there is none.
fn position(value: &PagedString, bit: bool, range: PositionRange) -> i64 {
    let per_byte = if range.is_of_bits { 1 } else { 8 };
    let length = value.len() as i64 * 8 / per_byte;
    let place = |place: i64| match place {
        ..0 => place.saturating_add(length).max(0),
        _ => place,
    };
    let start = place(range.start);
    let end = place(range.end.unwrap_or(-1)).min(length - 1);
    if start > end {
        return -1;
    }
    let first = start * per_byte;
    let last = end * per_byte + per_byte - 1;
    match (find_bit(value, bit, first, last), range.end) {
        (Some(found), _) => found,
        // Zeros follow the string.
        (None, None) if !bit => length * per_byte,
        (None, _) => -1,
    }
}

/// A key without a value has only zeros.
const fn position_in_none(bit: bool) -> i64 {
    if bit { -1 } else { 0 }
}

/// The first bit with this value between two positions, both included.
fn find_bit(value: &PagedString, bit: bool, first: i64, last: i64) -> Option<i64> {
    // Bytes without the bit are skipped as a whole.
    let without = if bit { 0 } else { 0xff };
    let from = usize::try_from(first).ok()?;
    let to = usize::try_from(last).ok()?;
    let mut bytes = value.pieces(from / 8..to / 8 + 1).flatten();
    let found = |at: usize, byte: u8| {
        let place = (from / 8 + at) * 8 + byte.leading_zeros() as usize;
        (place <= to).then_some(place as i64)
    };
    let begun = (bytes.next()? ^ without) & (0xff >> (from % 8));
    if begun != 0 {
        return found(0, begun);
    }
    let at = 1 + bytes.position(|byte| *byte != without)?;
    found(at, value.byte(from / 8 + at) ^ without)
}

/// `GETBIT key offset`
pub(crate) fn get(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    call.update(BitsUpdate::Get(offset(call)?))
}

/// `SETBIT key offset bit`
pub(crate) fn set(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let offset = offset(call)?;
    let bit = match call.word(3) {
        b"0" => false,
        b"1" => true,
        _ => return Err(CommandError::Bit),
    };
    call.update(BitsUpdate::Set(offset, bit))
}

/// `BITCOUNT key [start end [BYTE | BIT]]`
pub(crate) fn count(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let update = match range(call) {
        Ok(range) => BitsUpdate::Count(range),
        Err(error) => BitsUpdate::CountWrong(error.to_string()),
    };
    call.update(update)
}

fn range(call: Call<'_>) -> Result<Option<BitRange>, CommandError> {
    if call.len() == 2 {
        return Ok(None);
    }
    if !matches!(call.len(), 4 | 5) {
        return Err(CommandError::Syntax);
    }
    let start = call.integer(2)?;
    let end = call.integer(3)?;
    let is_of_bits = match call.upper(4).as_slice() {
        b"" if call.len() == 4 => false,
        b"BYTE" => false,
        b"BIT" => true,
        _ => return Err(CommandError::Syntax),
    };
    Ok(Some(BitRange {
        start,
        end,
        is_of_bits,
    }))
}

/// `BITPOS key bit [start [end [BYTE | BIT]]]`
pub(crate) fn find(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let bit = match call.integer(2)? {
        0 => false,
        1 => true,
        _ => return Err(CommandError::PositionBit),
    };
    call.update(match position_range(call) {
        Ok(range) => BitsUpdate::Position(bit, range),
        Err(error) => BitsUpdate::PositionWrong(bit, error.to_string()),
    })
}

/// `BITFIELD`, `BITFIELD_RO`
pub(crate) fn fields(call: Call<'_>, is_read_only: bool) -> Result<DataCommand<'_>, CommandError> {
    let operations = bitfield::parse(call)?;
    let mut actions = operations.iter().map(|operation| operation.action);
    if actions.all(|action| action == FieldAction::Get) {
        return call.update(BitsUpdate::ReadFields(operations));
    }
    match is_read_only {
        true => Err(CommandError::FieldsReadOnly),
        false => call.update(BitsUpdate::Fields(operations)),
    }
}

fn position_range(call: Call<'_>) -> Result<PositionRange, CommandError> {
    let mut range = PositionRange {
        start: 0,
        end: None,
        is_of_bits: false,
    };
    if !matches!(call.len(), 3..=6) {
        return Err(CommandError::Syntax);
    }
    if call.len() > 3 {
        range.start = call.integer(3)?;
    }
    if call.len() == 6 {
        range.is_of_bits = match call.upper(5).as_slice() {
            b"BIT" => true,
            b"BYTE" => false,
            _ => return Err(CommandError::Syntax),
        };
    }
    if call.len() > 4 {
        range.end = Some(call.integer(4)?);
    }
    Ok(range)
}

fn offset(call: Call<'_>) -> Result<u64, CommandError> {
    let offset = call.integer(2).ok();
    let offset = offset.and_then(|offset| u64::try_from(offset).ok());
    let offset = offset.filter(|offset| *offset < BITS_MAX);
    offset.ok_or(CommandError::BitOffset)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn paged(value: &[u8]) -> PagedString {
        bytes::Bytes::copy_from_slice(value).into()
    }

    #[test]
    fn the_first_bit_is_found() {
        let value = [0xff, 0xf0, 0x00, 0x01];
        for (bit, start, end, is_of_bits, place) in [
            (true, 0, None, false, 0),
            (false, 0, None, false, 12),
            (true, 2, None, false, 31),
            (true, 2, Some(2), false, -1),
            (false, 0, Some(0), false, -1),
            (false, 9, Some(11), true, -1),
            (false, 9, Some(12), true, 12),
            (true, 12, Some(30), true, -1),
            (true, -1, Some(-1), true, 31),
            (true, 3, Some(1), false, -1),
        ] {
            let range = PositionRange {
                start,
                end,
                is_of_bits,
            };
            assert_eq!(
                position(&paged(&value), bit, range),
                place,
                "{bit} {range:?}"
            );
        }
        let all = PositionRange {
            start: 0,
            end: None,
            is_of_bits: false,
        };
        assert_eq!(position(&paged(&[0xff; 3]), false, all), 24);
        assert_eq!(position(&paged(&[]), false, all), -1);
    }

    #[test]
    fn bits_are_those_of_redis() {
        // 0110 0001
        assert!(bit(&paged(b"a"), 1) && bit(&paged(b"a"), 2) && bit(&paged(b"a"), 7));
        assert!(!bit(&paged(b"a"), 0) && !bit(&paged(b"a"), 8) && !bit(&paged(b"a"), u64::MAX));
        for (range, ones) in [
            (None, 26),
            (Some((0, 0, false)), 4),
            (Some((1, 1, false)), 6),
            (Some((5, 30, true)), 17),
            (Some((-8, -1, true)), 4),
        ] {
            let range = range.map(|(start, end, is_of_bits)| BitRange {
                start,
                end,
                is_of_bits,
            });
            assert_eq!(count_ones(&paged(b"foobar"), range), ones, "{range:?}");
        }
    }
}
