//! Transactions are atomic and isolated: under contention, when they are large, and when scripts do not declare their keys.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;

use redis::{Commands, Connection, Pipeline, cmd};
use support::{Cluster, LOAD_TIMEOUT, PATIENCE, eventually};

use crate::deployed::Deployed;

fn multi() -> Pipeline {
    let mut pipe = redis::pipe();
    pipe.atomic();
    pipe
}

fn names(prefix: &str, count: usize) -> Vec<String> {
    (0..count)
        .map(|number| format!("{prefix}:{number}"))
        .collect()
}

/// The sum of a counter over all nodes.
fn total(cluster: &Cluster, name: &str) -> u64 {
    let of_node = |node| {
        cluster
            .metric(node, &format!("quorate_{name}_total"))
            .unwrap()
    };
    (0..cluster.nodes.len()).map(of_node).sum()
}

/// Runs clients that are spread over the nodes, and `check` in a loop until they have ended.
fn race<T: Send>(
    cluster: &Cluster,
    clients: usize,
    run: impl Fn(usize, &mut Connection) -> T + Sync,
    mut check: impl FnMut(&mut Connection),
) -> Vec<T> {
    thread::scope(|scope| {
        let threads = Vec::from_iter((0..clients).map(|number| {
            let (run, mut client) = (&run, cluster.connect(number % cluster.nodes.len()));
            scope.spawn(move || run(number, &mut client))
        }));
        let mut checking = cluster.connect(1);
        while !threads.iter().all(|thread| thread.is_finished()) {
            check(&mut checking);
        }
        check(&mut checking);
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    })
}

fn assert_balanced(client: &mut Connection) {
    let both: Vec<Option<i64>> = multi().get("a").get("b").query(client).unwrap();
    assert_eq!(both.iter().flatten().sum::<i64>(), 0, "{both:?}");
}

fn assert_all_equal(values: &[Option<usize>]) {
    assert!(values.iter().all(|value| *value == values[0]), "{values:?}");
}

#[test]
#[ignore = "slow: real processes"]
fn exec_is_aborted_only_by_a_commit() {
    let cluster = Deployed::shared();
    let transfer = |_, client: &mut Connection| {
        let mut commits = 0;
        for _ in 0..30 {
            let before: Option<i64> = client.get("a").unwrap();
            cmd("WATCH").arg(&["a", "b"]).exec(client).unwrap();
            let next = client.get::<_, Option<i64>>("a").unwrap().unwrap_or(0) + 1;
            let done: Option<()> = multi()
                .set("a", next)
                .set("b", -next)
                .query(client)
                .unwrap();
            assert_ne!(client.get("a"), Ok(before), "aborted without a rival");
            commits += i64::from(done.is_some());
        }
        commits
    };
    let commits: i64 = race(&cluster, 6, transfer, assert_balanced).iter().sum();
    assert_eq!(cluster.connect(0).get("a"), Ok(commits));

    let () = cluster.connect(0).set("constant", 1).unwrap();
    let guarded = |_, client: &mut Connection| {
        for _ in 0..30 {
            cmd("WATCH")
                .arg(&["constant", "missing"])
                .exec(client)
                .unwrap();
            let done: Option<()> = multi().incr("a", 1).decr("b", 1).query(client).unwrap();
            assert!(done.is_some());
        }
    };
    race(&cluster, 6, guarded, assert_balanced);
}

#[test]
#[ignore = "slow: real processes"]
fn transactions_on_one_key_commit_in_groups_and_none_fails() {
    let cluster = Deployed::own(&[]);
    let count = |number, client: &mut Connection| {
        Vec::from_iter((1..=20).map(|round| {
            let mut pipe = multi();
            pipe.incr(format!("own:{number}"), 1)
                .incr("a", 1)
                .decr("b", 1);
            let (own, a, b): (i64, i64, i64) = pipe.query(client).unwrap();
            assert_eq!((own, b), (round, -a));
            a
        }))
    };
    let mut counts = race(&cluster, 60, count, assert_balanced).concat();
    counts.sort_unstable();
    assert!(counts.into_iter().eq(1..=1_200));
    assert_eq!(total(&cluster, "transactions"), 1_200);
    assert!(total(&cluster, "transaction_groups") < 1_200);
}

