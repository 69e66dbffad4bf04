//! Turns tokens into values, with little code for each type.
//!
//! `rmp-serde` alone generates, for every type, a branch for every kind of value that the format has. That was a fifth of
//! the program. Here a type gets only the branches for what it can be encoded as.

use serde::de::{
    DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde::{Deserialize, forward_to_deserialize_any};

use super::error::DecodeError;
use super::tokens::{Token, Tokens};

/// Decodes values that follow each other.
#[derive(Debug)]
pub(crate) struct Decoder<'a> {
    tokens: Tokens<'a>,
    /// How many more collections and variants may begin within each other.
    depth_left: u16,
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Self {
            tokens: Tokens::new(bytes),
            depth_left: DEPTH_MAX,
        }
    }

    /// The next value.
    #[inline(never)]
    pub(crate) fn read<T: Deserialize<'a>>(&mut self) -> Result<T, DecodeError> {
        self.depth_left = DEPTH_MAX;
        T::deserialize(self)
    }

    /// Enters a collection with so many items, or a variant.
    fn enter(&mut self, length: usize) -> Result<Items<'_, 'a>, DecodeError> {
        let too_deep = || DecodeError::new(rmp_serde::decode::Error::DepthLimitExceeded);
        self.depth_left = self.depth_left.checked_sub(1).ok_or_else(too_deep)?;
        Ok(Items {
            decoder: self,
            left: length,
        })
    }

    fn array<V: Visitor<'a>>(&mut self, length: usize, visitor: V) -> Decoded<'a, V> {
        let mut elements = self.enter(length)?;
        let value = visitor.visit_seq(&mut elements)?;
        elements.leave().map(|()| value)
    }

    fn map<V: Visitor<'a>>(&mut self, length: usize, visitor: V) -> Decoded<'a, V> {
        let mut pairs = self.enter(length)?;
        let value = visitor.visit_map(&mut pairs)?;
        pairs.leave().map(|()| value)
    }
}

type Decoded<'a, V> = Result<<V as Visitor<'a>>::Value, DecodeError>;

/// Defines methods of [`Deserializer`] for integers.
macro_rules! integers {
    ($($method:ident)+) => {$(
        fn $method<V: Visitor<'a>>(self, visitor: V) -> Decoded<'a, V> {
            match self.tokens.next()? {
                Token::Unsigned(value) => visitor.visit_u64(value),
                Token::Signed(value) => visitor.visit_i64(value),
                other => Err(other.instead_of(&visitor)),
            }
        }
    )+};
}

impl<'a> Deserializer<'a> for &mut Decoder<'a> {
    type Error = DecodeError;

    fn is_human_readable(&self) -> bool {
        false
    }

    fn deserialize_any<V: Visitor<'a>>(self, visitor: V) -> Decoded<'a, V> {
        match self.tokens.next()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Signed(value) => visitor.visit_i64(value),
            Token::Float(value) => visitor.visit_f64(value),
            Token::Text(text) => visitor.visit_borrowed_str(text),
            Token::Bytes(bytes) => visitor.visit_borrowed_bytes(bytes),
            Token::Array(length) => self.array(length, visitor),
            Token::Map(length) => self.map(length, visitor),
        }
    }

    // Few types ask for these.
    forward_to_deserialize_any! {
        <W: Visitor<'a>>
        bool f32 f64 char str string bytes byte_buf unit ignored_any
    }

    integers! {
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64
    }

    fn deserialize_i128<V: Visitor<'a>>(self, visitor: V) -> Decoded<'a, V> {
        visitor.visit_i128(wide_integer(self.tokens.next()?)?)
    }

    fn deserialize_u128<V: Visitor<'a>>(self, visitor: V) -> Decoded<'a, V> {
        visitor.visit_u128(wide_integer(self.tokens.next()?)?.cast_unsigned())
    }

    fn deserialize_option<V: Visitor<'a>>(self, visitor: V) -> Decoded<'a, V> {
        match self.tokens.next()? {
            Token::Nil => visitor.visit_none(),
            token => {
                self.tokens.put_back(token);
                visitor.visit_some(self)
            }
        }
    }

    fn deserialize_unit_struct<V: Visitor<'a>>(self, _: &str, visitor: V) -> Decoded<'a, V> {
        match self.tokens.next()? {
            Token::Nil | Token::Array(0) => visitor.visit_unit(),
            other => Err(other.instead_of(&visitor)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'a>>(self, _: &str, visitor: V) -> Decoded<'a, V> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_seq<V: Visitor<'a>>(self, visitor: V) -> Decoded<'a, V> {
        let length = self.tokens.array(&visitor)?;
        self.array(length, visitor)
    }

    fn deserialize_tuple<V: Visitor<'a>>(self, _: usize, visitor: V) -> Decoded<'a, V> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'a>>(
        self,
        _: &str,
        _: usize,
        visitor: V,
    ) -> Decoded<'a, V> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_map<V: Visitor<'a>>(self, visitor: V) -> Decoded<'a, V> {
        match self.tokens.next()? {
            Token::Map(length) => self.map(length, visitor),
            other => Err(other.instead_of(&visitor)),
        }
    }

    /// A struct is an array, or a map from the names or the numbers of its fields.
    fn deserialize_struct<V: Visitor<'a>>(self, _: &str, _: &[&str], visitor: V) -> Decoded<'a, V> {
        match self.tokens.next()? {
            Token::Array(length) => self.array(length, visitor),
            Token::Map(length) => self.map(length, visitor),
            other => Err(other.instead_of(&visitor)),
        }
    }

    /// A variant is its name, or a map from its name to its content.
    fn deserialize_enum<V: Visitor<'a>>(self, _: &str, _: &[&str], visitor: V) -> Decoded<'a, V> {
        let has_content = match self.tokens.next()? {
            Token::Map(1) => true,
            name => {
                self.tokens.put_back(name);
                false
            }
        };
        let mut content = self.enter(has_content.into())?;
        let value = visitor.visit_enum(&mut content)?;
        content.leave().map(|()| value)
    }

    fn deserialize_identifier<V: Visitor<'a>>(self, visitor: V) -> Decoded<'a, V> {
        match self.tokens.next()? {
            Token::Text(name) => visitor.visit_borrowed_str(name),
            Token::Unsigned(number) => visitor.visit_u64(number),
            other => Err(other.instead_of(&visitor)),
        }
    }
}

