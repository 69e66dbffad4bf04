//! Transactions: what `WATCH` protects, in which database commands run, and in which order.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use redis::{Commands, ConnectionLike, RedisResult};

use crate::common::{Cluster, LOAD_TIMEOUT, LONG_TIMEOUT, PATIENCE, connect, eventually};
use crate::deployed::{Deployed, MEMBER, PROXY};

fn settled(nodes: u16) -> Cluster {
    let cluster = Cluster::start(nodes, &[LOAD_TIMEOUT]);
    eventually("the nodes are ready", PATIENCE, || cluster.settled());
    cluster
}

/// Regression test: the command ran once for each mention of its key, and other clients got between.
#[test]
#[ignore = "slow: real processes"]
fn a_delete_that_repeats_its_key_counts_it_once() {
    let cluster = Deployed::own(&[]);
    let mut writer = cluster.connect(MEMBER);
    let mut client = cluster.connect(PROXY);
    // With notifications, the deletes of a pipeline are separate updates.
    let events = ["SET", "notify-keyspace-events", "KEA"];
    redis::cmd("CONFIG").arg(&events).exec(&mut client).unwrap();
    let mut listener = cluster.connect(PROXY);
    let mut listener = listener.as_pubsub();
    listener.subscribe("__keyevent@0__:expired").unwrap();
    let mut deletes = [redis::pipe(), redis::pipe(), redis::pipe()];
    deletes[0].atomic().del(&["repeated"; 2]);
    deletes[1].del(&["repeated"; 2]);
    deletes[2].del(vec!["repeated"; 1100]);
    let is_done = AtomicBool::new(false);
    let counts = thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                let () = writer.set("repeated", "value").unwrap();
            }
        });
        let deletes = (0..300).flat_map(|_| &deletes);
        let counts: RedisResult<Vec<(u16,)>> =
            deletes.map(|delete| delete.query(&mut client)).collect();
        is_done.store(true, Ordering::Relaxed);
        counts.unwrap()
    });
    assert_eq!(counts.into_iter().max(), Some((1,)));
}

/// Regression test: the command ran twice, in the atomic update of database 0 and on its own in database 1.
#[test]
#[ignore = "slow: real processes"]
fn a_transaction_that_selects_another_database_writes_only_there_and_once() {
    let cluster = settled(1);
    let mut client = cluster.connect(0);
    let run = |client: &mut redis::Connection, words: &[&str]| -> RedisResult<redis::Value> {
        redis::cmd(words[0]).arg(&words[1..]).query(client)
    };
    for words in [
        &["SELECT", "1"][..],
        &["SET", "n", "100"],
        &["SELECT", "0"],
        &["SET", "n", "10"],
        &["WATCH", "n"],
        &["MULTI"],
        &["INCR", "n"],
        &["SELECT", "1"],
        &["INCR", "n"],
        &["SELECT", "0"],
        &["INCR", "n"],
    ] {
        run(&mut client, words).unwrap();
    }
    let replies: Vec<redis::Value> = match run(&mut client, &["EXEC"]).unwrap() {
        redis::Value::Array(replies) => replies,
        other => panic!("{other:?}"),
    };
    let numbers: Vec<i64> = replies
        .iter()
        .filter_map(|reply| match reply {
            redis::Value::Int(number) => Some(*number),
            _ => None,
        })
        .collect();
    assert_eq!((replies.len(), numbers), (5, vec![11, 101, 12]));
    assert_eq!(client.get::<_, i64>("n").unwrap(), 12);
    run(&mut client, &["SELECT", "1"]).unwrap();
    assert_eq!(client.get::<_, i64>("n").unwrap(), 101);
}

