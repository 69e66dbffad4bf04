//! Merges what the members held at a moment. Pure.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::home::HomePage;
use quorate_core::model::{KeyHasher, Record, RecordRef};
use quorate_core::ring::Partitions;
use quorate_store::SavedRecord;

/// The newest record of each key, up to the hash that all pages reach, and that hash.
pub(super) type Merged = (Vec<(Bytes, Record)>, Option<u64>);

/// `None`: a page is malformed.
pub(super) fn merge(
    pages: &[HomePage],
    hasher: KeyHasher,
    partitions: Partitions,
) -> Option<Merged> {
    let next = pages.iter().filter_map(|page| page.next).min();
    let mut found = BTreeMap::<(u64, &[u8]), Vec<(usize, RecordRef<'_>)>>::new();
    for (place, page) in pages.iter().enumerate() {
        let mut rest = &page.records[..];
        while !rest.is_empty() {
            let SavedRecord { key, record, .. } = SavedRecord::read(&mut rest)?;
            let hash = hasher.hash(key);
            if next.is_none_or(|next| hash <= next)
                && page.floors.contains_key(&partitions.of(hash))
            {
                found.entry((hash, key)).or_default().push((place, record));
            }
        }
    }
    let newest = found.into_iter().filter_map(|((hash, key), copies)| {
        let &(place, record) = copies.iter().max_by_key(|(_, record)| record.stamp())?;
        // A home that lacks the key may have evicted it, or the tombstone that has replaced it.
        let is_evicted = pages.iter().enumerate().any(|(other, page)| {
            page.floors
                .get(&partitions.of(hash))
                .is_some_and(|floor| record.version <= *floor)
                && copies.iter().all(|(holder, _)| *holder != other)
        });
        let is_kept = pages
            .iter()
            .any(|page| page.floors.contains_key(&partitions.of(hash)) && page.rules.keeps(key));
        let records = &pages[place].records;
        (is_kept || !is_evicted).then(|| {
            (
                Bytes::copy_from_slice(key),
                record.to_record_with(|value| records.slice_ref(value)),
            )
        })
    });
    Some((newest.collect(), next))
}
