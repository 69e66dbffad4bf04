//! Keyspace notifications: messages about what happens to keys.

use std::time::Duration;

use redis::{Commands, PubSub};

use crate::common::{Cluster, PATIENCE, eventually};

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
        let _reply: redis::RedisResult<redis::Value> = request.query(&mut writer);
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
