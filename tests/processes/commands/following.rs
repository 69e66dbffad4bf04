//! `quorate import --follow`, with real servers as its sources.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use redis::{Connection, Value};
use support::redis_server::Redis;
use support::transfer::{NO_REDIS, contents, fill, run};
use support::{
    Cluster, FEW_PARTITIONS, LONG_TIMEOUT, PATIENCE, connect, eventually, signal, skipped,
};

use super::moving::{Follower, number};

#[test]
#[ignore = "slow: real processes"]
fn mixed_writes_to_redis_arrive_across_broken_connections() {
    match Redis::start_with(SOURCE) {
        Some(redis) => follow_mixed_writes(&redis),
        None => skipped("following Redis", NO_REDIS),
    }
}

#[test]
#[ignore = "slow: real processes"]
fn mixed_writes_to_valkey_arrive_across_broken_connections() {
    match Redis::valkey(SOURCE) {
        Some(valkey) => follow_mixed_writes(&valkey),
        None => skipped("following Valkey", "valkey-server is not installed"),
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_new_snapshot_removes_what_was_deleted_meanwhile() {
    let Some(redis) = Redis::start_with(SOURCE) else {
        return skipped("following after a gap", NO_REDIS);
    };
    let cluster = Cluster::start(1, &[LONG_TIMEOUT, FEW_PARTITIONS]);
    let source = &mut connect(&redis.address);
    run::<()>(source, "MSET stays 1 goes 1");
    let follower = Follower::start(&redis, &cluster, &[]);
    follower.await_text("following");
    signal(follower.process.id(), "-STOP");
    for line in ["CLIENT KILL TYPE replica", "DEL goes", "INCR stays"] {
        run::<()>(source, line);
    }
    for _ in 0..4 {
        run::<()>(source, &format!("SET long {}", "x".repeat(3_000_000)));
    }
    eventually("the backlog has moved on", PATIENCE, || {
        number(source, "repl_backlog_first_byte_offset") > 1_000_000
    });
    signal(follower.process.id(), "-CONT");
    eventually("there is a second snapshot", PATIENCE, || {
        number(source, "sync_full") == 2
    });
    let (text, is_complete) = follower.finish();
    assert!(is_complete, "{text}");
    assert!(contents(&mut cluster.connect(0)) == contents(source));
}

#[test]
#[ignore = "slow: real processes"]
fn what_cannot_be_copied_is_listed_and_fails_the_import() {
    let Some(redis) = Redis::start_with(SOURCE) else {
        return skipped("following with skipped keys", NO_REDIS);
    };
    let cluster = Cluster::start(1, &["max_value_bytes=1MiB", LONG_TIMEOUT, FEW_PARTITIONS]);
    let source = &mut connect(&redis.address);
    let follower = Follower::start(&redis, &cluster, &[]);
    follower.await_text("following");
    for line in [
        "SET long a",
        "SETRANGE long 2000000 x",
        "GEOADD places 1 2 here",
    ] {
        run::<()>(source, line);
    }
    let (text, is_complete) = follower.finish();
    assert!(
        !is_complete && text.contains("\"long\" in database 0"),
        "{text}"
    );
    let score = "ZSCORE places here";
    assert_eq!(
        run::<f64>(&mut cluster.connect(0), score).to_bits(),
        run::<f64>(source, score).to_bits()
    );
}

fn follow_mixed_writes(redis: &Redis) {
    let cluster = Cluster::start_for_load(4, &[LONG_TIMEOUT, FEW_PARTITIONS]);
    let source = &mut connect(&redis.address);
    fill(source);
    let (written, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let follower = std::thread::scope(|scope| {
        scope.spawn(|| write_until(&mut connect(&redis.address), &written, &is_over));
        let _ends = Ends(&is_over);
        let write_more = || {
            let enough = written.load(Ordering::Relaxed) + 1_500;
            eventually("writes go on", PATIENCE, || {
                written.load(Ordering::Relaxed) > enough
            });
        };
        let follower = Follower::start(redis, &cluster, &[]);
        follower.await_text("following");
        write_more();
        assert_eq!(run::<u64>(source, "CLIENT KILL TYPE replica"), 1);
        eventually("it has resumed", PATIENCE, || {
            number(source, "sync_partial_ok") == 1
        });
        for _ in 0..3 {
            // The outcome of what was under way is unknown.
            run::<()>(&mut cluster.connect(0), "CLIENT KILL TYPE normal");
            write_more();
        }
        follower
    });
    let (text, is_complete) = follower.finish();
    assert!(is_complete && text.contains("nothing is missing"), "{text}");
    assert_eq!(number(source, "sync_full"), 1);
    eventually("short-lived keys have expired", PATIENCE, || {
        run::<Vec<String>>(&mut connect(&redis.address), "KEYS short*").is_empty()
    });
    let (copied, expected) = (contents(&mut cluster.connect(3)), contents(source));
    let mut keys = copied.keys().chain(expected.keys());
    if let Some(key) = keys.find(|key| copied.get(*key) != expected.get(*key)) {
        let name = String::from_utf8_lossy(&key.1);
        panic!(
            "{name}: {:?}, not {:?}\n{text}",
            copied.get(key),
            expected.get(key)
        );
    }
}

/// About a thousand of [`WRITES`] a second, with one of a few numbers for each `@`.
fn write_until(source: &mut Connection, written: &AtomicU64, is_over: &AtomicBool) {
    let mut dice = 1_usize;
    let mut roll = |sides: usize| {
        dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (dice >> 33) % sides
    };
    while !is_over.load(Ordering::Relaxed) {
        let mut pipeline = redis::pipe();
        for _ in 0..10 {
            for line in WRITES[roll(WRITES.len())].split(';') {
                let words = line
                    .split(' ')
                    .map(|word| word.replace('@', &roll(7).to_string()));
                pipeline
                    .add_command(redis::Cmd::new())
                    .arg(Vec::from_iter(words));
            }
        }
        pipeline.ignore_errors().query::<Value>(source).unwrap();
        written.fetch_add(10, Ordering::Relaxed);
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

struct Ends<'a>(&'a AtomicBool);

impl Drop for Ends<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

const SOURCE: &[&str] = &[
    "--repl-diskless-sync-delay",
    "0",
    "--repl-backlog-size",
    "2mb",
];

/// Most of them have another effect if they are applied twice, or not at all.
pub(super) const WRITES: &[&str] = &[
    "INCR count@",
    "INCRBYFLOAT float@ 0.25",
    "SET text@ value@ EX 5000",
    "SET text@ other@ KEEPTTL",
    "MSET text@ a text@ b",
    "APPEND log@ @",
    "SETRANGE log@ @ x",
    "SETBIT bits@ @ 1",
    "BITOP XOR bits@ bits@ log@",
    "GETEX text@ PX 7000000",
    "GETDEL text@",
    "EXPIRE list@ 6000",
    "PERSIST list@",
    "SET short 1 PX 30;INCR short;PEXPIRE short 30",
    "SET saved 1 PX 20;INCR saved;PERSIST saved",
    "RPUSH list@ a@ b@",
    "LPOP list@",
    "LMOVE list@ list@ LEFT RIGHT",
    "LREM list@ 1 a@",
    "SORT list@ ALPHA STORE sorted@",
    "HINCRBY hash@ field@ 1",
    "HSET hash@ name@ @",
    "HDEL hash@ name@",
    "HPEXPIRE hash@ 9000000 FIELDS 1 name@",
    "SADD set@ @ x@",
    "SPOP set@",
    "SMOVE set@ set@ @",
    "SUNIONSTORE set@ set@ set@",
    "ZINCRBY zset@ 1.5 member@",
    "ZPOPMIN zset@",
    "ZINTERSTORE common@ 2 zset@ zset@",
    "GEOADD places@ 1@ 2@ place@",
    "RENAME count@ count@",
    "COPY hash@ copy@ REPLACE",
    "MOVE float@ 3",
    "UNLINK text@ copy@",
    "PUBLISH news @",
    "MULTI;INCR count@;RPUSH list@ t;HINCRBY hash@ total 1;EXEC",
    "EVAL redis.call('rpush',KEYS[1],redis.call('incr',KEYS[2])) 2 list@ count@",
    "SELECT 4;INCR elsewhere@;SELECT 0",
];
