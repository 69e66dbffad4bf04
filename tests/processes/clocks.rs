//! A node whose clock is wrong for some time.

use std::fs;
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use redis::Commands;
use support::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, QUICK_RESTART, eventually, faketime_library,
    signal, skipped, suspend,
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

/// Regression test: the first frames of such a node moved all clocks, and every short lock had a second holder.
#[test]
#[ignore = "slow: real processes"]
fn a_node_that_starts_with_a_fast_clock_ends_no_lock() {
    let Some(library) = faketime_library() else {
        return skipped("a fast clock at a start", "libfaketime is not installed");
    };
    let mut cluster = Cluster::start_dev(
        4,
        &["--nodes=3", "--proxies=1"],
        &[FEW_PARTITIONS, QUICK_RESTART, LOAD_TIMEOUT],
    );
    let client = &mut cluster.connect(0);
    for node in [3, 2] {
        cluster.kill(node);
        let begun = SystemClock.monotonic();
        let () = client.pset_ex("lock", "A", 120_000).unwrap();
        let ahead = [
            ("LD_PRELOAD", &*library),
            ("FAKETIME", "+9s"),
            ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
        ];
        cluster.restart_with(node, &ahead);
        eventually("it is back", PATIENCE, || cluster.settled());
        for through in [0, node] {
            let client = &mut cluster.connect(through);
            let left_ms: u64 = client.pttl("lock").unwrap();
            let passed = Duration::from_millis(120_000 - left_ms);
            assert!(
                passed < begun.elapsed() + Duration::from_secs(1),
                "{passed:?} have passed"
            );
            let sent = SystemClock.monotonic();
            let () = client.pset_ex("session", "v", 5_000).unwrap();
            assert!(
                client.exists("session") == Ok(true) || sent.elapsed() > Duration::from_secs(4)
            );
        }
        assert!(
            cluster.log(node).contains("corrected this node's clock"),
            "{}",
            cluster.log(node)
        );
    }
}

/// Regression test: such a node gave new keys an expiry in the past.
#[test]
#[ignore = "slow: real processes"]
fn a_node_whose_clocks_have_stood_still_shortens_no_ttl() {
    const STILL_S: u64 = 6;
    let Some(library) = faketime_library() else {
        return skipped("clocks that stand still", "libfaketime is not installed");
    };
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS, QUICK_RESTART, LOAD_TIMEOUT]);
    let dir = tempfile::tempdir().unwrap();
    let offset = dir.path().join("offset");
    fs::write(&offset, "+0s").unwrap();
    cluster.kill(2);
    let file = ("FAKETIME_TIMESTAMP_FILE", offset.to_str().unwrap());
    cluster.restart_with(
        2,
        &[("LD_PRELOAD", &library), file, ("FAKETIME_NO_CACHE", "1")],
    );
    eventually("it is back", PATIENCE, || cluster.settled());
    let (mut right, mut wrong) = (cluster.connect(0), cluster.connect(2));
    suspend(cluster.nodes[2].pid);
    let begun = SystemClock.monotonic();
    eventually("the time has passed", PATIENCE, || {
        begun.elapsed().as_secs() >= STILL_S
    });
    fs::write(&offset, format!("-{STILL_S}s")).unwrap();
    signal(cluster.nodes[2].pid, "-CONT");
    let mut checked = 0;
    eventually("enough writes have succeeded", PATIENCE, || {
        let key = format!("key:{checked}");
        let mut set = redis::cmd("SET");
        set.arg((&key, "v", "PX", 120_000))
            .arg((checked % 2 == 1).then_some("NX"));
        let sent = SystemClock.monotonic();
        if set
            .query::<Option<String>>(&mut wrong)
            .is_ok_and(|reply| reply.is_some())
        {
            let left_ms: u64 = right.pttl(&key).unwrap();
            let passed = Duration::from_millis(120_000 - left_ms);
            assert!(
                passed < sent.elapsed() + Duration::from_secs(2),
                "{passed:?} have passed"
            );
        }
        checked += 1;
        checked >= 20 && right.exists(&key) == Ok(true)
    });
}

/// Regression test: its time stayed ahead for hours, so that `EXAT` deleted keys, and its image was then rejected.
#[test]
#[ignore = "slow: real processes"]
fn a_single_node_follows_its_clock_backwards() {
    let Some(library) = faketime_library() else {
        return skipped("a clock that goes back", "libfaketime is not installed");
    };
    let mut cluster = Cluster::start(
        1,
        &[FEW_PARTITIONS, "persist=shutdown", "n=1", "r=1", "w=1"],
    );
    let dir = tempfile::tempdir().unwrap();
    let offset = dir.path().join("offset");
    fs::write(&offset, "+0s").unwrap();
    cluster.end(0);
    let faked = [
        ("LD_PRELOAD", &*library),
        ("FAKETIME_TIMESTAMP_FILE", offset.to_str().unwrap()),
        ("FAKETIME_CACHE_DURATION", "1"),
        ("FAKETIME_DONT_FAKE_MONOTONIC", "1"),
    ];
    cluster.restart_with(0, &faked);
    let now_s = || SystemClock.wall().0 / 1_000;
    let shows = |cluster: &Cluster, ahead_s: u64| {
        eventually("it shows the time of its machine", PATIENCE, || {
            cluster.ask(0, &["health", "--ready"]).1 && {
                let (seconds, _): (u64, u64) =
                    redis::cmd("TIME").query(&mut cluster.connect(0)).unwrap();
                seconds.abs_diff(now_s() + ahead_s) < 3
            }
        });
    };
    shows(&cluster, 0);
    fs::write(&offset, "+3600s").unwrap();
    shows(&cluster, 3_600);
    let () = cluster.connect(0).set_ex("lock", "A", 600).unwrap();
    fs::write(&offset, "+0s").unwrap();
    shows(&cluster, 0);
    let at = now_s() + 300;
    redis::cmd("SET")
        .arg(("k", "v", "EXAT", at))
        .exec(&mut cluster.connect(0))
        .unwrap();
    for _ in 0..2 {
        let client = &mut cluster.connect(0);
        assert_eq!(client.expire_time("k"), Ok(at));
        assert!((200..=600).contains(&client.ttl::<_, i64>("lock").unwrap()));
        cluster.end(0);
        cluster.restart(0);
        shows(&cluster, 0);
    }
}

/// The TTL of the keys: less than the clock is ahead.
const LEFT_S: u64 = 41;
/// Much less than the clock was ahead, but enough for a busy machine.
const SOON: Duration = Duration::from_secs(20);
