mod contended;
mod finals;
mod floors;
mod late;
mod states;
mod thrifty;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::Voters;
use quorate_core::model::{Body, HlcTime, Millis, NodeTag, Version};

fn record(hlc: u64) -> Record {
    let version = Version {
        hlc: HlcTime(hlc),
        node: NodeTag(1),
    };
    Record::value(version, None, Bytes::from(hlc.to_string()))
}

/// The state after an update at this time.
fn by(hlc: u64) -> Prior {
    Prior::of(record(hlc).version)
}

fn plan(need: u8, want: Want) -> ReadPlan {
    ReadPlan {
        need,
        voters: Voters::EVERYONE,
        strict: false,
        is_ordered: IS_ORDERED,
        frugal: false,
        want,
        first: 0,
        stand_ins: StandIns::Never,
        owed: Voters::NOBODY,
        // An ordered read repairs only writes that can no longer be in progress. `contended` has the others.
        now: Millis(if IS_ORDERED { 60_000 } else { 0 }),
        others: OtherHomes::NONE,
    }
}

fn state_reply(held: Option<Summary>, record: Option<Record>) -> ReadReply {
    ReadReply {
        held,
        record,
        is_complete: true,
        floor: Version::default(),
    }
}

fn summary(hlc: u64) -> Option<Summary> {
    (hlc > 0).then(|| Summary::of((&record(hlc)).into()))
}

/// Replica `replica` replies to the first request that it holds version `hlc` (0: nothing).
fn reply(op: &mut ReadOp, replica: usize, hlc: u64) -> Vec<ReadAction> {
    let whole = op.is_read_in_full(replica) && hlc > 0;
    let mut actions = Vec::new();
    let reply_state = state_reply(summary(hlc), whole.then(|| record(hlc)));
    op.on_reply(replica, reply_state, &mut actions);
    actions
}

#[test]
fn equal_replies_answer_at_once() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    assert_eq!(reply(&mut op, 0, 5), []);
    assert_eq!(reply(&mut op, 2, 5), [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(summary(5))));
    assert_eq!(op.record(), Some(&record(5)));
    assert_eq!(reply(&mut op, 1, 5), []);
}

/// A proposal that one home held, and that was never decided, used to replace the reply of a batch that
/// was still in progress.
#[test]
fn a_newer_record_seen_after_the_reply_is_only_for_repairs() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    reply(&mut op, 0, 5);
    assert_eq!(reply(&mut op, 2, 5), [ReadAction::Finished]);
    assert_eq!(reply(&mut op, 1, 7), [ReadAction::Fetch { replica: 1 }]);
    op.on_reply(1, state_reply(summary(7), Some(record(7))), &mut Vec::new());
    assert_eq!(op.record(), Some(&record(7)));
    assert_eq!(op.answered(), Some(&record(5)));
}

#[test]
fn absent_everywhere_needs_no_record() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    assert_eq!(reply(&mut op, 1, 0), []);
    assert_eq!(reply(&mut op, 2, 0), [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(None)));
}

#[test]
fn a_stale_replica_is_repaired_before_the_answer() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    reply(&mut op, 0, 5);
    assert_eq!(reply(&mut op, 1, 0), [ReadAction::Repair { replica: 1 }]);
    assert_eq!(op.outcome(), None);
    let mut actions = Vec::new();
    op.on_repaired(1, &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    // The late reply is stale as well: repaired after the reply to the client.
    assert_eq!(reply(&mut op, 2, 3), [ReadAction::Repair { replica: 2 }]);
}

#[test]
fn the_newest_record_is_fetched_from_a_replica_that_holds_it() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    reply(&mut op, 0, 5);
    assert_eq!(reply(&mut op, 1, 7), [ReadAction::Fetch { replica: 1 }]);
    let mut actions = Vec::new();
    op.on_reply(1, state_reply(summary(7), Some(record(7))), &mut actions);
    assert_eq!(actions, [ReadAction::Repair { replica: 0 }]);
    // A third replica that holds it too makes two: the reply need not wait for the repair.
    assert_eq!(reply(&mut op, 2, 7), [ReadAction::Finished]);
    assert_eq!(op.record(), Some(&record(7)));
}

