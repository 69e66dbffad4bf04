//! Pages of the records that a node holds, for nodes that copy them.
//!
//! A copy of a partition is verified from end to end:
//!
//! 1. The sender lists the keys of the partition, and checks that their records add up to the digest that it keeps of it.
//! 2. It sends the present record of each key in the list, and verifies its checksum. If this or the first check fails, it
//!    replies as an incomplete home, so the receiver copies from others too.
//! 3. Each page ends with the [digest of its range](range_digest) of the partition. The receiver computes it from the records
//!    that it has stored and from where it had got to. If they differ, it requests the page again.
//!
//! The digests of the two replicas are not compared: under load and with eviction they are never equal at one moment.
//!
//! The bytes of a page have a checksum as well, and are compressed if that saves a quarter.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::{Arc, Mutex, OnceLock};

use serde_bytes::Bytes as ByteSlice;
use thiserror::Error;
use tracing::warn;
use xxhash_rust::xxh3::xxh3_64_with_seed;
use zstd::bulk::Compressor;

use super::buckets::Buckets;
use crate::image::{CopyStanding, Restart};
use quorate_core::model::{Digest, PartitionId, Version, lock};
use quorate_core::ring::epoch_of;
use quorate_core::wire::call::{self, ScanReply};
use quorate_core::wire::{Answer, FrameReader, KEEPERS_COPY, PageCheck, WireRecord, encode};
use quorate_env::give_way;
use quorate_node::replica::Replica;
use quorate_store::{KeyList, ScanSlice, Store};

/// A page of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordPage {
    /// How many records there are.
    pub count: u32,
    /// The encoded records. A string follows, with a byte for each if any is in use (see [`Store::uses`]), and then the
    /// [`range_digest`]. After a comparison there are also the equal buckets, whether the replica is complete or sealed,
    /// and the uses of the records in those buckets.
    pub records: Vec<u8>,
    /// The hash to continue after; `None` at the end of the partition.
    pub next: Option<u64>,
    /// Versions up to this one may have been evicted.
    pub floor: Version,
    /// `Some` while the page is in transit: `records` may be compressed, and must be verified.
    pub check: Option<PageCheck>,
}

/// A page is not what its sender has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a page of records does not match its digest")]
pub struct AlteredPage;

impl RecordPage {
    /// The page in an answer, if it is one.
    #[must_use]
    pub fn from_answer(answer: &Answer<'_>) -> Option<Self> {
        let (count, records, next, floor, check) = match answer.reply_to::<call::Scan>().ok()? {
            ScanReply::Whole {
                count,
                records,
                next,
            } => (count, records, next, Version::default(), None),
            ScanReply::Rest {
                count,
                records,
                next,
                floor,
            } => (count, records, next, floor, None),
            ScanReply::Checked {
                count,
                records,
                next,
                floor,
                check,
            } => (count, records, next, floor, Some(check)),
        };
        Some(Self {
            count,
            records: records.to_vec(),
            next,
            floor,
            check,
        })
    }

    /// Whether the sender has read nothing, because a batch has pinned keys of the partition. The page is requested again.
    #[must_use]
    pub const fn is_withheld(&self) -> bool {
        self.records.is_empty()
    }

