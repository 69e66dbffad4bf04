//! Keyspace notifications: messages about what happens to keys.

use std::time::Duration;

use quorate::command::{CommandKind, commands};
use redis::{Commands, PubSub, Value};

use crate::commands::replies::Redis;
use crate::common::{Cluster, LONG_TIMEOUT, PATIENCE, SCRIPT_TIMEOUT, eventually, skipped};

fn wants(connection: &mut redis::Connection, classes: &str) {
    let mut command = redis::cmd("CONFIG");
    let command = command.arg(&["SET", "notify-keyspace-events", classes]);
    let () = command.query(connection).unwrap();
}

/// The next message, as `channel text`; `None`: none has arrived within this time.
fn next(messages: &mut PubSub<'_>, within: Duration) -> Option<String> {
    messages.set_read_timeout(Some(within)).unwrap();
    let message = messages.get_message().ok()?;
    let text: String = message.get_payload().unwrap();
    Some(format!("{} {text}", message.get_channel_name()))
}

#[test]
#[ignore = "slow: real processes"]
fn clients_of_any_node_learn_once_what_happens_to_keys() {
    let cluster = Cluster::start(3, &[]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let mut reader = cluster.connect(0);
    let mut messages = reader.as_pubsub();
    messages.psubscribe("__key*").unwrap();
    // Another node tells the others that it wants messages.
    wants(&mut cluster.connect(1), "Eg$x");
    let mut writer = cluster.connect(2);
    for node in 0..3 {
        let (mut connection, key) = (cluster.connect(node), format!("first:{node}"));
        eventually("all nodes send messages", PATIENCE, || {
            let () = connection.set(&key, "v").unwrap();
            next(&mut messages, Duration::from_millis(100))
                .is_some_and(|message| message.ends_with(&key))
        });
    }
    while next(&mut messages, Duration::from_millis(300)).is_some() {}

    let commands = "SET a 1|SETNX a 2|SETNX b 2|MSET c 1 d 1|GETSET a 3|DEL a b none|GETDEL c|GETDEL none|\
                    SET f 1 PX 3000|PERSIST f|SET e 1 PX 3000|SET g 1 NX XX|HSET h a 1|DEL h|\
                    SET i 1 PX 60000|PEXPIRE i 0";
    for command in commands.split('|') {
        let mut words = command.split(' ');
        let mut request = redis::cmd(words.next().unwrap());
        words.for_each(|word| _ = request.arg(word));
        let _reply: redis::RedisResult<Value> = request.query(&mut writer);
    }
    let mut got = Vec::new();
    eventually("a message that it has expired", PATIENCE, || {
        got.extend(next(&mut messages, Duration::from_millis(100)));
        got.contains(&"__keyevent@0__:expired e".to_owned())
    });
    // None comes twice.
    while let Some(message) = next(&mut messages, Duration::from_secs(2)) {
        got.push(message);
    }
    got.retain(|message| !message.contains(" first:"));
    got.sort();
    let expected = [
        "del a",
        "del b",
        "del c",
        "del h",
        "del i",
        "expire e",
        "expire f",
        "expire i",
        "expired e",
        "persist f",
        "set a",
        "set a",
        "set b",
        "set c",
        "set d",
        "set e",
        "set f",
        "set i",
    ];
    assert_eq!(got, expected.map(|event| format!("__keyevent@0__:{event}")));
}

/// As locks of Redisson need it, which wait for a message of the script that unlocks.
#[test]
#[ignore = "slow: real processes"]
fn messages_of_scripts_are_sent_once_and_only_if_the_script_takes_effect() {
    let cluster = Cluster::start(3, &[]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let mut reader = cluster.connect(1);
    let mut messages = reader.as_pubsub();
    messages.subscribe("unlocked").unwrap();
    let mut client = cluster.connect(0);
    let mut unlock = |source: &str, keys: &[&str]| -> redis::RedisResult<i64> {
        let () = client.set(keys[0], "locked").unwrap();
        let mut script = redis::cmd("EVAL");
        script.arg(source).arg(keys.len()).arg(keys).arg("unlocked");
        script.query(&mut client)
    };
    let named = "redis.call('PUBLISH', KEYS[2], KEYS[1]) return redis.call('DEL', KEYS[1])";
    assert_eq!(unlock(named, &["a", "unlocked"]), Ok(1));
    let with_one_key = "redis.call('PUBLISH', ARGV[1], KEYS[1]) return redis.call('DEL', KEYS[1])";
    assert_eq!(unlock(with_one_key, &["b"]), Ok(1));
    let endless = "redis.call('PUBLISH', ARGV[1], KEYS[1]) while true do end";
    assert!(unlock(endless, &["c"]).is_err());
    assert_eq!(unlock(with_one_key, &["d"]), Ok(1));
    let mut got = Vec::new();
    while let Some(message) = next(&mut messages, Duration::from_secs(2)) {
        got.push(message);
    }
    assert_eq!(got, ["unlocked a", "unlocked b", "unlocked d"]);
}

#[test]
fn a_node_alone_tells_of_evicted_keys() {
    let cluster = Cluster::start(1, &["max_memory=96MiB"]);
    let (mut reader, mut writer) = (cluster.connect(0), cluster.connect(0));
    wants(&mut writer, "Ke");
    let mut messages = reader.as_pubsub();
    messages.psubscribe("__keyspace@0__:*").unwrap();
    let mut written = 0;
    eventually("a key was evicted", PATIENCE, || {
        for _ in 0..100 {
            let () = writer
                .set(format!("key:{written}"), vec![b'v'; 100_000])
                .unwrap();
            written += 1;
        }
        let message = next(&mut messages, Duration::from_millis(1));
        let Some(message) = message else {
            return false;
        };
        let key = message
            .strip_prefix("__keyspace@0__:")
            .and_then(|rest| rest.strip_suffix(" evicted"));
        let key = key.unwrap_or_else(|| panic!("{message}"));
        let is_there: bool = writer.exists(key).unwrap();
        !is_there
    });
}

/// A client, and a subscriber of all its events.
struct Observed {
    writer: redis::Connection,
    reader: redis::Connection,
}

impl Observed {
    fn new(mut writer: redis::Connection, mut reader: redis::Connection) -> Self {
        wants(&mut writer, "KA");
        redis::cmd("PSUBSCRIBE")
            .arg("__key*")
            .exec(&mut reader)
            .unwrap();
        reader.set_read_timeout(Some(PATIENCE)).unwrap();
        Self { writer, reader }
    }

    /// Runs commands one by one, and returns the events since the last call, each as `database:key event`.
    fn events(&mut self, commands: &str) -> Vec<String> {
        for command in commands.split('|').chain(["SET end 1"]) {
            let words = Vec::from_iter(command.split(' '));
            if let Err(error) = redis::Cmd::new()
                .arg(words)
                .query::<Value>(&mut self.writer)
            {
                assert!(!error.is_io_error(), "{command}: {error}");
            }
        }
        let events = std::iter::repeat_with(|| {
            let message = redis::Msg::from_value(&self.reader.recv_response().unwrap()).unwrap();
            let key = message
                .get_channel_name()
                .replace("__keyspace@", "")
                .replace("__", "");
            format!("{key} {}", message.get_payload::<String>().unwrap())
        });
        events.take_while(|event| event != "0:end set").collect()
    }
}

#[test]
#[ignore = "slow: real processes"]
fn each_command_has_the_events_that_it_has_in_redis() {
    let Some(redis) = Redis::start() else {
        return skipped("events of commands", "redis-server is not installed");
    };
    assert_same_events(&redis, COMMANDS);
}

/// Redis 7.0 refuses them in scripts.
#[test]
#[ignore = "slow: real processes"]
fn blocking_pops_have_the_events_that_they_have_in_valkey() {
    let Some(valkey) = Redis::valkey(&[]) else {
        return skipped("events of blocking pops", "valkey-server is not installed");
    };
    assert_same_events(&valkey, BLOCKING);
}

#[test]
#[ignore = "slow: real processes"]
fn commands_on_streams_have_the_events_that_they_have_in_valkey() {
    let Some(valkey) = Redis::valkey(&[]) else {
        return skipped("events of streams", "valkey-server is not installed");
    };
    assert_same_events(&valkey, STREAMS);
}

fn assert_same_events(redis: &Redis, commands: &str) {
    let client = redis::Client::open(format!("redis://{}", redis.address)).unwrap();
    let mut theirs = Observed::new(
        client.get_connection().unwrap(),
        client.get_connection().unwrap(),
    );
    let cluster = Cluster::start(3, &[LONG_TIMEOUT, SCRIPT_TIMEOUT]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let mut ours = Observed::new(cluster.connect(0), cluster.connect(1));
    eventually("the homes report events", PATIENCE, || {
        ours.events("SADD a x|SPOP a").len() == 3
    });
    theirs.events("PING");
    let mut wrong = Vec::new();
    let forms = [
        ("KAm", "_"),
        ("KAnm", "_"),
        ("KAnm", "MULTI|_|_|EXEC"),
        ("KAnm", "EVAL return(redis.call(unpack(ARGV))) 1 a _"),
    ];
    for (classes, form) in forms {
        wants(&mut theirs.writer, classes);
        wants(&mut ours.writer, classes);
        for command in commands.split('|') {
            let name = command.split(' ').next().unwrap();
            let filled = match CommandKind::of(name.as_bytes()).unwrap().facts().group {
                _ if name.starts_with("SORT") => "RPUSH a x|RPUSH b x y",
                "geo" => "GEOADD a 1 1 x|GEOADD b 1 1 x 2 2 y",
                "hash" => "HSET a x 1|HSET b x 1 y 2",
                "list" => "RPUSH a x|RPUSH b x y",
                "set" => "SADD a x|SADD b x y",
                "sorted_set" => "ZADD a 1 x|ZADD b 1 x 2 y",
                "stream" => {
                    "XADD a 1 f v|XADD a 2 f v|XGROUP CREATE a g 0|XREADGROUP GROUP g c COUNT 1 STREAMS a >"
                }
                "hyperloglog" => "PFADD a x|PFADD b x y",
                _ => "SET a 1 EX 500|SET b 2",
            };
            let form = form.replace('_', command);
            let all = format!("{form}|DEL a b c|{filled}|{form}|DEL a b c");
            let (expected, got) = (theirs.events(&all), ours.events(&all));
            if expected != got {
                wrong.push(format!(
                    "{classes} {form}\n  redis   {expected:?}\n  quorate {got:?}"
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_events_of_all_commands_on_keys_are_tested() {
    let tested = COMMANDS
        .split('|')
        .chain(BLOCKING.split('|'))
        .chain(STREAMS.split('|'));
    let tested = tested.chain(NEWER.map(|(command, _)| command));
    let tested: Vec<_> = tested
        .map(|command| command.split(' ').next().unwrap().to_lowercase())
        .collect();
    for facts in commands() {
        let has_keys = facts.first_key > 0 || facts.flags.contains(&"movablekeys");
        if has_keys && !["scripting", "pubsub", "transactions"].contains(&facts.group) {
            assert!(
                tested.iter().any(|name| name == facts.name),
                "{}",
                facts.name
            );
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn newer_commands_have_events_and_undone_ones_have_none() {
    let cluster = Cluster::start(1, &[LONG_TIMEOUT]);
    let mut ours = Observed::new(cluster.connect(0), cluster.connect(0));
    for (command, events) in NEWER {
        let expected: Vec<_> = events
            .split_whitespace()
            .map(|event| format!("0:a {event}"))
            .collect();
        assert_eq!(ours.events(command), expected, "{command}");
    }
    let endless = "EVAL redis.call('incr','a')repeat\nuntil(false)";
    let undone = format!("{endless} 1 a|{endless} 2 a b|WATCH a|INCR a|MULTI|DEL a|INCR b|EXEC");
    assert_eq!(ours.events(&undone), ["0:a incrby"]);
}

#[test]
#[ignore = "slow: real processes"]
fn a_key_that_is_overwritten_after_its_expiry_has_expired_once() {
    // One node is not a home of the key.
    let cluster = Cluster::start(4, &[LONG_TIMEOUT]);
    eventually("all nodes are ready", PATIENCE, || cluster.settled());
    let mut readers = [0, 1, 2, 3].map(|node| cluster.connect(node));
    let mut readers = readers.each_mut().map(|reader| {
        wants(reader, "Ex");
        let mut reader = reader.as_pubsub();
        reader.subscribe("__keyevent@0__:expired").unwrap();
        reader
    });
    let mut writer = cluster.connect(0);
    let commands = [
        "DEL a",
        "INCR b",
        "MSETNX c 1 other 1",
        "SET d 2",
        "SET e 2 NX",
        "TTL f",
    ];
    for command in commands {
        let words = Vec::from_iter(command.split(' '));
        let () = writer.pset_ex(words[1], 1, 600).unwrap();

        std::thread::sleep(Duration::from_millis(650));
        redis::Cmd::new().arg(words).exec(&mut writer).unwrap();
    }
    for reader in &mut readers {
        let mut got = Vec::from_iter(commands.iter().map_while(|_| next(reader, PATIENCE)));
        got.extend(next(reader, Duration::from_millis(500)));
        got.sort();
        assert_eq!(
            got,
            Vec::from_iter(('a'..='f').map(|key| format!("__keyevent@0__:expired {key}")))
        );
    }
}

/// Each runs once without any key, and once when `a` has one element and `b` has two.
const COMMANDS: &str = "\
    GET a|SET a 1|SET a 1 EX 900|SET a 1 NX|SET a 1 XX GET|SET a 1 KEEPTTL|SETEX a 900 1|PSETEX a 900000 1|\
    SETNX a 1|GETSET a 1|GETDEL a|GETEX a EX 900|GETEX a PERSIST|GETEX a EXAT 1|MGET a b c|MGET c c|\
    MSET a 1 c 1 c 2|MSETNX a 1 c 1|APPEND a 1|STRLEN a|GETRANGE a 0 1|SUBSTR a 0 1|SETRANGE a 1 x|LCS a c|\
    INCR a|DECR a|INCRBY a 0|DECRBY a 2|INCRBYFLOAT a 1.5|GETBIT a 1|SETBIT a 0 0|SETBIT a 0 1|BITCOUNT a|\
    BITPOS a 1|BITFIELD a SET u1 0 0|BITFIELD a INCRBY u4 0 1|BITFIELD_RO a GET u1 0|BITOP OR c a b|BITOP NOT a c|\
    HSET a x 1|HMSET a y 1|HSETNX a x 1|HGET a x|HMGET a x|HGETALL a|HKEYS a|HVALS a|HSCAN a 0|HRANDFIELD a|\
    HDEL a x|HDEL a y|HDEL b x|HEXISTS a x|HLEN a|HSTRLEN a x|HINCRBY a x -1|HINCRBYFLOAT a x 1|LPUSH a x y|\
    RPUSH a x|LPUSHX a x|RPUSHX a x|LPOP a|LPOP a 0|RPOP b|RPOP b 5|LLEN a|LRANGE a 0 1|LINDEX a 0|LSET a 0 y|\
    LINSERT a BEFORE x y|LINSERT a AFTER q y|LREM a 0 x|LREM a 0 q|LTRIM a 0 -1|LTRIM a 1 0|LPOS a x|\
    LMOVE a c LEFT RIGHT|LMOVE a a LEFT LEFT|RPOPLPUSH b a|LMPOP 2 c a LEFT|LMPOP 1 b RIGHT|SADD a x|SREM a x|\
    SREM a y|SMEMBERS a|SISMEMBER a x|SMISMEMBER a x|SCARD a|SPOP a|SPOP b 1|SPOP b 5|SRANDMEMBER a|SSCAN a 0|\
    SMOVE a b x|SMOVE b a y|SMOVE a c x|SMOVE a a x|SUNION a c|SINTER c a|SDIFF a c|SUNIONSTORE c a b|\
    SINTERSTORE a a b|SDIFFSTORE a a b|SDIFFSTORE c b a|SINTERCARD 2 a c|ZADD a 1 x|ZADD a 2 x|ZADD a INCR 1 x|\
    ZINCRBY a 1 x|ZINCRBY a 0 x|ZREM a x|ZSCORE a x|ZMSCORE a x|ZCARD a|ZCOUNT a 0 1|ZLEXCOUNT a - +|ZRANK a x|\
    ZREVRANK a x|ZRANGE a 0 1|ZREVRANGE a 0 1|ZRANGEBYSCORE a 0 1|ZREVRANGEBYSCORE a 1 0|ZRANGEBYLEX a - +|\
    ZREVRANGEBYLEX a + -|ZREMRANGEBYRANK b 0 0|ZREMRANGEBYSCORE a 0 9|ZREMRANGEBYLEX a - +|ZPOPMIN a|ZPOPMAX b|\
    ZMPOP 2 c b MAX COUNT 2|ZRANDMEMBER a|ZSCAN a 0|ZUNION 2 a c|ZINTER 2 a c|ZDIFF 2 a c|ZUNIONSTORE c 2 a b|\
    ZINTERSTORE a 2 a b|ZDIFFSTORE a 2 a b|ZDIFFSTORE c 2 b a|ZINTERCARD 2 a c|ZRANGESTORE c a 0 1|\
    ZRANGESTORE a c 0 1|DEL a b a c|UNLINK a|EXISTS a c|TOUCH a|TYPE a|RENAME a b|RENAME a a|RENAMENX a b|\
    RENAMENX a c|COPY a b|COPY a b REPLACE|COPY a c DB 1 REPLACE|OBJECT ENCODING a|MEMORY USAGE a|EXPIRE a 900|\
    EXPIRE a 900 NX|PEXPIRE a 0|EXPIREAT a 1 LT|PEXPIREAT a 99999999999999|PERSIST a|PERSIST b|TTL a|PTTL a|\
    EXPIRETIME a|PEXPIRETIME a|PFADD a x|PFADD c x|PFCOUNT a|PFCOUNT a c|PFMERGE a b|PFMERGE c a|GEOADD a 1 1 x|GEOADD a 2 2 x|GEODIST a x x|\
    GEOHASH a x|GEOPOS a x|GEOSEARCH a FROMMEMBER x BYRADIUS 1 m|GEOSEARCHSTORE c a FROMMEMBER x BYRADIUS 1 m|\
    GEORADIUS a 1 1 1 km STORE b|GEORADIUS a 9 9 1 km STORE b|GEORADIUS_RO a 1 1 1 m|GEORADIUSBYMEMBER b x 1 m STOREDIST a|\
    GEORADIUSBYMEMBER_RO a x 1 m|SORT a ALPHA STORE c|SORT c STORE a|SORT b BY w* GET o*->f STORE a|SORT_RO a ALPHA|\
    SORT_RO a BY w*|MOVE a 2|MOVE b 1|DUMP a|RESTORE a 0 \0\x049572\x06\0w}->ZPuW|\
    RESTORE a 900000 \0\x049572\x06\0w}->ZPuW REPLACE|RESTORE a 1 \0\x049572\x06\0w}->ZPuW REPLACE ABSTTL";

const BLOCKING: &str = "\
    BLPOP c a 0.01|BRPOP b 0.01|BLMOVE a c LEFT RIGHT 0.01|BRPOPLPUSH b a 0.01|BLMPOP 0.01 2 c a LEFT|\
    BZPOPMIN c a 0.01|BZPOPMAX b 0.01|BZMPOP 0.01 2 c b MAX COUNT 2";

const STREAMS: &str = "\
    XADD a * f v|XADD a MAXLEN 1 * f v|XADD a NOMKSTREAM * f v|XTRIM a MINID 2|XDEL a 1|XLEN a|XRANGE a - +|\
    XREVRANGE a + -|XSETID a 9|XREAD STREAMS a c 0 0|XGROUP CREATE a h 0 MKSTREAM|XGROUP SETID a g 0|\
    XGROUP CREATECONSUMER a g d|XGROUP DELCONSUMER a g c|XGROUP DESTROY a g|XREADGROUP GROUP g d STREAMS a >|\
    XACK a g 1|XPENDING a g|XCLAIM a g d 0 1|XAUTOCLAIM a g d 0 0|XINFO STREAM a";

/// A sequence of the commands that Redis 7.0 does not have, with their events.
const NEWER: [(&str, &str); 16] = [
    ("MSETEX 1 a 1 EX 900", "set expire"),
    ("DELIFEQ a 2", ""),
    ("DELEX a IFEQ 1", "del"),
    ("HSETEX a EX 900 FIELDS 2 x 1 y 2", "hset hexpire"),
    ("HPERSIST a FIELDS 1 x", "hpersist"),
    ("HPERSIST a FIELDS 1 x", ""),
    ("HEXPIRE a 900 FIELDS 1 x", "hexpire"),
    ("HPEXPIRE a 900000 NX FIELDS 1 x", ""),
    ("HEXPIREAT a 99999999999 FIELDS 1 x", "hexpire"),
    ("HTTL a FIELDS 1 x", ""),
    ("HPTTL a FIELDS 1 x", ""),
    ("HEXPIRETIME a FIELDS 1 x", ""),
    ("HPEXPIRETIME a FIELDS 1 x", ""),
    ("HGETEX a PERSIST FIELDS 1 x", "hpersist"),
    ("HPEXPIREAT a 1 FIELDS 1 x", "hdel"),
    ("HGETDEL a FIELDS 1 y", "hdel del"),
];
