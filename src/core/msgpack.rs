//! The only place that encodes and decodes `MessagePack`.
//!
//! A struct has two encodings. The usual one is an array of its fields. The *named* one is a map from the names of its
//! fields, for messages and files to which later releases may add fields anywhere.
//!
//! `rmp-serde` generates much code for each type, and again in each crate that decodes it. So a type that travels between crates
//! implements [`Decode`] in its own. That code is what makes pipelined requests fast to decode.

use std::cell::RefCell;

use bytes::Bytes;
use rmp_serde::decode::ReadRefReader;
use serde::{Deserialize, Deserializer, Serialize};

/// Why bytes are not the encoding of the expected type.
pub type DecodeError = rmp_serde::decode::Error;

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
#[inline(never)]
pub fn decode<'a, T: Deserialize<'a>>(bytes: &'a [u8]) -> Result<T, DecodeError> {
    Decoder::new(bytes).read()
}

/// Runs a decoder on a part of this frame. Long fields that are marked as [`shared`] then are slices of it.
pub fn sharing<T>(frame: &Bytes, decode: impl FnOnce() -> T) -> T {
    if frame.len() < SHARED_BYTES_MIN {
        return decode();
    }
    FRAME.set(frame.clone());
    let decoded = decode();
    FRAME.take();
    decoded
}

/// Decodes a field that may be so long that there is no memory for a copy: see [`sharing`].
pub fn shared<'de, D: Deserializer<'de>>(decoder: D) -> Result<Bytes, D::Error> {
    let bytes: std::borrow::Cow<'de, [u8]> = serde_bytes::deserialize(decoder)?;
    let slice = |frame: &Bytes| {
        let is_inside = frame.as_ptr_range().contains(&bytes.as_ptr());
        is_inside.then(|| frame.slice_ref(&bytes))
    };
    let slice = (bytes.len() >= SHARED_BYTES_MIN).then(|| FRAME.with_borrow(slice));
    Ok(slice.flatten().unwrap_or_else(|| bytes.into_owned().into()))
}

thread_local! {
    /// The frame that is being decoded. Serde has no other way to pass it to a field.
    static FRAME: RefCell<Bytes> = const { RefCell::new(Bytes::new()) };
}

/// A shorter field is copied, so that it does not keep its frame in memory.
const SHARED_BYTES_MIN: usize = 1024 * 1024;

/// A type whose decoder is compiled once, in its own crate. [`decodable!`](crate::decodable) implements this.
pub trait Decode<'a>: Sized {
    /// Decodes the next value.
    fn decode(decoder: &mut Decoder<'a>) -> Result<Self, DecodeError>;
}

/// Like [`Decode`], for a list of this type.
pub trait DecodeList<'a>: Sized {
    /// Decodes the next list.
    fn decode_list(decoder: &mut Decoder<'a>) -> Result<Vec<Self>, DecodeError>;
}

impl<'a, T: DecodeList<'a>> Decode<'a> for Vec<T> {
    fn decode(decoder: &mut Decoder<'a>) -> Result<Self, DecodeError> {
        T::decode_list(decoder)
    }
}

/// Implements [`Decode`] for some types, which may borrow for `'a`, and [`DecodeList`] for those after the semicolon.
#[macro_export]
macro_rules! decodable {
    ($($type:ty),* $(; $($item:ty),*)?) => {
        $(impl<'a> $crate::msgpack::Decode<'a> for $type {
            #[inline(never)]
            fn decode(decoder: &mut $crate::msgpack::Decoder<'a>) -> Result<Self, $crate::msgpack::DecodeError> {
                decoder.read()
            }
        })*
        $($(impl<'a> $crate::msgpack::DecodeList<'a> for $item {
            #[inline(never)]
            fn decode_list(decoder: &mut $crate::msgpack::Decoder<'a>) -> Result<Vec<Self>, $crate::msgpack::DecodeError> {
                decoder.read()
            }
        })*)?
    };
}

/// Decodes values that follow each other.
#[derive(Debug)]
pub struct Decoder<'a>(rmp_serde::Deserializer<ReadRefReader<'a, [u8]>>);

impl<'a> Decoder<'a> {
    #[inline]
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self(rmp_serde::Deserializer::from_read_ref(bytes))
    }

    /// The next value.
    #[inline]
    pub fn read<T: Deserialize<'a>>(&mut self) -> Result<T, DecodeError> {
        // It is set before each value, because after an error the decoder does not restore its depth, which would then
        // underflow.
        self.0.set_max_depth(DEPTH_MAX);
        T::deserialize(&mut self.0)
    }
}

/// Our types have only a few levels, and deeply nested input must not exhaust the stack.
const DEPTH_MAX: usize = 256;
