use super::*;
use quorate_core::model::{HlcTime, NodeTag, Stamp};

fn plan(need: u8) -> WritePlan {
    WritePlan {
        need,
        voters: JointVoters::EVERYONE,
        is_sloppy: false,
    }
}

fn version(hlc: u64) -> Version {
    Version {
        hlc: HlcTime(hlc),
        node: NodeTag(1),
    }
}

fn held(hlc: u64) -> Prior {
    Prior {
        stamp: Some(Stamp::fresh(version(hlc))),
        live: true,
    }
}

#[test]
fn done_at_w_acknowledgements() {
    let mut op = WriteOp::new(3, plan(2), version(5));
    let mut actions = Vec::new();
    op.on_applied(0, version(5), held(3), &mut actions);
    assert_eq!(actions, []);
    op.on_applied(2, version(5), held(4), &mut actions);
    assert_eq!(actions, [WriteAction::Finished]);
    assert_eq!(
        op.outcome(),
        Some(&Ok(held(4))),
        "the newest of what was replaced"
    );
    op.on_applied(1, version(5), held(3), &mut actions);
    assert_eq!(actions.len(), 1, "finished once");
}

#[test]
fn a_home_that_is_removed_gets_a_stand_in_only_if_the_quorum_needs_it() {
    let actions = |need, refusal: Option<Refusal>| {
        let plan = WritePlan {
            is_sloppy: true,
            ..plan(need)
        };
        let mut op = WriteOp::new(3, plan, version(5));
        let mut actions = Vec::new();
        op.give_up_on(Voters::those(3, |home| home == 2));
        op.on_late(2, &mut actions);
        if refusal.is_some() {
            op.on_failed(0, version(5), refusal, &mut actions);
        }
        actions
    };
    let stand_in = [WriteAction::StandIn { home: 2 }];
    assert_eq!(actions(2, None), []);
    assert_eq!(actions(3, None), stand_in);
    assert_eq!(actions(2, Some(Refusal::OutOfMemory)), stand_in);
}

#[test]
fn impossible_quorums_say_how_many_acknowledged() {
    let mut op = WriteOp::new(3, plan(3), version(5));
    let mut actions = Vec::new();
    op.on_applied(0, version(5), Prior::default(), &mut actions);
    op.on_failed(1, version(5), Some(Refusal::ClockDrift), &mut actions);
    assert_eq!(actions, [], "the third one still counts");
    op.on_applied(2, version(5), Prior::default(), &mut actions);
    assert_eq!(actions, [WriteAction::Finished]);
    let error = QuorumNotMet {
        need: 3,
        got: 2,
        refusal: Some(Refusal::ClockDrift),
    };
    assert_eq!(op.outcome(), Some(&Err(error)));
}

#[test]
fn a_superseded_write_gets_a_newer_version_and_a_new_count() {
    let mut op = WriteOp::new(3, plan(2), version(5));
    let mut actions = Vec::new();
    op.on_applied(0, version(5), Prior::default(), &mut actions);
    op.on_superseded(1, version(5), held(9), &mut actions);
    assert_eq!(
        actions,
        [WriteAction::Restamp {
            replica: 1,
            past: version(9)
        }]
    );
    op.on_restamped(version(10));
    // The acknowledgement of the old version no longer counts.
    actions.clear();
    op.on_applied(2, version(5), Prior::default(), &mut actions);
    op.on_applied(0, version(10), held(5), &mut actions);
    assert_eq!(actions, []);
    op.on_applied(1, version(10), held(9), &mut actions);
    assert_eq!(actions, [WriteAction::Finished]);
    assert_eq!(
        op.outcome(),
        Some(&Ok(held(9))),
        "its own earlier version is no prior state"
    );
}

#[test]
fn after_the_reply_only_a_minority_write_is_restamped() {
    for (need, restamps) in [(1, true), (2, false)] {
        let mut op = WriteOp::new(3, plan(need), version(5));
        let mut actions = Vec::new();
        (0..usize::from(need)).for_each(|replica| {
            op.on_applied(replica, version(5), Prior::default(), &mut actions);
        });
        assert_eq!(actions, [WriteAction::Finished]);
        op.on_superseded(2, version(5), held(9), &mut actions);
        assert_eq!(actions.len() == 2, restamps, "w = {need}");
    }
}

#[test]
fn a_write_older_than_a_promised_ballot_is_restamped_past_it() {
    let mut op = WriteOp::new(3, plan(2), version(5));
    let mut actions = Vec::new();
    op.on_applied(0, version(5), held(4), &mut actions);
    op.on_promised(1, version(5), version(8), &mut actions);
    let past = version(8);
    assert_eq!(actions, [WriteAction::Restamp { replica: 1, past }]);
    op.on_restamped(version(9));
    actions.clear();
    op.on_promised(2, version(5), version(8), &mut actions);
    op.on_applied(0, version(9), held(5), &mut actions);
    op.on_applied(1, version(9), held(4), &mut actions);
    assert_eq!(actions, [WriteAction::Finished]);
}

