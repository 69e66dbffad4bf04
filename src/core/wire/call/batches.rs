//! Batches: writes of several keys that take effect at one instant. Each call is the only operation in its frame.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::model::{TransactionId, Version};
use crate::wire::WireRecord;

calls! {
    /// Pin these keys, all or none. `keys` is one encoded [`BatchKey`] for each of the packed `hashes`. If the batch `offers` its
    /// ballot as the version of its records, that has the encoded home sets of all its keys, and the reply is a vote.
    Pin<'a> {
        id: TransactionId,
        ballot: Version,
        ring: u64,
        patience_ms: u32,
        hashes: &'a Bytes,
        keys: &'a Bytes,
        offers: Option<&'a Bytes>,
    } -> BatchReply<'r>;
    /// Vote on this version for the keys that were pinned without an offer. `records` is one encoded optional record for each.
    Offer<'a> { id: TransactionId, version: Version, sets: &'a Bytes, records: &'a Bytes } -> BatchReply<'r>;
    /// End a batch, and never pin for it again. The packed `hashes` are those of the keys that it writes.
    Unpin<'a> { id: TransactionId, ballot: Version, end: BatchEnd, hashes: &'a Bytes } -> BatchReply<'r>;
    /// Reply with the vote on this offer. Without one so far, it is no.
    Poll<'a> { id: TransactionId, version: Version, sets: &'a Bytes } -> BatchReply<'r>;
}

replies! {
    /// What a home has done for a batch.
    enum BatchReply<'r> {
        /// The home has done it. What it has `found` depends on the request.
        Done { found: &'r Bytes } = Updated,
        /// The home has not done it, and never will.
        Declined = Differs,
        /// Like `Declined`, because a transaction has locked a key.
        Locked = Kept,
    }
}

/// A key of a [`Pin`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BatchKey<'a> {
    /// The key.
    #[serde(borrow)]
    pub key: &'a Bytes,
    /// The batch only reads the key. It gets no pin, but must be unchanged when the offer comes.
    pub is_read: bool,
    /// The reply is to have the value, unless that is large.
    pub wants_value: bool,
    /// What the batch writes, if that is known already.
    #[serde(borrow)]
    pub record: Option<WireRecord<'a>>,
}

/// How a batch ends on a home.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum BatchEnd {
    /// The batch is committed. Done if the home has stored its records.
    #[serde(rename = "c")]
    Commit,
    /// The batch is aborted.
    #[serde(rename = "a")]
    Abort,
    /// The coordinator gives up. Done if the home's vote is no from now on: a yes that was polled cannot change.
    #[serde(rename = "w")]
    Withdraw,
}
