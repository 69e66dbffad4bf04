//! The operations on a stream, as nodes send them to each other.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use quorate_core::model::{EntryId, Packed};

/// An operation on a stream.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamUpdate {
    /// Boxed, to keep every update small.
    pub(crate) operation: Box<StreamOperation>,
    /// The reply is to carry the keyspace events: they do not follow from it.
    pub(crate) reports: bool,
}

/// Counts are `u64::MAX` where there is no limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum StreamOperation {
    /// `XADD`: the ID, the fields, how to trim, and whether a missing stream is created.
    #[serde(rename = "a")]
    Add(NewId, Packed, Option<Trim>, bool),
    /// `XTRIM`
    #[serde(rename = "t")]
    Trim(Trim),
    /// `XDEL`
    #[serde(rename = "d")]
    Delete(Ids),
    /// `XSETID`: the last ID, the number of added entries, and the greatest deleted ID.
    #[serde(rename = "s")]
    SetLast(EntryId, Option<u64>, EntryId),
    /// `XLEN`
    #[serde(rename = "l")]
    Length,
    /// `XRANGE`; `XREVRANGE` with `true`
    #[serde(rename = "r")]
    Range(Interval, bool),
    /// The ID that `$` stands for.
    #[serde(rename = "$")]
    LastId,
    /// `XREAD` of one stream: its key, where to begin, and the count.
    #[serde(rename = "R")]
    Read(Bytes, ReadFrom, u64),
    /// `XINFO STREAM`, with the count if it is `FULL`.
    #[serde(rename = "i")]
    Info(Option<u64>),
    /// `XINFO GROUPS`
    #[serde(rename = "g")]
    Groups,
    /// An operation on a consumer group.
    #[serde(rename = "G")]
    Group(GroupName, GroupOperation),
}

/// A consumer group, and the key of its stream as replies show it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupName {
    pub(crate) key: Bytes,
    pub(crate) group: Bytes,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum GroupOperation {
    /// `XGROUP CREATE`; with `MKSTREAM` if `true`
    #[serde(rename = "c")]
    Create(GroupStart, bool),
    /// `XGROUP SETID`
    #[serde(rename = "s")]
    Move(GroupStart),
    /// `XGROUP DESTROY`
    #[serde(rename = "d")]
    Destroy,
    /// `XGROUP CREATECONSUMER`
    #[serde(rename = "+")]
    AddConsumer(Bytes),
    /// `XGROUP DELCONSUMER`
    #[serde(rename = "-")]
    RemoveConsumer(Bytes),
    /// `XREADGROUP` of one stream: the reader, the ID after which its pending entries are read again (`None`: new entries),
    /// and the count.
    #[serde(rename = "r")]
    Read(Reader, Option<EntryId>, u64),
    /// Fails as `XREADGROUP` would.
    #[serde(rename = "?")]
    Check,
    /// `XACK`
    #[serde(rename = "a")]
    Acknowledge(Ids),
    /// `XCLAIM`
    #[serde(rename = "C")]
    Claim(Claim, Vec<EntryId>),
    /// `XAUTOCLAIM`: where to begin, and the count.
    #[serde(rename = "A")]
    AutoClaim(Claim, EntryId, u64),
    /// `XPENDING` without a range
    #[serde(rename = "p")]
    Summary,
    /// `XPENDING`: the range, the least idle time, and the consumer.
    #[serde(rename = "P")]
    Pending(Interval, u64, Option<Bytes>),
    /// `XINFO CONSUMERS`
    #[serde(rename = "i")]
    Consumers,
}

/// `None`: one of them is malformed. As in Redis, that is an error only if the stream exists.
pub(crate) type Ids = Option<Vec<EntryId>>;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum NewId {
    /// `*`
    #[serde(rename = "*")]
    Next,
    /// `ms-*`
    #[serde(rename = "m")]
    NextOf(u64),
    #[serde(rename = "=")]
    Exactly(EntryId),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Trim {
    pub(crate) keep: Keep,
    /// With `~`: only whole blocks are removed, and at most so many entries.
    pub(crate) roughly: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Keep {
    /// `MAXLEN`
    #[serde(rename = "l")]
    Newest(u64),
    /// `MINID`
    #[serde(rename = "i")]
    From(EntryId),
}

/// Up to `count` entries from `first` to `last`, both included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Interval {
    pub(crate) first: EntryId,
    pub(crate) last: EntryId,
    pub(crate) count: u64,
}

/// Where a read begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ReadFrom {
    #[serde(rename = "a")]
    After(EntryId),
    /// `$`, or `>` for a group: with entries that are new.
    #[serde(rename = "$")]
    End,
    /// `+`
    #[serde(rename = "+")]
    LastEntry,
}

/// Where a group goes on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GroupStart {
    /// `None`: `$`
    pub(crate) after: Option<EntryId>,
    pub(crate) read: Option<u64>,
}

/// The consumer of an `XREADGROUP`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Reader {
    pub(crate) consumer: Bytes,
    /// False with `NOACK`.
    pub(crate) acknowledges: bool,
    /// A blocked client tries again. If it finds nothing, it changes nothing, or else blocked clients would keep waking
    /// each other.
    pub(crate) is_waiting: bool,
}

/// The options of `XCLAIM` and `XAUTOCLAIM`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Claim {
    pub(crate) consumer: Bytes,
    pub(crate) idle_min: u64,
    pub(crate) delivered: Option<Delivered>,
    pub(crate) deliveries: Option<u64>,
    pub(crate) is_forced: bool,
    pub(crate) shows_only_ids: bool,
    /// The group has read at least up to this ID.
    pub(crate) last: EntryId,
    /// `DELETED`: an entry that no longer exists is claimed too. Only so can a full stream be restored.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) takes_deleted: bool,
}

/// When claimed entries count as delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Delivered {
    #[serde(rename = "i")]
    Ago(i64),
    #[serde(rename = "t")]
    At(i64),
}

impl From<StreamOperation> for StreamUpdate {
    fn from(operation: StreamOperation) -> Self {
        Self {
            operation: Box::new(operation),
            reports: false,
        }
    }
}

impl StreamUpdate {
    /// Whether the update is an `XADD`.
    #[must_use]
    pub const fn is_add(&self) -> bool {
        matches!(*self.operation, StreamOperation::Add(..))
    }
}

pub(crate) const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";
