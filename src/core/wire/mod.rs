//! The protocol between peers: frames of `MessagePack` operations.
//!
//! A frame is a length (4 bytes, little endian), a header, and as many operations as the header counts.
//! Keys and values borrow from the received frame. This module does not use sockets, and does not carry
//! out operations.
//!
//! Variants are renamed to one letter because `MessagePack` transmits their names.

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
mod purge;
mod record;
mod replies;
mod standing;
mod survey;
#[cfg(test)]
mod version_14;
#[cfg(test)]
mod version_15;
mod watch;

pub use census::{NodeCensus, StopIntent};
pub use class::{OperationClass, OperationRole};
pub use client::{LogPosition, WireRelay};
pub use comparison::WireComparison;
pub use finals::{FinalAnswer, FinalRead};
pub use frame::{
    FrameError, FrameReader, LENGTH_BYTES, OPERATIONS_MAX, ResponseFrame, finish_frame,
    split_frame, start_frame,
};
pub use lease::{
    CachedMark, Granted, LeaseMarks, LeaseRequest, OwnMarks, Renewal, Renewed, WantedGrant,
    pack_hashes, unpack_hashes,
};
pub use listing::{KeyQuery, KeysRequest, ListedKeys};
pub use merge::{DotsWanted, StatePart, StateWanted};
pub use message::{MessageId, Onward, WireMessage};
pub use older_client::OlderClient;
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
use thiserror::Error;

use crate::model::{
    ChannelKind, DotRange, Epoch, Expiry, HlcTime, KeyUsage, Kind, LineageScope, Millis, NodeTag,
    OwnPromise, PartitionId, Prior, RecordRef, Stamp, Summary, Version,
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
pub const WIRE_VERSION: u32 = 16;
/// The oldest version of a node that this one works with: that of the previous release.
pub const WIRE_VERSION_OLDEST: u32 = 15;
/// The oldest version of a native client that is served. Applications are upgraded on their own schedule, so this stays. Such
/// a client is a full proposer: every operation that it sends, and the encodings of changes and lineages, must stay too.
pub const CLIENT_VERSION_OLDEST: u32 = 12;
/// What to do about a node that is older than [`WIRE_VERSION_OLDEST`].
pub const UPGRADE_PATH: &str = "upgrade all nodes to release 0.3.0 (protocol 15) first, and then to 0.4.0: see docs/upgrades.md";

/// The first version whose native clients put all writes of a key in one order.
pub const ORDER_SINCE: u32 = 13;
/// The first version whose native clients know fill tokens and tags.
pub const FILL_SINCE: u32 = 13;
/// The first version whose native clients can read the marks of read leases.
pub const LEASES_SINCE: u32 = 13;
/// The first version whose native clients respect standing grants between homes.
pub const STANDING_SINCE: u32 = 14;

/// The first version whose collections grow with memory, and whose scripts may have more than 64 KiB.
pub const ROOMY_SINCE: u32 = 16;
/// The first version whose members take turns to stop.
pub const STOP_CENSUS_SINCE: u32 = 16;
/// The first version whose nodes publish their [`ClientAddresses`].
pub const ADDRESSES_SINCE: u32 = 16;
/// The first version that has the operations of the geo commands, `SORT`, `DUMP` and `RESTORE`.
pub const GEO_SORT_DUMP_SINCE: u32 = 16;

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
    /// Encoded [`LeaseMarks`], which are added to the finished frame. Since [`LEASES_SINCE`].
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    pub leases: Option<&'a Bytes>,
}