    /// The answer that contains this page.
    #[must_use]
    pub fn answer(&self) -> Answer<'_> {
        let records = ByteSlice::new(&self.records);
        let Self {
            count, next, floor, ..
        } = *self;
        Answer::of::<call::Scan>(Ok(match self.check {
            Some(check) => ScanReply::Checked {
                count,
                records,
                next,
                floor,
                check,
            },
            None if floor > Version::default() => ScanReply::Rest {
                count,
                records,
                next,
                floor,
            },
            None => ScanReply::Whole {
                count,
                records,
                next,
            },
        }))
    }

    /// Unpacks and verifies the page's records. This takes up to a millisecond for each megabyte.
    ///
    /// # Errors
    /// When they were altered.
    pub fn open(mut self) -> Result<Self, AlteredPage> {
        let room = self.bytes();
        let Some(check) = self.check.take() else {
            return Ok(self);
        };
        if check.unpacked_bytes.is_some() {
            self.records = zstd::bulk::decompress(&self.records, room).map_err(|_| AlteredPage)?;
        }
        (self.digest() == check.digest)
            .then_some(self)
            .ok_or(AlteredPage)
    }

    /// The length of the page's records when they are unpacked.
    #[must_use]
    pub(crate) fn bytes(&self) -> usize {
        let unpacked = self.check.and_then(|check| check.unpacked_bytes);
        unpacked.map_or(self.records.len(), |bytes| {
            (bytes as usize).min(PACKED_BYTES.end)
        })
    }

    fn digest(&self) -> u64 {
        xxh3_64_with_seed(&self.records, self.count.into())
    }
}

/// Adds checksums to the pages that have records. Once compression has not paid for one, it is not tried for the rest.
fn add_checks(pages: &mut [RecordPage]) {
    let mut compressor = Compressor::new(COMPRESSION_LEVEL).ok();
    for page in pages.iter_mut().filter(|page| page.count > 0) {
        let digest = page.digest();
        let bytes = page.records.len();
        let mut unpacked_bytes = None;
        let tried = compressor
            .as_mut()
            .filter(|_| PACKED_BYTES.contains(&bytes));
        match tried.map(|compressor| compressor.compress(&page.records)) {
            Some(Ok(packed)) if packed.len() <= bytes / 4 * 3 => {
                page.records = packed;
                unpacked_bytes = u32::try_from(bytes).ok();
            }
            Some(_) => compressor = None,
            None => {}
        }
        page.check = Some(PageCheck {
            digest,
            unpacked_bytes,
        });
    }
}

/// What the receiver of a page must arrive at. `records` is the sum of their shares in the digest of the partition.
#[must_use]
pub fn range_digest(from: ScanSlice, next: Option<u64>, records: Digest) -> u64 {
    let mut range = Vec::new();
    encode(&(from.partition, from.after, next), &mut range);
    xxh3_64_with_seed(&range, records.0)
}

/// The pages of one response.
#[derive(Debug, Default)]
pub struct RecordPages {
    /// The pages, in the order of the request.
    pub pages: Vec<RecordPage>,
    /// Whether the pages have all writes that this node has acknowledged in their ranges. A page that lacks damaged records
    /// is sent alone.
    pub is_complete: bool,
}

/// Reads pages for the nodes that copy from this one.
///
/// To find the keys of a partition takes a pass through its whole group, so their list is kept until the last page. A copy
/// must have everything that was written before it began. So a request for a first page always replaces the list: no
/// later page comes from an older list than the first one, whichever node requests it.
#[derive(Debug, Default)]
pub struct PageReader {
    /// Locked while pages are read, so that no list replaces a newer one. Requests never wait for it.
    unfinished: Mutex<Listings>,
    /// The listings of nodes that copy from this one as the keeper of a loan.
    unfinished_loans: Mutex<Listings>,
    /// Where sealed partitions are read.
    pub restart: OnceLock<Arc<Restart>>,
}

/// What a receiver has of each partition.
pub type Comparisons = BTreeMap<PartitionId, Buckets>;

type Listings = BTreeMap<PartitionId, Listing>;

#[derive(Debug, Default)]
struct Listing {
    keys: KeyList,
    /// This node had all data of the partition then.
    is_of_source: bool,
}

impl PageReader {
    /// A page of each of these partitions, in the same order, for a node in the ring of this version. If all of them would
    /// be too long, the rest of one group get empty pages, and later groups none. The first page always makes progress.
    ///
    /// It takes milliseconds, so it must not run on a thread that serves requests.
    #[must_use]
    pub fn read(&self, replica: &Replica, wanted: &[ScanSlice], ring: u64) -> RecordPages {
        self.read_differing(replica, wanted, &Comparisons::new(), ring)
    }

