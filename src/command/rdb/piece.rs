//! What a reader finds in a value. All times are Unix times in milliseconds, as the server saved them.

use super::block::EntryFields;
use quorate_core::model::EntryId;

/// Takes the pieces of a value. An error ends the reading.
pub type PieceSink<'s, E> = dyn FnMut(Piece<'_>) -> Result<(), E> + 's;

/// A part of a value. All pieces of one value are of the same variant.
#[derive(Debug)]
pub enum Piece<'a> {
    /// A whole string.
    String(Vec<u8>),
    /// The next element of a list.
    Element(&'a [u8]),
    /// A member of a set.
    Member(&'a [u8]),
    /// A member of a sorted set.
    Scored {
        /// The member.
        member: &'a [u8],
        /// The score, which may be NaN.
        score: f64,
    },
    /// A field of a hash.
    Field {
        /// The name of the field.
        name: &'a [u8],
        /// The value of the field.
        value: &'a [u8],
        /// When the field expires, or has expired.
        expires_at: Option<u64>,
    },
    /// A part of a stream.
    Stream(StreamPiece<'a>),
}

/// A part of a stream. The order is `Entry* Counters (Group Pending* (Consumer Owned*)*)*`.
#[derive(Debug)]
pub enum StreamPiece<'a> {
    /// An entry that was not deleted.
    Entry {
        /// The ID of the entry.
        id: EntryId,
        /// The names and values of the entry's fields, in turn.
        fields: EntryFields<'a>,
    },
    /// What the stream remembers besides its entries.
    Counters(StreamCounters),
    /// A consumer group.
    Group {
        /// The name of the group.
        name: &'a [u8],
        /// The last delivered ID.
        last: EntryId,
        /// How many entries the group has read, if that is known.
        read: Option<u64>,
    },
    /// A pending entry of the last group. The entry may be deleted. In Redis 8.8, one that was rejected has no consumer.
    Pending {
        /// The ID of the entry.
        id: EntryId,
        /// The time of the last delivery.
        delivered_at: u64,
        /// The number of deliveries.
        deliveries: u64,
    },
    /// A consumer of the last group.
    Consumer {
        /// The name of the consumer.
        name: &'a [u8],
        /// When the consumer last tried to read or claim.
        seen_at: u64,
        /// When the consumer last got an entry. Before Redis 7.2, this is the time at which it was seen.
        active_at: Option<u64>,
    },
    /// The ID of a pending entry that belongs to the last consumer.
    Owned(EntryId),
}

/// What a stream remembers besides its entries.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StreamCounters {
    /// The number of entries that the stream claims to have.
    pub length: u64,
    /// The last generated ID.
    pub last: EntryId,
    /// The greatest ID that `XDEL` has removed.
    pub last_deleted: EntryId,
    /// How many entries were ever added. `None`: the source is older than Redis 7, and knows neither this nor `last_deleted`.
    pub added: Option<u64>,
}

/// How the reading of a value has ended. In each case, the input stands behind the value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ValueEnd {
    /// The sink got all pieces; none, if the collection is empty.
    Whole,
    /// The value is over the limit. The sink may have got its first pieces, and the rest was skipped.
    TooLarge,
    /// Quorate has no such type, and the value was skipped. The text completes "the type ...".
    Foreign(&'static str),
}