#[test]
fn only_voters_count() {
    let voters = Voters::those(3, |replica| replica != 1);
    let mut op = WriteOp::new(
        3,
        WritePlan {
            voters: voters.into(),
            ..plan(2)
        },
        version(5),
    );
    let mut actions = Vec::new();
    op.on_applied(1, version(5), Prior::default(), &mut actions);
    op.on_applied(0, version(5), Prior::default(), &mut actions);
    assert_eq!(actions, []);
    op.on_applied(2, version(5), Prior::default(), &mut actions);
    assert_eq!(actions, [WriteAction::Finished]);
}

/// Regression test: it waited for the third home, which was down, and was not retried.
#[test]
fn a_write_that_is_superseded_again_and_again_backs_off_at_once() {
    let mut op = WriteOp::new(3, plan(2), version(1));
    let mut actions = Vec::new();
    for hlc in (1..).step_by(2).take(SUPERSEDED_MAX.into()) {
        assert!(!op.is_contended());
        actions.clear();
        op.on_applied(0, version(hlc), Prior::default(), &mut actions);
        op.on_superseded(1, version(hlc), held(hlc + 1), &mut actions);
        if let [WriteAction::Restamp { .. }] = actions[..] {
            op.on_restamped(version(hlc + 2));
        }
    }
    assert_eq!(actions, [WriteAction::Finished]);
    assert!(op.is_contended() && matches!(op.outcome(), Some(Err(_))));
    let mut retry = WriteOp::new(3, plan(2), version(100));
    retry.follow(&op);
    for hlc in (100..).step_by(2).take(SUPERSEDED_MAX.into()) {
        retry.on_superseded(1, version(hlc), held(hlc + 1), &mut actions);
        retry.on_restamped(version(hlc + 2));
    }
    assert!(!retry.is_contended(), "a retry has more patience");
}

#[test]
fn a_write_that_meets_one_promise_after_the_other_fails_in_the_end() {
    let mut op = WriteOp::new(1, plan(1), version(1));
    let mut actions = Vec::new();
    for hlc in (1..).step_by(2).take(VERSIONS_MAX) {
        assert_eq!(op.outcome(), None);
        actions.clear();
        op.on_promised(0, version(hlc), version(hlc + 1), &mut actions);
        if let [WriteAction::Restamp { .. }] = actions[..] {
            op.on_restamped(version(hlc + 2));
        }
    }
    op.on_stand_in(0, None, &mut actions);
    assert!(op.is_contended() && matches!(op.outcome(), Some(Err(_))));
}

fn sloppy(need: u8) -> WritePlan {
    WritePlan {
        is_sloppy: true,
        ..plan(need)
    }
}

fn stand_in(home: usize, place: usize) -> Option<StandIn> {
    Some(StandIn {
        home,
        place,
        counts: true,
    })
}

#[test]
fn a_stand_in_counts_in_the_place_of_its_home() {
    let mut op = WriteOp::new(3, sloppy(3), version(5));
    let mut actions = Vec::new();
    op.on_failed(1, version(5), None, &mut actions);
    assert_eq!(actions, [WriteAction::StandIn { home: 1 }]);
    actions.clear();
    assert_eq!(op.on_stand_in(1, stand_in(1, 0), &mut actions), Some(3));
    op.on_applied(0, version(5), Prior::default(), &mut actions);
    op.on_applied(2, version(5), Prior::default(), &mut actions);
    assert_eq!(actions, []);
    op.on_applied(3, version(5), Prior::default(), &mut actions);
    assert_eq!(actions, [WriteAction::Finished]);
    assert!(op.was_sloppy());
}

#[test]
fn a_home_and_its_stand_in_count_once() {
    let mut op = WriteOp::new(3, sloppy(2), version(5));
    let mut actions = Vec::new();
    op.on_late(1, &mut actions);
    op.on_stand_in(1, stand_in(1, 0), &mut actions);
    actions.clear();
    op.on_applied(1, version(5), Prior::default(), &mut actions);
    op.on_applied(3, version(5), Prior::default(), &mut actions);
    assert_eq!(actions, []);
    op.on_applied(0, version(5), Prior::default(), &mut actions);
    assert_eq!(actions, [WriteAction::Finished]);
    assert!(!op.was_sloppy());
}

#[test]
fn when_a_stand_in_refuses_the_next_one_is_asked_until_none_is_left() {
    let mut op = WriteOp::new(1, sloppy(1), version(5));
    let mut actions = Vec::new();
    op.on_failed(0, version(5), None, &mut actions);
    for place in 0..3 {
        assert_eq!(actions, [WriteAction::StandIn { home: 0 }]);
        actions.clear();
        let number = op.on_stand_in(0, stand_in(0, place), &mut actions).unwrap();
        op.on_failed(number, version(5), Some(Refusal::HintsFull), &mut actions);
    }
    actions.clear();
    assert_eq!(op.on_stand_in(0, None, &mut actions), None);
    assert_eq!(actions, [WriteAction::Finished]);
    let error = op.outcome().unwrap().unwrap_err();
    assert_eq!((error.got, error.refusal), (0, Some(Refusal::HintsFull)));
}

