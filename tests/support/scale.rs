//! The settings for the length of tests that run many seeds, cases or rounds.

use std::num::NonZeroU64;

/// `count` times `QUORATE_TEST_SCALE`, which is 1 by default.
pub fn scaled(count: u64) -> u64 {
    let Ok(scale) = std::env::var("QUORATE_TEST_SCALE") else {
        return count;
    };
    let scale: NonZeroU64 = scale
        .parse()
        .expect("QUORATE_TEST_SCALE is a positive integer");
    count * scale.get()
}

/// `QUORATE_TEST_SHARE`: which part of the long tests this run takes. `None`: all of them.
pub fn share() -> Option<u64> {
    let share = std::env::var("QUORATE_TEST_SHARE").ok()?;
    Some(share.parse().expect("QUORATE_TEST_SHARE is a number"))
}

/// Deals the cases of a long test into so many parts, and returns those of this run's [`share`].
pub fn part_of<T>(cases: impl IntoIterator<Item = T>, parts: u64) -> impl Iterator<Item = T> {
    let own = share().map(|share| share % parts);
    let is_own = move |place: u64| own.is_none_or(|own| place % parts == own);
    (0..)
        .zip(cases)
        .filter_map(move |(place, case)| is_own(place).then_some(case))
}
