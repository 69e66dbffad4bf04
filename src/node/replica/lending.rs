//! This replica's part in loans: what it has of the partitions that it keeps, and which of their keys it knows.
//!
//! The records of a loan share the store with those of the homes, and differ from them by their versions alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use super::Replica;
use quorate_core::model::{HashedKey, Millis, NodeTag, PartitionId, RecordRef, Version};
use quorate_core::ring::{Loan, LoanStage};
use quorate_core::wire::{Keeping, Refusal};
use quorate_env::give_way;
use quorate_store::Store;

/// The lent partitions.
#[derive(Debug, Default)]
pub struct Lending {
    has_any: AtomicBool,
    partitions: RwLock<BTreeMap<PartitionId, Lent>>,
    /// The memory of the kept keys that were set in loans: as last measured, plus about that of the new ones since.
    new_bytes: AtomicU64,
}

/// One lent partition, as this node knows it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lent {
    /// See [`Loan::stage`].
    pub stage: LoanStage,
    /// See [`Loan::changed_in`].
    pub changed_in: u64,
    /// See [`Loan::opened_in`].
    pub opened_in: u64,
    /// Only later versions belong to the loan.
    pub since: Version,
    /// `None`: this node is no keeper.
    pub keeping: Option<Keeping>,
    /// As a home, this node has copied from the keepers in the present stage.
    pub is_copied: bool,
}

impl Lent {
    /// Whether this node answers for the partition.
    fn serves(self) -> bool {
        self.stage == LoanStage::Lent && self.keeping == Some(Keeping::Complete)
    }

    /// Whether others may copy from this node as a keeper. The homes need all that it has acknowledged.
    pub(super) fn is_source(self) -> bool {
        let least = match self.stage {
            LoanStage::Returning => Keeping::Complete,
            LoanStage::Closing | LoanStage::Lent => Keeping::Saved,
        };
        self.keeping >= Some(least)
    }
}

impl Lending {
    /// The state of a partition, if it is lent.
    #[inline]
    pub fn of(&self, partition: PartitionId) -> Option<Lent> {
        self.has_any
            .load(Ordering::Acquire)
            .then(|| self.read().get(&partition).copied())?
    }

    /// The states of all lent partitions.
    pub fn all(&self) -> BTreeMap<PartitionId, Lent> {
        self.read().clone()
    }

    /// Whether this node is a keeper of a partition.
    pub fn keeps(&self, partition: PartitionId) -> bool {
        self.of(partition)
            .is_some_and(|lent| lent.keeping.is_some())
    }

    /// Notes that this node has at least so much of a partition, unless that is in another loan by now.
    pub fn raise(&self, partition: PartitionId, opened_in: u64, keeping: Keeping) {
        let mut partitions = self.write();
        let lent = partitions
            .get_mut(&partition)
            .filter(|lent| lent.opened_in == opened_in);
        if let Some(held) = lent.and_then(|lent| lent.keeping.as_mut()) {
            *held = keeping.max(*held);
        }
    }

    /// Notes that this home has copied a partition in the stage that began in this epoch.
    pub fn set_copied(&self, partition: PartitionId, changed_in: u64) {
        if let Some(lent) = self.write().get_mut(&partition) {
            lent.is_copied |= lent.changed_in == changed_in;
        }
    }

    /// Records of a partition were lost.
    pub(super) fn on_lost(&self, partition: PartitionId) {
        if self.of(partition).is_some()
            && let Some(lent) = self.write().get_mut(&partition)
        {
            lent.keeping = lent.keeping.min(Some(Keeping::Saved));
            lent.is_copied = false;
        }
    }

