//! The types of values, and how each is laid out.

use super::codes::types;
use super::packed::Packing;
use super::primitives::Dialect;
use quorate_core::model::Kind;

/// The type of a value, with its encoding.
#[derive(Debug, Clone, Copy)]
pub struct ValueType(pub(super) Layout);

#[derive(Debug, Clone, Copy)]
pub(super) enum Layout {
    String,
    /// A count, and the elements.
    Plain(PlainElement),
    /// One packed string.
    Packed(PackedElement, Packing),
    /// A list of ziplists.
    Quicklist,
    /// A list of listpacks and of large elements.
    Quicklist2,
    /// The earliest expiry, a count, and fields after their distance to that expiry.
    TimedHash,
    /// The earliest expiry, and a listpack of timed fields.
    TimedListpack,
    /// A stream, with the code that tells its version.
    Stream(u8),
    Array,
    Module,
}

/// An element that consists of separate strings and numbers.
#[derive(Debug, Clone, Copy)]
pub(super) enum PlainElement {
    OfList,
    Member,
    TextScored,
    BinaryScored,
    Field,
    /// An expiry or 0, and a field, as the release candidates of Redis 7.4 saved them.
    FieldAfterExpiry,
    /// A field, and an expiry or -1, in Valkey.
    FieldBeforeExpiry,
}

/// An element that consists of items of a packed string.
#[derive(Debug, Clone, Copy)]
pub(super) enum PackedElement {
    OfList,
    Member,
    Scored,
    Field,
    /// A field, and an expiry or 0.
    TimedField,
}

impl ValueType {
    /// The type with this code. `None`: the dialect has none.
    #[must_use]
    pub const fn of(code: u8, dialect: Dialect) -> Option<Self> {
        use Layout::{Packed, Plain};
        use Packing::{Intset, Listpack, Ziplist, Zipmap};
        Some(Self(match (code, dialect) {
            (types::STRING, _) => Layout::String,
            (types::LIST, _) => Plain(PlainElement::OfList),
            (types::SET, _) => Plain(PlainElement::Member),
            (types::HASH, _) => Plain(PlainElement::Field),
            (types::ZSET, _) => Plain(PlainElement::TextScored),
            (types::ZSET_2, _) => Plain(PlainElement::BinaryScored),
            (types::HASH_ZIPMAP, _) => Packed(PackedElement::Field, Zipmap),
            (types::SET_INTSET, _) => Packed(PackedElement::Member, Intset),
            (types::LIST_ZIPLIST, _) => Packed(PackedElement::OfList, Ziplist),
            (types::ZSET_ZIPLIST, _) => Packed(PackedElement::Scored, Ziplist),
            (types::HASH_ZIPLIST, _) => Packed(PackedElement::Field, Ziplist),
            (types::SET_LIST_PACK, _) => Packed(PackedElement::Member, Listpack),
            (types::ZSET_LIST_PACK, _) => Packed(PackedElement::Scored, Listpack),
            (types::HASH_LIST_PACK, _) => Packed(PackedElement::Field, Listpack),
            (types::LIST_QUICKLIST, _) => Layout::Quicklist,
            (types::LIST_QUICKLIST_2, _) => Layout::Quicklist2,
            (types::MODULE_2, _) => Layout::Module,
            (
                types::STREAM_LIST_PACKS | types::STREAM_LIST_PACKS_2 | types::STREAM_LIST_PACKS_3,
                _,
            )
            | (types::STREAM_LIST_PACKS_4 | types::STREAM_LIST_PACKS_5, Dialect::Redis) => {
                Layout::Stream(code)
            }
            (types::HASH_METADATA_PRE_GA, Dialect::Redis) => Plain(PlainElement::FieldAfterExpiry),
            (types::HASH_LIST_PACK_EX_PRE_GA, Dialect::Redis) => {
                Packed(PackedElement::TimedField, Listpack)
            }
            (types::HASH_METADATA, Dialect::Redis) => Layout::TimedHash,
            (types::HASH_LIST_PACK_EX, Dialect::Redis) => Layout::TimedListpack,
            (types::ARRAY, Dialect::Redis) => Layout::Array,
            (types::HASH_2, Dialect::Valkey) => Plain(PlainElement::FieldBeforeExpiry),
            _ => return None,
        }))
    }

    /// The kind of value in Quorate; [`Kind::Hash`] also if fields expire. `None`: Quorate has no such type.
    #[must_use]
    pub const fn kind(self) -> Option<Kind> {
        Some(match self.0 {
            Layout::String => Kind::String,
            Layout::Plain(PlainElement::OfList)
            | Layout::Packed(PackedElement::OfList, _)
            | Layout::Quicklist
            | Layout::Quicklist2 => Kind::List,
            Layout::Plain(PlainElement::Member) | Layout::Packed(PackedElement::Member, _) => {
                Kind::Set
            }
            Layout::Plain(PlainElement::TextScored | PlainElement::BinaryScored)
            | Layout::Packed(PackedElement::Scored, _) => Kind::SortedSet,
            Layout::Plain(
                PlainElement::Field
                | PlainElement::FieldAfterExpiry
                | PlainElement::FieldBeforeExpiry,
            )
            | Layout::Packed(PackedElement::Field | PackedElement::TimedField, _)
            | Layout::TimedHash
            | Layout::TimedListpack => Kind::Hash,
            Layout::Stream(_) => Kind::Stream,
            Layout::Array | Layout::Module => return None,
        })
    }
}
