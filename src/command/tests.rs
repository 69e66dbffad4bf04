//! Tests that commands and their errors are the same as in Redis 7.0.

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use quorate_core::model::{Database, Millis, Version};
use quorate_core::resp::{KeptRequest, Limits, Parsed, Parser};

const LIMITS: Limits = Limits {
    value_bytes_max: 1 << 20,
    request_bytes_max: 1 << 20,
    args_max: 1_000,
};

/// Parses a line. Returns the command as text, or the text of the error.
fn parse(line: &[u8]) -> Result<String, String> {
    let mut input = line.to_vec();
    input.extend(b"\r\n");
    let mut parser = Parser::new(LIMITS);
    std::assert_matches!(parser.parse(&input), Ok(Parsed::Request { .. }));
    match Command::parse(parser.args(&input)) {
        Ok(Command::Data(kind, command)) => Ok(format!("{} {}", kind.name(), show(command))),
        Ok(Command::Fill(kind, command)) => Ok(format!("{} {command:?}", kind.name())),
        Ok(Command::Ring(kind, command)) => Ok(format!("{} {command:?}", kind.name())),
        Ok(Command::Session(kind, command)) => Ok(format!("{} {command:?}", kind.name())),
        Ok(Command::Server(kind, command)) => Ok(format!("{} {command:?}", kind.name())),
        Err(error) => Err(error.to_string()),
    }
}

fn show(command: DataCommand<'_>) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    match command {
        DataCommand::Get { key } => text(key),
        DataCommand::Set {
            key,
            set: PlainSet { value, expiry },
        } => {
            format!("{}={} {expiry:?}", text(key), text(value))
        }
        DataCommand::MGet { keys } | DataCommand::Del { keys } | DataCommand::Exists { keys } => {
            keys.iter().map(text).collect::<Vec<_>>().join(",")
        }
        DataCommand::MSet { pairs } => {
            let pairs = pairs
                .iter()
                .map(|(key, value)| format!("{}={}", text(key), text(value)));
            pairs.collect::<Vec<_>>().join(",")
        }
        DataCommand::Update { key, update } => {
            let update = format!("{update:?}");
            // Leaves out the name of the command group.
            let update = update.split_once('(').unwrap_or_default().1;
            format!(
                "{} {}",
                text(key),
                update.strip_suffix(')').unwrap_or_default()
            )
        }
        DataCommand::MultiKey(multi_key) => format!("{multi_key:?}"),
        DataCommand::Script { script, .. } | DataCommand::NamedScript { script, .. } => {
            format!("{script:?}")
        }
    }
}

#[test]
fn commands_are_parsed() {
    for (line, expected) in [
        ("get k", "get k"),
        ("SeT k v", "set k=v None"),
        ("set k v EX 5", "set k=v Some(After(5000))"),
        ("set k v px 5", "set k=v Some(After(5))"),
        ("set k v EXAT 5", "set k=v Some(At(5000))"),
        ("set k v PXAT 5", "set k=v Some(At(5))"),
        ("setex k 7 v", "setex k=v Some(After(7000))"),
        ("psetex k 7 v", "psetex k=v Some(After(7))"),
        ("mget a b c", "mget a,b,c"),
        ("mset a 1 b 2", "mset a=1,b=2"),
        ("del a b", "del a,b"),
        ("unlink a", "unlink a"),
        ("exists a a", "exists a,a"),
        ("touch a", "touch a"),
        (
            "expire k -1",
            "expire k Expire(After(-1000), ExpireCondition { has_expiry: None, only: None })",
        ),
        (
            "pexpire k 9",
            "pexpire k Expire(After(9), ExpireCondition { has_expiry: None, only: None })",
        ),
        (
            "expireat k 9",
            "expireat k Expire(At(9000), ExpireCondition { has_expiry: None, only: None })",
        ),
        (
            "pexpireat k 9",
            "pexpireat k Expire(At(9), ExpireCondition { has_expiry: None, only: None })",
        ),
        ("ttl k", "ttl k Ttl(Seconds)"),
        ("pttl k", "pttl k Ttl(Millis)"),
        ("expiretime k", "expiretime k Ttl(AtSeconds)"),
        ("pexpiretime k", "pexpiretime k Ttl(AtMillis)"),
        ("persist k", "persist k Persist"),
        ("type k", "type k Type"),
        ("strlen k", "strlen k Length"),
        ("getrange k 0 -1", "getrange k Range(0, -1)"),
        ("substr k 1 2", "substr k Range(1, 2)"),
        ("getbit k 7", "getbit k Get(7)"),
        ("bitcount k", "bitcount k Count(None)"),
        (
            "bitcount k 0 8 bit",
            "bitcount k Count(Some(BitRange { start: 0, end: 8, is_of_bits: true }))",
        ),
        ("object encoding k", "object k Object(Encoding)"),
        ("memory usage k samples 5", "memory k Usage(1)"),
        ("memory stats", "memory MemoryStats"),
        ("slowlog get", "slowlog SlowLog(Get(Some(10)))"),
        ("ping", "ping Ping(None)"),
        ("select 0", "select Select(0)"),
        (
            "hello",
            "hello Hello { version: None, auth: None, name: None }",
        ),
        ("client no-evict on", "client Client(NoEffect)"),
        ("command count", "command Command(Count)"),
        ("wait 1 0", "wait Wait { replicas: 1, timeout: None }"),
        ("quit now", "quit Quit"),
        ("quorate level", "quorate Level { read: None, write: None }"),
        (
            "QUORATE LEVEL WRITE All READ one",
            "quorate Level { read: Some(One), write: Some(All) }",
        ),
    ] {
        assert_eq!(parse(line.as_bytes()).as_deref(), Ok(expected), "{line}");
    }
}

