//! Transactions: in which database and in which order their commands run, and what happens to errors.

use redis::{Commands, ConnectionLike};

use super::nodes::{Connection, in_each_layout};

/// Regression test: the command ran twice, in the atomic update of database 0 and on its own in database 1.
#[test]
fn a_transaction_that_selects_another_database_writes_only_there_and_once() {
    in_each_layout(&[], |nodes| {
        let mut client = nodes.connect(0);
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
            let () = client.call(words);
        }
        let replies: Vec<redis::Value> = match client.call("EXEC") {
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
        let () = client.call(("SELECT", 1));
        assert_eq!(client.get::<_, i64>("n").unwrap(), 101);
    });
}

/// Regression test: a command on the watched key and another key ran after all commands on the watched key alone,
/// so it could undo commands that came later in the transaction.
#[test]
fn commands_after_one_on_the_watched_key_and_others_run_after_it() {
    in_each_layout(&[], |nodes| {
        let mut client = nodes.connect(0);
        for line in ["DEL a w", "RENAME a w", "COPY a w REPLACE", "FLUSHDB"] {
            client.set::<_, _, ()>("a", "old").unwrap();
            let mut run = |line: &str| -> redis::Value { client.run(line).unwrap() };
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
    });
}

/// As in Redis: a command with invalid arguments has an error in its place, and the other commands are executed.
#[test]
fn a_command_with_bad_arguments_is_queued_and_its_error_is_in_its_place() {
    in_each_layout(&[], |nodes| {
        let mut client = nodes.connect(0);
        let queued = |client: &mut Connection<'_>, line: &str| {
            let reply = client.run::<redis::Value>(line).unwrap();
            assert_eq!(
                reply,
                redis::Value::SimpleString("QUEUED".to_owned()),
                "{line}"
            );
        };
        for watched in [None, Some("WATCH a"), Some("WATCH other")] {
            client.run::<redis::Value>("DEL a").unwrap();
            if let Some(watched) = watched {
                client.run::<redis::Value>(watched).unwrap();
            }
            client.run::<redis::Value>("MULTI").unwrap();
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
            assert!(client.run::<redis::Value>("WATCH a b").is_err());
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
        for bad in ["NOSUCH a", "GET", "HSET a f", "CLIENT NOSUCH", "SWAPDB 0 1"] {
            client.run::<redis::Value>("MULTI").unwrap();
            queued(&mut client, "INCR a");
            assert!(client.run::<redis::Value>(bad).is_err(), "{bad}");
            let error = client.run::<redis::Value>("EXEC").unwrap_err();
            assert_eq!(error.code(), Some("EXECABORT"), "{bad}");
            assert_eq!(client.get::<_, i64>("a").unwrap(), 2);
        }
    });
}

/// The Redis that replies are compared with is too old for this command.
#[test]
#[cfg(feature = "scripts")]
fn msetex_writes_all_keys_or_none() {
    in_each_layout(&[], |nodes| {
        let mut clients = [nodes.connect(0), nodes.connect(1), nodes.connect(2)];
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
    });
}

/// Regression test: a script that was refused got the reply of the next command, and each command that of the one after it.
#[test]
#[cfg(feature = "scripts")]
fn each_command_gets_its_own_reply_if_a_script_is_unknown() {
    in_each_layout(&[], |nodes| {
        let mut client = nodes.connect(0);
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
        std::assert_matches!(replies[1], redis::Value::ServerError(_), "{replies:?}");
        assert_eq!(replies[2], redis::Value::BulkString(b"value".to_vec()));
        assert_eq!(replies[3], redis::Value::Okay);
    });
}

#[cfg(feature = "scripts")]
fn text_of(reply: &redis::Value) -> String {
    match reply {
        redis::Value::Nil => "nil".to_owned(),
        redis::Value::Array(all) => Vec::from_iter(all.iter().map(text_of)).join(" "),
        other => redis::from_redis_value_ref(other).unwrap(),
    }
}
