//! Stores the pages of records that a node has received in a [`sync`](crate::sync).

use std::collections::HashSet;
use std::sync::Arc;

use serde_bytes::Bytes as ByteSlice;
use thiserror::Error;
use tracing::{debug, warn};

use super::buckets::{Buckets, is_in_page};
use super::record_pages::{AlteredPage, RecordPage, range_digest};
use crate::image::{Restart, SavedRecord};
use crate::stubs::Stub;
use quorate_core::model::{
    Digest, HashedKey, HlcTime, KeyHasher, Millis, PartitionId, RecordRef, Stamp, Version,
    check_key,
};
use quorate_core::ring::Partitions;
use quorate_core::wire::{FrameError, FrameReader, Refusal, WireRecord};
use quorate_env::give_way;
use quorate_node::replica::{Replica, Written};
use quorate_store::{KeyState, ScanSlice};

/// What is needed to store the pages of one response.
#[derive(Clone)]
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
    /// What need not be sent.
    pub(super) known: Option<Known>,
    /// The long collections of the last page, which are still to be copied.
    pub(super) stubs: Vec<Stub>,
    /// The eviction floor of the source, at the last page.
    floor: Version,
}

/// The records of a partition that this node has already.
#[derive(Debug)]
pub(super) struct Known {
    pub(super) buckets: Buckets,
    pub(super) states: Vec<KeyState>,
    /// The image that holds the known records, if they are not in the store. Only records that the source has too are then
    /// used.
    pub(super) image: Option<Arc<Restart>>,
}

/// The verified content of a page.
pub(super) struct PageContent<'a> {
    /// The page's records, with the hashes of their keys.
    pub(super) records: Vec<(u64, SavedRecord<'a>)>,
    /// After a comparison: the equal buckets, and whether the sender's replica is complete or sealed.
    pub(super) compared: Option<(&'a [u8], bool)>,
    /// The uses of the records in the equal buckets.
    common_uses: Vec<u8>,
}

/// What has become of a page.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PageOutcome {
    /// The page was rejected, and must be requested again.
    Rejected,
    /// The page is stored, and more pages follow.
    Stored,
    /// The page is stored, and was the last one of its partition.
    Last,
}