#[test]
fn errors_are_those_of_redis() {
    for (line, expected) in ERRORS {
        assert_eq!(
            parse(line.as_bytes()),
            Err((*expected).to_owned()),
            "{line}"
        );
    }
}

#[test]
fn commands_with_movable_keys_say_where_their_number_is() {
    for facts in commands() {
        // The keys of `XREAD`, `GEORADIUS`, `SORT` and their like follow a keyword instead.
        let has_keyword = matches!(facts.group, "stream" | "geo") || facts.name.starts_with("sort");
        let is_movable = facts.flags.contains(&"movablekeys") && !has_keyword;
        assert_eq!(facts.numkeys.is_some(), is_movable, "{}", facts.name);
    }
}

#[test]
fn updates_are_parsed() {
    for (line, expected) in [
        ("incr k", "incr k Add(1)"),
        ("decrby k 5", "decrby k Add(-5)"),
        ("getdel k", "getdel k GetDelete"),
        ("getex k", "getex k"),
        ("getex k PERSIST", "getex k GetExpire(Never)"),
        ("getex k ex 5", "getex k GetExpire(At(After(5000)))"),
        (
            "expire k 1 gt xx",
            "expire k Expire(After(1000), ExpireCondition { has_expiry: Some(true), only: Some(Later) })",
        ),
        ("setbit k 7 1", "setbit k Set(7, true)"),
        ("delex k", "delex k Delete(Always)"),
        (
            "set k v get get",
            "set k Set(SetIf { value: b\"v\", expiry: Never, condition: Always, reply: Before })",
        ),
        (
            "set k v keepttl",
            "set k Set(SetIf { value: b\"v\", expiry: Keep, condition: Always, reply: Ok })",
        ),
        (
            "set k v ifeq w px 9",
            "set k Set(SetIf { value: b\"v\", expiry: At(After(9)), condition: Equal(b\"w\"), reply: Ok })",
        ),
        ("hgetall k", "hgetall k All"),
        ("hincrby k f -2", "hincrby k Add(b\"f\", -2)"),
    ] {
        assert_eq!(parse(line.as_bytes()).as_deref(), Ok(expected), "{line}");
    }
    for (line, expected) in [
        ("set k v nx xx", "ERR syntax error"),
        ("set k v nx ifeq w", "ERR syntax error"),
        ("set k v ifeq", "ERR syntax error"),
        ("set k v keepttl ex 5", "ERR syntax error"),
        (
            "expire k 1 nx gt",
            "ERR NX and XX, GT or LT options at the same time are not compatible",
        ),
        (
            "expire k 1 gt lt",
            "ERR GT and LT options at the same time are not compatible",
        ),
        (
            "decrby k -9223372036854775808",
            "ERR decrement would overflow",
        ),
        ("setrange k -1 v", "ERR offset is out of range"),
        (
            "hset k f",
            "ERR wrong number of arguments for 'hset' command",
        ),
        (
            "hset k f v g",
            "ERR wrong number of arguments for 'hset' command",
        ),
    ] {
        assert_eq!(parse(line.as_bytes()), Err(expected.to_owned()), "{line}");
    }
    for refused in ["swapdb 0 1", "fcall f 0", "config rewrite"] {
        let error = parse(refused.as_bytes()).unwrap_err();
        assert!(error.contains("is not for Quorate: "), "{refused}: {error}");
    }
}

