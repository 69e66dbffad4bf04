//! Sizes that applications reach in ordinary use, through a proxy and a member.

use redis::Value;

use super::{eval, must, repeat};
use crate::deployed::{Deployed, MEMBER, PROXY};

#[test]
#[ignore = "slow: real processes"]
fn a_script_deletes_values_that_it_could_not_read() {
    let cluster = Deployed::shared();
    for node in [PROXY, MEMBER] {
        let client = &mut cluster.connect(node);
        repeat(client, 0..1_500, "SET page:% #50000");
        repeat(client, 0..1_500, "SADD tag page:%");
        assert_eq!(
            eval(
                client,
                "return redis.call('del', unpack(redis.call('smembers', 'tag')))"
            ),
            Ok(1_500)
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn reads_of_long_streams_leave_none_out() {
    let cluster = Deployed::shared();
    let client = &mut cluster.connect(MEMBER);
    for stream in 0..8 {
        repeat(client, 0..1_000, &format!("XADD s{stream} * f #10000"));
    }
    repeat(client, 0..8, "XGROUP CREATE s% g 0");
    for node in [PROXY, MEMBER] {
        for (read, expected) in [
            (
                "XREAD COUNT 1 STREAMS s0 s1 s2 s3 s4 s5 s6 s7 0 0 0 0 0 0 0 0",
                vec![1; 8],
            ),
            (
                "XREADGROUP GROUP g c COUNT 1 STREAMS s0 s1 s2 s3 s4 s5 s6 s7 > > > > > > > >",
                vec![1; 8],
            ),
            ("XREAD STREAMS s0 s1 s2 s3 0 0 0 0", vec![1_000; 4]),
        ] {
            let streams: Vec<Vec<Value>> = must(&mut cluster.connect(node), read);
            assert_eq!(
                Vec::from_iter(
                    streams
                        .iter()
                        .map(|stream| stream[1].as_sequence().unwrap().len())
                ),
                expected,
                "{read}"
            );
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn collections_that_are_longer_than_any_string_are_read_whole() {
    let cluster = Deployed::shared();
    let client = &mut cluster.connect(PROXY);
    for (write, read, length) in [
        ("RPUSH k #100000", "LRANGE k 0 -1", 180),
        ("HSET k % #100000", "HGETALL k", 360),
        ("SADD k %#100000", "SMEMBERS k", 180),
    ] {
        repeat(client, 0..180, write);
        for node in [PROXY, MEMBER] {
            assert_eq!(
                must::<Vec<Value>>(&mut cluster.connect(node), read).len(),
                length
            );
        }
        let () = must(client, "DEL k");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_stream_that_is_never_trimmed_keeps_growing() {
    let cluster = Deployed::shared();
    let client = &mut cluster.connect(PROXY);
    repeat(client, 0..80_000, "XADD tasks * data #250");
    assert_eq!(must::<usize>(client, "XLEN tasks"), 80_000);
    assert_eq!(must::<Vec<Value>>(client, "MGET tasks"), [Value::Nil]);
}

#[test]
#[ignore = "slow: real processes"]
fn a_script_clears_forty_thousand_keys() {
    const CLEAR: &str = "local cursor, count = '0', 0
        repeat
            local page = redis.call('scan', cursor, 'match', 'posts:*')
            cursor = page[1]
            for _, key in ipairs(page[2]) do count = count + redis.call('del', key) end
        until cursor == '0'
        return count";
    let cluster = Deployed::shared();
    let client = &mut cluster.connect(PROXY);
    repeat(client, 0..40_000, "SET posts:% #100");
    assert_eq!(eval(client, CLEAR), Ok(40_000));
    assert_eq!(must::<usize>(client, "DBSIZE"), 0);
}

#[test]
#[ignore = "slow: real processes"]
fn a_script_has_a_mebibyte() {
    let cluster = Deployed::shared();
    let source = format!(
        "local n = 0\n{}return redis.call('incrby', KEYS[1], n)",
        "n = n + 1\n".repeat(104_000)
    );
    for (node, sum) in [(PROXY, 104_000), (MEMBER, 208_000)] {
        assert_eq!(
            redis::cmd("EVAL")
                .arg(&source)
                .arg(1)
                .arg("sum")
                .query(&mut cluster.connect(node)),
            Ok(sum)
        );
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_script_computes_with_a_different_field_of_each_large_hash() {
    const SUM: &str = "local sum = 0
        for n = 0, 999 do sum = sum + (redis.call('exists', 'job:' .. n) == 1 and redis.call('hget', 'job:' .. n, 'f' .. n) or 0) end
        for n = 0, 999 do redis.call('hset', 'job:' .. n, 'f' .. n, redis.call('hget', 'job:' .. n, 'f' .. n) + 1) end
        return sum";
    let cluster = Deployed::shared();
    repeat(
        &mut cluster.connect(PROXY),
        0..1_000,
        "HSET job:% f% 2 data #12000",
    );
    assert_eq!(
        [PROXY, MEMBER].map(|node| eval(&mut cluster.connect(node), SUM)),
        [Ok(2_000), Ok(3_000)]
    );
}
