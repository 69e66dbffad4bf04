//! A clean stop does not take the last good copy.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use redis::Commands;
use support::{Cluster, FEW_PARTITIONS, PATIENCE, QUICK_RESTART, eventually, signal};

fn filled(settings: &[&str]) -> Cluster {
    let cluster = Cluster::start(
        3,
        &[&[FEW_PARTITIONS, QUICK_RESTART, "persist=off"], settings].concat(),
    );
    let pairs = Vec::from_iter((0..KEYS).map(|number| (number, number)));
    let () = cluster.connect(0).mset(&pairs).unwrap();
    cluster
}

fn assert_all_keys(cluster: &Cluster, node: usize) {
    let mut found = Vec::new();
    eventually("the keys can be read", PATIENCE, || {
        let read: redis::RedisResult<Vec<Option<usize>>> =
            cluster.connect(node).mget(Vec::from_iter(0..KEYS));
        read.map(|values| found = values).is_ok()
    });
    assert_eq!(found.iter().flatten().count(), KEYS);
}

#[test]
#[ignore = "slow: real processes"]
fn a_rolling_restart_that_waits_only_for_pong_keeps_all_keys() {
    let mut cluster = filled(&[]);
    for node in 0..3 {
        cluster.end(node);
        cluster.restart(node);
        let address = format!("redis://{}", cluster.nodes[node].resp);
        let client = redis::Client::open(address).unwrap();
        eventually("it answers PING", PATIENCE, || {
            client
                .get_connection()
                .is_ok_and(|mut connection| connection.ping::<()>().is_ok())
        });
    }
    eventually("all are ready", PATIENCE, || cluster.settled());
    assert_all_keys(&cluster, 0);
}

#[test]
#[ignore = "slow: real processes"]
fn a_restart_while_a_member_is_lost_keeps_all_keys() {
    let mut cluster = filled(&["on_loss=continue", "auto_remove_after=10s"]);
    eventually("the ring continues", PATIENCE, || {
        cluster.ring_status(0)["continues"] == true
    });
    cluster.kill(2);
    cluster.end(0);
    cluster.restart(0);
    eventually("it is ready", PATIENCE, || {
        cluster.ask(0, &["health", "--ready"]).1
    });
    assert_all_keys(&cluster, 0);
}

#[test]
#[ignore = "slow: real processes"]
fn a_whole_cluster_stops_without_waiting_and_a_second_signal_ends_a_wait() {
    // Each wait would take longer than the patience of the test.
    let settings = [
        "on_loss=continue",
        "auto_remove_after=100s",
        "leave_timeout=100s",
    ];
    let cluster = filled(&settings);
    cluster.end(0);
    (1..3).for_each(|node| signal(cluster.nodes[node].pid, "-TERM"));
    (1..3).for_each(|node| cluster.await_end(node));
    assert!(
        !cluster.log(0).contains("last good copies") && cluster.log(2).contains("last good copies")
    );
    for signalled in [[0, 1], [0, 0]] {
        let cluster = filled(&settings);
        eventually("the ring continues", PATIENCE, || {
            cluster.ring_status(0)["continues"] == true
        });
        cluster.kill(2);
        signal(cluster.nodes[0].pid, "-TERM");
        eventually("it waits", PATIENCE, || {
            cluster.log(0).contains("the stop waits")
        });
        signal(cluster.nodes[signalled[1]].pid, "-TERM");
        for node in signalled {
            cluster.await_end(node);
        }
    }
}

#[test]
#[ignore = "slow: real processes"]
fn restarts_that_wait_only_for_each_exit_keep_all_keys() {
    let mut cluster = filled(&["on_loss=continue", "auto_remove_after=45s"]);
    eventually("the ring continues", PATIENCE, || {
        cluster.ring_status(0)["continues"] == true
    });
    // The first member is away for a reboot.
    cluster.end(0);
    signal(cluster.nodes[1].pid, "-TERM");
    eventually("it waits", PATIENCE, || {
        cluster.log(1).contains("the stop waits")
    });
    cluster.restart(0);
    cluster.await_end(1);
    cluster.restart(1);
    for node in [2, 0, 1] {
        cluster.end(node);
        cluster.restart(node);
    }
    eventually("all are ready", PATIENCE, || cluster.settled());
    assert_all_keys(&cluster, 0);
    assert!((0..3).all(|node| !cluster.log(node).contains("last good copies")));
}

#[test]
#[ignore = "slow: real processes"]
fn a_whole_cluster_stops_quickly_under_pipelined_load() {
    let cluster = Cluster::start_for_load(3, &[FEW_PARTITIONS]);
    let busy = AtomicUsize::new(0);
    std::thread::scope(|scope| {
        for client in 0..6 {
            let mut connection = cluster.connect(client % 3);
            let busy = &busy;
            scope.spawn(move || {
                let mut pipeline = redis::pipe();
                for key in 0..100 {
                    let key = key * 7 % 40;
                    pipeline
                        .set(key, 1)
                        .incr(key + 1, 1)
                        .get(key + 2)
                        .del(key + 3);
                }
                while pipeline.exec(&mut connection).is_ok()
                    || redis::ConnectionLike::is_open(&connection)
                {
                    busy.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        eventually("there is load", PATIENCE, || {
            busy.load(Ordering::Relaxed) > 30
        });
        let begun = SystemClock.monotonic();
        (0..3).for_each(|node| signal(cluster.nodes[node].pid, "-TERM"));
        (0..3).for_each(|node| cluster.await_end(node));
        // For so long, a running node hopes that its peers come back.
        assert!(
            begun.elapsed() < Duration::from_secs(5),
            "{:?}",
            begun.elapsed()
        );
    });
}

const KEYS: usize = 200;