#[test]
fn keys_may_be_any_bytes_up_to_their_limit() {
    assert!(parse(b"get \"\\x00\\xff\"").is_ok());
    let long = format!("get {}", "k".repeat(65_000));
    assert!(parse(long.as_bytes()).is_ok());
    let request = [
        b"*2\r\n$3\r\nGET\r\n$65537\r\n".to_vec(),
        vec![b'k'; 65_537],
        b"\r\n".to_vec(),
    ];
    let input = request.concat();
    let mut parser = Parser::new(LIMITS);
    std::assert_matches!(parser.parse(&input), Ok(Parsed::Request { .. }));
    let error = Command::parse(parser.args(&input)).unwrap_err().to_string();
    assert_eq!(error, "ERR key has 65537 bytes, the limit is 65536");
}

const ERRORS: &[(&str, &str)] = &[
    (
        "foo",
        "ERR unknown command 'foo', with args beginning with: ",
    ),
    (
        "foo a bc",
        "ERR unknown command 'foo', with args beginning with: 'a' 'bc' ",
    ),
    ("get", "ERR wrong number of arguments for 'get' command"),
    ("GET a b", "ERR wrong number of arguments for 'get' command"),
    ("set k", "ERR wrong number of arguments for 'set' command"),
    ("set k v EX", "ERR syntax error"),
    ("set k v what", "ERR syntax error"),
    ("set k v EX 1 PX 1", "ERR syntax error"),
    ("set k v NX XX", "ERR syntax error"),
    ("set k v KEEPTTL EX 1", "ERR syntax error"),
    ("set k v EX 1 KEEPTTL", "ERR syntax error"),
    ("set k v EX 0", "ERR invalid expire time in 'set' command"),
    ("set k v EX -1", "ERR invalid expire time in 'set' command"),
    (
        "set k v EX 9223372036854775807",
        "ERR invalid expire time in 'set' command",
    ),
    (
        "set k v EX x",
        "ERR value is not an integer or out of range",
    ),
    ("setex k 0 v", "ERR invalid expire time in 'setex' command"),
    (
        "psetex k 0 v",
        "ERR invalid expire time in 'psetex' command",
    ),
    ("expire k x", "ERR value is not an integer or out of range"),
    (
        "expire k 9223372036854775807",
        "ERR invalid expire time in 'expire' command",
    ),
    ("expire k 1 what", "ERR Unsupported option what"),
    (
        "mset a 1 b",
        "ERR wrong number of arguments for 'mset' command",
    ),
    ("select x", "ERR value is not an integer or out of range"),
    ("hello 4", "NOPROTO unsupported protocol version"),
    (
        "hello x",
        "ERR Protocol version is not an integer or out of range",
    ),
    ("hello 3 what", "ERR Syntax error in HELLO option 'what'"),
    (
        "client",
        "ERR wrong number of arguments for 'client' command",
    ),
    (
        "client what",
        "ERR unknown subcommand 'what'. Try CLIENT HELP.",
    ),
    (
        "client setname",
        "ERR wrong number of arguments for 'client|setname' command",
    ),
    (
        "config get",
        "ERR wrong number of arguments for 'config|get' command",
    ),
    (
        "config what",
        "ERR unknown subcommand 'what'. Try CONFIG HELP.",
    ),
    (
        "command what",
        "ERR unknown subcommand 'what'. Try COMMAND HELP.",
    ),
    ("wait 1 -1", "ERR timeout is negative"),
    ("incr", "ERR wrong number of arguments for 'incr' command"),
];

/// Regression test: a source of megabytes was hashed and stored before it was refused.
#[test]
fn a_script_that_is_too_long_is_refused_before_it_is_hashed() {
    let source = "x".repeat(SCRIPT_SOURCE_BYTES_MAX - 10);
    for words in [
        "eval {} 0",
        "eval_ro {} 1 k",
        "evalsha {} 0",
        "script load {}",
    ] {
        let words: Vec<Vec<u8>> = words
            .split(' ')
            .map(|word| word.replace("{}", &source).into_bytes())
            .collect();
        for (longer, is_refused) in [(10, false), (11, true)] {
            let words = words.iter().map(|word| match word.len() > 100 {
                true => Bytes::from([&word[..], &b"x".repeat(longer)].concat()),
                false => Bytes::from(word.clone()),
            });
            let request = KeptRequest::of_words(&words.collect::<Vec<_>>());
            let error = Command::parse(request.args()).err();
            let error = error.map(|error| error.to_string());
            let text = "ERR Error compiling script: it has more than 1048576 bytes";
            assert_eq!(error.as_deref(), is_refused.then_some(text));
        }
    }
}

