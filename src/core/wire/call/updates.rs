//! Updates of one key: their way to a proposer, and the votes of its homes. A vote is refused unless both sides see the ring of
//! the version `ring`.

use serde_bytes::Bytes;

use super::Noted;
use crate::model::{HlcTime, PartitionId, Stamp, Summary, TransactionId, Version};
use crate::wire::{RepliesId, WireLineage, WireProposal, WireRecord, WireUpdates, WireVersion};

calls! {
    /// Apply these updates to the key, in order, each once.
    Update<'a> { key: &'a Bytes, updates: WireUpdates<'a> } -> UpdateReply<'r>;

    /// Promise to accept nothing older than this ballot for the key. Return its record, and the last lineage even if the record of
    /// that was replaced.
    Prepare<'a> { key: &'a Bytes, ballot: WireVersion, ring: u64 } -> PrepareReply<'r>;
    /// Accept the state that results from updates.
    Accept<'a> { key: &'a Bytes, proposal: WireProposal<'a>, ring: u64 } -> AcceptReply;
    /// Like [`Accept`], but the value is sent as its difference from the state `base`. This is the only operation in its frame.
    /// Refused with `OtherBase` if another state is held.
    AcceptChange<'a> { key: &'a Bytes, proposal: WireProposal<'a>, base: Stamp, ring: u64 } -> AcceptReply;
    /// Like [`AcceptChange`], with a list of differences, each with the kind of its result.
    AcceptChanges<'a> { key: &'a Bytes, proposal: WireProposal<'a>, base: Stamp, ring: u64 } -> AcceptReply;
    /// The promise of this ballot for the key was not used, and will not be.
    Release<'a> { key: &'a Bytes, ballot: WireVersion } -> Noted;

    /// Keep this encoded outcome of updates for a few seconds, in case their proposer fails before it has replied.
    KeepReplies<'a> { key: &'a Bytes, id: RepliesId, outcome: &'a Bytes } -> RepliesKept;
    /// Return an outcome that was kept. This is the only operation in its frame.
    FetchReplies<'a> { key: &'a Bytes, id: RepliesId } -> KeptOutcome<'r>;
    /// Reply whether writes of this partition since that time may be lost.
    HasLost { partition: PartitionId, since: HlcTime } -> Loss;

    /// Run the transaction of this encoded `ForwardedTransaction`. This is the only operation in its frame.
    Run<'a> { forwarded: &'a Bytes } -> Ran<'r>;
    /// End this term, and reply when its keys are unlocked. Then leave them to others for so many microseconds. This is the only
    /// operation in its frame.
    EndTerm { id: TransactionId, gap_us: u32 } -> Noted;
}

replies! {
    /// What a proposer has done with updates.
    enum UpdateReply<'r> {
        /// The encoded `Updated`.
        Ended { outcome: &'r Bytes } = Updated,
        /// The updates were not started, because the value has this many bytes, more than the coordinator knew. It must send them
        /// again with a timeout for that length.
        Larger { bytes: u64 } = Larger,
    }

    /// The vote on a [`Prepare`].
    enum PrepareReply<'r> {
        /// The ballot is promised. Without a record, the home has `evicted` versions up to that one.
        Promised { record: Option<WireRecord<'r>>, lineage: WireLineage<'r>, evicted: Version } = Prepared,
        /// The ballot is promised. The value is large, and left out.
        Large { held: Summary, lineage: WireLineage<'r> } = PreparedLarge,
        /// A ballot must exceed this one.
        Preempted { by: Version } = Preempted,
    }


    /// The vote on a proposal.
    enum AcceptReply {
        /// The proposal is accepted. `promises_next` is always false, and only keeps the encoding.
        Accepted { promises_next: bool } = Accepted,
        /// A ballot must exceed this one.
        Preempted { by: Version } = Preempted,
    }

    /// The encoded `Served`.
    struct Ran<'r> { outcome: &'r Bytes } = Updated;

    /// The home keeps the outcome.
    struct RepliesKept = Released;

    /// What a home has kept of some updates.
    enum KeptOutcome<'r> {
        /// The encoded `Updated`.
        Found { outcome: &'r Bytes } = Updated,
        /// The home has no such outcome.
        Missing = Released,
    }

    /// Whether a home may have lost writes.
    enum Loss {
        /// Some writes may be lost.
        Possible = Differs,
        /// The home has all that it acknowledged.
        Impossible = Kept,
    }
}
