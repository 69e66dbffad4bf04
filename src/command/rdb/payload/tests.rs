//! Payloads of real servers, round trips, and payloads that must be refused.

use proptest::prelude::*;

use super::footer::VALKEY_9;
use super::listpack::ListpackWriter;
use super::output::RdbOutput;
use super::recorded::{self, Recorded};
use super::{PayloadError, RestoreTerms, dump, restore, with_footer};
use crate::{Bounds, Change, Context, Held, Limit, Reply, State};
use quorate_core::model::{
    Collected, Collection, ConsumerTimes, Database, EntryId, Kind, Lead, Millis, StreamLog,
};

fn run(state: &mut State, now: Millis, command: &str) -> Reply {
    let context = Context {
        now,
        lead: TERMS.lead,
        database: Database::default(),
        value_bytes_max: TERMS.string_bytes_max,
        bounds: &Bounds::PLAIN,
        seed: 0,
        limit: &Limit::at_once(),
    };
    Change::of(&command.replace("LONG", &"z".repeat(70))).make(state, context)
}

/// The key after these commands, which are a millisecond apart.
fn state_after(commands: &[impl AsRef<str>]) -> State {
    let mut state = State::default();
    for (step, command) in (0..).zip(commands) {
        run(&mut state, Millis(TERMS.now.0 + step), command.as_ref());
    }
    state
}

fn state_of(held: Held) -> State {
    let mut state = State::default();
    state.set(Some(held));
    state
}

fn restored(payload: &[u8]) -> Held {
    restore(payload, TERMS).unwrap().unwrap()
}

fn dumped(state: &State) -> Vec<u8> {
    dump(&state.whole().unwrap(), TERMS.now, TERMS.lead).unwrap()
}

fn payloads(recorded: &Recorded) -> impl Iterator<Item = Vec<u8>> {
    assert!(!recorded.payloads.is_empty());
    recorded.payloads.iter().map(|hex| {
        let byte = |pair| u8::from_str_radix(str::from_utf8(pair).unwrap(), 16).unwrap();
        hex.as_bytes().chunks(2).map(byte).collect()
    })
}

#[test]
fn payloads_of_real_servers_give_the_value_that_their_commands_give() {
    for recorded in [
        recorded::STRING,
        recorded::NUMBER,
        recorded::LIST,
        recorded::INTEGERS,
        recorded::SET,
        recorded::LARGE_SET,
        recorded::HASH,
        recorded::LARGE_HASH,
        recorded::SORTED_SET,
        recorded::LARGE_SORTED_SET,
    ] {
        let expected = state_after(recorded.commands).whole();
        for payload in payloads(&recorded) {
            assert_eq!(
                Some(restored(&payload)),
                expected,
                "{:?}",
                recorded.commands
            );
        }
    }
    // The servers reorder fields that expire.
    for recorded in [recorded::TIMED, recorded::LARGE_TIMED] {
        let expected = &mut state_after(recorded.commands);
        for payload in payloads(&recorded) {
            let state = &mut state_of(restored(&payload));
            for read in ["HLEN k", "HMGET k a b c", "HPEXPIRETIME k FIELDS 3 a b c"] {
                assert_eq!(run(state, TERMS.now, read), run(expected, TERMS.now, read));
            }
        }
    }
}

#[test]
fn streams_of_real_servers_keep_their_groups_and_a_deleted_pending_entry() {
    let expected = &mut state_after(recorded::STREAM.commands);
    let later = Millis(TERMS.now.0 + 100);
    // The servers are numbered as in `Recorded`.
    for (server, payload) in payloads(&recorded::STREAM).enumerate() {
        let held = restored(&payload);
        let stream = StreamLog::decode(&held.value).unwrap();
        let state = &mut state_of(held);
        for read in ["XRANGE k - +", "XPENDING k g - + 9", "XPENDING k g - + 9 c"] {
            let [ours, theirs] = [&mut *expected, state].map(|state| run(state, later, read));
            assert_eq!(ours, theirs, "{server}: {read}");
        }
        let head = stream.head();
        let (name, group) = stream.group(b"g").unwrap();
        let counters = format!(
            "{} {} {} {:?}",
            head.last, head.last_deleted, head.added, group.read
        );
        let known = if server == 0 {
            "3-1 0-0 2 None"
        } else {
            "3-1 2-1 3 Some(2)"
        };
        assert_eq!(counters, known, "{server}");
        assert_eq!(group.last.to_string(), "2-1");
        let (_, idle) = stream.consumer(name, b"idle").unwrap();
        assert_eq!(idle.active, (server < 2).then_some(idle.seen), "{server}");
    }
}