#[test]
fn packed_arguments_are_parsed_the_same() {
    for line in [
        "hset k a 1 b 2",
        "hmget k a b c",
        "eval x 1 k a b",
        "eval x 0 a b",
    ] {
        let words: Vec<&str> = line.split(' ').collect();
        let plain = KeptRequest::of_words(&words);
        let packed = KeptRequest::of_words(&words).packed();
        let parsed = |request: &KeptRequest| format!("{:?}", Command::parse(request.args()));
        assert_eq!(parsed(&plain), parsed(&packed));
    }
}

#[test]
fn scripts_and_large_hashes_are_slow() {
    for script in ["EVAL x 0", "eval_ro x 1 k"] {
        let words: Vec<&str> = script.split(' ').collect();
        let request = KeptRequest::of_words(&words);
        let Ok(Command::Data(_, DataCommand::Script { script, .. })) =
            Command::parse(request.args())
        else {
            panic!("{script}")
        };
        let script = Update::Script(script);
        assert!(script.is_slow(0) && Change::Update(script.clone()).is_script());
        let get = Update::String(StringUpdate::Get);
        assert!(Change::Transaction(None, vec![get, script]).is_script());
    }
    for (text, held, is_slow) in [
        ("INCR k", 100_000, false),
        ("INCR k", 3_000_000, true),
        ("HSET k f v", 1_000, false),
        ("hset k f v", 600_000, true),
        ("HLEN k", 600_000, true),
        ("SADD k a", 100_000, false),
        ("OBJECT ENCODING k", 600_000, true),
    ] {
        assert!(!Change::of(text).is_script());
        assert_eq!(Change::of(text).is_slow(held), is_slow, "{text:?}, {held}");
    }
}

const NOW: Millis = Millis(1_000);

fn make(state: &mut State, request: &str) -> Reply {
    let context = Context {
        now: NOW,
        lead: quorate_core::model::Lead::NONE,
        database: Database::default(),
        value_bytes_max: 120,
        bounds: &Bounds::PLAIN,
        seed: 0,
        limit: &Limit::at_once(),
    };
    Change::of(request).make(state, context)
}

/// Regression test: the element was removed from the source although the target was full.
#[test]
fn what_does_not_fit_into_the_target_stays_in_the_source() {
    let context = Context {
        now: NOW,
        lead: quorate_core::model::Lead::NONE,
        database: Database::default(),
        value_bytes_max: 30,
        bounds: &Bounds::PLAIN,
        seed: 0,
        limit: &Limit::at_once(),
    };
    let long = "v".repeat(15);
    for (add, command) in [
        ("RPUSH", "RPOPLPUSH from to"),
        ("RPUSH", "LMOVE from to LEFT LEFT"),
        ("SADD", &format!("SMOVE from to a{long}")),
    ] {
        let mut states = States::new(Database::default());
        for key in ["from", "to"] {
            let mut state = State::default();
            let letter = if key == "from" { "a" } else { "b" };
            Change::of(&format!("{add} k {letter}{long}")).make(&mut state, context);
            let held = state.held().cloned();
            states.add(Bytes::from_static(key.as_bytes()), held, None, NOW);
        }
        let words: Vec<&str> = command.split(' ').collect();
        let request = KeptRequest::of_words(&words);
        let Ok(Command::Data(_, command)) = Command::parse(request.args()) else {
            panic!("{words:?}");
        };
        let reply = command.multi_key().unwrap().apply(&mut states, context);
        assert_eq!(reply, Reply::too_long(30), "{words:?}");
        assert!(states.writes().is_empty(), "{words:?}");
    }
}

