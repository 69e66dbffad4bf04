//! The checker of histories finds what it must, and nothing else.

use quorate::env::SeededRng;

use support::checker::*;

fn op(client: u32, call: u64, end: u64, kind: Kind) -> Operation {
    Operation {
        client,
        call,
        end,
        kind,
    }
}

use Kind::{MaybeWrite, Read, Write};

#[test]
fn reads_beside_a_write_may_see_either_value() {
    let history = [
        op(1, 10, 20, Write(1)),
        op(2, 30, 60, Write(2)),
        op(3, 35, 40, Read(1)),
        op(3, 45, 50, Read(2)),
    ];
    assert_eq!(check_linearizable(&history), Ok(()));
}

#[test]
fn a_new_value_does_not_give_way_to_the_old_one() {
    let history = [
        op(1, 10, 20, Write(1)),
        op(2, 30, 60, Write(2)),
        op(3, 35, 40, Read(2)),
        op(4, 45, 50, Read(1)),
    ];
    assert!(check_linearizable(&history).is_err());
    // It satisfies `quorum`, though: the write had not ended, and each client saw only one value.
    assert_eq!(check_regular(&history), Ok(()));
}

#[test]
fn stale_reads_and_lost_writes_are_seen() {
    let stale = [
        op(1, 10, 20, Write(1)),
        op(1, 30, 40, Write(2)),
        op(2, 50, 60, Read(1)),
    ];
    assert!(check_linearizable(&stale).is_err());
    assert!(check_regular(&stale).is_err());
    assert_eq!(stale_reads(&stale), (1, 1));
    let lost = [op(1, 10, 20, Write(1)), op(2, 30, 40, Read(ABSENT))];
    assert!(check_linearizable(&lost).is_err());
    assert!(check_regular(&lost).is_err());
}

#[test]
fn an_unanswered_write_takes_effect_late_or_never() {
    let never = [op(1, 10, NEVER, MaybeWrite(1)), op(2, 20, 30, Read(ABSENT))];
    assert_eq!(check_linearizable(&never), Ok(()));
    let late = [
        op(1, 10, NEVER, MaybeWrite(1)),
        op(2, 20, 30, Read(ABSENT)),
        op(2, 40, 50, Read(1)),
    ];
    assert_eq!(check_linearizable(&late), Ok(()));
    let back = [
        op(1, 10, NEVER, MaybeWrite(1)),
        op(2, 20, 30, Read(1)),
        op(2, 40, 50, Read(ABSENT)),
    ];
    assert!(check_linearizable(&back).is_err());
}

#[test]
fn values_that_were_never_written_are_found() {
    assert!(check_linearizable(&[op(1, 10, 20, Read(7))]).is_err());
    let early = [op(1, 10, 20, Read(7)), op(2, 30, 40, Write(7))];
    assert!(check_linearizable(&early).is_err());
}

fn search_finds_an_order(history: &[Operation]) -> bool {
    let step = |held, index: usize| match history[index].kind {
        Write(value) | MaybeWrite(value) => Some(value),
        Read(value) => (value == held).then_some(held),
    };
    let times = history
        .iter()
        .map(|operation| (operation.call, operation.end));
    has_an_order(&times.collect::<Vec<_>>(), step)
}

/// A history of an atomic register, in which some reads may have been falsified.
fn random_history(rng: &SeededRng) -> Vec<Operation> {
    let below = |bound: u64| rng.next_u64() % bound;
    let count = 2 + below(10);
    let mut operations: Vec<(u64, Operation)> = (1..=count)
        .map(|number| {
            // The last digits make all moments distinct, so that the order of two is always defined.
            let moment = |at: u64, digit: u64| at * 100 + 3 * number + digit;
            let at = 300 + below(count * 100);
            let call = moment(at - 1 - below(200), 0);
            let end = moment(at + 1 + below(200), 2);
            let kind = match below(8) {
                0..3 => Write(number),
                3 => MaybeWrite(number),
                _ => Read(ABSENT),
            };
            let end = if matches!(kind, MaybeWrite(_)) {
                NEVER
            } else {
                end
            };
            (moment(at, 1), op(0, call, end, kind))
        })
        .collect();
    operations.sort_by_key(|(at, _)| *at);
    let (mut held, mut values) = (ABSENT, vec![ABSENT]);
    for (_, operation) in &mut operations {
        match &mut operation.kind {
            Write(value) => held = *value,
            // Half of them never take effect.
            MaybeWrite(value) if value.is_multiple_of(2) => held = *value,
            MaybeWrite(_) => {}
            Read(value) => *value = held,
        }
        values.push(held);
    }
    for (_, operation) in &mut operations {
        if let Read(value) = &mut operation.kind
            && below(3) == 0
        {
            *value = values[usize::try_from(below(values.len() as u64)).unwrap()];
        }
    }
    operations
        .into_iter()
        .map(|(_, operation)| operation)
        .collect()
}

#[test]
#[ignore = "slow: many operations"]
fn the_zone_test_agrees_with_a_search_over_all_orders() {
    let histories = std::env::var("QUORATE_CHECKER_HISTORIES").ok();
    let histories: u64 = histories.map_or(200_000, |text| text.parse().unwrap());
    let rng = SeededRng::from_seed(7);
    let mut linearizable = 0;
    for _ in 0..histories {
        let history = random_history(&rng);
        let zones = check_linearizable(&history);
        assert_eq!(
            zones.is_ok(),
            search_finds_an_order(&history),
            "{history:#?}"
        );
        linearizable += u64::from(zones.is_ok());
    }
    println!("{histories} histories, {linearizable} of them linearizable");
    assert!((histories / 5..histories * 4 / 5).contains(&linearizable));
}

#[test]
#[ignore = "slow: many operations"]
fn a_million_operations_are_checked_quickly() {
    let operations: Vec<Operation> = (0..1_000_000u64)
        .map(|number| {
            let value = number / 2 + 1;
            let kind = if number.is_multiple_of(2) {
                Write(value)
            } else {
                Read(value)
            };
            op(0, 10 * number + 1, 10 * number + 9, kind)
        })
        .collect();
    assert_eq!(check_linearizable(&operations), Ok(()));
}
