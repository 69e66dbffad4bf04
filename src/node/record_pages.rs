//! Pages of the records that a node holds, for nodes that copy them.
//!
//! The sender verifies the checksum of each record, and seals the page with a digest, which the receiver verifies before
//! it stores anything. Pages are compressed if that saves a quarter.

use std::ops::Range;

use serde_bytes::Bytes as ByteSlice;
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64_with_seed;
use zstd::bulk::Compressor;

use super::replica::Replica;
use crate::model::Version;
use crate::store::{ScanSlice, Store};
use crate::wire::{
    Answer, FrameReader, SEALED_SINCE, Seal, WireRecord, encode, from_wire, to_wire,
};

/// A page of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordPage {
    /// How many records there are.
    pub count: u32,
    /// The encoded records. If any of them is in use, a string follows with a byte for each: see [`Store::uses`].
    pub records: Vec<u8>,
    /// The hash to continue after; `None` at the end of the partition.
    pub next: Option<u64>,
    /// Versions up to this one may have been evicted.
    pub floor: Version,
    /// `Some` on its way: `records` may be compressed, and must be verified.
    pub seal: Option<Seal>,
}

/// A page is not what its sender has read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[error("a page of records does not match its digest")]
pub struct BrokenSeal;

impl RecordPage {
    /// The page in an answer, if it is one.
    #[must_use]
    pub fn from_answer(answer: &Answer<'_>) -> Option<Self> {
        let (count, records, next, floor, seal) = match *answer {
            Answer::Page(count, records, next) => (count, records, next, None, None),
            Answer::PageOfRest(count, records, next, floor) => {
                (count, records, next, Some(floor), None)
            }
            Answer::SealedPage(count, records, next, floor, seal) => {
                (count, records, next, Some(floor), Some(seal))
            }
            _ => return None,
        };
        Some(Self {
            count,
            records: records.to_vec(),
            next,
            floor: floor.map(from_wire).unwrap_or_default(),
            seal,
        })
    }

    /// The answer that contains it.
    #[must_use]
    pub fn answer(&self) -> Answer<'_> {
        let (records, floor) = (ByteSlice::new(&self.records), to_wire(self.floor));
        match self.seal {
            Some(seal) => Answer::SealedPage(self.count, records, self.next, floor, seal),
            None if self.floor > Version::default() => {
                Answer::PageOfRest(self.count, records, self.next, floor)
            }
            None => Answer::Page(self.count, records, self.next),
        }
    }

    /// Unpacks and verifies its records. This takes up to a millisecond for each megabyte.
    ///
    /// # Errors
    /// When they were altered.
    pub fn open(mut self) -> Result<Self, BrokenSeal> {
        let room = self.bytes();
        let Some(seal) = self.seal.take() else {
            return Ok(self);
        };
        if seal.unpacked_bytes.is_some() {
            self.records =
                zstd::bulk::decompress(&self.records, room).map_err(|_malformed| BrokenSeal)?;
        }
        (self.digest() == seal.digest)
            .then_some(self)
            .ok_or(BrokenSeal)
    }

    /// The length of its records when they are unpacked.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let unpacked = self.seal.and_then(|seal| seal.unpacked_bytes);
        unpacked.map_or(self.records.len(), |bytes| {
            (bytes as usize).min(PACKED_BYTES.end)
        })
    }

    fn digest(&self) -> u64 {
        xxh3_64_with_seed(&self.records, self.count.into())
    }
}

/// Seals the pages that have records. Once compression has not paid for one, it is not tried for the rest.
fn seal(pages: &mut [RecordPage]) {
    let mut compressor = Compressor::new(COMPRESSION_LEVEL).ok();
    for page in pages.iter_mut().filter(|page| page.count > 0) {
        let (digest, bytes) = (page.digest(), page.records.len());
        let mut unpacked_bytes = None;
        let tried = compressor
            .as_mut()
            .filter(|_| PACKED_BYTES.contains(&bytes));
        match tried.map(|compressor| compressor.compress(&page.records)) {
            Some(Ok(packed)) if packed.len() <= bytes / 4 * 3 => {
                (page.records, unpacked_bytes) = (packed, u32::try_from(bytes).ok());
            }
            Some(_) => compressor = None,
            None => {}
        }
        page.seal = Some(Seal {
            digest,
            unpacked_bytes,
        });
    }
}

