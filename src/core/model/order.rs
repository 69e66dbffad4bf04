//! What distinguishes plain writes from updates of a key, and what a home knows of past updates.

use serde::{Deserialize, Serialize};

use super::{Millis, NodeTag, Stamp, Version};

/// Which results of updates the lineage of a home covers.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LineageScope {
    /// The ballot of the result that the lineage belongs to; `None`: the home has no lineage of the key.
    pub ballot: Option<Version>,
    /// The home has never held the result of a newer ballot than this.
    pub newest: Version,
    /// Another proposer has an open promise there.
    pub has_rival: bool,
}

/// What a home has found when it promised a ballot to itself. Another home that has nothing to add can promise the ballot and
/// accept its result in one step.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnPromise {
    /// The state that the updates were applied to.
    pub held: Option<Stamp>,
    /// When the state in `held` expires, if the updates treated it as live.
    pub expires_at: Option<Millis>,
    /// Up to this version, the key was taken as evicted or flushed.
    pub floor: Version,
    /// The lineage accounts for results up to this ballot.
    pub results: Version,
    /// See [`Flushes::digest`](super::Flushes::digest).
    pub flushes: u64,
}

impl OwnPromise {
    /// Whether expiry and flushes have left the state as it was found.
    #[must_use]
    pub fn is_current(&self, now: Millis, flushes: u64) -> bool {
        self.flushes == flushes && self.expires_at.is_none_or(|at| now < at)
    }
}

impl NodeTag {
    /// The writer of a version that only stands for a time.
    pub const NO_WRITER: Self = Self(0);

    /// The tag for this writer's plain writes that are sent once, and become updates unless a majority accepts them.
    #[must_use]
    pub const fn of_writes_sent_once(self) -> Self {
        Self(self.of_plain_writes().0 | 2)
    }

    /// The tag for this writer's batches that compute their values. They are ordered as plain writes are.
    #[must_use]
    pub const fn of_computing_batches(self) -> Self {
        // So many bits that hardly any other writer has them by chance.
        Self(self.0 & !0xffff | 0xba7c)
    }
}

impl Version {
    /// Whether this version comes from a plain write that is sent once: see [`NodeTag::of_writes_sent_once`].
    #[must_use]
    pub const fn is_sent_once(self) -> bool {
        self.node.0 == self.node.of_writes_sent_once().0
    }

    /// Whether this version comes from an update, or from a batch with one.
    #[must_use]
    pub const fn is_computed(self) -> bool {
        !self.is_plain() || self.node.0 == self.node.of_computing_batches().0
    }

    /// Whether the writer of this version may still be counting the homes that have accepted it.
    ///
    /// Until a majority holds such a record, it must not be copied: it could become visible although its writer sees it
    /// refused, and writes it again.
    #[must_use]
    pub const fn may_be_in_progress(self, now: Millis, age_ms_max: u64) -> bool {
        (self.is_sent_once() || !self.is_plain())
            && now.0.saturating_sub(self.hlc.millis().0) < age_ms_max
    }
}