#[test]
fn an_entry_that_redis_8_has_rejected_gets_a_consumer_without_a_name() {
    let payload = payloads(&recorded::REJECTED).next().unwrap();
    let stream = StreamLog::decode(&restored(&payload).value).unwrap();
    let (group, _) = stream.group(b"g").unwrap();
    let consumer = |ms| {
        Some(
            stream
                .pending(group, EntryId { ms, sequence: 1 })?
                .consumer
                .text,
        )
    };
    assert_eq!([consumer(1), consumer(2)], [Some(&b""[..]), Some(b"c")]);
    let times = ConsumerTimes {
        seen: TERMS.now,
        active: None,
    };
    assert_eq!(stream.consumer(group, b"").unwrap().1, times);
    assert_eq!(stream.all_places().len(), 3);
}

#[test]
fn each_value_gets_the_oldest_format_that_holds_it() {
    let [entry, group] = ["XADD k 1-1 a 1", "XGROUP CREATE k g 0"];
    let disputed = format!("XADD k 1-1 a {}", "x".repeat(16_378));
    for (commands, code, version) in [
        (&["SET k a"][..], 0, 6),
        (&["RPUSH k a"], 1, 6),
        (&["SADD k a"], 2, 6),
        (&["HSET k a 1"], 4, 6),
        (&["ZADD k 1 a"], 5, 8),
        (recorded::TIMED.commands, 22, 80),
        (&[entry], 15, 9),
        (&[entry, "XDEL k 1-1"], 19, 10),
        (&[entry, group, "XREADGROUP GROUP g c STREAMS k >"], 19, 10),
        (&[entry, group, "XGROUP CREATECONSUMER k g c"], 19, 10),
        (&[&disputed], 15, 80),
    ] {
        let state = state_after(commands);
        let payload = dumped(&state);
        assert_eq!([payload[0], payload[payload.len() - 10]], [code, version]);
        assert_eq!(dumped(&state_of(restored(&payload))), payload);
    }
}

#[test]
fn a_payload_has_unix_times_and_no_expired_fields() {
    let state = state_after(&[
        "HSET k a 1 b 2",
        "HPEXPIREAT k 9000000000000 FIELDS 1 a",
        "HPEXPIREAT k 9000000000777 FIELDS 1 b",
    ]);
    let field = |name, at: u64| [&[1, name, 1, name - b'a' + b'1'][..], &at.to_le_bytes()].concat();
    let [a, b] = [
        field(b'a', 9_000_000_000_000),
        field(b'b', 9_000_000_000_777),
    ];
    let whole = with_footer([&[22, 2][..], &a, &b].concat(), VALKEY_9);
    let rest = with_footer([&[22, 1][..], &b].concat(), VALKEY_9);
    assert_eq!(dumped(&state), whole);
    for (at, left) in [(9_000_000_000_000, Some(rest)), (9_000_000_000_777, None)] {
        let now = TERMS.lead.to_ring(Millis(at));
        assert_eq!(dump(&state.whole().unwrap(), now, TERMS.lead), left);
        let held = restore(&whole, RestoreTerms { now, ..TERMS });
        assert_eq!(held, Ok(left.map(|left| restored(&left))));
    }
}

#[test]
fn a_wrong_footer_is_refused() {
    let payload = with_footer(b"\0\x01a".to_vec(), 11);
    assert_eq!(restored(&payload).value, "a");
    for place in 0..payload.len() {
        let mut flipped = payload.clone();
        flipped[place] ^= 1;
        assert_eq!(restore(&flipped, TERMS), Err(PayloadError::Footer));
        assert_eq!(restore(&payload[..place], TERMS), Err(PayloadError::Footer));
    }
    for version in [15, 79, 81] {
        let payload = with_footer(b"\0\x01a".to_vec(), version);
        assert_eq!(restore(&payload, TERMS), Err(PayloadError::Footer));
    }
}