/// The pages of one response.
#[derive(Debug, Default)]
pub struct RecordPages {
    /// In the order of the request.
    pub pages: Vec<RecordPage>,
    /// Damaged records were left out, so the receiver must copy from the other homes too. Such a page is sent alone.
    pub has_gaps: bool,
}

/// A page of each of these partitions, in the same order. Returns fewer, but at least one, if all of them would be too
/// long.
///
/// Reads the records of each group of partitions once, under the lock of the group: that takes a millisecond for each ten
/// thousand records. So it must not run on a thread that serves requests.
#[must_use]
pub fn record_pages(replica: &Replica, wanted: &[ScanSlice]) -> RecordPages {
    let mut read = RecordPages::default();
    let mut room = PAGES_BYTES_MAX;
    let is_same_group =
        |a: &ScanSlice, b: &ScanSlice| Store::group(a.partition) == Store::group(b.partition);
    for some in wanted
        .chunk_by(is_same_group)
        .flat_map(|of_group| of_group.chunks(SLICES_MAX))
    {
        let first = read.pages.len();
        let has_all = pages_of_group(replica, some, &mut room, &mut read);
        for (page, slice) in read.pages[first..].iter_mut().zip(some) {
            // Read after the records, so that it includes whatever was evicted before.
            page.floor = replica.eviction_floor(slice.partition);
            add_uses(replica, page);
        }
        if !has_all {
            break;
        }
    }
    if replica.oldest_peer() >= SEALED_SINCE {
        seal(&mut read.pages);
    }
    read
}

