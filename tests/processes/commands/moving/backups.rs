//! Backups of one moment, and their rotation.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use redis::Commands;
use support::transfer::{fails, run, succeeds, temporary};
use support::{
    Cluster, FEW_PARTITIONS, LONG_TIMEOUT, PATIENCE, QUICK_RESTART, SCRIPT_TIMEOUT, eventually,
};

/// Regression test: of 200 jobs that moved between lists, an export lacked 54 and had 47 twice.
#[test]
#[ignore = "slow: real processes"]
fn a_backup_has_each_moving_job_once() {
    let settings = [FEW_PARTITIONS, LONG_TIMEOUT, SCRIPT_TIMEOUT];
    for cluster in [
        Cluster::start_dev(5, &["--nodes=4", "--proxies=1"], &settings),
        Cluster::start(1, &settings),
    ] {
        eventually("it is ready", PATIENCE, || cluster.settled());
        let last = cluster.nodes.len() - 1;
        let client = &mut cluster.connect(0);
        for thousand in 0..10 {
            let strings = Vec::from_iter((0..1_000).map(|key| (format!("s{thousand}-{key}"), key)));
            let () = client.mset(&strings).unwrap();
        }
        for job in 0..JOBS {
            // Every fifth list is long, so that it is renamed through a stage and changed by differences.
            let padding = vec!["x".repeat(100); 1 + usize::from(job % 5 == 0) * 1_000];
            let () = client
                .rpush(format!("{job}-0"), (format!("<job {job}>"), padding))
                .unwrap();
        }
        let is_running = AtomicBool::new(true);
        let (_dir, file) = temporary("backup.resp");
        let texts = thread::scope(|scope| {
            for (node, form) in [0, last, last / 2].into_iter().zip(0..) {
                let (mut mover, is_running) = (cluster.connect(node), &is_running);
                scope.spawn(move || {
                    for side in (0..2)
                        .cycle()
                        .take_while(|_| is_running.load(Ordering::Relaxed))
                    {
                        for job in (form..JOBS).step_by(3) {
                            let keys = format!("{job}-{side} {job}-{}", 1 - side);
                            let line = [
                                format!("LMOVE {keys} LEFT LEFT"),
                                format!("RENAME {keys}"),
                                format!("EVAL {MOVE} 2 {keys}"),
                            ];
                            run::<()>(&mut mover, &line[form]);
                        }
                    }
                });
            }
            let export = |node| {
                (
                    support::transfer::transfer(&cluster, node, &format!("export {file}")),
                    fs::read(&file),
                )
            };
            let texts = [0, last, 0, last].map(export);
            is_running.store(false, Ordering::Relaxed);
            texts
        });
        for ((output, is_ok), content) in texts {
            assert!(is_ok && !output.contains("warning"), "{output}");
            let text = String::from_utf8(content.unwrap()).unwrap();
            let counts =
                Vec::from_iter((0..JOBS).map(|job| text.matches(&format!("<job {job}>")).count()));
            assert_eq!(counts, [1; JOBS]);
        }
        succeeds(&cluster, last, &format!("export {file}"));
        assert!(succeeds(&cluster, 0, &format!("verify {file}")).contains("no difference"));
        run::<()>(client, "MSET s0-0 other extra 1");
        fails(&cluster, &format!("verify {file}"), "2 different");
    }
}

/// Regression test: after a crash of all members, two empty exports replaced all backups, and nothing spoke of the loss.
#[test]
#[ignore = "slow: real processes"]
fn the_last_backup_before_a_loss_stays() {
    let mut cluster = Cluster::start(
        3,
        &[FEW_PARTITIONS, QUICK_RESTART, LONG_TIMEOUT, "persist=off"],
    );
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().display();
    let export = |cluster: &Cluster| {
        // Names have whole seconds.
        thread::sleep(std::time::Duration::from_millis(1_100));
        succeeds(cluster, 0, &format!("export {path} --compress --keep 1"))
    };
    run::<()>(&mut cluster.connect(0), "MSET a 1 b 2 c 3");
    assert!(!export(&cluster).contains("warning"));
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.restart(node));
    eventually("it is back", PATIENCE, || cluster.settled());
    assert!(cluster.doctor(0).0.contains("came back empty"));
    assert!(cluster.metric(0, "quorate_last_loss_timestamp_seconds") > Some(0));
    // As many keys as before, so only the ring can tell. Then they fall without a loss.
    for (line, held) in [
        ("MSET d 1 e 2 f 3 g 4", 1),
        ("SET h 5", 1),
        ("FLUSHALL", 2),
        ("PING", 2),
    ] {
        run::<()>(&mut cluster.connect(0), line);
        assert_eq!(
            export(&cluster).matches("before a loss").count(),
            held,
            "{line}"
        );
    }
    let (listing, _) = support::transfer::transfer(&cluster, 0, &format!("import {path}"));
    for part in [
        "before-loss.resp.zst: 3 keys",
        "before-loss.resp.zst: 5 keys",
        "Z.resp.zst: 0 keys",
    ] {
        assert_eq!(listing.matches(part).count(), 1, "{listing}");
    }
}

const JOBS: usize = 60;
const MOVE: &str = "redis.call('lpush',KEYS[2],redis.call('lpop',KEYS[1]))";
