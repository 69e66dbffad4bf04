//! The difference between two values: what nodes send instead of a long value that has changed a little.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::{BufMut, Bytes, BytesMut};

use super::packed::{packed_bytes, put_part, split_part};

/// One change of a value: an offset, a length, and what takes its place.
pub type Splice<'a> = (usize, usize, &'a [u8]);

/// The difference between two values, encoded: for each part that changes, its offset in the old value and its length (four
/// bytes each, little endian), and what takes its place.
///
/// Both values come in parts. Those that are in the same memory are equal, and are not even read. Returns `None` if the
/// difference has more than half of the bytes of the new value.
#[must_use]
pub fn difference(old: &[Bytes], new: &[Bytes]) -> Option<Bytes> {
    let bytes = new.iter().map(Bytes::len).sum::<usize>();
    let mut out = BytesMut::new();
    put_difference(0, old, new, &mut out);
    (out.len() <= bytes / 2).then(|| out.freeze())
}

/// Adds the changes between the parts of two values from this offset on.
pub(super) fn put_difference(mut offset: usize, old: &[Bytes], new: &[Bytes], out: &mut BytesMut) {
    let joined = |parts: &[Bytes]| match parts {
        [one] => one.clone(),
        _ => parts.concat().into(),
    };
    let mut passed = 0;
    for (removed, added) in unshared(old, new, |part| (part.as_ptr(), part.len())) {
        offset += old[passed..removed.start]
            .iter()
            .map(Bytes::len)
            .sum::<usize>();
        passed = removed.start;
        put_change(&joined(&old[removed]), offset, &joined(&new[added]), out);
    }
}

/// The ranges of `old` that are replaced, each with the range of `new` that replaces it. The items between them have the
/// same identity in both. Takes O(n log n) time.
pub(super) fn unshared<T, I: Ord>(
    old: &[T],
    new: &[T],
    identity: impl Fn(&T) -> I,
) -> Vec<(Range<usize>, Range<usize>)> {
    let is_same = |(a, b): &(&T, &T)| identity(a) == identity(b);
    let first = old.iter().zip(new).take_while(is_same).count();
    let ends = old[first..].iter().rev().zip(new[first..].iter().rev());
    let last = ends.take_while(is_same).count();
    let old_end = old.len() - last;
    let new_end = new.len() - last;
    let places: BTreeMap<_, _> = (first..old_end)
        .map(|at| (identity(&old[at]), at))
        .collect();
    let shared = (first..new_end).filter_map(|at| Some((*places.get(&identity(&new[at]))?, at)));
    let mut ranges = Vec::new();
    let mut old_from = first;
    let mut new_from = first;
    for (old_at, new_at) in shared.chain([(old_end, new_end)]) {
        if old_at < old_from {
            continue;
        }
        if (old_at, new_at) != (old_from, new_from) {
            ranges.push((old_from..old_at, new_from..new_at));
        }
        old_from = old_at + 1;
        new_from = new_at + 1;
    }
    ranges
}

/// Adds one change, without the bytes that stay the same at its beginning and end.
pub(super) fn put_change(removed: &[u8], offset: usize, added: &[u8], out: &mut BytesMut) {
    let same = |(a, b): &(&u8, &u8)| a == b;
    let blocks = removed
        .as_chunks::<BLOCK_BYTES>()
        .0
        .iter()
        .zip(added.as_chunks::<BLOCK_BYTES>().0);
    let begin = BLOCK_BYTES * blocks.take_while(|(a, b)| a == b).count();
    let begin = begin
        + removed[begin..]
            .iter()
            .zip(&added[begin..])
            .take_while(same)
            .count();
    let removed = &removed[begin..];
    let added = &added[begin..];
    let blocks = removed
        .as_rchunks::<BLOCK_BYTES>()
        .1
        .iter()
        .rev()
        .zip(added.as_rchunks::<BLOCK_BYTES>().1.iter().rev());
    let end = BLOCK_BYTES * blocks.take_while(|(a, b)| a == b).count();
    let end = end
        + removed
            .iter()
            .rev()
            .skip(end)
            .zip(added.iter().rev().skip(end))
            .take_while(same)
            .count();
    let removed = &removed[..removed.len() - end];
    let added = &added[..added.len() - end];
    if !removed.is_empty() || !added.is_empty() {
        put_splice((offset + begin, removed.len(), added), out);
    }
}

