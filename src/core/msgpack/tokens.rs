//! Splits `MessagePack` into plain values and the starts of arrays and maps, with `rmp-serde`.

use std::fmt;

use rmp_serde::decode::ReadRefReader;
use serde::Deserializer;
use serde::de::{Error, Expected, MapAccess, SeqAccess, Unexpected, Visitor};

use super::error::DecodeError;

/// A plain value, or the start of a collection whose items follow.
#[derive(Debug, Clone, Copy)]
pub(super) enum Token<'a> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Signed(i64),
    Float(f64),
    Text(&'a str),
    Bytes(&'a [u8]),
    /// So many elements follow.
    Array(usize),
    /// So many pairs of a key and a value follow.
    Map(usize),
}

/// The tokens of some bytes, in order.
#[derive(Debug)]
pub(super) struct Tokens<'a> {
    reader: rmp_serde::Deserializer<ReadRefReader<'a, [u8]>>,
    /// Comes before all others.
    returned: Option<Token<'a>>,
    /// A byte string that is being read as an array of numbers.
    numbers: &'a [u8],
}

impl<'a> Tokens<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Self {
        Self {
            reader: rmp_serde::Deserializer::from_read_ref(bytes),
            returned: None,
            numbers: &[],
        }
    }

    pub(super) fn next(&mut self) -> Result<Token<'a>, DecodeError> {
        if let Some(token) = self.returned.take() {
            return Ok(token);
        }
        if let Some(byte) = self.numbers.split_off_first() {
            return Ok(Token::Unsigned((*byte).into()));
        }
        let mut token = None;
        // An error can leave the reader with less depth than it had, and it only ever needs one level.
        self.reader.set_max_depth(2);
        let read = self.reader.deserialize_any(TokenVisitor(&mut token));
        // After the start of a collection, the reader reports that the items were left. It stands at the first of them.
        token.ok_or_else(|| read.map_or_else(DecodeError::new, |()| Error::custom("no value")))
    }

    /// Makes a token the next one again.
    pub(super) const fn put_back(&mut self, token: Token<'a>) {
        self.returned = Some(token);
    }

    /// Reads the start of an array, and returns its length. A byte string counts as an array of numbers.
    pub(super) fn array(&mut self, expected: &dyn Expected) -> Result<usize, DecodeError> {
        match self.next()? {
            Token::Array(length) => Ok(length),
            Token::Bytes(bytes) => {
                self.numbers = bytes;
                Ok(bytes.len())
            }
            other => Err(other.instead_of(expected)),
        }
    }
}

impl Token<'_> {
    /// The error for this token in the place of something else.
    #[cold]
    pub(super) fn instead_of(self, expected: &dyn Expected) -> DecodeError {
        let found = match self {
            Self::Nil => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Unsigned(value) => Unexpected::Unsigned(value),
            Self::Signed(value) => Unexpected::Signed(value),
            Self::Float(value) => Unexpected::Float(value),
            Self::Text(_) => Unexpected::Other("string"),
            Self::Bytes(bytes) => Unexpected::Bytes(bytes),
            Self::Array(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
        };
        DecodeError::invalid_type(found, expected)
    }
}

/// Stores the token that it visits.
struct TokenVisitor<'t, 'a>(&'t mut Option<Token<'a>>);

impl<'a> TokenVisitor<'_, 'a> {
    const fn found<E>(self, token: Token<'a>) -> Result<(), E> {
        *self.0 = Some(token);
        Ok(())
    }
}

impl<'a> Visitor<'a> for TokenVisitor<'_, 'a> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a value that is no extension")
    }

    fn visit_unit<E: Error>(self) -> Result<(), E> {
        self.found(Token::Nil)
    }

    fn visit_bool<E: Error>(self, value: bool) -> Result<(), E> {
        self.found(Token::Bool(value))
    }

    fn visit_u64<E: Error>(self, value: u64) -> Result<(), E> {
        self.found(Token::Unsigned(value))
    }

    fn visit_i64<E: Error>(self, value: i64) -> Result<(), E> {
        self.found(Token::Signed(value))
    }

    fn visit_f64<E: Error>(self, value: f64) -> Result<(), E> {
        self.found(Token::Float(value))
    }

    fn visit_borrowed_str<E: Error>(self, text: &'a str) -> Result<(), E> {
        self.found(Token::Text(text))
    }

    fn visit_borrowed_bytes<E: Error>(self, bytes: &'a [u8]) -> Result<(), E> {
        self.found(Token::Bytes(bytes))
    }

    fn visit_seq<A: SeqAccess<'a>>(self, elements: A) -> Result<(), A::Error> {
        self.found(Token::Array(elements.size_hint().unwrap_or(0)))
    }

    fn visit_map<A: MapAccess<'a>>(self, pairs: A) -> Result<(), A::Error> {
        self.found(Token::Map(pairs.size_hint().unwrap_or(0)))
    }
}
