//! What native clients send in addition to operations on keys, and what they may not send.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use super::Operation;
use crate::model::NodeTag;

/// Operations for a node that the client cannot reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireRelay<'a> {
    /// That node.
    pub to: NodeTag,
    /// They or their answers may be large.
    pub is_large: bool,
    /// How many there are.
    pub count: u32,
    /// Their encoding.
    #[serde(borrow)]
    pub operations: &'a Bytes,
}

/// A position in a node's log of changed keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// Differs between two starts of the node.
    pub log: u64,
    /// How many changes come before it.
    pub changes: u64,
}

impl Operation<'_> {
    /// Whether a replica carries it out for a native client.
    #[must_use]
    pub const fn is_for_clients(&self) -> bool {
        match self {
            Self::Read(..)
            | Self::ReadLarge(..)
            | Self::Summary(..)
            | Self::Write(..)
            | Self::Expire(..)
            | Self::Hint(..)
            | Self::HintExpiry(..)
            | Self::HintedRead(..)
            | Self::HintedReadLarge(..)
            | Self::HintedSummary(..)
            | Self::Promise(..)
            | Self::Prepare(..)
            | Self::Decided(..)
            | Self::WriteOnce(..)
            | Self::Accept(..)
            | Self::AcceptChange(..)
            | Self::Release(..)
            | Self::Update(..)
            | Self::State(..)
            | Self::Issue(..)
            | Self::Keys(..)
            | Self::AwaitRecalls(..)
            | Self::Touch(..)
            | Self::Publish(..)
            | Self::PublishSharded(..) => true,
            Self::Members
            | Self::Clock
            | Self::Scan(..)
            | Self::ScanDiffering(_)
            | Self::HasLost(..)
            | Self::Compare(..)
            | Self::Symbols(..)
            | Self::States(..)
            | Self::Fetch(..)
            | Self::Hold(..)
            | Self::Flush(..)
            | Self::Count(..)
            | Self::Usage(..)
            | Self::Lease(..)
            | Self::Permit(..)
            | Self::Census
            | Self::Survey(_)
            | Self::Channels(..)
            | Self::Subscribers(..)
            | Self::Interest
            | Self::RecallInterest
            | Self::Evict(..)
            | Self::Purge(_)
            | Self::Restore(..)
            | Self::Ring(..)
            | Self::RingPromise(..)
            | Self::RingAccept(..) => false,
            // These are not for a replica, and each is the only operation in its frame.
            Self::Describe(_) | Self::Changes(..) | Self::Relay(_) => false,
        }
    }
}
