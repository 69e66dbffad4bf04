//! `BITFIELD`: a string as a row of numbers of any width.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::{Call, CommandError, Context, Reply, State};
use quorate_core::model::PagedString;
use quorate_core::resp::integer;

/// An operation on one number in a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FieldOperation {
    /// What to do.
    #[serde(rename = "a")]
    pub action: FieldAction,
    /// The position of the number's first bit, which is its highest one.
    #[serde(rename = "o")]
    pub offset: u64,
    /// The width of the number: up to 64 bits, or 63 if it is unsigned.
    #[serde(rename = "b")]
    pub bits: u8,
    /// Whether the number may be negative.
    #[serde(rename = "s")]
    pub is_signed: bool,
}

/// What to do with a number in a string.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FieldAction {
    /// `GET`
    #[serde(rename = "g")]
    Get,
    /// `SET`: returns the number before.
    #[serde(rename = "s")]
    Set(i64, Overflow),
    /// `INCRBY`
    #[serde(rename = "i")]
    Add(i64, Overflow),
}

/// What happens if a number does not fit into its bits.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Overflow {
    /// `WRAP`: the number's highest bits are dropped.
    #[default]
    #[serde(rename = "w")]
    Wrap,
    /// `SAT`: the number becomes the greatest or the least value that fits.
    #[serde(rename = "s")]
    Saturate,
    /// `FAIL`: the number is not written, and the reply is nil.
    #[serde(rename = "f")]
    Fail,
}

/// Executes the operations of a `BITFIELD` command, one after the other.
pub(crate) fn apply(
    operations: &[FieldOperation],
    state: &mut State,
    held: PagedString,
    context: Context<'_>,
) -> Result<Reply, Reply> {
    // They may come from another node.
    let is_valid = |operation: &FieldOperation| {
        (1..=64).contains(&operation.bits) && operation.offset < BITS_MAX
    };
    if !operations.iter().all(is_valid) {
        return Err(Reply::Error(CommandError::FieldType.to_string()));
    }
    let writes = operations.iter();
    let writes = writes.filter(|operation| operation.action != FieldAction::Get);
    // The string grows before the first operation, also if a number then does not fit.
    let needed = writes.map(|operation| (operation.offset + u64::from(operation.bits)).div_ceil(8));
    let needed = usize::try_from(needed.max().unwrap_or(0)).unwrap_or(usize::MAX);
    if needed > context.grown_string_bytes_max() {
        return Err(Reply::too_long(context.grown_string_bytes_max()));
    }
    context.limit.make_room(needed.saturating_sub(held.len()));
    // The bytes that change, by position: the string may be long.
    let mut changed = BTreeMap::new();
    let mut replies = Vec::with_capacity(operations.len());
    for operation in operations {
        let first = usize::try_from(operation.offset / 8).unwrap_or(usize::MAX);
        let byte = |at: usize| changed.get(&at).copied().unwrap_or_else(|| held.byte(at));
        let old: [u8; 9] = std::array::from_fn(|place| byte(first + place));
        let mut value = old;
        let operation = &FieldOperation {
            offset: operation.offset % 8,
            ..*operation
        };
        let before = get(&value, operation);
        let (wanted, overflow, is_added) = match operation.action {
            FieldAction::Get => {
                replies.push(Reply::Integer(before));
                continue;
            }
            FieldAction::Set(number, overflow) if operation.is_signed => {
                (i128::from(number), overflow, false)
            }
            // As in Redis: a negative number is a great one here.
            FieldAction::Set(number, overflow) => {
                (i128::from(number.cast_unsigned()), overflow, false)
            }
            FieldAction::Add(number, overflow) => {
                (i128::from(before) + i128::from(number), overflow, true)
            }
        };
        replies.push(match operation.fitted(wanted, overflow) {
            Some(fitted) => {
                put(&mut value, operation, fitted);
                let after = get(&value, operation);
                Reply::Integer(if is_added { after } else { before })
            }
            None => Reply::Nil,
        });
        changed.extend(
            (first..)
                .zip(value)
                .filter(|(at, byte)| *byte != old[at - first]),
        );
    }
    let grows = needed > held.len();
    drop(held);
    if grows {
        state.write_at(needed, &[], context)?;
    }
    for adjacent in Vec::from_iter(changed).chunk_by(|a, b| a.0 + 1 == b.0) {
        state.write_at(
            adjacent[0].0,
            &Vec::from_iter(adjacent.iter().map(|(_, byte)| *byte)),
            context,
        )?;
    }
    Ok(Reply::Array(replies))
}

