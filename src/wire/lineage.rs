//! The lineage that a home returns with a promise.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::model::LineageScope;

/// The lineage of the last result that a home has accepted for a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireLineage<'a> {
    /// Empty if there is none.
    #[serde(borrow)]
    pub encoded: &'a Bytes,
    /// Which results it covers.
    pub scope: LineageScope,
}
