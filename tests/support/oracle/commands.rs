//! Finds arguments for every command of the command table that has keys.
//!
//! Each command is tried with each of [`SHAPES`], and is raced with those that make sense for it. So a new command is
//! covered without a change here. If no shape fits, every race fails and names the command.

use std::sync::LazyLock;

use quorate::command::{CommandFacts, commands, keys_in};
use quorate::model::Millis;
use quorate::resp::{KeptRequest, Reply};

use super::model::{Model, TTL_STEP_S, Words, is_random, parse, split};

/// The commands to draw from.
pub struct Table(pub Vec<Row>);

#[derive(Clone)]
pub struct Row {
    /// In upper case.
    pub name: String,
    /// The type of value that it works on, as a position in [`TYPES`]. `None`: any.
    pub value_type: Option<usize>,
    /// The name with each shape that fits.
    pub templates: Vec<String>,
}

/// The words for the placeholders of templates.
pub struct Arguments<'a> {
    /// For `$k`, in turn.
    pub keys: &'a [String],
    /// For `$n`, from 1 to 3: a field, member, score, position or count.
    pub small: &'a dyn Fn() -> u64,
    /// Another number each time: for the value `$v`, the TTLs `$ts` and `$tms`, and the deadlines `$tas` and `$tams`.
    pub unique: &'a dyn Fn() -> u64,
    pub now: Millis,
}

impl Table {
    /// The commands whose names, in upper case, are wanted.
    pub fn of(is_wanted: impl Fn(&str) -> bool) -> Self {
        static ALL: LazyLock<Vec<Row>> =
            LazyLock::new(|| commands().filter(|of| has_keys(of)).map(row).collect());
        Self(Vec::from_iter(
            ALL.iter().filter(|row| is_wanted(&row.name)).cloned(),
        ))
    }

    /// Each form of each command, and the place of its type in [`TYPES`]; `None`: any.
    #[allow(
        clippy::allow_attributes,
        dead_code,
        reason = "only the simulator uses it"
    )]
    pub fn templates(&self) -> impl Iterator<Item = (&str, Option<usize>)> {
        self.0.iter().flat_map(|row| {
            row.templates
                .iter()
                .map(|template| (template.as_str(), row.value_type))
        })
    }

    pub fn has(&self, name: &str) -> bool {
        self.0.iter().any(|row| row.name == name)
    }
}

impl Arguments<'_> {
    pub fn fill(&self, template: &str) -> Words {
        let mut keys = self.keys.iter().cycle();
        let seconds = || (self.unique)() * TTL_STEP_S;
        let words = template.split(' ').map(|word| match word {
            "$k" => keys.next().unwrap().clone(),
            "$n" => (self.small)().to_string(),
            "$v" => ((self.unique)() * 100).to_string(),
            "$ts" => seconds().to_string(),
            "$tms" => (seconds() * 1_000).to_string(),
            "$tas" => (self.now.0 / 1_000 + seconds()).to_string(),
            "$tams" => (self.now.0 + seconds() * 1_000).to_string(),
            word => word.to_owned(),
        });
        words.collect()
    }
}

fn has_keys(facts: &CommandFacts) -> bool {
    let is_keyed =
        facts.first_key > 0 || facts.flags.contains(&"movablekeys") || facts.group == "stream";
    // The "keys" of sharded pub/sub are channels.
    is_keyed && facts.group != "pubsub" && !WRAPPERS.contains(&facts.name)
}

fn row(facts: &CommandFacts) -> Row {
    let name = facts.name.to_ascii_uppercase();
    let group = match facts.group {
        "bitmap" => "string",
        "geo" => "sorted_set",
        group => group,
    };
    let value_type = TYPES.iter().position(|(name, _)| *name == group);
    let shapes = if name.ends_with("SCAN") {
        // Only a server knows other cursors.
        &["$k 0"]
    } else if facts.flags.contains(&"blocking") {
        BLOCKING_SHAPES
    } else if is_random(&name) {
        // One entry or all: there are too many ways to choose some.
        &["$k", "$k $v"]
    } else {
        SHAPES
    };
    let templates = shapes.iter().map(|shape| format!("{name} {shape}"));
    let filler = TYPES[value_type.unwrap_or(0)].1;
    let forms = STREAM_FORMS.iter().chain(OWN_FORMS);
    let own = Vec::from_iter(forms.filter(|form| form.split(' ').next() == Some(&name)));
    let templates: Vec<_> = if group == "stream" || !own.is_empty() {
        own.into_iter().map(|form| (*form).to_owned()).collect()
    } else {
        templates
            .filter(|template| is_well_formed(template) && is_useful(template, filler))
            .collect()
    };
    assert!(
        !templates.is_empty(),
        "{name} cannot be raced: add its arguments to SHAPES in {}",
        file!()
    );
    Row {
        name,
        value_type,
        templates,
    }
}

