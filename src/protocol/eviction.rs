//! What becomes of a key that some of its homes have evicted and others hold.
//!
//! Evictions are sent to all homes, so this is rare: a message was lost, a write was late, or a home was down. If a
//! majority holds the newest version, the others get it back. If a majority cannot hold it, because too many homes have
//! evicted versions as new, no read returns it any more, and its holders drop it.
//!
//! If w is less than a majority, a majority can miss an acknowledged write. Then it takes as many homes as a read does.

use quorate_core::model::{Quorum, Stamp, Version, majority};

/// What a home holds of a key.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct HomeState {
    /// The stamp of the home's record, if it has one.
    pub held: Option<Stamp>,
    /// The home holds a mergeable value. A home that lacks one may have evicted an earlier part of it, whatever its version
    /// is.
    pub is_mergeable: bool,
    /// If the home holds no record: the version up to which it has evicted records.
    pub floor: Version,
}

/// What becomes of the key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fate {
    /// The homes with these numbers hold nothing, and get the record back.
    Restore(Vec<usize>),
    /// All homes drop what is not newer than this.
    Drop(Version),
    /// Nothing is to be done, or it cannot be decided now.
    Leave,
}

/// Decides what becomes of a key. `None`: the home did not reply.
#[must_use]
pub fn fate_of(states: &[Option<HomeState>], quorum: Quorum) -> Fate {
    // A small ring has fewer than n homes.
    let to_meet_writes = (states.len() + 1).saturating_sub(quorum.w().into());
    let need = majority(states.len()).max(to_meet_writes.min(quorum.r().into()));
    let Some(newest) = states.iter().flatten().filter_map(|state| state.held).max() else {
        return Fate::Leave;
    };
    let is_mergeable = states.iter().flatten().any(|state| state.is_mergeable);
    let is_barred = |state: &HomeState| {
        let may_have_had = is_mergeable && state.floor > Version::default();
        state.held.is_none() && (newest.value <= state.floor || may_have_had)
    };
    let holders = states
        .iter()
        .flatten()
        .filter(|state| state.held == Some(newest));
    if holders.count() >= need {
        let barred = states.iter().enumerate();
        let barred = barred.filter_map(|(home, state)| state.filter(is_barred).map(|_| home));
        return Fate::Restore(barred.collect());
    }
    let barred = states
        .iter()
        .flatten()
        .filter(|state| is_barred(state))
        .count();
    if states.iter().all(Option::is_some) && states.len() - barred < need {
        return Fate::Drop(newest.newest());
    }
    Fate::Leave
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_core::model::{HlcTime, NodeTag};

    fn version(hlc: u64) -> Version {
        Version {
            hlc: HlcTime(hlc),
            node: NodeTag(1),
        }
    }

    /// A home that holds this version, or (0) nothing, and has evicted versions up to `floor`.
    fn home(hlc: u64, floor: u64) -> Option<HomeState> {
        Some(HomeState {
            held: (hlc > 0).then(|| Stamp::fresh(version(hlc))),
            floor: version(floor),
            is_mergeable: false,
        })
    }

    #[test]
    fn a_majority_decides_what_becomes_of_a_key() {
        let fate_of = |states: &[_]| fate_of(states, Quorum::majority(3).unwrap());
        for (states, fate) in [
            ([home(5, 0), home(5, 0), home(0, 9)], Fate::Restore(vec![2])),
            ([home(5, 0), home(5, 0), home(4, 0)], Fate::Restore(vec![])),
            ([home(5, 0), home(0, 9), home(0, 5)], Fate::Drop(version(5))),
            // The second home can still take it.
            ([home(5, 0), home(0, 4), home(0, 9)], Fate::Leave),
            ([home(5, 0), home(4, 9), home(0, 9)], Fate::Leave),
            ([home(5, 0), None, home(0, 9)], Fate::Leave),
            ([home(5, 0), home(5, 0), None], Fate::Restore(vec![])),
            ([home(0, 1), home(0, 2), home(0, 3)], Fate::Leave),
        ] {
            assert_eq!(fate_of(&states), fate, "{states:?}");
        }
        assert_eq!(fate_of(&[home(5, 0)]), Fate::Restore(vec![]));
    }

    /// Regression test: with w = 1, two homes gave the third an older value than the one that it had evicted.
    #[test]
    fn a_majority_is_not_enough_if_it_can_miss_a_write() {
        let states = [home(5, 0), home(5, 0), home(0, 9)];
        let fate = |r, w| fate_of(&states, Quorum::new(3, r, w).unwrap());
        assert_eq!(fate(3, 1), Fate::Drop(version(5)));
        assert_eq!(fate(3, 2), Fate::Restore(vec![2]));
        assert_eq!(
            fate(1, 1),
            Fate::Restore(vec![2]),
            "no read is promised the last write"
        );
    }
}
