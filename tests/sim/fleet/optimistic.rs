//! `WATCH` misses no change, and sees none where Redis sees none.

use std::time::Duration;

use futures_util::future::{join, join_all};
use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};

const TRANSACTIONS: [&str; 3] = ["SET @ mine", "INCR other@", "PING"];

/// Whether each kind of transaction runs through each kind of node, if another client sends `meanwhile` and `pause` passes.
async fn runs(ring: &Deployed, before: &str, meanwhile: &str, pause: Duration) -> Vec<bool> {
    let nodes = [0, ring.proxies[0]].into_iter();
    let cases = nodes.flat_map(|node| TRANSACTIONS.map(|transaction| (node, transaction)));
    let mut clients = Vec::new();
    let mut keys = Vec::new();
    ring.must(0, "FLUSHALL").await;
    for (number, (node, transaction)) in cases.enumerate() {
        let key = format!("k{number}");
        ring.must(0, &before.replace('@', &key)).await;
        let client = ring.listen(node, &format!("WATCH {key}")).await;
        clients.push((client, transaction.replace('@', &key)));
        keys.push(key);
    }
    for key in keys {
        let commands = meanwhile.replace('@', &key);
        ring.must(ring.proxies[1], &commands).await;
    }
    sleep(pause).await;
    let run = clients.into_iter().map(async |(mut client, transaction)| {
        let replies = client.pipeline(&format!("MULTI;{transaction};EXEC")).await;
        assert!(!replies[2].starts_with('-'), "{replies:?}");
        replies[2] != "nil"
    });
    join_all(run).await
}

fn check(members: u8, cases: &'static [(&str, &str, u32, bool)]) {
    with_ring(0, members, &[], async move |ring| {
        for (before, meanwhile, seconds, expected) in cases {
            let ran = runs(&ring, before, meanwhile, SECOND * *seconds).await;
            assert_eq!(ran, [*expected; 6], "{before}, {meanwhile}, {seconds} s");
        }
    });
}

#[test]
fn a_field_that_expires_is_a_change() {
    const CASES: &[(&str, &str, u32, bool)] = &[
        ("HSET @ a 1 b 2;HEXPIRE @ 2 FIELDS 1 a", "PING", 3, false),
        ("HSET @ a 1 b 2;HEXPIRE @ 9 FIELDS 1 a", "HGET @ a", 3, true),
        (
            "HSET @ a 1 b 2;HPEXPIRE @ 20 FIELDS 1 a;BLPOP no 0.1",
            "PING",
            1,
            true,
        ),
    ];
    check(1, CASES);
    check(5, CASES);
}

#[test]
fn a_missing_key_is_changed_by_a_value_that_is_flushed_but_not_by_a_flush() {
    const CASES: &[(&str, &str, u32, bool)] = &[
        ("PING", "SET @ 1;FLUSHDB", 0, false),
        ("PING", "FLUSHALL", 0, true),
        ("SET @ 1;DEL @", "FLUSHDB", 1, true),
        ("PING", "DEL @;GET @;MULTI;EXISTS @;INCR else;EXEC", 1, true),
    ];
    check(1, CASES);
    check(5, CASES);
}

#[test]
#[ignore = "slow without optimisation"]
fn a_value_that_has_left_no_trace_is_a_change() {
    const CASES: &[(&str, &str, u32, bool)] = &[
        ("PING", "SET @ 1 PX 50", 150, false),
        ("PING", "SET @ 1;DEL @", 150, false),
        ("PING", "MULTI;SET @ 1;DEL @;EXEC", 150, false),
        ("PING", "PING", 150, true),
        ("SET @ 1;DEL @", "PING", 150, true),
        ("SET @ 1 PX 1;BLPOP no 0.1", "PING", 150, true),
    ];
    check(1, CASES);
    check(5, CASES);
}

