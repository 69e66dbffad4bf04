//! Reads of a key that a home may have evicted.

use super::*;

fn version(hlc: u64) -> Version {
    Version {
        hlc: HlcTime(hlc),
        node: NodeTag(2).of_plain_writes(),
    }
}

fn plan(need: u8, strict: bool) -> ReadPlan {
    ReadPlan {
        need,
        voters: Voters::EVERYONE,
        strict,
        is_ordered: IS_ORDERED,
        frugal: false,
        want: Want::Summary,
        first: 0,
        stand_ins: StandIns::Never,
        owed: Voters::NOBODY,
        now: Millis(0),
        others: OtherHomes::NONE,
    }
}

fn held(hlc: u64) -> Option<Summary> {
    let record = Record::value(version(hlc), None, Bytes::from_static(b"v"));
    Some(Summary::of((&record).into()))
}

/// A replica replies that it holds this version, or (0) nothing, and has evicted versions up to `floor`.
fn reply(op: &mut ReadOp, replica: usize, hlc: u64, floor: u64) -> Vec<ReadAction> {
    let mut actions = Vec::new();
    let reply = ReadReply {
        held: if hlc > 0 { held(hlc) } else { None },
        record: None,
        is_complete: true,
        floor: if floor > 0 {
            version(floor)
        } else {
            Version::default()
        },
    };
    op.on_reply(replica, reply, &mut actions);
    actions
}

#[test]
fn a_record_below_a_floor_needs_r_holders() {
    // The first home has evicted something newer; both others hold the record.
    let mut op = ReadOp::new(3, plan(2, false));
    assert_eq!(reply(&mut op, 0, 0, 9), []);
    assert_eq!(reply(&mut op, 1, 5, 0), []);
    assert_eq!(reply(&mut op, 2, 5, 0), [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(held(5))));
    // Only one of them does.
    let mut op = ReadOp::new(3, plan(2, false));
    reply(&mut op, 0, 0, 9);
    reply(&mut op, 1, 5, 0);
    assert_eq!(reply(&mut op, 2, 0, 9), [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(None)));
    assert!(op.is_evicted());
}

/// A stale home of five, after three homes have evicted the newer version.
#[test]
fn one_voucher_is_not_enough_with_five_homes() {
    let mut op = ReadOp::new(5, plan(3, false));
    for (home, hlc, floor) in [(0, 0, 9), (3, 5, 0), (4, 5, 0), (1, 0, 9)] {
        assert_eq!(reply(&mut op, home, hlc, floor), [], "{home}");
    }
    assert_eq!(reply(&mut op, 2, 0, 9), [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(None)));
}

#[test]
fn a_home_that_only_missed_the_record_is_repaired() {
    let plan = ReadPlan {
        want: Want::Record,
        ..plan(2, false)
    };
    let mut op = ReadOp::new(3, plan);
    let record = Record::value(version(5), None, Bytes::from_static(b"v"));
    let whole = ReadReply {
        held: held(5),
        record: Some(record),
        is_complete: true,
        floor: Version::default(),
    };
    op.on_reply(0, whole, &mut Vec::new());
    // It has evicted nothing that is as new.
    assert_eq!(reply(&mut op, 1, 0, 4), [ReadAction::Repair { replica: 1 }]);
    let mut actions = Vec::new();
    op.on_repaired(1, &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(held(5))));
}

#[test]
fn a_home_that_is_down_does_not_delay_a_miss() {
    let mut op = ReadOp::new(3, plan(2, false));
    reply(&mut op, 0, 0, 9);
    reply(&mut op, 1, 5, 0);
    let mut actions = Vec::new();
    op.on_failed(2, None, &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(None)));
}

#[test]
fn a_linearizable_read_returns_nothing_only_if_all_homes_hold_nothing() {
    let mut op = ReadOp::new(3, plan(2, true));
    assert_eq!(reply(&mut op, 0, 0, 9), []);
    assert_eq!(reply(&mut op, 1, 0, 9), []);
    assert_eq!(reply(&mut op, 2, 0, 0), [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(None)));
    assert!(!op.is_ambiguous());
    for third in [Some(5), None] {
        let mut op = ReadOp::new(3, plan(2, true));
        reply(&mut op, 0, 0, 9);
        reply(&mut op, 1, 0, 9);
        match third {
            Some(hlc) => assert_eq!(reply(&mut op, 2, hlc, 0), [ReadAction::Finished]),
            None => op.on_failed(2, None, &mut Vec::new()),
        }
        assert!(op.is_ambiguous(), "{third:?}");
        std::assert_matches!(op.outcome(), Some(Err(_)));
    }
}

#[test]
fn a_record_that_is_evicted_between_two_replies_is_not_waited_for() {
    let mut op = ReadOp::new(
        1,
        ReadPlan {
            want: Want::Record,
            ..plan(1, false)
        },
    );
    let mut actions = reply(&mut op, 0, 5, 0);
    assert_eq!(actions, [ReadAction::Fetch { replica: 0 }]);
    actions = reply(&mut op, 0, 0, 5);
    assert_eq!(actions, [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(None)));
}
