//! Keyspace notifications: messages about what happens to keys.

use std::time::Duration;

use quorate::command::CommandKind;
use redis::{Commands, Value};
use support::events::{BLOCKING, COMMANDS, NEWER, STREAMS, next, wants};
use support::redis_server::Redis;
use support::{Cluster, LONG_TIMEOUT, PATIENCE, SCRIPT_TIMEOUT, eventually, skipped};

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
