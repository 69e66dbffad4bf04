//! The replies to commands.

mod room;
mod rows;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub(crate) use self::room::ReplyRoom;
pub use self::rows::Rows;
use super::shown::Shown;
use super::shown_entries::ShownEntries;
use super::state::held::StepReply;
use quorate_core::model::{Kind, Millis, Version};

/// The reply to a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// No value.
    #[serde(rename = "n")]
    Nil,
    /// `OK`.
    #[serde(rename = "o")]
    Ok,
    /// A number.
    #[serde(rename = "i")]
    Integer(i64),
    /// Any bytes.
    #[serde(rename = "b")]
    Bulk(#[serde(deserialize_with = "quorate_core::msgpack::shared")] Bytes),
    /// A short text.
    #[serde(rename = "s")]
    Status(String),
    /// An error: a word in capitals, then a sentence.
    #[serde(rename = "e")]
    Error(String),
    /// Several replies.
    #[serde(rename = "a")]
    Array(Vec<Self>),
    /// Names and values.
    #[serde(rename = "m")]
    Map(Vec<(Bytes, Bytes)>),
    /// Replies with names.
    #[serde(rename = "w")]
    Named(Vec<(String, Self)>),
    /// Entries of a collection.
    #[serde(rename = "c")]
    Entries(Shown),
    /// A number that may have a fraction, as text.
    #[serde(rename = "d")]
    Decimal(String),
    /// No array.
    #[serde(rename = "z")]
    NoArray,
    /// The reply to [`Change::Read`](super::Change::Read): the value with its type and expiry, if there is one, and
    /// the newest version of the record, which may be a tombstone.
    #[serde(rename = "l")]
    Seen(Option<(Bytes, Kind, Option<Millis>)>, Option<Version>),
    /// A reply of a script with a type of RESP3.
    #[serde(rename = "y")]
    Typed(Typed),
    /// The reply to a step of a transaction, or to any change of a key that is locked.
    #[serde(rename = "x")]
    Step(StepReply),
    /// A reply with the numbers of the keyspace events that its command has caused. Only nodes see it.
    #[serde(rename = "r")]
    Reported(Box<Self>, Bytes),
    /// Entries of a stream.
    #[serde(rename = "X")]
    StreamEntries(ShownEntries),
    /// Keys with entries of their streams: a map in RESP3, an array of pairs in RESP2.
    #[serde(rename = "Y")]
    Streams(Vec<(Bytes, ShownEntries)>),
    /// A long array. Other nodes get it as an `Array`.
    #[serde(rename = "a", skip_deserializing)]
    Rows(Rows),
}

/// What scripts can reply in addition, for RESP3.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Typed {
    /// True or false.
    #[serde(rename = "b")]
    Boolean(bool),
    /// A number of any length.
    #[serde(rename = "n")]
    BigNumber(String),
    /// A text with its format.
    #[serde(rename = "v")]
    Verbatim(String, Bytes),
    /// Replies by other replies.
    #[serde(rename = "m")]
    Map(Vec<(Reply, Reply)>),
    /// Different replies.
    #[serde(rename = "s")]
    Set(Vec<Reply>),
}

impl Typed {
    fn bytes(&self) -> usize {
        match self {
            Self::Boolean(_) => 0,
            Self::BigNumber(text) => text.len(),
            Self::Verbatim(format, text) => format.len() + text.len(),
            Self::Map(pairs) => pairs.iter().map(|(a, b)| a.bytes() + b.bytes()).sum(),
            Self::Set(replies) => replies.iter().map(Reply::bytes).sum(),
        }
    }
}

impl ShownEntries {
    /// The reply for each entry: its ID, and an array of its fields.
    pub fn replies(&self) -> impl Iterator<Item = Reply> {
        self.iter().map(|entry| {
            let fields = entry.fields().map_or(Reply::NoArray, |fields| {
                Reply::Array(fields.map(|part| Reply::Bulk(self.share(part))).collect())
            });
            Reply::Array(vec![Reply::Bulk(entry.id().to_string().into()), fields])
        })
    }
}

