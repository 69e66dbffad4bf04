//! The messages with which homes agree to purge tombstones.

use serde::{Deserialize, Serialize};
use serde_bytes::Bytes;

use crate::model::{Epoch, HlcTime};

/// One step of a purge.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WirePurge<'a> {
    /// What is requested.
    pub step: PurgeStep,
    /// The version of the caller's ring. The step is refused unless both nodes see the stable ring of this version.
    pub ring: u64,
    /// No tombstone is newer than this.
    pub up_to: HlcTime,
    /// For each of at most [`PURGE_KEYS_MAX`], the hashes of its key and its stamp: eight bytes each, little endian.
    #[serde(borrow)]
    pub tombstones: &'a Bytes,
}

/// The steps of a purge, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PurgeStep {
    /// Store no more hints up to that time, and return up to which time there are none.
    #[serde(rename = "PageCheck")]
    BarHints,
    /// Return a vote on each tombstone.
    Vote,
    /// Remove the tombstones, from this digest epoch on.
    Remove(Epoch),
}

/// About a millisecond of work, and 64 KiB.
pub const PURGE_KEYS_MAX: usize = 4_096;