#[test]
fn exec_replies_nil_after_a_watch_that_has_failed() {
    with_ring(0, 3, &[], async |ring| {
        let node = ring.proxies[0];
        for (then, expected) in [("PING", "nil"), ("WATCH seats", "nil"), ("UNWATCH", "-1")] {
            let mut client = ring.listen(node, "PING").await;
            split(&ring.cluster(), &[node], true);
            let failed = client.pipeline("WATCH seats").await.remove(0);
            assert!(failed.starts_with("-NOQUORUM"), "{failed}");
            split(&ring.cluster(), &[node], false);
            sleep(5 * SECOND).await;
            ring.must(0, "SET seats 0").await;
            let commands = format!("{then};MULTI;DECR seats;EXEC;MULTI;PING;EXEC");
            let replies = client.pipeline(&commands).await;
            assert_eq!([&replies[3], &replies[6]], [expected, "PONG"], "{then}");
        }
    });
}

#[test]
fn a_node_that_was_cut_off_does_not_vouch_for_a_missing_key() {
    with_ring(0, 3, &[], async |ring| {
        let node = ring.proxies[0];
        let mut client = ring.listen(node, "WATCH lock").await;
        split(&ring.cluster(), &[node], true);
        ring.must(0, "SET lock theirs;FLUSHDB").await;
        split(&ring.cluster(), &[node], false);
        sleep(5 * SECOND).await;
        assert_eq!(client.pipeline("MULTI;SET lock mine;EXEC").await[2], "nil");
    });
}

#[test]
fn a_pause_neither_aborts_nor_hides_a_change() {
    with_ring(0, 3, &[], async |ring| {
        let node = ring.proxies[0];
        for (meanwhile, expected) in [("PING", "OK"), ("SET @ 1;FLUSHDB", "nil")] {
            let mut client = ring.listen(node, &format!("WATCH {expected}")).await;
            let pause = |is_paused| {
                let cluster = ring.cluster();
                let tag = cluster.nodes[node].id.tag();
                cluster.network.set_paused(tag, is_paused);
            };
            pause(true);
            sleep(SECOND / 2).await;
            ring.must(0, &meanwhile.replace('@', expected)).await;
            pause(false);
            let replies = client.pipeline("MULTI;SET other 1;EXEC").await;
            assert_eq!(replies[2], expected);
        }
    });
}

#[test]
fn a_transaction_is_not_aborted_by_its_own_long_locks() {
    with_ring(0, 3, &[], async |ring| {
        let node = ring.proxies[0];
        let mut client = ring.listen(node, "WATCH k0").await;
        let tag = ring.cluster().nodes[node].id.tag();
        let slow = Duration::from_millis(50);
        ring.cluster().network.set_slow(tag, slow);
        let counts = String::from_iter((0..4_000).map(|key| format!("INCR k{key};")));
        let begun = now();
        let replies = client.pipeline(&format!("MULTI;{counts}EXEC")).await;
        assert!(replies[4_001].starts_with('1'), "{}", replies[4_001]);
        // Locking takes half of that.
        assert!(now() - begun > 6 * SECOND, "{:?}", now() - begun);
    });
}

/// Regression test: `EXEC` replied nil, and a later read still missed the key.
#[test]
fn a_write_that_has_reached_only_one_home_is_no_change() {
    with_ring(0, 3, &[], async |ring| {
        let [watcher, writer] = ring.proxies;
        let homes = ring.places("seat");
        let delay = |from, to| {
            let cluster = ring.cluster();
            let (from, to) = (cluster.tag(from), cluster.tag(to));
            cluster.network.set_delay(from, to, SECOND / 4);
        };
        let mut client = ring.listen(watcher, "WATCH seat").await;
        sleep(SECOND / 10).await;
        homes[1..3].iter().for_each(|home| delay(writer, *home));
        let transact = async {
            sleep(SECOND / 50).await;
            delay(watcher, homes[0]);
            let ran = client.pipeline("MULTI;PING;EXEC").await.remove(2);
            (ran, ring.send(watcher, "EXISTS seat").await)
        };
        let (_, (ran, exists)) = join(ring.send(writer, "SET seat 1"), transact).await;
        assert_eq!([ran, exists], ["PONG", "0"]);
    });
}