fn add_uses(replica: &Replica, page: &mut RecordPage) {
    let mut records = FrameReader::new(&page.records);
    let records =
        (0..page.count).map_while(|_| records.read::<(&ByteSlice, WireRecord<'_>)>().ok());
    let uses: Vec<u8> = records.map(|(key, _)| replica.uses(key)).collect();
    if uses.iter().any(|uses| *uses > 0) {
        encode(&ByteSlice::new(&uses), &mut page.records);
    }
}

/// Adds the pages of partitions of one group, as far as there is room. Returns whether there was room for all.
fn pages_of_group(
    replica: &Replica,
    some: &[ScanSlice],
    room: &mut usize,
    RecordPages { pages, has_gaps }: &mut RecordPages,
) -> bool {
    let first = pages.len();
    pages.resize(first + some.len(), RecordPage::default());
    let mut next = vec![None; some.len()];
    // The first partition that is left for another response.
    let mut left_out = some.len();
    replica.scan_verified(
        some,
        |number, key, record| {
            let page = &mut pages[first + number];
            // A page may be as long as the longest record, so there must be room before it begins.
            if page.count == 0 && *room == 0 {
                left_out = left_out.min(number);
                return false;
            }
            let Some(record) = record else {
                let is_first = first + number == 0;
                *has_gaps |= is_first;
                left_out = left_out.min(number + usize::from(is_first));
                return is_first;
            };
            let before = page.records.len();
            let record = (ByteSlice::new(key), WireRecord::from(record));
            encode(&record, &mut page.records);
            page.count += 1;
            *room = room.saturating_sub(page.records.len() - before);
            *room > 0
        },
        |number, after| next[number] = after,
    );
    for (page, next) in pages[first..].iter_mut().zip(next) {
        page.next = next;
    }
    pages.truncate(first + left_out);
    left_out == some.len() && !*has_gaps
}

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
    use crate::model::{HashedKey, Hlc, HlcTime, KeyHasher, Millis, NodeTag, Record, RecordRef};
    use crate::node::replica::SyncState;
    use crate::ring::Partitions;
    use crate::store::Limits;

    const LONG: usize = 2 * PAGES_BYTES_MAX;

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

    #[test]
    fn a_damaged_record_is_not_copied() {
        let partitions = Partitions::new(64).unwrap();
        let (replica, store) = replica(partitions);
        let hash = KeyHasher::new("test").hash(b"key");
        let partition = partitions.of(hash);
        let key = HashedKey {
            bytes: b"key",
            hash,
            partition,
        };
        let version = Version {
            hlc: HlcTime::from_millis(Millis(5)),
            node: NodeTag(1),
        };
        let record = Record::value(version, None, Bytes::from(vec![7; 100]));
        replica.write(key, (&record).into(), Millis(5)).unwrap();
        let read = || {
            let read = record_pages(
                &replica,
                &[ScanSlice {
                    partition,
                    after: None,
                }],
            );
            (read.pages[0].count, read.has_gaps)
        };
        assert_eq!(read(), (1, false));
        assert!(store.alter(key, |bytes| bytes[80] ^= 4));
        assert_eq!(read(), (0, true));
        let other = partitions.all().find(|other| *other != partition).unwrap();
        for (wanted, has_gaps) in [([other, partition], false), ([partition, other], true)] {
            let read = record_pages(
                &replica,
                &wanted.map(|partition| ScanSlice {
                    partition,
                    after: None,
                }),
            );
            assert_eq!((read.pages.len(), read.has_gaps), (1, has_gaps));
        }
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
            seal(&mut sent);
            let mut received = RecordPage::from_answer(&sent[0].answer()).unwrap();
            assert_eq!(received.records.len() < 8_000, is_packed);
            assert_eq!(received.clone().open(), Ok(page));
            received.records.pop();
            assert_eq!(received.open(), Err(BrokenSeal));
        }
    }

    #[test]
    fn a_decompression_bomb_is_refused() {
        let mut page = RecordPage {
            records: vec![0; 2 * PACKED_BYTES.end],
            ..RecordPage::default()
        };
        page.seal = Some(Seal {
            digest: page.digest(),
            unpacked_bytes: Some(u32::MAX),
        });
        page.records = zstd::bulk::compress(&page.records, 1).unwrap();
        assert_eq!(page.open(), Err(BrokenSeal));
    }

    #[test]
    fn pages_contain_every_record_once_and_have_an_end() {
        let partitions = Partitions::new(64).unwrap();
        let (replica, hasher) = (replica(partitions).0, KeyHasher::new("test"));
        let version = Version {
            hlc: HlcTime::from_millis(Millis(5)),
            node: NodeTag(1),
        };
        for number in 0..3_000 {
            let key = format!("key:{number}");
            let hash = hasher.hash(key.as_bytes());
            let key = HashedKey {
                bytes: key.as_bytes(),
                hash,
                partition: partitions.of(hash),
            };
            // Some are longer than all that fits into a response.
            let long = if number % 500 == 0 { LONG } else { 1_000 };
            let record = Record::value(version, None, Bytes::from(vec![7; long]));
            replica
                .write(key, RecordRef::from(&record), Millis(5))
                .unwrap();
        }
        partitions
            .all()
            .for_each(|partition| replica.merge_floor(partition, version, |_| true, Millis(5)));
        let slice = |partition| ScanSlice {
            partition,
            after: None,
        };
        let mut wanted: Vec<ScanSlice> = partitions.all().map(slice).collect();
        let mut count = 0;
        while !wanted.is_empty() {
            let pages = record_pages(&replica, &wanted).pages.into_iter();
            let pages: Vec<_> = pages.map(|page| page.open().unwrap()).collect();
            assert!(!pages.is_empty(), "it always gets on");
            assert!(
                pages.iter().all(|page| page.floor == version),
                "also in a full response"
            );
            let bytes: usize = pages.iter().map(|page| page.records.len()).sum();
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
