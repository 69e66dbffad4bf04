//! What commands do when they run one after the other.
//!
//! This is Quorate's own evaluator, without a store, a network or a running clock. The same races against redis-server show
//! that it gives the replies of Redis.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;
use quorate::command::{
    self, Command, CommandKind, Context, Host, Limit, MultiKeyCommand, Part, State, States,
};
use quorate::model::{ChannelKind, Database, Millis};
use quorate::resp::{KeptRequest, Reply};

/// A command as it is sent.
pub type Words = Vec<String>;

/// Some keys with their values.
#[derive(Clone)]
pub struct Model {
    states: States,
    now: Millis,
}

impl Model {
    /// None of the keys exists.
    pub fn new(keys: &[String], now: Millis) -> Self {
        let mut states = States::new(Database::default());
        for key in keys {
            states.add(Bytes::from(key.clone()), None, None, now);
        }
        // `MOVE` finds keys in other databases.
        states.set_source(Arc::new(|_| Some(State::default())), keys.iter());
        Self { states, now }
    }

    /// Runs a valid command. `seed` decides what a command such as `SPOP` chooses.
    pub fn run<W: AsRef<[u8]> + Debug>(&mut self, words: &[W], seed: u64) -> Reply {
        let context = Context {
            now: self.now,
            lead: quorate::model::Lead::NONE,
            database: Database::default(),
            value_bytes_max: VALUE_BYTES_MAX,
            bounds: &command::Bounds::PLAIN,
            seed,
            limit: &Limit::of_steps(),
        };
        let command = parse(words).unwrap_or_else(|| panic!("{words:?} is not valid"));
        // A script that publishes is incomplete until its receivers are counted. Nobody subscribes in a race.
        let mut host = Host::default();
        let channel = (ChannelKind::Channel, Bytes::from_static(b"raced"));
        host.receivers.insert(channel, 0);
        in_resp2(command.apply_in(&mut self.states, &mut host, context))
    }

    /// Everything that clients can see of a key. `None`: it does not exist.
    pub fn contents(&mut self, key: &str) -> Option<String> {
        let kind = self.run(&split(&format!("TYPE {key}")), 0);
        if kind == Reply::Simple("none".to_owned()) {
            return None;
        }
        let mut reads = reads_of(key, &kind);
        if show(&kind) == "stream" {
            // Later replies also depend on its last ID, and on what each group and consumer has got.
            reads.push(split(&format!("XINFO STREAM {key} FULL COUNT 0")));
        }
        let replies = Vec::from_iter(reads.iter().map(|words| show(&self.run(words, 0))));
        Some(format!("{} {}", show(&kind), replies.join(" ")))
    }
}

/// The commands that read the value and the TTLs of a key, given the reply to `TYPE`.
pub fn reads_of(key: &str, kind: &Reply) -> Vec<Words> {
    let reads: &[&str] = match show(kind).as_str() {
        "hash" => &["HGETALL $k", "HPTTL $k FIELDS 3 1 2 3"],
        "list" => &["LRANGE $k 0 -1"],
        "set" => &["SMEMBERS $k"],
        "stream" => &["XRANGE $k - +", "XPENDING $k g"],
        "zset" => &["ZRANGE $k 0 -1 WITHSCORES"],
        _ => &["GET $k"],
    };
    let reads = reads.iter().chain(&["PTTL $k"]);
    reads.map(|read| split(&read.replace("$k", key))).collect()
}

pub fn split(line: &str) -> Words {
    line.split(' ').map(str::to_owned).collect()
}

/// `None`: it is not a valid command on keys.
pub fn parse<W: AsRef<[u8]>>(words: &[W]) -> Option<MultiKeyCommand> {
    match Command::parse(KeptRequest::of_words(words).args()).ok()? {
        Command::Data(_, command) => command.multi_key(),
        Command::Fill(..) | Command::Ring(..) | Command::Session(..) | Command::Server(..) => None,
    }
}

/// Whether the command with this name chooses entries at random.
pub fn is_random(name: &str) -> bool {
    name == "SPOP" || name.contains("RAND")
}

