//! Transactions: what `WATCH` protects, what other clients see of them, and long values.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use redis::{Commands, RedisResult};
use support::{Cluster, LOAD_TIMEOUT, LONG_TIMEOUT, PATIENCE, connect, eventually};

use crate::deployed::{Deployed, MEMBER, PROXY};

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
    let cluster = Cluster::start(1, &[LOAD_TIMEOUT]);
    let (mut admin, mut client) = (cluster.connect(0), cluster.connect(0));
    client.set::<_, _, ()>("k", "before").unwrap();
    redis::cmd("CLIENT")
        .arg(&["PAUSE", "60000", "WRITE"])
        .exec(&mut admin)
        .unwrap();
    assert_eq!(client.get::<_, String>("k").unwrap(), "before");
    let writer = thread::spawn(move || client.set::<_, _, ()>("k", "after"));
    thread::sleep(std::time::Duration::from_millis(300));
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
    let cluster = Cluster::start_for_load(3, &["max_memory=512MiB", LONG_TIMEOUT]);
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
    let long = vec![b'y'; 12 << 20];
    // Values that a command brings along may go beyond its decision record. Those that it makes up may not.
    let brought = ["f", "g", "h"].map(|key| (key, &long));
    assert_eq!(client.mset_nx(&brought), Ok(true));
    assert_eq!(cluster.connect(1).strlen("h"), Ok(long.len()));
    assert_eq!(client.del(&["f", "g", "h"]), Ok(3));
    let mut too_long = redis::cmd("EVAL");
    too_long.arg("for _, key in ipairs(KEYS) do redis.call('setrange', key, 12582912, 'y') end");
    let refused = too_long
        .arg(3)
        .arg(&["c", "d", "e"])
        .exec(&mut client)
        .unwrap_err();
    assert_eq!(refused.code(), Some("TOOBIG"), "{refused}");
    let pairs = Vec::from_iter((0..250_001).map(|number| (format!("many:{number}"), 1)));
    let mut too_many = redis::cmd("MSETNX");
    let refused = too_many.arg(pairs).query::<i64>(&mut client).unwrap_err();
    assert_eq!(refused.code(), Some("TOOBIG"), "{refused}");
    assert!(
        refused.to_string().contains("keys can be used"),
        "{refused}"
    );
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