#[test]
fn a_broken_collection_is_refused() {
    for (what, value) in [
        ("no type", &b""[..]),
        ("an unknown type", b"\x08\x01a"),
        ("a module", b"\x07\x01\0"),
        ("something behind the value", b"\0\x01ab"),
        ("a lying length", b"\0\x81\x7f\xff\xff\xff\xff\xff\xff\xffa"),
        (
            "a lying count",
            b"\x01\x81\xff\xff\xff\xff\xff\xff\xff\xff\x01a",
        ),
        ("a lying unpacked length", b"\0\xc3\x02\x7f\xff\0a"),
        ("an empty list", b"\x01\0"),
        (
            "a list of empty nodes",
            b"\x12\x01\x02\x07\x07\0\0\0\0\0\xff",
        ),
        ("an empty set", b"\x02\0"),
        ("an empty hash", b"\x04\0"),
        ("an empty sorted set", b"\x05\0"),
        ("a member twice", b"\x02\x03\x011\x01b\xc0\x01"),
        ("a field twice", b"\x04\x02\x01a\x011\x01a\x012"),
        (
            "a field twice, once expired",
            b"\x16\x02\x01\x01a\x011\0\x01a\x012",
        ),
        ("a member with two scores", b"\x03\x02\x01a\x011\x01a\x012"),
        ("NaN", b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x7f"),
        ("NaN as a mark", b"\x03\x01\x01a\xfd"),
        ("NaN as text", b"\x03\x01\x01a\x03nan"),
    ] {
        let refusal = restore(&with_footer(value.to_vec(), 12), TERMS);
        assert_eq!(refusal, Err(PayloadError::BadData), "{what}");
    }
}

/// A stream in the format of Redis 7.0. An ID is given by its milliseconds.
#[derive(Clone, Copy)]
struct HandMadeStream {
    ids: &'static [i64],
    names: usize,
    length: u64,
    last: u64,
    last_deleted: u64,
    added: u64,
    groups: &'static [&'static str],
    pending: &'static [u64],
    consumers: &'static [(&'static str, &'static [u64])],
}

impl HandMadeStream {
    const GOOD: Self = Self {
        ids: &[1, 3],
        names: 1,
        length: 2,
        last: 4,
        last_deleted: 2,
        added: 4,
        groups: &["g", "f"],
        pending: &[1, 2],
        consumers: &[("d", &[2]), ("c", &[1])],
    };

    fn payload(self) -> Vec<u8> {
        let raw_id = |ms| EntryId { ms, sequence: 0 }.encode();
        let mut block = ListpackWriter::default();
        [self.ids.len(), 0, self.names]
            .into_iter()
            .for_each(|count| block.count(count));
        (0..self.names).for_each(|_| block.text(b"name"));
        block.count(0);
        for id in self.ids {
            [2, *id, 0]
                .into_iter()
                .for_each(|number| block.number(number));
            (0..self.names).for_each(|_| block.text(b"value"));
            block.count(3 + self.names);
        }
        let mut out = RdbOutput::new(19, 10, Lead::NONE);
        out.count(1);
        out.string(&raw_id(0));
        out.string(&block.finish());
        for number in [
            self.length,
            self.last,
            0,
            1,
            0,
            self.last_deleted,
            0,
            self.added,
        ] {
            out.length(number);
        }
        out.count(self.groups.len());
        for group in self.groups {
            out.string(group.as_bytes());
            out.raw(&[3, 0, 3]);
            out.count(self.pending.len());
            for id in self.pending {
                out.raw(&raw_id(*id));
                out.time(Some(Millis(5)));
                out.count(1);
            }
            out.count(self.consumers.len());
            for (name, own) in self.consumers {
                out.string(name.as_bytes());
                out.time(Some(Millis(5)));
                out.count(own.len());
                own.iter().for_each(|id| out.raw(&raw_id(*id)));
            }
        }
        out.finish()
    }
}

