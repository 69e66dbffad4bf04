//! The part of the longest simulations that one run of CI takes. Without `QUORATE_TEST_SHARE`, they run whole.

use std::ops::Range;

use crate::breakage::Breakage;

/// As in `.ci/share`.
const SHARES: u64 = 29;

pub(crate) fn own() -> Option<u64> {
    crate::variable("QUORATE_TEST_SHARE")
}

pub(crate) fn has(breakage: Breakage) -> bool {
    own().is_none_or(|share| breakage as u64 % SHARES == share)
}

pub(crate) fn of(breakages: impl IntoIterator<Item = Breakage>) -> impl Iterator<Item = Breakage> {
    breakages.into_iter().filter(|breakage| has(*breakage))
}

pub(crate) fn of_seeds(count: u64, share: u64) -> Range<u64> {
    let start_of = |share| count * share / SHARES;
    start_of(share)..start_of(share + 1)
}
