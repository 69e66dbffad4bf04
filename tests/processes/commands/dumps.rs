//! `DUMP` and `RESTORE`, with payloads that travel to and from real servers.

use redis::{Connection, Value};
use support::redis_server::Redis;
use support::{connect, skipped};

use super::beside_valkey::{assert_same_replies, in_each_wrapper, listed};
use crate::deployed::{Deployed, MEMBER, PROXY};

#[test]
#[ignore = "slow: real processes"]
fn restore_replies_as_in_valkey() {
    let mut commands = Vec::from_iter(listed(CASES));
    commands.extend(listed(WRAPPED).flat_map(|command| in_each_wrapper(&command)));
    let with_payloads = |command: &String| {
        let named = PAYLOADS.iter();
        named.fold(command.clone(), |command, (name, payload)| {
            command.replace(name, &format!("\"{payload}\""))
        })
    };
    let commands = Vec::from_iter(commands.iter().map(with_payloads));
    assert_same_replies("RESTORE", &commands);
}

#[test]
#[ignore = "slow: real processes"]
fn valkey_restores_our_dumps_of_every_type_and_we_restore_its() {
    let Some(valkey) = Redis::valkey(&[]) else {
        return skipped("payloads of Valkey", "run tests/clients/install");
    };
    exchange(&valkey, VALUES.iter().chain([&EXPIRING_FIELDS]));
}

#[test]
#[ignore = "slow: real processes"]
fn redis_7_restores_our_dumps_and_we_restore_its() {
    let Some(redis) = Redis::start() else {
        return skipped("payloads of Redis 7", "redis-server is not installed");
    };
    exchange(&redis, VALUES.iter());
}

#[test]
#[ignore = "slow: real processes"]
fn redis_migrates_keys_into_the_ring() {
    let Some(redis) = Redis::start() else {
        return skipped("MIGRATE", "redis-server is not installed");
    };
    let ring = Deployed::shared();
    let source = &mut connect(&redis.address);
    let (host, port) = ring.nodes[PROXY].resp.rsplit_once(':').unwrap();
    run(source, "SET moved:a 1 PX 900000;RPUSH moved:b x y");
    let migrate = format!("MIGRATE {host} {port}  3 30000 REPLACE KEYS moved:a moved:b");
    run(source, &migrate);
    assert_eq!(run(source, "DBSIZE"), [Value::Int(0)]);
    let target = &mut ring.connect(MEMBER);
    let found = run(target, "SELECT 3;LLEN moved:b;PERSIST moved:a;INCR moved:a");
    assert_eq!(found[1..], [2, 1, 2].map(Value::Int));
}

/// Builds each value on one side, restores its dump on the other, and compares what both return.
fn exchange(server: &Redis, values: impl Iterator<Item = &'static Sample>) {
    let ring = Deployed::shared();
    let theirs = &mut connect(&server.address);
    for sample in values {
        // The large ones are not packed in Redis, and stay on their homes here.
        for (size, node) in [(3, MEMBER), (3, PROXY), (700, PROXY)] {
            let ours = &mut ring.connect(node);
            let case = format!("{} with {size} entries", sample.begun);
            transfer(sample, size, ours, theirs, &format!("our {case}"));
            transfer(sample, size, theirs, ours, &format!("their {case}"));
        }
    }
}

fn transfer(sample: &Sample, size: usize, from: &mut Connection, to: &mut Connection, case: &str) {
    let entries = (1..=size).map(|number| sample.entry.replace('%', &number.to_string()));
    let entries = Vec::from_iter(entries).join(" ");
    run(from, &format!("DEL v;{} {entries}", sample.begun));
    run(from, sample.finished);
    let payload: Vec<u8> = redis::cmd("DUMP").arg("v").query(from).expect(case);
    let mut restore = redis::cmd("RESTORE");
    restore.arg("v").arg(0).arg(payload).arg("REPLACE");
    restore.exec(to).expect(case);
    assert_eq!(contents(from, sample), contents(to, sample), "{case}");
}

/// The replies to the reads of a sample, without what only describes the memory of a stream.
fn contents(connection: &mut Connection, sample: &Sample) -> Vec<Value> {
    let mut replies = run(connection, sample.reads);
    if let (true, Some(Value::Array(info))) = (sample.reads.contains("XINFO"), replies.first_mut())
    {
        info.drain(2..6);
    }
    replies
}

/// Runs commands that are separated by semicolons.
fn run(connection: &mut Connection, commands: &str) -> Vec<Value> {
    let replies = commands.split(';').map(|command| {
        let words = Vec::from_iter(command.split(' '));
        let reply = redis::Cmd::new().arg(words).query(connection);
        reply.unwrap_or_else(|error| panic!("{command:.200}: {error}"))
    });
    replies.collect()
}

/// A value of the key `v`.
struct Sample {
    /// The beginning of the command that adds the entries.
    begun: &'static str,
    /// Its arguments for one entry, whose number is `%`.
    entry: &'static str,
    /// The commands that follow it.
    finished: &'static str,
    /// The commands that show all of the value.
    reads: &'static str,
}