#[test]
fn a_stream_that_contradicts_itself_is_refused() {
    assert_eq!(restored(&HandMadeStream::GOOD.payload()).kind, Kind::Stream);
    let faults: [fn(&mut HandMadeStream); 16] = [
        |stream| stream.ids = &[3, 1],
        |stream| stream.ids = &[1, 1],
        |stream| stream.ids = &[0, 1],
        |stream| stream.names = 0,
        |stream| stream.length = 1,
        |stream| stream.length = 3,
        |stream| stream.last = 2,
        |stream| stream.last_deleted = 5,
        |stream| stream.added = 1,
        |stream| stream.groups = &["g", "f", "g"],
        |stream| stream.pending = &[2, 1],
        |stream| stream.pending = &[1, 2, 2],
        |stream| stream.pending = &[1],
        |stream| stream.pending = &[1, 2, 3],
        |stream| stream.consumers = &[("c", &[1]), ("c", &[2])],
        |stream| stream.consumers = &[("c", &[1, 2]), ("d", &[2])],
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        let mut stream = HandMadeStream::GOOD;
        fault(&mut stream);
        let refusal = restore(&stream.payload(), TERMS);
        assert_eq!(refusal, Err(PayloadError::BadData), "fault {number}");
    }
}

#[test]
fn a_value_is_restored_up_to_exactly_its_limit() {
    for recorded in [
        recorded::STRING,
        recorded::LIST,
        recorded::SET,
        recorded::HASH,
        recorded::SORTED_SET,
        recorded::TIMED,
        recorded::STREAM,
    ] {
        for payload in payloads(&recorded) {
            let held = restored(&payload);
            let within = |bytes_max| {
                let mut terms = TERMS;
                if held.kind == Kind::String {
                    terms.string_bytes_max = bytes_max;
                } else if held.kind == Kind::Stream {
                    terms.stream_bytes_max = bytes_max;
                } else {
                    terms.collection_bytes_max = bytes_max;
                }
                restore(&payload, terms)
            };
            let bytes_max = held.value.len() - 1;
            assert_eq!(within(bytes_max + 1), Ok(Some(held.clone())));
            assert_eq!(within(bytes_max), Err(PayloadError::TooLarge { bytes_max }));
        }
    }
}

#[test]
fn compressed_blocks_that_add_nothing_are_limited() {
    let mut block = ListpackWriter::default();
    [0, 1, 1].into_iter().for_each(|count| block.count(count));
    block.text(b"name");
    // The end of the names, and a deleted entry.
    [0, 3, 0, 0]
        .into_iter()
        .for_each(|count| block.count(count));
    block.text(&vec![b'x'; 100_000]);
    block.count(4);
    let block = block.finish();
    let compressed = lzf::compress(&block).unwrap();
    let with_blocks = |count| {
        let mut out = RdbOutput::new(15, 9, Lead::NONE);
        out.count(count);
        for _ in 0..count {
            out.string(&[1; 16]);
            out.raw(&[0xc3]);
            out.count(compressed.len());
            out.count(block.len());
            out.raw(&compressed);
        }
        out.raw(&[0, 0, 0, 0]);
        restore(&out.finish(), TERMS).map(drop)
    };
    assert_eq!(with_blocks(2), Ok(()));
    let bytes_max = TERMS.stream_bytes_max;
    assert_eq!(with_blocks(100), Err(PayloadError::TooLarge { bytes_max }));
}

#[test]
fn large_collections_come_back_byte_for_byte() {
    let words = |word: fn(usize) -> String| String::from_iter((0..700).rev().map(word));
    let pairs = words(|number| format!(" {} {number}", number % 7));
    let fields = words(|number| format!(" {number} v"));
    let entries = (1..=250_u64).map(|ms| format!("XADD k {} f{} v", ms.pow(5), ms % 3));
    for commands in [
        vec![format!("RPUSH k{pairs}")],
        vec![format!("SADD k{pairs}")],
        vec![format!("ZADD k{pairs}")],
        vec![
            format!("HSET k{fields}"),
            "HEXPIRE k 99 FIELDS 2 7 600".to_owned(),
        ],
        entries.collect(),
    ] {
        let state = state_after(&commands);
        assert_eq!(Some(restored(&dumped(&state))), state.whole());
    }
}

