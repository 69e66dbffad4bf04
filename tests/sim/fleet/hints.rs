//! What stand-ins alone can and cannot prove.

use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::deployed::{Deployed, SECOND};

fn set_paused(ring: &Deployed, nodes: &[usize], is_paused: bool) {
    let cluster = ring.cluster();
    for node in nodes {
        cluster.network.set_paused(cluster.tag(*node), is_paused);
    }
}

#[test]
fn a_mergeable_key_without_a_home_is_not_called_missing() {
    with_ring(
        0,
        6,
        &["keyspace_conflict=views:=counter,tags:=set"],
        async |ring| {
            for (key, write, requests) in [
                (
                    "views:1",
                    "INCRBY views:1 7",
                    ["GET views:1", "EXISTS views:1", "DEL views:1"],
                ),
                (
                    "tags:1",
                    "SADD tags:1 a",
                    ["SMEMBERS tags:1", "SISMEMBER tags:1 a", "SREM tags:1 a"],
                ),
            ] {
                ring.must(ring.proxies[0], write).await;
                let places = ring.places(key);
                set_paused(&ring, &places[..3], true);
                for node in [ring.proxies[0], places[3]] {
                    for request in requests {
                        let reply = ring.send(node, request).await;
                        assert!(reply.starts_with("-NOQUORUM"), "{request}: {reply}");
                    }
                }
                set_paused(&ring, &places[..3], false);
                ring.settle().await.unwrap();
            }
        },
    );
}

#[test]
fn a_listing_leaves_out_a_key_whose_delete_is_still_a_hint() {
    for absent in [2, 3] {
        with_ring(
            0,
            6,
            &["hint_replay_bytes_per_s=64KiB", "sloppy=true"],
            async move |ring| {
                let proxy = ring.proxies[0];
                ring.must(proxy, "SET k v").await;
                let places = ring.places("k");
                sleep(SECOND).await;
                set_paused(&ring, &places[..absent], true);
                sleep(SECOND).await;
                // These are replayed first.
                let others = (0..).map(|number| format!("a{number}"));
                for key in others.filter(|key| ring.places(key) == places).take(10) {
                    ring.must(proxy, &format!("SET {key} {}", "x".repeat(40_000)))
                        .await;
                }
                ring.must(proxy, "DEL k").await;
                sleep(SECOND).await;
                set_paused(&ring, &places[..absent], false);
                ring.cluster()
                    .network
                    .set_slow(ring.cluster().tag(places[2]), SECOND / 50);
                let mut listed = 0;
                for _ in 0..30 {
                    sleep(SECOND / 10).await;
                    let reply = ring.send(proxy, "KEYS k").await;
                    assert_ne!(reply, "k", "{absent} homes have missed the delete");
                    listed += u32::from(reply == "nil" && ring.cluster().hints() > 0);
                }
                assert!(listed > 0, "the hints were replayed too soon");
            },
        );
    }
}
