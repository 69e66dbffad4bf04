//! Long commands and large values through a proxy, with the memory that the Helm chart gives each node.

use redis::Connection;
use support::{Cluster, FEW_PARTITIONS};

use super::{must, peak_mib};
use crate::deployed::Deployed;

const MEMBER: usize = 0;
const PROXY: usize = 3;

/// Runs a test, in which no node may pass its `max_memory`.
fn with_chart(test: impl FnOnce(&Cluster)) {
    let args = [
        "--nodes=3",
        "--proxies=1",
        "--set-on=node-3:max_memory=204MiB",
    ];
    let settings = ["max_memory=819MiB", FEW_PARTITIONS];
    let cluster = Deployed::other(|| Cluster::start_dev(4, &args, &settings));
    test(&cluster);
    let peaks = [0, 1, 2, PROXY].map(|node| peak_mib(&cluster, node));
    println!("peaks in MiB: {peaks:?}");
    assert!(peaks[PROXY] <= 204 && peaks.iter().all(|mib| *mib <= 819));
}

fn takes_entries(count: usize) {
    with_chart(|cluster| {
        for node in [PROXY, MEMBER] {
            let client = &mut cluster.connect(node);
            for (name, before, expected) in [
                ("ZADD z", "%", count),
                ("ZREM z", "", count),
                ("SADD s", "", count),
                ("SREM s", "", count),
                ("HSET h", "m%", count),
                ("HDEL h", "", count),
                ("GEOADD g", "1 1", count),
                ("RPUSH l", "", count),
                ("PFADD p", "", 1),
            ] {
                let mut command = super::command(name);
                for number in 0..count {
                    for word in before.split_whitespace() {
                        command.arg(word.replace('%', &number.to_string()));
                    }
                    command.arg(format!("m{number}"));
                }
                assert_eq!(command.query(client), Ok(expected), "{name}");
            }
            // A combination is computed on the client's node, with 128 bytes for each member.
            if node == PROXY && count * 128 > 40 << 20 {
                let refused = super::command("ZUNIONSTORE u 1 g").exec(client);
                assert_eq!(refused.unwrap_err().code(), Some("TOOBIG"));
                assert_eq!(must::<u8>(client, "COPY g u"), 1);
            } else {
                assert_eq!(must::<usize>(client, "ZUNIONSTORE u 1 g"), count);
            }
            assert_eq!(must::<usize>(client, "ZREMRANGEBYRANK u 1 -1"), count - 1);
            assert_eq!(must::<usize>(client, "DEL z s h g l p u"), 4);
        }
    });
}

#[test]
#[ignore = "slow: real processes"]
fn commands_have_150_000_entries() {
    takes_entries(150_000);
}

#[test]
#[ignore = "slow: real processes"]
fn commands_have_a_million_entries() {
    takes_entries(1_000_000);
}

/// Pushes elements of 1 kB that cannot be compressed.
fn push(client: &mut Connection, key: &str, count: usize) {
    let mut state = 1_u64;
    let mut word = || {
        state = state
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        (state ^ state >> 32).to_le_bytes()
    };
    for _ in 0..count / 1_000 {
        let elements = (0..1_000).map(|_| Vec::from_iter((0..125).flat_map(|_| word())));
        let mut command = redis::cmd("RPUSH");
        command.arg(key).arg(Vec::from_iter(elements));
        command.exec(client).unwrap();
    }
}

fn travels(count: usize) {
    with_chart(|cluster| {
        let client = &mut cluster.connect(PROXY);
        push(client, "tmp", count);
        let before = peak_mib(cluster, PROXY);
        for command in ["RENAME tmp live", "COPY live tmp", "RENAME tmp live"] {
            let () = must(client, command);
        }
        let grown = peak_mib(cluster, PROXY) - before;
        assert!(grown < 10, "{grown} MiB have passed through the proxy");
        let () = must(&mut cluster.connect(MEMBER), "RENAME live list");
        let payload: Vec<u8> = must(client, "DUMP list");
        assert!(payload.len() > count * 1_000);
        let mut restore = redis::cmd("RESTORE");
        restore.arg(("list", 0, &payload, "REPLACE"));
        restore.exec(client).unwrap();
        assert!(must::<Vec<u8>>(client, "DUMP list") == payload);
    });
}

#[test]
#[ignore = "slow: real processes"]
fn a_list_of_30_mb_is_renamed_dumped_and_restored() {
    travels(30_000);
}

#[test]
#[ignore = "slow: real processes"]
fn a_list_at_its_limit_is_renamed_dumped_and_restored() {
    travels(102_000);
}

#[test]
#[ignore = "slow: real processes"]
fn a_bitmap_has_the_limit_of_a_collection() {
    with_chart(|cluster| {
        let client = &mut cluster.connect(PROXY);
        assert_eq!(must::<u8>(client, "SETBIT b 200000000 1"), 0);
        let () = must(client, "EXPIRE b 1000");
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("export.resp");
        for tool in ["export", "import"] {
            let (text, is_done) = cluster.ask(MEMBER, &[tool, file.to_str().unwrap()]);
            assert!(is_done, "{text}");
            assert!(must::<i64>(client, "TTL b") > 0);
            assert_eq!(must::<usize>(client, "BITPOS b 1"), 200_000_000);
            let () = must(client, "DEL b");
        }
        assert_eq!(must::<u8>(client, "SETBIT b 820000000 1"), 0);
        let refused = super::command("SETBIT b 830000000 1").exec(client);
        assert_eq!(refused.unwrap_err().code(), Some("TOOBIG"));
        assert_eq!(must::<usize>(client, "STRLEN b"), 102_500_001);
    });
}
