//! The changes that a seed draws for the slow test of a ring that changes all the time.

use quorate::env::SeededRng;
use support::changes::{Change, MEMBERS_MAX, MEMBERS_MIN, Script};

#[test]
fn a_long_run_has_all_sizes_again_and_again_and_all_kinds_of_changes() {
    for (seed, mut members) in [(1, MEMBERS_MIN), (2, MEMBERS_MAX)] {
        let (mut script, rng) = (Script::default(), SeededRng::from_seed(seed));
        let mut sizes = Vec::new();
        for _ in 0..200 {
            let change = script.next(members, &rng, |_| true);
            members = members + change.joining() - change.leaving();
            sizes.push(members);
        }
        for some in sizes.chunks(40) {
            assert!(
                (MEMBERS_MIN..=MEMBERS_MAX).all(|size| some.contains(&size)),
                "{sizes:?}"
            );
        }
        for change in Change::ALL {
            let count = script.made.iter().filter(|made| **made == change).count();
            assert!((15..=35).contains(&count), "{count} x {change:?}");
        }
    }
}
