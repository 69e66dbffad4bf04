//! The write log of the last run, as a source of records: what it vouches for, and where it ends.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tracing::{error, info};

use super::{Flaw, RecordSet, Restart};
use crate::log::{SavedLog, set_aside};
use quorate_core::model::{HlcTime, KeyHasher, NodeTag, PartitionId, Version, lock};
use quorate_protocol::cut::{Cut, CutReport, LogEnd, LogReport};

/// What the saved copy of a partition is worth.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CopyStanding {
    /// The copy is in a sealed image.
    Image,
    /// The copy is in a sealed log, which has all kept keys that the node has acknowledged. `has_cache`: the others are there too.
    Sealed { has_cache: bool },
    /// The copy is in a log that may lack its tail.
    Trailing,
}

/// A log, and what it has of the partitions that this node holds.
#[derive(Debug)]
pub(super) struct FoundLog {
    pub(super) saved: SavedLog,
    pub(super) partitions: BTreeSet<PartitionId>,
    pub(super) sealed: BTreeSet<PartitionId>,
    /// The sealed partitions whose cache keys are in an image that is recent enough.
    cached: BTreeSet<PartitionId>,
    /// Cache keys that were not saved count as evicted up to this version.
    floor: Version,
}

impl FoundLog {
    pub(super) fn keeps(&self, key: &[u8]) -> bool {
        self.saved.rules().all(|rules| rules.keeps(key))
    }

    fn has_cache(&self, partition: PartitionId) -> bool {
        self.floor == Version::default() || self.cached.contains(&partition)
    }

    pub(super) fn bytes(&self, partition: PartitionId) -> u64 {
        let cache = self
            .saved
            .cache
            .as_ref()
            .and_then(|image| image.sections.get(&partition));
        self.saved.bytes(partition) + cache.map_or_default(|located| located.bytes)
    }

    pub(super) fn read(
        &self,
        partition: PartitionId,
        cuts: &BTreeSet<Cut>,
        room: u64,
        hasher: KeyHasher,
    ) -> Result<RecordSet, Flaw> {
        let image = self
            .saved
            .cache
            .as_ref()
            .filter(|_| self.cached.contains(&partition));
        // A cache that cannot be read only begins empty.
        let cache = image.and_then(|image| {
            let located = image.sections.get(&partition)?;
            Some((image.encoded(located).ok()?, located.section.floor))
        });
        let (mut records, floor) = cache.unwrap_or((Vec::new(), self.floor));
        let floor = floor.max(self.saved.read(partition, cuts, room, &mut records)?);
        RecordSet::new(records, floor, hasher).ok_or(Flaw::Malformed)
    }
}

impl Restart {
    /// Finds the log, as a source of these partitions, and of all that it has with a later state than `outdated`.
    pub(super) fn open_log(
        &self,
        wanted: &BTreeSet<PartitionId>,
        outdated: Option<HlcTime>,
    ) -> Option<FoundLog> {
        let saved =
            SavedLog::open(&*self.disk, self.log.run, &self.owner).unwrap_or_else(|flaw| {
                self.report_log(&flaw);
                set_aside(&*self.disk, self.log.run);
                None
            })?;
        let partitions = BTreeSet::from_iter(self.held().filter(|partition| {
            saved.end_of(*partition).is_some_and(|end| {
                wanted.contains(partition) || outdated.is_some_and(|time| end > time)
            })
        }));
        let sealed = &saved.sealed(self.last_incarnation, self.view.version()) & &partitions;
        let now = self.clock.wall();
        let sections = saved.cache.iter().flat_map(|image| image.sections.values());
        let cached = sections.map(|located| located.section).filter(|section| {
            let is_recent = |at| {
                Duration::from_millis(now.ahead_of(at).max(0).unsigned_abs()) <= self.config.age_max
            };
            sealed.contains(&section.partition) && section.sealed_at.is_some_and(is_recent)
        });
        let cached = cached.map(|section| section.partition).collect();
        let has_cache = saved.rules().any(|rules| !rules.keeps_all());
        let floor = Version {
            hlc: saved.mark().max(self.replica.clock.read(now)),
            node: NodeTag(u64::MAX),
        };
        info!(
            partitions = partitions.len(),
            sealed = sealed.len(),
            "found the write log of this node"
        );
        self.log.set_cuts(saved.cuts());
        // Tried again before it is used.
        let _is_behind = self.resume_at(saved.mark(), &saved.flushes());
        Some(FoundLog {
            floor: if has_cache { floor } else { Version::default() },
            saved,
            partitions,
            sealed,
            cached,
        })
    }

