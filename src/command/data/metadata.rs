//! Queries that need only the metadata of a value: `TTL`, `TYPE`, `STRLEN` and similar commands.

use serde::{Deserialize, Serialize};

use crate::facts::{Input, Returns, UpdateFacts};
use crate::state::held::StepReply;
use crate::{Known, Reply};
use quorate_core::model::{Kind, Lead, Millis, Stamp, Summary};

/// A query that needs only the metadata of a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MetadataQuery {
    /// When the value expires.
    #[serde(rename = "t")]
    Ttl(TtlFormat),
    /// The type of the value.
    #[serde(rename = "k")]
    Type,
    /// The length of a string.
    #[serde(rename = "l")]
    Length,
    /// The memory that the value uses, with a key of this length.
    #[serde(rename = "u")]
    Usage(usize),
    /// Whether there is a value. The number is how often the key was given, and is returned if
    /// there is one.
    #[serde(rename = "e")]
    Exists(usize),
    /// All of the metadata, for a coordinator: see [`Reply::omitted`].
    #[serde(rename = "s")]
    Summary,
}

/// How an expiry is returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TtlFormat {
    /// Seconds left.
    #[serde(rename = "s")]
    Seconds,
    /// Milliseconds left.
    #[serde(rename = "m")]
    Millis,
    /// Seconds since 1970.
    #[serde(rename = "a")]
    AtSeconds,
    /// Milliseconds since 1970.
    #[serde(rename = "b")]
    AtMillis,
}

impl TtlFormat {
    /// Converts an expiry to the reply; -1 means that there is none.
    pub(crate) fn show(self, expires_at: Option<Millis>, now: Millis, lead: Lead) -> i64 {
        let Some(at) = expires_at else {
            return -1;
        };
        let left = i64::try_from(at.0.saturating_sub(now.0)).unwrap_or(i64::MAX);
        let at = i64::try_from(lead.to_civil(at).0).unwrap_or(i64::MAX);
        match self {
            // Rounded to the nearest second, as in Redis.
            Self::Seconds => left.saturating_add(500) / 1_000,
            Self::Millis => left,
            Self::AtSeconds => at.saturating_add(500) / 1_000,
            Self::AtMillis => at,
        }
    }
}

impl MetadataQuery {
    #[inline(always)]
    pub(crate) const fn facts(self) -> UpdateFacts<'static> {
        use UpdateFacts as F;
        let facts = F::read(0)
            .depending_on(Input::Metadata)
            .returning(Returns::Short);
        match self {
            Self::Ttl(_) | Self::Type | Self::Length | Self::Summary => facts,
            Self::Usage(_) => facts.with_misses(0),
            Self::Exists(times) => facts.with_misses(times).depending_on(Input::Existence),
        }
    }

    /// The reply. `value` is `None` if there is no value.
    #[must_use]
    pub fn reply(self, value: Option<Known>, now: Millis, lead: Lead) -> Reply {
        match (self, value) {
            (Self::Ttl(_), None) => Reply::Integer(-2),
            (Self::Ttl(format), Some(value)) => {
                Reply::Integer(format.show(value.expires_at, now, lead))
            }
            (Self::Type, value) => {
                let name = value.map_or("none", |value| value.kind.name());
                Reply::Status(name.to_owned())
            }
            (Self::Length | Self::Exists(_), None) => Reply::Integer(0),
            (Self::Length, Some(value)) => match value.kind {
                Kind::String => Reply::integer(value.bytes),
                Kind::Hash | Kind::Set | Kind::SortedSet | Kind::List => Reply::wrong_type(),
                Kind::Locked | Kind::TimedHash | Kind::Stream => Reply::wrong_type(),
                Kind::Siblings | Kind::Counter | Kind::MergeableSet => Reply::wrong_type(),
                Kind::Cached | Kind::Pending | Kind::Tag => Reply::wrong_type(),
            },
            (Self::Usage(_) | Self::Summary, None) => Reply::Nil,
            (
                Self::Summary,
                Some(Known {
                    kind,
                    bytes,
                    expires_at,
                }),
            ) => Reply::Step(StepReply::Omitted(Box::new(Summary {
                stamp: Stamp::default(),
                expires_at,
                value_bytes: Some(bytes as u64),
                kind,
            }))),
            (Self::Usage(key_bytes), Some(value)) => {
                Reply::integer(key_bytes.saturating_add(value.bytes + RECORD_BYTES))
            }
            (Self::Exists(times), Some(_)) => Reply::integer(times),
        }
    }
}

/// The memory of a record in addition to key and value, measured with a million records.
const RECORD_BYTES: usize = 80;
