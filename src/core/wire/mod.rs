//! The protocol between peers: frames of `MessagePack` operations.
//!
//! A frame is a length (4 bytes, little endian), a header, and as many operations as the header counts.
//! Keys and values borrow from the received frame. This module does not use sockets, and does not carry
//! out operations. [`call`] has the requests and their replies.

mod answer;
pub mod call;
mod census;
mod class;
mod client;
mod comparison;
pub mod differences;
mod finals;
mod frame;
mod lease;
mod listing;
mod merge;
mod message;
mod older_client;
mod operation;
mod purge;
mod replies;
mod standing;
mod survey;
#[cfg(test)]
mod version_14;
#[cfg(test)]
mod version_15;
#[cfg(test)]
mod version_16;
mod watch;

pub use answer::{Answer, FinalAnswer, Refusal};
pub use call::FinalRead;
pub use census::{KEEPERS_COPY, Keeping, LoanCensus, NodeCensus, StopIntent};
pub use class::{OperationClass, OperationRole};
pub use client::{LogPosition, WireRelay};
pub use comparison::WireComparison;
pub use frame::{
    FrameError, FrameReader, LENGTH_BYTES, OPERATIONS_MAX, ResponseFrame, finish_frame,
    split_frame, start_frame,
};
pub use lease::{
    CachedMark, Granted, LeaseMarks, LeaseRequest, LeaseWanted, OwnMarks, Renewal, Renewed,
    WantedGrant, pack_hashes, unpack_hashes,
};
pub use listing::{KeyQuery, KeysRequest, ListedKeys};
pub use merge::{DotsWanted, StatePart, StateWanted};
pub use message::{MessageId, Onward, WireMessage};
pub use older_client::OlderClient;
pub use operation::Operation;
pub use purge::{PURGE_KEYS_MAX, PurgeStep, WirePurge};
pub use replies::RepliesId;
pub use standing::{
    HomeReports, KeyReport, RecallPosition, SettledNotice, StandingRecalls, StandingRenewal,
    StandingRenewed,
};
pub use survey::{ClientAddresses, NamedClient, NodeTraffic, SurveyTopic};
pub use watch::{
    ChangedKey, PrefixPosition, WantedWatch, WatchEdits, WatchId, WatchNotice, WatchReply,
    WatchRequest, WatchedState, Watcher,
};

pub use crate::msgpack::{encode, encode_to};

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::model::{
    Epoch, Expiry, HlcTime, Kind, LineageScope, Millis, NodeTag, OwnPromise, RecordRef, Version,
};

/// The version of everything peers must agree on: frames, gossip, hashes, placement.
///
/// Nodes of different versions are in one ring if each is at least the [`WIRE_VERSION_OLDEST`] of the other, so that a
/// cluster can be upgraded node by node. `frames_stay_the_same` fails when the encoding changes.
///
/// All new operations, answers and fields of a release share one version, and are sent only when all members
/// know it. A proxy gets only what it has asked for. Structs are encoded as arrays, so a new field comes last, and is left out while it has its default. Only a
/// change that cannot wait for that raises the oldest version too. A field of the JSON in gossip needs no new version, if it
/// has a default and earlier nodes can do without it.
pub const WIRE_VERSION: u32 = 17;
/// The oldest version of a node or native client that this one works with: that of the previous release.
pub const WIRE_VERSION_OLDEST: u32 = 16;
/// What to do about a node that is older than [`WIRE_VERSION_OLDEST`].
pub const UPGRADE_PATH: &str = "upgrade all nodes to release 0.4.0 (protocol 16) first, and then to 0.5.0: see docs/upgrades.md";
/// What to do about a native client that is older than [`WIRE_VERSION_OLDEST`].
pub const CLIENT_UPGRADE_PATH: &str =
    "build the application with the quorate library 0.4.0 or later";

/// The maximum size of all values in one response frame, in bytes. For further values the replica
/// replies with summaries. Many large values are then fetched a few at a time, so that the size of
/// frames is limited.
pub const RESPONSE_VALUES_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The maximum size of the records in one page of a scan, in bytes. A page has at least one record,
/// however long.
pub const PAGE_BYTES_MAX: usize = 64 * 1024;

/// The size of the longest frame if values have at most `value_bytes_max` bytes: one such value in
/// addition to everything else that a frame may contain.
#[must_use]
pub const fn frame_bytes_max(value_bytes_max: usize) -> usize {
    // A value, the longest key, and a batch of small operations or of values up to the limit above.
    value_bytes_max + crate::model::KEY_BYTES_MAX + 2 * RESPONSE_VALUES_BYTES_MAX
}