#[test]
fn a_dead_replica_of_the_record_is_replaced() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    assert_eq!(reply(&mut op, 1, 5), []);
    assert_eq!(reply(&mut op, 2, 5), []);
    let mut actions = Vec::new();
    op.on_slow(&mut actions);
    assert_eq!(actions, [ReadAction::Fetch { replica: 1 }]);
    actions.clear();
    op.on_failed(0, None, &mut actions);
    assert_eq!(actions, []);
    op.on_reply(1, state_reply(summary(5), Some(record(5))), &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
}

#[test]
fn a_silent_replica_of_the_record_is_always_replaced() {
    for strict in [true, false] {
        let plan = ReadPlan {
            strict,
            ..plan(2, Want::Record)
        };
        let mut op = ReadOp::new(3, plan);
        assert_eq!(reply(&mut op, 1, 5), []);
        assert_eq!(reply(&mut op, 2, 5), []);
        let mut actions = Vec::new();
        op.on_late(0, &mut actions);
        assert_eq!(actions, [ReadAction::Fetch { replica: 1 }]);
        actions.clear();
        op.on_late(0, &mut actions);
        assert_eq!(actions, [], "it was asked for already");
        op.on_late(1, &mut actions);
        assert_eq!(actions, [ReadAction::Fetch { replica: 2 }]);
        actions.clear();
        op.on_reply(2, state_reply(summary(5), Some(record(5))), &mut actions);
        assert_eq!(actions, [ReadAction::Finished]);
    }
}

#[test]
fn a_frugal_read_replaces_a_late_replica_but_not_by_an_incomplete_one() {
    let plan = ReadPlan {
        frugal: true,
        ..plan(2, Want::Record)
    };
    let mut op = ReadOp::new(3, plan);
    let mut actions = Vec::new();
    op.on_late(0, &mut actions);
    assert_eq!(actions, [ReadAction::Contact { replica: 2 }]);
    actions.clear();
    let incomplete = |held, record| ReadReply {
        is_complete: false,
        ..state_reply(held, record)
    };
    op.on_reply(1, incomplete(None, None), &mut actions);
    op.on_reply(2, incomplete(None, None), &mut actions);
    assert_eq!((&actions[..], op.outcome()), (&[][..], None));
    op.on_reply(0, state_reply(summary(5), Some(record(5))), &mut actions);
    assert_eq!(op.outcome(), None, "one complete reply of two");
    op.on_deadline(&mut actions);
    assert_eq!(actions.first(), Some(&ReadAction::Repair { replica: 1 }));
}

