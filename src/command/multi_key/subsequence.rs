//! `LCS`: the longest common subsequence of two strings.

use bytes::Bytes;

use super::super::{Call, CommandError, Context, DataCommand, Reply};
use super::{MultiKeyOperation, States, keys_from};

/// What the command returns.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Subsequence {
    /// Only the length.
    is_length: bool,
    /// The places of the common parts in both strings.
    are_places: bool,
    /// Leaves out shorter parts.
    least: usize,
    /// With the length of each part.
    with_lengths: bool,
}

/// The first and the last place of a common part in each string.
type Common = ((usize, usize), (usize, usize));

impl Subsequence {
    pub(super) fn apply(
        self,
        keys: &[Bytes],
        states: &mut States,
        context: Context<'_>,
    ) -> Result<Reply, Reply> {
        let strings = keys.iter().map(|key| {
            let value = states.with_value(key)?.string();
            let value = value.map_err(|_| Reply::error(NO_STRINGS))?;
            Ok(value.unwrap_or_default())
        });
        let strings: Vec<Bytes> = strings.collect::<Result<_, Reply>>()?;
        let [a, b] = &strings[..] else {
            return Ok(Reply::Nil);
        };
        if a.len().saturating_mul(b.len()) > CELLS_MAX {
            return Err(context.limit.exceed(format!(
                "ERR the strings are too long for LCS: the product of their lengths is above {CELLS_MAX}"
            )));
        }
        context.check_work((a.len() + 1) * (b.len() + 1), size_of::<u16>())?;
        let Some(lengths) = lengths(a, b, context) else {
            return Err(context.limit.exceed("ERR LCS took too long"));
        };
        let width = b.len() + 1;
        let total = usize::from(lengths[a.len() * width + b.len()]);
        if self.is_length {
            return Ok(Reply::integer(total));
        }
        let (text, parts) = common(a, b, &lengths);
        if !self.are_places {
            return Ok(Reply::Bulk(text.into()));
        }
        let place = |(first, last): (usize, usize)| {
            Reply::Array(vec![Reply::integer(first), Reply::integer(last)])
        };
        let long = parts
            .into_iter()
            .filter(|((first, last), _)| last - first + 1 >= self.least);
        let shown = long.map(|(in_a, in_b)| {
            let mut shown = vec![place(in_a), place(in_b)];
            if self.with_lengths {
                shown.push(Reply::integer(in_a.1 - in_a.0 + 1));
            }
            Reply::Array(shown)
        });
        Ok(Reply::Named(vec![
            ("matches".to_owned(), Reply::Array(shown.collect())),
            ("len".to_owned(), Reply::integer(total)),
        ]))
    }
}

/// The length of the longest common subsequence of each two beginnings. `None`: there was no time left.
fn lengths(a: &[u8], b: &[u8], context: Context<'_>) -> Option<Vec<u16>> {
    let width = b.len() + 1;
    // The shorter string has less than 65,536 bytes, because of the limit for both.
    let mut lengths = vec![0_u16; (a.len() + 1) * width];
    for (row, byte) in a.iter().enumerate() {
        if context.limit.is_over() {
            return None;
        }
        let (before, now) = lengths[row * width..].split_at_mut(width);
        for (column, other) in b.iter().enumerate() {
            now[column + 1] = match byte == other {
                true => before[column] + 1,
                false => before[column + 1].max(now[column]),
            };
        }
    }
    Some(lengths)
}

/// The subsequence, and the parts that it consists of, the last one first.
fn common(a: &[u8], b: &[u8], lengths: &[u16]) -> (Vec<u8>, Vec<Common>) {
    let width = b.len() + 1;
    let mut i = a.len();
    let mut j = b.len();
    let mut text = Vec::new();
    let mut parts = Vec::<Common>::new();
    while i > 0 && j > 0 {
        if a[i - 1] == b[j - 1] {
            text.push(a[i - 1]);
            match parts.last_mut() {
                Some(((first, _), (other, _))) if (*first, *other) == (i, j) => {
                    *first = i - 1;
                    *other = j - 1;
                }
                _ => parts.push(((i - 1, i - 1), (j - 1, j - 1))),
            }
            i -= 1;
            j -= 1;
        } else if lengths[(i - 1) * width + j] > lengths[i * width + j - 1] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    text.reverse();
    (text, parts)
}

/// `LCS key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`
pub(crate) fn longest(call: Call<'_>) -> Result<DataCommand<'_>, CommandError> {
    let mut multi_key = Subsequence::default();
    let mut place = 3;
    while place < call.len() {
        match call.upper(place).as_slice() {
            b"LEN" => multi_key.is_length = true,
            b"IDX" => multi_key.are_places = true,
            b"WITHMATCHLEN" => multi_key.with_lengths = true,
            b"MINMATCHLEN" if place + 1 < call.len() => {
                multi_key.least = usize::try_from(call.integer(place + 1)?).unwrap_or(0);
                place += 1;
            }
            _ => return Err(CommandError::Syntax),
        }
        place += 1;
    }
    if multi_key.is_length && multi_key.are_places {
        return Err(CommandError::LengthAndPlaces);
    }
    Ok(MultiKeyOperation::Subsequence(multi_key).on(keys_from(call, 1, 2)?))
}

const NO_STRINGS: &str = "ERR The specified keys must contain string values";
/// The maximum number of cells in the table of `LCS`: the product of the two lengths. This many take 32 MB and about 20 ms.
const CELLS_MAX: usize = 16_000_000;
