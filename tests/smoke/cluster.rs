//! A ring of real processes, used through a real Redis client.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use quorate::env::{Clock, SystemClock};
use redis::Commands;
use support::{Cluster, LOAD_TIMEOUT, PATIENCE, eventually};

#[test]
fn a_value_written_through_one_node_is_read_through_the_others() {
    let cluster = Cluster::start(3, &[LOAD_TIMEOUT]);
    let mut writer = cluster.connect(0);
    for batch in 0..100 {
        let mut pipe = redis::pipe();
        (0..100).for_each(|i| {
            let number = batch * 100 + i;
            pipe.set(format!("key:{number}"), format!("value:{number}"))
                .ignore();
        });
        pipe.exec(&mut writer).unwrap();
    }
    for node in [1, 2] {
        let mut reader = cluster.connect(node);
        for batch in 0..100 {
            let keys: Vec<_> = (0..100)
                .map(|i| format!("key:{}", batch * 100 + i))
                .collect();
            let values: Vec<Option<String>> = reader.mget(&keys).unwrap();
            for (i, value) in values.into_iter().enumerate() {
                assert_eq!(
                    value,
                    Some(format!("value:{}", batch * 100 + i)),
                    "node {node}"
                );
            }
        }
    }
    eventually("all keys are counted", PATIENCE, || {
        redis::cmd("DBSIZE").query(&mut cluster.connect(0)) == Ok(10_000)
    });
}

#[test]
fn killing_a_node_fails_no_request_and_it_comes_back() {
    // A long timeout, so that requests do not fail because the machine is busy with other tests.
    let mut cluster = Cluster::start_for_load(3, &["request_timeout=10s"]);
    let stop = AtomicBool::new(false);
    let requests = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let clients: Vec<_> = (0..20)
            .map(|client| {
                let (stop, requests) = (&stop, &requests);
                let mut connection = cluster.connect(client % 2);
                scope.spawn(move || {
                    let key = format!("client:{client}");
                    let mut longest = Duration::ZERO;
                    for count in 0u64.. {
                        if stop.load(Ordering::Relaxed) {
                            break;
                        }
                        let start = SystemClock.monotonic();
                        let () = connection.set(&key, count).unwrap();
                        longest = longest.max(start.elapsed());
                        let read: Option<u64> = connection.get(&key).unwrap();
                        assert_eq!(read, Some(count), "a client reads what it wrote");
                        requests.fetch_add(2, Ordering::Relaxed);
                    }
                    longest
                })
            })
            .collect();
        let so_far = |more: u64| {
            let goal = requests.load(Ordering::Relaxed) + more;
            eventually("requests go on", PATIENCE, || {
                requests.load(Ordering::Relaxed) >= goal
            });
        };
        so_far(2_000);
        cluster.kill(2);
        eventually("the others see that it is gone", PATIENCE, || {
            cluster.reachable(0) == [true, true, false]
                && cluster.reachable(1) == [true, true, false]
        });
        so_far(2_000);
        cluster.restart(2);
        eventually("it is reachable again", PATIENCE, || {
            cluster.reachable(0) == [true; 3] && cluster.reachable(2) == [true; 3]
        });
        so_far(2_000);
        stop.store(true, Ordering::Relaxed);
        for client in clients {
            client.join().unwrap();
        }
    });
    // It lost its data. Reads through it get their values from the others, and repair it.
    let mut through_restarted = cluster.connect(2);
    for client in 0..20 {
        let through_other: Option<u64> =
            cluster.connect(0).get(format!("client:{client}")).unwrap();
        let value: Option<u64> = through_restarted.get(format!("client:{client}")).unwrap();
        assert!(value.is_some());
        assert_eq!(value, through_other);
    }
}
