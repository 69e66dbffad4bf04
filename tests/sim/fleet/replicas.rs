//! `WAIT` counts the homes that have a client's writes.

use futures_util::future::join;
use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::deployed::{Deployed, SECOND};

fn set_paused(ring: &Deployed, node: usize, is_paused: bool) {
    let cluster = ring.cluster();
    cluster.network.set_paused(cluster.tag(node), is_paused);
}

#[test]
fn wait_counts_all_homes_of_a_healthy_ring_and_no_more() {
    with_ring(0, 5, &[], async |ring| {
        let many = Vec::from_iter((0..300).map(|key| format!("SET key{key} 1"))).join(";");
        for node in [0, ring.proxies[0]] {
            for write in [
                "PING",
                "SET a 1",
                "INCR a",
                "DEL a",
                "MULTI;INCR a;INCR b;EXEC",
                &many,
            ] {
                ring.must(node, "PING").await;
                let mut client = ring.listen(node, write).await;
                let begun = now();
                assert_eq!(client.pipeline("WAIT 2 1000").await, ["2"], "{write:.30}");
                assert!(begun.elapsed() < SECOND / 2, "{write:.30}");
                assert_eq!(client.pipeline("WAIT 3 700").await, ["2"], "{write:.30}");
                assert!(begun.elapsed() >= SECOND * 7 / 10, "{write:.30}");
            }
        }
    });
}

#[test]
fn wait_does_not_count_a_home_before_it_has_the_write() {
    with_ring(0, 5, &[], async |ring| {
        let places = ring.places("k");
        for write in ["SET k 1", "INCR k", "MULTI;INCR k;EXEC", "DEL k"] {
            let mut client = ring.listen(ring.proxies[0], "PING").await;
            set_paused(&ring, places[2], true);
            client.pipeline(write).await;
            let begun = now();
            assert_eq!(
                client.pipeline("WAIT 1 0;WAIT 2 500").await,
                ["1", "1"],
                "{write}"
            );
            assert!(begun.elapsed() >= SECOND / 2, "{write}");
            let resume = async {
                sleep(SECOND / 4).await;
                set_paused(&ring, places[2], false);
            };
            assert_eq!(
                join(client.pipeline("WAIT 2 0"), resume).await.0,
                ["2"],
                "{write}"
            );
            ring.settle().await.unwrap();
        }
        // A member that is no home makes no difference.
        set_paused(&ring, places[4], true);
        sleep(3 * SECOND).await;
        assert_eq!(ring.must(ring.proxies[0], "SET k 2;WAIT 2 1000").await, "2");
    });
}

#[test]
fn wait_takes_no_copy_for_granted_at_level_one() {
    with_ring(0, 3, &[], async |ring| {
        let mut client = ring.listen(0, "QUORATE LEVEL WRITE one").await;
        assert_eq!(client.pipeline("SET k 1;WAIT 2 1000").await[1], "2");
        (1..3).for_each(|node| set_paused(&ring, node, true));
        assert_eq!(client.pipeline("SET k 2;WAIT 1 300").await, ["OK", "0"]);
    });
}
