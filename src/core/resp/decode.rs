//! Replies as a client receives them, in RESP2 and RESP3.

use std::io::{self, BufRead, Read};

use thiserror::Error;

use super::parser::integer;

/// A reply.
#[derive(Debug, Clone, PartialEq)]
pub enum Reply {
    /// A short text.
    Simple(String),
    /// An error.
    Error(String),
    /// A number.
    Integer(i64),
    /// Any bytes.
    Bulk(Vec<u8>),
    /// Nothing.
    Null,
    /// A number with a fraction.
    Double(f64),
    /// Yes or no.
    Boolean(bool),
    /// Several replies; for a map, keys and values in turn.
    Array(Vec<Self>),
}

/// Why bytes are not a valid reply.
#[derive(Debug, Clone, PartialEq, Eq, Error)]
pub enum ReplyError {
    /// No reply begins with this byte.
    #[error("a reply cannot begin with {0:?}")]
    Kind(char),
    /// A length or number is invalid.
    #[error("a reply has an invalid length or number")]
    Number,
    /// A line does not end.
    #[error("a line of a reply is too long")]
    Line,
    /// Replies are nested too deeply.
    #[error("a reply is nested too deeply")]
    Depth,
}

/// The first reply in the input, and its length; `None`: it is incomplete.
pub fn decode(input: &[u8]) -> Result<Option<(Reply, usize)>, ReplyError> {
    let mut rest = input;
    match read_reply(&mut rest) {
        Ok(reply) => Ok(Some((reply, input.len() - rest.len()))),
        Err(error) => error.downcast().map_or(Ok(None), Err),
    }
}

/// Reads the next reply from a stream. If it is invalid, the error contains a [`ReplyError`].
pub fn read_reply(input: &mut dyn BufRead) -> io::Result<Reply> {
    take(input, &mut Vec::new(), DEPTH_MAX)
}

impl From<ReplyError> for io::Error {
    fn from(error: ReplyError) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

fn take(input: &mut dyn BufRead, line: &mut Vec<u8>, depth: usize) -> io::Result<Reply> {
    let depth = depth.checked_sub(1).ok_or(ReplyError::Depth)?;
    let mut kind = [0];
    input.read_exact(&mut kind)?;
    let [kind] = kind;
    // At once, because what speaks another protocol may never end a line.
    if !b"+-:,#_$=!*~>%".contains(&kind) {
        return Err(ReplyError::Kind(char::from(kind)).into());
    }
    line.clear();
    while !line.ends_with(b"\r\n") {
        if line.len() >= LINE_BYTES_MAX {
            return Err(ReplyError::Line.into());
        }
        if Read::take(&mut *input, (LINE_BYTES_MAX - line.len()) as u64).read_until(b'\n', line)?
            == 0
        {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
    let text = &line[..line.len() - 2];
    let lossy = || String::from_utf8_lossy(text).into_owned();
    let number = || integer(text).ok_or(ReplyError::Number);
    Ok(match kind {
        b'+' => Reply::Simple(lossy()),
        b'-' => Reply::Error(lossy()),
        b':' => Reply::Integer(number()?),
        b',' => Reply::Double(lossy().parse().map_err(|_| ReplyError::Number)?),
        b'#' => Reply::Boolean(text == b"t"),
        b'_' => Reply::Null,
        _ if number()? < 0 => Reply::Null,
        b'$' | b'=' | b'!' => {
            let length = number()?.unsigned_abs();
            // Beyond a short length, memory is taken only as the bytes arrive.
            let mut bytes = Vec::with_capacity(length.min(TRUSTED_BYTES_MAX) as usize);
            Read::take(&mut *input, length).read_to_end(&mut bytes)?;
            input.read_exact(&mut [0; 2])?;
            match kind {
                b'!' => Reply::Error(String::from_utf8_lossy(&bytes).into_owned()),
                b'=' => Reply::Bulk(bytes.get(4..).unwrap_or_default().to_vec()),
                _ => Reply::Bulk(bytes),
            }
        }
        _ => {
            let count = number()?.saturating_mul(if kind == b'%' { 2 } else { 1 });
            Reply::Array(
                (0..count)
                    .map(|_| take(input, line, depth))
                    .collect::<Result<_, _>>()?,
            )
        }
    })
}

const LINE_BYTES_MAX: usize = 64 << 20;
const TRUSTED_BYTES_MAX: u64 = 4096;
/// No command has replies that are nested so deeply.
const DEPTH_MAX: usize = 128;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::{Encoder, Protocol};
    use super::*;

    fn reply() -> impl Strategy<Value = Reply> {
        let leaf = prop_oneof![
            "[a-z ]{0,9}".prop_map(Reply::Simple),
            "[a-z ]{0,9}".prop_map(Reply::Error),
            any::<i64>().prop_map(Reply::Integer),
            prop::collection::vec(any::<u8>(), 0..20).prop_map(Reply::Bulk),
            Just(Reply::Null),
        ];
        leaf.prop_recursive(3, 20, 5, |inner| {
            prop::collection::vec(inner, 0..5).prop_map(Reply::Array)
        })
    }

    fn encode(reply: &Reply, encoder: &mut Encoder<'_>) {
        match reply {
            Reply::Simple(text) => encoder.simple(text),
            Reply::Error(text) => encoder.error(text),
            Reply::Integer(number) => encoder.integer(*number),
            Reply::Bulk(bytes) => encoder.bulk(bytes),
            Reply::Null => encoder.null(),
            Reply::Array(items) => {
                encoder.array(items.len());
                items.iter().for_each(|item| encode(item, encoder));
            }
            Reply::Double(_) | Reply::Boolean(_) => unreachable!("not made by `reply`"),
        }
    }

    proptest! {
        #[test]
        fn an_encoded_reply_is_decoded_unchanged(reply in reply(), is_resp3: bool) {
            let protocol = if is_resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
            let mut out = Vec::new();
            encode(&reply, &mut Encoder::new(&mut out, protocol));
            for end in 0..out.len() {
                prop_assert_eq!(decode(&out[..end]).unwrap(), None);
            }
            let length = out.len();
            out.extend(b"+next\r\n");
            prop_assert_eq!(decode(&out).unwrap(), Some((reply, length)));
        }

        #[test]
        fn no_input_causes_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..100)) {
            drop(decode(&bytes));
        }
    }

    #[test]
    fn nesting_is_limited() {
        let brackets = "*1\r\n".repeat(1_000);
        assert_eq!(decode(brackets.as_bytes()), Err(ReplyError::Depth));
    }
}
