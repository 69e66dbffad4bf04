//! A node whose clock is wrong for some time.

use std::fs;
use std::time::Duration;

use redis::Commands;

use crate::common::{
    Cluster, FEW_PARTITIONS, PATIENCE, QUICK_RESTART, eventually, faketime_library, skipped,
};

/// Regression test: such a node treated live keys as expired. After its clock was corrected, its writes failed until
/// the true time had reached the wrong one.
#[test]
#[ignore = "slow: real processes"]
fn a_node_works_at_once_after_its_clock_was_corrected() {
    let Some(library) = faketime_library() else {
        return skipped(
            "a_node_works_at_once_after_its_clock_was_corrected",
            "libfaketime is not installed",
        );
    };
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS, QUICK_RESTART]);
    let dir = tempfile::tempdir().unwrap();
    let offset = dir.path().join("offset");
    fs::write(&offset, "+0s").unwrap();
    cluster.kill(2);
    cluster.restart_with(
        2,
        &[
            ("LD_PRELOAD", &library),
            ("FAKETIME_TIMESTAMP_FILE", offset.to_str().unwrap()),
            ("FAKETIME_CACHE_DURATION", "1"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ],
    );
    eventually("it is back", PATIENCE, || cluster.settled());

    fs::write(&offset, "+60s").unwrap();
    let named = |text: &str| text.contains("the clock of node-") && text.contains("timedatectl");
    eventually("the wrong clock is named", PATIENCE, || {
        let (text, is_well) = cluster.doctor(2);
        !is_well && named(&text)
    });
    let mut right = cluster.connect(0);
    let mut wrong = cluster.connect(2);
    for key in 0..100 {
        let () = right.set_ex(format!("short:{key}"), key, LEFT_S).unwrap();
    }
    let left: Vec<i64> = (0..100)
        .map(|key| wrong.ttl(format!("short:{key}")).unwrap())
        .collect();
    assert!(left.iter().all(|left| (1..=41).contains(left)), "{left:?}");

    fs::write(&offset, "+0s").unwrap();
    eventually("its writes succeed", SOON, || {
        let written: redis::RedisResult<()> = wrong.set("after", "right");
        written.is_ok()
    });
    let read: String = right.get("after").unwrap();
    assert_eq!(read, "right");
    eventually("the doctor reports no wrong clock", PATIENCE, || {
        !named(&cluster.doctor(2).0)
    });
}

/// The TTL of the keys: less than the clock is ahead.
const LEFT_S: u64 = 41;
/// Much less than the clock was ahead, but enough for a busy machine.
const SOON: Duration = Duration::from_secs(20);
