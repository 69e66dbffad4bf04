//! Draws what the clients of a round send.

use std::cell::Cell;

use quorate::command::{CommandKind, script_name};
use quorate::env::SeededRng;
use quorate::model::{LARGE_COLLECTION_BYTES, Millis};

use super::commands::{Arguments, Row, TYPES, Table};
use super::history::{Call, Request};
use super::model::{Words, parse};

/// Which commands race.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mix {
    /// Only `SET`, `DEL`, `INCR`, `GET` and `SET NX`, on one key, one at a time.
    Dense,
    /// All commands that name one key, on one key, also in pipelines.
    OneKey,
    /// All commands on up to three keys, also in pipelines, transactions and scripts.
    Everything,
    /// The same on values that are so large that they stay on their homes, and change by differences.
    Large,
    /// The same, and some pipelines are so long that they become transactions. Half of the rounds have large values.
    Pipelined,
    /// Short pipelines of plain commands on three strings, which mostly take pins.
    Batches,
}

impl Mix {
    pub const ALL: [Self; 6] = [
        Self::Dense,
        Self::OneKey,
        Self::Everything,
        Self::Large,
        Self::Pipelined,
        Self::Batches,
    ];
}

/// The requests of a round.
pub struct Round<'a> {
    pub table: &'a Table,
    pub keys: Vec<String>,
    pub now: Millis,
    /// Sent before the race, one at a time.
    pub setup: Vec<Request>,
    /// The pipelines of each client.
    pub programs: Vec<Vec<Vec<Request>>>,
    /// All clients read the keys a few times before the race, so that their nodes hold leases.
    pub is_warmed: bool,
}

impl<'a> Round<'a> {
    /// Draws a round on keys whose names begin with `prefix`. `now` is roughly the time of the servers.
    pub fn draw(table: &'a Table, mix: Mix, prefix: &str, now: Millis, rng: &SeededRng) -> Self {
        let is_pipelined = mix == Mix::Pipelined;
        let is_large = mix == Mix::Large || (is_pipelined && rng.fraction() < 0.5);
        let mix = if is_large || is_pipelined {
            Mix::Everything
        } else {
            mix
        };
        let mut draw = Draw {
            table,
            mix,
            rng,
            now,
            keys: vec![format!("{prefix}a")],
            value_type: 0,
            unique: Cell::new(0),
            is_large,
        };
        if mix == Mix::Everything {
            let more = ["b", "c"].iter().take(*draw.one_of(&[0, 1, 1, 1, 2]));
            draw.keys.extend(more.map(|key| format!("{prefix}{key}")));
        }
        if mix == Mix::Batches {
            draw.keys
                .extend(["b", "c"].map(|key| format!("{prefix}{key}")));
        } else if mix != Mix::Dense && draw.below(3) > 0 {
            // Streams are the last type.
            draw.value_type = draw.below(TYPES.len() - usize::from(!table.has("XADD")));
        }
        let program = |client| {
            if is_pipelined && client == 0 {
                vec![(0..8).map(|_| draw.request()).collect()]
            } else {
                (0..2 + draw.below(3)).flat_map(|_| draw.turn()).collect()
            }
        };
        Self {
            setup: draw
                .setup()
                .into_iter()
                .chain(draw.padding().take_while(|_| is_large))
                .collect(),
            programs: (0..3 + draw.below(3)).map(program).collect(),
            is_warmed: draw.below(2) == 0,
            table,
            keys: draw.keys,
            now,
        }
    }

    /// How many clients race.
    pub const fn clients(&self) -> usize {
        self.programs.len()
    }
}

struct Draw<'a> {
    table: &'a Table,
    mix: Mix,
    rng: &'a SeededRng,
    now: Millis,
    keys: Vec<String>,
    /// Most commands are for this one of [`TYPES`]. Otherwise nearly all would reply `WRONGTYPE`.
    value_type: usize,
    unique: Cell<u64>,
    is_large: bool,
}

