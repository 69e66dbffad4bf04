//! Reads of mergeable values.

use super::*;

const STATES: Want = Want::States { needs_home: true };

#[test]
fn different_states_finish_the_read_without_a_repair() {
    let mut op = ReadOp::new(3, plan(2, STATES));
    assert_eq!(reply(&mut op, 0, 5), []);
    assert_eq!(reply(&mut op, 1, 7), [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(summary(7))));
    assert_eq!(reply(&mut op, 2, 3), []);
}

#[test]
fn a_home_that_has_evicted_the_key_makes_the_read_wait_for_the_others() {
    let mut op = ReadOp::new(3, plan(2, STATES));
    let evicted = ReadReply {
        floor: record(9).version,
        ..state_reply(None, None)
    };
    let mut actions = Vec::new();
    op.on_reply(0, evicted, &mut actions);
    assert_eq!(actions, []);
    assert_eq!(reply(&mut op, 1, 5), []);
    assert_eq!(reply(&mut op, 2, 7), [ReadAction::Finished]);
}