#[test]
fn a_read_finishes_when_all_have_replied_or_failed() {
    let mut op = ReadOp::new(3, plan(2, Want::Summary));
    let mut actions = Vec::new();
    op.on_failed(1, None, &mut actions);
    assert_eq!(reply(&mut op, 0, 5), []);
    op.on_failed(2, None, &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    assert_eq!(
        op.outcome(),
        Some(&Err(QuorumNotMet {
            need: 2,
            got: 1,
            refusal: None
        }))
    );
}

#[test]
fn an_incomplete_replica_counts_only_if_no_other_is_left() {
    for strict in [false, true] {
        let mut op = ReadOp::new(
            3,
            ReadPlan {
                strict,
                ..plan(2, Want::Summary)
            },
        );
        let mut actions = Vec::new();
        let incomplete = ReadReply {
            is_complete: false,
            ..state_reply(None, None)
        };
        op.on_reply(1, incomplete, &mut actions);
        op.on_reply(0, state_reply(summary(5), None), &mut actions);
        assert_eq!(actions, [], "one more reply may be complete");
        op.on_failed(2, None, &mut actions);
        assert_eq!(op.outcome().is_some_and(Result::is_err), strict);
    }
}

#[test]
fn a_frugal_read_asks_another_when_one_fails_or_is_slow() {
    let frugal = ReadPlan {
        frugal: true,
        first: 1,
        ..plan(1, Want::Record)
    };
    let mut op = ReadOp::new(3, frugal);
    assert_eq!(
        [0, 1, 2].map(|replica| op.is_contacted(replica)),
        [false, true, false]
    );
    let mut actions = Vec::new();
    op.on_failed(1, None, &mut actions);
    assert_eq!(actions, [ReadAction::Contact { replica: 0 }]);
    assert!(op.is_read_in_full(0));
    actions.clear();
    op.on_slow(&mut actions);
    assert_eq!(actions, [ReadAction::Contact { replica: 2 }]);
    actions.clear();
    op.on_reply(2, state_reply(summary(5), Some(record(5))), &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
}

#[test]
fn only_voters_are_asked_and_count() {
    let voters = Voters::those(3, |replica| replica != 0);
    let mut op = ReadOp::new(
        3,
        ReadPlan {
            voters,
            first: 1,
            ..plan(1, Want::Record)
        },
    );
    assert_eq!(
        [0, 1, 2].map(|replica| op.is_contacted(replica)),
        [false, true, true]
    );
    assert_eq!(reply(&mut op, 1, 5), [ReadAction::Finished]);
}

#[test]
fn an_expired_record_is_not_restored_where_it_was_freed() {
    let now = Millis(60_000);
    let over = Record::value(record(5).version, Some(now), Bytes::new());
    let over = Some(Summary::of((&over).into()));
    let mut op = ReadOp::new(
        3,
        ReadPlan {
            now,
            ..plan(2, Want::Record)
        },
    );
    assert_eq!(reply(&mut op, 0, 0), []);
    let mut actions = Vec::new();
    op.on_reply(1, state_reply(over, None), &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(over)));
    // A replica that holds something older is repaired all the same.
    assert_eq!(reply(&mut op, 2, 3), [ReadAction::Fetch { replica: 1 }]);
}

fn stand_in(home: usize, place: usize) -> StandIn {
    StandIn {
        home,
        place,
        counts: true,
    }
}

fn incomplete(hlc: u64) -> ReadReply {
    ReadReply {
        is_complete: false,
        ..state_reply(summary(hlc), (hlc > 0).then(|| record(hlc)))
    }
}

#[test]
fn a_stand_in_is_asked_where_too_few_homes_are_left_and_its_hint_is_seen() {
    for sloppy in [false, true] {
        let plan = ReadPlan {
            stand_ins: if sloppy {
                StandIns::WhereNeeded
            } else {
                StandIns::Never
            },
            ..plan(3, Want::Record)
        };
        let mut op = ReadOp::new(3, plan);
        let mut actions = Vec::new();
        reply(&mut op, 0, 5);
        reply(&mut op, 1, 5);
        op.on_failed(2, None, &mut actions);
        if !sloppy {
            assert!(op.outcome().is_some_and(Result::is_err));
            continue;
        }
        assert_eq!(actions, [ReadAction::StandIns { home: 2 }]);
        actions.clear();
        op.on_stand_ins([stand_in(2, 0)], &mut actions);
        assert!(op.is_read_in_full(3));
        op.on_reply(3, incomplete(7), &mut actions);
        // The homes are repaired before the reply.
        let repairs = [0, 1].map(|replica| ReadAction::Repair { replica });
        assert_eq!(actions, repairs);
        op.on_repaired(0, &mut actions);
        op.on_repaired(1, &mut actions);
        assert_eq!(op.outcome(), Some(&Ok(summary(7))));
        assert!(op.was_sloppy());
    }
}

#[test]
fn enough_homes_need_no_stand_ins() {
    let plan = ReadPlan {
        stand_ins: StandIns::WhereNeeded,
        ..plan(2, Want::Record)
    };
    let mut op = ReadOp::new(3, plan);
    let mut actions = Vec::new();
    op.on_failed(2, None, &mut actions);
    reply(&mut op, 0, 5);
    assert_eq!(actions, []);
    assert_eq!(reply(&mut op, 1, 5), [ReadAction::Finished]);
    assert!(!op.was_sloppy());
}

#[test]
fn a_home_owed_hints_counts_only_after_its_stand_ins_have_replied() {
    let plan = ReadPlan {
        stand_ins: StandIns::WhereNeeded,
        owed: Voters::those(3, |home| home != 0),
        ..plan(2, Want::Record)
    };
    let mut op = ReadOp::new(3, plan);
    let mut actions = Vec::new();
    reply(&mut op, 0, 5);
    assert_eq!(reply(&mut op, 1, 5), []);
    let sought = reply(&mut op, 2, 5);
    assert_eq!(sought, [1, 2].map(|home| ReadAction::StandIns { home }));
    op.on_stand_ins([stand_in(1, 0)], &mut actions);
    op.on_stand_ins([], &mut actions);
    assert_eq!(actions, []);
    op.on_reply(3, incomplete(0), &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(summary(5))));
    assert!(!op.was_sloppy(), "homes replied");
}

