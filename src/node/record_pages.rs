//! Pages of the records that a node holds, for nodes that copy them.

use serde_bytes::Bytes as ByteSlice;

use super::replica::Replica;
use crate::model::Version;
use crate::store::{ScanSlice, Store};
use crate::wire::{FrameReader, WireRecord, encode};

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
}

/// A page of each of these partitions, in the same order. Returns fewer, but at least one, if all of them would be too
/// long.
///
/// Reads the records of each group of partitions once, under the lock of the group: that takes a millisecond for each ten
/// thousand records. So it must not run on a thread that serves requests.
#[must_use]
pub fn record_pages(replica: &Replica, wanted: &[ScanSlice]) -> Vec<RecordPage> {
    let mut pages = Vec::new();
    let mut room = PAGES_BYTES_MAX;
    let is_same_group =
        |a: &ScanSlice, b: &ScanSlice| Store::group(a.partition) == Store::group(b.partition);
    for of_group in wanted.chunk_by(is_same_group) {
        for some in of_group.chunks(SLICES_MAX) {
            let first = pages.len();
            let has_all = pages_of_group(replica, some, &mut room, &mut pages);
            for (page, slice) in pages[first..].iter_mut().zip(some) {
                // Read after the records, so that it includes whatever was evicted before.
                page.floor = replica.eviction_floor(slice.partition);
                add_uses(replica, page);
            }
            if !has_all {
                return pages;
            }
        }
    }
    pages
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
    pages: &mut Vec<RecordPage>,
) -> bool {
    let first = pages.len();
    pages.resize(first + some.len(), RecordPage::default());
    let mut next = vec![None; some.len()];
    // The first partition for which there was no room.
    let mut left_out = some.len();
    replica.scan_group(
        some,
        |number, key, record| {
            let page = &mut pages[first + number];
            // A page may be as long as the longest record, so there must be room before it begins.
            if page.count == 0 && *room == 0 {
                left_out = left_out.min(number);
                return false;
            }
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
    left_out == some.len()
}

/// The number of partitions in a group. Each record is compared with each slice.
const SLICES_MAX: usize = 16;
/// The length of all pages of a response, except for the last record. What clients write to the receiver waits behind them
/// in its socket: with eight times as much, writes took 20 ms while it joined.
const PAGES_BYTES_MAX: usize = 256 * 1024;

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

    fn replica(partitions: Partitions) -> Replica {
        let limits = Limits {
            partitions: partitions.count(),
            tombstone_age: Duration::from_secs(600),
        };
        Replica::new(
            Arc::new(Store::new(KeyHasher::new("test"), limits)),
            Arc::new(Hlc::new(Duration::from_secs(10))),
            1 << 24,
            Arc::default(),
            SyncState::complete(partitions),
        )
    }

    #[test]
    fn pages_contain_every_record_once_and_have_an_end() {
        let partitions = Partitions::new(64).unwrap();
        let (replica, hasher) = (replica(partitions), KeyHasher::new("test"));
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
            let pages = record_pages(&replica, &wanted);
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