crate::decodable! {
    RequestHeader<'a>, ResponseHeader<'a>, Operation<'a>, Answer<'a>, WireRecord<'a>, (&'a Bytes, WireRecord<'a>), StateWanted<'a>,
    LeaseRequest, Renewed, StandingRenewed, WatchRequest, WatchReply, KeysRequest, ListedKeys, LoanCensus, NodeCensus, (NodeCensus, StopIntent);
    &'a Bytes, u32, SettledNotice
}

/// The start of a request frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestHeader<'a> {
    /// The sender's number for this frame; the response repeats it.
    pub id: u64,
    /// How long the sender will still wait for the response, in milliseconds.
    pub budget_ms: u32,
    /// How many operations follow.
    pub count: u32,
    /// The sender's clock. The replica uses it to decide what has expired, and advances its own clock
    /// past it.
    pub clock: HlcTime,
    /// The flushes that the sender knows, encoded by [`Flushes`](crate::model::Flushes). The replica
    /// merges them before it carries out the operations.
    #[serde(borrow)]
    pub flushes: Option<&'a Bytes>,
    /// The version of the ring in which the sender has determined the homes for client requests. If the
    /// replica knows that the partition has other homes by now, it refuses writes. It also refuses
    /// reads, unless it is a complete home in the current ring.
    pub ring: Option<u64>,
}

/// The start of a response frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResponseHeader<'a> {
    /// The number of the request frame.
    pub id: u64,
    /// How many answers follow: one for each operation, in the same order.
    pub count: u32,
    /// The replica's clock.
    pub clock: HlcTime,
    /// The flushes that the replica knew when it had answered all operations. The sender merges them
    /// before it uses any answer.
    #[serde(borrow)]
    pub flushes: Option<&'a Bytes>,
    /// Whether the replica holds everything that it ever acknowledged, in every partition concerned. It
    /// is `false` if the replica restarted without its data and has not synced yet.
    pub is_complete: bool,
    /// Encoded [`LeaseMarks`], which are added to the finished frame.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub leases: Option<&'a Bytes>,
}

/// Records that a home has evicted from a group of neighbouring partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireEviction<'a> {
    /// The number of the group.
    pub group: u16,
    /// When the eviction was decided: from this digest epoch on, digests leave the records out.
    pub epoch: Epoch,
    /// Newer records of the same keys stay.
    pub up_to: WireVersion,
    /// The memory limit of the sender in bytes. A home that may use much more memory keeps the records. 0: the
    /// records are dropped in any case.
    pub memory: u64,
    /// The keys, four bytes each (little endian).
    #[serde(borrow)]
    pub keys: &'a Bytes,
    /// `Some`: these keys stay, and all others of some partitions are dropped. A bit for each partition of the group, the
    /// number of records that are dropped, and the sum of their keys.
    pub all_but: Option<(u16, u32, u64)>,
    /// `keys` is a filter, not a list. The receiver then requests the list. For 0.4.0; goes in 0.6.0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_filter: bool,
}

/// The state that results from updates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireProposal<'a> {
    /// The record; its version is the ballot.
    #[serde(borrow)]
    pub record: WireRecord<'a>,
    /// The updates in it.
    #[serde(borrow)]
    pub lineage: &'a Bytes,
    /// Always empty. Fields are known by their places, so these two keep theirs.
    unused_base: (),
    unused_next: (),
    /// An encoded [`OwnPromise`], if no other home has promised the ballot yet.
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub own: Option<&'a Bytes>,
}

impl<'a> WireProposal<'a> {
    /// A record and its lineage.
    #[must_use]
    pub fn new(record: RecordRef<'a>, lineage: &'a [u8]) -> Self {
        Self {
            record: record.into(),
            lineage: Bytes::new(lineage),
            unused_base: (),
            unused_next: (),
            own: None,
        }
    }

    /// Decodes [`Self::own`]. A malformed one counts as expired, so that the result is declined.
    #[must_use]
    pub fn own_promise(&self) -> Option<OwnPromise> {
        let expired = OwnPromise {
            expires_at: Some(Millis(0)),
            ..OwnPromise::default()
        };
        Some(FrameReader::new(self.own?).read_own().unwrap_or(expired))
    }
}