#[test]
fn a_stand_in_counts_for_one_home_and_not_in_addition_to_it() {
    let plan = ReadPlan {
        stand_ins: StandIns::WhereNeeded,
        ..plan(3, Want::Summary)
    };
    let mut op = ReadOp::new(3, plan);
    let mut actions = Vec::new();
    op.on_failed(1, None, &mut actions);
    op.on_stand_ins([stand_in(1, 0), stand_in(1, 1)], &mut actions);
    op.on_failed(2, None, &mut actions);
    op.on_stand_ins([], &mut actions);
    actions.clear();
    reply(&mut op, 0, 5);
    op.on_reply(3, incomplete(5), &mut actions);
    assert_eq!(actions, []);
    op.on_reply(4, incomplete(5), &mut actions);
    // Two stand-ins for two homes that are down: distinct nodes.
    assert_eq!(actions, [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(summary(5))));
}

#[test]
fn a_stand_in_without_the_key_does_not_count_for_a_late_home() {
    let plan = ReadPlan {
        stand_ins: StandIns::WhereNeeded,
        ..plan(1, Want::Record)
    };
    for hint in [0, 5] {
        let mut op = ReadOp::new(1, plan);
        let mut actions = Vec::new();
        op.on_late(0, &mut actions);
        op.on_stand_ins([stand_in(0, 0)], &mut actions);
        op.on_reply(1, incomplete(hint), &mut actions);
        assert_eq!(op.outcome().is_some(), hint > 0);
        if hint == 0 {
            assert_eq!(reply(&mut op, 0, 3), [ReadAction::Finished]);
            assert_eq!(op.outcome(), Some(&Ok(summary(3))));
        }
    }
}

#[test]
fn stand_ins_without_the_key_do_not_count_without_any_home() {
    let plan = ReadPlan {
        stand_ins: StandIns::WhereNeeded,
        ..plan(1, Want::Record)
    };
    for hint in [0, 5] {
        let mut op = ReadOp::new(2, plan);
        let mut actions = Vec::new();
        op.on_failed(0, None, &mut actions);
        op.on_failed(1, None, &mut actions);
        op.on_stand_ins([stand_in(0, 0)], &mut actions);
        op.on_stand_ins([stand_in(1, 1)], &mut actions);
        op.on_reply(2, incomplete(hint), &mut actions);
        op.on_reply(3, incomplete(0), &mut actions);
        let outcome = *op.outcome().unwrap();
        assert_eq!(outcome.ok(), (hint > 0).then(|| summary(hint)));
    }
}

