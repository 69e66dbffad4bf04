//! What Redis cannot show: the limit on the size, and clocks that go back.

use crate::{Change, Context, Limit, Reply, State};
use quorate_core::model::{Database, Millis};

fn run_at(state: &mut State, now: u64, command: &str) -> Reply {
    let context = Context {
        now: Millis(now),
        lead: quorate_core::model::Lead::NONE,
        database: Database::default(),
        value_bytes_max: VALUE_BYTES_MAX,
        bounds: &crate::Bounds::PLAIN,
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

const VALUE_BYTES_MAX: usize = 20_000;
