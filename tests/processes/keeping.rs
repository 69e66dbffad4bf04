//! A flood of cached values takes nothing from the keys that are kept.

use redis::{Commands, Connection};
use support::transfer::run;
use support::{Cluster, FEW_PARTITIONS, LONG_TIMEOUT, PATIENCE, eventually, http_get};

/// Regression test: a list, a stream, sessions and a set of tags were evicted, without an error.
#[test]
#[ignore = "slow: real processes"]
fn by_default_a_full_ring_refuses_writes_and_says_so() {
    let cluster = with_kept_keys("cache=none");
    let refusal = flood(&cluster).expect_err("nothing may be evicted");
    assert!(refusal.to_string().contains("`cache`"), "{refusal}");
    assert_kept(&mut cluster.connect(1));
    eventually("every node knows", PATIENCE, || {
        (0..3).all(|node| cluster.doctor(node).0.contains("kept keys"))
    });
    // Regression test: the page said "Healthy" while writes were refused.
    let client = &mut cluster.connect(0);
    let mut keys = FLOOD_KEYS..;
    eventually("every page says that it is full", PATIENCE, || {
        // The first refusal may have come from buffers that are free again.
        while client
            .set::<_, _, ()>(keys.next().unwrap(), "c".repeat(20_000))
            .is_ok()
        {}
        let pages = cluster
            .nodes
            .iter()
            .map(|node| http_get(&node.http, "/").unwrap());
        pages
            .filter(|page| {
                page.contains("Full: writes are refused") && page.contains("have filled node-")
            })
            .count()
            == 3
    });
    assert!(cluster.metric(0, "quorate_kept_memory_percent") >= Some(80));
}

#[test]
#[ignore = "slow: real processes"]
fn a_cache_database_gives_way() {
    let cluster = with_kept_keys("cache=1");
    flood(&cluster).unwrap();
    let client = &mut cluster.connect(1);
    assert_kept(client);
    for (database, policy) in [(0, "noeviction"), (1, "allkeys-lru")] {
        run::<()>(client, &format!("SELECT {database}"));
        assert_eq!(
            run::<(String, String)>(client, "CONFIG GET maxmemory-policy").1,
            policy
        );
    }
    assert!(run::<usize>(client, "DBSIZE") < FLOOD_KEYS / 2);
}

fn with_kept_keys(cache: &str) -> Cluster {
    let cluster = Cluster::start_for_load(
        3,
        &["max_memory=64MiB", FEW_PARTITIONS, LONG_TIMEOUT, cache],
    );
    let mut writes = redis::pipe();
    for number in 0..KEPT {
        writes.rpush("list", number).sadd("tags", number).set_ex(
            format!("session:{number}"),
            number,
            3_600,
        );
        writes.cmd("XADD").arg(("stream", "*", "job", number));
    }
    writes.exec(&mut cluster.connect(0)).unwrap();
    cluster
}

/// Writes 120 MB to database 1.
fn flood(cluster: &Cluster) -> redis::RedisResult<()> {
    let client = &mut cluster.connect(0);
    run::<()>(client, "SELECT 1");
    (0..FLOOD_KEYS).try_for_each(|key| client.set(key, "c".repeat(20_000)))
}

fn assert_kept(client: &mut Connection) {
    let sessions = Vec::from_iter((0..KEPT).map(|number| format!("session:{number}"))).join(" ");
    for line in [
        "LLEN list",
        "SCARD tags",
        "XLEN stream",
        &format!("EXISTS {sessions}"),
    ] {
        assert_eq!(run::<usize>(client, line), KEPT, "{line:.20}");
    }
}

const KEPT: usize = 1_000;
const FLOOD_KEYS: usize = 6_000;