/// Regression test: a command on the watched key and another key ran after all commands on the watched key alone,
/// so it could undo commands that came later in the transaction.
#[test]
#[ignore = "slow: real processes"]
fn commands_after_one_on_the_watched_key_and_others_run_after_it() {
    let cluster = settled(1);
    let mut client = cluster.connect(0);
    for line in ["DEL a w", "RENAME a w", "COPY a w REPLACE", "FLUSHDB"] {
        client.set::<_, _, ()>("a", "old").unwrap();
        let mut run = |line: &str| -> redis::Value {
            let words: Vec<&str> = line.split(' ').collect();
            let command = redis::cmd(words[0]).arg(&words[1..]).to_owned();
            command.query(&mut client).unwrap()
        };
        for line in ["WATCH w", "MULTI", line, "SET w new", "GET w"] {
            run(line);
        }
        let redis::Value::Array(replies) = run("EXEC") else {
            panic!("the transaction with {line} was not executed")
        };
        let new = redis::Value::BulkString(b"new".to_vec());
        assert_eq!(replies[1..], [redis::Value::Okay, new], "{line}");
        assert_eq!(client.get::<_, String>("w").unwrap(), "new", "{line}");
    }
}

/// As in Redis: a command with invalid arguments has an error in its place, and the other commands are executed.
#[test]
#[ignore = "slow: real processes"]
fn a_command_with_bad_arguments_is_queued_and_its_error_is_in_its_place() {
    let cluster = settled(1);
    let mut client = cluster.connect(0);
    let run = |client: &mut redis::Connection, line: &str| -> RedisResult<redis::Value> {
        let words: Vec<&str> = line.split(' ').collect();
        redis::cmd(words[0]).arg(&words[1..]).query(client)
    };
    let queued = |client: &mut redis::Connection, line: &str| {
        let reply = run(client, line).unwrap();
        assert_eq!(
            reply,
            redis::Value::SimpleString("QUEUED".to_owned()),
            "{line}"
        );
    };
    for watched in [None, Some("WATCH a"), Some("WATCH other")] {
        run(&mut client, "DEL a").unwrap();
        if let Some(watched) = watched {
            run(&mut client, watched).unwrap();
        }
        run(&mut client, "MULTI").unwrap();
        let bad = [
            "SET a v NX XX",
            "SETEX a 0 v",
            "EXPIRE a 1 NX XX",
            "SELECT x",
            "SELECT -1",
            "HINCRBY a f x",
            "MSET a b c",
            "HSET a f v g",
        ];
        queued(&mut client, "SET a 1");
        bad.iter().for_each(|line| queued(&mut client, line));
        queued(&mut client, "INCR a");
        assert!(run(&mut client, "WATCH a b").is_err());
        // The raw reply: `query` would fail with the first error in it.
        let replies = match client.req_command(&redis::cmd("EXEC")).unwrap() {
            redis::Value::Array(replies) => replies,
            other => panic!("{other:?}"),
        };
        let are_errors = replies
            .iter()
            .map(|reply| matches!(reply, redis::Value::ServerError(_)));
        let expected = [false].into_iter().chain([true; 8]).chain([false]);
        assert!(are_errors.eq(expected), "{replies:?}");
        assert_eq!(client.get::<_, i64>("a").unwrap(), 2);
    }
    // An unknown command or a wrong number of arguments discards the transaction.
    for bad in ["NOSUCH a", "GET", "HSET a f", "CLIENT NOSUCH", "DUMP a"] {
        run(&mut client, "MULTI").unwrap();
        queued(&mut client, "INCR a");
        assert!(run(&mut client, bad).is_err(), "{bad}");
        let error = run(&mut client, "EXEC").unwrap_err();
        assert_eq!(error.code(), Some("EXECABORT"), "{bad}");
        assert_eq!(client.get::<_, i64>("a").unwrap(), 2);
    }
}

