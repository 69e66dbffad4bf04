//! Updates that one coordinator sends together, and their outcome.

use serde::{Deserialize, Serialize};

use super::lineage::{UpdateId, are_always_recorded};
use crate::QuorumNotMet;
use quorate_command::{Change, Reply};
use quorate_core::model::{HlcTime, Version};
use quorate_core::wire::Refusal;

/// Updates that one coordinator sent together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Updates {
    /// Identifies the updates, so that none is applied twice.
    pub id: UpdateId,
    /// When the updates began: no node had them before.
    pub begun: HlcTime,
    /// A home that received the updates before may have applied them, or may still do so.
    pub is_open: bool,
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// The memory that their coordinator has for a reply. `None`: as much as the proposer.
    pub reply_bytes: Option<usize>,
    /// The replies to the updates in the results that this node has proposed without success, by the time of the ballot. A
    /// lineage has no room for long replies.
    pub proposed: Vec<(HlcTime, Vec<Reply>)>,
}

/// The outcome of [`Updates`]. The names of its variants are a part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Updated {
    /// The first updates were applied, as many as there are replies: at least one. The others were not started,
    /// because the replies to these are long.
    #[serde(rename = "Made")]
    Applied(Vec<Reply>),
    /// The given number of updates were applied, but their replies are no longer known. The others were not started.
    Lost(u32),
    /// The updates were not applied and will not be.
    #[serde(rename = "NotMade")]
    NotApplied(QuorumNotMet),
    /// The updates may have been applied, or may still be.
    Unknown,
    /// The updates were not applied in this attempt. It is no longer known whether an earlier attempt applied them.
    TooOld,
}

impl Updated {
    /// The outcome of updates that were refused before they were even started.
    #[must_use]
    pub const fn refused(refusal: Refusal) -> Self {
        Self::NotApplied(QuorumNotMet {
            need: 1,
            got: 0,
            refusal: Some(refusal),
        })
    }
}

impl Updates {
    /// Whether only this node may know the replies in a result that can still be decided.
    #[must_use]
    pub fn has_unrecorded_replies(&self) -> bool {
        self.proposed
            .iter()
            .any(|(_, replies)| !are_always_recorded(replies))
    }

    /// Whether a ballot is new enough for these updates.
    pub(super) fn are_before(&self, ballot: Version) -> bool {
        let is_after =
            |change: &Change| matches!(change, Change::Plain(write) if write.tried > Some(ballot));
        self.begun <= ballot.hlc && !self.changes.iter().any(is_after)
    }
}