    fn read(&self) -> RwLockReadGuard<'_, BTreeMap<PartitionId, Lent>> {
        self.partitions
            .read()
            .unwrap_or_else(PoisonError::into_inner)
    }

    fn write(&self) -> RwLockWriteGuard<'_, BTreeMap<PartitionId, Lent>> {
        self.partitions
            .write()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Replica {
    /// This node is about to act by an epoch with these loans. `is_first_time`: it has acknowledged nothing in those that are
    /// new to it.
    pub(crate) fn follow_loans(
        &self,
        loans: &[Loan],
        own: NodeTag,
        is_first_time: bool,
        is_home: impl Fn(PartitionId) -> bool,
        wall: Millis,
    ) {
        let known = self.lending.all();
        let mut next = BTreeMap::new();
        for loan in loans {
            self.clock.note(loan.since, wall);
            let since = Version {
                hlc: loan.since,
                node: NodeTag(u64::MAX),
            };
            let is_new = |partition| {
                known
                    .get(partition)
                    .is_none_or(|lent| lent.opened_in != loan.opened_in)
            };
            let kept = loan
                .keepers
                .iter()
                .filter(|(partition, keepers)| keepers.contains(&own) && is_new(partition));
            let kept = Vec::from_iter(kept.map(|(partition, _)| *partition));
            if is_first_time {
                // What a former home has not deleted yet may have been deleted since.
                self.begin(&Vec::from_iter(
                    kept.iter()
                        .copied()
                        .filter(|partition| !is_home(*partition)),
                ));
            }
            for &partition in &kept {
                self.store.raise_floor(partition, since);
                self.merge_floor(partition, since, |_| false, wall);
            }
            let keeping = if is_first_time {
                Keeping::Complete
            } else {
                Keeping::Loading
            };
            next.extend(loan.keepers.iter().map(|(&partition, keepers)| {
                let lent = Lent {
                    stage: loan.stage,
                    changed_in: loan.changed_in,
                    opened_in: loan.opened_in,
                    since,
                    keeping: keepers.contains(&own).then_some(keeping),
                    is_copied: false,
                };
                (partition, lent)
            }));
        }
        let mut partitions = self.lending.write();
        for (partition, lent) in &mut next {
            if let Some(before) = partitions
                .get(partition)
                .filter(|before| before.opened_in == lent.opened_in)
            {
                lent.keeping = lent.keeping.and(before.keeping);
                lent.is_copied = before.is_copied && before.changed_in == lent.changed_in;
            }
        }
        if next.is_empty() {
            self.lending.new_bytes.store(0, Ordering::Relaxed);
        }
        self.lending
            .has_any
            .store(!next.is_empty(), Ordering::Release);
        *partitions = next;
    }

    /// Whether this replica is complete in the role in which requests ask it: as a keeper if the partition is lent, or else as a
    /// home.
    #[inline]
    pub fn serves(&self, partition: PartitionId) -> bool {
        self.lending
            .of(partition)
            .map_or_else(|| self.is_complete(partition), Lent::serves)
    }

    /// Whether this replica is a complete home of a partition that is not lent.
    #[inline]
    pub fn has_whole(&self, partition: PartitionId) -> bool {
        self.is_complete(partition) && self.lending.of(partition).is_none()
    }

    /// Whether the state of a key is one that only absent homes could tell. A cache key without a record was evicted.
    #[inline]
    pub(crate) fn is_unknown(&self, key: HashedKey<'_>) -> bool {
        self.lending
            .of(key.partition)
            .is_some_and(|lent| match self.summary(key) {
                Some(held) => held.stamp.value <= lent.since,
                None => self.never_evicts(key.bytes),
            })
    }

    /// Measures the kept keys that were set in loans. It visits all records near those, so it must not run on a thread that serves requests.
    pub fn measure_loans(&self) {
        let mut kept = self.lending.all();
        kept.retain(|_, lent| lent.keeping.is_some());
        let groups = BTreeSet::from_iter(kept.keys().map(|partition| Store::group(*partition)));
        let mut bytes = 0;
        for group in groups {
            give_way();
            self.store.sizes(group, |sized| {
                let lent = kept.get(&sized.partition);
                let is_new = lent.is_some_and(|lent| sized.record.version > lent.since);
                if is_new && self.never_evicts(sized.key) {
                    bytes += sized.stored_bytes;
                }
            });
        }
        self.lending.new_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Refuses a new kept key in a lent partition, once those take a quarter of the memory. The rest is for this node's own keys.
    pub(crate) fn admit_lent(
        &self,
        key: HashedKey<'_>,
        record: RecordRef<'_>,
    ) -> Result<(), Refusal> {
        if !self.is_unknown(key) || !self.never_evicts(key.bytes) {
            return Ok(());
        }
        let new_bytes = &self.lending.new_bytes;
        let bytes_max = self.memory().bytes().map_or(u64::MAX, |limit| limit / 4);
        // A logout must work even then.
        if record.value.is_some() && new_bytes.load(Ordering::Relaxed) >= bytes_max {
            return Err(Refusal::OutOfMemory);
        }
        new_bytes.fetch_add(
            (key.bytes.len() + record.value_bytes()) as u64 + RECORD_BYTES,
            Ordering::Relaxed,
        );
        Ok(())
    }
}

/// About what the store needs for a record, besides its key and value.
const RECORD_BYTES: u64 = 48;
