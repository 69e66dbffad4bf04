//! What blocking pops cost, and whom they serve.

use futures_util::future::{join, select_all};
use tokio::time::sleep;

use super::Listener;
use crate::bystanders::with_ring;
use crate::cluster::{Memory, now};
use crate::deployed::{Deployed, SECOND};

async fn waiter(ring: &Deployed, node: usize, command: &str) -> Listener {
    let mut waiter = ring.listen(node, "PING").await;
    waiter.begin(command).await;
    waiter
}

#[test]
fn a_push_reaches_a_waiter_on_another_node_in_few_round_trips() {
    with_ring(0, 3, &[], async |ring| {
        ring.set_delay(5);
        let mut found = Vec::new();
        for (pusher, node, command) in [
            (0, 1, "BLPOP q 0"),
            (0, 3, "BLPOP q later 0"),
            (4, 3, "BLPOP q 0"),
            (0, 1, "BLMOVE q done LEFT LEFT 0"),
            (4, 3, "BLMOVE q done LEFT LEFT 0"),
        ] {
            let mut waiter = waiter(&ring, node, command).await;
            sleep(SECOND).await;
            let begun = now();
            join(ring.must(pusher, "RPUSH q x"), waiter.next()).await;
            found.push(begun.elapsed().as_millis().div_ceil(10));
        }
        // From the start of the push, which takes two of them for a new key or from a proxy. A move is a transaction, and
        // one that empties its list replies only when its keys are unlocked.
        assert!(
            found
                .iter()
                .zip([3, 3, 4, 6, 8])
                .all(|(trips, most)| *trips <= most),
            "{found:?}"
        );
    });
}

#[test]
fn nodes_take_turns_although_a_home_is_faster() {
    with_ring(0, 3, &[], async |ring| {
        ring.set_delay(1);
        let mut waiters = Vec::new();
        for node in 0..ring.spare {
            waiters.push(waiter(&ring, node, "BLPOP q 0").await);
            sleep(SECOND / 20).await;
        }
        for turn in 0..20 {
            ring.must(0, "RPUSH q x").await;
            let served = select_all(waiters.iter_mut().map(|waiter| Box::pin(waiter.next())))
                .await
                .1;
            assert_eq!(served, turn % ring.spare);
            waiters[served].begin("BLPOP q 0").await;
            sleep(SECOND / 20).await;
        }
    });
}

#[test]
fn a_thousand_waiters_cost_as_much_as_two() {
    with_ring(0, 3, &[], async |ring| {
        ring.set_delay(1);
        let (mut waiters, mut costs) = (Vec::new(), Vec::new());
        for count in [2, 1_000] {
            for number in 0..count {
                waiters.push(waiter(&ring, ring.proxies[number % 2], "BLPOP q 0").await);
            }
            sleep(10 * SECOND).await;
            let before = ring.cluster().network.lock().bytes;
            ring.must(0, "RPUSH q x").await;
            sleep(8 * SECOND).await;
            costs.push(ring.cluster().network.lock().bytes - before);
            assert_eq!(ring.must(0, "LLEN q").await, "0");
        }
        assert!(costs[1] < costs[0] + 4_000, "{costs:?}");
    });
}

#[test]
fn a_waiter_outlasts_all_homes_and_a_dead_rival() {
    with_ring(0, 3, &[], async |ring| {
        let _rival = waiter(&ring, ring.proxies[1], "BLPOP q 0").await;
        sleep(SECOND).await;
        let mut waiter = waiter(&ring, ring.proxies[0], "BLPOP q 0").await;
        for member in ring.members.clone() {
            ring.restart(member, &Memory::Kept);
            ring.settle().await.unwrap();
        }
        sleep(10 * SECOND).await;
        ring.cluster_mut().crash(ring.proxies[1]);
        let begun = now();
        assert_eq!(
            join(ring.must(0, "RPUSH q x"), waiter.next()).await.1,
            "q x"
        );
        assert!(begun.elapsed() < SECOND / 2, "{:?}", begun.elapsed());
    });
}

/// The only element is always in one of the two lists.
#[test]
fn a_pop_of_two_lists_finds_an_element_that_moves_between_them() {
    with_ring(0, 5, &[], async |ring| {
        let [popper, mover] = ring.proxies;
        ring.must(popper, "RPUSH a x").await;
        let moving = async {
            loop {
                ring.must(mover, "RPOPLPUSH a b").await;
                ring.must(mover, "RPOPLPUSH b a").await;
            }
        };
        let popping = async {
            for turn in 0..200 {
                sleep(SECOND / 1_000 * (turn % 37)).await;
                let reply = ring.must(popper, "BRPOP a b 0.001").await;
                assert!(reply == "a x" || reply == "b x", "turn {turn}: {reply}");
                ring.must(popper, "RPUSH a x").await;
            }
        };
        tokio::select! {
            biased;
            () = popping => {}
            never = moving => never,
        }
    });
}

#[test]
fn a_pop_that_is_held_up_does_not_pass_over_an_element() {
    with_ring(0, 3, &["request_timeout=1s"], async |ring| {
        let popper = ring.proxies[0];
        let delay = |delay| {
            let cluster = ring.cluster();
            for member in ring.members.clone() {
                let network = &cluster.network;
                network.set_delay(cluster.tag(popper), cluster.tag(member), delay);
            }
        };
        for _ in 0..6 {
            assert_eq!(
                ring.must(popper, "RPUSH bulk y;BRPOP urgent bulk 1").await,
                "bulk y"
            );
        }
        ring.must(popper, "RPUSH bulk y").await;
        sleep(SECOND).await;
        delay(SECOND / 2);
        let pushing = async {
            sleep(SECOND / 100).await;
            ring.must(0, "RPUSH urgent x").await;
            let left = ring.must(0, "LLEN bulk").await;
            delay(SECOND / 1_000);
            left
        };
        let (popped, left) = join(ring.send(popper, "BRPOP urgent bulk 5"), pushing).await;
        assert_eq!([popped, left], ["urgent x", "1"]);
    });
}

#[test]
fn readers_of_streams_share_the_memory_of_waiting_pops() {
    with_ring(0, 3, &[], async |ring| {
        let node = ring.proxies[0];
        let read = |millis| {
            let (keys, ids) = ("s ".repeat(4_000), " 0".repeat(4_000));
            format!("XREAD BLOCK {millis} STREAMS {}{ids}", keys.trim_end())
        };
        let lists = Vec::from_iter((0..4_000).map(|number| format!("list{number}"))).join(" ");
        let mut waiters = Vec::new();
        // Each counts as more than 8 of the 256 MiB.
        for _ in 0..32 {
            waiters.push(waiter(&ring, node, &read(0)).await);
        }
        sleep(5 * SECOND).await;
        for command in [read(1), format!("BLPOP {lists} 0.001")] {
            let reply = ring.send(node, &command).await;
            assert!(reply.starts_with("-BUSY"), "{command:.20}: {reply}");
        }
        drop(waiters);
        sleep(5 * SECOND).await;
        assert_eq!(ring.must(node, &read(1)).await, "nil");
    });
}