    /// Reads a page of each wanted partition as `read` does, but leaves out the records that the receiver has.
    ///
    /// A sealed partition ends the response, unless the receiver's replica is sealed too: an empty node would copy nothing,
    /// become complete, and then vouch for the seal.
    #[must_use]
    pub fn read_differing(
        &self,
        replica: &Replica,
        wanted: &[ScanSlice],
        compared: &Comparisons,
        ring: u64,
    ) -> RecordPages {
        let mut read = self.read_pages(replica, wanted, compared, ring);
        add_checks(&mut read.pages);
        read
    }

    /// Like [`read_page`], from a sealed replica.
    fn sealed_page(
        &self,
        slice: ScanSlice,
        newer: &Listing,
        buckets: &Buckets,
        room: &mut usize,
    ) -> Option<RecordPage> {
        let restart = self.restart.get()?;
        let is_intact = restart.standing(slice.partition) != CopyStanding::Trailing;
        ((is_intact || restart.is_settled()) && restart.has_resumed()).then_some(())?;
        let sealed = restart.with_newer(slice.partition, &newer.keys.hashes)?;
        let equal = buckets.equal_in(&sealed.states());
        let mut page = RecordPage {
            floor: sealed.floor,
            ..RecordPage::default()
        };
        let mut sum = Digest::default();
        let mut uses = Vec::new();
        let mut last = 0;
        for (state, saved) in sealed.records().filter(|(state, _)| {
            Some(state.hash) > slice.after && !buckets.is_common(&equal, state)
        }) {
            if page.records.len() >= *room && state.hash != last {
                page.next = Some(state.hash - 1);
                break;
            }
            encode(
                &(ByteSlice::new(saved.key), WireRecord::from(saved.record)),
                &mut page.records,
            );
            uses.push(saved.uses);
            page.count += 1;
            sum = sum.plus(state.share(saved.record));
            last = state.hash;
        }
        *room = room.saturating_sub(page.records.len());
        encode(&ByteSlice::new(&uses), &mut page.records);
        encode(&range_digest(slice, page.next, sum), &mut page.records);
        encode(&(ByteSlice::new(&equal), is_intact), &mut page.records);
        Some(page)
    }

    fn read_pages(
        &self,
        replica: &Replica,
        wanted: &[ScanSlice],
        compared: &Comparisons,
        ring: u64,
    ) -> RecordPages {
        let is_of_loan = epoch_of(ring).is_some_and(|epoch| epoch & KEEPERS_COPY != 0);
        let unfinished = &mut *lock(if is_of_loan {
            &self.unfinished_loans
        } else {
            &self.unfinished
        });
        let mut read = RecordPages {
            pages: Vec::new(),
            is_complete: true,
        };
        let mut room = PAGES_BYTES_MAX;
        let is_same_group =
            |a: &ScanSlice, b: &ScanSlice| Store::group(a.partition) == Store::group(b.partition);
        let groups = wanted.chunk_by(is_same_group);
        // Short pages can be much work too: for partitions that this node does not hold, all keys of their group are read.
        let listings_max = (READ_KEYS_MAX / replica.records_per_group().max(1)).max(1);
        let parts = groups.flat_map(|of_group| of_group.chunks(SLICES_MAX));
        for some in parts.take(listings_max as usize) {
            // Before the lists, so that a partition which is restored meanwhile does not seem lost.
            let sealed = Vec::from_iter(
                some.iter()
                    .map(|slice| !is_of_loan && replica.seals.has(slice.partition)),
            );
            for ((&slice, is_sealed), listing) in some
                .iter()
                .zip(sealed)
                .zip(listings(replica, some, ring, unfinished))
            {
                let buckets = compared.get(&slice.partition);
                let of_sealed = buckets.filter(|buckets| buckets.is_sealed);
                if is_sealed {
                    let page = of_sealed
                        .and_then(|buckets| self.sealed_page(slice, &listing, buckets, &mut room));
                    let Some(page) = page else { return read };
                    read.pages.push(page);
                    continue;
                }
                let equal =
                    buckets.map_or_default(|buckets| buckets.equal_in(&listing.keys.states));
                let keys = match buckets {
                    Some(buckets) => &differing(&listing.keys, buckets, &equal),
                    None => &listing.keys,
                };
                let (mut page, has_gaps) =
                    read_page(replica, slice, keys, of_sealed.is_none(), &mut room);
                if has_gaps && !read.pages.is_empty() {
                    return read;
                }
                // It may have lost or deleted the partition since it was listed.
                let is_source = listing.is_of_source && replica.is_source(slice.partition, ring);
                let is_intact = is_source && !has_gaps;
                read.is_complete &= is_intact;
                if let Some(buckets) = buckets {
                    encode(&(ByteSlice::new(&equal), is_intact), &mut page.records);
                    add_common_uses(replica, slice, &listing.keys, buckets, &equal, &mut page);
                }
                if page.next.is_some() {
                    keep(unfinished, slice.partition, listing);
                }
                read.pages.push(page);
                if has_gaps {
                    warn!(
                        partition = slice.partition.0,
                        "damaged records are left out of a copy"
                    );
                    return read;
                }
            }
            if room == 0 {
                break;
            }
        }
        read
    }
}

