//! The encoding of replies. Replies to different requests may share one: the types in [`call`](super::call) say what it means.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;
use thiserror::Error;

use super::{LogPosition, PageCheck, WireLineage, WireRecord, WireVersion};
use crate::model::{DotRange, HlcTime, KeyUsage, Millis, Prior, Stamp, Summary};

/// Any reply, or a refusal. Make one with [`Self::of`], and read it with [`Self::reply_to`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "'de: 'a"))]
#[expect(missing_docs, reason = "the replies describe the variants")]
pub enum Answer<'a> {
    #[serde(rename = "r")]
    Record(Option<WireRecord<'a>>),
    #[serde(rename = "s")]
    Summary(Option<Summary>),
    #[serde(rename = "a")]
    Applied(Prior),
    #[serde(rename = "n")]
    Superseded(Prior),
    #[serde(rename = "e")]
    Expiry(Option<Summary>, Option<Millis>),
    #[serde(rename = "x")]
    ExpirySuperseded(Stamp),
    #[serde(rename = "N")]
    Ring(u64, u64, u32, u64),
    #[serde(rename = "m")]
    Members(&'a Bytes),
    #[serde(rename = "k")]
    Clock(Millis, Millis),
    #[serde(rename = "c")]
    Symbols(u64, &'a Bytes),
    #[serde(rename = "t")]
    States(&'a Bytes, bool),
    #[serde(rename = "p")]
    Page(u32, &'a Bytes, Option<u64>),
    #[serde(rename = "b")]
    Promised(WireVersion),
    #[serde(rename = "o")]
    Promise(Option<WireRecord<'a>>, Option<&'a Bytes>, WireVersion),
    #[serde(rename = "v")]
    Accepted(bool),
    #[serde(rename = "g")]
    Preempted(WireVersion),
    #[serde(rename = "y")]
    Released,
    #[serde(rename = "h")]
    Held(HlcTime, &'a Bytes),
    #[serde(rename = "z")]
    Flushed,
    #[serde(rename = "d")]
    Counts(&'a Bytes),
    #[serde(rename = "q")]
    Delivered(u32),
    #[serde(rename = "L")]
    Channels(&'a Bytes, Option<&'a Bytes>),
    #[serde(rename = "S")]
    Subscribers(&'a Bytes),
    #[serde(rename = "si")]
    Interest(&'a Bytes),
    #[serde(rename = "u")]
    Updated(&'a Bytes),
    #[serde(rename = "i")]
    Larger(u64),
    #[serde(rename = "E")]
    Evicted(WireVersion),
    #[serde(rename = "P")]
    PageOfRest(u32, &'a Bytes, Option<u64>, WireVersion),
    #[serde(rename = "Ps")]
    CheckedPage(u32, &'a Bytes, Option<u64>, WireVersion, PageCheck),
    #[serde(rename = "Pu")]
    Purge(HlcTime, &'a Bytes),
    #[serde(rename = "D")]
    Dropped(u64),
    #[serde(rename = "K")]
    Kept,
    #[serde(rename = "X")]
    Differs,
    #[serde(rename = "M")]
    State(&'a Bytes, Summary),
    #[serde(rename = "I")]
    Issued(DotRange),
    #[serde(rename = "Us")]
    Usage(Option<KeyUsage>),
    #[serde(rename = "B")]
    Described(&'a Bytes, Millis),
    #[serde(rename = "W")]
    Changes(LogPosition, Option<&'a Bytes>),
    #[serde(rename = "Y")]
    Relayed(Option<&'a Bytes>),
    #[serde(rename = "A")]
    Stored,
    #[serde(rename = "R")]
    Prepared(Option<WireRecord<'a>>, WireLineage<'a>, WireVersion),
    #[serde(rename = "G")]
    PreparedLarge(Summary, WireLineage<'a>),
    #[serde(rename = "H")]
    Renewed(&'a Bytes),
    #[serde(rename = "J")]
    Census(&'a Bytes),
    #[serde(rename = "sv")]
    Survey(&'a Bytes),
    #[serde(rename = "px")]
    Proxy(&'a Bytes),
    #[serde(rename = "ga")]
    Surveys(&'a Bytes),
    #[serde(rename = "rq")]
    Replies(Summary, Option<&'a Bytes>),
    #[serde(rename = "ls")]
    Listed(&'a Bytes),
    #[serde(rename = "wa")]
    Watch(&'a Bytes),
    #[serde(rename = "ag")]
    Ages(&'a Bytes),
    #[serde(rename = "Z")]
    Final(FinalAnswer<'a>),
    #[serde(rename = "f")]
    Refused(Refusal),
}

/// A state that the home would have served to its own client. Each variant stands for the [`Answer`] of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the answers describe the variants")]
pub enum FinalAnswer<'a> {
    #[serde(rename = "r", borrow)]
    Record(WireRecord<'a>),
    #[serde(rename = "s")]
    Summary(Summary),
    #[serde(rename = "rq")]
    Replies(Summary, #[serde(borrow)] Option<&'a Bytes>),
}

/// Why a replica refused an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize, Error)]
pub enum Refusal {
    /// The version is too far ahead of the replica's clock.
    #[error("the write's clock is too far ahead of the replica's clock")]
    #[serde(rename = "c")]
    ClockDrift,
    /// The key or the value exceeds a limit of the replica, which never stores it.
    #[error("the key or value exceeds a limit of the replica")]
    #[serde(rename = "b")]
    TooBig,
    /// The replica sees another ring: what it holds may differ from what a home in the sender's ring holds.
    #[error("the replica sees another ring or is not ready")]
    #[serde(rename = "r")]
    OtherRing,
    /// The node stores as many hints as it may, or stores none at all.
    #[error("the stand-in has no room for hints")]
    #[serde(rename = "f")]
    HintsFull,
    /// The node cannot write hints to its disk.
    #[error("the stand-in cannot write hints to its disk")]
    #[serde(rename = "d")]
    HintsFailed,
    /// The replica has no such comparison in progress: it has restarted, or has dropped the comparison.
    #[error("the replica knows of no such comparison")]
    #[serde(rename = "g")]
    NoSession,
    /// The replica has reached a limit for its work. To `Fetch`: the response is full; ask for the rest.
    #[error("the replica is overloaded")]
    #[serde(rename = "o")]
    Busy,
    /// The replica started a moment ago, or is still syncing: it is not a voter for updates yet.
    #[error("the replica has not synced yet")]
    #[serde(rename = "v")]
    NoVote,
    /// The sender has given up by now, or its clock is behind.
    #[error("the request arrived too late, or the clock of its sender is behind")]
    #[serde(rename = "l")]
    TooLate,
    /// The record needs more memory than the replica may use.
    #[error("the replica has no memory left")]
    #[serde(rename = "m")]
    OutOfMemory,
    /// There is no free memory for the value, and half of all records would have to be evicted for it. The replica may
    /// have memory for it later: unlike after `TooBig`, hints are kept, and it is not complete without the record.
    #[error(
        "the value has more than half of max_memory, and a home node has no free memory for it"
    )]
    #[serde(rename = "M")]
    ExceedsMemory,
    /// The value has a type that not all nodes know.
    #[error(
        "a node of the ring has an earlier version, which does not know this type of value: upgrade it first"
    )]
    #[serde(rename = "V")]
    EarlierVersion,
    /// The replica does not hold the state to which a change was made: it needs the whole value.
    #[error("the replica holds another state")]
    #[serde(rename = "B")]
    OtherBase,
    /// The home does not know a script by its name.
    #[error("the home needs the source of the script")]
    #[serde(rename = "NS")]
    NoScript,
    /// The replica is a keeper, and has no record of a kept key from the time of its loan.
    #[error(
        "the key is unknown: most of its home nodes are away, and it has not been set since; see `quorate ring status`"
    )]
    #[serde(rename = "U")]
    Unknown,
}

impl Refusal {
    /// Whether the same replica would refuse the same record again, and other replicas probably too.
    #[must_use]
    pub const fn is_final(self) -> bool {
        matches!(
            self,
            Self::ClockDrift
                | Self::TooBig
                | Self::OutOfMemory
                | Self::ExceedsMemory
                | Self::EarlierVersion
                | Self::Unknown
        )
    }
}