impl Reply {
    /// The approximate size of the reply in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let varied = match self {
            Self::Nil | Self::NoArray | Self::Ok | Self::Integer(_) | Self::Seen(None, _) => 0,
            Self::Bulk(bytes) | Self::Seen(Some((bytes, ..)), _) => bytes.len(),
            Self::Status(text) | Self::Error(text) | Self::Decimal(text) => text.len(),
            Self::Entries(shown) => shown.bytes(),
            Self::Rows(rows) => rows.bytes(),
            Self::StreamEntries(shown) => shown.bytes(),
            Self::Streams(streams) => streams
                .iter()
                .map(|(key, reply)| key.len() + reply.bytes())
                .sum(),
            Self::Step(reply) => reply.bytes(),
            Self::Reported(reply, events) => reply.bytes() + events.len(),
            Self::Typed(typed) => typed.bytes(),
            Self::Array(replies) => replies.iter().map(Self::bytes).sum(),
            Self::Named(replies) => replies
                .iter()
                .map(|(name, reply)| name.len() + reply.bytes())
                .sum(),
            Self::Map(pairs) => pairs.iter().map(|(f, v)| f.len() + v.len() + 8).sum(),
        };
        varied + OVERHEAD_BYTES
    }

    /// About how much memory the reply takes. Many short replies take several times their size.
    #[must_use]
    pub fn memory(&self) -> usize {
        let pair =
            |(name, value): &(Bytes, Bytes)| name.len() + value.len() + 2 * size_of::<Bytes>();
        let varied = match self {
            Self::Array(replies) => replies.iter().map(Self::memory).sum(),
            Self::Reported(reply, events) => reply.memory() + events.len(),
            Self::Map(pairs) => pairs.iter().map(pair).sum(),
            Self::Nil | Self::Ok | Self::Integer(_) | Self::Decimal(_) | Self::NoArray => {
                self.bytes()
            }
            Self::Bulk(_) | Self::Status(_) | Self::Error(_) | Self::Named(_) => self.bytes(),
            Self::Entries(_) | Self::Seen(..) | Self::Typed(_) | Self::Step(_) => self.bytes(),
            Self::StreamEntries(_) | Self::Rows(_) | Self::Streams(_) => self.bytes(),
        };
        varied + size_of::<Self>()
    }

    /// About how much memory the reply takes on a node that has received it.
    #[must_use]
    pub(crate) fn decoded_memory(&self) -> usize {
        let named = |(name, reply): &(String, Self)| {
            size_of::<String>() + name.len() + reply.decoded_memory()
        };
        size_of::<Self>()
            + if let Self::Array(replies) = self {
                replies.iter().map(Self::decoded_memory).sum()
            } else if let Self::Named(replies) = self {
                replies.iter().map(named).sum()
            } else if let Self::Rows(rows) = self {
                rows.decoded_memory
            } else if let Self::Reported(reply, _) = self {
                reply.decoded_memory()
            } else {
                self.bytes()
            }
    }

    /// Rows, and the entries of streams, as the nested arrays of RESP2. Any other reply stays as it is.
    #[must_use]
    pub fn with_entries_decoded(self) -> Self {
        let decoded = |shown: ShownEntries| Self::Array(shown.replies().collect());
        if let Self::StreamEntries(shown) = self {
            decoded(shown)
        } else if let Self::Rows(rows) = self {
            Self::Array(rows.iter().collect())
        } else if let Self::Streams(streams) = self {
            let pair = |(key, shown)| Self::Array(vec![Self::Bulk(key), decoded(shown)]);
            Self::Array(streams.into_iter().map(pair).collect())
        } else {
            self
        }
    }

    /// The reply to `TIME`, from the microseconds since 1970.
    #[must_use]
    pub fn time(micros: u64) -> Self {
        let part = |number: u64| Self::Bulk(number.to_string().into());
        Self::Array(vec![part(micros / 1_000_000), part(micros % 1_000_000)])
    }

    /// An error with this text.
    pub fn error(text: &str) -> Self {
        Self::Error(text.to_owned())
    }

    /// The error for a command that does not fit the type of the value.
    pub(super) fn wrong_type() -> Self {
        Self::error(WRONG_TYPE)
    }

    /// The error for a value that would be too large.
    pub(super) fn too_long(value_bytes_max: usize) -> Self {
        Self::Error(format!(
            "TOOBIG the value would have more than {value_bytes_max} bytes (max_value_bytes, or limited by \
             max_memory); nothing was written"
        ))
    }

    /// A bulk string with a copy of these bytes.
    pub fn bulk(bytes: &[u8]) -> Self {
        Self::Bulk(Bytes::copy_from_slice(bytes))
    }

    /// An integer reply.
    pub fn integer(number: impl TryInto<i64>) -> Self {
        Self::Integer(number.try_into().unwrap_or(i64::MAX))
    }

    /// The reply to `WAITAOF`. The first copy on disk counts as the local one.
    #[must_use]
    pub fn saved_copies(copies: usize) -> Self {
        Self::Array(vec![
            Self::integer(copies.min(1)),
            Self::integer(copies.saturating_sub(1)),
        ])
    }
}

impl From<bool> for Reply {
    fn from(is_so: bool) -> Self {
        Self::Integer(i64::from(is_so))
    }
}

impl From<Option<Bytes>> for Reply {
    fn from(value: Option<Bytes>) -> Self {
        value.map_or(Self::Nil, Self::Bulk)
    }
}

/// The error for a command that does not fit the type of the value.
pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
const OVERHEAD_BYTES: usize = 8;
