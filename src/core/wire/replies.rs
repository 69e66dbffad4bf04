//! Replies to updates that are too long for a lineage.

use serde::{Deserialize, Serialize};

use crate::model::{HlcTime, NodeTag};

/// Names the replies that one result has for the updates of one coordinator.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepliesId {
    /// See [`WireUpdates::coordinator`](super::WireUpdates::coordinator).
    pub coordinator: NodeTag,
    /// See [`WireUpdates::sequence`](super::WireUpdates::sequence).
    pub sequence: u64,
    /// The time of the ballot under which the updates were applied.
    pub at: HlcTime,
}