/// Regression test: a script called with `EVALSHA` ran after the check of the watched key, so outside the atomic
/// update.
#[test]
fn a_watched_key_protects_scripts_called_by_hash() {
    let cluster = settled(3);
    let mut client = cluster.connect(0);
    let source = "return redis.call('incr', KEYS[1])";
    let name: String = redis::cmd("SCRIPT")
        .arg(&["LOAD", source])
        .query(&mut client)
        .unwrap();
    // The script does not run if the key was changed in between.
    let mut other = cluster.connect(0);
    redis::cmd("WATCH").arg("w").exec(&mut client).unwrap();
    other.set::<_, _, ()>("w", 5).unwrap();
    redis::cmd("MULTI").exec(&mut client).unwrap();
    redis::cmd("EVALSHA")
        .arg(&[&name, "1", "w"])
        .exec(&mut client)
        .unwrap();
    let nothing: Option<Vec<i64>> = redis::cmd("EXEC").query(&mut client).unwrap();
    assert_eq!((nothing, client.get("w")), (None, Ok(5)));
    // The script is removed between queueing and execution.
    redis::cmd("WATCH").arg("w").exec(&mut client).unwrap();
    redis::cmd("MULTI").exec(&mut client).unwrap();
    redis::cmd("EVALSHA")
        .arg(&[&name, "1", "w"])
        .exec(&mut client)
        .unwrap();
    redis::cmd("SCRIPT").arg("FLUSH").exec(&mut other).unwrap();
    let result: Option<Vec<i64>> = redis::cmd("EXEC").query(&mut client).unwrap();
    assert_eq!(result, Some(vec![6]));
    // The script is unknown when it is queued, and loaded again before the execution.
    redis::cmd("SCRIPT").arg("FLUSH").exec(&mut other).unwrap();
    redis::cmd("WATCH").arg("w").exec(&mut client).unwrap();
    redis::cmd("MULTI").exec(&mut client).unwrap();
    redis::cmd("EVALSHA")
        .arg(&[&name, "1", "w"])
        .exec(&mut client)
        .unwrap();
    redis::cmd("SCRIPT")
        .arg(&["LOAD", source])
        .exec(&mut other)
        .unwrap();
    let result: RedisResult<Vec<i64>> = redis::cmd("EXEC").query(&mut client);
    let error = format!("{:?}", result.unwrap_err());
    assert!(error.to_ascii_lowercase().contains("noscript"), "{error}");
    assert_eq!(client.get::<_, i64>("w").unwrap(), 6);
}

/// Regression test: the second write could be seen before the first.
#[test]
#[ignore = "slow: real processes"]
fn the_commands_of_a_transaction_take_effect_one_after_the_other() {
    let cluster = Deployed::shared();
    let stop = AtomicBool::new(false);
    let address = |node: usize| cluster.nodes[node].resp.clone();
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let mut client = connect(&address(0));
            for number in 1..=ROUNDS {
                redis::pipe()
                    .atomic()
                    .set("first", number)
                    .cmd("INCRBY")
                    .arg("second")
                    .arg(1)
                    .set("third", number)
                    .exec(&mut client)
                    .unwrap();
            }
            stop.store(true, Ordering::Relaxed);
        });
        let readers = (0..3).map(|node| {
            let (stop, mut client) = (&stop, connect(&address(node)));
            scope.spawn(move || {
                let mut read = |key: &str| client.get::<_, Option<u64>>(key).unwrap().unwrap_or(0);
                while !stop.load(Ordering::Relaxed) {
                    let (third, second, first) = (read("third"), read("second"), read("first"));
                    assert!(
                        third <= second && second <= first,
                        "{first} {second} {third}"
                    );
                }
            })
        });
        let readers: Vec<_> = readers.collect();
        writer.join().unwrap();
        readers
            .into_iter()
            .for_each(|reader| reader.join().unwrap());
    });
}

/// Regression test: reads were paused as well, and so was the command that ends the pause.
#[test]
#[ignore = "slow: real processes"]
fn a_pause_of_writes_lets_reads_pass_and_ends_at_once() {
    let cluster = settled(1);
    let (mut admin, mut client) = (cluster.connect(0), cluster.connect(0));
    client.set::<_, _, ()>("k", "before").unwrap();
    redis::cmd("CLIENT")
        .arg(&["PAUSE", "60000", "WRITE"])
        .exec(&mut admin)
        .unwrap();
    assert_eq!(client.get::<_, String>("k").unwrap(), "before");
    let writer = thread::spawn(move || client.set::<_, _, ()>("k", "after"));
    thread::park_timeout(std::time::Duration::from_millis(300));
    assert_eq!(admin.get::<_, String>("k").unwrap(), "before");
    eventually("the pause is over", PATIENCE / 2, || {
        redis::cmd("CLIENT")
            .arg("UNPAUSE")
            .exec(&mut admin)
            .unwrap();
        writer.is_finished()
    });
    writer.join().unwrap().unwrap();
    assert_eq!(admin.get::<_, String>("k").unwrap(), "after");
    redis::cmd("CLIENT")
        .arg(&["PAUSE", "60000"])
        .exec(&mut admin)
        .unwrap();
    redis::cmd("CLIENT")
        .arg("UNPAUSE")
        .exec(&mut admin)
        .unwrap();
    assert_eq!(admin.get::<_, String>("k").unwrap(), "after");
}