fn example(template: &str, small: u64, unique: u64) -> Words {
    let arguments = Arguments {
        keys: &split(KEYS),
        small: &|| small,
        unique: &|| unique,
        now: NOW,
    };
    arguments.fill(template)
}

/// Whether the command takes the keys of a template as keys, and its options as options.
fn is_well_formed(template: &str) -> bool {
    let parses = (1..=3).all(|small| {
        let words = example(template, small, 1);
        let keys = template.split(' ').zip(&words).filter(|of| of.0 == "$k");
        let keys: Vec<_> = keys.map(|(_, key)| key.as_bytes()).collect();
        let request = KeptRequest::of_words(&words);
        keys_in(request.args()).is_ok_and(|found| found == keys) && parse(&words).is_some()
    });
    let is_option = |word: &str| !word.starts_with('$') && word.parse::<i64>().is_err();
    let words = template.split(' ').enumerate().skip(1);
    let mut options = words.filter(|(_, word)| is_option(word));
    parses
        && options.all(|(place, _)| {
            let mut misspelt = example(template, 1, 1);
            misspelt[place].insert(0, '?');
            parse(&misspelt).is_none()
        })
}

/// Whether a template works on some value, and sets a TTL if and only if it has a placeholder for one, in the right unit.
fn is_useful(template: &str, filler: &str) -> bool {
    let (mut works, mut ttls) = (false, Vec::new());
    for before in [&[][..], &[filler], &[filler, "EXPIRE $k $ts"]] {
        let mut model = Model::new(&split(KEYS), NOW);
        for template in before {
            model.run(&example(template, 1, 1), 0);
        }
        works |= !matches!(model.run(&example(template, 1, 2), 0), Reply::Error(_));
        ttls.push(model.run(&split("PTTL a"), 0));
        if let Reply::Array(fields) = model.run(&split("HPTTL a FIELDS 1 1"), 0) {
            ttls.extend(fields);
        }
    }
    let step = i64::try_from(TTL_STEP_S * 1_000).unwrap();
    let expected = [-2, -1, step, 2 * step].map(Reply::Integer);
    works
        && ttls.iter().all(|ttl| expected.contains(ttl))
        && ttls.contains(&Reply::Integer(2 * step)) == template.contains("$t")
}

/// The groups of the command table that are types of values, each with a command that creates such a value.
pub const TYPES: [(&str, &str); 7] = [
    ("string", "SET $k $v"),
    ("hash", "HSET $k $n $v $n $v"),
    ("list", "RPUSH $k $n $v $n"),
    ("set", "SADD $k $n $n"),
    ("sorted_set", "ZADD $k $n $n $n $n"),
    ("hyperloglog", "PFADD $k $n $v"),
    ("stream", "XGROUP CREATE $k g 0 MKSTREAM"),
];
/// `workload` puts these around other commands.
const WRAPPERS: [&str; 5] = ["watch", "eval", "eval_ro", "evalsha", "evalsha_ro"];
const KEYS: &str = "a b c";
const NOW: Millis = Millis(1_800_000_000_000);

/// No two commands on streams have the same shape. No reply here depends on the time.
const STREAM_FORMS: &[&str] = &[
    "XADD $k 1-* f $v",
    "XADD $k NOMKSTREAM MAXLEN ~ $v 2-* f $v",
    "XTRIM $k MAXLEN $n",
    "XDEL $k 1-0 1-2",
    "XLEN $k",
    "XRANGE $k - + COUNT $n",
    "XREVRANGE $k + - COUNT $n",
    "XSETID $k 1-2",
    "XREAD COUNT $n STREAMS $k 1-0",
    "XREAD COUNT $n BLOCK 10 STREAMS $k $k 1-1 1-0",
    "XGROUP CREATE $k g $",
    "XGROUP SETID $k g 0",
    "XGROUP CREATECONSUMER $k g $n",
    "XGROUP DELCONSUMER $k g $n",
    "XGROUP DESTROY $k g",
    "XREADGROUP GROUP g $n COUNT $n STREAMS $k 0",
    "XREADGROUP GROUP g $n COUNT 1 STREAMS $k $k > >",
    "XREADGROUP GROUP g waiter COUNT 1 BLOCK 10 STREAMS $k >",
    "XACK $k g 1-0 1-1",
    "XPENDING $k g",
    "XCLAIM $k g $n 0 1-0 1-1",
    "XAUTOCLAIM $k g $n 0 0 COUNT $n",
    "XINFO GROUPS $k",
];