const VALUES: [Sample; 9] = [
    Sample {
        begun: "BITFIELD v",
        entry: "SET u8 %00 255",
        finished: "APPEND v é",
        reads: "GET v",
    },
    Sample {
        begun: "RPUSH v",
        entry: "element:% -%",
        finished: "LPUSH v 007 -9223372036854775808  end",
        reads: "LRANGE v 0 -1",
    },
    Sample {
        begun: "SADD v",
        entry: "-%",
        finished: "SADD v 9223372036854775807",
        reads: "SORT v ALPHA",
    },
    Sample {
        begun: "SADD v",
        entry: "member-number:%",
        finished: "SADD v 1",
        reads: "SORT v ALPHA",
    },
    Sample {
        begun: "ZADD v",
        entry: "%.25 member:%",
        finished: "ZADD v inf high -inf low;GEOADD v 13.4 52.5 place",
        reads: "ZRANGE v 0 -1 WITHSCORES;GEOHASH v place",
    },
    Sample {
        begun: "HSET v",
        entry: "field:% %",
        finished: "HSET v 7 seven",
        reads: "EVAL local\tall=redis.call('hkeys',KEYS[1])table.sort(all)return{all,redis.call('hmget',KEYS[1],unpack(all))} 1 v",
    },
    Sample {
        begun: "PFADD v",
        entry: "a% b% c% d%",
        finished: "PFCOUNT v",
        reads: "PFCOUNT v;STRLEN v",
    },
    Sample {
        begun: STREAM,
        entry: "entry-number:%",
        finished: "XDEL v 1-1;XGROUP CREATE v idle $;XGROUP CREATE v g 0;XREADGROUP GROUP g c COUNT 2 STREAMS v >;\
            XCLAIM v g c 0 1-0 TIME 1700000000000 RETRYCOUNT 5",
        reads: STREAM_READS,
    },
    Sample {
        begun: STREAM,
        entry: "%",
        finished: "XTRIM v MAXLEN 0;XGROUP CREATE v g 0",
        reads: STREAM_READS,
    },
];

/// Redis 7.0 has no such hashes.
const EXPIRING_FIELDS: Sample = Sample {
    begun: "HSET v",
    entry: "field:% %",
    finished: "HPEXPIREAT v 9999999999999 FIELDS 2 field:1 field:3",
    reads: "HLEN v;HMGET v field:1 field:2;HPEXPIRETIME v FIELDS 3 field:1 field:2 field:3",
};

const STREAM: &str =
    "EVAL for\t_,value\tin\tipairs(ARGV)do\tredis.call('xadd',KEYS[1],'1-*','f',value)end 1 v";
const STREAM_READS: &str =
    "XINFO STREAM v;XRANGE v - +;XINFO GROUPS v;XPENDING v g;XREADGROUP GROUP g c STREAMS v 0";

/// A string, a list, a wrong checksum, a version from the future, and a list that ends early.
const PAYLOADS: [(&str, &str); 5] = [
    ("$string", r"\x00\x049572\x06\x00w}->ZPuW"),
    ("$list", r"\x01\x02\x011\x046565\x06\x00O-)r2:),"),
    ("$damaged", r"\x00\x049573\x06\x00w}->ZPuW"),
    (
        "$future",
        r"\x00\x01\x61\xff\x00\x12\xa8\x34\xe5\x93\xec\xcf\x3f",
    ),
    (
        "$short",
        r"\x01\x20\x01\x61\x06\x00\xc7\x48\x36\x2f\x6b\x14\x96\x9f",
    ),
];

const WRAPPED: &str = "DUMP none;RESTORE w 0 $list REPLACE;RESTORE w 0 $string;RESTORE w 0 $short REPLACE;LRANGE w 0 -1";

const CASES: &str = "RESTORE a 0 $string;GET a;TTL a;RESTORE a 0 $list;RESTORE a x junk;RESTORE a 0 $list replace;TYPE a;\
    RESTORE b x $string;RESTORE b -1 junk;RESTORE b 0 junk;RESTORE b 0 \"\";RESTORE b 0 $damaged;RESTORE b 0 $future;\
    RESTORE b 0 $short;RESTORE a 0 $damaged REPLACE;RESTORE a 0 $short REPLACE;LLEN a;EXISTS b;\
    RESTORE a 0 $list KEEP;RESTORE b 0 $list IDLETIME;RESTORE b 0 $list IDLETIME x;RESTORE a 0 $list IDLETIME -1;\
    RESTORE b 0 $list FREQ 256;RESTORE b 0 $list FREQ -1;RESTORE b 0 $list FREQ 1 IDLETIME 1;RESTORE b 0 $list IDLETIME 1 FREQ 1;\
    RESTORE b 0 $list IDLETIME 9 IDLETIME 0;RESTORE c 0 $list FREQ 255 ABSTTL;TTL c;\
    RESTORE d 9999999999999 $list ABSTTL;PEXPIRETIME d;RESTORE d 0 $string REPLACE;TTL d;\
    RESTORE d 900000 $list REPLACE;EXPIRE d 800 GT;EXPIRE d 901 GT;RESTORE d 1 $list ABSTTL;RESTORE d 1 $short ABSTTL REPLACE;\
    RESTORE d 1 $list ABSTTL REPLACE;EXISTS d;RESTORE d 1 $list ABSTTL;EXISTS d;\
    RESTORE e 1 $list | BLPOP none 0.05 | DUMP e | RESTORE e 0 $string;\
    WATCH a | RESTORE a 0 $list | MULTI | PING | EXEC;WATCH a | RESTORE a 0 $list REPLACE | MULTI | PING | EXEC;\
    EVAL \"return redis.call('restore', KEYS[2], 0, redis.call('dump', KEYS[1]))\" 2 a copy;LRANGE copy 0 -1;\
    COMMAND GETKEYSANDFLAGS DUMP a;COMMAND GETKEYSANDFLAGS RESTORE a 0 x";