#[test]
fn a_successful_write_still_leaves_hints_and_a_failed_one_does_not() {
    for is_done in [true, false] {
        let mut op = WriteOp::new(3, sloppy(2), version(5));
        let mut actions = Vec::new();
        op.on_applied(0, version(5), Prior::default(), &mut actions);
        if is_done {
            op.on_applied(1, version(5), Prior::default(), &mut actions);
        } else {
            op.on_deadline(&mut actions);
        }
        actions.clear();
        op.on_failed(2, version(5), None, &mut actions);
        assert_eq!(actions.len(), usize::from(is_done));
    }
}

#[test]
fn a_final_refusal_needs_no_stand_in() {
    for (plan, refusal) in [
        (plan(2), Some(Refusal::TooBig)),
        (sloppy(2), Some(Refusal::TooBig)),
        (sloppy(2), Some(Refusal::ClockDrift)),
    ] {
        let mut op = WriteOp::new(3, plan, version(5));
        let mut actions = Vec::new();
        op.on_failed(0, version(5), refusal, &mut actions);
        assert_eq!(actions, []);
    }
}

#[test]
fn out_of_memory_is_reported_only_if_no_replica_can_have_the_write() {
    let full = Some(Refusal::OutOfMemory);
    for (third, expected) in [(full, full), (None, None)] {
        let mut op = WriteOp::new(3, plan(2), version(5));
        let mut actions = Vec::new();
        for (replica, refusal) in [full, full, third].into_iter().enumerate() {
            op.on_failed(replica, version(5), refusal, &mut actions);
            op.on_stand_in(replica, None, &mut actions);
        }
        let error = op.outcome().unwrap().unwrap_err();
        assert_eq!((error.got, error.refusal), (0, expected));
    }
}

#[test]
fn a_restamped_write_goes_to_its_stand_ins_as_well() {
    let mut op = WriteOp::new(2, sloppy(2), version(5));
    let mut actions = Vec::new();
    op.on_failed(1, version(5), None, &mut actions);
    op.on_stand_in(1, stand_in(1, 0), &mut actions);
    actions.clear();
    // The stand-in holds something newer.
    op.on_superseded(2, version(5), held(9), &mut actions);
    std::assert_matches!(actions[..], [WriteAction::Restamp { .. }]);
    op.on_restamped(version(10));
    assert!([0, 1, 2].iter().all(|&replica| op.is_contacted(replica)));
    actions.clear();
    op.on_applied(0, version(10), held(5), &mut actions);
    op.on_failed(1, version(10), None, &mut actions);
    assert_eq!(actions, [], "it has a stand-in already");
    op.on_applied(2, version(10), held(9), &mut actions);
    assert_eq!(actions, [WriteAction::Finished]);
}

#[test]
fn a_stand_in_of_another_zone_does_not_count_for_a_local_quorum() {
    let mut op = WriteOp::new(1, sloppy(1), version(5));
    let mut actions = Vec::new();
    op.on_failed(0, version(5), None, &mut actions);
    let far = StandIn {
        home: 0,
        place: 0,
        counts: false,
    };
    op.on_stand_in(0, Some(far), &mut actions);
    actions.clear();
    op.on_applied(1, version(5), Prior::default(), &mut actions);
    assert_eq!(op.outcome().unwrap().unwrap_err().got, 0);
}

#[test]
fn while_homes_change_both_sides_need_a_quorum() {
    // Homes 0 to 2 are replaced by 2, 3 and 4.
    let voters = JointVoters {
        homes: Voters::those(5, |home| home < 3),
        others: Some(Voters::those(5, |home| home > 1)),
    };
    let mut op = WriteOp::new(5, WritePlan { voters, ..plan(2) }, version(5));
    let mut actions = Vec::new();
    for home in [0, 1, 2] {
        op.on_applied(home, version(5), Prior::default(), &mut actions);
        assert_eq!(actions, [], "one of the next homes has it");
    }
    op.on_applied(4, version(5), Prior::default(), &mut actions);
    assert_eq!(actions, [WriteAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(Prior::default())));
}

/// Regression test: while the ring changed, such a write waited for a dead home until its deadline.
#[test]
fn a_write_whose_key_has_other_homes_does_not_wait_for_a_late_one() {
    let mut op = WriteOp::new(3, plan(2), version(5));
    let mut actions = Vec::new();
    op.on_failed(0, version(5), Some(Refusal::OtherRing), &mut actions);
    op.on_applied(1, version(5), Prior::default(), &mut actions);
    assert_eq!((&actions, op.outcome()), (&vec![], None));
    op.on_late(2, &mut actions);
    assert_eq!(actions, [WriteAction::Finished]);
    std::assert_matches!(op.outcome(), Some(Err(_)));
}
