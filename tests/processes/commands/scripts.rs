//! What scripts do besides updates of their keys.

use std::collections::BTreeSet;

use redis::{RedisResult, Value};

use crate::commands::replies::Redis;
use crate::common::{Cluster, LONG_TIMEOUT, SCRIPT_TIMEOUT, skipped};
use crate::deployed::Deployed;

fn run<T: redis::FromRedisValue>(connection: &mut redis::Connection, source: &str) -> T {
    let reply: RedisResult<T> = redis::cmd("EVAL").arg(source).arg(0).query(connection);
    reply.unwrap()
}

fn call<T: redis::FromRedisValue>(
    connection: &mut redis::Connection,
    words: impl redis::ToRedisArgs,
) -> T {
    redis::Cmd::new().arg(words).query(connection).unwrap()
}

#[test]
#[ignore = "slow: real processes"]
fn a_call_does_not_pay_for_the_size_of_the_value() {
    let cluster = Deployed::own(&[SCRIPT_TIMEOUT]);
    let connection = &mut cluster.connect(0);
    let names: Vec<_> = (0..5_000).map(|number| format!("{number:0400}")).collect();
    for some in names.chunks(500) {
        let pairs: Vec<_> = some.iter().map(|name| (1, name)).collect();
        let () = call(connection, ("ZADD", "z", pairs));
        let () = call(connection, ("RPUSH", "l", some));
    }
    let () = call(connection, ("SETRANGE", "s", 1_999_999, "x"));
    for (key, words, sum) in [
        ("z", "'zcard', k", 300 * 5_000),
        ("z", "'zrem', k, name", 300),
        ("z", "'zremrangebyscore', k, 5, 6", 0),
        ("z", "'expire', k, 1000 + i", 300),
        ("l", "'lrem', k, 1, name", 300),
        ("s", "'setbit', k, i, 1", 0),
        ("s", "'getbit', k, i", 300),
        ("s", "'setrange', k, i, 'x'", 300 * 2_000_000),
    ] {
        let source = format!(
            "local k, sum = KEYS[1], 0 for i = 1, 300 do local name = ('0'):rep(400 - #tostring(i)) .. i \
             sum = sum + redis.call({words}) end return sum"
        );
        assert_eq!(
            call::<i64>(connection, ("EVAL", source, 1, key)),
            sum,
            "{words}"
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn time_and_random_numbers_differ_between_scripts() {
    let cluster = Deployed::shared();
    for source in [
        "return table.concat(redis.call('time'), '.')",
        "return math.random(1e9) .. ' ' .. math.random(1e9)",
    ] {
        for keys in [&[][..], &["a"], &["a", "b"]] {
            let mut seen = BTreeSet::new();
            for node in 0..3 {
                let mut pipeline = redis::pipe();
                (0..50).for_each(|_| _ = pipeline.cmd("EVAL").arg((source, keys.len(), keys)));
                let connection = &mut cluster.connect(node);
                seen.extend(pipeline.query::<Vec<String>>(connection).unwrap());
                seen.extend(pipeline.atomic().query::<Vec<String>>(connection).unwrap());
            }
            assert_eq!(seen.len(), 300, "{source} on {keys:?}");
        }
    }
    let seeded = "math.randomseed(0) return math.random(1000000)";
    assert_eq!(run::<i64>(&mut cluster.connect(0), seeded), 170_829);
}

#[test]
#[ignore = "slow: real processes"]
fn the_empty_key_is_a_key_like_any_other() {
    let cluster = Deployed::shared();
    let [one, other] = &mut [0, 1].map(|node| cluster.connect(node));
    assert_eq!(call::<Value>(one, ("GET", "")), Value::Nil);
    let source = "redis.call('set', KEYS[1] .. 'q', 'v') return redis.call('incr', KEYS[1])";
    assert_eq!(call::<i64>(one, ("EVAL", source, 1, "")), 1);
    assert_eq!(call::<Vec<String>>(other, ("MGET", "", "q")), ["1", "v"]);
    assert_eq!(call::<i64>(other, ("DEL", "q")), 1);
    assert_eq!(call::<Vec<String>>(other, ("KEYS", "*")), [""]);
    assert_eq!(cluster.ask(2, &["get", ""]).0.trim(), "1");
}

#[test]
#[ignore = "slow: real processes"]
fn scripts_may_call_what_redis_lets_them_call() {
    let Some(redis) = Redis::start() else {
        return skipped("commands in scripts", "redis-server is not installed");
    };
    let theirs = redis::Client::open(format!("redis://{}", redis.address)).unwrap();
    let cluster = Cluster::start(1, &[LONG_TIMEOUT, SCRIPT_TIMEOUT]);
    let mut both = [theirs.get_connection().unwrap(), cluster.connect(0)];
    let source =
        "local reply = redis.pcall(unpack(ARGV)) return type(reply) == 'table' and reply.err or ''";
    let mut compared = 0;
    // It has the subcommands too.
    for name in call::<Vec<String>>(&mut both[0], ("COMMAND", "LIST")) {
        let [info]: [Vec<Value>; 1] = call(&mut both[0], ("COMMAND", "INFO", &name));
        let Value::Int(arity) = info[1] else {
            panic!("{info:?}")
        };
        let mut words: Vec<&str> = name.split('|').collect();
        let Some(kind) = quorate::command::CommandKind::of(words[0].as_bytes()) else {
            continue;
        };
        // Redis 7.0 refuses blocking pops and `WAIT`, which later versions and Valkey allow.
        let is_pop = kind.is_write() && kind.facts().flags.contains(&"blocking");
        words.resize(arity.unsigned_abs().try_into().unwrap(), "1");
        let [theirs, ours] = both
            .each_mut()
            .map(|side| call::<String>(side, ("EVAL", source, 0, &words)));
        if theirs.contains("not allowed") && !is_pop && name != "wait" {
            assert_ne!(ours, "", "{name}");
        } else {
            assert!(!ours.contains("not allowed"), "{name}");
        }
        compared += 1;
    }
    assert!(compared > 200, "{compared}");
}

#[test]
#[ignore = "slow: real processes"]
fn commands_take_thousands_of_keys_and_over_a_million_arguments() {
    let cluster = Cluster::start(1, &[LONG_TIMEOUT]);
    let connection = &mut cluster.connect(0);
    assert_eq!(
        call::<i64>(connection, ("SADD", 1_499, vec!["m"; 1_100_000])),
        1
    );
    let keys = Vec::from_iter(0..1_500);
    assert_eq!(call::<Vec<String>>(connection, ("SUNION", &keys)), ["m"]);
    let union = ("ZUNION", keys.len(), &keys, "WEIGHTS", &keys, "WITHSCORES");
    assert_eq!(call::<Vec<String>>(connection, union), ["m", "1499"]);
}
