//! The one setting for the length of tests that run many seeds or rounds.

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
