//! Rounds after a result that only some homes have accepted.

use super::*;

/// Regression test: a new home had copied the result, the proposer's own replica refused the ballot, and the update failed
/// as uncertain.
#[test]
fn a_home_that_has_refused_is_asked_again_for_the_lineage() {
    let copied = || Promise {
        lineage: Lineage::unknown_until(HlcTime(20)),
        ..holds(20, "6")
    };
    let mut op = begun(vec![incr(1)], 30);
    assert_eq!(op.on_preempted(0, version(30), version(40)), None);
    assert_eq!(on_promise(&mut op, 1, version(30), copied()), None);
    let action = on_promise(&mut op, 2, version(30), holds(5, "5"));
    std::assert_matches!(action, Some(UpdateAction::Retry { past, .. }) if past == version(40));
    op.begin(version(50), Millis(5));
    let mut accepted = holds(20, "6");
    accepted
        .lineage
        .add(incr(1).id, HlcTime(20), &[Reply::Integer(6)]);
    on_promise(&mut op, 0, version(50), accepted);
    promised(&mut op, 1, version(50), copied());
    assert_eq!(from_one_lineage(op), applied(6));
}

#[test]
fn a_wait_for_a_value_that_may_be_evicted_is_no_wait_for_a_lineage() {
    let copied = Promise {
        lineage: Lineage::unknown_until(HlcTime(20)),
        ..holds(20, "6")
    };
    for (floor, is_for_lineage) in [(Version::default(), true), (version(25), false)] {
        let mut op = begun(vec![incr(1)], 30);
        on_promise(&mut op, 0, version(30), copied.clone());
        assert!(!op.waits_for_lineage());
        assert_eq!(
            on_promise(&mut op, 1, version(30), Promise { floor, ..nothing() }),
            None
        );
        assert_eq!(op.waits_for_lineage(), is_for_lineage);
    }
}

#[test]
fn a_home_that_always_refuses_is_not_asked_for_ever() {
    let mut op = UpdateOp::new(PLAN, vec![incr(1)]);
    let is_retried = |round: &u64| {
        let ballot = version(100 * round);
        op.begin(ballot, Millis(5));
        op.on_preempted(0, ballot, version(100 * round + 1));
        let copied = Promise {
            lineage: Lineage::unknown_until(HlcTime(20)),
            ..holds(20, "6")
        };
        on_promise(&mut op, 1, ballot, copied.clone());
        on_promise(&mut op, 2, ballot, copied) != Some(UpdateAction::Evaluate)
    };
    let retries = (1..100).take_while(is_retried).count();
    assert_eq!(retries + 1, LINEAGE_ROUNDS_MAX as usize);
}

#[test]
fn pauses_do_not_grow_while_homes_are_about_to_store_an_epoch() {
    let mut op = UpdateOp::new(PLAN, vec![incr(1)]);
    let pauses = (0..RING_WAITS_MAX + 3).map(|round| {
        let ballot = version(20 + u64::from(round));
        op.begin(ballot, Millis(5));
        op.on_failed(0, ballot, Some(Refusal::OtherRing));
        match op.on_failed(1, ballot, Some(Refusal::OtherRing)) {
            Some(UpdateAction::Retry { pause, .. }) => pause.as_millis(),
            other => panic!("{other:?}"),
        }
    });
    let pauses = Vec::from_iter(pauses);
    let (waiting, later) = pauses.split_at(RING_WAITS_MAX as usize);
    assert!(waiting.iter().all(|pause| *pause == 2), "{waiting:?}");
    assert_eq!(later, [2, 4, 8]);
}