/// Why a page is requested again.
#[derive(Debug, Error)]
pub(super) enum BadPage {
    #[error(transparent)]
    Altered(#[from] AlteredPage),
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
        if page.is_withheld() {
            return PageOutcome::Rejected;
        }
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
        match self.store(
            ScanSlice { partition, after },
            page,
            &mut copied.known,
            &mut copied.stubs,
        ) {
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
        copied.floor = floor;
        if copied.stubs.is_empty() {
            self.finish(partition, copied);
        }
        PageOutcome::Last
    }

    /// Takes over the eviction floor of a source whose records are all stored.
    pub(super) fn finish(&self, partition: PartitionId, copied: &mut Copied) {
        let keys = std::mem::take(&mut copied.keys);
        if !copied.is_partial {
            // If the source has evicted anything, this reads all records of a group.
            let is_held = |hash| keys.contains(&hash);
            self.replica
                .merge_floor(partition, copied.floor, is_held, self.wall);
        }
    }

    /// Stores the records of a page. Returns the hashes of the keys that the sender holds in its range, and whether this node
    /// now holds each of them.
    fn store(
        &self,
        from: ScanSlice,
        page: RecordPage,
        known: &mut Option<Known>,
        stubs: &mut Vec<Stub>,
    ) -> Result<(Vec<u64>, bool), BadPage> {
        let page = page.open()?;
        let PageContent {
            mut records,
            compared,
            common_uses,
        } = PageContent::of(&page, from, self.hasher)?;
        let mut keys = Vec::from_iter(records.iter().map(|(hash, _)| *hash));
        stubs.extend(
            records
                .extract_if(.., |(_, saved)| saved.record.is_stub())
                .map(|(_, saved)| Stub::of(saved.key, saved.record)),
        );
        let mut has_all = self.store_all(records);
        if let Some((own, (equal, _))) = known.as_ref().zip(compared) {
            let is_common = |state: &KeyState| {
                is_in_page(state, from.after, page.next) && own.buckets.is_common(equal, state)
            };
            let common = own
                .buckets
                .common(equal, &own.states, from.after, page.next);
            match own.image.as_ref().map(|image| image.read(from.partition)) {
                Some(Some(saved)) => {
                    has_all &= self.store_all(
                        saved
                            .records()
                            .filter(|(state, _)| is_common(state))
                            .map(|(state, saved)| (state.hash, saved)),
                    );
                }
                Some(None) => (*known, has_all) = (None, false),
                None => {}
            }
            self.replica.raise_uses_by_hashes(&common, &common_uses);
            keys.extend(common);
        }
        Ok((keys, has_all))
    }

    /// Returns whether this node now holds each of these records, or a newer one that the sender would accept as well, judging
    /// by its `clock`.
    pub(super) fn store_all<'a, R: IntoIterator<Item = (u64, SavedRecord<'a>)>>(
        &self,
        records: R,
    ) -> bool {
        let mut has_all = true;
        for (hash, SavedRecord { key, record, uses }) in records {
            give_way();
            // Computed here, because the peer may send records of another partition.
            let key = HashedKey {
                bytes: key,
                hash,
                partition: self.partitions.of(hash),
            };
            // Newer wins, as for every write.
            match self.replica.copy(key, record, self.wall) {
                Ok(Written::Superseded(by)) => {
                    let held = by.stamp.unwrap_or_default().newest();
                    has_all &= self.replica.clock.is_acceptable(held, self.clock);
                }
                // An update of this key is in progress: the page is requested again.
                Ok(Written::Promised(_)) => has_all = false,
                // This node never stores a value that is too big, so it is as complete as it can be.
                Ok(Written::Applied(_)) | Err(Refusal::TooBig) => {}
                Err(refusal) => {
                    debug!(%refusal, "skipped a record");
                    has_all = false;
                }
            }
            if uses > 0 {
                self.replica.raise_uses(key.bytes, uses);
            }
        }
        has_all
    }
}

impl<'a> PageContent<'a> {
    /// Decodes a page that is [open](RecordPage::open).
    pub(super) fn of(
        page: &'a RecordPage,
        from: ScanSlice,
        hasher: KeyHasher,
    ) -> Result<Self, BadPage> {
        let mut reader = FrameReader::new(&page.records);
        let mut records = Vec::new();
        let mut sum = Digest::default();
        for _ in 0..page.count {
            give_way();
            let (key, record): (&ByteSlice, WireRecord<'_>) = reader.read()?;
            check_key(key).map_err(FrameError::from)?;
            let hash = hasher.hash(key);
            let record = RecordRef::from(record);
            sum = sum.plus(hasher.digest_of(hash, record.stamp()));
            records.push((
                hash,
                SavedRecord {
                    key,
                    record,
                    uses: 0,
                },
            ));
        }
        let uses = reader.read_own::<&ByteSlice>().map_or(&[][..], |uses| uses);
        for ((_, saved), uses) in records.iter_mut().zip(uses) {
            saved.uses = weighted(*uses);
        }
        if reader.read_own::<u64>()? != range_digest(from, page.next, sum) {
            return Err(BadPage::OtherRecords);
        }
        let compared = reader
            .read_own::<(&ByteSlice, bool)>()
            .ok()
            .map(|(equal, is_intact)| (&**equal, is_intact));
        let common_uses = reader.read_own::<&ByteSlice>().map_or(&[][..], |uses| uses);
        let common_uses = common_uses.iter().copied().map(weighted).collect();
        Ok(Self {
            records,
            compared,
            common_uses,
        })
    }
}

/// Weights the uses of a copied record: any use makes it a useful one, because a home sees only some of the reads of a key,
/// and one read lease stands for many reads.
fn weighted(uses: u8) -> u8 {
    uses.saturating_add((uses > 0).into())
}
