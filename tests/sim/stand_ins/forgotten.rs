//! Most homes of a partition come back without their data.

use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::Memory;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};

/// The first home misses a write, and the other two crash.
async fn forget(ring: &Deployed, memory: &Memory) -> Vec<usize> {
    let homes = ring.places("k");
    ring.must(homes[0], "SET k old").await;
    sleep(SECOND).await;
    split(&ring.cluster(), &homes[..1], true);
    ring.must(homes[1], "SET k new GET").await;
    sleep(2 * SECOND).await;
    for &home in &homes[1..3] {
        ring.cluster_mut().crash(home);
        ring.cluster_mut().start_node(home, memory);
    }
    split(&ring.cluster(), &homes[..1], false);
    homes
}

/// Reads through each home until it is served, and returns the replies.
async fn first_replies(ring: &Deployed, homes: &[usize]) -> Vec<String> {
    let mut replies = Vec::new();
    for _ in 0..300 {
        let reply = ring.send(homes[replies.len()], "GET k").await;
        replies.extend((!reply.starts_with('-')).then_some(reply));
        if replies.len() == 3 {
            break;
        }
        sleep(SECOND / 10).await;
    }
    replies
}

/// Regression test: the value of the last home came back, although it had been replaced.
#[test]
fn the_last_copy_is_void_if_the_other_homes_have_no_logs() {
    for members in [3, 5] {
        for (memory, persist) in [
            (Memory::Kept, &["persist=off"]),
            (Memory::Nothing, &["persist=log"]),
        ] {
            with_ring(0, members, persist, async move |ring| {
                let others = Vec::from_iter((0..40).map(|key| format!("o{key}")));
                ring.must(0, &format!("MSET {} v", others.join(" v ")))
                    .await;
                let homes = forget(&ring, &memory).await;
                assert_eq!(
                    first_replies(&ring, &homes).await,
                    ["nil"; 3],
                    "{members}, {persist:?}"
                );
                ring.settle().await.unwrap();
                ring.must(homes[0], "SET k later").await;
                assert_eq!(first_replies(&ring, &homes).await, ["later"; 3]);
                for key in others {
                    let is_lost = homes[1..3]
                        .iter()
                        .all(|home| ring.places(&key)[..3].contains(home));
                    assert_eq!(
                        ring.send(0, &format!("GET {key}")).await,
                        if is_lost { "nil" } else { "v" }
                    );
                }
            });
        }
    }
}

#[test]
fn nothing_is_void_while_the_homes_have_their_logs() {
    with_ring(0, 3, &["persist=log", "cache=none"], async |ring| {
        let homes = forget(&ring, &Memory::Kept).await;
        assert_eq!(first_replies(&ring, &homes).await, ["new"; 3]);
    });
}
