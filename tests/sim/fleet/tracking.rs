//! An invalidation means a change.

use tokio::time::{sleep, sleep_until, timeout};

use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::decisions::split;
use crate::deployed::SECOND;

#[test]
fn values_of_all_kinds_stay_cached_until_they_change() {
    with_ring(
        0,
        5,
        &["keyspace_local=off=off", "keyspace_conflict=sum=counter"],
        async |ring| {
            let large = "x".repeat(200_000);
            ring.must(0, &format!("SET plain 1;SET off 1;INCR sum;SET large {large};HSET hash a 1 b 2;HEXPIRE hash 900 FIELDS 1 a")).await;
            sleep(SECOND).await;
            let mut client = ring
                .listen(
                    ring.proxies[0],
                    "HELLO 3;CLIENT TRACKING ON;EXISTS plain off sum large hash none",
                )
                .await;
            ring.must(1, "SETNX plain 2;DEL none;MULTI;MGET plain off none;HLEN hash;INCR other;EXEC;COPY large copy").await;
            sleep(70 * SECOND).await;
            ring.cluster_mut().crash(4);
            sleep(10 * SECOND).await;
            assert_eq!(client.received().await, [""; 0]);
            for (key, write) in [
                ("plain", "MULTI;INCR plain;INCR other;EXEC"),
                ("off", "DEL off"),
                ("sum", "INCR sum"),
                ("large", "APPEND large x"),
                ("hash", "HDEL hash b"),
                ("none", "SET none 1"),
            ] {
                ring.must(ring.proxies[1], write).await;
                client.begin("PING").await;
                assert_eq!(
                    [client.next().await, client.next().await],
                    [format!(">2 invalidate {key}"), "PONG".to_owned()]
                );
            }
            for write in [
                "SET hash 1 PX 400",
                "HSET hash a 1 b 2;HPEXPIRE hash 400 FIELDS 1 a",
            ] {
                let begun = now();
                ring.must(0, write).await;
                assert_eq!(client.pipeline("EXISTS hash").await, ["1"]);
                timeout(SECOND, client.next()).await.unwrap();
                assert!(
                    (395..800).contains(&begun.elapsed().as_millis()),
                    "{write}: {:?}",
                    begun.elapsed()
                );
            }
        },
    );
}

#[test]
fn a_node_that_is_cut_off_has_invalidated_when_a_writer_gets_its_reply() {
    with_ring(0, 3, &[], async |ring| {
        let node = ring.proxies[0];
        for (turn, (mode, expected)) in [("", 4), (" BCAST", 1)]
            .into_iter()
            .cycle()
            .take(8)
            .enumerate()
        {
            let commands = format!("HELLO 3;CLIENT TRACKING ON{mode};MGET a b c d");
            let mut client = ring.listen(node, &commands).await;
            sleep(5 * SECOND + SECOND / 100 * u32::try_from(turn).unwrap()).await;
            split(&ring.cluster(), &[node], true);
            let begun = now();
            for key in ["a", "b", "c"] {
                ring.must(0, &format!("SET {key} 1")).await;
            }
            assert!(begun.elapsed() < SECOND * 2 / 5, "{:?}", begun.elapsed());
            if !mode.is_empty() {
                // No writer waits for a client that follows prefixes.
                sleep_until(begun + SECOND / 4).await;
            }
            assert_eq!(client.received().await.len(), expected, "{mode}");
            split(&ring.cluster(), &[node], false);
            drop(client);
            sleep(10 * SECOND).await;
        }
    });
}

#[test]
fn a_field_that_expires_invalidates_a_hash_with_a_followed_prefix() {
    with_ring(0, 3, &[], async |ring| {
        for padding in [1, 100_000] {
            let value = "x".repeat(padding);
            ring.must(
                0,
                &format!("DEL h;HSET h a 1 b {value};HEXPIRE h 3 FIELDS 1 a"),
            )
            .await;
            sleep(2 * SECOND).await;
            let commands = "HELLO 3;CLIENT TRACKING ON BCAST PREFIX h;HGET h a";
            let mut client = ring.listen(ring.proxies[0], commands).await;
            sleep(SECOND / 2).await;
            assert_eq!(client.received().await, [""; 0]);
            sleep(3 * SECOND).await;
            assert_eq!(client.received().await, ["h"], "{padding}");
        }
    });
}

/// The homes accept the watch, but too late for the read.
#[test]
fn a_value_from_stand_ins_does_not_stay_cached() {
    with_ring(
        0,
        7,
        &["keyspace_local=k=off", "sloppy=true"],
        async |ring| {
            let (reader, writer) = (ring.proxies[0], ring.proxies[1]);
            let places = ring.places("k");
            let (homes, others) = places.split_at(3);
            let cut_homes = |from: &[usize], is_cut| {
                for home in homes {
                    for node in from {
                        ring.cluster_mut().cut(*node, *home, is_cut);
                    }
                }
            };
            cut_homes(others, true);
            cut_homes(&[writer], true);
            while ring.send(writer, "SET k old").await != "OK" {
                sleep(SECOND).await;
            }
            ring.must(homes[0], "SET k new").await;
            for home in homes {
                let cluster = ring.cluster();
                cluster.network.set_slow(cluster.tag(*home), SECOND / 8);
            }
            let mut client = ring.listen(reader, "HELLO 3;CLIENT TRACKING ON").await;
            assert_eq!(client.pipeline("GET k").await, ["old"]);
            assert_eq!(client.received().await, ["k"]);
        },
    );
}
