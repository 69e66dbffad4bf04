//! Each command with keys, on a value and on one a hundred times as large.
//!
//! Its forms come from the command table, as for the oracle. Each of its keys is the large one in turn. It runs through a home,
//! another member and a proxy: alone, in a transaction with a second key, and in scripts with and without that.

use std::cell::Cell;
use std::collections::BTreeSet;

use quorate::env::Clock;

use super::{Cost, is_error, repeated};
use crate::bystanders::with_ring;
use crate::deployed::Deployed;
use support::oracle::Table;

/// The beginning of a form, the numbers of the keys whose size counts, and why. Forms that reply with the value need no entry.
const EXCEPTIONS: &[(&str, &[usize], &str)] = &[
    ("RENAME", &[0], "the value moves to other homes"),
    ("COPY", &[0], "the value moves to other homes"),
    ("MOVE", &[0], "the value moves to other homes"),
    (
        "LTRIM $k $n",
        &[0],
        "Redis is linear in what it removes too",
    ),
    (
        "ZREMRANGEBYRANK $k 0 -1",
        &[0],
        "Redis is linear in what it removes too",
    ),
    (
        "ZREMRANGEBYLEX $k - +",
        &[0],
        "Redis is linear in what it removes too",
    ),
    (
        "PFMERGE",
        &[0, 1, 2],
        "Redis reads all 12 kB of registers too",
    ),
    (
        "PFCOUNT $k $k",
        &[0, 1, 2],
        "Redis reads all 12 kB of registers too",
    ),
    (
        "XTRIM $k MAXLEN",
        &[0],
        "Redis is linear in what it removes too",
    ),
    (
        "XADD $k NOMKSTREAM MAXLEN",
        &[0],
        "Redis is linear in what it removes too",
    ),
    (
        "XGROUP DESTROY",
        &[0],
        "Redis is linear in what it removes too",
    ),
    ("BITOP", &[1, 2], "Redis is linear too"),
    ("LCS", &[0, 1], "Redis is linear too"),
    ("SUNIONSTORE", &[1, 2], "Redis is linear too"),
    ("ZUNIONSTORE", &[1, 2], "Redis is linear too"),
    (
        "SDIFFSTORE",
        &[1],
        "Redis is linear in the first operand too",
    ),
    (
        "ZDIFFSTORE",
        &[1],
        "Redis is linear in the first operand too",
    ),
    ("SINTERSTORE $k $k;", &[1], "it copies its only operand"),
    ("ZRANGESTORE $k $k 0 -1", &[1], "it copies the whole value"),
];

/// Forms that matter here, and that the oracle does not race.
const MORE: &[(&str, Option<usize>)] = &[
    ("OBJECT ENCODING $k", None),
    ("MEMORY USAGE $k", None),
    ("SETBIT $k $v 1", Some(0)),
    ("BITCOUNT $k 10 20", Some(0)),
    ("LTRIM $k 1 -1", Some(2)),
    ("ZRANGESTORE $k $k 0 5", Some(4)),
    ("ZRANGE $k 10 20 BYSCORE", Some(4)),
    (
        "GEOSEARCH $k FROMMEMBER m000300-abc BYRADIUS 9 km COUNT 10",
        Some(4),
    ),
    ("SORT $k BY nosort DESC LIMIT 5 3", Some(4)),
    ("SORT $k BY nosort LIMIT 5 3 GET w* STORE $k", Some(2)),
    ("XADD $k MINID ~ 0-1 1-* f $v", Some(6)),
    ("XTRIM $k MINID 0-5", Some(6)),
    ("XPENDING $k g - + $n old", Some(6)),
    ("XINFO STREAM $k", Some(6)),
];

/// For each of the oracle's types: the command that adds entries, an entry, and the entries that the forms name.
const TYPES: [[&str; 3]; 7] = [
    ["APPEND $k", "#-abcdefghi", "SETRANGE $k 0 1234"],
    ["HSET $k", "f# value", "HSET $k 1 1 2 2"],
    ["RPUSH $k", "#-abcdefghi", "LPUSH $k 1 2 3"],
    ["SADD $k", "#-abcdefghi", "SADD $k 1 2"],
    ["ZADD $k", "1# m#-abc", "ZADD $k 1 1 2 2"],
    ["PFADD $k", "#", "PFADD $k 1 2"],
    [
        "",
        "",
        "EVAL redis.pcall('xadd',KEYS[1],'1-*','f','v')redis.pcall('xgroup','create',KEYS[1],'g',0) 1 $k",
    ],
];

