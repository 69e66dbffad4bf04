//! A request for the records in which two replicas of a partition differ.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::model::{Millis, PartitionId};

/// The argument of [`Operation::ScanDiffering`](super::Operation::ScanDiffering).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WireComparison<'a> {
    /// The partition.
    pub partition: PartitionId,
    /// Only keys with a greater hash.
    pub after: Option<u64>,
    /// The version of the caller's ring. The request is refused unless the receiver sees the same version.
    pub ring: u64,
    /// The caller's replica is sealed. The caller wants records only from a complete or a sealed replica.
    pub is_sealed: bool,
    /// Records that have ended by then are in no sum.
    pub horizon: Millis,
    /// The sum of the caller's records in each bucket of keys: eight bytes each, little endian.
    #[serde(borrow)]
    pub sums: &'a Bytes,
}
