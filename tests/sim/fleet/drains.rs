//! Maintenance leaves a ring of two, which must survive the restart of a container.

use tokio::time::sleep;

use super::CONTINUES;
use crate::bystanders::with_ring;
use crate::cluster::Memory;
use crate::deployed::{Deployed, SECOND};

/// Leaves the first member with outdated values.
async fn write_past_first(ring: &Deployed) {
    ring.write_keys(1, "old").await;
    let cut = |is_cut| {
        ring.cluster()
            .network
            .believe_away(ring.cluster().tag(3), ring.cluster().tag(0), is_cut);
    };
    cut(true);
    ring.write_keys(3, "new").await;
    cut(false);
}

fn delete(ring: &Deployed, node: usize) {
    let mut cluster = ring.cluster_mut();
    cluster.crash(node);
    cluster.nodes[node].is_dead = true;
}

#[test]
fn after_a_drain_or_a_removal_one_restart_at_a_time_loses_nothing() {
    for is_drained in [true, false] {
        with_ring(0, 3, CONTINUES, async move |ring| {
            write_past_first(&ring).await;
            if is_drained {
                ring.depart(2).await;
            }
            delete(&ring, 2);
            ring.until(|cluster| !cluster.is_member(2)).await.unwrap();
            for node in [1, 0, 1] {
                ring.restart(node, &Memory::Kept);
                ring.settle().await.unwrap();
            }
            // The next pod arrives during another restart.
            ring.start_spare();
            sleep(2 * SECOND).await;
            ring.restart(0, &Memory::Kept);
            ring.settle().await.unwrap();
            ring.assert_keys(4, "new").await;
        });
    }
}

#[test]
fn in_a_ring_of_two_no_level_writes_past_a_proven_copy() {
    with_ring(0, 3, CONTINUES, async |ring| {
        ring.depart(2).await;
        delete(&ring, 2);
        ring.settle().await.unwrap();
        for is_cut in [false, true] {
            ring.cluster().network.believe_away(
                ring.cluster().tag(1),
                ring.cluster().tag(0),
                is_cut,
            );
            for write in ["SET a v", "EXPIRE a 99", "DEL a"] {
                let reply = ring
                    .send(1, &format!("QUORATE LEVEL WRITE one;{write}"))
                    .await;
                assert_eq!(reply.starts_with('-'), is_cut, "{write}: {reply}");
            }
        }
    });
}

#[test]
#[ignore = "slow without optimisation"]
fn a_drain_ends_under_load_and_fails_no_update() {
    for seed in 0..5 {
        with_ring(seed, 3, CONTINUES, async |ring| {
            let clients = (0..40).map(async |client| {
                for round in 0..100_000 {
                    // Every fourth client has one hot key, and the others always use new ones.
                    let (key, count) = if client % 4 == 0 {
                        (0, round + 1)
                    } else {
                        (round, 1)
                    };
                    assert_eq!(
                        ring.send(client % ring.spare, &format!("INCR {client}:{key}"))
                            .await,
                        count.to_string()
                    );
                }
            });
            let drain = async {
                ring.depart(2).await;
                sleep(SECOND).await;
            };
            tokio::select! {
                biased;
                () = drain => {}
                _ = futures_util::future::join_all(clients) => panic!("the drain does not end"),
            }
        });
    }
}

#[test]
fn a_copy_that_is_not_proven_is_given_up() {
    with_ring(0, 3, CONTINUES, async |ring| {
        write_past_first(&ring).await;
        delete(&ring, 2);
        ring.restart(1, &Memory::Kept);
        for _ in 0..40 {
            assert_ne!(ring.send(4, "GET k1").await, "old");
            sleep(SECOND / 2).await;
        }
        ring.settle().await.unwrap();
        ring.assert_keys(4, "nil").await;
    });
}

#[test]
#[ignore = "slow: many moments"]
fn a_restart_at_any_moment_of_a_drain_loses_nothing() {
    for step in 0..40 {
        with_ring(u64::from(step) * 28, 3, CONTINUES, async move |ring| {
            write_past_first(&ring).await;
            let drain = async {
                ring.depart(2).await;
                delete(&ring, 2);
            };
            let restart = async {
                sleep(SECOND + step * SECOND / 25).await;
                ring.restart(usize::from(step % 2 == 0), &Memory::Kept);
            };
            tokio::join!(biased; drain, restart);
            ring.settle().await.unwrap();
            sleep(SECOND).await;
            ring.assert_keys(4, "new").await;
        });
    }
}