#[test]
fn a_read_does_not_wait_for_a_down_home_after_its_stand_in_replied() {
    let plan = ReadPlan {
        stand_ins: StandIns::WhereNeeded,
        ..plan(3, Want::Summary)
    };
    let mut op = ReadOp::new(3, plan);
    let mut actions = Vec::new();
    reply(&mut op, 0, 5);
    reply(&mut op, 1, 5);
    op.on_down(2, &mut actions);
    assert_eq!(actions, [ReadAction::StandIns { home: 2 }]);
    op.on_stand_ins([stand_in(2, 0)], &mut actions);
    actions.clear();
    op.on_reply(3, incomplete(0), &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    // It replies after all: the record to repair it with is fetched.
    assert_eq!(reply(&mut op, 2, 3), [ReadAction::Fetch { replica: 0 }]);
}

proptest! {
    /// For any states of the replicas, in any order of their replies: the read returns the newest of at
    /// least r replies, r replicas hold it by then, and in the end all that replied do.
    #[test]
    fn replies_are_newest_and_held_by_a_quorum(
        held_and_r in (1usize..6).prop_flat_map(|n| (prop::collection::vec(0u64..4, n), 1..=n)),
        whole in any::<prop::sample::Index>(),
        order in any::<u64>(),
        wants_record in any::<bool>(),
        frugal in any::<bool>(),
    ) {
        let (held, r) = held_and_r;
        let n = held.len();
        let mut held = held;
        let want = if wants_record { Want::Record } else { Want::Summary };
        let plan = ReadPlan {
            frugal,
            first: whole.index(n),
            ..plan(u8::try_from(r).unwrap(), want)
        };
        let mut op = ReadOp::new(n, plan);
        let mut asked: Vec<usize> = (0..n).filter(|&i| op.is_contacted(i)).collect();
        prop_assert_eq!(asked.len(), if frugal { r } else { n });
        // Requests in progress; `order` decides which of them is answered next.
        let mut open: Vec<(usize, bool, bool)> =
            asked.iter().map(|&i| (i, op.is_read_in_full(i), false)).collect();
        let mut seed = order;
        let mut finished = false;
        while !open.is_empty() {
            seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            let pick = usize::try_from(seed >> 33).unwrap() % open.len();
            let (replica, whole, repair) = open.swap_remove(pick);
            let mut actions = Vec::new();
            if repair {
                held[replica] = held[replica].max(op.record().unwrap().version.hlc.0);
                op.on_repaired(replica, &mut actions);
            } else {
                let hlc = held[replica];
                let record = (whole && hlc > 0).then(|| record(hlc));
                op.on_reply(replica, state_reply(summary(hlc), record), &mut actions);
            }
            for action in actions {
                match action {
                    ReadAction::Contact { replica } => {
                        asked.push(replica);
                        open.push((replica, op.is_read_in_full(replica), false));
                    }
                    ReadAction::Fetch { replica } => open.push((replica, true, false)),
                    ReadAction::Repair { replica } => open.push((replica, false, true)),
                    ReadAction::StandIns { .. } => prop_assert!(false, "there are no stand-ins"),
                    ReadAction::Finished => {
                        prop_assert!(!finished);
                        finished = true;
                        let answer = op.outcome().unwrap().unwrap();
                        let hlc = answer.map_or_default(|summary| summary.stamp.value.hlc.0);
                        prop_assert!(held.iter().filter(|&&h| h >= hlc).count() >= r);
                        if wants_record && hlc > 0 {
                            prop_assert_eq!(op.record(), Some(&record(hlc)));
                        }
                    }
                }
            }
        }
        prop_assert!(finished);
        prop_assert!(asked.iter().all(|&replica| held[replica] == held[asked[0]]));
    }
}

#[test]
fn a_value_that_a_promise_keeps_from_a_quorum_is_not_returned() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    reply(&mut op, 0, 5);
    let repair = ReadAction::Repair { replica: 1 };
    assert_eq!(reply(&mut op, 1, 3), [repair]);
    let mut actions = Vec::new();
    op.on_promised(1, &mut actions);
    assert_eq!((actions, op.outcome()), (vec![], None));
    let repair = ReadAction::Repair { replica: 2 };
    assert_eq!(reply(&mut op, 2, 3), [repair]);
    let mut actions = Vec::new();
    op.on_promised(2, &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    std::assert_matches!(op.outcome(), Some(Err(_)));
}

/// Regression test: such a read waited for a dead home until its deadline.
#[test]
fn a_read_that_an_update_prevents_does_not_wait_for_a_late_home() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    reply(&mut op, 0, 5);
    reply(&mut op, 1, 3);
    let mut actions = Vec::new();
    op.on_promised(1, &mut actions);
    assert_eq!((&actions, op.outcome()), (&vec![], None));
    op.on_late(2, &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    std::assert_matches!(op.outcome(), Some(Err(_)));
}

/// Regression test: such a read copied the result of an update without its lineage, so that the update failed as uncertain.
#[test]
fn a_linearizable_read_does_not_copy_the_result_of_an_update_in_progress() {
    let plan = ReadPlan {
        now: Millis(0),
        strict: true,
        ..plan(2, Want::Record)
    };
    let updated = |hlc| {
        let mut record = record(hlc);
        record.version.node = record.version.node.of_updates();
        record.expiry.version = record.version;
        record
    };
    let reply = |op: &mut ReadOp, replica, hlc| {
        let record = updated(hlc);
        let mut actions = Vec::new();
        let held = Some(Summary::of((&record).into()));
        op.on_reply(replica, state_reply(held, Some(record)), &mut actions);
        actions
    };
    let again = [0, 1].map(|replica| ReadAction::Fetch { replica });
    // By the second reply, it has arrived.
    let mut op = ReadOp::new(3, plan);
    reply(&mut op, 0, 5);
    assert_eq!(reply(&mut op, 1, 3), again);
    assert_eq!(reply(&mut op, 1, 5), [ReadAction::Finished]);
    std::assert_matches!(op.outcome(), Some(Ok(Some(_))));
    // Nobody sends it any more.
    let mut op = ReadOp::new(3, plan);
    reply(&mut op, 0, 5);
    assert_eq!(reply(&mut op, 1, 3), again);
    assert_eq!(reply(&mut op, 1, 3), []);
    assert_eq!(reply(&mut op, 2, 3), [ReadAction::Finished]);
    assert_eq!(op.answered(), Some(&updated(3)));
}

#[test]
fn a_value_that_a_quorum_accepts_is_returned_despite_a_promise() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    reply(&mut op, 0, 5);
    reply(&mut op, 1, 3);
    let mut actions = Vec::new();
    op.on_promised(1, &mut actions);
    assert_eq!(reply(&mut op, 2, 5), [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(summary(5))));
}

