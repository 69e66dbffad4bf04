//! What Redis cannot show: the limit on the size, the stored forms, and clocks that go back.

use proptest::prelude::*;

use crate::{Bounds, Change, Context, Held, Limit, Reply, State};
use quorate_core::model::{Database, Form, Kind, Millis, StreamLog};

fn run_at(state: &mut State, now: u64, command: &str) -> Reply {
    run_within(&Bounds::PLAIN, state, now, command)
}

fn run_within(bounds: &Bounds, state: &mut State, now: u64, command: &str) -> Reply {
    let context = Context {
        now: Millis(now),
        lead: quorate_core::model::Lead::NONE,
        database: Database::default(),
        value_bytes_max: VALUE_BYTES_MAX,
        bounds,
        seed: 0,
        limit: &Limit::at_once(),
    };
    Change::of(command).make(state, context)
}

fn is_too_big(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("TOOBIG"))
}

#[test]
fn ids_grow_when_the_clock_goes_back_even_if_all_entries_are_gone() {
    let state = &mut State::default();
    assert_eq!(run_at(state, 900, "XADD s * f v"), Reply::bulk(b"900-0"));
    assert_eq!(
        run_at(state, 5, "XADD s MAXLEN 0 * f v"),
        Reply::bulk(b"900-1")
    );
    assert_eq!(run_at(state, 5, "XLEN s"), Reply::Integer(0));
    assert_eq!(run_at(state, 5, "XADD s * f v"), Reply::bulk(b"900-2"));
    assert_eq!(run_at(state, 901, "XADD s * f v"), Reply::bulk(b"901-0"));
}

#[test]
fn a_full_stream_can_be_worked_off_and_a_capped_one_goes_on() {
    let state = &mut State::default();
    run_at(state, 1, "XGROUP CREATE s g 0 MKSTREAM");
    let added = (0..).take_while(|_| !is_too_big(&run_at(state, 1, "XADD s * f v")));
    let added = added.count();
    assert_eq!(run_at(state, 1, "XLEN s"), Reply::integer(added));
    let capped = format!("XADD s MAXLEN {added} * f v");
    std::assert_matches!(run_at(state, 1, &capped), Reply::Bulk(_));
    let mut delivered = 0;
    while let Reply::Streams(streams) = run_at(state, 1, "XREADGROUP GROUP g c STREAMS s >") {
        assert!(state.held_bytes() <= VALUE_BYTES_MAX);
        for entry in streams[0].1.iter() {
            let acknowledged = run_at(state, 1, &format!("XACK s g {}", entry.id()));
            assert_eq!(acknowledged, Reply::Integer(1));
            delivered += 1;
        }
    }
    assert_eq!(delivered, added);
}

#[test]
fn long_names_cannot_make_a_stream_exceed_the_limit() {
    let state = &mut State::default();
    run_at(state, 1, "XGROUP CREATE s g 0 MKSTREAM");
    for _ in 0..100 {
        run_at(state, 1, "XADD s * f v");
    }
    run_at(state, 1, "XREADGROUP GROUP g c STREAMS s >");
    for length in [2_000, 50_000] {
        let name = "n".repeat(length);
        run_at(state, 1, &format!("XAUTOCLAIM s g {name} 0 0"));
        run_at(state, 1, &format!("XGROUP CREATE s {name} 0"));
        assert!(state.held_bytes() <= VALUE_BYTES_MAX);
    }
}

#[test]
fn groups_may_take_as_much_as_a_collection_and_no_more() {
    let bounds = &Bounds {
        record_bytes: Some(usize::MAX),
        ..Bounds::PLAIN
    };
    let state = &mut State::default();
    while !is_too_big(&run_at(state, 1, "XADD s * f v")) {}
    let entries = state.held_bytes();
    for group in 0..20 {
        run_within(bounds, state, 1, &format!("XGROUP CREATE s {group} 0"));
        let read = format!("XREADGROUP GROUP {group} c STREAMS s >");
        run_within(bounds, state, 1, &read);
    }
    let groups = state.held_bytes() - entries;
    assert!((VALUE_BYTES_MAX * 9 / 10..=VALUE_BYTES_MAX).contains(&groups));
}

#[test]
fn the_size_of_a_pending_entry_does_not_depend_on_long_names() {
    let state = &mut State::default();
    let name = "n".repeat(2_000);
    run_at(state, 1, &format!("XGROUP CREATE s {name} 0 MKSTREAM"));
    run_at(state, 1, &format!("XGROUP CREATECONSUMER s {name} {name}"));
    for _ in 0..50 {
        run_at(state, 1, "XADD s * f v");
    }
    let before = state.held_bytes();
    run_at(
        state,
        1,
        &format!("XREADGROUP GROUP {name} {name} STREAMS s >"),
    );
    assert_eq!(state.held_bytes() - before, 50 * 106);
}

