//! Updates that meet plain writes.

use super::*;
use quorate_command::{PlainWrite, RACED};

fn plain(hlc: u64) -> Version {
    Version {
        hlc: HlcTime(hlc),
        node: NodeTag(4).of_writes_sent_once(),
    }
}

/// A home with the value of a plain write, and the lineage of a result.
fn home(written: u64, value: &'static str, result: Option<&Proposed>) -> Promise {
    let ballot = result.map(|result| result.record.version);
    let scope = LineageScope {
        ballot,
        newest: ballot.unwrap_or_default(),
        has_rival: false,
    };
    let encoded = result.map_or_default(|result| result.lineage.encode());
    Promise {
        record: Some(Record::value(plain(written), None, value.into())),
        lineage: Lineage::of_home(&encoded, scope),
        floor: Version::default(),
    }
}

fn prepared(of: Updates, ballot: u64, homes: &[Promise]) -> UpdateOp {
    let mut op = UpdateOp::new(
        UpdatePlan {
            is_ordered: true,
            ..PLAN
        },
        vec![of],
    );
    op.begin(version(ballot), Millis(0));
    for (number, home) in homes.iter().enumerate() {
        promised(&mut op, number, version(ballot), home.clone());
    }
    op
}

fn accepted(mut op: UpdateOp) -> Updated {
    (0..2).for_each(|home| _ = op.on_accepted(home, op.ballot()));
    only(op)
}

/// The result of `INCR` under ballot 20, on a write of 5 that one home has.
fn incremented() -> Proposed {
    let op = prepared(incr(1), 20, &[home(15, "5", None), home(3, "0", None)]);
    op.proposal().unwrap().clone()
}

fn set(tried: u64, may_be_seen: bool) -> Updates {
    let write = PlainWrite {
        change: Change::Set("5".into(), None),
        tried: Some(plain(tried)),
        may_be_seen,
    };
    Updates {
        changes: vec![Change::Plain(Box::new(write))],
        ..incr(2)
    }
}

#[test]
fn a_long_write_that_has_met_another_is_not_sent_as_a_difference() {
    let value = Bytes::from(vec![b'x'; 16_000]);
    let held = Promise {
        record: Some(Record::value(plain(5), None, value.clone())),
        ..nothing()
    };
    let as_plain = |change| {
        Change::Plain(Box::new(PlainWrite {
            change,
            tried: None,
            may_be_seen: false,
        }))
    };
    let is_difference = |change| {
        let updates = Updates {
            changes: vec![change],
            ..incr(1)
        };
        let plan = UpdatePlan {
            value_bytes_max: usize::MAX,
            ..PLAN
        };
        let mut op = UpdateOp::new(plan, vec![updates]);
        op.begin(version(20), Millis(0));
        (0..2).for_each(|home| _ = promised(&mut op, home, version(20), held.clone()));
        op.proposal().unwrap().change.is_some()
    };
    let write = Change::Set(value, None);
    assert!(!is_difference(as_plain(write.clone())));
    assert!(is_difference(write));
}

#[test]
fn an_overwritten_update_keeps_its_reply_once_a_majority_has_its_lineage() {
    let result = incremented();
    let op = prepared(
        incr(1),
        30,
        &[home(25, "0", Some(&result)), home(25, "0", None)],
    );
    assert_eq!(value(&op), b"0");
    assert_eq!(accepted(op), applied(6));
    let op = prepared(incr(1), 30, &[home(25, "0", None), home(25, "0", None)]);
    assert_eq!(accepted(op), applied(1));
}

#[test]
fn an_update_is_not_repeated_if_its_lineage_may_have_been_dropped() {
    let scope = LineageScope {
        newest: version(20),
        ..LineageScope::default()
    };
    let forgetful = Promise {
        lineage: Lineage::of_home(&[], scope),
        ..home(25, "0", None)
    };
    let mut op = prepared(incr(1), 30, &[forgetful, home(25, "0", None)]);
    assert!(op.waits_for_lineage());
    op.on_slow();
    let evaluation = op.evaluation(Millis(0), Flushes::default()).unwrap();
    op.on_evaluated(evaluation.run(&Limit::of_steps()));
    assert_eq!(only(op), Updated::TooOld);
}

#[test]
fn a_write_that_an_update_has_built_on_is_not_repeated() {
    let result = incremented();
    let updated = Promise {
        record: Some(result.record.clone()),
        ..home(0, "", Some(&result))
    };
    let homes = [updated, home(3, "0", None)];
    for (tried, may_be_seen, expected, reply) in [
        (15, true, b"6", Reply::Ok),
        (14, false, b"6", Reply::Ok),
        (16, false, b"5", Reply::Ok),
        (16, true, b"6", RACED),
        (21, true, b"5", Reply::Ok),
    ] {
        let op = prepared(set(tried, may_be_seen), 30, &homes);
        assert_eq!(value(&op), expected, "{tried}");
        assert_eq!(accepted(op), Updated::Applied(vec![reply]));
    }
}

#[test]
fn a_proposer_remembers_replies_that_are_too_long_for_the_lineage() {
    let long = Bytes::from(vec![b'x'; 10_000]);
    let before = Promise {
        record: Some(Record::value(plain(3), None, long.clone())),
        ..home(3, "", None)
    };
    let mut op = prepared(
        updates(1, &["GETDEL k"]),
        20,
        &[before.clone(), before.clone()],
    );
    let result = op.proposal().unwrap().clone();
    op.on_deadline();
    let (retried, _) = op.outcomes().remove(0);
    assert!(retried.has_unrecorded_replies());
    let op = prepared(retried, 30, &[home(25, "0", Some(&result)), before]);
    assert_eq!(accepted(op), Updated::Applied(vec![Reply::Bulk(long)]));
}