/// The forms of other commands whose shapes no second command has.
const OWN_FORMS: &[&str] = &[
    "GEOADD $k $n $n $n",
    "GEOADD $k NX $n $n $n",
    "GEODIST $k $n $n km",
    "GEOHASH $k $n",
    "GEOPOS $k $n",
    "GEOSEARCH $k FROMLONLAT $n $n BYRADIUS 200 km WITHDIST",
    "GEOSEARCHSTORE $k $k FROMLONLAT $n $n BYBOX 300 300 km",
    "GEORADIUS $k $n $n 200 km STORE $k",
    "GEORADIUS_RO $k $n $n 200 km",
    "GEORADIUSBYMEMBER $k $n 1 m STORE $k",
    "GEORADIUSBYMEMBER_RO $k $n 1 m",
    "MOVE $k $n",
    // A string, a hash and a list, whose checksums happen to be text.
    "RESTORE $k 0 \0\x049572\x06\0w}->ZPuW",
    "RESTORE $k 0 \x04\x01\x011\x0522794\x06\0pFmonIvu REPLACE",
    "RESTORE $k $tms \x01\x02\x011\x046565\x06\0O-)r2:), REPLACE",
    "RESTORE $k $tams \0\x049572\x06\0w}->ZPuW REPLACE ABSTTL",
    "SORT $k DESC",
    "SORT $k ALPHA LIMIT 0 $n STORE $k",
    "SORT_RO $k ALPHA",
];

/// These wait for about as long as a push takes.
const BLOCKING_SHAPES: &[&str] = &[
    "$k 0.01",
    "$k $k 0.01",
    "$k $k LEFT RIGHT 0.01",
    "0.01 2 $k $k LEFT",
    "0.01 2 $k $k MIN",
];

/// See [`Arguments`] for the placeholders.
const SHAPES: &[&str] = &[
    "$k",
    "$k 0",
    "$k 1",
    "$k $n",
    "$k $v",
    "$k $n 1",
    "$k $n $n",
    "$k $n $v",
    "$k 0 -1",
    "$k 0 -1 WITHSCORES",
    "$k - +",
    "$k + -",
    "$k $v NX",
    "$k $v XX",
    "$k $v GET",
    "$k $v KEEPTTL",
    "$k $v EX $ts",
    "$k $v NX PX $tms",
    "$k $ts",
    "$k $ts NX",
    "$k $ts GT",
    "$k $tms",
    "$k $tms XX",
    "$k $tas",
    "$k $tas LT",
    "$k $tams",
    "$k $ts $v",
    "$k $tms $v",
    "$k EX $ts",
    "$k PERSIST",
    "$k IFNE $v",
    "$k NX $n $n",
    "$k BEFORE $n $v",
    "$k GET u8 $n",
    "$k INCRBY u8 0 $n",
    "$k FIELDS 1 $n",
    "$k FIELDS 1 $n $v",
    "$k $ts FIELDS 1 $n",
    "$k $tms FIELDS 1 $n",
    "$k $tas FIELDS 1 $n",
    "$k $tams FIELDS 1 $n",
    "$k EX $ts FIELDS 1 $n",
    "$k EX $ts FIELDS 1 $n $v",
    "$k $k",
    "$k $k $k",
    "$k $k $n",
    "$k $k 0 -1",
    "$k $k REPLACE",
    "$k $k LEFT RIGHT",
    "$k $v $k $v",
    "$k 2 $k $k",
    "2 $k $k",
    "2 $k $k LEFT",
    "2 $k $k MIN",
    "2 $k $k WITHSCORES",
    "2 $k $v $k $v EX $ts",
    "OR $k $k $k",
];
