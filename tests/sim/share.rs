//! The part of the longest simulations that one run of CI takes. Without `QUORATE_TEST_SHARE`, they run whole.

use support::scale::share;

use crate::breakage::Breakage;

/// As in `.ci/share`.
pub(crate) const SHARES: u64 = 29;

pub(crate) fn has(breakage: Breakage) -> bool {
    share().is_none_or(|share| breakage as u64 % SHARES == share)
}

pub(crate) fn of(breakages: impl IntoIterator<Item = Breakage>) -> impl Iterator<Item = Breakage> {
    breakages.into_iter().filter(|breakage| has(*breakage))
}