const ROUNDS: u64 = 300;

/// Regression test: the decision of a transaction had all values in full. If they were too long, its keys stayed locked for
/// a minute.
#[test]
#[ignore = "slow: real processes"]
fn long_values_change_together_and_what_is_too_long_is_refused() {
    let cluster = Cluster::start_for_load(3, &[LONG_TIMEOUT]);
    eventually("the nodes are ready", PATIENCE, || cluster.settled());
    let mut client = cluster.connect(0);
    let field = vec![b'x'; 1 << 20];
    for key in ["a", "b"] {
        for number in 0..12 {
            let _: () = client.hset(key, number, &field).unwrap();
        }
    }
    let changed: (i64, i64, i64) = redis::pipe()
        .atomic()
        .hset("a", "new", 1)
        .hdel("b", 3)
        .hset("b", 4, "short")
        .query(&mut client)
        .unwrap();
    assert_eq!(changed, (1, 1, 0));
    let both = vec![b'y'; 12 << 20];
    let mut too_long = redis::cmd("MSETNX");
    too_long.arg("c").arg(&both).arg("d").arg(&both);
    let refused = too_long.query::<i64>(&mut client).unwrap_err();
    assert_eq!(refused.code(), Some("TOOBIG"), "{refused}");
    let pairs = Vec::from_iter((0..32_769).map(|number| (format!("many:{number}"), 1)));
    let mut too_many = redis::cmd("MSETNX");
    let refused = too_many.arg(pairs).query::<i64>(&mut client).unwrap_err();
    assert_eq!(refused.code(), Some("TOOBIG"), "{refused}");
    assert!(refused.to_string().contains("32768 keys"), "{refused}");
    for node in 0..3 {
        let mut client = cluster.connect(node);
        let lengths: (i64, i64) = (client.hlen("a").unwrap(), client.hlen("b").unwrap());
        assert_eq!(lengths, (13, 11));
        assert_eq!(client.hget::<_, _, String>("b", 4).unwrap(), "short");
        assert!(!client.exists::<_, bool>("c").unwrap());
        assert!(client.set_nx::<_, _, bool>(format!("d{node}"), 1).unwrap());
    }
    let moved: (i64, i64) = redis::pipe()
        .atomic()
        .del("a")
        .del("b")
        .query(&mut client)
        .unwrap();
    assert_eq!(moved, (1, 1));
}