/// A script that runs the command and nothing else.
const BARE_SCRIPT: &str = "EVAL return~redis.call(unpack(ARGV)) 1 $k $c";

/// Both sizes are stored and sent as large values, and scanned in pages.
const ENTRIES: [usize; 2] = [600, 60_000];

#[test]
#[ignore = "slow: thousands of cases"]
fn no_command_on_a_string_costs_more_than_it_touches() {
    check(0);
}

#[test]
#[ignore = "slow: thousands of cases"]
fn no_command_on_a_hash_costs_more_than_it_touches() {
    check(1);
}

#[test]
#[ignore = "slow: thousands of cases"]
fn no_command_on_a_list_costs_more_than_it_touches() {
    check(2);
}

#[test]
#[ignore = "slow: thousands of cases"]
fn no_command_on_a_set_costs_more_than_it_touches() {
    check(3);
}

#[test]
#[ignore = "slow: thousands of cases"]
fn no_command_on_a_sorted_set_costs_more_than_it_touches() {
    check(4);
}

#[test]
#[ignore = "slow: hundreds of cases"]
fn no_command_on_a_hyperloglog_costs_more_than_it_touches() {
    check(5);
}

#[test]
#[ignore = "slow: hundreds of cases"]
fn no_command_on_a_stream_costs_more_than_it_touches() {
    check(6);
}

fn check(value_type: usize) {
    with_ring(0, 4, &["max_value_bytes=4MiB"], async move |ring| {
        ring.set_delay(0);
        let bench = Bench {
            ring,
            value_type,
            unique: Cell::new(0),
        };
        bench.make_originals().await;
        let (table, mut failures, mut forms) = (Table::of(|_| true), BTreeSet::new(), 0);
        // Commands for any type treat all collections alike.
        let is_wanted = |of: Option<usize>| of.map_or(value_type <= 1, |of| of == value_type);
        for (form, _) in table
            .templates()
            .chain(MORE.iter().copied())
            .filter(|(_, of)| is_wanted(*of))
        {
            for large in 0..form.matches("$k").count() {
                if !EXCEPTIONS.iter().any(|(start, keys, _)| {
                    format!("{form};").starts_with(start) && keys.contains(&large)
                }) {
                    failures.extend(Box::pin(bench.compare(form, large)).await);
                    forms += 1;
                }
            }
        }
        println!("{forms} forms");
        assert!(
            forms > if value_type == 5 { 5 } else { 20 } && failures.is_empty(),
            "{failures:#?}"
        );
    });
}

struct Bench {
    ring: Deployed,
    value_type: usize,
    unique: Cell<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Case<'a> {
    form: &'a str,
    /// Which of its keys has the value.
    large: usize,
    door: usize,
    wrapper: &'a str,
}

impl Bench {
    async fn make_originals(&self) {
        let [add, entry, _] = TYPES[self.value_type];
        for size in ENTRIES {
            if add.is_empty() {
                self.make_stream(size).await;
                continue;
            }
            let entries = repeated(entry, 0..size, if self.value_type == 0 { "" } else { " " });
            self.ring
                .must(
                    0,
                    &format!(
                        "{} {entries}",
                        add.replace("$k", &format!("original{size}"))
                    ),
                )
                .await;
        }
    }

    /// A tenth of its entries are pending.
    async fn make_stream(&self, size: usize) {
        let hundred = "for~i=1,100~do~redis.call('xadd',KEYS[1],'0-*','f','v')~end";
        for _ in 0..size / 100 {
            self.ring
                .must(0, &format!("EVAL {hundred} 1 original{size}"))
                .await;
        }
        self.ring
            .must(0, &format!("XGROUP CREATE original{size} g 0"))
            .await;
        let read = format!(
            "XREADGROUP GROUP g old COUNT {} STREAMS original{size} >",
            size / 10
        );
        self.ring.must(0, &read).await;
    }