/// The reply as a client gets it. In memory, an entry also has the number of its block, which a dump does not keep.
fn as_sent(mut reply: Reply) -> Reply {
    if let Reply::Named(parts) = &mut reply {
        for (_, part) in parts {
            *part = part.clone().with_entries_decoded();
        }
    }
    reply
}

/// The stream with each consumer active when it was last seen.
fn without_active_times(state: &State) -> State {
    let held = state.whole().unwrap();
    let stream = StreamLog::decode(&held.value).unwrap();
    let mut changed = stream.clone();
    for (group, _) in stream.groups() {
        for (name, times) in stream.consumers(group) {
            let active = Some(times.seen);
            changed.set_consumer(group, name, ConsumerTimes { active, ..times });
        }
    }
    let value = Collection::from(changed).encode();
    state_of(Held { value, ..held })
}

/// Commands that one of the templates stands for. `#` is a small number, and `@` any word.
fn commands(templates: &'static [&'static str]) -> impl Strategy<Value = Vec<String>> {
    let word = prop_oneof!["[a-c]{1,2}", "-?[0-9]{1,20}", "[a-z]{60,130}"];
    let parts = (prop::sample::select(templates), [1..9_u8, 1..9], word);
    let command = parts.prop_map(|(template, numbers, word)| {
        let fill = |text: String, number: u8| text.replacen('#', &number.to_string(), 1);
        numbers.into_iter().fold(template.replace('@', &word), fill)
    });
    prop::collection::vec(command, 1..30)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(100))]

    #[test]
    fn restoring_a_dump_gives_the_same_value(commands in prop_oneof![
        commands(&["APPEND k @", "SETBIT k ## 1", "PFADD k @"]),
        commands(&["RPUSH k @ #", "LPUSH k @", "LPOP k"]),
        commands(&["SADD k @ #", "SREM k #"]),
        commands(&["ZADD k -#.# @", "ZADD k #e300 #", "ZADD k inf @", "ZADD k -0 #", "ZREM k #"]),
        commands(&["HSET k # @", "HSET k @ #", "HDEL k #", "HEXPIRE k #00 FIELDS 1 #"]),
    ]) {
        let state = state_after(&commands);
        if let Some(held) = state.whole() {
            prop_assert_eq!(restored(&dumped(&state)), held);
        }
    }

    /// The bytes differ, because a restored stream has new blocks.
    #[test]
    fn restoring_the_dump_of_a_stream_gives_the_same_replies(mut commands in commands(&[
        "XADD k #-# a @", "XADD k #-* @ 1 b #", "XDEL k #-0 #-1", "XTRIM k MAXLEN #", "XSETID k #-9 ENTRIESADDED #0",
        "XGROUP CREATE k g# 0", "XGROUP SETID k g1 # ENTRIESREAD #", "XGROUP CREATECONSUMER k g1 @",
        "XREADGROUP GROUP g1 c# COUNT # STREAMS k >", "XREADGROUP GROUP g# c STREAMS k >",
        "XAUTOCLAIM k g1 c# 0 0 COUNT #", "XACK k g1 #-0",
    ])) {
        commands.insert(0, "XGROUP CREATE k g1 0 MKSTREAM".to_owned());
        let state = state_after(&commands);
        let mut copy = state_of(restored(&dumped(&state)));
        let mut state = without_active_times(&state);
        for command in ["XINFO STREAM k FULL COUNT 0", "XADD k 9-* a 1", "XINFO GROUPS k"] {
            let [before, after] = [&mut state, &mut copy].map(|state| run(state, TERMS.now, command));
            prop_assert_eq!(as_sent(before), as_sent(after), "{}", command);
        }
    }
}

const TERMS: RestoreTerms = RestoreTerms {
    now: Millis(1_900_000_000_000),
    lead: Lead::from_ms(60_000),
    string_bytes_max: 1 << 20,
    collection_bytes_max: 1 << 20,
    stream_bytes_max: 1 << 20,
    numbers_names: true,
};
