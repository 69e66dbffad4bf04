//! Pages of the keys that a home node holds, in all databases. Only earlier releases ask for these.
//!
//! The work for one answer is limited by the bytes that are examined, not by the keys that are found:
//! tombstones and keys of other partitions cost as much as live keys.

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::Replica;
use quorate_core::model::PartitionId;
use quorate_core::wire::PAGE_BYTES_MAX;
use quorate_protocol::KeysPage;
use quorate_store::{ScanSlice, Store};

/// A request for one page of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeysWanted {
    /// The partition.
    pub partition: PartitionId,
    /// Return keys after this hash.
    pub after: Option<u64>,
    /// The maximum number of keys. Keys with the same hash are never split between pages.
    pub limit: usize,
}

/// A page of each of these partitions, in the same order. Returns fewer pages, but at least one, if all of
/// them would be too much work. Yields to other tasks between two groups of partitions.
///
/// Sealed partitions get no page.
/// Examines each record of a group once, and stops after [`LOOKED_AT_BYTES_MAX`].
pub fn key_pages<'f>(
    replica: &'f Replica,
    wanted: &'f [KeysWanted],
) -> BoxFuture<'f, Vec<KeysPage>> {
    Box::pin(async move {
        let mut pages = Vec::new();
        let mut spent = 0;
        let is_same_group =
            |a: &KeysWanted, b: &KeysWanted| Store::group(a.partition) == Store::group(b.partition);
        for of_group in wanted.chunk_by(is_same_group) {
            for some in of_group.chunks(SLICES_MAX) {
                if spent >= LOOKED_AT_BYTES_MAX
                    || some.iter().any(|of| replica.seals.holds_back(of.partition))
                {
                    return pages;
                }
                if !pages.is_empty() {
                    tokio::task::yield_now().await;
                }
                spent += pages_of_group(replica, some, &mut pages);
            }
        }
        pages
    })
}

/// Adds the pages of partitions of one group. Returns how many bytes were examined or copied.
fn pages_of_group(replica: &Replica, some: &[KeysWanted], pages: &mut Vec<KeysPage>) -> usize {
    let slices: Vec<ScanSlice> = some
        .iter()
        .map(|wanted| ScanSlice {
            partition: wanted.partition,
            after: wanted.after,
        })
        .collect();
    let first = pages.len();
    pages.resize(first + some.len(), KeysPage::default());
    let mut next = vec![None; some.len()];
    let mut copied = 0;
    let mut page_bytes = vec![0; some.len()];
    let looked_at = replica.scan_group(
        &slices,
        |number, key, held| {
            let entries = &mut pages[first + number].entries;
            entries.push((Bytes::copy_from_slice(key), held));
            copied += key.len();
            page_bytes[number] += key.len();
            entries.len() < some[number].limit && page_bytes[number] < PAGE_BYTES_MAX
        },
        |number, after| next[number] = after,
    );
    for (page, next) in pages[first..].iter_mut().zip(next) {
        page.next = next;
    }
    looked_at + copied
}

/// Bytes that may be examined for one answer: one or two milliseconds of work.
pub(crate) const LOOKED_AT_BYTES_MAX: usize = 1024 * 1024;
/// The number of partitions in a group. Each record is compared with each slice.
const SLICES_MAX: usize = 16;
