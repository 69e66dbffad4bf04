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
    /// Their identity.
    pub id: UpdateId,
    /// When they began: no node had them before.
    pub begun: HlcTime,
    /// A home that received them before may have applied them, or may still do so.
    pub is_open: bool,
    /// The changes, in order.
    pub changes: Vec<Change>,
    /// Their replies in the results that this node has proposed without success, by the time of the ballot. A lineage has
    /// no room for long ones.
    pub proposed: Vec<(HlcTime, Vec<Reply>)>,
}

/// The outcome of [`Updates`]. The names of its variants are a part of the wire format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Updated {
    /// The first of them were applied, as many as there are replies: at least one. The others were not started,
    /// because the replies to these are long.
    #[serde(rename = "Made")]
    Applied(Vec<Reply>),
    /// This many of them were applied, but their replies are no longer known. The others were not started.
    Lost(u32),
    /// They were not applied and will not be.
    #[serde(rename = "NotMade")]
    NotApplied(QuorumNotMet),
    /// They may have been applied, or may still be.
    Unknown,
    /// They were not applied in this attempt. It is no longer known whether an earlier one applied them.
    TooOld,
}

impl Updated {
    /// They were not even started.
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

    /// Whether they are plain writes, which have another way to succeed if too few homes vote.
    #[must_use]
    pub fn are_plain_writes(&self) -> bool {
        self.changes
            .iter()
            .all(|change| matches!(change, Change::Plain(_)))
    }

    /// Whether a ballot is new enough for them.
    pub(super) fn are_before(&self, ballot: Version) -> bool {
        let is_after =
            |change: &Change| matches!(change, Change::Plain(write) if write.tried > Some(ballot));
        self.begun <= ballot.hlc && !self.changes.iter().any(is_after)
    }
}