#[test]
#[ignore = "slow: real processes"]
fn overlapping_writes_of_many_keys_neither_mix_nor_deadlock() {
    let cluster = Deployed::own(&["keyspace_levels=[\"l:=linearizable\"]"]);
    let (keys, linearizable) = (names("k", 40), names("l", 8));
    let write = |number, client: &mut Connection| {
        let pairs = |keys: &[String]| Vec::from_iter(keys.iter().map(|key| (key.clone(), number)));
        for _ in 0..20 {
            multi().mset(&pairs(&keys)).exec(client).unwrap();
            let () = client.mset(&pairs(&keys)).unwrap();
            let () = client.mset(&pairs(&linearizable)).unwrap();
        }
    };
    race(&cluster, 6, write, |client| {
        let (values,): (Vec<_>,) = multi().mget(&keys).query(client).unwrap();
        assert_all_equal(&values);
        assert_all_equal(&client.mget::<_, Vec<_>>(&keys).unwrap());
        assert_all_equal(&client.mget::<_, Vec<_>>(&linearizable).unwrap());
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_node_that_is_alone_writes_and_deletes_keys_together() {
    let cluster = Cluster::start(1, &[]);
    let keys = names("k", 300);
    let write = |number| {
        let client = &mut cluster.connect(0);
        let pairs = Vec::from_iter(keys.iter().map(|key| (key, number)));
        for _ in 0..100 {
            let () = client.mset(&pairs).unwrap();
            assert_all_equal(&client.mget::<_, Vec<_>>(&keys[..200]).unwrap());
            std::assert_matches!(client.del(&keys), Ok(0 | 300));
        }
    };
    thread::scope(|scope| (0..3).for_each(|number| _ = scope.spawn(move || write(number))));
}

#[test]
#[ignore = "slow: real processes"]
fn a_flush_and_the_writes_after_it_take_effect_together() {
    let cluster = Deployed::shared();
    let () = cluster.connect(0).set("rates", 1).unwrap();
    let reload = |_, client: &mut Connection| {
        for _ in 0..30 {
            let () = client.set("old", 1).unwrap();
            let mut pipe = multi();
            pipe.cmd("FLUSHDB").ignore().set("rates", 1).ignore();
            assert_eq!(pipe.cmd("DBSIZE").query(client), Ok((1,)));
        }
    };
    race(&cluster, 1, reload, |client| {
        assert_eq!(client.get("rates"), Ok(Some(1)));
    });
}

#[test]
#[ignore = "slow: real processes"]
fn bulk_loads_run_whole_also_if_they_take_entries() {
    let cluster = Cluster::start_for_load(1, &["max_memory=512MiB", LOAD_TIMEOUT]);
    let client = &mut cluster.connect(0);
    let (mut pages, mut timelines) = (multi(), multi());
    let value = vec![b'v'; 100_000];
    for key in names("page", 400) {
        pages.set(key, &value).ignore();
    }
    pages.lpush("log", "w").ltrim("log", 0, 9).ignore();
    assert_eq!(pages.query(client), Ok((1,)));
    assert_eq!(client.get("page:0"), Ok(value));
    for key in names("t", 33_000) {
        timelines
            .lpush(&key, "p")
            .ignore()
            .ltrim(key, 0, 99)
            .ignore();
    }
    assert_eq!(timelines.srem("none", 1).query(client), Ok((0,)));
    assert_eq!(cmd("DBSIZE").query(client), Ok(33_401));
}

#[test]
#[ignore = "slow: real processes"]
fn any_number_of_commands_on_one_key_is_atomic() {
    let cluster = Deployed::shared();
    let mut refill = multi();
    refill.del("list");
    for number in 0..3_000 {
        refill.rpush("list", number);
    }
    refill.exec(&mut cluster.connect(0)).unwrap();
    let write = |_, client: &mut Connection| {
        for round in 0..6 {
            if round % 2 == 0 {
                cmd("WATCH").arg("list").exec(client).unwrap();
            }
            assert_eq!(refill.query::<Vec<i64>>(client).unwrap().len(), 3_001);
        }
    };
    race(&cluster, 1, write, |client| {
        assert_eq!(client.llen("list"), Ok(3_000));
    });
}

#[test]
#[ignore = "slow: real processes"]
fn ten_thousand_keys_change_together_while_others_use_them() {
    let cluster = Deployed::shared();
    let keys = names("k", 10_000);
    let write = |_, client: &mut Connection| {
        let mut pipe = multi();
        for key in &keys {
            pipe.incr(key, 1);
        }
        cmd("WATCH").arg(&keys).exec(client).unwrap();
        assert_eq!(pipe.query(client), Ok(vec![1; keys.len()]));
    };
    race(&cluster, 1, write, |client| {
        let first: Option<u8> = client.get("k:0").unwrap();
        assert!(first <= client.get("k:9999").unwrap());
        let mut pipe = multi();
        pipe.get("k:0").get("k:9999").incr("audits", 1).ignore();
        assert_all_equal(&pipe.query::<Vec<_>>(client).unwrap());
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_large_transaction_runs_to_its_end_without_its_client() {
    let cluster = Deployed::own(&["max_value_bytes=1MiB"]);
    let mut client = cluster.connect(1);
    let value = vec![b'v'; 1_000];
    // Its writes fit into a decision record, or a part or most of them need stages.
    for count in [990, 1_500, 3_000] {
        let (keys, mut pipe) = (names(&count.to_string(), count), redis::pipe());
        pipe.cmd("MULTI");
        for key in &keys {
            // The long replies make the node notice that the client has left.
            pipe.set(key, &value).get(key);
        }
        let mut leaving = TcpStream::connect(&cluster.nodes[0].resp).unwrap();
        leaving.write_all(&pipe.get_packed_pipeline()).unwrap();
        let mut queued = vec![0; "+OK\r\n".len() + 2 * count * "+QUEUED\r\n".len()];
        leaving.read_exact(&mut queued).unwrap();
        leaving.write_all(b"EXEC\r\n").unwrap();
        drop(leaving);
        eventually("the last key is written", PATIENCE, || {
            client.exists(keys.last()) == Ok(true)
        });
        assert_eq!(client.exists(&keys), Ok(count));
    }
}

#[test]
#[ignore = "slow: real processes"]
fn writes_do_not_read_the_old_values() {
    // Together they are larger than a transaction may read.
    let cluster = Cluster::start(1, &["max_memory=96MiB", "max_value_bytes=2MiB"]);
    let (mut client, keys) = (cluster.connect(0), names("k", 20));
    let (mut appends, mut sets) = (redis::pipe(), multi());
    appends.cmd("MULTI");
    for key in &keys {
        let () = client.set(key, vec![0_u8; 1 << 20]).unwrap();
        appends.append(key, "x");
        sets.del(key).set(key, 7).ignore();
    }
    appends.exec(&mut client).unwrap();
    assert_eq!(cmd("EXEC").query(&mut client), Ok(vec![(1 << 20) + 1; 20]));
    assert_eq!(sets.query(&mut client), Ok(vec![1; 20]));
    assert_eq!(client.mget(&keys), Ok(vec![7; 20]));
}

#[test]
#[ignore = "slow: real processes"]
fn scripts_find_thousands_of_undeclared_keys_in_few_runs() {
    // With five nodes, the one that runs the script has no copy of many keys.
    let cluster = Deployed::own(&["request_timeout=6s", "script_timeout=1s"]);
    let (mut client, keys) = (cluster.connect(0), names("item", 2_000));
    let pairs = Vec::from_iter(keys.iter().map(|key| (key, 1)));
    let () = client.sadd("tag", &keys).unwrap();
    let each = |of: &str, call: &str| {
        format!(
            "local n = 0 for _, key in ipairs({of}) do n = n + redis.call('{call}', key) end return n"
        )
    };
    for source in [
        "return redis.call('del', unpack(redis.call('smembers', KEYS[1])))".to_owned(),
        each("redis.call('smembers', KEYS[1])", "del"),
        // It fails on a key that is taken to be missing.
        each("redis.call('smembers', KEYS[1])", "getdel"),
        each("redis.call('keys', 'item:*')", "unlink"),
    ] {
        let () = client.mset(&pairs).unwrap();
        let before = total(&cluster, "transaction_reruns");
        let deleted = cmd("EVAL")
            .arg(&source)
            .arg(1)
            .arg("tag")
            .query(&mut client);
        assert_eq!(
            (deleted, client.exists(&keys)),
            (Ok(2_000), Ok(0)),
            "{source}"
        );
        let reruns = total(&cluster, "transaction_reruns") - before;
        assert!(reruns < 200, "{reruns} reruns of {source}");
    }
    let () = client.sadd(&keys[1_999], "last").unwrap();
    assert_eq!(client.sunion(&keys), Ok(vec!["last".to_owned()]));
}

#[test]
#[ignore = "slow: real processes"]
fn scripts_that_derive_keys_from_a_shared_counter_all_finish() {
    let cluster = Deployed::own(&["script_timeout=500ms"]);
    let source = "local id = redis.call('incr', 'a') redis.call('decr', 'b') return redis.call('incr', 'job:' .. id - 1)";
    let add = |_, client: &mut Connection| {
        for _ in 0..10 {
            assert_eq!(cmd("EVAL").arg(source).arg(0).query(client), Ok(1));
        }
    };
    race(&cluster, 12, add, assert_balanced);
    assert_eq!(cluster.connect(0).exists(names("job", 121)), Ok(120));
}
