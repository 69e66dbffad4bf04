//! Calls about the epochs of the ring.

use serde_bytes::Bytes;

use super::AcceptReply;
use crate::model::Version;
use crate::wire::{WireProposal, WireRecord, WireVersion};

calls! {
    /// Return how far the node is with the present change of the ring. `news` is the encoded record of an epoch that it does not know.
    Ring<'a> { news: Option<&'a Bytes> } -> Progress;
    /// Promise to accept nothing older than this ballot for an epoch.
    RingPromise { epoch: u64, ballot: WireVersion } -> RingPromiseReply<'r>;
    /// Accept a record for an epoch.
    RingAccept<'a> { epoch: u64, proposal: WireProposal<'a> } -> AcceptReply;
    /// Confirm that no epoch after this one was accepted by the voter with the data directory `disk`.
    Permit { epoch: u64, disk: u64 } -> Confirmed;
    /// Return a [`NodeCensus`](crate::wire::NodeCensus). This is the only operation in its frame.
    Census -> CensusReport<'r>;
    /// Like [`Census`], for a member that wants to stop: return a pair of that and a [`StopIntent`](crate::wire::StopIntent).
    StopCensus -> CensusReport<'r>;

    /// Like [`Census`]: return the state of the write log, and how the last run has ended.
    LogCensus -> CensusReport<'r>;
    /// Like [`Census`]: return a [`LoanCensus`](crate::wire::LoanCensus).
    LoanCensus -> CensusReport<'r>;

    /// Take part in a backup of one moment. The request and the reply are encoded.
    Moment<'a> { request: &'a Bytes } -> CensusReport<'r>;
}

replies! {
    /// The vote on a [`RingPromise`].
    enum RingPromiseReply<'r> {
        /// The ballot is promised, and `record` is the last proposal that the voter has accepted, with its `lineage`.
        Promised { record: Option<WireRecord<'r>>, lineage: Option<&'r Bytes>, floor: Version } = Promise,
        /// A ballot must exceed this one.
        Preempted { by: Version } = Preempted,
    }

    /// The epoch by which a node acts, the number of its data directory, how many partitions it still has to copy, and how many
    /// hints it holds for nodes that are up.
    struct Progress { epoch: u64, disk: u64, missing: u32, hints: u64 } = Ring;
    /// The voter has accepted no later epoch.
    struct Confirmed = Released;
    /// The encoded census.
    struct CensusReport<'r> { encoded: &'r Bytes } = Census;
}
