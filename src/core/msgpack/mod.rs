//! The only place that encodes and decodes `MessagePack`.
//!
//! A struct has two encodings. The usual one is an array of its fields. The *named* one is a map from the names of its
//! fields, for messages and files to which later releases may add fields anywhere.
//!
//! The functions are never inlined. That lets a crate use the code that one below it has generated for the same type.

mod decoder;
mod error;
#[cfg(test)]
mod tests;
mod tokens;

use serde::{Deserialize, Serialize};

pub(crate) use self::decoder::Decoder;
pub use self::error::DecodeError;

/// Appends the encoding of a value.
#[inline(never)]
pub fn encode(value: &impl Serialize, out: &mut Vec<u8>) {
    encode_to(value, out);
}

/// Writes the encoding of a value to `out`, which must be a writer that never fails.
pub fn encode_to(value: &impl Serialize, out: &mut impl std::io::Write) {
    let encoded = rmp_serde::encode::write(out, value);
    debug_assert!(encoded.is_ok(), "our types are encodable: {encoded:?}");
}

/// The encoding of a value with the names of its fields.
#[inline(never)]
#[must_use]
pub fn encode_named(value: &impl Serialize) -> Vec<u8> {
    let mut out = Vec::new();
    let encoded = rmp_serde::encode::write_named(&mut out, value);
    debug_assert!(encoded.is_ok(), "our types are encodable: {encoded:?}");
    out
}

/// Decodes the first value in `bytes`, in either encoding.
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    Decoder::new(bytes).read()
}