#[test]
fn a_collection_above_a_lowered_limit_can_shrink_but_not_grow() {
    let mut state = State::default();
    let mut run = |command, value_bytes_max| {
        let context = Context {
            now: NOW,
            lead: quorate_core::model::Lead::NONE,
            database: Database::default(),
            value_bytes_max,
            bounds: &Bounds::PLAIN,
            seed: 0,
            limit: &Limit::at_once(),
        };
        Change::of(command).make(&mut state, context)
    };
    assert_eq!(run("HSET k a 1 b 2 c 3 d 4", 100), Reply::Integer(4));
    assert_eq!(run("HDEL k a", 5), Reply::Integer(1));
    let deleted = Reply::Array(vec![Reply::Integer(2)]);
    assert_eq!(run("HEXPIRE k 0 FIELDS 1 b", 5), deleted);
    assert_eq!(run("HSET k a 1", 5), Reply::too_long(5));
}

/// Regression test: each command decoded and encoded all fields.
#[test]
fn commands_on_one_hash_decode_it_once() {
    let mut state = State::default();
    for request in ["HSET k a 1 b 2", "HINCRBY k a 4", "HDEL k b"] {
        make(&mut state, request);
        assert!(state.is_apart());
    }
    assert_eq!(make(&mut state, "HGET k a"), Reply::bulk(b"5"));
    assert!(state.is_apart() && state.held_bytes() == 10);
    let mut alone = State::default();
    make(&mut alone, "HSET k a 5");
    assert_eq!(alone.held(), state.held());
}

proptest! {
    /// Executing commands together must give the same result as writing and reading the hash
    /// between them.
    #[test]
    fn commands_together_do_what_they_do_one_by_one(
        requests in prop::collection::vec(prop::sample::select(vec![
            "HSET k a 1", "HSET k a 22 b x c 3", "HSETNX k a 7", "HDEL k a",
            "HDEL k a b c d", "HINCRBY k a 5", "HINCRBYFLOAT k a 0.5",
            "HSET k d 1234567890123456789012345678901234567890123456789012345678901234567890",
            "HSET k e 1234567890123456789012345678901234567890123456789012345678901234567890",
            "HGET k a", "HMGET k a b c d e f", "HGETALL k", "HLEN k",
            "HEXISTS k b", "HSTRLEN k a", "HVALS k", "DEL k", "SET k s",
            "APPEND k x", "STRLEN k", "TYPE k", "PEXPIRE k 5000", "PERSIST k",
            "PTTL k", "OBJECT ENCODING k", "MEMORY USAGE k", "GETDEL k",
        ]), 0..24),
    ) {
        let mut together = State::default();
        let mut record = None;
        for request in requests {
            let mut alone = State::of(record.as_ref(), NOW);
            let reply = make(&mut alone, request);
            prop_assert_eq!(make(&mut together, request), reply, "{}", request);
            if alone.is_changed() {
                record = Some(alone.record(Version::default()));
            }
        }
        let expected = State::of(record.as_ref(), NOW).held().cloned();
        let made = State::of(Some(&together.record(Version::default())), NOW).held().cloned();
        prop_assert_eq!(made.as_ref(), expected.as_ref());
        prop_assert_eq!(together.held(), expected.as_ref());
    }

    /// An update must be the same after it was sent to another node.
    #[test]
    fn updates_are_the_same_after_encoding(update in prop::sample::select(vec![
        "SET k v NX EX 5 GET", "APPEND k x", "HSET k a 1 b 2", "HDEL k a b", "EXPIRE k 5 GT", "TTL k",
        "EVAL x 1 k a b", "SETBIT k 7 1", "GETEX k EX 0", "BITCOUNT k x", "DELEX k IFEQ v", "OBJECT FREQ k",
    ])) {
        let change = Change::of(update);
        let mut sent = Vec::new();
        quorate_core::wire::encode(&change, &mut sent);
        let received = quorate_core::wire::FrameReader::new(&sent).read_own::<Change>();
        prop_assert_eq!(received.ok(), Some(change));
    }
}

#[cfg(feature = "scripts")]
#[test]
fn without_a_clock_scripts_are_refused() {
    let mut state = State::default();
    let source = "return redis.call([[set]], KEYS[1], 1)";
    let change = Change::of_words(&["EVAL", source, "1", "k"]).unwrap();
    let context = Context {
        now: NOW,
        lead: quorate_core::model::Lead::NONE,
        database: Database::default(),
        value_bytes_max: 100,
        bounds: &Bounds::PLAIN,
        seed: 0,
        limit: &Limit::at_once(),
    };
    let reply = change.make(&mut state, context);
    let Reply::Error(text) = reply else {
        panic!("{reply:?}");
    };
    assert!(text.contains("it did not run"), "{text}");
    assert!(state.held().is_none() && !state.is_changed());
}