/// The Redis that replies are compared with is too old for this command.
#[test]
fn msetex_writes_all_keys_or_none() {
    let cluster = settled(3);
    let mut clients = [cluster.connect(0), cluster.connect(1), cluster.connect(2)];
    let steps = [
        ("MSETEX 2 a 1 b 2 XX", "0"),
        ("MSETEX 2 a 1 b 2 NX PXAT 4102444800000", "1"),
        ("PEXPIRETIME b", "4102444800000"),
        ("MSETEX 2 c 3 b 3 NX", "0"),
        ("MSETEX 2 a 3 c 3 XX", "0"),
        ("MGET a b c", "1 2 nil"),
        ("MSETEX 2 a 4 c 4 KEEPTTL", "1"),
        ("PEXPIRETIME a", "4102444800000"),
        ("TTL c", "-1"),
        ("MSETEX 2 a 5 a 6 xx", "1"),
        ("MGET a c", "6 4"),
        ("TTL a", "-1"),
        ("MSETEX 1 b 7 EXAT 1", "1"),
        ("EXISTS b", "0"),
        ("RPUSH list x", "1"),
        ("MSETEX 1 list EX EX 1000", "1"),
        ("GET list", "EX"),
        ("PERSIST list", "1"),
        ("EVAL return(redis.call('msetex',2,'d',1,'e',2)) 0", "1"),
        ("MGET d e", "1 2"),
        ("COMMAND GETKEYS MSETEX 2 a 1 b 2 EX 5", "a b"),
        ("MSETEX 0 a 1", "numkeys should be greater than 0"),
        ("MSETEX 2 a 1 b", "syntax error"),
        ("MSETEX 9223372036854775807 a 1", "syntax error"),
        ("MSETEX 1 a 1 NX XX", "syntax error"),
        ("MSETEX 1 a 1 EX 1 KEEPTTL", "syntax error"),
        ("MSETEX 1 a 1 KEEPTTL EX 1", "syntax error"),
        (
            "MSETEX 1 a 1 EX 0",
            "invalid expire time in 'msetex' command",
        ),
        ("GET a", "6"),
    ];
    for (number, (line, expected)) in steps.into_iter().enumerate() {
        let words: Vec<&str> = line.split(' ').collect();
        let reply = redis::cmd(words[0])
            .arg(&words[1..])
            .query(&mut clients[number % 3]);
        let text = match reply {
            Ok(reply) => text_of(&reply),
            Err(error) => error.detail().unwrap_or_default().to_owned(),
        };
        assert_eq!(text, expected, "{line}");
    }
}

fn text_of(reply: &redis::Value) -> String {
    match reply {
        redis::Value::Nil => "nil".to_owned(),
        redis::Value::Array(all) => Vec::from_iter(all.iter().map(text_of)).join(" "),
        other => redis::from_redis_value_ref(other).unwrap(),
    }
}

/// Regression test: a script that was refused got the reply of the next command, and each command that of the one after it.
#[test]
#[ignore = "slow: real processes"]
fn each_command_gets_its_own_reply_if_a_script_is_unknown() {
    let cluster = settled(1);
    let mut client = cluster.connect(0);
    let () = client.set("k", "value").unwrap();
    let source = "return 'ran'";
    let hash: String = redis::cmd("SCRIPT")
        .arg(&["LOAD", source])
        .query(&mut client)
        .unwrap();
    let () = redis::cmd("SCRIPT")
        .arg("FLUSH")
        .query(&mut client)
        .unwrap();
    for words in [
        &["MULTI"][..],
        &["SCRIPT", "LOAD", source],
        &["EVALSHA", &hash, "2", "a", "b"],
        &["GET", "k"],
        &["SET", "x", "y"],
    ] {
        let () = redis::cmd(words[0])
            .arg(&words[1..])
            .query(&mut client)
            .unwrap();
    }
    let replies: redis::Value = client.req_command(&redis::cmd("EXEC")).unwrap();
    let redis::Value::Array(replies) = replies else {
        panic!("{replies:?}");
    };
    assert_eq!(replies.len(), 4, "{replies:?}");
    assert!(
        matches!(replies[1], redis::Value::ServerError(_)),
        "{replies:?}"
    );
    assert_eq!(replies[2], redis::Value::BulkString(b"value".to_vec()));
    assert_eq!(replies[3], redis::Value::Okay);
}

/// Regression test: each connection kept the memory that was reserved for its replies, until no long value could be read.
#[test]
#[ignore = "slow: real processes"]
fn transactions_on_long_values_release_their_memory() {
    let cluster = Cluster::start(1, &["max_memory=256MiB", LONG_TIMEOUT]);
    eventually("the node is ready", PATIENCE, || cluster.settled());
    let value = vec![b'v'; 6 << 20];
    let mut clients: Vec<_> = (0..6).map(|_| cluster.connect(0)).collect();
    for client in &mut clients {
        for _ in 0..2 {
            let mut pipe = redis::pipe();
            pipe.atomic().set("k", &value).expire("k", 100);
            let _replies: redis::Value = pipe.query(client).unwrap();
        }
    }
    let mut other = cluster.connect(0);
    other.set_read_timeout(Some(PATIENCE)).unwrap();
    let read: Vec<u8> = other.get("k").unwrap();
    assert_eq!(read.len(), value.len());
}
