//! Reads and plain writes of one key, at its homes and at stand-ins.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use super::Call;
use crate::model::{self, DotRange, KeyUsage, Millis, NodeTag, Prior, Stamp, Version};
use crate::wire::{DotsWanted, StateWanted, WireExpiry, WireRecord, WireVersion};

calls! {
    /// Return the whole record, but without its value if that is large.
    Read<'a> { key: &'a Bytes } -> ReadReply<'r>;
    /// Return the whole record, even if it is large. This is the only operation in its frame.
    ReadLarge<'a> { key: &'a Bytes } -> ReadReply<'r>;
    /// Return the summary of the record, without its value.
    Summary<'a> { key: &'a Bytes } -> ReadReply<'r>;
    /// Like [`Read`], but of a large value return only the replies to these encoded `Queries`.
    Query<'a> { key: &'a Bytes, queries: &'a Bytes } -> ReadReply<'r>;
    /// Like [`Query`], even if that takes long. This is the only operation in its frame.
    QueryLarge<'a> { key: &'a Bytes, queries: &'a Bytes } -> ReadReply<'r>;
    /// Like [`Read`], for the newest hint for a key. The replica is not a home of the key, so its answer never counts as complete.
    HintedRead<'a> { key: &'a Bytes } -> ReadReply<'r>;
    /// Like [`HintedRead`], but return the hint's value even if it is large. This is the only operation in its frame.
    HintedReadLarge<'a> { key: &'a Bytes } -> ReadReply<'r>;
    /// Like [`HintedRead`], but return no value.
    HintedSummary<'a> { key: &'a Bytes } -> ReadReply<'r>;

    /// Apply a record if it is newer.
    Write<'a> { key: &'a Bytes, record: WireRecord<'a> } -> WriteReply;
    /// Like [`Write`], for a plain write that is not decided yet. It is refused while an update of the key is in progress or a
    /// transaction has locked it.
    WriteOnce<'a> { key: &'a Bytes, record: WireRecord<'a> } -> WriteReply;
    /// Store a record as a hint for a home that could not take it.
    Hint<'a> { home: NodeTag, key: &'a Bytes, record: WireRecord<'a> } -> WriteReply;
    /// Change the expiry `of` the value with this version, if that is known. A newer value is left unchanged.
    Expire<'a> { key: &'a Bytes, expiry: WireExpiry, of: Option<WireVersion> } -> ExpiryReply;
    /// Store an [`Expire`] as a hint for a home.
    HintExpiry<'a> { home: NodeTag, key: &'a Bytes, expiry: WireExpiry, of: Option<WireVersion> } -> ExpiryReply;

    /// Return the state of a mergeable value. This is the only operation in its frame.
    State<'a> { key: &'a Bytes, wanted: StateWanted<'a> } -> StateReply<'r>;
    /// Issue dots for a write of a mergeable value.
    Issue<'a> { key: &'a Bytes, wanted: DotsWanted } -> Issued;
    /// Return what eviction knows of a key.
    Usage<'a> { key: &'a Bytes } -> KnownUsage;
}

/// A read whose caller accepts a final answer. Each variant stands for the request of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the requests describe the variants")]
pub enum FinalRead<'a> {
    #[serde(rename = "r", borrow)]
    Read(&'a Bytes),
    #[serde(rename = "s", borrow)]
    Summary(&'a Bytes),
    #[serde(rename = "rq")]
    Query(#[serde(borrow)] &'a Bytes, #[serde(borrow)] &'a Bytes),
    #[serde(rename = "g", borrow)]
    ReadLarge(&'a Bytes),
    #[serde(rename = "gq")]
    QueryLarge(#[serde(borrow)] &'a Bytes, #[serde(borrow)] &'a Bytes),
}

/// [`Answer::plain`](crate::wire::Answer::plain) makes a final answer a reply.
impl Call for FinalRead<'_> {
    type Reply<'r> = ReadReply<'r>;
}

replies! {
    /// What a replica holds for a key.
    enum ReadReply<'r> {
        /// The record, or `None` if there is none.
        Record { record: Option<WireRecord<'r>> } = Record,
        /// The summary: no more was requested, the value is large, or the response has no room for another value.
        Summary { held: Option<model::Summary> } = Summary,
        /// The encoded replies to queries. `None`: they take too long, and need [`QueryLarge`].
        Replies { held: model::Summary, replies: Option<&'r Bytes> } = Replies,
        /// The replica holds nothing, but has evicted versions up to this one.
        Evicted { up_to: Version } = Evicted,
    }

    /// What has become of a write or a hint.
    enum WriteReply {
        /// The record has replaced the `prior` one.
        Applied { prior: Prior } = Applied,
        /// The replica holds a newer record.
        Superseded { by: Prior } = Superseded,
        /// The replica has promised to accept nothing older than this ballot.
        Promised { ballot: Version } = Promised,
        /// A [`WriteOnce`] was applied by a replica that is syncing, and may have lost a newer record.
        Stored = Stored,
    }

    /// What has become of a change of expiry.
    enum ExpiryReply {
        /// What is held now, and the previous expiry.
        Done { now_held: Option<model::Summary>, expired_at_before: Option<Millis> } = Expiry,
        /// The replica holds something newer.
        Superseded { by: Stamp } = ExpirySuperseded,
        /// The replica holds nothing, but has evicted versions up to this one.
        Evicted { up_to: Version } = Evicted,
    }

    /// The state of a mergeable value.
    enum StateReply<'r> {
        /// The requested part, and the summary of the whole.
        State { part: &'r Bytes, held: model::Summary } = State,
        /// The part is too long for a request that takes no large one.
        Larger { bytes: u64 } = Larger,
        /// The replica holds nothing, and has evicted versions up to this one, which may be zero.
        Missing { evicted: Version } = Evicted,
    }

    /// The dots that a home has issued.
    struct Issued { range: DotRange } = Issued;
    /// `None`: the replica does not hold the key.
    struct KnownUsage { usage: Option<KeyUsage> } = Usage;
}
