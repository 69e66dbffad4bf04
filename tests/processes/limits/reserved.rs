//! Reads and refused writes cost neither keys nor connections.

use redis::Value;
use support::{Cluster, FEW_PARTITIONS, LOAD_TIMEOUT};

use super::{eval, must, peak_mib, repeat};

const SETTINGS: &[&str] = &[
    "max_memory=256MiB",
    "cache=all",
    FEW_PARTITIONS,
    LOAD_TIMEOUT,
];

#[test]
#[ignore = "slow: real processes"]
fn listing_a_backlog_evicts_nothing() {
    let cluster = Cluster::start_for_load(1, SETTINGS);
    let client = &mut cluster.connect(0);
    repeat(client, 0..15_000, "SET page:% #10000");
    repeat(client, 0..120_000, "XADD s * kind signup");
    let () = must(client, "XGROUP CREATE s g 0");
    repeat(
        client,
        0..120,
        "XREADGROUP GROUP g c COUNT 1000 STREAMS s >",
    );
    assert_eq!(
        must::<Vec<Value>>(client, "XINFO STREAM s FULL COUNT 0")[15]
            .as_sequence()
            .unwrap()
            .len(),
        120_000
    );
    assert_eq!(
        must::<Vec<Value>>(client, "XPENDING s g - + 1000000").len(),
        120_000
    );
    assert_eq!(
        must::<usize>(client, "DBSIZE"),
        15_001,
        "{} MiB",
        peak_mib(&cluster, 0)
    );
}

#[test]
#[ignore = "slow: real processes"]
fn a_script_that_writes_too_much_evicts_nothing() {
    let cluster = Cluster::start_for_load(3, SETTINGS);
    let client = &mut cluster.connect(0);
    repeat(client, 0..10_000, "SET page:% #10000");
    for call in ["call", "pcall"] {
        let refused = eval::<()>(
            client,
            &format!("for i = 1, 60 do redis.{call}('setbit', 'seen:' .. i, 100000000, 1) end"),
        );
        assert_eq!(refused.unwrap_err().code(), Some("TOOBIG"));
    }
    assert_eq!(must::<usize>(client, "DBSIZE"), 10_000);
    assert!(peak_mib(&cluster, 0) <= 256);
}

#[test]
#[ignore = "slow: real processes"]
fn scripts_on_a_full_cache_evict_little() {
    let cluster = Cluster::start_for_load(3, SETTINGS);
    let client = &mut cluster.connect(0);
    repeat(client, 0..5_000, "SET page:% #50000");
    let before: usize = must(client, "DBSIZE");
    assert!(before < 5_000);
    let each = |call| format!("local n = 0 for i = 0, 4999 do n = n + {call} end return n");
    let read_all = each("#(redis.call('get', 'page:' .. i) or '')");
    let read: usize = eval(client, &read_all).unwrap();
    assert!(read > before * 3 / 4 * 50_000, "{read} of {before} values");
    let after: usize = must(client, "DBSIZE");
    assert!(after > before * 3 / 4, "{after} of {before}");
    let deleted: usize = eval(client, &each("redis.call('del', 'page:' .. i)")).unwrap();
    assert!(deleted > before * 3 / 4, "{deleted} of {before}");
    assert_eq!(must::<usize>(client, "DBSIZE"), 0);
}

#[test]
#[ignore = "slow: real processes"]
fn thirty_clients_read_a_large_collection_together() {
    let cluster = Cluster::start_for_load(1, SETTINGS);
    repeat(&mut cluster.connect(0), 0..10_000, "RPUSH l #500");
    repeat(&mut cluster.connect(0), 0..10_000, "XADD s * f #500");
    for (read, length) in [
        ("LRANGE l 0 -1", 10_000),
        ("XRANGE s - +", 10_000),
        ("XREAD STREAMS s 0", 1),
    ] {
        std::thread::scope(|scope| {
            for _ in 0..30 {
                scope.spawn(|| {
                    assert_eq!(
                        must::<Vec<Value>>(&mut cluster.connect(0), read).len(),
                        length
                    );
                });
            }
        });
    }
    assert!(
        peak_mib(&cluster, 0) <= 128,
        "{} MiB",
        peak_mib(&cluster, 0)
    );
}
