//! Reads that begin with two homes of three.

use super::*;

/// Home 0 is spared, and home 1 has replied.
fn begun() -> ReadOp {
    let mut op = ReadOp::thrifty(3, plan(2, Want::Record), Voters::those(3, |home| home > 0));
    assert!(!op.is_contacted(0) && op.is_read_in_full(1));
    assert_eq!(reply(&mut op, 1, 5), []);
    op
}

#[test]
fn two_equal_replies_spare_the_third_home() {
    let mut op = begun();
    assert_eq!(reply(&mut op, 2, 5), [ReadAction::Finished]);
    assert_eq!(op.answered(), Some(&record(5)));
    assert_eq!(Vec::from_iter(op.spared()), [0]);
}

#[test]
fn any_doubt_brings_in_the_third_home() {
    let doubts: [fn(&mut ReadOp, &mut Vec<ReadAction>); 4] = [
        |op, actions| op.on_failed(2, None, actions),
        |op, actions| op.on_late(2, actions),
        |op, actions| op.on_reply(2, state_reply(summary(3), None), actions),
        |op, actions| {
            op.on_reply(
                2,
                ReadReply {
                    is_complete: false,
                    ..state_reply(summary(5), None)
                },
                actions,
            );
        },
    ];
    for doubt in doubts {
        let mut op = begun();
        let mut actions = Vec::new();
        doubt(&mut op, &mut actions);
        assert!(
            actions.contains(&ReadAction::Contact { replica: 0 }),
            "{actions:?}"
        );
        assert_eq!(op.outcome(), None);
        reply(&mut op, 0, 5);
        assert_eq!(op.outcome(), Some(&Ok(summary(5))));
    }
}
