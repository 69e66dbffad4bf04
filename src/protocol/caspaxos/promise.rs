//! What homes return with their promises.

use super::Lineage;
use quorate_core::model::{Record, Stamp, Version};

/// What a home returns for a key with its promise.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Promise {
    /// The record that the home holds.
    pub record: Option<Record>,
    /// The updates in that record.
    pub lineage: Lineage,
    /// If the home holds no record: the version up to which it has evicted records.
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