impl Draw<'_> {
    fn setup(&self) -> Vec<Request> {
        let templates = [TYPES[self.value_type].1, "EXPIRE $k $ts"];
        let most = if self.mix == Mix::Dense { 1 } else { 2 };
        let of_key = |key| {
            let templates = templates.iter().take(self.below(most + 1));
            templates.map(move |template| Request::plain(self.fill(template, key)))
        };
        self.keys.chunks(1).flat_map(of_key).collect()
    }

    /// Makes the first two values large. They have few entries, and are small again without one of the long ones.
    fn padding(&self) -> impl Iterator<Item = Request> {
        let template = [
            "APPEND $k $x$y",
            "HSET $k x $x y $y",
            "RPUSH $k $x $y",
            "SADD $k $x $y",
            "ZADD $k 2 $x 9 $y",
            "PFADD $k $many",
            "XADD $k 0-1 x $x y $y",
        ][self.value_type];
        let long = |letter: &str| letter.repeat(LARGE_COLLECTION_BYTES / 2);
        let template = template.replace("$x", &long("x")).replace("$y", &long("y"));
        let template = match template.strip_suffix(" $many") {
            Some(start) => (0..2_500).fold(start.to_owned(), |all, number| {
                all + " e" + &number.to_string()
            }),
            None => template,
        };
        self.keys
            .chunks(1)
            .take(2)
            .map(move |key| Request::plain(self.fill(&template, key)))
    }

    /// One pipeline, or the two of a transaction with `WATCH`.
    fn turn(&self) -> Vec<Vec<Request>> {
        match (self.mix, self.below(8)) {
            (Mix::Batches, kind) => vec![self.batch(BATCHES[kind])],
            // To Redis, `PFCOUNT` is a write, and a change of a consumer group is none.
            (Mix::Everything, 0)
                if !["hyperloglog", "stream"].contains(&TYPES[self.value_type].0) =>
            {
                let mut keys = self.shuffled_keys();
                keys.truncate(1 + self.below(2));
                vec![vec![Request::Watch(keys)], vec![self.transaction()]]
            }
            (Mix::Everything | Mix::OneKey, 1 | 2) => {
                vec![(0..2 + self.below(2)).map(|_| self.request()).collect()]
            }
            _ => vec![vec![self.request()]],
        }
    }

    /// A pipeline of some of these commands. They go through the keys in turn.
    fn batch(&self, templates: &[&str]) -> Vec<Request> {
        let mut keys = self.shuffled_keys();
        let mut call = || {
            keys.rotate_left(1);
            Call::plain(self.fill(self.one_of::<&str>(templates), &keys))
        };
        let calls = Vec::from_iter((0..=self.below(4)).map(|_| call()));
        if self.below(5) == 0 {
            vec![Request::Exec(calls)]
        } else {
            calls.into_iter().map(Request::One).collect()
        }
    }

    fn request(&self) -> Request {
        if self.mix == Mix::Everything && self.below(6) == 0 {
            self.transaction()
        } else {
            Request::One(self.call())
        }
    }

    fn transaction(&self) -> Request {
        // Transactions that only read, or only overwrite, take other paths than the rest.
        let of_each_key = |template| {
            let keys = self.keys.chunks(1);
            Vec::from_iter(keys.map(|key| Call::plain(self.fill(template, key))))
        };
        Request::Exec(match (self.value_type, self.below(5)) {
            (0, 0) => of_each_key("GET $k"),
            (0, 1) => of_each_key("SET $k $v"),
            _ => (0..=self.below(3)).map(|_| self.call()).collect(),
        })
    }

    fn call(&self) -> Call {
        match (self.mix, self.below(12)) {
            (Mix::Everything, 0) => self.in_script(self.command()),
            (Mix::Everything, 1) if self.value_type == 0 => {
                let (source, arguments) = self.one_of(SCRIPTS);
                let mut words = vec!["EVAL".to_owned(), (*source).to_owned()];
                words.extend(self.fill(arguments, &self.shuffled_keys()));
                Call::plain(words)
            }
            _ => Call::plain(self.command()),
        }
    }

    /// A script that runs a command. It declares all its keys, or only some.
    fn in_script(&self, meant: Words) -> Call {
        let is_read =
            !CommandKind::of(meant[0].as_bytes()).unwrap().is_write() && meant[0] != "PFCOUNT";
        let suffix = self.one_of(if is_read { &["", "_RO"] } else { &[""] });
        let mut sent = match self.below(2) {
            0 => vec![format!("EVAL{suffix}"), RELAY.to_owned()],
            _ => vec![format!("EVALSHA{suffix}"), script_name(RELAY.as_bytes())],
        };
        let keys = self.keys.iter().filter(|key| meant.contains(key));
        let declared: Words = keys.filter(|_| self.below(4) > 0).cloned().collect();
        sent.push(declared.len().to_string());
        sent.extend(declared.into_iter().chain(meant.clone()));
        Call { sent, meant }
    }

    fn command(&self) -> Words {
        loop {
            let template = self.template();
            let words = self.fill(template, &self.shuffled_keys());
            let is_wanted = self.mix == Mix::Everything || template.matches("$k").count() == 1;
            // Some commands refuse the same key twice.
            // On long strings, `LCS` takes a second.
            if is_wanted && !(self.is_large && words[0] == "LCS") && parse(&words).is_some() {
                return words;
            }
        }
    }

    fn template(&self) -> &str {
        if self.mix == Mix::Dense {
            return self.one_of::<&str>(DENSE);
        }
        match (self.value_type, self.below(20)) {
            (0, 0..9) | (_, 0) => self.one_of::<&str>(DENSE),
            (_, 9..13) => self.one_of::<&str>(LIFETIMES),
            (_, 1..3) => TYPES[self.value_type].1,
            (6, 3..7) => "XADD $k 1-* f $v",
            (6, 7..9) if self.table.has("XREADGROUP") => {
                "XREADGROUP GROUP g $n COUNT 1 STREAMS $k >"
            }
            (_, choice) => {
                let wanted = (choice < 18).then_some(self.value_type);
                let rows = self.table.0.iter().filter(|row| row.value_type == wanted);
                let row: &Row = self.one_of::<&Row>(&rows.collect::<Vec<_>>());
                self.one_of(&row.templates).as_str()
            }
        }
    }

    fn fill(&self, template: &str, keys: &[String]) -> Words {
        let arguments = Arguments {
            keys,
            small: &|| 1 + self.rng.next_u64() % 3,
            unique: &|| self.unique.replace(self.unique.get() + 1) + 1,
            now: self.now,
        };
        arguments.fill(template)
    }

    fn shuffled_keys(&self) -> Vec<String> {
        let mut keys = self.keys.clone();
        keys.sort_by_cached_key(|_| self.rng.next_u64());
        keys
    }

    fn one_of<'a, T>(&self, all: &'a [T]) -> &'a T {
        &all[self.below(all.len())]
    }

    fn below(&self, bound: usize) -> usize {
        usize::try_from(self.rng.next_u64() % bound as u64).unwrap()
    }
}

