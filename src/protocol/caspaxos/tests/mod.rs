mod order;
mod retries;

use bytes::Bytes;

use super::evaluation::REPLIES_BYTES_MAX;
use super::lineage::Verdict;
use super::*;
use crate::{JointVoters, Voters};
use quorate_command::Update;
use quorate_command::{Change, Limit, Reply};
use quorate_core::model::{Body, Database, Lead, LineageScope, NodeTag};

const PLAN: UpdatePlan = UpdatePlan {
    lead: Lead::NONE,
    homes: 3,
    need: 2,
    voters: JointVoters::EVERYONE,
    database: Database::SYSTEM,
    value_bytes_max: 1_000,
    ring: 7,
    is_ordered: IS_ORDERED,
};

fn version(hlc: u64) -> Version {
    Version {
        hlc: HlcTime(hlc),
        node: NodeTag(1),
    }
}

fn updates(sequence: u64, commands: &[&'static str]) -> Updates {
    Updates {
        id: UpdateId {
            coordinator: NodeTag(9),
            sequence,
        },
        begun: HlcTime(10),
        is_open: false,
        proposed: Vec::new(),
        reply_bytes: None,
        changes: commands.iter().map(|command| Change::of(command)).collect(),
    }
}

fn incr(sequence: u64) -> Updates {
    updates(sequence, &["INCR k"])
}

/// A home's record with this version and value; its lineage is complete.
fn holds(hlc: u64, value: &str) -> Promise {
    let value = Bytes::copy_from_slice(value.as_bytes());
    Promise {
        record: Some(Record::value(version(hlc), None, value)),
        lineage: Lineage::default(),
        floor: Version::default(),
    }
}

fn nothing() -> Promise {
    Promise {
        record: None,
        lineage: Lineage::default(),
        floor: Version::default(),
    }
}

fn begun(of: Vec<Updates>, ballot: u64) -> UpdateOp {
    let mut op = UpdateOp::new(PLAN, of);
    let action = op.begin(version(ballot), Millis(5));
    assert_eq!(action, UpdateAction::Promise);
    op
}

/// A home has promised. In the ordered mode, it also says which result its lineage belongs to: none, if a read has copied
/// the record.
fn on_promise(
    op: &mut UpdateOp,
    replica: usize,
    ballot: Version,
    mut promise: Promise,
) -> Option<UpdateAction> {
    if IS_ORDERED && promise.lineage.scope().is_none() {
        let held = promise.record.as_ref().map(|record| record.version);
        let scope = LineageScope {
            ballot: held.filter(|held| promise.lineage.known_from() < held.hlc),
            newest: held.unwrap_or_default(),
            has_rival: false,
        };
        promise.lineage = Lineage::of_home(&promise.lineage.encode(), scope);
    }
    op.on_promise(replica, ballot, promise)
}

/// A home has promised; if there is something to evaluate then, it is evaluated at once.
fn promised(
    op: &mut UpdateOp,
    replica: usize,
    ballot: Version,
    promise: Promise,
) -> Option<UpdateAction> {
    let action = on_promise(op, replica, ballot, promise);
    match op.evaluation(Millis(0), Flushes::default()) {
        Some(evaluation) => op.on_evaluated(evaluation.run(&Limit::of_steps())),
        None => action,
    }
}

fn value(op: &UpdateOp) -> &[u8] {
    let value = op.proposal().unwrap().record.whole();
    value.map_or(b"-", |value| &value[..])
}

fn only(op: UpdateOp) -> Updated {
    let outcomes = op.outcomes();
    assert_eq!(outcomes.len(), 1);
    outcomes.into_iter().next().unwrap().1
}

/// The outcome that the lineage of a single home has shown. In the ordered mode, a majority must store that lineage first.
fn from_one_lineage(mut op: UpdateOp) -> Updated {
    assert_eq!(op.proposal().is_some(), IS_ORDERED);
    for home in 0..op.plan.homes {
        op.on_accepted(home, op.ballot());
    }
    only(op)
}

/// A home that has accepted this result.
fn holding(result: Proposed) -> Promise {
    Promise {
        lineage: Lineage::decode(&result.lineage.encode(), result.record.version.hlc),
        record: Some(result.record),
        floor: Version::default(),
    }
}

fn applied(number: i64) -> Updated {
    Updated::Applied(vec![Reply::Integer(number)])
}

#[test]
fn an_update_is_applied_to_the_newest_state_of_a_majority() {
    let mut op = begun(vec![incr(1)], 20);
    assert_eq!(promised(&mut op, 0, version(20), holds(3, "7")), None);
    let action = promised(&mut op, 2, version(20), holds(5, "8"));
    assert_eq!(action, Some(UpdateAction::Accept));
    assert_eq!(value(&op), b"9");
    assert_eq!(op.on_accepted(0, version(20)), None);
    // A second reply of the same home is not counted.
    assert_eq!(op.on_accepted(0, version(20)), None);
    let action = op.on_accepted(1, version(20));
    assert_eq!(action, Some(UpdateAction::Finished));
    assert_eq!(only(op), applied(9));
}

#[test]
fn a_read_is_answered_at_once_if_a_majority_agrees() {
    for (other, expected) in [(5, UpdateAction::Finished), (4, UpdateAction::Accept)] {
        let mut op = begun(vec![updates(1, &["GET k"])], 20);
        promised(&mut op, 0, version(20), holds(5, "v"));
        let action = promised(&mut op, 1, version(20), holds(other, "v"));
        assert_eq!(action, Some(expected));
    }
}

#[test]
fn updates_in_one_round_are_applied_in_order() {
    let mut second = incr(2);
    second.id.coordinator = NodeTag(8);
    let third = Updates {
        id: UpdateId {
            coordinator: NodeTag(7),
            sequence: 1,
        },
        ..updates(1, &["APPEND k 0", "INCR k"])
    };
    let mut op = begun(vec![incr(1), second, third], 20);
    promised(&mut op, 0, version(20), nothing());
    promised(&mut op, 1, version(20), nothing());
    assert_eq!(value(&op), b"21");
    op.on_accepted(1, version(20));
    op.on_accepted(2, version(20));
    let outcomes: Vec<Updated> = op
        .outcomes()
        .into_iter()
        .map(|(_, outcome)| outcome)
        .collect();
    let last = Updated::Applied(vec![Reply::Integer(2), Reply::Integer(21)]);
    assert_eq!(outcomes, [applied(1), applied(2), last]);
}

#[test]
fn a_partly_accepted_result_is_not_applied_again() {
    let mut op = begun(vec![incr(1)], 20);
    promised(&mut op, 0, version(20), nothing());
    promised(&mut op, 1, version(20), nothing());
    let taken = op.proposal().unwrap().clone();
    assert_eq!(op.on_accepted(0, version(20)), None);
    assert_eq!(op.on_preempted(1, version(20), version(30)), None);
    let again = op.on_failed(2, version(20), None);
    let Some(UpdateAction::Retry { past, .. }) = again else {
        panic!("{again:?}")
    };
    assert_eq!(past, version(30));
    op.begin(version(31), Millis(6));
    let held = holding(taken);
    promised(&mut op, 2, version(31), nothing());
    let action = promised(&mut op, 0, version(31), held);
    assert_eq!(
        action,
        Some(UpdateAction::Accept),
        "decided by being accepted once more"
    );
    assert_eq!(value(&op), b"1");
    op.on_accepted(0, version(31));
    op.on_accepted(2, version(31));
    assert_eq!(only(op), applied(1));
}

/// Regression test: while the ring changed, updates failed as uncertain because a read had copied their result.
#[test]
fn a_result_copied_without_its_lineage_is_explained_by_the_home_that_accepted_it() {
    let copied = || Promise {
        lineage: Lineage::unknown_until(HlcTime(20)),
        ..holds(20, "6")
    };
    let mut lineage = Lineage::default();
    lineage.add(incr(1).id, HlcTime(20), &[Reply::Integer(6)]);
    let accepted = Promise {
        lineage,
        ..holds(20, "6")
    };
    let mut op = begun(vec![incr(1)], 30);
    assert_eq!(on_promise(&mut op, 0, version(30), copied()), None);
    assert_eq!(
        on_promise(&mut op, 1, version(30), copied()),
        None,
        "it waits"
    );
    promised(&mut op, 2, version(30), accepted);
    assert_eq!(from_one_lineage(op), applied(6));
    // If that home is down, the others are enough.
    let mut op = begun(vec![incr(1)], 30);
    assert_eq!(on_promise(&mut op, 0, version(30), copied()), None);
    assert_eq!(on_promise(&mut op, 1, version(30), copied()), None);
    assert_eq!(op.on_slow(), Some(UpdateAction::Evaluate));
}

#[test]
fn a_retry_applies_to_the_result_of_another_proposer() {
    let mut op = begun(vec![incr(1)], 20);
    promised(&mut op, 0, version(20), nothing());
    promised(&mut op, 1, version(20), nothing());
    op.on_preempted(1, version(20), version(30));
    assert!(op.on_preempted(0, version(20), version(30)).is_some());
    op.begin(version(31), Millis(6));
    promised(&mut op, 1, version(31), holds(30, "50"));
    promised(&mut op, 0, version(31), holds(30, "50"));
    assert_eq!(
        value(&op),
        b"51",
        "its own result is lost and was never decided"
    );
}

#[test]
fn the_outcome_of_an_overwritten_update_is_unknown() {
    let unknown = |hlc| Promise {
        lineage: Lineage::unknown_until(HlcTime(hlc)),
        ..holds(hlc, "5")
    };
    // No node had it before: it was not applied, but the lineage does not show that.
    let mut op = begun(vec![incr(1)], 20);
    promised(&mut op, 0, version(20), unknown(12));
    promised(&mut op, 1, version(20), unknown(12));
    let action = promised(&mut op, 2, version(20), unknown(12));
    assert_eq!(action, Some(UpdateAction::Finished));
    assert_eq!(only(op), Updated::TooOld);
    // It was sent to homes, and something was written over it.
    let mut op = begun(vec![incr(1)], 20);
    promised(&mut op, 0, version(20), nothing());
    promised(&mut op, 1, version(20), nothing());
    op.on_slow();
    op.begin(version(31), Millis(6));
    promised(&mut op, 0, version(31), unknown(30));
    promised(&mut op, 1, version(31), unknown(30));
    promised(&mut op, 2, version(31), unknown(30));
    assert_eq!(only(op), Updated::Unknown);
}

#[test]
fn without_a_majority_the_outcome_tells_if_updates_may_be_applied() {
    let mut op = begun(vec![incr(1)], 20);
    promised(&mut op, 0, version(20), nothing());
    op.on_deadline();
    let Updated::NotApplied(why) = only(op) else {
        panic!("no home received a result")
    };
    assert_eq!((why.got, why.need), (1, 2));
    let mut op = begun(vec![incr(1)], 20);
    promised(&mut op, 0, version(20), nothing());
    promised(&mut op, 1, version(20), nothing());
    op.on_deadline();
    assert_eq!(only(op), Updated::Unknown);
}

#[test]
fn a_majority_that_refuses_the_clock_ends_it_at_once() {
    let mut op = begun(vec![incr(1)], 20);
    let drift = Some(Refusal::ClockDrift);
    assert_eq!(op.on_failed(0, version(20), drift), None);
    let action = op.on_failed(1, version(20), drift);
    assert_eq!(action, Some(UpdateAction::Finished));
    std::assert_matches!(only(op), Updated::NotApplied(why) if why.refusal == drift);
}

#[test]
fn a_home_that_refuses_twice_counts_once() {
    let drift = Some(Refusal::ClockDrift);
    let mut op = begun(vec![incr(1)], 20);
    let ballot = version(20);
    assert_eq!(op.on_failed(2, ballot, drift), None);
    assert_eq!(promised(&mut op, 0, ballot, holds(5, "1")), None);
    let action = promised(&mut op, 1, ballot, holds(5, "1"));
    std::assert_matches!(action, Some(UpdateAction::Accept));
    // The result was sent to all homes. The other two are enough.
    assert_eq!(op.on_failed(2, ballot, drift), None);
    assert_eq!(op.on_accepted(0, ballot), None);
    assert_eq!(op.on_accepted(1, ballot), Some(UpdateAction::Finished));
    assert_eq!(only(op), applied(2));
}

#[test]
fn of_transactions_that_watch_the_same_version_the_first_is_applied() {
    let transaction = |coordinator| Updates {
        id: UpdateId {
            coordinator: NodeTag(coordinator),
            sequence: 1,
        },
        changes: vec![Change::Transaction(
            Some(version(5)),
            vec![update(&["INCR", "k"])],
        )],
        ..incr(1)
    };
    let mut op = begun(vec![transaction(1), transaction(2)], 20);
    promised(&mut op, 0, version(20), holds(5, "1"));
    promised(&mut op, 1, version(20), holds(5, "1"));
    assert_eq!(value(&op), b"2");
    op.on_accepted(0, version(20));
    op.on_accepted(1, version(20));
    let outcomes: Vec<Updated> = op
        .outcomes()
        .into_iter()
        .map(|(_, outcome)| outcome)
        .collect();
    let first = Updated::Applied(vec![Reply::Array(vec![Reply::Integer(2)])]);
    let second = Updated::Applied(vec![Reply::Nil]);
    assert_eq!(outcomes, [first, second]);
}

#[test]
fn an_update_is_not_repeated_without_its_lineage() {
    let second = Updates {
        begun: HlcTime(25),
        ..incr(2)
    };
    let mut op = begun(vec![second.clone()], 30);
    for home in 0..2 {
        promised(&mut op, home, version(30), holds(20, "1"));
    }
    // A plain read repairs the other homes with it, and its proposer is down.
    let repaired = Promise {
        record: Some(op.proposal().unwrap().record.clone()),
        lineage: Lineage::unknown_until(HlcTime(30)),
        floor: Version::default(),
    };
    let again = Updates {
        is_open: true,
        ..second
    };
    let mut op = begun(vec![again], 40);
    for home in 0..3 {
        promised(&mut op, home, version(40), repaired.clone());
    }
    assert_eq!(only(op), Updated::TooOld);
}

#[test]
fn an_update_without_effect_is_recorded_if_another_home_may_apply_it() {
    let set = |is_open| Updates {
        is_open,
        ..updates(1, &["SET k mine NX"])
    };
    let mut op = begun(vec![set(true)], 20);
    promised(&mut op, 0, version(20), holds(5, "theirs"));
    let action = promised(&mut op, 1, version(20), holds(5, "theirs"));
    assert_eq!(action, Some(UpdateAction::Accept));
    let noted = op.proposal().unwrap().clone();
    op.on_accepted(0, version(20));
    op.on_accepted(1, version(20));
    assert_eq!(only(op), Updated::Applied(vec![Reply::Nil]));
    // Another update releases the lock, then the first home resumes.
    let release = Updates {
        id: UpdateId {
            coordinator: NodeTag(3),
            sequence: 1,
        },
        ..updates(1, &["GETDEL k"])
    };
    let noted = holding(noted);
    let mut op = begun(vec![release], 30);
    promised(&mut op, 0, version(30), noted.clone());
    promised(&mut op, 1, version(30), noted);
    let released = op.proposal().unwrap().clone();
    let released = holding(released);
    let mut op = begun(vec![set(false)], 40);
    promised(&mut op, 0, version(40), released.clone());
    let action = promised(&mut op, 1, version(40), released);
    assert_eq!(action, Some(UpdateAction::Finished), "nothing is applied");
    assert_eq!(only(op), Updated::Applied(vec![Reply::Nil]));
}

#[test]
fn an_expired_undecided_state_is_decided_before_a_reply_depends_on_it() {
    let expired = Promise {
        record: Some(Record::value(
            version(8),
            Some(Millis(3)),
            Bytes::from_static(b"new"),
        )),
        lineage: Lineage::default(),
        floor: Version::default(),
    };
    let set = || vec![updates(1, &["SET k x XX"])];
    let mut op = begun(set(), 20);
    promised(&mut op, 0, version(20), expired.clone());
    let action = promised(&mut op, 1, version(20), holds(5, "old"));
    assert_eq!(action, Some(UpdateAction::Accept));
    assert_eq!(value(&op), b"-");
    op.on_accepted(0, version(20));
    op.on_accepted(1, version(20));
    assert_eq!(only(op), Updated::Applied(vec![Reply::Nil]));
    // If a majority holds it, it is decided.
    let mut op = begun(set(), 20);
    promised(&mut op, 0, version(20), expired.clone());
    let action = promised(&mut op, 1, version(20), expired);
    assert_eq!(action, Some(UpdateAction::Finished));
    assert_eq!(op.unused().next(), Some(version(20)));
}

/// Replies count by their memory. Otherwise the last scripts would find the limit for the replies of their batch used up.
#[test]
fn replies_with_many_elements_count_with_their_memory() {
    let script = "EVAL return{('x'):rep(7000):byte(1,-1)} 1 k";
    let evaluate = |count| {
        let mut op = begun(vec![updates(1, &vec![script; count])], 20);
        for replica in 0..2 {
            promised(&mut op, replica, version(20), holds(5, "v"));
        }
        match op.outcomes().pop() {
            Some((_, Updated::Applied(replies))) => replies.len(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(evaluate(2), 2);
    assert!(evaluate(30) < 30);
}

#[test]
fn only_updates_whose_replies_fit_into_a_frame_are_applied_together() {
    let value = "v".repeat(REPLIES_BYTES_MAX / 2);
    let held = Promise {
        record: Some(Record::value(version(5), None, Bytes::from(value))),
        lineage: Lineage::default(),
        floor: Version::default(),
    };
    let many = updates(1, &["GETEX k PX 9"; 8]);
    let mut second = incr(2);
    second.id.coordinator = NodeTag(8);
    let mut op = begun(vec![many.clone(), second], 20);
    promised(&mut op, 0, version(20), held.clone());
    promised(&mut op, 1, version(20), held);
    let lineage = op.proposal().unwrap().lineage.clone();
    op.on_accepted(0, version(20));
    op.on_accepted(1, version(20));
    let outcomes: Vec<Updated> = op
        .outcomes()
        .into_iter()
        .map(|(_, outcome)| outcome)
        .collect();
    std::assert_matches!(&outcomes[0], Updated::Applied(replies) if replies.len() == 2);
    assert_eq!(outcomes[1], Updated::refused(Refusal::Busy));
    // A retry learns how many were applied.
    assert_eq!(lineage.verdict(many.id, many.begun), Verdict::Lost(2));
}

/// A clock that advances by a millisecond each time it is read.
#[derive(Debug, Default)]
struct Readings(std::sync::atomic::AtomicU64);

impl quorate_command::Watch for Readings {
    fn elapsed(&self) -> Duration {
        let readings = self.0.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        Duration::from_millis(readings)
    }

    fn is_killed(&self) -> bool {
        false
    }
}

/// A limit of four milliseconds, that is four readings of the clock.
fn four_readings() -> Limit {
    Limit::watched(Arc::new(Readings::default()), Duration::from_millis(1))
}

fn evaluation(of: Vec<Updates>) -> Evaluation {
    let mut op = begun(of, 20);
    on_promise(&mut op, 0, version(20), holds(3, "7"));
    on_promise(&mut op, 1, version(20), holds(3, "7"));
    op.evaluation(Millis(0), Flushes::default()).unwrap()
}

fn update(words: &[&str]) -> Update {
    Update::of_words(words).unwrap()
}

fn transaction(commands: Vec<Update>) -> Updates {
    let change = Change::Transaction(Some(version(3)), commands);
    Updates {
        changes: vec![change],
        ..updates(1, &[])
    }
}

#[test]
fn a_long_change_begins_with_a_prepare() {
    for (bytes, asks_others) in [(100, false), (100_000, true)] {
        let change = Change::Update(update(&["SADD", "k", &"m".repeat(bytes)]));
        let of = Updates {
            changes: vec![change],
            ..updates(1, &[])
        };
        let mut op = begun(vec![of], 20);
        op.try_one_round(0);
        assert_eq!(op.to_ask().contains(1), asks_others, "{bytes} bytes");
    }
}

#[test]
fn changes_without_time_left_are_not_started() {
    let evaluated = evaluation(vec![updates(1, &["INCR k"; 9]), incr(2)]).run(&four_readings());
    let [Updated::Applied(replies), after] = &evaluated.outcomes[..] else {
        panic!("{evaluated:?}");
    };
    assert!((1..9).contains(&replies.len()), "{replies:?}");
    assert_eq!(*after, Updated::refused(Refusal::Busy));
    let sum = 7 + replies.len();
    assert_eq!(
        replies.last(),
        Some(&Reply::Integer(i64::try_from(sum).unwrap()))
    );
    let value = Body::Value(Bytes::from(sum.to_string()));
    assert_eq!(evaluated.proposed.record.body, value);
}

#[test]
fn a_transaction_that_takes_too_long_changes_nothing() {
    let evaluated =
        evaluation(vec![transaction(vec![update(&["INCR", "k"]); 9])]).run(&four_readings());
    let [Updated::Applied(replies)] = &evaluated.outcomes[..] else {
        panic!("{evaluated:?}");
    };
    std::assert_matches!(&replies[..], [Reply::Error(text)] if text.contains("nothing was changed: send fewer"),
        "{replies:?}");
    assert!(!evaluated.is_news);
}

#[test]
fn a_transaction_with_a_script_that_meets_a_limit_changes_nothing() {
    let mut commands = vec![update(&["INCR", "k"])];
    commands.resize(6, update(&["EVAL", "while true do end", "1", "k"]));
    let evaluated = evaluation(vec![transaction(commands)]).run(&Limit::of_steps());
    std::assert_matches!(&evaluated.outcomes[..], [Updated::Applied(replies)]
            if matches!(&replies[..], [Reply::Error(text)] if text.contains("nothing that it did is applied")),
        "{evaluated:?}");
    assert!(!evaluated.is_news);
}

#[test]
fn each_command_of_a_transaction_adds_to_its_cost() {
    let append = |count: usize| {
        let commands = vec![update(&["APPEND", "k", "x"]); count];
        let changes = vec![Change::Transaction(Some(version(3)), commands)];
        let of = vec![Updates {
            changes,
            ..updates(1, &[])
        }];
        let mut op = begun(of, 20);
        let value = "v".repeat(900 * 1024);
        on_promise(&mut op, 0, version(20), holds(3, &value));
        on_promise(&mut op, 1, version(20), holds(3, &value));
        op.evaluation(Millis(0), Flushes::default())
            .unwrap()
            .is_slow()
    };
    assert!(!append(1));
    assert!(append(1_000));
}

#[test]
fn while_homes_change_the_state_is_read_on_one_side_and_decided_on_both() {
    // Homes 0 to 2 are replaced by 2, 3 and 4.
    let plan = UpdatePlan {
        homes: 5,
        voters: JointVoters {
            homes: Voters::those(5, |home| home < 3),
            others: Some(Voters::those(5, |home| home > 1)),
        },
        ..PLAN
    };
    let mut op = UpdateOp::new(plan, vec![updates(1, &["GET k"])]);
    op.begin(version(20), Millis(0));
    assert_eq!(on_promise(&mut op, 0, version(20), holds(5, "old")), None);
    assert_eq!(on_promise(&mut op, 1, version(20), holds(5, "old")), None);
    // The next homes have not copied it yet.
    assert_eq!(on_promise(&mut op, 3, version(20), nothing()), None);
    let next = on_promise(&mut op, 4, version(20), nothing());
    assert_eq!(next, Some(UpdateAction::Evaluate));
    let evaluation = op.evaluation(Millis(0), Flushes::default()).unwrap();
    let evaluated = evaluation.run(&Limit::at_once());
    // Nothing changes, but a later read may ask the other side.
    let next = op.on_evaluated(evaluated);
    assert_eq!(next, Some(UpdateAction::Accept));
    for home in [0, 1, 3] {
        assert_eq!(op.on_accepted(home, version(20)), None);
    }
    assert_eq!(op.on_accepted(4, version(20)), Some(UpdateAction::Finished));
    let outcomes = op.outcomes();
    let value = Reply::Bulk(Bytes::from_static(b"old"));
    assert_eq!(outcomes[0].1, Updated::Applied(vec![value]));
}

/// Regression test: homes 0 and 3 had accepted a result. The next one was not built on it, and only home 2 accepted it. After
/// the change, homes 0 and 3 were a majority, so the first result was decided. But the second one replaced it.
#[test]
fn while_homes_change_a_newer_state_on_the_other_side_counts() {
    // Home 1 is replaced by home 3.
    let plan = UpdatePlan {
        homes: 4,
        voters: JointVoters {
            homes: Voters::those(4, |home| home < 3),
            others: Some(Voters::those(4, |home| home != 1)),
        },
        ..PLAN
    };
    let mut op = UpdateOp::new(plan, vec![incr(1)]);
    op.begin(version(30), Millis(0));
    assert_eq!(on_promise(&mut op, 1, version(30), holds(5, "5")), None);
    assert_eq!(on_promise(&mut op, 2, version(30), holds(5, "5")), None);
    let next = on_promise(&mut op, 3, version(30), holds(7, "6"));
    assert_eq!(next, Some(UpdateAction::Evaluate));
    let evaluation = op.evaluation(Millis(0), Flushes::default()).unwrap();
    op.on_evaluated(evaluation.run(&Limit::at_once()));
    let proposed = &op.proposal().unwrap().record;
    assert_eq!(proposed.body, Body::Value(Bytes::from_static(b"7")));
}

/// Regression test: a read had copied the result from a home that was not asked for the state.
#[test]
fn while_homes_change_a_lineage_is_taken_from_any_of_them() {
    // Home 1 is replaced by home 3.
    let plan = UpdatePlan {
        homes: 4,
        voters: JointVoters {
            homes: Voters::those(4, |home| home < 3),
            others: Some(Voters::those(4, |home| home != 1)),
        },
        ..PLAN
    };
    let copied = || Promise {
        lineage: Lineage::unknown_until(HlcTime(20)),
        ..holds(20, "6")
    };
    let mut lineage = Lineage::default();
    lineage.add(incr(1).id, HlcTime(20), &[Reply::Integer(6)]);
    let mut op = UpdateOp::new(plan, vec![incr(1)]);
    op.begin(version(30), Millis(0));
    for home in 0..3 {
        assert_eq!(on_promise(&mut op, home, version(30), copied()), None);
    }
    let accepted = Promise {
        lineage,
        ..copied()
    };
    let next = on_promise(&mut op, 3, version(30), accepted);
    assert_eq!(next, Some(UpdateAction::Evaluate));
    let evaluation = op.evaluation(Millis(0), Flushes::default()).unwrap();
    op.on_evaluated(evaluation.run(&Limit::at_once()));
    assert_eq!(from_one_lineage(op), applied(6));
}
