//! The bodies of the fuzz targets: one function each, run by libFuzzer (`fuzz/fuzz_targets`) and, on
//! the stable toolchain, by `tests/fuzz_smoke.rs`.
//!
//! A body panics when an invariant is violated. Its caller checks run time and memory.

use std::borrow::Cow;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use quorate::app::{Doors, Memory, assemble};
use quorate::cluster::image::{Image, RecordSet};
use quorate::cluster::membership;
use quorate::command::rdb::{self, RestoreTerms};
use quorate::command::{
    Change, Command, Context, Limit, Pattern, Reply, Rights, State, User, Users,
};
use quorate::config::{Settings, Sources};
use quorate::env::{Env, MemoryDisk, SeededRng, SystemClock, Tasks};
use quorate::model::{
    Database, HlcTime, KeyHasher, Kind, Mergeable, Millis, NodeTag, PartitionId, Record, Version,
};
use quorate::net::{MemoryNetwork, PeerService};
use quorate::node::state::handoff;
use quorate::protocol::{ContextKey, Description, Lineage};
use quorate::resp::{Args, KeptRequest, Limits, Parsed, Parser, decode};
use quorate::ring::{Member, MemberTable, Partitions, RingParams, View};
use quorate::wire::{
    Answer, FrameReader, LENGTH_BYTES, Operation, RequestHeader, ResponseHeader, encode,
    split_frame,
};
use tokio::sync::watch;

