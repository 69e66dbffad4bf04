//! The comparison of one partition with a peer replica, on the side that requests it.
//!
//! It requests the states of all the peer's records in the partition, in order and a page at a time.

use std::collections::{BTreeMap, BTreeSet};

use quorate_core::wire::StateWords;

/// One comparison.
#[derive(Debug)]
pub struct Exchange {
    /// The states of this side that the peer has not listed so far.
    only_ours: BTreeSet<StateWords>,
    /// The hashes of the keys that the peer has listed in a state that this side does not have.
    only_theirs: Vec<u64>,
    after: Option<StateWords>,
}

/// The differences between two replicas.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Differences {
    /// Hashes of keys that only the peer holds.
    pub missing: Vec<u64>,
    /// Hashes of keys that both hold, in different states.
    pub differing: Vec<u64>,
    /// Hashes of keys that only this side holds.
    pub extra: Vec<u64>,
}

impl Differences {
    /// The number of keys that differ.
    #[must_use]
    pub const fn count(&self) -> usize {
        self.missing.len() + self.differing.len() + self.extra.len()
    }
}

impl Exchange {
    /// A comparison with these states of this side.
    #[must_use]
    pub fn new(own: impl IntoIterator<Item = StateWords>) -> Self {
        Self {
            only_ours: own.into_iter().collect(),
            only_theirs: Vec::new(),
            after: None,
        }
    }

    /// Takes a page of the peer's states, in order. Returns the differences if it was the last page.
    pub fn on_states(&mut self, states: &[StateWords], has_more: bool) -> Option<Differences> {
        let before = self.after;
        for &state in states {
            // Skips what a faulty peer repeats, so that each page but the last makes progress.
            if Some(state) > self.after {
                self.after = Some(state);
                if !self.only_ours.remove(&state) {
                    self.only_theirs.push(state.0);
                }
            }
        }
        (!has_more || self.after == before).then(|| self.differences())
    }

    /// The state after which the next page begins. `None`: it is the first page.
    #[must_use]
    pub const fn after(&self) -> Option<StateWords> {
        self.after
    }

    fn differences(&self) -> Differences {
        // Keys with the same hash are one entry here: all of them are examined later.
        let mut sides: BTreeMap<u64, (bool, bool)> = BTreeMap::new();
        for &key in &self.only_theirs {
            sides.entry(key).or_default().0 = true;
        }
        for &(key, _) in &self.only_ours {
            sides.entry(key).or_default().1 = true;
        }
        let mut differences = Differences::default();
        for (key, sides) in sides {
            match sides {
                (true, true) => differences.differing.push(key),
                (true, false) => differences.missing.push(key),
                (false, _) => differences.extra.push(key),
            }
        }
        differences
    }
}

/// Bytes of one state in a list.
pub const STATE_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Runs a comparison, with pages of 40 states.
    fn compare(theirs: &BTreeMap<u64, u64>, ours: &BTreeMap<u64, u64>) -> Differences {
        let theirs = Vec::from_iter(theirs.clone());
        let mut exchange = Exchange::new(ours.clone());
        loop {
            let from = theirs.partition_point(|state| Some(*state) <= exchange.after());
            let to = theirs.len().min(from + 40);
            if let Some(differences) = exchange.on_states(&theirs[from..to], to < theirs.len()) {
                return differences;
            }
        }
    }

    #[test]
    fn missing_differing_and_extra_keys_are_distinguished() {
        let theirs = [(1, 1), (2, 2), (3, 3)].into();
        let ours = [(2, 2), (3, 4), (5, 5)].into();
        let wanted = Differences {
            missing: vec![1],
            differing: vec![3],
            extra: vec![5],
        };
        assert_eq!(compare(&theirs, &ours), wanted);
    }

    #[test]
    fn a_page_without_new_states_ends_the_comparison() {
        for page in [&[][..], &[(1, 1)]] {
            let mut exchange = Exchange::new([(1, 1)]);
            assert_eq!(exchange.on_states(&[(1, 1)], true), None);
            assert_eq!(exchange.on_states(page, true), Some(Differences::default()));
        }
    }

    proptest! {
        #[test]
        fn any_two_sets_are_compared(
            theirs in prop::collection::btree_map(0u64..200, 0u64..3, 0..150),
            ours in prop::collection::btree_map(0u64..200, 0u64..3, 0..150),
        ) {
            let found = compare(&theirs, &ours);
            let keys = |is_wanted: &dyn Fn(&u64) -> bool| (0..200).filter(|key| is_wanted(key)).collect::<Vec<u64>>();
            prop_assert_eq!(found.missing, keys(&|k| theirs.contains_key(k) && !ours.contains_key(k)));
            prop_assert_eq!(found.extra, keys(&|k| ours.contains_key(k) && !theirs.contains_key(k)));
            let differs = |k: &u64| matches!((theirs.get(k), ours.get(k)), (Some(a), Some(b)) if a != b);
            prop_assert_eq!(found.differing, keys(&differs));
        }
    }
}
