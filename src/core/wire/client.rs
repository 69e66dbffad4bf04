//! What native clients send in addition to operations on keys.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::model::NodeTag;

/// Operations for a node that the client cannot reach.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireRelay<'a> {
    /// The node to which the operations are relayed.
    pub to: NodeTag,
    /// Whether the operations or their answers may be large.
    pub is_large: bool,
    /// The number of operations.
    pub count: u32,
    /// The encoded operations.
    #[serde(borrow)]
    pub operations: &'a Bytes,
}

/// A position in a node's log of changed keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPosition {
    /// Differs between two starts of the node.
    pub log: u64,
    /// How many changes come before this position.
    pub changes: u64,
}