/// Updates that one coordinator sends together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireUpdates<'a> {
    /// The coordinator's tag, which differs between two starts of the same node.
    pub coordinator: NodeTag,
    /// The coordinator's sequence number for these updates; later ones have greater numbers.
    pub sequence: u64,
    /// When the updates began: no node had them before.
    pub begun: HlcTime,
    /// The updates must not be started after this time.
    pub until: HlcTime,
    /// A home that received the updates before may have applied them, or may still do so.
    pub is_open: bool,
    /// The length of the value, as far as the coordinator knows: its timeout depends on it.
    pub value_bytes: u64,
    /// The encoded changes. If a reply may be long, the memory that the coordinator has for it follows, which 0.4.0 does not read.
    #[serde(borrow)]
    pub changes: &'a Bytes,
    /// The home was chosen because it is near. It declines if the key's first home should propose.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_near: bool,
}

/// An encoded record. Release 0.4.0 has sent and stored some as maps by the numbers of their fields, with two more. These are skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireRecord<'a> {
    version: WireVersion,
    /// The version of the expiry, if it differs from that of the value.
    expiry_version: Option<WireVersion>,
    expires_at: Option<Millis>,
    #[serde(borrow)]
    value: Option<&'a Bytes>,
    /// The oldest stored hints do not have this field and the next.
    #[serde(default)]
    covers: bool,
    #[serde(default)]
    kind: Kind,
}

/// An encoded expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireExpiry {
    version: WireVersion,
    at: Option<Millis>,
}

/// What the receiver of a page needs to check and unpack its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageCheck {
    /// XXH3 of the records before compression, seeded with their number.
    pub digest: u64,
    /// The length of the records in bytes before compression, if they are compressed with Zstandard.
    pub unpacked_bytes: Option<u32>,
}

/// The number of a flush: the tag of its node, and that node's own number for it.
pub type HoldWords = (u64, u64);

/// The session key of a comparison by coded symbols. For 0.4.0; goes in 0.6.0.
pub type SessionWords = (u64, u64);

/// The hash of a key, and a hash of its record.
pub type StateWords = (u64, u64);

/// A version as two numbers, which is flat in `MessagePack`.
pub type WireVersion = (u64, u64);

impl<'a> From<RecordRef<'a>> for WireRecord<'a> {
    fn from(record: RecordRef<'a>) -> Self {
        let expiry_version = record.expiry.version;
        Self {
            version: to_wire(record.version),
            expiry_version: (expiry_version != record.version).then(|| to_wire(expiry_version)),
            expires_at: record.expiry.at,
            value: record.value.map(Bytes::new),
            covers: record.covers,
            kind: record.kind,
        }
    }
}

impl<'a> From<WireRecord<'a>> for RecordRef<'a> {
    fn from(record: WireRecord<'a>) -> Self {
        let version = from_wire(record.version);
        let expiry_version = record.expiry_version.map_or(version, from_wire);
        Self {
            version,
            expiry: Expiry {
                version: expiry_version,
                at: record.expires_at,
            },
            value: record.value.map(|value| &**value),
            kind: record.kind,
            covers: record.covers,
        }
    }
}

impl From<Expiry> for WireExpiry {
    fn from(expiry: Expiry) -> Self {
        Self {
            version: to_wire(expiry.version),
            at: expiry.at,
        }
    }
}

impl From<WireExpiry> for Expiry {
    fn from(expiry: WireExpiry) -> Self {
        Self {
            version: from_wire(expiry.version),
            at: expiry.at,
        }
    }
}

impl From<Version> for WireVersion {
    fn from(version: Version) -> Self {
        to_wire(version)
    }
}

impl From<WireVersion> for Version {
    fn from(version: WireVersion) -> Self {
        from_wire(version)
    }
}

/// Encodes a version.
#[must_use]
pub const fn to_wire(version: Version) -> WireVersion {
    (version.hlc.0, version.node.0)
}

/// Decodes a version.
#[must_use]
pub const fn from_wire(version: WireVersion) -> Version {
    let (hlc, node) = version;
    Version {
        hlc: HlcTime(hlc),
        node: NodeTag(node),
    }
}

/// The lineage of the last result that a home has accepted for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireLineage<'a> {
    /// Empty if there is none.
    #[serde(borrow)]
    pub encoded: &'a Bytes,
    /// Which results it covers.
    pub scope: LineageScope,
}
