//! A long queue stays in use while its homes fail and change. `benches/limits.py` measures the waits.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use redis::{Commands, Connection};
use support::{Cluster, FEW_PARTITIONS, PATIENCE, eventually, signal, suspend};

use super::{must, peak_mib};
use crate::deployed::Deployed;

const JOB_BYTES: usize = 8 * 1024;
const PROXY: usize = 3;

#[test]
#[ignore = "slow: real processes"]
fn a_queue_of_24_mib_outlives_a_home() {
    survives(24, 1);
}

#[test]
#[ignore = "slow: real processes"]
fn a_queue_of_100_mib_outlives_all_its_homes() {
    survives(100, 3);
}

fn job(number: usize) -> String {
    format!("{number:<JOB_BYTES$}")
}

fn survives(mib: usize, victims: usize) {
    let args = [
        "--nodes=3",
        "--proxies=1",
        "--set-on=node-3:max_memory=204MiB",
    ];
    let mut cluster = Deployed::other(|| {
        Cluster::start_dev(
            4,
            &args,
            &["max_memory=1GiB", "persist=shutdown", FEW_PARTITIONS],
        )
    });
    let client = &mut cluster.connect(PROXY);
    let backlog = (mib << 20) / JOB_BYTES;
    for first in (0..backlog).step_by(64) {
        let () = client
            .rpush("jobs", Vec::from_iter((first..first + 64).map(job)))
            .unwrap();
    }
    let done = AtomicUsize::new(0);
    let stops = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| work(client, backlog, &done, &stops));
        let go_on = || {
            let goal = done.load(Ordering::Relaxed) + 300;
            eventually("jobs are done", PATIENCE, || {
                done.load(Ordering::Relaxed) >= goal || worker.is_finished()
            });
        };
        let disturbed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
            disturb(&mut cluster, victims, go_on);
        }));
        stops.store(true, Ordering::Relaxed);
        disturbed.unwrap();
    });
    let members = BTreeSet::from([0, 1, 2, 4]);
    assert!(members.iter().all(|node| peak_mib(&cluster, *node) <= 1024));
    members
        .iter()
        .for_each(|node| signal(cluster.nodes[*node].pid, "-TERM"));
    members.iter().for_each(|node| cluster.await_end(*node));
    members.iter().for_each(|node| cluster.restart(*node));
    await_ring(&cluster);
    let left: Vec<String> = must(client, "LRANGE jobs 0 -1");
    assert!(
        left.into_iter()
            .eq((done.into_inner()..).take(backlog).map(job))
    );
    assert!(
        peak_mib(&cluster, PROXY) <= 204,
        "{} MiB",
        peak_mib(&cluster, PROXY)
    );
}

/// Adds a job and takes the oldest one, again and again.
fn work(client: &mut Connection, backlog: usize, done: &AtomicUsize, stops: &AtomicBool) {
    while !stops.load(Ordering::Relaxed) {
        let oldest = done.fetch_add(1, Ordering::Relaxed);
        assert_eq!(client.rpush("jobs", job(oldest + backlog)), Ok(backlog + 1));
        assert_eq!(
            must::<String>(client, "LPOP jobs").trim(),
            oldest.to_string()
        );
        std::thread::sleep(std::time::Duration::from_millis(2));
    }
}

fn disturb(cluster: &mut Cluster, victims: usize, go_on: impl Fn()) {
    for home in 0..victims {
        cluster.kill(home);
        go_on();
        cluster.restart(home);
        await_ring(cluster);
        suspend(cluster.nodes[home].pid);
        go_on();
        signal(cluster.nodes[home].pid, "-CONT");
        go_on();
        await_ring(cluster);
    }
    cluster.join(1);
    await_ring(cluster);
    go_on();
}

fn await_ring(cluster: &Cluster) {
    eventually("the ring is whole", PATIENCE, || {
        cluster.settled() && cluster.metric(0, "quorate_ring_changing") == Some(0)
    });
}
