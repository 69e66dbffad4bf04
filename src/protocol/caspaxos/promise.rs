//! What homes promise: for one round, and in advance for the next one.

use super::Lineage;
use crate::model::{Millis, Record, Stamp, Version};

/// What a home returns for a key with its promise.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Promise {
    /// The record that it holds.
    pub record: Option<Record>,
    /// The updates in that record.
    pub lineage: Lineage,
    /// If it holds nothing: it has evicted versions up to this one.
    pub floor: Version,
}

impl Promise {
    pub(super) fn stamp(&self) -> Option<Stamp> {
        self.record.as_ref().map(Record::stamp)
    }

    /// Everything written up to this version was flushed.
    pub fn on_flush(&mut self, up_to: Version) {
        let is_flushed = |record: &mut Record| record.version <= up_to;
        let is_gone = self.record.take_if(is_flushed).is_some();
        self.lineage.on_flush(up_to, is_gone);
    }
}

/// What the proposer of the last update knows: the state that a majority holds, and the next ballot, which this
/// majority has promised already.
#[derive(Debug, Clone)]
pub struct HeldPromise {
    pub(super) ballot: Version,
    pub(super) promise: Promise,
    pub(super) ring: u64,
}

impl HeldPromise {
    /// The ballot that is promised.
    #[must_use]
    pub const fn ballot(&self) -> Version {
        self.ballot
    }

    /// The ring whose homes have promised it.
    #[must_use]
    pub const fn ring(&self) -> u64 {
        self.ring
    }

    /// What the majority holds.
    #[must_use]
    pub fn stamp(&self) -> Option<Stamp> {
        self.promise.record.as_ref().map(Record::stamp)
    }

    /// When the state expires.
    #[must_use]
    pub fn expires_at(&self) -> Option<Millis> {
        self.promise.record.as_ref()?.expiry.at
    }

    /// Whether a flush up to this version removed the state. Then it is not known what homes hold.
    #[must_use]
    pub fn is_flushed(&self, up_to: Version) -> bool {
        let record = self.promise.record.as_ref();
        record.is_none_or(|record| record.version <= up_to)
    }
}
