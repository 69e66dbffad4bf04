//! The saved copy of one partition while it is compared with other homes, and the result of merging them. Pure.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::buckets::Buckets;
use super::received_pages::PageContent;
use super::record_pages::RecordPage;
use crate::image::{CopyStanding, RecordSet, SavedRecord};
use quorate_core::model::{KeyHasher, Mergeable, Millis, NodeTag, PartitionId, Version};
use quorate_store::{KeyState, ScanSlice};

pub(super) struct SealedCopy {
    pub(super) partition: PartitionId,
    pub(super) buckets: Buckets,
    own: RecordSet,
    states: Vec<KeyState>,
    /// The homes that are still to be asked; the last one is being asked.
    homes: Vec<NodeTag>,
    pub(super) standing: CopyStanding,
    /// How many homes must be *intact*: complete or sealed.
    need: usize,
    has_silent: bool,
    receiving: Receiving,
    /// For each home that has answered: its records that differ from this node's, and the ascending hashes of its other records.
    answers: BTreeMap<NodeTag, (RecordSet, Vec<u64>)>,
    intact: BTreeSet<NodeTag>,
}

#[derive(Default)]
struct Receiving {
    after: Option<u64>,
    differing: Vec<u8>,
    common: Vec<u64>,
    floor: Version,
    has_gaps: bool,
}

/// What to do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SealStep {
    Ask(NodeTag),
    Restore,
    /// A home that has not answered may be intact.
    Wait,
    /// The copy only saves downloads. An image has too few intact homes, so a delete may be on none of them; or a trailing log
    /// is not needed.
    Unseal,
}

impl SealedCopy {
    pub(super) fn new(
        partition: PartitionId,
        own: RecordSet,
        standing: CopyStanding,
        homes: Vec<NodeTag>,
        need: usize,
        now: Millis,
    ) -> Self {
        let states = own.states();
        let mut buckets = Buckets::new(&states, own.bytes(), now);
        buckets.is_sealed = true;
        Self {
            partition,
            buckets,
            own,
            states,
            homes,
            standing,
            need,
            has_silent: false,
            receiving: Receiving::default(),
            answers: BTreeMap::new(),
            intact: BTreeSet::new(),
        }
    }

    pub(super) fn next(&self) -> SealStep {
        match self.homes.last() {
            _ if self.has_enough() && self.standing == CopyStanding::Trailing => SealStep::Unseal,
            _ if self.has_enough() => SealStep::Restore,
            Some(home) => SealStep::Ask(*home),
            None if self.has_silent => SealStep::Wait,
            None if self.standing == CopyStanding::Image => SealStep::Unseal,
            // All homes have answered, and together they have all that is left.
            None => SealStep::Restore,
        }
    }

    fn has_enough(&self) -> bool {
        self.intact.len() + usize::from(self.standing != CopyStanding::Trailing) >= self.need
    }

    pub(super) const fn slice(&self) -> ScanSlice {
        ScanSlice {
            partition: self.partition,
            after: self.receiving.after,
        }
    }

    /// The home that is being asked gives no usable answer.
    pub(super) fn on_silence(&mut self) {
        self.homes.pop();
        self.receiving = Receiving::default();
        self.has_silent = true;
    }

    pub(super) fn on_page(&mut self, page: RecordPage, hasher: KeyHasher) {
        if self.take(page, hasher).is_none() {
            self.on_silence();
        }
    }

    fn take(&mut self, page: RecordPage, hasher: KeyHasher) -> Option<()> {
        let page = page.open().ok()?;
        let content = PageContent::of(&page, self.slice(), hasher).ok()?;
        let (equal, is_intact) = content.compared?;
        let mut got = std::mem::take(&mut self.receiving);
        for (_, saved) in content.records {
            saved.write(&mut got.differing);
        }
        got.common.extend(
            self.buckets
                .common(equal, &self.states, got.after, page.next),
        );
        got.after = page.next;
        got.floor = got.floor.max(page.floor);
        got.has_gaps |= !is_intact;
        if got.has_gaps && self.standing == CopyStanding::Image {
            self.homes.pop();
        } else if page.next.is_some() {
            self.receiving = got;
        } else {
            let differing = RecordSet::new(got.differing, got.floor, hasher)?;
            let home = self.homes.pop()?;
            self.answers.insert(home, (differing, got.common));
            self.intact.extend((!got.has_gaps).then_some(home));
        }
        Some(())
    }

    /// The records to store, by the hashes of their keys, and the newest of a key first: an older one must never show.
    ///
    /// A record is left out if some copy lacks its key and may have evicted it, or the tombstone that has replaced it.
    pub(super) fn merged(&self, is_exempt: impl Fn(&[u8]) -> bool) -> Vec<(u64, SavedRecord<'_>)> {
        let copies = Vec::from_iter(self.copies());
        let is_evicted = |hash: u64, SavedRecord { key, record, .. }: SavedRecord<'_>| {
            let is_below = |floor: Version| {
                record.version <= floor
                    || (record.kind.is_mergeable()
                        && floor > Version::default()
                        && record
                            .value
                            .is_some_and(|state| Mergeable::is_value_older_than(state, floor.hlc)))
            };
            copies.iter().any(|(copy, common)| {
                is_below(copy.floor) && !copy.has(hash) && common.binary_search(&hash).is_err()
            }) && !is_exempt(key)
        };
        let mut all = Vec::with_capacity(self.states.len());
        for (copy, _) in &copies {
            all.extend(
                copy.records()
                    .map(|(state, saved)| (state.hash, saved))
                    .filter(|(hash, saved)| !is_evicted(*hash, *saved)),
            );
        }
        all.sort_by_key(|(hash, saved)| (*hash, Reverse(saved.record.stamp())));
        all
    }

    /// The eviction floor of the result.
    pub(super) fn floor(&self) -> Version {
        self.copies()
            .map(|(copy, _)| copy.floor)
            .max()
            .unwrap_or_default()
    }

    fn copies(&self) -> impl Iterator<Item = (&RecordSet, &[u64])> {
        self.answers
            .iter()
            .filter(|(home, _)| !self.has_enough() || self.intact.contains(home))
            .map(|(_, (copy, common))| (copy, &common[..]))
            .chain([(&self.own, &[][..])])
    }
}
