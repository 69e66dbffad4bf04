//! The content version of a key, which `WATCH` and snapshot reads compare.
//!
//! Every write changes it, even one of the same value. A record that is only rewritten keeps it: for a lock, for an unlock
//! without a write, or because a read or a failed command had it accepted again. It is stored as the version of the expiry:
//! see [`Stamp::content`].
//!
//! Equal content versions of a key mean equal bytes, unless the key has expired.

use crate::{Reply, StepReply};
use quorate_core::model::{HlcTime, NodeTag, Stamp, Version};

/// What a read has found out about the history of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sighting {
    /// The content version; `None`: no write of the key is known.
    pub version: Option<Version>,
    /// Whether the key existed.
    pub is_live: bool,
}

/// Whether a key was neither written nor has expired between two reads.
#[must_use]
pub fn is_unchanged(seen: Sighting, now: Sighting) -> bool {
    if seen.is_live {
        return now == seen;
    }
    // Its tombstone may have been purged.
    now.version == seen.version || (now.version.is_none() && !now.is_live)
}

impl Reply {
    /// What the reply to a read or a lock says about the key; `None`: it is another reply.
    #[must_use]
    pub fn sighting(&self) -> Option<Sighting> {
        let (version, is_live) = if let Self::Seen(value, version) = self {
            (*version, value.is_some())
        } else {
            (self.omitted()?.stamp.content(), true)
        };
        Some(Sighting { version, is_live })
    }

    /// The summary that the reply carries in place of a long value.
    #[must_use]
    pub fn omitted(&self) -> Option<quorate_core::model::Summary> {
        if let Self::Step(StepReply::Omitted(summary)) = self {
            Some(**summary)
        } else {
            None
        }
    }
}

/// The content version of a key while a batch of changes is applied to it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct ContentVersion {
    /// The content version of the record before the batch.
    pub(crate) first: Option<Version>,
    /// The version of the resulting record.
    pub(super) ballot: Option<Version>,
    /// See [`State::keeping_content`](super::State::keeping_content).
    pub(super) is_kept: bool,
    /// How many new content versions the batch has needed. Writes share one unless a read comes between them.
    written: u32,
    /// The present content was written in this batch, and nobody knows its version yet.
    is_private: bool,
}

impl ContentVersion {
    pub(crate) fn new(first: Option<Version>) -> Self {
        Self {
            first,
            ..Self::default()
        }
    }

    pub(crate) fn on_write(&mut self) {
        self.written += u32::from(!self.is_private);
        self.is_private = true;
    }

    /// The version of the present content, for a reply.
    pub(crate) fn show(&mut self) -> Option<Version> {
        self.is_private = false;
        self.ballot.map_or(self.first, |ballot| self.under(ballot))
    }

    pub(crate) const fn is_written(&self) -> bool {
        self.written > 0
    }

    pub(super) const fn is_private(&self) -> bool {
        self.is_private
    }

    /// The stamp of a record with the present content.
    pub(super) fn stamp(&self, version: Version) -> Stamp {
        if !self.is_kept {
            return Stamp::fresh(version);
        }
        Stamp {
            value: version,
            expiry: self.under(version).unwrap_or_default().min(version),
        }
    }

    fn under(&self, ballot: Version) -> Option<Version> {
        match self.written {
            0 => self.first,
            1 if self.is_kept => Some(ballot),
            // Just below the ballot, and as unlikely to be another write's version as two nodes are to have one tag.
            written => Some(Version {
                hlc: HlcTime(ballot.hlc.0.saturating_sub(1)),
                node: NodeTag(ballot.node.0 ^ (u64::from(written) << 32)),
            }),
        }
    }
}