    /// The first case of a form that costs too much.
    async fn compare(&self, form: &str, large: usize) -> Option<String> {
        let wrappers = [
            "$c",
            "MULTI;$c;INCR second;EXEC",
            BARE_SCRIPT,
            "EVAL redis.call('incr',KEYS[2])~return~redis.call(unpack(ARGV)) 2 $k second $c",
        ];
        for case in wrappers.into_iter().flat_map(|wrapper| {
            (0..3).map(move |door| Case {
                form,
                large,
                door,
                wrapper,
            })
        }) {
            let (small, _) = self.run(case, ENTRIES[0]).await;
            let (cost, reply) = self.run(case, ENTRIES[1]).await;
            if reply.len() > ENTRIES[1] {
                return None;
            }
            let mut small = small.least(self.run(case, ENTRIES[0]).await.0);
            let mut cost = cost.least(self.run(case, ENTRIES[1]).await.0);
            // A script that only reads takes no locks if it has copies of its values, although it may have to fetch some.
            let may_lack_locks = case.wrapper == BARE_SCRIPT && !cost.is_near(small);
            if (small.sent == 0 && cost.sent > 0) || may_lack_locks {
                // A lease has answered for the small value alone. The routes must be the same.
                let wrapper = &format!("QUORATE LEVEL READ linearizable;{}", case.wrapper);
                let unleased = Case { wrapper, ..case };
                let first = self.run(unleased, ENTRIES[0]).await.0;
                small = first.least(self.run(unleased, ENTRIES[0]).await.0);
            }
            if !cost.is_near(small) {
                // The two measurements are milliseconds apart, so one round of background work can add to both.
                tokio::time::sleep(crate::deployed::SECOND / 7).await;
                let later = self.run(case, ENTRIES[1]).await.0;
                println!("{case:?}: {cost:?}, and later {later:?}");
                cost = cost.least(later);
            }
            if !cost.is_near(small) {
                return Some(format!("{case:?}: {small:?}, then {cost:?}"));
            }
        }
        None
    }

    async fn run(&self, case: Case<'_>, size: usize) -> (Cost, String) {
        let (ring, key) = (&self.ring, format!("value{size}"));
        let shape = async |key: &str| {
            (
                ring.must(0, &format!("TYPE {key}")).await,
                ring.must(0, &format!("MEMORY USAGE {key}"))
                    .await
                    .parse()
                    .unwrap_or(0_usize),
            )
        };
        let (present, original) = (shape(&key).await, shape(&format!("original{size}")).await);
        if present.0 != original.0 || present.1.abs_diff(original.1) > original.1 / 20 {
            ring.must(0, &format!("COPY original{size} {key} REPLACE"))
                .await;
        }
        let keys = Vec::from_iter((0..case.form.matches("$k").count()).map(|place| {
            if place == case.large {
                key.clone()
            } else {
                format!("small{place}")
            }
        }));
        ring.must(0, "DEL small0 small1 small2").await;
        for key in &keys {
            ring.must(0, &TYPES[self.value_type][2].replace("$k", key))
                .await;
        }
        let commands = case
            .wrapper
            .replace("$k", &key)
            .replace("$c", &self.fill(case.form, &keys));
        let node = ring.doors(&key)[case.door];
        ring.must(node, "PING").await;
        let (cost, reply) = ring.cost(ring.send(node, &commands)).await;
        assert!(
            !is_error(&reply)
                || [
                    "-ERR value",
                    "-ERR syntax",
                    "-ERR The ID",
                    "-BUSYGROUP",
                    "-BUSYKEY",
                    "-WRONGTYPE"
                ]
                .iter()
                .any(|start| reply.starts_with(start)),
            "{commands}: {reply}"
        );
        (cost, reply)
    }

    fn fill(&self, form: &str, keys: &[String]) -> String {
        let (unique, mut keys) = (self.unique.replace(self.unique.get() + 1), keys.iter());
        let (now, seconds) = (
            self.ring.cluster().nodes[0].clock.wall().0,
            100_000 + unique,
        );
        let words = form.split(' ').map(|word| match word {
            "$k" => keys.next().unwrap().clone(),
            "$n" => "2".to_owned(),
            "$v" => (10 + unique / 2 % 13).to_string(),
            "$ts" => seconds.to_string(),
            "$tms" => (seconds * 1_000).to_string(),
            "$tas" => (now / 1_000 + seconds).to_string(),
            "$tams" => (now + seconds * 1_000).to_string(),
            word => word.to_owned(),
        });
        Vec::from_iter(words).join(" ")
    }
}
