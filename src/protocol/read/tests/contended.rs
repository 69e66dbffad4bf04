//! Reads of a key that is being written.

use super::*;
use crate::read::reports::{ROUNDS_MAX, SHORT_BYTES_MAX};

const FINISHED: [ReadAction; 1] = [ReadAction::Finished];

/// A linearizable read that asks all three homes, and home 0 for the record.
fn read(others: OtherHomes) -> ReadOp {
    let plan = ReadPlan {
        strict: true,
        others,
        now: Millis(0),
        ..plan(2, Want::Record)
    };
    ReadOp::new(3, plan)
}

/// The result of an update at this time.
fn result(hlc: u64, bytes: usize) -> Record {
    let mut version = summary(hlc).unwrap().stamp.value;
    version.node = version.node.of_updates();
    Record::value(version, None, vec![0; bytes].into())
}

fn reply(op: &mut ReadOp, home: usize, record: Record, is_complete: bool) -> Vec<ReadAction> {
    let held = Some(record.summary());
    let reply = ReadReply {
        is_complete,
        ..state_reply(held, op.is_read_in_full(home).then_some(record))
    };
    let mut actions = Vec::new();
    op.on_reply(home, reply, &mut actions);
    actions
}

fn updated(op: &mut ReadOp, home: usize, hlc: u64) -> Vec<ReadAction> {
    reply(op, home, result(hlc, 1), true)
}

fn fetches<const N: usize>(homes: [usize; N]) -> [ReadAction; N] {
    homes.map(|replica| ReadAction::Fetch { replica })
}

#[test]
fn a_home_that_was_late_is_waited_for_when_it_is_asked_again() {
    let mut op = read(OtherHomes::NONE);
    op.on_late(1, &mut Vec::new());
    updated(&mut op, 0, 5);
    assert_eq!(updated(&mut op, 1, 3), fetches([0, 1]));
    assert!(op.replicas[1].is_waited_for());
}

/// Regression test: the read waited until its deadline for a home that had stopped after its first reply.
#[test]
fn no_home_is_waited_for_if_a_majority_has_reported_the_result() {
    let mut op = read(OtherHomes::NONE);
    updated(&mut op, 0, 3);
    assert_eq!(updated(&mut op, 1, 5), fetches([0, 1]));
    assert_eq!(updated(&mut op, 2, 5), []);
    assert_eq!(updated(&mut op, 1, 5), FINISHED);
    assert_eq!(op.answered(), Some(&result(5, 1)));
}

#[test]
fn a_result_that_only_one_home_holds_is_neither_returned_nor_waited_for() {
    let mut op = read(OtherHomes::NONE);
    updated(&mut op, 0, 3);
    updated(&mut op, 1, 5);
    assert_eq!(updated(&mut op, 1, 5), []);
    assert_eq!(updated(&mut op, 2, 3), FINISHED);
    assert_eq!(op.answered(), Some(&result(3, 1)));
}

#[test]
fn a_home_that_is_always_ahead_counts_with_its_earlier_reply() {
    let mut op = read(OtherHomes::NONE);
    updated(&mut op, 0, 5);
    updated(&mut op, 1, 3);
    assert_eq!(updated(&mut op, 0, 7), []);
    assert_eq!(updated(&mut op, 1, 5), FINISHED);
    assert_eq!(op.answered(), Some(&result(5, 1)));
}

#[test]
fn a_home_counts_once_and_only_if_it_is_complete() {
    let mut op = read(OtherHomes::NONE);
    updated(&mut op, 0, 5);
    updated(&mut op, 1, 3);
    assert_eq!(reply(&mut op, 2, result(3, 1), false), []);
    assert_eq!(updated(&mut op, 0, 5), []);
    assert_eq!(updated(&mut op, 1, 3), fetches([0, 1, 2]));
    assert_eq!(op.outcome(), None);
}

#[test]
fn an_update_must_decide_if_the_homes_never_agree() {
    for (step, rounds) in [(0, 2), (10, u64::from(ROUNDS_MAX))] {
        let mut op = read(OtherHomes::NONE);
        for round in 0..=rounds {
            assert_eq!(updated(&mut op, 0, round * step + 5), []);
            let actions = updated(&mut op, 1, round * step + 3);
            assert_eq!(actions == FINISHED, round == rounds);
        }
        assert!(op.is_contended() && matches!(op.outcome(), Some(Err(_))));
    }
}

#[test]
fn a_flushed_state_is_not_returned() {
    let mut op = read(OtherHomes::NONE);
    updated(&mut op, 0, 3);
    updated(&mut op, 1, 5);
    op.on_flush(result(4, 1).version);
    assert_eq!(updated(&mut op, 2, 3), []);
}

#[test]
fn while_the_homes_change_both_sides_must_have_reported_it() {
    let voters = Voters::those(4, |home| home > 0);
    let mut op = read(OtherHomes { voters, more: 1 });
    updated(&mut op, 0, 5);
    updated(&mut op, 2, 3);
    assert_eq!(updated(&mut op, 1, 5), fetches([0, 1, 2, 3]));
    assert_eq!(updated(&mut op, 0, 5), []);
    assert_eq!(reply(&mut op, 3, result(5, 1), false), FINISHED);
}

#[test]
fn a_long_value_is_fetched_from_one_home() {
    let long = |hlc| result(hlc, SHORT_BYTES_MAX + 1);
    let mut op = read(OtherHomes::NONE);
    reply(&mut op, 0, long(3), true);
    let asked = [
        ReadAction::Contact { replica: 0 },
        ReadAction::Fetch { replica: 1 },
    ];
    assert_eq!(reply(&mut op, 1, long(5), true), asked);
    assert_eq!(op.newest(), Some(long(5).summary()));
    assert_eq!(reply(&mut op, 0, long(5), true), []);
    assert_eq!(reply(&mut op, 2, long(5), true), []);
    assert_eq!(reply(&mut op, 1, long(5), true), FINISHED);
    assert_eq!(op.answered(), Some(&long(5)));
}

/// A read at `quorum` that has found a new write on one home of two.
fn meeting(writer: NodeTag, other: u64) -> (ReadOp, Vec<ReadAction>) {
    let mut op = ReadOp::new(
        3,
        ReadPlan {
            now: Millis(0),
            ..plan(2, Want::Record)
        },
    );
    let version = Version {
        hlc: HlcTime(5),
        node: writer,
    };
    reply(&mut op, 0, Record::value(version, None, "new".into()), true);
    let actions = super::reply(&mut op, 1, other);
    (op, actions)
}

#[test]
fn only_an_unordered_read_copies_a_write_in_progress() {
    for writer in [NodeTag(4).of_updates(), NodeTag(4).of_writes_sent_once()] {
        // The other homes hold an older value, or none.
        for other in [3, 0] {
            let (mut op, actions) = meeting(writer, other);
            if IS_ORDERED {
                assert_eq!(actions, fetches([0, 1]));
                super::reply(&mut op, 1, other);
                super::reply(&mut op, 2, other);
                assert_eq!(op.outcome(), Some(&Ok(summary(other))));
            } else {
                assert_eq!(actions, [ReadAction::Repair { replica: 1 }]);
            }
        }
    }
}

#[test]
fn a_write_outside_the_order_is_copied_at_once() {
    let (_, actions) = meeting(NodeTag(4).of_plain_writes(), 3);
    assert_eq!(actions, [ReadAction::Repair { replica: 1 }]);
}