    pub(super) fn report_log(&self, flaw: &Flaw) {
        let mut found = lock(&self.found);
        if !std::mem::replace(&mut found.has_flawed_log, true) {
            let problem = format!("the write log in the data directory {flaw}");
            error!(
                "{problem}. Its files are kept as `log.*.rejected`; the records concerned come from other nodes, or are lost"
            );
            found.problem = Some(problem);
        }
    }

    pub(super) fn log_with(&self, partition: PartitionId) -> Option<Arc<FoundLog>> {
        let found = lock(&self.found);
        let log = found.log.clone();
        log.filter(|log| found.left.contains(&partition) && log.partitions.contains(&partition))
    }

    /// What the saved copy of a partition is worth, while its seal is set.
    pub(crate) fn standing(&self, partition: PartitionId) -> CopyStanding {
        let Some(log) = self.log_with(partition) else {
            return CopyStanding::Image;
        };
        let has_moved = self.log.view.borrow().own_homes(partition) != self.view.homes(partition);
        if log.sealed.contains(&partition) && !has_moved {
            CopyStanding::Sealed {
                has_cache: log.has_cache(partition),
            }
        } else {
            CopyStanding::Trailing
        }
    }

    /// Whether the clock has reached the end of the log, and its flushes apply. Until then nothing of it is restored.
    pub(crate) fn has_resumed(&self) -> bool {
        let log = lock(&self.found).log.clone();
        log.is_none_or(|log| {
            self.resume_at(log.saved.mark(), &log.saved.flushes())
                .is_ok()
        })
    }

    /// Whether the saved records may be read: the clock has reached them, and no cut is still to be decided.
    pub(crate) fn knows_its_end(&self) -> bool {
        let found = lock(&self.found);
        let has_crashed = found
            .log
            .as_ref()
            .is_some_and(|log| matches!(log.saved.end(), LogEnd::Crashed(_)));
        let is_known = found.is_loaded
            && (found.is_settled || !has_crashed || self.replica.seals.count() == 0);
        drop(found);
        is_known && self.has_resumed()
    }

    /// Whether the end of the log is known.
    pub(crate) fn is_settled(&self) -> bool {
        lock(&self.found).is_settled
    }

    /// Pins the keys again that batches held when the log ended with these cuts.
    pub(super) fn restore_pins(&self, log: &FoundLog, cuts: &BTreeSet<Cut>) {
        let saved = log
            .saved
            .pins(cuts)
            .inspect_err(|flaw| self.report_log(flaw));
        for of_run in saved.unwrap_or_default() {
            self.replica.pins.restore(&of_run, self.clock.monotonic());
        }
    }

    /// Sets where the log ends. It blocks until that is saved.
    pub(crate) fn settle(&self, cuts: BTreeSet<Cut>) {
        let log = lock(&self.found).log.clone();
        if let Some(log) = log {
            self.restore_pins(&log, &cuts);
        }
        self.log.set_cuts(cuts);
        self.log.flush();
        lock(&self.found).is_settled = true;
    }

    /// `None`: the log of the last run has not been read yet.
    #[must_use]
    pub fn log_report(&self) -> Option<LogReport> {
        let found = lock(&self.found);
        let complete = self.replica.complete_bits();
        let end = match &found.log {
            _ if !found.is_loaded => return None,
            _ if found.is_settled || complete.iter().any(|bits| *bits != 0) => LogEnd::Settled,
            Some(log) => log.saved.end(),
            None => LogEnd::Missing,
        };
        drop(found);
        Some(LogReport {
            last: CutReport {
                end,
                cuts: self.log.cuts(),
            },
            ring: self.log.view.borrow().version(),
            complete,
            now: self.replica.newest_time(self.clock.wall()),
            saved: self.log.saved(),
        })
    }
}
