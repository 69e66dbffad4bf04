//! What each release offered and stored must keep working.

mod interface;

use std::collections::BTreeSet;
use std::fs;

use support::releases::{HintedRing, RELEASES, file_of};

#[test]
fn nothing_that_was_released_has_disappeared() {
    let mut ring = HintedRing::start();
    let present = interface::of(&ring);
    if let Ok(name) = std::env::var("QUORATE_RECORD_RELEASE") {
        fs::write(
            file_of(&name, "txt"),
            Vec::from_iter(present).join("\n") + "\n",
        )
        .unwrap();
        return ring.save(&file_of(&name, "tar.gz"), |node| node.kill().unwrap());
    }
    let released = RELEASES
        .map(|name| fs::read_to_string(file_of(name, "txt")).unwrap())
        .concat();
    let missing = BTreeSet::from_iter(released.lines().filter(|line| !present.contains(*line)));
    assert_eq!(missing, BTreeSet::from(REMOVED));
}

/// What the changelog lists under *Breaking*.
const REMOVED: [&str; 10] = [
    "setting pipeline_order",
    "metric quorate_transactions_not_atomic_total",
    "metric quorate_split_writes_total",
    "metric quorate_hints_kept_total",
    "metric quorate_partitions_unsure",
    "metric quorate_update_promises_asked_total",
    "metric quorate_update_results_given_total",
    "metric quorate_update_rounds_again_total",
    "metric quorate_updates_made_total",
    "metric quorate_updates_not_made_total",
];