impl FieldOperation {
    /// The number that is stored instead of this one, if any.
    fn fitted(&self, number: i128, overflow: Overflow) -> Option<i128> {
        let least = if self.is_signed {
            -(1 << (self.bits - 1))
        } else {
            0
        };
        let greatest = least + (1 << self.bits) - 1;
        match overflow {
            _ if (least..=greatest).contains(&number) => Some(number),
            // Only the lowest bits are stored.
            Overflow::Wrap => Some(number),
            Overflow::Saturate => Some(number.clamp(least, greatest)),
            Overflow::Fail => None,
        }
    }
}

/// Reads a number. Zeros follow the string.
fn get(value: &[u8], operation: &FieldOperation) -> i64 {
    let first = operation.offset;
    let bits = u64::from(operation.bits);
    let at = usize::try_from(first / 8).unwrap_or(usize::MAX);
    // Up to nine bytes, as the highest ones of 16.
    let mut bytes = [0; 16];
    let held = value.get(at..).unwrap_or_default();
    let length = held.len().min(9);
    bytes[..length].copy_from_slice(&held[..length]);
    let shifted = u128::from_be_bytes(bytes) << (first % 8);
    match operation.is_signed {
        true => truncated(shifted.cast_signed() >> (128 - bits)),
        false => truncated((shifted >> (128 - bits)).cast_signed()),
    }
}

/// A number that has at most 64 bits.
fn truncated(number: i128) -> i64 {
    number as i64
}

/// Writes the lowest bits of a number. The string is long enough.
fn put(value: &mut [u8], operation: &FieldOperation, number: i128) {
    for place in 0..u64::from(operation.bits) {
        let to = operation.offset + u64::from(operation.bits) - 1 - place;
        let mask = 0x80 >> (to % 8);
        let byte = usize::try_from(to / 8)
            .ok()
            .and_then(|at| value.get_mut(at));
        if let Some(byte) = byte {
            *byte = if number >> place & 1 == 1 {
                *byte | mask
            } else {
                *byte & !mask
            };
        }
    }
}

/// `BITFIELD key [GET type offset | [OVERFLOW WRAP | SAT | FAIL] SET type offset value | INCRBY type offset number]...`
pub(crate) fn parse(call: Call<'_>) -> Result<Vec<FieldOperation>, CommandError> {
    let mut operations = Vec::new();
    let mut overflow = Overflow::default();
    let mut at = 2;
    while at < call.len() {
        let name = call.upper(at);
        let left = call.len() - at - 1;
        let is_get = match (name.as_slice(), left) {
            (b"GET", 2..) => true,
            (b"SET" | b"INCRBY", 3..) => false,
            (b"OVERFLOW", 1..) => {
                overflow = match call.upper(at + 1).as_slice() {
                    b"WRAP" => Overflow::Wrap,
                    b"SAT" => Overflow::Saturate,
                    b"FAIL" => Overflow::Fail,
                    _ => return Err(CommandError::Overflow),
                };
                at += 2;
                continue;
            }
            _ => return Err(CommandError::Syntax),
        };
        let (is_signed, bits) = field_type(call.word(at + 1))?;
        let offset = field_offset(call.word(at + 2), bits)?;
        let action = match name.as_slice() {
            _ if is_get => FieldAction::Get,
            b"SET" => FieldAction::Set(call.integer(at + 3)?, overflow),
            _ => FieldAction::Add(call.integer(at + 3)?, overflow),
        };
        operations.push(FieldOperation {
            action,
            offset,
            bits,
            is_signed,
        });
        at += if is_get { 3 } else { 4 };
    }
    Ok(operations)
}

