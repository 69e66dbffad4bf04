//! Calls that keep the homes of a partition equal: comparisons, copies, evictions and purges.

use serde_bytes::Bytes;

use super::{Call, ReadReply, WriteReply};
use crate::model::{Epoch, HlcTime, PartitionId, Stamp, Version};
use crate::wire::{
    PageCheck, SessionWords, StateWords, WireComparison, WireEviction, WirePurge, WireRecord,
    WireVersion,
};

calls! {
    /// Requests coded symbols of a partition, and gets [none](CodedSymbols::none). For 0.4.0; goes in 0.6.0.
    Compare { partition: PartitionId, session: SessionWords, epoch: Epoch, count: u32 } -> CodedSymbols<'r>;
    /// Requests more symbols of a comparison that began before this node was upgraded. For 0.4.0; goes in 0.6.0.
    Symbols { session: SessionWords, from: u64, count: u32 } -> CodedSymbols<'r>;
    /// Return a page of the states of a partition's keys for a digest epoch, in order.
    States { partition: PartitionId, epoch: Epoch, after: Option<StateWords> } -> StatePage<'r>;
    /// Return the records whose key has this hash, if they are newer `than` this. With a stamp, they may be
    /// [stubs](crate::model::RecordRef::is_stub).
    Fetch { partition: PartitionId, hash: u64, than: Option<Stamp> } -> Fetched<'r>;
    /// Return the whole record behind a stub. This is the only operation in its frame.
    FetchLarge<'a> { key: &'a Bytes } -> ReadReply<'r>;
    /// Apply a record that a majority of the homes holds, if the replica holds none and its eviction `floor` is still this one.
    /// Otherwise like [`Write`](super::Write).
    Restore<'a> { key: &'a Bytes, record: WireRecord<'a>, floor: WireVersion } -> WriteReply;
    /// Return a page of a partition's records, in the order of their key hashes. Refused unless both see the ring of this version.
    Scan { partition: PartitionId, after: Option<u64>, ring: u64 } -> ScanReply<'r>;
}

/// Like [`Scan`], without the records that the caller has.
impl Call for WireComparison<'_> {
    type Reply<'r> = ScanReply<'r>;
}

/// Drop records that the sender has evicted.
impl Call for WireEviction<'_> {
    type Reply<'r> = EvictReply;
}

/// Take part in a purge of tombstones.
impl Call for WirePurge<'_> {
    type Reply<'r> = PurgeVotes<'r>;
}

replies! {
    /// The reply to a request for coded symbols. For 0.4.0; goes in 0.6.0.
    struct CodedSymbols<'r> { states: u64, symbols: &'r Bytes } = Symbols;
    /// States of 16 bytes each.
    struct StatePage<'r> { states: &'r Bytes, has_more: bool } = States;
    /// `count` keys and records in a row. There is never a `next` page.
    struct Fetched<'r> { count: u32, records: &'r Bytes, next: Option<u64> } = Page;

    /// `count` keys and records in a row, and the key hash after which the `next` page starts, if there is one.
    enum ScanReply<'r> {
        /// No record of the partition was evicted.
        Whole { count: u32, records: &'r Bytes, next: Option<u64> } = Page,
        /// Records were evicted up to the version `floor`.
        Rest { count: u32, records: &'r Bytes, next: Option<u64>, floor: Version } = PageOfRest,
        /// Like `Rest`, with a check by which to check and unpack the records.
        Checked { count: u32, records: &'r Bytes, next: Option<u64>, floor: Version, check: PageCheck } = CheckedPage,
    }

    /// What a home has done about the eviction of another.
    enum EvictReply {
        /// The home has dropped `count` records.
        Dropped { count: u64 } = Dropped,
        /// No record was dropped, because the home may use much more memory than the sender.
        Kept = Kept,
        /// No record was dropped, because the home would drop other records than the sender. It needs a list.
        NeedsList = Differs,
    }

    /// Up to which time the step of a purge holds, and a byte for each vote.
    struct PurgeVotes<'r> { up_to: HlcTime, votes: &'r Bytes } = Purge;
}

// For 0.4.0; goes in 0.6.0.
impl CodedSymbols<'_> {
    /// The reply without symbols, after which the caller requests the list of [`States`].
    #[must_use]
    pub fn none() -> Self {
        Self {
            states: 0,
            symbols: Bytes::new(&[]),
        }
    }
}