/// The keys whose records the receiver may lack.
fn differing(keys: &KeyList, buckets: &Buckets, equal: &[u8]) -> KeyList {
    let mut hashes = Vec::from_iter(
        keys.states
            .iter()
            .filter(|state| !buckets.is_common(equal, state))
            .map(|state| state.hash),
    );
    hashes.sort_unstable();
    hashes.dedup();
    KeyList {
        hashes,
        has_gaps: keys.has_gaps,
        states: Vec::new(),
    }
}

/// The list for each of these slices of one group. Those that were kept are taken out of `unfinished`.
fn listings(
    replica: &Replica,
    some: &[ScanSlice],
    ring: u64,
    unfinished: &mut Listings,
) -> Vec<Listing> {
    let kept = |slice: &ScanSlice| {
        let listing = unfinished.remove(&slice.partition);
        listing.filter(|_| slice.after.is_some())
    };
    let kept: Vec<Option<Listing>> = some.iter().map(kept).collect();
    let missing = some.iter().zip(&kept).filter(|(_, kept)| kept.is_none());
    let missing: Vec<PartitionId> = missing.map(|(slice, _)| slice.partition).collect();
    let are_sources: Vec<bool> = missing
        .iter()
        .map(|p| replica.is_source(*p, ring))
        .collect();
    let new = replica.list(&missing).into_iter().zip(are_sources);
    let mut new = new.map(|(keys, is_of_source)| Listing { keys, is_of_source });
    let all = kept
        .into_iter()
        .filter_map(|kept| kept.or_else(|| new.next()));
    all.collect()
}

/// Keeps a listing for the next page, if there is room. If there is none, the listings of abandoned copies are dropped.
fn keep(unfinished: &mut Listings, partition: PartitionId, listing: Listing) {
    let length = |listing: &Listing| listing.keys.hashes.len();
    let Some(room) = LISTED_MAX.checked_sub(length(&listing)) else {
        return;
    };
    if unfinished.values().map(length).sum::<usize>() > room {
        unfinished.clear();
    }
    unfinished.insert(partition, listing);
}