const DENSE: &[&str] = &[
    "SET $k $v",
    "SET $k $v",
    "SET $k $v",
    "GET $k",
    "GET $k",
    "INCR $k",
    "INCR $k",
    "DEL $k",
    "SET $k $v NX",
];
const BATCHES: [&[&str]; 8] = [
    &["SET $k $v"],
    &["SET $k $v", "MSET $k $v $k $v", "MSET $k $v $k $v $k $v"],
    &["GET $k"],
    &["GET $k", "MGET $k $k", "MGET $k $k $k"],
    &["GET $k", "MGET $k $k $k", "EXISTS $k $k"],
    &["SET $k $v", "GET $k"],
    &["INCR $k"],
    &[
        "SET $k $v",
        "GET $k",
        "INCR $k",
        "DEL $k $k",
        "MGET $k $k",
        "SET $k $v EX $ts",
    ],
];
const LIFETIMES: &[&str] = &[
    "EXPIRE $k $ts",
    "EXPIRE $k $ts",
    "PERSIST $k",
    "TTL $k",
    "DEL $k",
];

/// Runs its arguments as a command.
pub(super) const RELAY: &str = "return redis.call(unpack(ARGV))";
/// Scripts with their arguments. They reply nil if they write nothing.
const SCRIPTS: &[(&str, &str)] = &[
    (
        "if redis.call('get',KEYS[1]) then return redis.call('del',KEYS[1]) end",
        "1 $k",
    ),
    (
        "local n=redis.call('incr',KEYS[1]) if n==1 then redis.call('expire',KEYS[1],ARGV[1]) end return n",
        "1 $k $ts",
    ),
    (
        "redis.call('publish','raced','') return redis.call('incr',KEYS[1])",
        "1 $k",
    ),
    (
        "local v=redis.call('get',KEYS[1]) if v then redis.call('set',KEYS[2],ARGV[1]) end return v",
        "2 $k $k $v",
    ),
    (
        "return {redis.call('getset',KEYS[1],ARGV[2]),redis.call('getset',ARGV[1],ARGV[3])}",
        "1 $k $k $v $v",
    ),
];
