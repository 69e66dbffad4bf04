//! What scripts do besides updates of their keys.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;

use redis::{RedisResult, Value};

use crate::commands::replies::Redis;
use crate::common::{Cluster, LONG_TIMEOUT, PATIENCE, SCRIPT_TIMEOUT, eventually, skipped};
use crate::deployed::Deployed;

fn run<T: redis::FromRedisValue>(connection: &mut redis::Connection, source: &str) -> T {
    let reply: RedisResult<T> = redis::cmd("EVAL").arg(source).arg(0).query(connection);
    reply.unwrap()
}

#[test]
#[ignore = "slow: real processes"]
fn scripts_list_and_count_keys_with_their_own_changes() {
    let cluster = Deployed::shared();
    let mut connection = cluster.connect(0);
    let () = redis::cmd("SELECT").arg(3).query(&mut connection).unwrap();
    let source = "redis.call('MSET', 'a1', 1, 'a2', 2, 'b', 3) return redis.call('DBSIZE')";
    assert_eq!(run::<i64>(&mut connection, source), 3);
    let source =
        "redis.call('DEL', 'a1') redis.call('SET', 'a3', 1) return redis.call('KEYS', 'a*')";
    let mut keys: Vec<String> = run(&mut connection, source);
    keys.sort();
    assert_eq!(keys, ["a2", "a3"]);
    let source = "redis.call('DEL', 'a2', 'a3') return redis.call('RANDOMKEY')";
    assert_eq!(run::<String>(&mut connection, source), "b");
    let () = redis::cmd("SELECT").arg(4).query(&mut connection).unwrap();
    let source = "return {redis.call('DBSIZE'), redis.call('RANDOMKEY')}";
    let replies: Vec<Value> = run(&mut connection, source);
    assert_eq!(replies, [Value::Int(0), Value::Nil]);
}

