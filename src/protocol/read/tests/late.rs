//! Reads whose homes are late.

use super::*;
use crate::read::late::RELEASED_BYTES_MIN;

fn late(op: &mut ReadOp, home: usize) -> Vec<ReadAction> {
    let mut actions = Vec::new();
    op.on_late(home, &mut actions);
    actions
}

/// Home 0 replies with a long record.
fn reply_long(op: &mut ReadOp) -> Vec<ReadAction> {
    let version = summary(5).unwrap().stamp.value;
    let record = Record::value(version, None, vec![0; RELEASED_BYTES_MIN].into());
    let mut actions = Vec::new();
    let state = state_reply(Some(record.summary()), Some(record));
    op.on_reply(0, state, &mut actions);
    actions
}

/// Regression test: if replies had differed, the record was kept until a silent home had timed out.
#[test]
fn after_the_reply_a_long_record_is_kept_only_for_repairs() {
    let mut op = ReadOp::new(4, plan(2, Want::Record));
    reply_long(&mut op);
    assert_eq!(reply(&mut op, 1, 3), [ReadAction::Repair { replica: 1 }]);
    op.on_repaired(1, &mut Vec::new());
    assert!(op.outcome().is_some() && op.answered().is_some());
    op.release_record();
    assert_eq!(op.record(), None);
    // Another home turns out to be stale; the last one stays silent.
    assert_eq!(reply(&mut op, 2, 3), [ReadAction::Fetch { replica: 0 }]);
    assert_eq!(reply_long(&mut op), [ReadAction::Repair { replica: 2 }]);
    assert!(op.record().is_some());
    op.on_repaired(2, &mut Vec::new());
    assert_eq!(op.record(), None);
}

/// Regression test: such a read failed at its deadline, although all three homes had replied.
#[test]
fn a_read_does_not_wait_for_the_only_holder_of_a_newer_state() {
    for strict in [true, false] {
        let mut op = ReadOp::new(
            3,
            ReadPlan {
                strict,
                // Long after these updates.
                now: Millis(60_000),
                ..plan(2, Want::Record)
            },
        );
        reply(&mut op, 0, 5);
        assert_eq!(reply(&mut op, 1, 7), [ReadAction::Fetch { replica: 1 }]);
        assert_eq!(reply(&mut op, 2, 5), []);
        assert_eq!(late(&mut op, 1), [ReadAction::Finished]);
        assert_eq!(op.outcome(), Some(&Ok(summary(5))));
    }
}

/// The newer state may have been acknowledged by the home that has not replied.
#[test]
fn it_does_wait_if_the_others_are_no_quorum() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    reply(&mut op, 0, 5);
    assert_eq!(reply(&mut op, 1, 7), [ReadAction::Fetch { replica: 1 }]);
    assert_eq!(late(&mut op, 1), []);
    assert_eq!(op.outcome(), None);
}

#[test]
fn a_late_repair_is_replaced_on_the_other_side() {
    let others = OtherHomes {
        voters: Voters::those(4, |home| home > 0),
        more: 1,
    };
    let mut op = ReadOp::new(
        3,
        ReadPlan {
            others,
            ..plan(2, Want::Record)
        },
    );
    reply(&mut op, 0, 5);
    assert_eq!(reply(&mut op, 1, 3), [ReadAction::Repair { replica: 1 }]);
    assert_eq!(reply(&mut op, 2, 5), []);
    assert_eq!(late(&mut op, 1), [ReadAction::Contact { replica: 3 }]);
    assert_eq!(reply(&mut op, 3, 5), [ReadAction::Finished]);
}

#[test]
fn a_read_that_an_update_prevents_does_not_wait_for_a_late_repair() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    for (home, hlc) in [(0, 5), (1, 3), (2, 3)] {
        reply(&mut op, home, hlc);
    }
    op.on_promised(2, &mut Vec::new());
    assert_eq!(late(&mut op, 1), [ReadAction::Finished]);
    assert!(op.is_contended() && matches!(op.outcome(), Some(Err(_))));
}