/// The unread elements of an array, pairs of a map, or content of a variant.
struct Items<'d, 'a> {
    decoder: &'d mut Decoder<'a>,
    left: usize,
}

impl<'a> Items<'_, 'a> {
    /// The decoder for the next item, if there is one.
    fn next(&mut self) -> Option<&mut Decoder<'a>> {
        self.left = self.left.checked_sub(1)?;
        Some(self.decoder)
    }

    fn content(&mut self) -> Result<&mut Decoder<'a>, DecodeError> {
        self.next()
            .ok_or_else(|| serde::de::Error::custom("a variant lacks its content"))
    }

    fn leave(self) -> Result<(), DecodeError> {
        self.decoder.depth_left += 1;
        match self.left {
            0 => Ok(()),
            _ => Err(serde::de::Error::custom("more items than expected")),
        }
    }
}

impl<'a> SeqAccess<'a> for Items<'_, 'a> {
    type Error = DecodeError;

    fn next_element_seed<S: DeserializeSeed<'a>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, DecodeError> {
        match self.next() {
            Some(decoder) => Ok(Some(seed.deserialize(decoder)?)),
            None => Ok(None),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'a> MapAccess<'a> for Items<'_, 'a> {
    type Error = DecodeError;

    fn next_key_seed<S: DeserializeSeed<'a>>(
        &mut self,
        seed: S,
    ) -> Result<Option<S::Value>, DecodeError> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'a>>(
        &mut self,
        seed: S,
    ) -> Result<S::Value, DecodeError> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.left)
    }
}

impl<'a> EnumAccess<'a> for &mut Items<'_, 'a> {
    type Error = DecodeError;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'a>>(
        self,
        seed: S,
    ) -> Result<(S::Value, Self), DecodeError> {
        Ok((seed.deserialize(&mut *self.decoder)?, self))
    }
}

impl<'a> VariantAccess<'a> for &mut Items<'_, 'a> {
    type Error = DecodeError;

    fn unit_variant(self) -> Result<(), DecodeError> {
        self.next().map_or(Ok(()), <()>::deserialize)
    }

    fn newtype_variant_seed<S: DeserializeSeed<'a>>(
        self,
        seed: S,
    ) -> Result<S::Value, DecodeError> {
        seed.deserialize(self.content()?)
    }

    fn tuple_variant<V: Visitor<'a>>(self, _: usize, visitor: V) -> Decoded<'a, V> {
        self.content()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'a>>(
        self,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Decoded<'a, V> {
        self.content()?.deserialize_struct("", fields, visitor)
    }
}

/// An integer of 128 bits is encoded as 16 bytes.
fn wide_integer(token: Token<'_>) -> Result<i128, DecodeError> {
    let value = match token {
        Token::Unsigned(value) => Some(value.into()),
        Token::Signed(value) => Some(value.into()),
        Token::Bytes(bytes) => bytes.try_into().ok().map(i128::from_be_bytes),
        _ => None,
    };
    value.ok_or_else(|| token.instead_of(&"an integer"))
}

/// Deeply nested input must not exhaust the stack. The deepest value is the reply of a script: each of its 100 levels
/// takes a variant, an array and, for a map, a pair.
const DEPTH_MAX: u16 = 384;