/// The name of a target and its body.
pub type Target = (&'static str, fn(&[u8]));

/// All targets.
pub const TARGETS: &[Target] = &[
    ("resp_parser", resp_parser),
    ("command", command),
    ("wire_frame", wire_frame),
    ("gossip_message", gossip_message),
    ("journal_entry", journal_entry),
    ("member_table", member_table),
    ("cert_name", cert_name),
    ("script", script),
    ("glob", glob),
    ("causal_context", causal_context),
    ("client_frame", client_frame),
    ("image", image),
    ("acl_file", acl_file),
    ("saved_keys", saved_keys),
    ("payload", payload),
];

/// A payload for `RESTORE`, also with its checksum put right. What is restored must be a value that commands can read, and
/// must survive a dump.
pub fn payload(input: &[u8]) {
    let limit = Limit::of_steps();
    let terms = RestoreTerms::from(context(&limit));
    drop(rdb::restore(input, terms));
    let Some((value, &[low, high, ..])) = input.split_last_chunk::<10>() else {
        return;
    };
    let payload = rdb::with_footer(value.to_vec(), u16::from_le_bytes([low, high]));
    let Ok(Some(held)) = rdb::restore(&payload, terms) else {
        return;
    };
    assert!(held.value.len() <= VALUE_BYTES_MAX, "over the limit");
    let dumped = rdb::dump(&held, NOW, terms.lead).expect("a whole value");
    let again = rdb::restore(&dumped, terms).expect("our own payload");
    let again = again.expect("fields that have not expired");
    if held.kind == Kind::Stream {
        // The first dump drops the times at which consumers were active.
        let second = rdb::dump(&again, NOW, terms.lead);
        assert_eq!(second, Some(dumped), "a dump has changed it");
    } else {
        assert_eq!(again, held, "a dump has changed it");
    }
    let read = match held.kind {
        Kind::List => "LRANGE key 0 -1",
        Kind::Set => "SMEMBERS key",
        Kind::SortedSet => "ZRANGE key 0 -1 WITHSCORES",
        Kind::Hash | Kind::TimedHash => "HGETALL key",
        Kind::Stream => "XINFO STREAM key FULL COUNT 0",
        _ => "GET key",
    };
    let record = Record {
        kind: held.kind,
        ..Record::value(Version::default(), None, held.value)
    };
    let reply = Change::of(read).make(&mut State::of(Some(&record), NOW), context(&limit));
    assert!(!matches!(reply, Reply::Error(_)), "{read}: {reply:?}");
}

/// A file for `quorate import`. A low limit must skip values, but lose no key.
pub fn saved_keys(input: &[u8]) {
    // zstd allocates the window that a frame declares, up to a limit of its own.
    if input
        .get(1..4)
        .is_some_and(|magic| magic == b"\xb5\x2f\xfd" || magic == b"\x2a\x4d\x18")
    {
        return;
    }
    let [low, high] = [8, 4096].map(|limit| quorate::cli::transfer::count_keys(input, limit));
    if let Ok(keys) = high {
        assert!(
            low.is_ok_and(|found| found >= keys),
            "a limit has lost keys"
        );
    }
}

/// A file of users. Each must stay the same when it is listed or sent. Comments are tried as requests.
pub fn acl_file(input: &[u8]) {
    let text = String::from_utf8_lossy(&input[..input.len().min(1_024)]);
    let narrow = Users::parse("user default on nopass ~a* +@all").expect("a valid file");
    let narrow = &narrow.anonymous().expect("it has no password").rights;
    for line in text.lines().filter_map(|line| line.strip_prefix("# ")) {
        let request = KeptRequest::of_words(&Vec::from_iter(line.split(' ')));
        let parsed = Command::parse(request.args());
        if let (Ok(Command::Data(_, command)), Ok(())) =
            (&parsed, narrow.check_parsed(&parsed, request.args()))
        {
            assert!(
                command.keys().all(|key| key.starts_with(b"a")),
                "an unchecked key"
            );
        }
    }
    let Ok(users) = Users::parse(&text) else {
        return;
    };
    let listed = Vec::from_iter(users.iter().map(User::line)).join("\n");
    assert_eq!(Users::parse(&listed).as_ref(), Ok(&users), "{listed}");
    for user in users.iter() {
        assert_eq!(
            Rights::decode(user.rights.encoded()).as_ref(),
            Some(&user.rights)
        );
    }
}

/// An image file. Checksums would keep altered records from their decoder, so it also gets each end of the input.
pub fn image(input: &[u8]) {
    let hasher = KeyHasher::new("dev");
    let ends = (0..input.len().min(512)).map(|bytes| input[input.len() - 1 - bytes..].to_vec());
    let mut sets =
        Vec::from_iter(ends.filter_map(|end| RecordSet::new(end, Version::default(), hasher)));
    if let Ok((image, _)) = Image::open(Box::new(input.to_vec())) {
        sets.extend((0..16).filter_map(|number| image.read(PartitionId(number), hasher).ok()));
    }
    for (state, saved) in sets.iter().flat_map(RecordSet::records) {
        assert!(!saved.key.is_empty(), "a record without a key");
        assert_eq!(state.hash, hasher.hash(saved.key), "a wrong index");
    }
}

/// The parser of requests. The first byte is the size of the pieces in which the rest arrives; the
/// requests must not depend on it. The same bytes are decoded as replies too.
pub fn resp_parser(input: &[u8]) {
    let Some((&piece, stream)) = input.split_first() else {
        return;
    };
    let whole = requests(stream, stream.len().max(1));
    let pieces = requests(stream, usize::from(piece).max(1));
    assert_eq!(whole, pieces, "different requests in pieces of {piece}");
    let mut rest = stream;
    while let Ok(Some((_, length))) = decode(rest) {
        assert!(length > 0, "a reply of 0 bytes");
        rest = &rest[length..];
    }
}

/// The requests, and the final error, of a stream that arrives in pieces.
fn requests(stream: &[u8], piece: usize) -> Vec<String> {
    let mut parser = Parser::new(LIMITS);
    let mut found = Vec::new();
    let mut input = Vec::new();
    for arrived in stream.chunks(piece) {
        input.extend_from_slice(arrived);
        loop {
            let used = match parser.parse(&input) {
                Ok(Parsed::Incomplete { discard }) => {
                    input.drain(..discard);
                    break;
                }
                Ok(Parsed::Request { consumed }) => {
                    let words = parser.args(&input);
                    let bytes: usize = words.iter().map(<[u8]>::len).sum();
                    assert!(bytes <= LIMITS.request_bytes_max.max(INLINE_BYTES_MAX));
                    let words: Vec<_> = words.iter().map(<[u8]>::escape_ascii).collect();
                    found.push(format!("{words:?}"));
                    consumed
                }
                Ok(Parsed::TooBig { consumed, bytes }) => {
                    found.push(format!("too big: {bytes}"));
                    consumed
                }
                Err(error) => {
                    found.push(error.to_string());
                    return found;
                }
            };
            input.drain(..used);
        }
    }
    found
}

/// Requests for one key, executed one after the other. The first byte selects the initial value of the
/// key. Scripts have their own target.
pub fn command(input: &[u8]) {
    let Some((&first, mut rest)) = input.split_first() else {
        return;
    };
    let mut state = State::of(record(first).as_ref(), NOW);
    let mut parser = Parser::new(LIMITS);
    for _ in 0..COMMANDS_MAX {
        let Ok(Parsed::Request { consumed }) = parser.parse(rest) else {
            return;
        };
        let words = parser.args(rest);
        if let Some(change) = change(words) {
            let limit = Limit::of_steps();
            let reply = change.make(&mut state, context(&limit));
            // A value, or an error that quotes the request. Each field of a hash has some overhead.
            assert!(reply.bytes() <= 64 * (VALUE_BYTES_MAX + rest.len()));
            let held = state.held().map_or_default(|held| held.value.len());
            assert!(held <= VALUE_BYTES_MAX, "a value of {held} bytes");
        }
        rest = &rest[consumed..];
    }
}

/// The change that a command makes to its key; `None`: it is invalid, or a script.
fn change(words: Args<'_>) -> Option<Change> {
    let words: Vec<&[u8]> = words.iter().collect();
    let change = Change::of_words(&words).ok()?;
    (!change.is_script()).then_some(change)
}

/// The initial value of a key: none, a text, a number, a hash, or bytes that are not a valid hash.
fn record(choice: u8) -> Option<Record> {
    let (kind, value): (Kind, &[u8]) = match choice % 6 {
        0 => return None,
        1 => (Kind::String, b"some text"),
        2 => (Kind::String, b"41"),
        3 => (Kind::String, b"0e-2147483647"),
        4 => (Kind::Hash, b"\x01\0\0\0f\x02\0\0\x0041"),
        _ => (Kind::Hash, b"no hash"),
    };
    let version = Version {
        hlc: HlcTime(1),
        node: NodeTag(1),
    };
    let expires_at = (choice > 127).then_some(Millis(NOW.0 + 1_000));
    let value = Bytes::from_static(value);
    Some(Record {
        kind,
        ..Record::value(version, expires_at, value)
    })
}

/// Request and response frames: what was decoded must survive encoding and decoding again.
pub fn wire_frame(input: &[u8]) {
    let mut stream = BytesMut::from(input);
    while let Ok(Some(frame)) = split_frame(&mut stream, 1 << 20) {
        read_frame(&frame);
    }
    read_frame(input);
    let lineage = Lineage::decode(input, HlcTime(1));
    let again = Lineage::decode(&lineage.encode(), HlcTime(1));
    assert_eq!(lineage, again);
    let mut changes = FrameReader::new(input);
    while let Ok(change) = changes.read_own::<Change>() {
        let mut written = Vec::new();
        encode(&change, &mut written);
        assert_eq!(
            FrameReader::new(&written).read_own::<Change>().ok(),
            Some(change)
        );
    }
}

fn read_frame(frame: &[u8]) {
    let mut reader = FrameReader::new(frame);
    drop(reader.read::<RequestHeader<'_>>());
    while let Ok(operation) = reader.read::<Operation<'_>>() {
        let mut written = Vec::new();
        encode(&operation, &mut written);
        let again = FrameReader::new(&written).read::<Operation<'_>>().ok();
        assert_eq!(again, Some(operation));
    }
    let mut reader = FrameReader::new(frame);
    drop(reader.read::<ResponseHeader<'_>>());
    while let Ok(answer) = reader.read::<Answer<'_>>() {
        let mut written = Vec::new();
        encode(&answer, &mut written);
        let again = FrameReader::new(&written).read::<Answer<'_>>().ok();
        assert_eq!(again, Some(answer));
    }
    for from in 0..frame.len().min(4) {
        drop(FrameReader::new(&frame[from..]).read::<Operation<'_>>());
        drop(FrameReader::new(&frame[from..]).read::<Answer<'_>>());
    }
}

/// A causal context from a client, and two states of a mergeable value. The first byte is the length of the first state.
pub fn causal_context(input: &[u8]) {
    let key = ContextKey::new(1, b"key");
    assert_eq!(
        key.open(input).is_some(),
        input.is_empty(),
        "a forged context is accepted"
    );
    let Some((&length, rest)) = input.split_first() else {
        return;
    };
    let (first, second) = rest.split_at(rest.len().min(length.into()));
    for kind in [Kind::Siblings, Kind::Counter] {
        let mut merged = Mergeable::new(kind);
        for state in [first, second] {
            let state = Mergeable::decode(kind, Bytes::copy_from_slice(state));
            state.into_iter().for_each(|state| merged.merge(state));
        }
        merged.drop_expired(NOW);
        let _count = merged.count();
        if kind == Kind::Siblings {
            assert_eq!(
                key.open(&key.sign(merged.seen())).as_ref(),
                Some(merged.seen())
            );
        }
        assert_eq!(Mergeable::of((&merged.to_record()).into()), Some(merged));
    }
}

/// A frame of a native client, served twice by a new node, and a description that a client receives.
pub fn client_frame(input: &[u8]) {
    if let Some(description) = Description::decode(input) {
        assert_eq!(
            Description::decode(&description.encode()),
            Some(description)
        );
    }
    if FrameReader::new(input).read_request().is_err() {
        return;
    }
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let runtime = runtime
        .enable_time()
        .start_paused(true)
        .build()
        .expect("a runtime");
    runtime.block_on(async {
        let (server, frame) = (client_server(), Bytes::copy_from_slice(input));
        for _ in 0..2 {
            let mut out = Vec::new();
            match server.serve(NodeTag::default(), &frame, &mut out) {
                Ok(Some(late)) => out = late.await,
                Ok(None) => {}
                Err(_malformed) => return,
            }
            let mut answers = FrameReader::new(&out[LENGTH_BYTES..]);
            let header: ResponseHeader<'_> = answers.read().expect("a header");
            for _ in 0..header.count {
                answers
                    .read::<Answer<'_>>()
                    .expect("an answer for each operation");
            }
        }
    });
}

/// The server for native clients of a node that is alone in its ring.
fn client_server() -> Arc<dyn PeerService> {
    static SETTINGS: LazyLock<Settings> = LazyLock::new(|| {
        let set = "node=a n=1 partitions=1 max_value_bytes=64KiB ca_file=- cert_file=- key_file=-";
        let sources = Sources {
            set: set.split(' ').map(str::to_owned).collect(),
            ..Sources::default()
        };
        Settings::load(&sources).expect("valid settings").settings
    });
    let (id, tasks) = (&SETTINGS.node, Tasks::inline());
    let params = RingParams {
        cluster: SETTINGS.cluster.clone(),
        partitions: Partitions::new(1).expect("a power of two"),
        n: 1,
    };
    let view = watch::Sender::new(Arc::new(View::new(params, vec![Member::new(id.clone())])));
    let doors = Doors {
        transport: Arc::new(MemoryNetwork::new(tasks.clone(), Duration::ZERO).transport(id.tag())),
        env: Env {
            clock: Arc::new(SystemClock),
            rng: SeededRng::from_seed(0),
            tasks,
            disk: Arc::new(MemoryDisk::default()),
        },
        directory: Arc::new(membership::MemoryDirectory::new(
            id.clone(),
            1,
            view,
            membership::MemoryBoard::default(),
        )),
        certificate_until: watch::Sender::new(None).subscribe(),
        memory_limit: Arc::default(),
        memory: Memory::Complete,
    };
    assemble(&SETTINGS, doors).expect("a node").client_server
}

/// A gossip message from a peer.
pub fn gossip_message(input: &[u8]) {
    let _is_trusted = membership::is_trusted("peer", input);
}

/// The journal of hints on disk: finding entries among damaged bytes, and decoding the hint in an entry.
pub fn journal_entry(input: &[u8]) {
    let (intact, damaged) = quorate::env::count_entries(input);
    assert!(intact + damaged <= input.len() as u64);
    let (key, value) = input.split_at(input.len().min(12));
    let _is_one = handoff::is_hint_entry(key, value);
}

/// A member table, from disk or from a peer; also with a valid checksum put in front.
pub fn member_table(input: &[u8]) {
    let sum = siphasher::sip::SipHasher13::new().hash(input);
    let summed = [&sum.to_le_bytes(), input].concat();
    for bytes in [Cow::Borrowed(input), Cow::Owned(summed)] {
        if let Ok(table) = MemberTable::from_bytes(&bytes, CLUSTER, PARTITIONS) {
            let written = table.to_bytes(CLUSTER, PARTITIONS);
            let again = MemberTable::from_bytes(&written, CLUSTER, PARTITIONS);
            assert!(again.is_ok_and(|again| again == table));
            drop(table.conflicts());
        }
    }
}

/// The name in a certificate, as DER and as text.
pub fn cert_name(input: &[u8]) {
    use quorate::net::Identity;
    let known = Identity::from_certificate(input).ok();
    let named = str::from_utf8(input).ok().and_then(|text| {
        let identity: Identity = text.parse().ok()?;
        assert_eq!(identity.to_string(), text);
        Some(identity)
    });
    for identity in known.into_iter().chain(named) {
        assert_eq!(identity.to_string().parse(), Ok(identity));
    }
}

/// A script, the initial value of its key and its arguments: `choice source \0 argument \0 argument ...`.
pub fn script(input: &[u8]) {
    let Some((&choice, rest)) = input.split_first() else {
        return;
    };
    let mut parts = rest.split(|&byte| byte == 0);
    let source = parts.next().unwrap_or_default();
    let mut words = vec![&b"EVAL"[..], source, b"1", b"key"];
    words.extend(parts.take(100));
    let mut state = State::of(record(choice).as_ref(), NOW);
    let limit = Limit::of_few_steps(SCRIPT_STEPS_MAX);
    let Ok(change) = Change::of_words(&words) else {
        return;
    };
    let reply = change.make(&mut state, context(&limit));
    assert!(
        reply.bytes() <= SCRIPT_REPLY_BYTES_MAX,
        "a reply of {} bytes",
        reply.bytes()
    );
    let held = state.held().map_or_default(|held| held.value.len());
    assert!(held <= VALUE_BYTES_MAX, "a value of {held} bytes");
}

/// A pattern and a text; the first byte is the length of the pattern.
pub fn glob(input: &[u8]) {
    let Some((&length, rest)) = input.split_first() else {
        return;
    };
    let (pattern, text) = rest.split_at(rest.len().min(length.into()));
    // `None`: the pattern is too long and was refused.
    let matches = |pattern: &[u8], text: &[u8]| {
        let compiled = Pattern::new(pattern).ok()?;
        let mut steps = 0;
        let is_match = compiled.matches_counted(text, &mut steps);
        assert!(steps <= compiled.steps_max(text.len()), "too many steps");
        Some(is_match)
    };
    let _is_match = matches(pattern, text);
    assert_eq!(matches(b"*", text), Some(true));
    let escaped: Vec<u8> = text.iter().flat_map(|&byte| [b'\\', byte]).collect();
    assert_ne!(
        matches(&escaped, text),
        Some(false),
        "a text does not match itself"
    );
    let within = [b"*", &escaped[..], b"*"].concat();
    assert_ne!(matches(&within, &[pattern, text].concat()), Some(false));
}

fn context(limit: &Limit) -> Context<'_> {
    Context {
        now: NOW,
        lead: quorate::model::Lead::NONE,
        database: Database::default(),
        value_bytes_max: VALUE_BYTES_MAX,
        bounds: &quorate::command::Bounds::PLAIN,
        seed: 0,
        limit,
    }
}

/// Small limits, so that inputs reach them.
const LIMITS: Limits = Limits {
    value_bytes_max: 1_000,
    request_bytes_max: 4_000,
    args_max: 64,
};
/// Redis's limit for an inline command.
const INLINE_BYTES_MAX: usize = 64 * 1024;
const VALUE_BYTES_MAX: usize = 64 * 1024;
const NOW: Millis = Millis(1_700_000_000_000);
const COMMANDS_MAX: usize = 64;
const CLUSTER: &str = "blue";
const PARTITIONS: u32 = 64;
/// Far less than the limit of a node. With 100,000 steps the fuzzer spent nearly all its time in endless loops, at a hundred
/// inputs per second.
const SCRIPT_STEPS_MAX: u64 = 1_000;
/// The largest reply of a script.
const SCRIPT_REPLY_BYTES_MAX: usize = 64 << 20;
