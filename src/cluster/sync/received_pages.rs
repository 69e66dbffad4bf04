//! Stores the pages of records that a node has received in a [`sync`](crate::cluster::sync).

use std::collections::HashSet;
use std::sync::Arc;

use serde_bytes::Bytes as ByteSlice;
use thiserror::Error;
use tracing::{debug, warn};

use super::record_pages::{BrokenSeal, RecordPage, range_digest};
use crate::env::give_way;
use crate::model::{
    Digest, HashedKey, HlcTime, KeyHasher, Millis, PartitionId, RecordRef, Stamp, check_key,
};
use crate::node::replica::{Replica, Written};
use crate::ring::Partitions;
use crate::store::ScanSlice;
use crate::wire::{FrameError, FrameReader, Refusal, WireRecord};

/// What is needed to store the pages of one response.
pub(crate) struct Storing {
    pub(crate) replica: Arc<Replica>,
    pub(crate) hasher: KeyHasher,
    pub(crate) partitions: Partitions,
    /// The clock of the sender.
    pub(crate) clock: HlcTime,
    /// Whether the sender was complete.
    pub(crate) is_complete: bool,
    pub(crate) wall: Millis,
}

/// What was copied of one partition from one node so far.
#[derive(Debug, Default)]
pub(crate) struct Copied {
    /// The key hash after which to continue.
    pub(crate) after: Option<u64>,
    /// Whether the node was not complete when it sent one of the pages.
    pub(super) is_partial: bool,
    /// The hashes of the keys in all pages.
    keys: HashSet<u64>,
}

/// What has become of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageOutcome {
    /// It must be requested again.
    Rejected,
    /// It is stored, and more follow.
    Stored,
    /// It is stored, and was the last one of its partition.
    Last,
}

/// Why a page is requested again.
#[derive(Debug, Error)]
enum BadPage {
    #[error(transparent)]
    Altered(#[from] BrokenSeal),
    #[error(transparent)]
    Malformed(#[from] FrameError),
    #[error("the records of a page are not those that its sender holds in its range")]
    OtherRecords,
}

impl Storing {
    /// Stores the next page of a partition. It takes a fraction of a millisecond, so not on a thread that serves requests.
    pub(crate) fn take(
        &self,
        partition: PartitionId,
        page: RecordPage,
        copied: &mut Copied,
    ) -> PageOutcome {
        let RecordPage { next, floor, .. } = page;
        let is_empty = page.count == 0;
        if self
            .replica
            .clock
            .admit(Stamp::fresh(floor), self.wall)
            .is_err()
        {
            // A floor from a wrong clock would keep out all writes.
            return PageOutcome::Rejected;
        }
        let after = copied.after;
        match self.store(ScanSlice { partition, after }, page) {
            Ok((keys, true)) => copied.keys.extend(keys),
            // Some records could not be stored.
            Ok((_, false)) => return PageOutcome::Rejected,
            Err(error) => {
                warn!(%error, "received a malformed page of records");
                return PageOutcome::Rejected;
            }
        }
        copied.is_partial |= !self.is_complete;
        copied.after = next;
        match next {
            // The response had no room for it. That is no progress, so that a page which is rejected again and again is
            // requested with pauses. But the next request has a position, so the source keeps its list of the keys.
            Some(_) if is_empty => return PageOutcome::Rejected,
            Some(_) => return PageOutcome::Stored,
            None => {}
        }
        let keys = std::mem::take(&mut copied.keys);
        if !copied.is_partial {
            // If the source has evicted anything, this reads all records of a group.
            let is_held = |hash| keys.contains(&hash);
            self.replica
                .merge_floor(partition, floor, is_held, self.wall);
        }
        PageOutcome::Last
    }

    /// Stores the records of a page. Returns the hashes of their keys, and whether this node now holds each of them, or a
    /// newer version that the sender would accept as well, judging by its `clock`.
    fn store(&self, from: ScanSlice, page: RecordPage) -> Result<(Vec<u64>, bool), BadPage> {
        let RecordPage {
            count,
            records,
            next,
            ..
        } = page.open()?;
        let (mut keys, mut has_all) = (Vec::new(), true);
        let (mut names, mut sum) = (Vec::new(), Digest::default());
        let mut records = FrameReader::new(&records);
        for _ in 0..count {
            give_way();
            let (key, record): (&ByteSlice, WireRecord<'_>) = records.read()?;
            check_key(key).map_err(FrameError::from)?;
            let hash = self.hasher.hash(key);
            keys.push(hash);
            names.push(key);
            // Computed here, because the peer may send records of another partition.
            let key = HashedKey {
                bytes: key,
                hash,
                partition: self.partitions.of(hash),
            };
            let record = RecordRef::from(record);
            sum = sum.plus(self.hasher.digest_of(hash, record.stamp()));
            // Newer wins, as for every write.
            match self.replica.copy(key, record, self.wall) {
                Ok(Written::Applied(_)) => {}
                Ok(Written::Superseded(by)) => {
                    let held = by.stamp.unwrap_or_default().newest();
                    has_all &= self.replica.clock.is_acceptable(held, self.clock);
                }
                // An update of this key is in progress: the page is requested again.
                Ok(Written::Promised(_)) => has_all = false,
                // This node never stores such a value, so it is as complete as it can be.
                Err(Refusal::TooBig) => {}
                Err(refusal) => {
                    debug!(%refusal, "skipped a record");
                    has_all = false;
                }
            }
        }
        let uses = records.read::<&ByteSlice>().map_or(&[][..], |uses| uses);
        for (name, &uses) in names.iter().zip(uses).filter(|(_, uses)| **uses > 0) {
            self.replica.raise_uses(name, uses);
        }
        // Nodes of earlier versions send none.
        match records.read::<u64>() {
            Ok(digest) if digest != range_digest(from, next, sum) => Err(BadPage::OtherRecords),
            Ok(_) | Err(_) => Ok((keys, has_all)),
        }
    }
}
