//! What scripts do besides updates of their keys.

use redis::{FromRedisValue, Value};

use super::nodes::{Connection, in_each_layout};

fn run<T: FromRedisValue>(connection: &mut Connection<'_>, source: &str) -> T {
    connection.call(("EVAL", source, 0))
}

#[test]
fn scripts_list_and_count_keys_with_their_own_changes() {
    in_each_layout(&[], |nodes| {
        let mut connection = nodes.connect(0);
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
    });
}

#[test]
fn cursors_are_short_and_a_scan_returns_each_name_once() {
    in_each_layout(&[], |nodes| {
        let mut clients = [0, 1, 2].map(|node| nodes.connect(node));
        let names: Vec<_> = (1_000..2_000).map(|number| number.to_string()).collect();
        let pairs: Vec<_> = names.iter().map(|name| (name, name)).collect();
        let () = clients[0].call(("MSET", &pairs));
        let () = clients[0].call(("HSET", "h", &pairs));
        let () = clients[0].call(("ZADD", "z", &pairs));
        let () = clients[0].call(("SADD", "s", &names));
        for (scan, step) in [
            (&["SCAN"][..], 1),
            (&["SSCAN", "s"], 1),
            (&["HSCAN", "h"], 2),
            (&["ZSCAN", "z"], 2),
        ] {
            let (mut cursor, mut found) = (0, Vec::new());
            for page in 0..names.len() {
                let (next, some): (u64, Vec<String>) =
                    clients[page % 3].call((scan, cursor, "MATCH", "1*"));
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
    });
}

#[test]
fn a_script_may_derive_keys_from_the_time_and_random_numbers() {
    in_each_layout(&[], |nodes| {
        let connection = &mut nodes.connect(0);
        for name in ["math.random(1e9)", "redis.call('time')[2]"] {
            let key: String = run(
                connection,
                &format!("local key = 'job:' .. {name} redis.call('incr', key) return key"),
            );
            assert_eq!(connection.call::<i64>(("GETDEL", key)), 1);
        }
        assert_eq!(connection.call::<Vec<String>>(("KEYS", "*")), [""; 0]);
    });
}

#[test]
fn scripts_ask_about_the_node_and_the_ring() {
    in_each_layout(&[], |nodes| {
        let mut listener = nodes.connect(2);
        listener.run::<()>("SUBSCRIBE news").unwrap();
        let connection = &mut nodes.connect(0);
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
                    connection.call::<String>(("EVAL", whole, keys.len(), keys)),
                    expected,
                    "{source} on {keys:?}"
                );
            }
            assert_eq!(connection.call::<i64>("DBSIZE"), 0);
        }
    });
}

#[test]
fn monitor_shows_once_what_scripts_call() {
    in_each_layout(&[], |nodes| {
        let mut monitor = nodes.connect(0);
        assert_eq!(monitor.run("MONITOR"), Ok(Value::Okay));
        let mut connection = nodes.connect(0);
        let () = connection.call(("SELECT", 3));
        // It starts again for each key that it has not named.
        run::<()>(
            &mut connection,
            "redis.call('SET', 'a', 1) redis.call('SET', 'b', 'it\\'s')",
        );
        let () = connection.call("PING");
        let lines = std::iter::repeat_with(|| {
            let line: String = redis::from_redis_value(monitor.receive().unwrap()).unwrap();
            line.split_once(' ').unwrap().1.to_owned()
        });
        let of_scripts = lines
            .take_while(|line| !line.ends_with("\"PING\""))
            .filter(|line| line.contains("lua]"));
        let expected = [r#"[3 lua] "SET" "a" "1""#, r#"[3 lua] "SET" "b" "it's""#];
        assert_eq!(of_scripts.collect::<Vec<_>>(), expected);
    });
}

#[test]
fn scripts_publish_to_sharded_channels() {
    in_each_layout(&[], |nodes| {
        let mut reader = nodes.connect(1);
        let (.., count): (String, String, u8) = reader.call(("SSUBSCRIBE", "news"));
        assert_eq!(count, 1);
        let source = "return redis.call('SPUBLISH', 'news', 'hello')";
        assert_eq!(run::<i64>(&mut nodes.connect(0), source), 1);
        let message: Vec<String> = redis::from_redis_value(reader.receive().unwrap()).unwrap();
        assert_eq!(message, ["smessage", "news", "hello"]);
    });
}