type Pieces<'a> = &'a [&'a [u8]];

/// The records of a stream in which the consumer `c…` of the group `g…` has the entry 1-2 pending, at the time 7.
fn frozen(has_numbers: bool) -> Vec<(Vec<u8>, Vec<u8>)> {
    let [group, consumer] = [[b'g'; 129], [b'c'; 129]];
    let [zero, one, two, seven, none] = [0, 1, 2, 7, u64::MAX].map(u64::to_be_bytes);
    let length = [0, 0, 0, 129];
    let number = [255; 4];
    let records: &[(Pieces<'_>, Pieces<'_>)] = if has_numbers {
        &[
            (&[&[0], &zero], &[&group]),
            (&[&[0], &one], &[&consumer]),
            (&[&[1], &group], &[&one, &two, &one, &zero]),
            (&[&[2], &number, &zero, &consumer], &[&seven, &seven, &one]),
            (
                &[&[3], &number, &zero, &one, &two],
                &[&none, &one, &seven, &one],
            ),
            (&[&[4], &number, &zero, &number, &one, &one, &two], &[]),
        ]
    } else {
        &[
            (&[&[1], &group], &[&one, &two, &one]),
            (&[&[2], &length, &group, &consumer], &[&seven, &seven]),
            (
                &[&[3], &length, &group, &one, &two],
                &[&seven, &one, &consumer],
            ),
            (
                &[&[4], &length, &group, &length, &consumer, &one, &two],
                &[],
            ),
        ]
    };
    Vec::from_iter(
        records
            .iter()
            .map(|(name, value)| (name.concat(), value.concat())),
    )
}

#[test]
fn both_stored_forms_of_long_names_stay_as_they_are() {
    let [group, consumer] = ["g", "c"].map(|letter| letter.repeat(129));
    for numbers_names in [false, true] {
        let bounds = &Bounds {
            numbers_names,
            ..Bounds::PLAIN
        };
        let state = &mut State::default();
        run_at(state, 7, "XADD s 1-2 f v");
        let entries = state.whole().unwrap();
        run_within(bounds, state, 7, &format!("XGROUP CREATE s {group} 0"));
        let read = format!("XREADGROUP GROUP {group} {consumer} STREAMS s >");
        run_within(bounds, state, 7, &read);
        let records = frozen(numbers_names);
        let records = records.iter().map(|(name, value)| (&name[..], &value[..]));
        let value = [Form::Pairs.encode(records), entries.value.clone()].concat();
        assert_eq!(state.whole().unwrap().value, value);
        assert_eq!(StreamLog::has_numbers(Kind::Stream, &value), numbers_names);

        let stored = &mut State::from(Some(Held {
            value: value.into(),
            ..entries
        }));
        let row = [
            Reply::bulk(b"1-2"),
            Reply::bulk(consumer.as_bytes()),
            Reply::Integer(2),
            Reply::Integer(1),
        ];
        assert_eq!(
            run_at(stored, 9, &format!("XPENDING s {group} - + 9 {consumer}")),
            Reply::Array(vec![Reply::Array(row.into())])
        );
        run_at(stored, 9, &format!("XGROUP DESTROY s {group}"));
        assert_eq!(stored.whole(), Some(entries));
    }
}

const GROUP_COMMANDS: &[&str] = &[
    "XADD s #-* f v",
    "XADD s * f v",
    "XGROUP CREATE s G 0 MKSTREAM",
    "XGROUP SETID s G 0",
    "XGROUP DESTROY s G",
    "XGROUP CREATECONSUMER s G C",
    "XGROUP DELCONSUMER s G C",
    "XREADGROUP GROUP G C COUNT 2 STREAMS s >",
    "XREADGROUP GROUP G C STREAMS s 0",
    "XCLAIM s G C 0 #-0 FORCE",
    "XAUTOCLAIM s G C 0 0 COUNT #",
    "XACK s G #-0",
    "XPENDING s G",
    "XPENDING s G - + 9 C",
];

proptest! {
    /// During an upgrade, one stream gets names of both forms.
    #[test]
    fn numbers_change_no_reply_and_no_dump(
        steps in prop::collection::vec(
            (prop::sample::select(GROUP_COMMANDS), 0..2_usize, 0..4_usize, 1..5_u8, any::<bool>()),
            1..80,
        )
    ) {
        let names = ["a".repeat(129), "b".to_owned(), "c".repeat(130), "d".repeat(16)];
        let bounds = |numbers_names| Bounds {
            collection_bytes: Some(1 << 20),
            record_bytes: Some(1 << 20),
            numbers_names,
            ..Bounds::PLAIN
        };
        let plain = &mut State::default();
let mixed = &mut State::default();
        for (now, (template, group, consumer, number, numbers_names)) in (1..).zip(steps) {
            let words = template.split(' ').map(|word| match word {
                "G" => &names[group],
                "C" => &names[consumer],
                word => word,
            });
            let command = Vec::from_iter(words).join(" ").replace('#', &number.to_string());
            for command in [&command, "XINFO STREAM s FULL", "DUMP s"] {
                prop_assert_eq!(
                    run_within(&bounds(numbers_names), mixed, now, command),
                    run_within(&bounds(false), plain, now, command)
                );
            }
        }
    }
}

const VALUE_BYTES_MAX: usize = 20_000;
