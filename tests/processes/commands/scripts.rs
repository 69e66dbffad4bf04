//! What scripts do besides updates of their keys.

use std::collections::BTreeSet;

use quorate::env::{Clock, SystemClock};
use redis::{RedisResult, Value};
use support::redis_server::Redis;
use support::{Cluster, LONG_TIMEOUT, SCRIPT_TIMEOUT, skipped};

use crate::deployed::{Deployed, MEMBER, PROXY};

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

#[test]
#[ignore = "slow: real processes"]
fn scripts_have_the_functions_of_valkey() {
    let Some(valkey) = Redis::valkey(&[]) else {
        return skipped("functions of scripts", "run tests/clients/install");
    };
    let cluster = Deployed::shared();
    let mut theirs = support::connect(&valkey.address);
    let mut ours = cluster.connect(PROXY);
    let functions: Vec<String> = run(&mut theirs, FUNCTIONS);
    assert!(functions.len() > 100, "{functions:?}");
    let lacking = functions.iter().filter(|name| {
        let source = format!("return pcall(function() assert({name}) end)");
        run::<Value>(&mut ours, &source) == Value::Nil
    });
    // They load code, or escape the count of steps.
    let is_unsafe = |name: &str| {
        ["load", "string.dump", "coroutine.", "__"]
            .iter()
            .any(|start| name.starts_with(start))
    };
    let lacking = Vec::from_iter(lacking.filter(|name| !is_unsafe(name)));
    assert!(lacking.is_empty(), "{lacking:?}");
    for body in USES {
        // In Valkey the settings of `cjson` itself would last.
        let source = format!(
            "local j = cjson.new() local all = {{pcall(function() {body} end)}} \
             for i, each in ipairs(all) do all[i] = tostring(each) end return all"
        );
        let expected: Vec<String> = run(&mut theirs, &source);
        assert_eq!(run::<Vec<String>>(&mut ours, &source), expected, "{body}");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn the_clock_of_scripts_runs_and_their_settings_end_with_them() {
    let cluster = Deployed::shared();
    for mut connection in [MEMBER, PROXY].map(|node| cluster.connect(node)) {
        let begun = SystemClock.monotonic();
        let spin = "local start = os.clock() while os.clock() - start < 0.02 do end return 1";
        assert_eq!(call::<i64>(&mut connection, ("EVAL", spin, 1, "k")), 1);
        assert!((SystemClock.monotonic() - begun).as_millis() >= 19);
        // The script runs again for a key that it has not named, and must then choose the same one.
        let derived = "return redis.call('incr', string.format('%.6f', os.clock()))";
        assert_eq!(run::<i64>(&mut connection, derived), 1);
        let encode = "return cjson.encode({[20] = 1/3})";
        let set = "cjson.encode_sparse_array(true) cjson.encode_number_precision(2)";
        let text: String = run(&mut connection, &format!("{set} {encode}"));
        assert_eq!(text, r#"{"20":0.33}"#);
        let error = redis::cmd("EVAL").arg((encode, 0)).exec(&mut connection);
        assert!(error.unwrap_err().to_string().contains("sparse"));
    }
}

/// Lists the global functions, and those in global tables.
const FUNCTIONS: &str = "local names = {}
    for name, value in pairs(_G) do
      if type(value) == 'function' then names[#names + 1] = name end
      for member, inner in pairs(type(value) == 'table' and name ~= '_G' and value or {}) do
        if type(inner) == 'function' then names[#names + 1] = name .. '.' .. member end
      end
    end
    return names";

const USES: &[&str] = &[
    "return j.encode_sparse_array()",
    "return j.encode_sparse_array('on', '3', 4.5)",
    "return j.encode_sparse_array(nil, nil, 0)",
    "j.encode_sparse_array(1)",
    "j.encode_sparse_array({})",
    "j.encode_sparse_array(nil, -1)",
    "j.encode_sparse_array(nil, 2, 10, 4)",
    "j.encode({[11] = 1})",
    "j.encode_sparse_array(true) return j.encode({[11] = 1}), j.encode({[10] = 1})",
    "j.encode_sparse_array(false, 0) return j.encode({[12] = 1})",
    "j.encode_sparse_array(true, 3, 1) return j.encode({[3] = 1}), j.encode({[4] = 1})",
    "return j.encode_number_precision(3), j.encode({math.pi, 12345}), cjson.encode(math.pi)",
    "j.encode_number_precision(15)",
    "j.encode_number_precision('x')",
    "return j.encode_keep_buffer(), j.encode_keep_buffer(false), j.decode_invalid_numbers()",
    "return j.encode_max_depth(), j.encode_max_depth(2), j.encode({{1}})",
    "j.encode_max_depth(2) j.encode({a = {{1}}})",
    "return j.decode_max_depth(2), j.decode('[[7]]')[1][1], (pcall(j.decode, '[[[7]]]'))",
    "j.encode(1/0)",
    "return j.encode_invalid_numbers(true), j.encode({0/0, 1/0, -1/0})",
    "return j.encode_invalid_numbers('null'), j.encode({0/0, 1/0, 1})",
    "return collectgarbage(), collectgarbage('collect'), type(collectgarbage('step')), gcinfo() > 0",
    "return collectgarbage('stop'), collectgarbage('restart'), collectgarbage('setpause', 200)",
    "collectgarbage('x')",
    "local s = ('x'):rep(1e6) local with = collectgarbage('count') s = nil collectgarbage() \
     return with - collectgarbage('count') > 900",
    "local t = setmetatable({}, {__newindex = error}) return rawset(t, 'a', 1) == t, t.a",
    "rawset({}, 1)",
    "return (pcall(rawset, string, 'len', 1)), (pcall(rawset, _G, 'x', 1))",
    "return ('a b'):gfind('%a')(), redis.breakpoint(), select('#', redis.debug('x'))",
];