/// Whether two replies to the command with this name mean the same.
pub fn is_alike(name: &str, expected: &Reply, got: &Reply) -> bool {
    match (expected, got) {
        (Reply::Error(expected), Reply::Error(got)) => {
            expected.split(' ').next() == got.split(' ').next()
        }
        (Reply::Integer(expected), Reply::Integer(got)) if *expected > 0 && *got > 0 => {
            let apart_max = match name.trim_prefix('H') {
                "TTL" | "EXPIRETIME" => TTL_STEP_S / 2,
                "PTTL" | "PEXPIRETIME" => TTL_STEP_S * 500,
                // A script rounds numbers to 53 bits.
                _ => expected.unsigned_abs() >> 53,
            };
            expected.abs_diff(*got) <= apart_max
        }
        (Reply::Array(expected), Reply::Array(got)) => {
            let (mut expected, mut got) = (expected.clone(), got.clone());
            if name == "XINFO" && expected.len() == 12 && got.len() == 12 {
                // A consumer counts from the moment that it begins to wait, which is before its read takes effect.
                expected[3] = got[3].clone();
            }
            let group = CommandKind::of(name.as_bytes()).map(|kind| kind.facts().group);
            if is_random(name) || (group == Some("set") && name != "SMISMEMBER") {
                expected.sort_by_key(show);
                got.sort_by_key(show);
            }
            let mut pairs = expected.iter().zip(&got);
            expected.len() == got.len() && pairs.all(|(one, other)| is_alike(name, one, other))
        }
        // Servers encode the same value in different ways.
        (Reply::Bulk(expected), Reply::Bulk(got)) if name == "DUMP" => {
            let [expected, got] = [expected, got].map(|payload| reads_of_payload(payload));
            let mut pairs = expected.iter().zip(&got);
            pairs.all(|((name, one), (_, other))| is_alike(name, one, other))
        }
        // Redis keeps the last count in the header of a HyperLogLog.
        (Reply::Bulk(expected), Reply::Bulk(got)) if expected.starts_with(b"HYLL") => {
            expected.get(16..) == got.get(16..)
        }
        _ => expected == got,
    }
}

/// Restores a payload. Returns the names and the replies of the commands that read its type and its value.
fn reads_of_payload(payload: &[u8]) -> Vec<(String, Reply)> {
    let mut model = Model::new(&split("k"), Millis(0));
    let restored = model.run(&[&b"RESTORE"[..], b"k", b"0", payload], 0);
    let kind = model.run(&split("TYPE k"), 0);
    let reads = reads_of("k", &kind).into_iter();
    let replies = reads.map(|words| (words[0].clone(), model.run(&words, 0)));
    let first = [("RESTORE".to_owned(), restored), ("TYPE".to_owned(), kind)];
    first.into_iter().chain(replies).collect()
}

pub fn show(reply: &Reply) -> String {
    match reply {
        Reply::Simple(text) => text.clone(),
        Reply::Error(text) => format!("-{text}"),
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => format!("\"{}\"", bytes.escape_ascii()),
        Reply::Null => "nil".to_owned(),
        Reply::Double(number) => number.to_string(),
        Reply::Boolean(is) => is.to_string(),
        Reply::Array(all) => format!("[{}]", Vec::from_iter(all.iter().map(show)).join(" ")),
    }
}

fn in_resp2(reply: command::Reply) -> Reply {
    use command::Reply as Given;
    let bulk = |bytes: &[u8]| Reply::Bulk(bytes.to_vec());
    match reply {
        Given::Nil | Given::NoArray => Reply::Null,
        Given::Ok => Reply::Simple("OK".to_owned()),
        Given::Integer(number) => Reply::Integer(number),
        Given::Bulk(bytes) => bulk(&bytes),
        Given::Decimal(text) => bulk(text.as_bytes()),
        Given::Status(text) => Reply::Simple(text),
        Given::Error(text) => Reply::Error(text),
        Given::Array(all) => Reply::Array(all.into_iter().map(in_resp2).collect()),
        Given::Map(pairs) => {
            let both = pairs.iter().flat_map(|(name, value)| [name, value]);
            Reply::Array(both.map(|bytes| bulk(bytes)).collect())
        }
        Given::Named(all) => {
            let both = all
                .into_iter()
                .flat_map(|(name, of)| [bulk(name.as_bytes()), in_resp2(of)]);
            Reply::Array(both.collect())
        }
        Given::Entries(shown) => {
            let parts = shown.parts(false).filter_map(|part| match part {
                Part::Pair => None,
                Part::Bytes(bytes) => Some(bulk(bytes)),
                Part::Score(text) | Part::Text(text) => Some(bulk(text.as_bytes())),
            });
            Reply::Array(parts.collect())
        }
        Given::StreamEntries(_) | Given::Streams(_) | Given::Rows(_) => {
            in_resp2(reply.with_entries_decoded())
        }
        other => panic!("the model does not know how {other:?} is sent"),
    }
}

/// All TTLs are different multiples of this. So nothing expires, and each TTL shows which command has set it.
pub const TTL_STEP_S: u64 = 100_000;
const VALUE_BYTES_MAX: usize = 1 << 16;