#[test]
fn a_replica_with_a_newer_state_is_asked_again() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    reply(&mut op, 0, 5);
    let repair = ReadAction::Repair { replica: 1 };
    assert_eq!(reply(&mut op, 1, 3), [repair]);
    let mut actions = Vec::new();
    assert!(op.on_overtaken(1, by(7), &mut actions));
    assert_eq!(actions, [ReadAction::Fetch { replica: 1 }]);
    let repair = ReadAction::Repair { replica: 0 };
    assert_eq!(reply(&mut op, 1, 7), [repair]);
    let mut actions = Vec::new();
    op.on_repaired(0, &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    assert_eq!(op.outcome(), Some(&Ok(summary(7))));
}

#[test]
fn a_key_that_changes_faster_than_it_can_be_read_is_given_up() {
    let mut op = ReadOp::new(3, plan(2, Want::Record));
    reply(&mut op, 0, 5);
    reply(&mut op, 1, 3);
    let mut asked = 0;
    while op.on_overtaken(1, by(7), &mut Vec::new()) {
        asked += 1;
        reply(&mut op, 1, 3);
        assert!(asked <= 6, "asked {asked} times");
    }
    assert!(asked > 0);
    assert_eq!(op.outcome(), None);
}

#[test]
fn a_value_expires_by_the_clock_of_the_reader() {
    for first in [0, 1] {
        let mut op = ReadOp::new(3, plan(2, Want::Record));
        let ended = Record {
            body: Body::Tombstone,
            ..record(5)
        };
        for replica in [first, 1 - first] {
            let held = if replica == 0 {
                record(5)
            } else {
                ended.clone()
            };
            let reply_state = ReadReply {
                held: Some(Summary::of((&held).into())),
                record: Some(held),
                is_complete: true,
                floor: Version::default(),
            };
            op.on_reply(replica, reply_state, &mut Vec::new());
        }
        assert_eq!(op.outcome(), Some(&Ok(summary(5))), "first {first}");
        assert_eq!(op.record(), Some(&record(5)));
    }
}

