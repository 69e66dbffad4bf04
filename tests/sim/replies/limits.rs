//! A limit that Redis lacks undoes a script or a transaction as a whole, and a full node serves those that free memory.

use redis::Value;

use super::nodes::{Connection, in_each_layout};

const SMALL_VALUES: &[&str] = &["max_value_bytes=32KiB"];

fn code(result: redis::RedisResult<Value>) -> String {
    let error = result.and_then(Value::extract_error).unwrap_err();
    error.code().unwrap().to_owned()
}

fn eval(client: &mut Connection<'_>, script: &str) -> redis::RedisResult<Value> {
    redis::cmd("EVAL").arg(script).arg(0).query(client)
}

/// Sends commands, which are separated by semicolons, in a `MULTI`.
fn exec(client: &mut Connection<'_>, commands: &str) -> redis::RedisResult<Value> {
    let () = client.call("MULTI");
    for command in commands.split(';') {
        drop(client.run::<Value>(command));
    }
    client.run("EXEC")
}

/// Repeats a command, in which `%` is a new number each time, until it fails with this code.
fn until_refused(client: &mut Connection<'_>, command: &str, expected: &str) {
    let replies = (0..10_000).map(|number| client.run(&command.replace('%', &number.to_string())));
    let mut replies = replies.map(|reply| reply.and_then(Value::extract_error));
    assert_eq!(code(replies.find(Result::is_err).unwrap()), expected);
}

#[test]
fn a_job_that_does_not_fit_stays_where_it_was() {
    in_each_layout(SMALL_VALUES, |nodes| {
        let client = &mut nodes.connect(0);
        let job = "j".repeat(2_000);
        until_refused(client, &format!("RPUSH ready {job}"), "TOOBIG");
        let () = client.call(&["ZADD", "due", "0", &job]);
        let take = "local job = redis.call('zpopmin', 'due')[1]";
        for add in [
            "redis.call('rpush', 'ready', job)",
            "redis.pcall('rpush', 'ready', job)",
            "pcall(redis.call, 'rpush', 'ready', job)",
            "xpcall(function() redis.call('setrange', 's', 40000, job) end, tostring)",
        ] {
            assert_eq!(
                code(eval(client, &format!("{take} {add}"))),
                "TOOBIG",
                "{add}"
            );
        }
        for commands in [
            "ZPOPMIN due;RPUSH ready JOB",
            "LPOP ready;RPUSH ready JOB JOB JOB",
        ] {
            assert_eq!(code(exec(client, &commands.replace("JOB", &job))), "TOOBIG");
        }
        let long_key = format!("ZPOPMIN due;RPUSH {} job", "k".repeat(70_000));
        assert_eq!(code(exec(client, &long_key)), "EXECABORT");
        assert_eq!(client.run("ZCARD due"), Ok(1));
        assert_eq!(client.run("LLEN ready"), Ok(16));
        // An error that Redis has too undoes nothing.
        let wrong = format!("{take} redis.call('incr', 'ready')");
        assert_eq!(code(eval(client, &wrong)), "WRONGTYPE");
        assert_eq!(client.run("ZCARD due"), Ok(0));
    });
}

#[test]
fn a_full_stream_claims_an_entry_or_says_that_it_cannot() {
    in_each_layout(SMALL_VALUES, |nodes| {
        let client = &mut nodes.connect(0);
        until_refused(client, "XADD s 1-% f v", "TOOBIG");
        let () = client.run("XGROUP CREATE s g $").unwrap();
        let ids =
            Vec::from_iter((0..client.run("XLEN s").unwrap()).map(|id: u32| format!("1-{id}")));
        let claim = |ids: &[String]| format!("XCLAIM s g c 0 {} FORCE JUSTID", ids.join(" "));
        assert_eq!(code(client.run(&claim(&ids))), "TOOBIG");
        assert_eq!(
            client.run("XPENDING s g - + 9"),
            Ok(Value::Array(Vec::new()))
        );
        assert_eq!(client.run(&claim(&ids[..3])), Ok(ids[..3].to_vec()));
    });
}

#[test]
fn a_full_node_refuses_producers_and_serves_workers() {
    in_each_layout(&["eviction=none"], |nodes| {
        let client = &mut nodes.connect(0);
        let job = "j".repeat(500);
        for _ in 0..9 {
            let () = client.call(&["RPUSH", "jobs", &job]);
            let () = client.call(&["XADD", "s", "*", "f", &job]);
        }
        let () = client.run("XGROUP CREATE s g 0").unwrap();
        nodes.ring.cluster_mut().limit_memory(256 * 1024);
        for number in 0..600 {
            drop(client.run::<Value>(&format!("SET page{number} {}", "x".repeat(2_000))));
        }
        until_refused(client, &format!("RPUSH jobs {job}"), "OOM");
        let jobs: usize = client.run("LLEN jobs").unwrap();

        let push = "EVAL return(redis.pcall('rpush','jobs',string.rep('j',5000))) 0";
        assert_eq!(code(client.run(push)), "OOM");
        assert_eq!(code(exec(client, &format!("LPOP jobs;{push}"))), "OOM");
        let too_much =
            "redis.call('lpop', 'jobs') redis.pcall('set', 'big', string.rep('x', 100000))";
        assert_eq!(code(eval(client, too_much)), "OOM");
        assert_eq!(client.run("LLEN jobs"), Ok(jobs));

        for command in [
            "BRPOP empty jobs 1",
            "XREADGROUP GROUP g a COUNT 5 STREAMS s >",
            "XAUTOCLAIM s g b 0 0",
            "EVAL redis.call('zadd','active',0,redis.call('lpop','jobs')) 0",
        ] {
            client
                .run::<Value>(command)
                .and_then(Value::extract_error)
                .expect(command);
        }
        exec(client, "LPOP jobs;DEL job")
            .and_then(Value::extract_error)
            .unwrap();
        assert_eq!(client.run("LLEN jobs"), Ok(jobs - 3));
    });
}