/// As much of a slice as there is room for, and whether damaged records are missing in it.
fn read_page(
    replica: &Replica,
    slice: ScanSlice,
    keys: &KeyList,
    has_stubs: bool,
    room: &mut usize,
) -> (RecordPage, bool) {
    let is_sent = |hash: &u64| slice.after.is_some_and(|after| *hash <= after);
    let mut rest = &keys.hashes[keys.hashes.partition_point(is_sent)..];
    let mut page = RecordPage::default();
    let mut has_gaps = keys.has_gaps;
    let mut sum = Digest::default();
    // There is no hash after which to continue with 0.
    while rest.first().is_some_and(|first| *room > 0 || *first == 0) {
        give_way();
        let read = replica.read_listed(slice.partition, rest, has_stubs, |listed| {
            let Some(listed) = listed else {
                has_gaps = true;
                return true;
            };
            let before = page.records.len();
            let record = (ByteSlice::new(listed.key), WireRecord::from(listed.record));
            encode(&record, &mut page.records);
            page.count += 1;
            sum = sum.plus(listed.digest);
            *room = room.saturating_sub(page.records.len() - before);
            *room > 0
        });
        rest = &rest[read..];
    }
    page.next = rest.first().map(|first| first - 1);
    // Read after the records, so that it includes whatever was evicted before.
    page.floor = replica.eviction_floor(slice.partition);
    add_uses(replica, &mut page);
    encode(&range_digest(slice, page.next, sum), &mut page.records);
    (page, has_gaps)
}

/// Reads skip some homes, so the receiver's first source may not know what is in use. A sealed copy has its own counts.
fn add_common_uses(
    replica: &Replica,
    slice: ScanSlice,
    keys: &KeyList,
    buckets: &Buckets,
    equal: &[u8],
    page: &mut RecordPage,
) {
    if !buckets.is_sealed {
        let common = buckets.common(equal, &keys.states, slice.after, page.next);
        encode(
            &ByteSlice::new(&replica.uses_by_hashes(&common)),
            &mut page.records,
        );
    }
}