/// The size of the blocks in which two values are compared to find their common prefix and suffix.
const BLOCK_BYTES: usize = 32;

/// Adds one change as it is.
pub(super) fn put_splice(splice: Splice<'_>, out: &mut BytesMut) {
    let (offset, removed, added) = splice;
    // Values are far below 4 GiB.
    let number = |number: usize| number as u32;
    out.reserve(2 * size_of::<u32>() + packed_bytes(added));
    out.put_u32_le(number(offset));
    out.put_u32_le(number(removed));
    put_part(added, out);
}

/// The changes in a difference: offset, length, and what takes its place. `None`: it is damaged.
#[must_use]
pub fn changes(difference: &[u8]) -> Option<Vec<Splice<'_>>> {
    let mut changes = Vec::new();
    let mut rest = difference;
    while !rest.is_empty() {
        let mut number = || {
            let (number, behind) = rest.split_first_chunk()?;
            rest = behind;
            usize::try_from(u32::from_le_bytes(*number)).ok()
        };
        let offset = number()?;
        let removed = number()?;
        let (added, behind) = split_part(rest)?;
        changes.push((offset, removed, added));
        rest = behind;
    }
    Some(changes)
}

/// The new value; `None`: this is not a difference from this value.
#[must_use]
pub fn patched(old: &[u8], difference: &[u8]) -> Option<Vec<u8>> {
    let mut new = Vec::with_capacity(old.len() + difference.len());
    let mut at = 0;
    for (offset, removed, added) in changes(difference)? {
        new.extend_from_slice(old.get(at..offset)?);
        new.extend_from_slice(added);
        at = offset.checked_add(removed)?;
    }
    new.extend_from_slice(old.get(at..)?);
    Some(new)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::model::{Collected, Collection, Elements, Kind, Ranking, Score, StoredCollection};

    fn checked(old: &[Bytes], new: &[Bytes]) -> Option<usize> {
        let difference = difference(old, new)?;
        assert_eq!(patched(&old.concat(), &difference).unwrap(), new.concat());
        Some(difference.len())
    }

    #[test]
    #[ignore = "slow without optimisation"]
    fn one_change_of_a_large_collection_is_short() {
        let mut members = Ranking::default();
        for number in 0..50_000_u32 {
            let score = Score::new(f64::from(number)).unwrap();
            members.set(format!("member{number}").as_bytes(), score);
        }
        let before = Collection::from(members.clone());
        members.set(b"member70", Score::new(40_000.5).unwrap());
        let after = Collection::from(members);
        assert!((1..100).contains(&checked(&before.parts(), &after.parts()).unwrap()));
        let difference = difference(&before.parts(), &after.parts()).unwrap();
        let [before, after] = [before, after].map(StoredCollection::from);
        assert_eq!(after.difference(&before), Some(difference.clone()));
        assert_eq!(before.patched(Kind::SortedSet, &difference), Some(after));
    }

    #[test]
    fn what_has_little_in_common_is_sent_as_a_whole() {
        let old = [Bytes::from(vec![1; 10_000])];
        assert_eq!(difference(&old, &[Bytes::from(vec![2; 10_000])]), None);
        let longer = [old[0].clone(), Bytes::from_static(b"more")];
        assert_eq!(checked(&old, &longer), Some(16));
        assert_eq!(checked(&old, &[Bytes::from(longer.concat())]), Some(16));
    }

    proptest! {
        #[test]
        fn a_patched_value_is_the_new_one(old: Vec<Vec<u8>>, new: Vec<(usize, Vec<u8>, bool)>) {
            let old: Vec<Bytes> = old.into_iter().map(Bytes::from).collect();
            let new = new.into_iter().map(|(number, other, is_kept)| match is_kept {
                true if !old.is_empty() => old[number % old.len()].clone(),
                _ => Bytes::from(other),
            });
            let new: Vec<Bytes> = new.collect();
            checked(&old, &new);
        }

        #[test]
        fn other_bytes_are_refused_without_a_panic(old: Vec<u8>, difference: Vec<u8>) {
            if let Some(new) = patched(&old, &difference) {
                prop_assert!(new.len() <= old.len() + difference.len());
            }
            let elements = Elements::decode(&Bytes::from(old));
            if let Ok(elements) = elements {
                let stored = StoredCollection::from(Collection::from(elements));
                let _patched = Kind::ALL.map(|kind| stored.patched(kind, &difference));
            }
        }
    }
}
