//! Each server has its own way to tell replicas of a write. None may make the import read a key again.

use redis::Connection;
use support::redis_server::Redis;
use support::transfer::{run, succeeds};
use support::{Cluster, FEW_PARTITIONS, LONG_TIMEOUT, PATIENCE, connect, eventually, skipped};

use super::{Follower, SOURCE, attempt, run_all};

#[test]
#[ignore = "slow: real processes"]
fn every_form_of_a_write_is_replayed() {
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LONG_TIMEOUT]);
    for (name, server) in [
        ("Redis 6", Redis::installed("redis-6/bin/redis-server", &[])),
        ("Redis 7", Redis::start_with(SOURCE)),
        (
            "Redis 8",
            Redis::installed("redis-8/bin/redis-server", SOURCE),
        ),
        ("Valkey", Redis::valkey(SOURCE)),
    ] {
        let Some(server) = server else {
            skipped(&format!("following {name}"), "it is not installed");
            continue;
        };
        let (source, node) = (&mut connect(&server.address), &mut cluster.connect(0));
        run::<()>(node, "FLUSHALL");
        let follower = Follower::following(&server, &cluster, &[]);
        for (place, lines) in FORMS.iter().enumerate() {
            // A server may lack a command or an option.
            let send = |line: &str| attempt(source, &line.replace('@', &place.to_string()));
            let replies = Vec::from_iter(lines.split(';').map(send));
            assert!(replies.iter().all(Result::is_ok) || name != "Valkey" || place >= VALKEY_FORMS);
        }
        await_expired_field(source);
        run_all(
            source,
            "HINCRBY fields count 1;HSET fields more 1;SET end 1",
        );
        eventually("the writes have arrived", PATIENCE, || {
            run(node, "EXISTS end")
        });
        let (text, is_complete) = follower.finish();
        assert!(is_complete, "{name}: {text}");
        let calls: String = run(source, "INFO commandstats");
        assert!(!calls.contains("cmdstat_type:"), "{name}: {calls}");
        succeeds(&cluster, 0, &format!("verify redis://{}", server.address));
    }
}

/// From then on, one field of the hash has expired. That is no reason to doubt the others.
fn await_expired_field(source: &mut Connection) {
    run::<()>(source, "HSET fields count 1 brief 1");
    if attempt(source, "HPEXPIRE fields 20 FIELDS 1 brief").is_ok() {
        eventually("the field is gone", PATIENCE, || {
            run::<u8>(source, "HLEN fields") == 1
        });
    }
}

/// The later ones are for Redis 8.
const VALKEY_FORMS: usize = FORMS.len() - 2;
/// Each has its own keys.
const FORMS: &[&str] = &[
    "SET @ a EX 5000;SET @ b XX GET;SET @ c PX 5000000;SET @ d KEEPTTL;SET n@ a NX EXAT 9000000000",
    "SETEX @ 5000 a;PSETEX p@ 5000000 a;SETNX n@ a;GETSET n@ b;MSETNX m@ a o@ b;GETDEL m@",
    "SET @ a;SET @ b IFEQ a PX 5000000;SET d@ a;DELIFEQ d@ a",
    "MSETEX 2 @ a o@ b EX 5000;MSETEX 1 n@ a NX PX 5000000;MSETEX 1 @ c XX KEEPTTL",
    "SET @ 1;GETEX @ EX 5000;GETEX @ PERSIST;GETEX @ EXAT 9000000000;INCRBYFLOAT @ 0.5",
    "RPUSH @ a b c d;EXPIRE @ 5000;PEXPIRE @ 6000000 GT;EXPIREAT @ 9000000000;LPOP @",
    "RPUSH @ a b c d;PEXPIRE @ 5000000;RENAME @ r@;COPY r@ c@;COPY r@ c@ DB 3;MOVE r@ 4",
    "RPUSH @ c b a d e f;BLPOP @ 1;BLMOVE @ o@ LEFT LEFT 1;LMPOP 1 @ LEFT;SORT @ ALPHA STORE s@",
    "SADD @ a b c d e;SPOP @;SPOP @ 2;SUNIONSTORE u@ @ @;SPOP @ 9",
    "ZADD @ 1 a 2 b 3 c 4 d;ZADD @ GT INCR 1 a;BZPOPMIN @ 1;ZMPOP 1 @ MAX;ZRANGESTORE r@ @ 0 -1",
    "GEOADD @ 13.4 52.5 a 2.35 48.85 b;GEOADD @ XX CH 13.5 52.5 a",
    "PFADD @ a b c;PFCOUNT @;PFMERGE m@ @;BITFIELD b@ INCRBY u8 0 3",
    "HSETEX @ EX 5000 FIELDS 2 a 1 b 2;HSETEX @ FNX PX 5000000 FIELDS 1 c 3;HSETEX @ FXX KEEPTTL FIELDS 1 a 4",
    "HSET @ a 1 b 2 c 3;HEXPIRE @ 5000 NX FIELDS 2 a b;HINCRBYFLOAT @ a 0.5;HPERSIST @ FIELDS 1 b",
    "HSET @ a 1 b 2 c 3;HGETEX @ EX 5000 FIELDS 2 a b;HGETEX @ PERSIST FIELDS 1 a;HGETDEL @ FIELDS 1 c",
    "XADD @ * a 1;XADD @ MAXLEN ~ 1 LIMIT 10 * a 2;XADD @ NOMKSTREAM MINID 0 * a 3;XTRIM @ MAXLEN ~ 0 LIMIT 10",
    "XADD @ 1 a 1;XADD @ 2 a 2;XADD @ 3 a 3;XGROUP CREATE @ g 0;XREADGROUP GROUP g c COUNT 2 STREAMS @ >;\
     XREADGROUP GROUP g c STREAMS @ 0;XAUTOCLAIM @ g d 0 0 COUNT 1;XDEL @ 2;XREADGROUP GROUP g e NOACK STREAMS @ >",
    "SET @ a;SET @ b IFNE c;DELEX @ IFEQ b",
    "XADD @ KEEPREF MAXLEN 5 * a 1;XADD @ IDMP producer one * a 2;XADD @ IDMPAUTO producer * a 3",
];