fn add_uses(replica: &Replica, page: &mut RecordPage) {
    let mut records = FrameReader::new(&page.records);
    let records =
        (0..page.count).map_while(|_| records.read::<(&ByteSlice, WireRecord<'_>)>().ok());
    let mut uses: Vec<u8> = records.map(|(key, _)| replica.uses(key)).collect();
    if uses.iter().all(|uses| *uses == 0) {
        uses.clear();
    }
    encode(&ByteSlice::new(&uses), &mut page.records);
}

/// The most key hashes that are kept between responses: 2 MiB, or all groups that several nodes copy at a time.
const LISTED_MAX: usize = 256 * 1024;
/// About so many keys are read for one response, but at least those of one group: ten milliseconds of work.
const READ_KEYS_MAX: u64 = 100_000;
/// The number of partitions in a group. Each record is compared with each slice.
const SLICES_MAX: usize = 16;
/// The length of all pages of a response, except for the last record. What clients write to the receiver waits behind them
/// in its socket: with eight times as much, writes took 20 ms while it joined.
const PAGES_BYTES_MAX: usize = 256 * 1024;
/// The lengths of pages that are compressed. For shorter ones it does not pay, and longer ones would take too long.
const PACKED_BYTES: Range<usize> = 4 * 1024..1024 * 1024;
/// The fastest regular level.
const COMPRESSION_LEVEL: i32 = 1;

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::time::Duration;

    use bytes::Bytes;

    use super::*;
    use quorate_core::model::{Epoch, HashedKey, Hlc, HlcTime, KeyHasher, Millis, NodeTag, Record};
    use quorate_core::ring::Partitions;
    use quorate_node::replica::SyncState;
    use quorate_store::Limits;

    const LONG: usize = 2 * PAGES_BYTES_MAX;
    /// What follows the records of a page that are not in use.
    const DIGEST_BYTES: usize = 11;
    const VERSION: Version = Version {
        hlc: HlcTime::from_millis(Millis(5)),
        node: NodeTag(1),
    };

    fn replica(partitions: Partitions) -> (Replica, Arc<Store>) {
        let limits = Limits {
            partitions: partitions.count(),
            tombstone_age: Duration::from_secs(600),
        };
        let store = Arc::new(Store::new(KeyHasher::new("test"), limits));
        let replica = Replica::new(
            Arc::clone(&store),
            Arc::new(Hlc::new(Duration::from_secs(10))),
            1 << 24,
            Arc::default(),
            SyncState::complete(partitions),
        );
        (replica, store)
    }

    fn write<'a>(
        replica: &Replica,
        partitions: Partitions,
        key: &'a str,
        bytes: usize,
    ) -> HashedKey<'a> {
        let hash = KeyHasher::new("test").hash(key.as_bytes());
        let key = HashedKey {
            bytes: key.as_bytes(),
            hash,
            partition: partitions.of(hash),
        };
        let record = Record::value(VERSION, None, Bytes::from(vec![7; bytes]));
        replica.write(key, (&record).into(), Millis(5)).unwrap();
        key
    }

    const fn first(partition: PartitionId) -> ScanSlice {
        ScanSlice {
            partition,
            after: None,
        }
    }

    /// The last page must carry the eviction floor, or the receiver could take an older version of the second key from
    /// another home.
    #[test]
    fn the_last_page_has_the_floor_of_what_was_evicted_during_the_copy() {
        let partitions = Partitions::new(1).unwrap();
        let (replica, store) = replica(partitions);
        let keys = ["a", "b"].map(|key| write(&replica, partitions, key, LONG));
        let reader = PageReader::default();
        let mut slice = first(PartitionId(0));
        let page = reader.read(&replica, &[slice], 1).pages.remove(0);
        assert_eq!((page.count, page.floor), (1, Version::default()));
        let unsent = keys.into_iter().max_by_key(|key| key.hash).unwrap();
        assert!(store.evict_key(unsent, VERSION, Epoch::of(Millis(5))));
        slice.after = page.next;
        let page = reader.read(&replica, &[slice], 1).pages.remove(0);
        assert_eq!((page.count, page.next, page.floor), (0, None, VERSION));
    }

    #[test]
    fn a_copy_without_a_damaged_record_is_not_complete() {
        let partitions = Partitions::new(64).unwrap();
        // In the value; in the key, which then seems to be of another partition; in the lengths, which hides the record.
        let damages: [fn(&mut [u8]); 3] = [
            |bytes| bytes[80] ^= 4,
            |bytes| bytes[bytes.len() - 101] ^= 4,
            |bytes| bytes[1] ^= 4,
        ];
        for damage in damages {
            let (replica, store) = replica(partitions);
            let key = write(&replica, partitions, "key", 100);
            let read = |wanted: &[PartitionId]| {
                let wanted: Vec<_> = wanted.iter().copied().map(first).collect();
                let read = PageReader::default().read(&replica, &wanted, 1);
                let counts: Vec<_> = read.pages.iter().map(|page| page.count).collect();
                (counts, read.is_complete)
            };
            assert_eq!(read(&[key.partition]), (vec![1], true));
            assert!(store.alter(key, damage));
            let other = PartitionId(key.partition.0 ^ 32);
            assert_eq!(read(&[key.partition, other]), (vec![0], false));
            assert_eq!(read(&[other, key.partition]), (vec![0], true));
        }
    }

    #[test]
    fn a_group_is_listed_once_for_a_copy_and_again_for_the_next_one() {
        let partitions = Partitions::new(2).unwrap();
        let replica = replica(partitions).0;
        let reader = PageReader::default();
        let fill = |keys: Range<u32>| {
            keys.for_each(|key| _ = write(&replica, partitions, &key.to_string(), 10_000));
        };
        let copy = |mut wanted: Vec<ScanSlice>, meanwhile: &dyn Fn()| {
            let mut count = 0;
            while !wanted.is_empty() {
                let pages = reader.read(&replica, &wanted, 1).pages;
                assert_eq!(pages.len(), wanted.len());
                count += pages.iter().map(|page| page.count).sum::<u32>();
                let rest = wanted.iter().zip(pages).filter_map(|(slice, page)| {
                    let after = Some(page.next?);
                    Some(ScanSlice { after, ..*slice })
                });
                wanted = rest.collect();
                meanwhile();
            }
            count
        };
        let all: Vec<_> = partitions.all().map(first).collect();
        fill(0..100);
        // A copy that is given up leaves its lists.
        drop(reader.read(&replica, &all, 1));
        fill(100..200);
        // The receiver gets later writes from their coordinators.
        assert_eq!(copy(all, &|| fill(200..300)), 200);
        assert!(lock(&reader.unfinished).is_empty());
    }

    #[test]
    fn a_list_from_before_a_sync_does_not_make_a_complete_copy() {
        let partitions = Partitions::new(1).unwrap();
        let replica = replica(partitions).0;
        let reader = PageReader::default();
        for key in ["a", "b"] {
            write(&replica, partitions, key, LONG);
        }
        let mut slice = first(PartitionId(0));
        replica.set_complete(slice.partition, false, Millis(5));
        slice.after = reader.read(&replica, &[slice], 1).pages[0].next;
        replica.set_complete(slice.partition, true, Millis(5));
        assert!(!reader.read(&replica, &[slice], 1).is_complete);
    }

    #[test]
    fn a_page_is_compressed_if_that_pays_and_must_not_be_altered() {
        let noise = (0..1_000).flat_map(|seed| xxh3_64_with_seed(b"", seed).to_le_bytes());
        for (records, is_packed) in [(vec![7; 8_000], true), (noise.collect(), false)] {
            let page = RecordPage {
                count: 1,
                records,
                ..RecordPage::default()
            };
            let mut sent = [page.clone()];
            add_checks(&mut sent);
            let mut received = RecordPage::from_answer(&sent[0].answer()).unwrap();
            assert_eq!(received.records.len() < 8_000, is_packed);
            assert_eq!(received.clone().open(), Ok(page));
            received.records.pop();
            assert_eq!(received.open(), Err(AlteredPage));
        }
    }

    #[test]
    fn a_decompression_bomb_is_refused() {
        let mut page = RecordPage {
            records: vec![0; 2 * PACKED_BYTES.end],
            ..RecordPage::default()
        };
        page.check = Some(PageCheck {
            digest: page.digest(),
            unpacked_bytes: Some(u32::MAX),
        });
        page.records = zstd::bulk::compress(&page.records, 1).unwrap();
        assert_eq!(page.open(), Err(AlteredPage));
    }

    #[test]
    fn pages_contain_every_record_once_and_have_an_end() {
        let partitions = Partitions::new(64).unwrap();
        let replica = replica(partitions).0;
        let reader = PageReader::default();
        for number in 0..3_000 {
            // Some are longer than all that fits into a response.
            let long = if number % 500 == 0 { LONG } else { 1_000 };
            write(&replica, partitions, &format!("key:{number}"), long);
        }
        partitions
            .all()
            .for_each(|partition| replica.merge_floor(partition, VERSION, |_| true, Millis(5)));
        let mut wanted: Vec<ScanSlice> = partitions.all().map(first).collect();
        let mut count = 0;
        while !wanted.is_empty() {
            let pages = reader.read(&replica, &wanted, 1).pages.into_iter();
            let pages: Vec<_> = pages.map(|page| page.open().unwrap()).collect();
            assert!(!pages.is_empty(), "it always gets on");
            assert!(
                pages.iter().all(|page| page.floor == VERSION),
                "also in a full response"
            );
            let bytes =
                |page: &RecordPage| page.records.len() - DIGEST_BYTES.min(page.records.len());
            let bytes: usize = pages.iter().map(bytes).sum();
            assert!(bytes < PAGES_BYTES_MAX + LONG + 100, "{bytes}");
            let mut left = Vec::new();
            for (number, slice) in wanted.into_iter().enumerate() {
                match pages.get(number) {
                    Some(page) => {
                        count += page.count;
                        let next = page.next.map(|hash| ScanSlice {
                            after: Some(hash),
                            ..slice
                        });
                        left.extend(next);
                    }
                    None => left.push(slice),
                }
            }
            wanted = left;
        }
        assert_eq!(count, 3_000);
    }
}
