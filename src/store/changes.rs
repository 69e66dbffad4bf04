//! Which keys have changed lately, for the near caches of native clients.

use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use super::Store;
use quorate_core::model::{PartitionId, lock};

/// The hashes of the last changed keys. Its size does not depend on the number of readers: each knows its own position.
#[derive(Debug, Default)]
pub(super) struct ChangeLog {
    /// Without readers, a write pays for one load.
    has_readers: AtomicBool,
    log: Mutex<Log>,
}

#[derive(Debug, Default)]
struct Log {
    hashes: VecDeque<u64>,
    /// The position after the last of them.
    end: u64,
    /// What `end` was at the last read.
    read_at: u64,
}

impl ChangeLog {
    /// Call it under the lock of the key, so that a read that follows a notification sees the change.
    #[inline]
    pub(super) fn note(&self, key_hash: u64) {
        if self.has_readers.load(Ordering::SeqCst) {
            self.push(key_hash);
        }
    }

    fn push(&self, key_hash: u64) {
        let mut log = lock(&self.log);
        if log.hashes.len() == CHANGES_MAX {
            log.hashes.pop_front();
        }
        log.hashes.push_back(key_hash);
        log.end += 1;
        if log.end - log.read_at > CHANGES_MAX as u64 {
            // Every reader has lost its position.
            log.hashes = VecDeque::new();
            self.has_readers.store(false, Ordering::SeqCst);
        }
    }
}

impl Store {
    /// The present position in the log of changes, and the hashes of the keys of some partitions that have changed since
    /// an earlier one. `None`: these are not known.
    pub fn changes(
        &self,
        since: Option<u64>,
        is_wanted: impl Fn(PartitionId) -> bool,
    ) -> (u64, Option<Vec<u64>>) {
        let mut log = lock(&self.changes.log);
        self.changes.has_readers.store(true, Ordering::SeqCst);
        log.read_at = log.end;
        let count = since.and_then(|since| usize::try_from(log.end.checked_sub(since)?).ok());
        let first = count.and_then(|count| log.hashes.len().checked_sub(count));
        let changed = first.map(|first| {
            let hashes = log.hashes.range(first..).copied();
            hashes
                .filter(|hash| is_wanted(self.partition_of(*hash)))
                .collect()
        });
        (log.end, changed)
    }
}

/// Between two reads of a client, this is enough for 400,000 writes per second.
const CHANGES_MAX: usize = 16_384;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::Limits;
    use quorate_core::model::KeyHasher;

    #[test]
    fn a_reader_gets_all_changes_or_learns_that_it_has_missed_some() {
        let limits = Limits {
            partitions: 2,
            tombstone_age: Duration::ZERO,
        };
        let store = Store::new(KeyHasher::new("test"), limits);
        let read = |since| store.changes(since, |partition| partition.0 == 0);
        assert_eq!(read(None), (0, None));
        [1, u64::MAX, 2]
            .into_iter()
            .for_each(|hash| store.changes.note(hash));
        assert_eq!(read(Some(0)), (3, Some(vec![1, 2])));
        assert_eq!(read(Some(4)), (3, None));
        (0..2 * CHANGES_MAX).for_each(|_| store.changes.note(7));
        let (position, missed) = read(Some(3));
        assert_eq!(missed, None);
        store.changes.note(8);
        assert_eq!(read(Some(position)).1, Some(vec![8]));
    }
}