/// A new write arrives between each request and its reply, until the deadline.
#[test]
fn a_key_that_plain_writes_change_too_fast_is_read_all_the_same() {
    let plain = |hlc| {
        let version = Version {
            hlc: HlcTime(hlc),
            node: NodeTag(1).of_plain_writes(),
        };
        Record::value(version, None, Bytes::from(hlc.to_string()))
    };
    for want in [Want::Record, Want::Summary] {
        let mut op = ReadOp::new(3, plan(2, want));
        let mut hlc = 1;
        let mut asked = 0;
        let mut actions = vec![
            ReadAction::Fetch { replica: 0 },
            ReadAction::Contact { replica: 1 },
        ];
        while let Some(action) = actions.pop() {
            hlc += 1;
            asked += 1;
            assert!(asked < 50, "it never finishes");
            let held = plain(hlc);
            let is_whole = matches!(action, ReadAction::Fetch { .. });
            match action {
                ReadAction::Fetch { replica } | ReadAction::Contact { replica } => {
                    let summary = Summary::of((&held).into());
                    let reply_state = state_reply(Some(summary), is_whole.then_some(held));
                    op.on_reply(replica, reply_state, &mut actions);
                }
                ReadAction::Repair { replica } => {
                    let by = Prior::of(held.version);
                    assert!(op.on_overtaken(replica, by, &mut actions));
                }
                ReadAction::Finished => break,
                ReadAction::StandIns { .. } => panic!("there are no stand-ins"),
            }
        }
        let answer = op.outcome().unwrap().unwrap().unwrap();
        assert_eq!(op.record().map(Record::stamp), Some(answer.stamp));
        assert!(answer.stamp.value.hlc > HlcTime(2), "{answer:?}");
    }
}

#[test]
fn a_former_home_needs_no_stand_in() {
    let plan = ReadPlan {
        stand_ins: StandIns::WhereNeeded,
        ..plan(2, Want::Record)
    };
    let mut op = ReadOp::new(3, plan);
    reply(&mut op, 0, 5);
    let mut actions = Vec::new();
    op.on_failed(1, Some(Refusal::OtherRing), &mut actions);
    assert_eq!(actions, []);
    op.on_failed(2, Some(Refusal::OtherRing), &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    std::assert_matches!(op.outcome(), Some(Err(_)));
}

#[test]
fn while_homes_change_a_read_returns_only_what_both_sides_know() {
    // Homes 0 to 2 are replaced by 2, 3 and 4.
    let others = OtherHomes {
        voters: Voters::those(5, |home| home > 1),
        more: 2,
    };
    let plan = ReadPlan {
        others,
        ..plan(2, Want::Record)
    };
    let mut op = ReadOp::new(3, plan);
    assert!(
        op.is_contacted(3) && !op.is_contacted(4),
        "one more is enough"
    );
    assert_eq!(reply(&mut op, 0, 5), []);
    assert_eq!(reply(&mut op, 1, 5), []);
    assert_eq!(reply(&mut op, 2, 5), []);
    // It lacks the record, so it is repaired before the reply.
    assert_eq!(reply(&mut op, 3, 0), [ReadAction::Repair { replica: 3 }]);
    let mut actions = Vec::new();
    op.on_repaired(3, &mut actions);
    assert_eq!(actions, [ReadAction::Finished]);
    // If one of them fails, the last one is asked.
    let mut op = ReadOp::new(3, plan);
    for home in 0..3 {
        reply(&mut op, home, 5);
    }
    let mut actions = Vec::new();
    op.on_failed(3, None, &mut actions);
    assert_eq!(actions, [ReadAction::Contact { replica: 4 }]);
    assert_eq!(reply(&mut op, 4, 5), [ReadAction::Finished]);
    // If it is only late, the last one is asked as well, instead of waiting for it until the deadline.
    let mut op = ReadOp::new(3, plan);
    for home in 0..3 {
        reply(&mut op, home, 5);
    }
    op.on_late(3, &mut actions);
    assert_eq!(actions[1..], [ReadAction::Contact { replica: 4 }]);
    assert_eq!(reply(&mut op, 4, 5), [ReadAction::Finished]);
    // If both fail, a reply without them is only possible with stand-ins, and not if the homes have changed again.
    let sloppy = ReadPlan {
        stand_ins: StandIns::WhereNeeded,
        ..plan
    };
    for (plan, refusal, is_read) in [
        (plan, None, false),
        (sloppy, None, true),
        (sloppy, Some(Refusal::OtherRing), false),
    ] {
        let mut op = ReadOp::new(3, plan);
        for home in 0..3 {
            reply(&mut op, home, 5);
        }
        let mut actions = Vec::new();
        op.on_failed(3, refusal, &mut actions);
        assert_eq!(actions, [ReadAction::Contact { replica: 4 }]);
        actions.clear();
        op.on_failed(4, refusal, &mut actions);
        assert_eq!(actions, [ReadAction::Finished]);
        assert_eq!(op.outcome().unwrap().is_ok(), is_read);
    }
}
