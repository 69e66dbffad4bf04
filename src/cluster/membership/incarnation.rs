//! Incarnations: the numbers that order the starts of a node.
//!
//! A member can publish a false incarnation of another node. That node then takes a greater one, so a greater one must
//! always be possible. With a fixed limit it is not: the liar publishes the limit itself. So the limit grows with the wall
//! clock, and whatever a node accepts now, it accepts the next number a millisecond later.

use quorate_core::model::{Millis, NodeId};
use quorate_core::ring::MemberTable;
use quorate_env::Env;

/// Greater than the previous incarnation, even if the wall clock was set back.
pub(super) fn next_incarnation(env: &Env, id: &NodeId, table: &MemberTable) -> u64 {
    let before = table.get(id).map_or_default(|entry| entry.incarnation);
    env.clock.wall().0.max(before.saturating_add(1))
}

/// The greatest incarnation that is accepted at this time.
pub(super) const fn incarnation_max(wall: Millis) -> u64 {
    wall.0.saturating_add(AHEAD_MAX_MS)
}

/// A table without the entries whose incarnation is not accepted at this time.
pub(super) fn plausible(table: &MemberTable, wall: Millis) -> MemberTable {
    let mut accepted = MemberTable::default();
    for entry in table.entries() {
        if entry.incarnation <= incarnation_max(wall) {
            accepted.merge_entry(entry.clone());
        }
    }
    accepted
}

/// A thousand years: more than any clock is wrong, even one that begins in 1970.
const AHEAD_MAX_MS: u64 = 1_000 * 365 * 24 * 3_600 * 1_000;
