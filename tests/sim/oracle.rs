//! The oracle of races draws every command, and finds the histories that no serial order explains.

use std::time::Duration;

use quorate::model::Millis;

use quorate::env::SeededRng;
use support::oracle::history::{Call, Moment};
use support::oracle::history::{Entry, History, Request};
use support::oracle::model::split;
use support::oracle::search::explain;
use support::oracle::{Mix, Round, Table};

/// Each line is `CLIENT SENT ENDED COMMANDS = REPLY`. The reply is RESP with `|` for its line ends, or empty.
fn fits(lines: &[&str]) -> bool {
    let entries = lines.iter().map(|line| {
        let (request, reply) = line.split_once(" = ").unwrap();
        let words = split(request);
        let moment = |place: usize| Moment {
            number: words[place].parse().unwrap(),
            time: Duration::ZERO,
        };
        let calls = words[4..].split(|word| word == ";");
        let reply = quorate::resp::decode(reply.replace('|', "\r\n").as_bytes());
        Entry {
            client: words[0].parse().unwrap(),
            node: 0,
            may_fail: true,
            has_limits: false,
            request: match words[3].as_str() {
                "WATCH" => Request::Watch(words[4..].to_vec()),
                "MULTI" => Request::Exec(calls.map(|of| Call::plain(of.to_vec())).collect()),
                _ => Request::plain(words[3..].to_vec()),
            },
            sent: moment(1),
            ended: moment(2),
            reply: reply.unwrap().map(|(reply, _)| reply),
        }
    });
    let history = History {
        keys: split("a b"),
        now: Millis(1_000),
        entries: entries.collect(),
    };
    explain(&history).is_ok()
}

/// The history fits if it ends with `right`, and does not with `wrong`.
#[track_caller]
fn check(before: &[&str], right: &str, wrong: &str) {
    assert!(fits(&[before, &[right]].concat()), "{right}");
    assert!(!fits(&[before, &[wrong]].concat()), "{wrong}");
}

#[test]
fn real_time_and_the_order_of_a_pipeline_count() {
    check(
        &["0 0 2 SET a 1 = +OK|"],
        "1 1 4 GET a = _|",
        "1 3 4 GET a = _|",
    );
    check(
        &["0 0 2 SET a 1 = +OK|"],
        "1 0 4 GET a = _|",
        "0 0 4 GET a = _|",
    );
}

#[test]
fn a_pipeline_keeps_its_order_on_different_keys() {
    let written = [
        "0 0 8 SET a 1 = +OK|",
        "0 0 9 SET b 1 = +OK|",
        "1 1 2 GET b = $1|1|",
    ];
    check(&written, "1 1 3 GET a = $1|1|", "1 1 3 GET a = _|");
    let unanswered = [
        "0 0 8 SET a 1 = ",
        "0 0 9 SET b 1 = ",
        "1 1 2 GET b = $1|1|",
    ];
    check(&unanswered, "1 1 3 GET a = $1|1|", "1 1 3 GET a = _|");
    let crossed = [
        "0 0 8 SET a 1 = +OK|",
        "0 0 9 GET b = _|",
        "1 1 6 SET b 1 = +OK|",
    ];
    check(&crossed, "1 1 7 GET a = $1|1|", "1 1 7 GET a = _|");
}

#[test]
fn wrong_counts_and_lost_ttls_are_found() {
    let deleted = ["0 0 1 SET a 1 = +OK|", "0 2 5 DEL a = :0|"];
    check(&deleted, "1 3 4 DEL a b = :1|", "1 3 4 DEL a b = :0|");
    let limited = ["0 0 3 EXPIRE a 100000 = :1|", "1 1 2 INCR a = :1|"];
    check(&limited, "1 4 5 TTL a = :99998|", "1 4 5 TTL a = :-1|");
}

#[test]
fn streams_with_equal_entries_and_other_last_ids_differ() {
    let before = [
        "0 0 1 XADD a 0-1 f v = $3|0-1|",
        "0 2 9 XSETID a 1-2 = +OK|",
        "1 2 3 DEL a = :1|",
        "1 4 5 XADD a 1-* f v = $3|1-0|",
    ];
    check(
        &before,
        "1 10 11 XADD a 1-* f v = $3|1-1|",
        "1 10 11 XADD a 1-* f v = $3|1-2|",
    );
}

#[test]
fn a_failed_request_takes_effect_at_most_once() {
    let lost = ["0 0 1 INCR a = ", "1 2 3 GET a = _|"];
    check(&lost, "1 4 5 INCR a = :2|", "1 4 5 INCR a = :3|");
    let refused = ["0 0 1 INCR a = -NOQUORUM nothing was changed|"];
    check(&refused, "1 4 5 INCR a = :1|", "1 4 5 INCR a = :2|");
}

#[test]
fn no_read_may_see_half_a_transaction() {
    let both = ["0 0 3 MULTI INCR a ; INCR b = *2|:1|:1|"];
    let whole = "1 1 2 MGET a b = *2|$1|1|$1|1|";
    check(&both, whole, "1 1 2 MGET a b = *2|_|$1|1|");
    check(&both, whole, "1 1 2 MULTI GET a ; GET b = *2|_|$1|1|");
    check(&both, "1 1 2 EXISTS a b = :2|", "1 1 2 EXISTS a b = :1|");
}

#[test]
fn only_a_write_aborts_a_transaction() {
    let (commit, abort) = ("0 6 7 MULTI STRLEN a = *1|:1|", "0 6 7 MULTI STRLEN a = _|");
    let after = |other| ["0 0 1 SET a 1 = +OK|", "0 2 3 WATCH a = +OK|", other];
    check(&after("1 4 5 COPY a b = :1|"), commit, abort);
    check(&after("1 4 5 INCR a = :2|"), abort, commit);
}

#[test]
fn a_set_takes_effect_once_even_if_it_fails() {
    for set in [
        "0 0 3 SET a 1 = +OK|",
        "0 0 3 SET a 1 = -UNCERTAIN it has met another|",
    ] {
        check(
            &[set, "1 1 2 DEL a = :1|"],
            "1 4 5 DEL a = :0|",
            "1 4 5 DEL a = :1|",
        );
    }
}

#[test]
fn every_command_with_keys_is_drawn() {
    let (table, rng) = (Table::of(|_| true), SeededRng::from_seed(0));
    let mut missing: Vec<_> = table.0.iter().map(|row| &row.name).collect();
    for _ in 0..2_000 {
        let round = Round::draw(&table, Mix::Everything, "", Millis(0), &rng);
        let requests = round.programs.iter().flatten().flatten();
        for call in requests.flat_map(Request::calls) {
            missing.retain(|name| **name != call.sent[0]);
        }
    }
    assert!(missing.is_empty(), "{missing:?}");
}