/// The type of a number, such as `u8` or `i16`: whether it has a sign, and its width in bits.
fn field_type(text: &[u8]) -> Result<(bool, u8), CommandError> {
    let (is_signed, bits_max) = match text.first() {
        Some(b'i') => (true, 64),
        Some(b'u') => (false, 63),
        _ => return Err(CommandError::FieldType),
    };
    let bits = integer(&text[1..]).and_then(|bits| u8::try_from(bits).ok());
    let bits = bits.filter(|bits| (1..=bits_max).contains(bits));
    Ok((is_signed, bits.ok_or(CommandError::FieldType)?))
}

/// The position of a number: in bits, or as `#3`, behind three numbers of the same width.
fn field_offset(text: &[u8], bits: u8) -> Result<u64, CommandError> {
    let (number, width) = match text.strip_prefix(b"#") {
        Some(number) => (number, u64::from(bits)),
        None => (text, 1),
    };
    let number = integer(number).and_then(|number| u64::try_from(number).ok());
    let offset = number.and_then(|number| number.checked_mul(width));
    let offset = offset.filter(|offset| *offset < BITS_MAX);
    offset.ok_or(CommandError::BitOffset)
}

/// The number of bits in the largest value of Redis, 512 MiB.
pub(super) const BITS_MAX: u64 = 512 * 1024 * 1024 * 8;

#[cfg(test)]
mod tests {
    use super::*;

    fn field(offset: u64, is_signed: bool, bits: u8) -> FieldOperation {
        FieldOperation {
            action: FieldAction::Get,
            offset,
            bits,
            is_signed,
        }
    }

    #[test]
    fn numbers_of_any_width_are_read_as_they_were_written() {
        for bits in 1..=64 {
            for offset in [0, 1, 7, 8, 13] {
                for number in [0, 1, -1, i64::MIN, i64::MAX, 0x5a5a_5a5a_5a5a_5a5a] {
                    let at = field(offset, true, bits);
                    let mut value = [0xa5; 16];
                    put(&mut value, &at, i128::from(number));
                    let kept = number << (64 - bits) >> (64 - bits);
                    assert_eq!(get(&value, &at), kept, "i{bits} {offset} {number}");
                    // Its neighbours have not changed.
                    let after = field(offset + u64::from(bits), false, 8);
                    assert_eq!(get(&value, &after), get(&[0xa5; 16], &after));
                }
            }
        }
    }

    #[test]
    fn impossible_fields_of_another_node_are_an_error() {
        let context = Context {
            now: quorate_core::model::Millis(0),
            lead: quorate_core::model::Lead::NONE,
            database: quorate_core::model::Database::default(),
            value_bytes_max: 1_000,
            bounds: &crate::Bounds::PLAIN,
            seed: 0,
            limit: &crate::Limit::at_once(),
        };
        for (offset, bits) in [(0, 0), (0, 65), (0, 255), (u64::MAX, 8)] {
            let operations = [field(offset, true, bits)];
            let reply = apply(
                &operations,
                &mut State::default(),
                PagedString::default(),
                context,
            );
            std::assert_matches!(reply, Err(Reply::Error(_)), "{offset} {bits}");
        }
    }

    #[test]
    fn numbers_that_do_not_fit_are_handled_as_asked() {
        for (kind, number, saturated, is_fit) in [
            ((true, 8), 127, 127, true),
            ((true, 8), 128, 127, false),
            ((true, 8), -129, -128, false),
            ((false, 8), -1, 0, false),
            ((false, 8), 256, 255, false),
            (
                (true, 64),
                i128::from(i64::MAX) + 1,
                i128::from(i64::MAX),
                false,
            ),
        ] {
            let (is_signed, bits) = kind;
            let at = field(0, is_signed, bits);
            assert_eq!(at.fitted(number, Overflow::Saturate), Some(saturated));
            assert_eq!(at.fitted(number, Overflow::Fail).is_some(), is_fit);
        }
    }
}