#[test]
#[ignore = "slow: real processes"]
fn monitor_shows_once_what_scripts_call() {
    let cluster = Deployed::shared();
    let mut monitor = TcpStream::connect(&cluster.nodes[0].resp).unwrap();
    monitor.set_read_timeout(Some(PATIENCE)).unwrap();
    monitor.write_all(b"MONITOR\r\n").unwrap();
    let mut lines = BufReader::new(monitor).lines().map(Result::unwrap);
    assert_eq!(lines.next().as_deref(), Some("+OK"));
    let mut connection = cluster.connect(0);
    let () = redis::cmd("SELECT").arg(3).query(&mut connection).unwrap();
    // It starts again for each key that it has not named.
    run::<()>(
        &mut connection,
        "redis.call('SET', 'a', 1) redis.call('SET', 'b', 'it\\'s')",
    );
    let () = redis::cmd("PING").query(&mut connection).unwrap();
    let shown = lines.map(|line| line.split_once(' ').unwrap().1.to_owned());
    let of_scripts = shown
        .take_while(|line| !line.ends_with("\"PING\""))
        .filter(|line| line.contains("lua]"));
    let expected = [r#"[3 lua] "SET" "a" "1""#, r#"[3 lua] "SET" "b" "it's""#];
    assert_eq!(of_scripts.collect::<Vec<_>>(), expected);
}

#[test]
#[ignore = "slow: real processes"]
fn scripts_publish_to_sharded_channels() {
    let cluster = Deployed::shared();
    let mut reader = TcpStream::connect(&cluster.nodes[1].resp).unwrap();
    reader.set_read_timeout(Some(PATIENCE)).unwrap();
    reader.write_all(b"SSUBSCRIBE news\r\n").unwrap();
    let mut lines = BufReader::new(reader).lines().map(Result::unwrap);
    assert_eq!(lines.by_ref().take(6).last().as_deref(), Some(":1"));
    let source = "return redis.call('SPUBLISH', 'news', 'hello')";
    assert_eq!(run::<i64>(&mut cluster.connect(0), source), 1);
    let message: Vec<String> = lines.take(7).collect();
    assert_eq!(message[2..], ["smessage", "$4", "news", "$5", "hello"]);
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
fn cursors_are_short_and_a_scan_returns_each_name_once() {
    let cluster = Deployed::shared();
    let mut nodes = [0, 1, 2].map(|node| cluster.connect(node));
    let names: Vec<_> = (1_000..2_000).map(|number| number.to_string()).collect();
    let pairs: Vec<_> = names.iter().map(|name| (name, name)).collect();
    let () = call(&mut nodes[0], ("MSET", &pairs));
    let () = call(&mut nodes[0], ("HSET", "h", &pairs));
    let () = call(&mut nodes[0], ("ZADD", "z", &pairs));
    let () = call(&mut nodes[0], ("SADD", "s", &names));
    for (scan, step) in [
        (&["SCAN"][..], 1),
        (&["SSCAN", "s"], 1),
        (&["HSCAN", "h"], 2),
        (&["ZSCAN", "z"], 2),
    ] {
        let (mut cursor, mut found) = (0, Vec::new());
        for page in 0..names.len() {
            let (next, some): (u64, Vec<String>) =
                call(&mut nodes[page % 3], (scan, cursor, "MATCH", "1*"));
            assert!(next < 10_u64.pow(14), "{scan:?}: {next}");
            found.extend(some.into_iter().step_by(step));
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
        found.sort();
        assert_eq!(found, names, "{scan:?}");
    }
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
fn the_eviction_policy_is_set_on_all_nodes() {
    let cluster = Deployed::shared();
    for (node, policy) in [(0, "volatile-lru"), (2, "noeviction"), (1, "allkeys-lru")] {
        let () = call(
            &mut cluster.connect(node),
            ("CONFIG", "SET", "maxmemory-policy", policy),
        );
        eventually("all nodes have the policy", PATIENCE, || {
            (0..cluster.nodes.len()).all(|node| {
                call::<String>(&mut cluster.connect(node), ("INFO", "memory")).contains(policy)
            })
        });
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_script_may_derive_keys_from_the_time_and_random_numbers() {
    let cluster = Deployed::shared();
    let connection = &mut cluster.connect(0);
    for name in ["math.random(1e9)", "redis.call('time')[2]"] {
        let key: String = run(
            connection,
            &format!("local key = 'job:' .. {name} redis.call('incr', key) return key"),
        );
        assert_eq!(call::<i64>(connection, ("GETDEL", key)), 1);
    }
    assert_eq!(call::<Vec<String>>(connection, ("KEYS", "*")), [""; 0]);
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
        // Redis 7.0 refuses blocking pops, which later versions and Valkey allow.
        let is_pop = kind.is_write() && kind.facts().flags.contains(&"blocking");
        words.resize(arity.unsigned_abs().try_into().unwrap(), "1");
        let [theirs, ours] = both
            .each_mut()
            .map(|side| call::<String>(side, ("EVAL", source, 0, &words)));
        if theirs.contains("not allowed") && !is_pop {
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
fn scripts_ask_about_the_node_and_the_ring() {
    let cluster = Deployed::shared();
    let mut listener = cluster.connect(2);
    let mut listener = listener.as_pubsub();
    listener.subscribe("news").unwrap();
    let connection = &mut cluster.connect(0);
    for keys in [&[][..], &["a"], &["a", "b"]] {
        for (source, expected) in [
            (
                "return r('info', 'server'):match('redis_mode:(%a+)')",
                "standalone",
            ),
            ("return r('command', 'info', 'get')[1][3][1].ok", "readonly"),
            ("return r('memory', 'stats')[1]", "total.allocated"),
            (
                "return r('incr', 'a') .. r('pubsub', 'numsub', 'news')[2] .. r('pubsub', 'channels')[1]",
                "11news",
            ),
            (
                "r('sadd', 'b', 1) return table.concat(r('scan', 0, 'type', 'set')[2])",
                "b",
            ),
            (
                "r('select', 5) return r('incrby', 'a', 7) .. r('dbsize')",
                "71",
            ),
            ("return r('get', 'a') .. r('dbsize')", "12"),
            (
                "r('flushdb') r('set', 'c', 1) return table.concat(r('keys', '*'))",
                "c",
            ),
            (
                "r('select', 5) return r('get', 'a') .. r('flushall').ok .. r('exists', 'a')",
                "7OK0",
            ),
        ] {
            let whole = format!("local r = redis.call {source}");
            assert_eq!(
                call::<String>(connection, ("EVAL", whole, keys.len(), keys)),
                expected,
                "{source} on {keys:?}"
            );
        }
        assert_eq!(call::<i64>(connection, "DBSIZE"), 0);
    }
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
