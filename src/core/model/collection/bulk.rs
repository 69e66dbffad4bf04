//! Changes of many entries at once.
//!
//! One change searches two trees and copies a run of each. Many are sorted instead, and merged with the entries in one pass.

use super::index::NameIndex;
use super::runs::Runs;

/// How many of these changes of a collection with `held` entries are sorted together. `None`: they are too few for that.
///
/// The list takes more memory than short entries do, so it grows only with the collection.
pub(super) fn batch_len(changes: usize, held: usize) -> Option<usize> {
    let are_many = changes >= MANY_MIN.max(held / PASSED_FOR_ONE);
    are_many.then(|| (held / 2).clamp(BATCH_MIN, NameIndex::EDITS_MAX))
}

/// Sets entries that are sorted by name, or removes those without a value, in this order. Returns by how many their number
/// has changed.
pub(super) fn put_by_name<'a>(
    runs: &mut Runs,
    index: &mut Option<NameIndex>,
    mut changes: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)>,
    batch_len: usize,
) -> usize {
    let before = runs.len();
    loop {
        let mut batch = Vec::from_iter(changes.by_ref().take(batch_len));
        if batch.is_empty() {
            return runs.len().abs_diff(before);
        }
        // Stable: the last one of each name comes first.
        batch.reverse();
        batch.sort_by_key(|(name, _)| *name);
        batch.dedup_by_key(|(name, _)| *name);
        runs.edit_all(
            batch.iter(),
            |entry, (name, _)| entry.0.cmp(name),
            |&(name, value), _, out| value.into_iter().for_each(|value| out.push((name, value))),
        );
        if let Some(index) = index {
            index.edit_all(
                &batch,
                |change| change.0,
                |same, _| same.next()?.1.map(|_| []),
            );
        }
    }
}

/// Fewer changes take less than a millisecond either way.
const MANY_MIN: usize = 128;
/// One change takes as long as passing this many entries.
const PASSED_FOR_ONE: usize = 64;
const BATCH_MIN: usize = if cfg!(test) { 300 } else { 128 * 1024 };

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::model::{Collected, Collection, Fields, Members, Ranking, Score};

    /// The value, and the names in the order of a scan.
    fn shown(collection: impl Collected) -> (bytes::Bytes, Vec<Vec<u8>>) {
        let collection: Collection = collection.into();
        let collection = collection.indexed();
        let (page, _) = collection.page(0, usize::MAX);
        let names = page.iter().map(|entry| [entry.0, entry.1].concat());
        (collection.encode(), names.collect())
    }

    fn indexed<C: Collected>(collection: C) -> C {
        C::of(collection.into().indexed()).unwrap()
    }

    /// Rounds of changes: whether they remove, and names with values.
    fn rounds() -> impl Strategy<Value = Vec<(bool, Vec<(String, i8)>)>> {
        let name = (0..1_500_u16).prop_map(|number| number.to_string());
        let changes = prop::collection::vec((name, -3..3_i8), 0..1_200);
        prop::collection::vec((prop::bool::weighted(0.3), changes), 1..5)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(12))]

        #[test]
        fn many_members_are_changed_as_one_by_one(rounds in rounds()) {
            let mut singly = Members::default();
            let mut together = Members::default();
            for (removes, changes) in &rounds {
                let names = changes.iter().map(|(name, _)| name.as_bytes());
                let count = names.clone().filter(|name| if *removes { singly.remove(name) } else { singly.add(name) }).count();
                prop_assert_eq!(if *removes { together.remove_all(names) } else { together.add_all(names) }, count);
                together = indexed(together);
                prop_assert_eq!(shown(together.clone()), shown(singly.clone()));
            }
        }

        #[test]
        fn many_fields_are_changed_as_one_by_one(rounds in rounds()) {
            let mut singly = Fields::default();
            let mut together = Fields::default();
            for (removes, changes) in &rounds {
                let pairs = changes.iter().map(|(name, value)| (name.as_bytes(), &b"values"[..(value + 3).unsigned_abs().into()]));
                let count = pairs.clone().filter(|(name, value)| if *removes { singly.remove(name) } else { singly.set(name, value) }).count();
                prop_assert_eq!(if *removes { together.remove_all(pairs.map(|pair| pair.0)) } else { together.set_all(pairs) }, count);
                (singly, together) = (indexed(singly), indexed(together));
                prop_assert_eq!(shown(together.clone()), shown(singly.clone()));
            }
        }

        /// Each change depends on the one before, and may turn 0 into -0.
        #[test]
        fn many_scores_are_changed_as_one_by_one(rounds in rounds()) {
            let mut singly = Ranking::default();
            let mut together = Ranking::default();
            for (removes, changes) in &rounds {
                let change = |factor: &i8, before: Option<Score>| {
                    Score::new(f64::from(*factor) * before.map_or(1.0, Score::get)).filter(|_| !removes || *factor == 0)
                };
                for (name, factor) in changes {
                    match change(factor, singly.score(name.as_bytes())) {
                        Some(score) => singly.set(name.as_bytes(), score),
                        None => drop(singly.remove(name.as_bytes())),
                    }
                }
                together.change_all(changes.iter().map(|(name, factor)| (*factor, name.as_bytes())), change);
                prop_assert_eq!(shown(together.clone()), shown(singly.clone()));
            }
        }
    }

    #[test]
    fn many_members_at_one_end_leave_the_others_shared() {
        let names = Vec::from_iter((0..21_000_u32).map(u32::to_be_bytes));
        let (old, new) = names.split_at(20_000);
        let mut members = Members::of_sorted(old.iter().map(|name| &name[..]));
        let before = members.runs().parts();
        members.add_all(new.iter().map(|name| &name[..]));
        let both = before.iter().zip(members.runs().parts());
        let shared = both.filter(|(old, new)| old.as_ptr() == new.as_ptr());
        assert_eq!(shared.count(), before.len() - 1);
    }
}
