//! How much a key is used, as far as eviction knows.

use serde::{Deserialize, Serialize};

use super::{Millis, Summary};

/// What eviction knows of a record. There is no time of access: it would cost four bytes per key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUsage {
    /// The record.
    pub summary: Summary,
    /// Whether the key was requested recently. Each time eviction examines the record, one request is forgotten.
    pub is_used: bool,
    /// Eviction has found it used, and has kept it.
    pub is_main: bool,
}

impl KeyUsage {
    /// Combines what two homes know. Each sees only some of the reads.
    #[must_use]
    pub fn combined(self, other: Self) -> Self {
        Self {
            summary: std::cmp::max_by_key(self.summary, other.summary, |summary| summary.stamp),
            is_used: self.is_used || other.is_used,
            is_main: self.is_main || other.is_main,
        }
    }

    /// For `OBJECT IDLETIME`: 0 if the key is in use, and otherwise the seconds since it was written.
    #[must_use]
    pub fn idle_seconds(&self, now: Millis) -> u64 {
        if self.is_used {
            return 0;
        }
        now.0
            .saturating_sub(self.summary.stamp.newest().hlc.millis().0)
            / 1000
    }

    /// For `OBJECT FREQ` of a key with few requests: from 0 (evicted first) to 3.
    #[must_use]
    pub fn frequency(&self) -> u64 {
        u64::from(self.is_used) + 2 * u64::from(self.is_main)
    }
}