/// One operation for a replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Operation<'a> {
    /// Return the whole record, but without its value if that is large.
    #[serde(rename = "r", borrow)]
    Read(&'a Bytes),
    /// Return the whole record, even if it is large. This is the only operation in its frame.
    #[serde(rename = "g", borrow)]
    ReadLarge(&'a Bytes),
    /// Return the summary of the record, without its value.
    #[serde(rename = "s", borrow)]
    Summary(&'a Bytes),
    /// Apply a record if it is newer.
    #[serde(rename = "w")]
    Write(#[serde(borrow)] &'a Bytes, #[serde(borrow)] WireRecord<'a>),
    /// Change the expiry of the value with this version, if that is known; a newer value is left
    /// unchanged.
    #[serde(rename = "e")]
    Expire(#[serde(borrow)] &'a Bytes, WireExpiry, Option<WireVersion>),
    /// Return the member table.
    #[serde(rename = "m")]
    Members,
    /// Return the wall clock.
    #[serde(rename = "k")]
    Clock,
    /// Return a page of a partition's records, in the order of their key hashes: those whose hash is
    /// greater than this. Refused unless both see the ring of this version.
    #[serde(rename = "p")]
    Scan(PartitionId, Option<u64>, u64),
    /// Return a page of a partition's keys, including tombstones, with their summaries, in the order of
    /// their hashes: those whose hash is greater than this, and at most this many.
    #[serde(rename = "l")]
    Keys(PartitionId, Option<u64>, u32),
    /// Store a record as a hint for this home, which could not take it.
    #[serde(rename = "h")]
    Hint(
        NodeTag,
        #[serde(borrow)] &'a Bytes,
        #[serde(borrow)] WireRecord<'a>,
    ),
    /// Store a change of expiry as a hint for this home. It is for the value with this version, if that
    /// is known.
    #[serde(rename = "x")]
    HintExpiry(
        NodeTag,
        #[serde(borrow)] &'a Bytes,
        WireExpiry,
        Option<WireVersion>,
    ),
    /// Return the whole record of the newest hint for a key, but without its value if that is large.
    /// The replica is not a home of the key, so its answer never counts as complete.
    #[serde(rename = "i", borrow)]
    HintedRead(&'a Bytes),
    /// Like `HintedRead`, but return the hint's value even if it is large. This is the only operation in its frame.
    #[serde(rename = "d", borrow)]
    HintedReadLarge(&'a Bytes),
    /// Like `HintedRead`, but return the newest hint for a key without its value.
    #[serde(rename = "j", borrow)]
    HintedSummary(&'a Bytes),
    /// Start a comparison of a partition for a digest epoch, with this session key, and return this
    /// many coded symbols.
    #[serde(rename = "c")]
    Compare(PartitionId, SessionWords, Epoch, u32),
    /// Return this many more symbols of the comparison with this session key, starting with this one.
    #[serde(rename = "y")]
    Symbols(SessionWords, u64, u32),
    /// Return a page of the states of a partition's keys for a digest epoch, in order, after this one.
    #[serde(rename = "t")]
    States(PartitionId, Epoch, Option<StateWords>),
    /// Return the records whose key has this hash and that are newer than this. With a stamp, they may be
    /// [stubs](RecordRef::is_stub).
    #[serde(rename = "f")]
    Fetch(PartitionId, u64, Option<Stamp>),
    /// Return the whole record behind a [stub](RecordRef::is_stub). This is the only operation in its frame.
    #[serde(rename = "fl", borrow)]
    FetchLarge(&'a Bytes),
    /// Promise to accept nothing older than this ballot for the key, and return its record. Refused
    /// unless both see the ring of this version.
    #[serde(rename = "b")]
    Promise(#[serde(borrow)] &'a Bytes, WireVersion, u64),
    /// Accept the state that results from updates. Refused unless both see the ring of this version.
    #[serde(rename = "a")]
    Accept(#[serde(borrow)] &'a Bytes, WireProposal<'a>, u64),
    /// Like `Accept`, but the value is sent as its difference from the state with this stamp. This is the only operation in
    /// its frame. Refused with [`Refusal::OtherBase`] if another state is held.
    #[serde(rename = "C")]
    AcceptChange(
        #[serde(borrow)] &'a Bytes,
        #[serde(borrow)] WireProposal<'a>,
        Stamp,
        u64,
    ),
    /// The promise of this ballot for the key was not used, and will not be.
    #[serde(rename = "o")]
    Release(#[serde(borrow)] &'a Bytes, WireVersion),
    /// Promise no ballot for keys of these databases until the flush with this number arrives or a
    /// timeout has passed.
    #[serde(rename = "v")]
    Hold(u16, HoldWords),
    /// Flush everything in these databases that was written up to this version: the flush with this
    /// number.
    #[serde(rename = "z")]
    Flush(u16, WireVersion, HoldWords),
    /// Return the number of live values in this database, by partition.
    #[serde(rename = "n")]
    Count(u8),
    /// Deliver a message to the subscribers of this channel.
    #[serde(rename = "q")]
    Publish(#[serde(borrow)] &'a Bytes, #[serde(borrow)] &'a Bytes),
    /// Deliver a message to the subscribers of this sharded channel.
    #[serde(rename = "Q")]
    PublishSharded(#[serde(borrow)] &'a Bytes, #[serde(borrow)] &'a Bytes),
    /// Return the names of channels of this kind that match a pattern and have subscribers, after this name.
    #[serde(rename = "L")]
    Channels(
        ChannelKind,
        #[serde(borrow)] &'a Bytes,
        #[serde(borrow)] Option<&'a Bytes>,
    ),
    /// Return how many subscribers each of these channels has. They are encoded as a list.
    #[serde(rename = "S")]
    Subscribers(ChannelKind, #[serde(borrow)] &'a Bytes),
    /// Return a filter of the channels that have subscribers, and recall it when it is outdated. Since wire version 13.
    #[serde(rename = "si")]
    Interest,
    /// Drop the sender's filter of channels. Since wire version 13.
    #[serde(rename = "sw")]
    RecallInterest,
    /// Apply these updates to the key, in order, each once.
    #[serde(rename = "u")]
    Update(#[serde(borrow)] &'a Bytes, WireUpdates<'a>),
    /// Take part in a purge of tombstones. Since wire version 13.
    #[serde(rename = "X", borrow)]
    Purge(WirePurge<'a>),
    /// Drop records that the sender has evicted.
    #[serde(rename = "E", borrow)]
    Evict(WireEviction<'a>),
    /// Apply a record that a majority of the homes holds, if the replica holds none and its eviction floor is still
    /// this one. Otherwise like `Write`.
    #[serde(rename = "R")]
    Restore(
        #[serde(borrow)] &'a Bytes,
        #[serde(borrow)] WireRecord<'a>,
        WireVersion,
    ),
    /// Return how far the node is with the present change of the ring. If there is an epoch that it does not know, this
    /// is its encoded record.
    #[serde(rename = "N", borrow)]
    Ring(Option<&'a Bytes>),
    /// Promise to accept nothing older than this ballot for this epoch of the ring.
    #[serde(rename = "P")]
    RingPromise(u64, WireVersion),
    /// Accept a record for this epoch of the ring.
    #[serde(rename = "A")]
    RingAccept(u64, #[serde(borrow)] WireProposal<'a>),
    /// Return the state of a mergeable value. This is the only operation in its frame.
    #[serde(rename = "M")]
    State(#[serde(borrow)] &'a Bytes, #[serde(borrow)] StateWanted<'a>),
    /// Issue dots for a write of a mergeable value.
    #[serde(rename = "I")]
    Issue(#[serde(borrow)] &'a Bytes, DotsWanted),
    /// From a native client: describe the cluster. If the description has this hash, wait a moment for it to change.
    #[serde(rename = "D")]
    Describe(u64),
    /// From a native client: return the keys that have changed since this position, in the partitions whose bits are set.
    #[serde(rename = "W")]
    Changes(Option<LogPosition>, #[serde(borrow)] &'a Bytes),
    /// From a native client: pass operations on to another node.
    #[serde(rename = "Y", borrow)]
    Relay(WireRelay<'a>),
    /// What eviction knows of a key.
    #[serde(rename = "U", borrow)]
    Usage(&'a Bytes),
    /// Like `Write`, for a plain write that is not decided yet. It is refused while an update of the key is in progress or a
    /// transaction has locked it. Since [`ORDER_SINCE`].
    #[serde(rename = "O")]
    WriteOnce(#[serde(borrow)] &'a Bytes, #[serde(borrow)] WireRecord<'a>),
    /// Like `Promise`, but return the last lineage even if its record was replaced. Since [`ORDER_SINCE`].
    #[serde(rename = "B")]
    Prepare(#[serde(borrow)] &'a Bytes, WireVersion, u64),
    /// A notice from proposers of wire version 13, which is ignored.
    #[serde(rename = "F")]
    Decided(#[serde(borrow)] &'a Bytes, WireVersion),
    /// An encoded [`LeaseRequest`]. This is the last operation in its frame.
    /// Since [`LEASES_SINCE`].
    #[serde(rename = "G", borrow)]
    Lease(&'a Bytes),
    /// Reply when no recall is open for the keys with these hashes. This is the only operation in its frame. Since
    /// [`LEASES_SINCE`].
    #[serde(rename = "H", borrow)]
    AwaitRecalls(&'a Bytes),
    /// Like `AwaitRecalls`, but wait only for recalls of cached values. The caller follows the recalls of standing grants by
    /// [`HomeReports`]. Since [`STANDING_SINCE`].
    #[serde(rename = "Hc", borrow)]
    AwaitCopies(&'a Bytes),
    /// Recall the cached values of this key, which is about to be deleted. Since [`STANDING_SINCE`].
    #[serde(rename = "Hr", borrow)]
    RecallCopies(&'a Bytes),
    /// The keys with these hashes were read without asking this home. This is the only operation in its frame. Since
    /// [`LEASES_SINCE`].
    #[serde(rename = "T", borrow)]
    Touch(&'a Bytes),
    /// Confirm that no epoch after this one was accepted by the voter with this data directory. Since wire version 13.
    #[serde(rename = "J")]
    Permit(u64, u64),
    /// Like `Scan`, without the records that the caller has. Since wire version 13.
    #[serde(rename = "pd", borrow)]
    ScanDiffering(WireComparison<'a>),
    /// Answer `Differs` if writes of this partition since that time may be lost, otherwise `Kept`. Since wire version 13.
    #[serde(rename = "pl")]
    HasLost(PartitionId, HlcTime),
    /// Report a [`NodeCensus`]. This is the only operation in its frame. Since wire version 13.
    #[serde(rename = "K")]
    Census,
    /// Like `Census`, for a member that wants to stop: report a [`StopIntent`] too. Since [`STOP_CENSUS_SINCE`].
    #[serde(rename = "Ks")]
    StopCensus,
    /// Report statistics. This is the only operation in its frame. Since wire version 13.
    #[serde(rename = "sv")]
    Survey(SurveyTopic),
    /// Like `Publish`, with a number. `Released` is the answer if it has reached its subscribers by another way.
    #[serde(rename = "ms", borrow)]
    Message(WireMessage<'a>),
    /// An encoded request about the attachment of proxies. This is the only operation in its frame.
    #[serde(rename = "px", borrow)]
    Proxy(&'a Bytes),
    /// Put this encoded `Channels`, `Subscribers` or `Survey` to all proxies but the sender, and merge their answers. This is
    /// the only operation in its frame.
    #[serde(rename = "ga", borrow)]
    Gather(&'a Bytes),
    /// Like `Read`, but of a large value return only the replies to these encoded `Queries`.
    #[serde(rename = "rq")]
    Query(#[serde(borrow)] &'a Bytes, #[serde(borrow)] &'a Bytes),
    /// Like `Query`, even if that takes long. This is the only operation in its frame.
    #[serde(rename = "gq")]
    QueryLarge(#[serde(borrow)] &'a Bytes, #[serde(borrow)] &'a Bytes),
    /// Like `AcceptChange`, with a list of differences, each with the kind of its result.
    #[serde(rename = "Cs")]
    AcceptChanges(
        #[serde(borrow)] &'a Bytes,
        #[serde(borrow)] WireProposal<'a>,
        Stamp,
        u64,
    ),
    /// Return the keys that an encoded `KeysRequest` asks for. This is the only operation in its frame.
    #[serde(rename = "ls", borrow)]
    List(&'a Bytes),
    /// An encoded [`WatchRequest`]. This is the only operation in its frame.
    #[serde(rename = "wa", borrow)]
    Watch(&'a Bytes),
    /// Keep this encoded outcome of updates of a key for a few seconds, in case their proposer fails before it has replied.
    #[serde(rename = "kr")]
    KeepReplies(
        #[serde(borrow)] &'a Bytes,
        RepliesId,
        #[serde(borrow)] &'a Bytes,
    ),
    /// Return an outcome that was kept as `Updated`, or else `Released`. This is the only operation in its frame.
    #[serde(rename = "kf")]
    FetchReplies(#[serde(borrow)] &'a Bytes, RepliesId),
    /// A read that may be answered with [`Answer::Final`].
    #[serde(rename = "Z", borrow)]
    Final(FinalRead<'a>),
    /// Mark the response as if the keys with these hashes had been read. This is the only operation in its frame.
    #[serde(rename = "Hp", borrow)]
    Report(&'a Bytes),
    /// From a native client, which may send no `Lease`: an encoded list of [`SettledNotice`]. This is the only operation in its
    /// frame.
    #[serde(rename = "Hn", borrow)]
    Settled(&'a Bytes),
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
    /// The keys, four bytes each (little endian), or a filter.
    #[serde(borrow)]
    pub keys: &'a Bytes,
    /// `Some`: these keys stay, and all others of some partitions are dropped. A bit for each partition of the group, the
    /// number of records that are dropped, and the sum of their keys.
    pub all_but: Option<(u16, u32, u64)>,
    /// With `all_but`: `keys` is no list, but a filter (`store::KeyFilter`).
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
    /// The state that a home must hold to accept it. Only earlier versions name one.
    pub base: Option<Stamp>,
    /// A ballot that an earlier version wants promised in advance. It never is.
    next: Option<WireVersion>,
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
            base: None,
            next: None,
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
        Some(FrameReader::new(self.own?).read().unwrap_or(expired))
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
    /// The encoded changes.
    #[serde(borrow)]
    pub changes: &'a Bytes,
}

/// An encoded record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct WireRecord<'a> {
    version: WireVersion,
    /// The version of the expiry, if it differs from that of the value.
    expiry_version: Option<WireVersion>,
    expires_at: Option<Millis>,
    #[serde(borrow)]
    value: Option<&'a Bytes>,
    /// Hints that earlier versions stored on disk do not have this field and the next.
    #[serde(default)]
    covers: bool,
    #[serde(default)]
    kind: Kind,
    #[serde(default)]
    origin_age: u64,
    #[serde(default)]
    is_sloppy: bool,
}

/// An encoded expiry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireExpiry {
    version: WireVersion,
    at: Option<Millis>,
}

/// A replica's answer to one operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer<'a> {
    /// To `Read` and `HintedRead`: the record, or `None` if there is none.
    #[serde(rename = "r", borrow)]
    Record(Option<WireRecord<'a>>),
    /// To `Summary` and `HintedSummary`, and to reads if the response frame has no room for another
    /// value.
    #[serde(rename = "s")]
    Summary(Option<Summary>),
    /// To `Write` and `Hint`: applied or stored; what was there before.
    #[serde(rename = "a")]
    Applied(Prior),
    /// To `Write` and `Hint`: refused, because this is newer.
    #[serde(rename = "n")]
    Superseded(Prior),
    /// To `Expire` and `HintExpiry`: what is held now, and the previous expiry.
    #[serde(rename = "e")]
    Expiry(Option<Summary>, Option<Millis>),
    /// To `Expire` and `HintExpiry`: refused, because this is newer.
    #[serde(rename = "x")]
    ExpirySuperseded(Stamp),
    /// To `Ring`: the epoch by which the node acts, the number of its data directory, how many partitions it still has to
    /// copy, and how many hints it holds for nodes that are up.
    #[serde(rename = "N")]
    Ring(u64, u64, u32, u64),
    /// To `Members`: the encoded member table.
    #[serde(rename = "m", borrow)]
    Members(&'a Bytes),
    /// To `Keys`: this many keys and summaries in a row, and the key hash after which the next page
    /// starts, if there is one.
    #[serde(rename = "l")]
    Keys(u32, #[serde(borrow)] &'a Bytes, Option<u64>),
    /// To `Clock`: the clock of the machine, and the one agreed with other nodes.
    #[serde(rename = "k")]
    Clock(Millis, Millis),
    /// To `Compare` and `Symbols`: the number of states in the set, and coded symbols.
    #[serde(rename = "c")]
    Symbols(u64, #[serde(borrow)] &'a Bytes),
    /// To `States`: states, 16 bytes each, and whether there are more.
    #[serde(rename = "t")]
    States(#[serde(borrow)] &'a Bytes, bool),
    /// To `Scan` and `Fetch`: this many keys and records in a row, and the key hash after which the
    /// next page starts, if there is one.
    #[serde(rename = "p")]
    Page(u32, #[serde(borrow)] &'a Bytes, Option<u64>),
    /// To `Write`: refused, because the replica has promised to accept nothing older than this ballot.
    #[serde(rename = "b")]
    Promised(WireVersion),
    /// To `Promise`: promised. The record, its lineage if that is known, and the floor: the newest
    /// version about which nothing is known any more.
    #[serde(rename = "o")]
    Promise(
        #[serde(borrow)] Option<WireRecord<'a>>,
        #[serde(borrow)] Option<&'a Bytes>,
        WireVersion,
    ),
    /// To `Promise`, if the value is large: the same without it.
    #[serde(rename = "w")]
    PromiseLarge(Summary, #[serde(borrow)] Option<&'a Bytes>, WireVersion),
    /// To `Accept`: accepted. Only earlier versions send `true`, for a ballot that they promise in advance.
    #[serde(rename = "v")]
    Accepted(bool),
    /// To `Promise` and `Accept`: refused; a ballot must exceed this.
    #[serde(rename = "g")]
    Preempted(WireVersion),
    /// To `Release`, `Decided`, `Touch`, `Report`, `Settled`, and the recalls and waits of leases: done.
    #[serde(rename = "y")]
    Released,
    /// To `Hold`: no ballots are promised from now on. Nothing that the replica has accepted or
    /// promised so far is newer than this. The bits show the partitions of which it holds everything
    /// that it ever acknowledged.
    #[serde(rename = "h")]
    Held(HlcTime, #[serde(borrow)] &'a Bytes),
    /// To `Flush`: done, and no ballot was promised since `Hold`.
    #[serde(rename = "z")]
    Flushed,
    /// To `Count`: partitions and counts.
    #[serde(rename = "d", borrow)]
    Counts(&'a Bytes),
    /// To `Publish`: the number of subscribers that received it.
    #[serde(rename = "q")]
    Delivered(u32),
    /// To `Channels`: a list of names in order, and the name after which the next ones begin, if there are more.
    #[serde(rename = "L")]
    Channels(
        #[serde(borrow)] &'a Bytes,
        #[serde(borrow)] Option<&'a Bytes>,
    ),
    /// To `Subscribers`: a list of numbers.
    #[serde(rename = "S", borrow)]
    Subscribers(&'a Bytes),
    /// To `Interest`: the filter. To `RecallInterest`: empty.
    #[serde(rename = "si", borrow)]
    Interest(&'a Bytes),
    /// To `Update`: the outcome of each.
    #[serde(rename = "u", borrow)]
    Updated(&'a Bytes),
    /// To `Update`: not started, because the value has this many bytes, more than the coordinator knew.
    /// It must send them again with a timeout for that length.
    #[serde(rename = "i")]
    Larger(u64),
    /// To `Read`, `Summary`, `Expire` and their like: it holds nothing, but has evicted versions up to this one.
    #[serde(rename = "E")]
    Evicted(WireVersion),
    /// To `Promise`: promised. It holds nothing, but has evicted versions up to the second one. The first is the floor
    /// as in `Promise`.
    #[serde(rename = "O")]
    PromiseEvicted(WireVersion, WireVersion),
    /// To `Scan`, if records were evicted: the same as `Page`, and up to which version.
    #[serde(rename = "P")]
    PageOfRest(u32, #[serde(borrow)] &'a Bytes, Option<u64>, WireVersion),
    /// To `Scan`: the same as `PageOfRest`, and how to check and unpack its records.
    #[serde(rename = "Ps")]
    SealedPage(
        u32,
        #[serde(borrow)] &'a Bytes,
        Option<u64>,
        WireVersion,
        Seal,
    ),
    /// To `Purge`: up to which time the step holds, and a byte for each vote.
    #[serde(rename = "Pu")]
    Purge(HlcTime, #[serde(borrow)] &'a Bytes),
    /// To `Evict`: this many records were dropped.
    #[serde(rename = "D")]
    Dropped(u64),
    /// To `Evict`: no record was dropped, because the replica may use much more memory than the sender.
    #[serde(rename = "K")]
    Kept,
    /// To `Evict`: nothing was dropped, because the replica would drop other records than the sender. It needs a list.
    #[serde(rename = "X")]
    Differs,
    /// To `State`: the requested part, and the summary of the whole. `Evicted` is the answer if there is none, and `Larger`
    /// if the part is too long.
    #[serde(rename = "M")]
    State(#[serde(borrow)] &'a Bytes, Summary),
    /// To `Issue`.
    #[serde(rename = "I")]
    Issued(DotRange),
    /// To `Usage`.
    #[serde(rename = "Us")]
    Usage(Option<KeyUsage>),
    /// To `Describe`: the encoded description; empty if it has not changed. And the wall clock that the ring agrees on.
    #[serde(rename = "B")]
    Described(#[serde(borrow)] &'a Bytes, Millis),
    /// To `Changes`: the present position, and the hashes of the keys (eight bytes each, little endian) if they are known.
    #[serde(rename = "W")]
    Changes(LogPosition, #[serde(borrow)] Option<&'a Bytes>),
    /// To `Relay`: the response frame of the other node, if it has sent one.
    #[serde(rename = "Y", borrow)]
    Relayed(Option<&'a Bytes>),
    /// To `WriteOnce`: applied by a replica that is syncing, and may have lost a newer record.
    #[serde(rename = "A")]
    Stored,
    /// To `Prepare`: promised. The record, the last lineage, and without a record up to which version it has evicted.
    #[serde(rename = "R")]
    Prepared(
        #[serde(borrow)] Option<WireRecord<'a>>,
        #[serde(borrow)] WireLineage<'a>,
        WireVersion,
    ),
    /// To `Prepare`: promised. The value is large, and left out.
    #[serde(rename = "G")]
    PreparedLarge(Summary, #[serde(borrow)] WireLineage<'a>),
    /// To `Lease`: an encoded [`Renewed`].
    #[serde(rename = "H", borrow)]
    Renewed(&'a Bytes),
    /// To `Census`: an encoded [`NodeCensus`].
    #[serde(rename = "J", borrow)]
    Census(&'a Bytes),
    /// To `Survey`: the encoded report that the [`SurveyTopic`] names.
    #[serde(rename = "sv", borrow)]
    Survey(&'a Bytes),
    /// To `Proxy`: the encoded reply.
    #[serde(rename = "px", borrow)]
    Proxy(&'a Bytes),
    /// To `Gather` with a `Survey`: a list of proxies, each with its encoded report.
    #[serde(rename = "ga", borrow)]
    Surveys(&'a Bytes),
    /// To `Query`: the state, and the encoded replies. `None`: they take too long, and need `QueryLarge`.
    #[serde(rename = "rq")]
    Replies(Summary, #[serde(borrow)] Option<&'a Bytes>),
    /// To `List`: the encoded `ListedKeys`.
    #[serde(rename = "ls", borrow)]
    Listed(&'a Bytes),
    /// To `Watch`: the encoded [`WatchReply`].
    #[serde(rename = "wa", borrow)]
    Watch(&'a Bytes),
    /// To `Final`: no other home needs to be asked.
    #[serde(rename = "Z", borrow)]
    Final(FinalAnswer<'a>),
    /// To any operation: refused.
    #[serde(rename = "f")]
    Refused(Refusal),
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
        )
    }
}

/// What the receiver of a page needs to check and unpack its records.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seal {
    /// XXH3 of the records before compression, seeded with their number.
    pub digest: u64,
    /// The length of the records in bytes before compression, if they are compressed with Zstandard.
    pub unpacked_bytes: Option<u32>,
}

/// The number of a flush: the tag of its node, and that node's own number for it.
pub type HoldWords = (u64, u64);

/// The session key of a comparison.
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
            origin_age: record.origin_age,
            is_sloppy: record.is_sloppy,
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
            origin_age: record.origin_age,
            is_sloppy: record.is_sloppy,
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
