//! A confirmed subscription gets every message, once and in order.

use std::cell::Cell;

use quorate::ring::Role;
use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::{Memory, now};
use crate::deployed::{Deployed, SECOND};
use support::scale::scaled;

/// Publishes through these nodes in turn while something happens. A subscriber on that node must get all of it.
async fn assert_delivered(
    ring: &Deployed,
    publishers: &[usize],
    subscriber: usize,
    event: impl Future<Output = ()>,
) {
    let (mut listener, is_over) = (
        ring.listen(subscriber, "SUBSCRIBE news").await,
        Cell::new(false),
    );
    let publish = async {
        for (number, node) in publishers
            .iter()
            .cycle()
            .enumerate()
            .take_while(|_| !is_over.get())
        {
            let count = ring.send(*node, &format!("PUBLISH news {number}")).await;
            assert_eq!(
                listener.received().await,
                [number.to_string()],
                "n{node} to n{subscriber}"
            );
            assert!(["0", "1"].contains(&count.as_str()), "{count}");
        }
    };
    let event = async {
        event.await;
        sleep(3 * SECOND).await;
        is_over.set(true);
    };
    tokio::join!(biased; Box::pin(publish), Box::pin(event));
}

#[test]
fn a_pod_gets_messages_from_its_start_until_after_its_hook() {
    for role in [Role::Proxy, Role::Member] {
        with_ring(0, 3, &[], async move |ring| {
            ring.cluster_mut().nodes[ring.spare].role = role;
            ring.start_spare();
            assert_delivered(&ring, &[3, 0, 4, 1, 2], ring.spare, async {
                ring.settle().await.unwrap();
                ring.depart(ring.spare).await;
                let status = ring.cluster().status(ring.spare).unwrap().clone();
                status.drain(true).await;
            })
            .await;
        });
    }
}

#[test]
#[ignore = "slow without optimisation"]
fn no_stop_or_crash_of_one_member_loses_a_message_between_proxies() {
    for (seed, members) in [(0, 3), (1, 3), (2, 5)] {
        with_ring(seed, members, &[], async |ring| {
            let maintenance = Box::pin(async {
                for (node, how) in ring
                    .members
                    .clone()
                    .flat_map(|node| ["crash", "stop", "leave"].map(|how| (node, how)))
                {
                    let status = ring.cluster().status(node).unwrap().clone();
                    if how == "leave" {
                        ring.depart(node).await;
                    }
                    if how != "crash" {
                        status.drain(true).await;
                    }
                    ring.cluster_mut().kill(node);
                    sleep(SECOND).await;
                    ring.cluster_mut().start_node(node, &Memory::Kept);
                    ring.settle().await.unwrap();
                }
            });
            assert_delivered(&ring, &ring.proxies[..1], ring.proxies[1], maintenance).await;
        });
    }
}

#[test]
fn a_message_that_a_later_one_has_overtaken_is_dropped() {
    (0..scaled(3)).for_each(assert_messages_stay_in_order);
}

/// With the default timeout, a relay waits long enough for its delayed messages to arrive.
fn assert_messages_stay_in_order(seed: u64) {
    with_ring(seed, 3, &["request_timeout=1s"], async move |ring| {
        let [publisher, subscriber] = ring.proxies;
        let mut listener = ring.listen(subscriber, "SUBSCRIBE news").await;
        let mut client = ring.listen(publisher, "PING").await;
        let network = ring.cluster().network.clone();
        let tag = |node| ring.cluster().tag(node);
        for fast in ring.members.clone() {
            let slow = || ring.members.clone().filter(|member| *member != fast);
            slow()
                .for_each(|member| network.set_delay(tag(member), tag(subscriber), SECOND * 2 / 5));
            let mut received = Vec::new();
            let begun = now();
            for number in (0..).take_while(|_| now() < begun + 8 * SECOND) {
                network.cut(tag(publisher), tag(fast), now() < begun + 4 * SECOND);
                client.pipeline(&format!("PUBLISH news {number}")).await;
                received.extend(listener.received().await);
            }
            network.heal();
            sleep(3 * SECOND).await;
            received.extend(listener.received().await);
            let numbers = Vec::from_iter(received.iter().map(|text| text.parse::<u32>().unwrap()));
            assert!(
                numbers.len() > 10 && numbers.is_sorted_by(|a, b| a < b),
                "seed {seed}, n{fast}: {numbers:?}"
            );
        }
    });
}

#[test]
fn subscribers_are_counted_once_and_events_arrive_once_on_every_node() {
    with_ring(0, 4, &["notify_keyspace_events=Ex"], async |ring| {
        let mut listeners = Vec::new();
        for node in 0..ring.spare {
            listeners.push(
                ring.listen(
                    node,
                    &format!("SUBSCRIBE all;SUBSCRIBE own{node};PSUBSCRIBE __keyevent*"),
                )
                .await,
            );
        }
        for node in 0..ring.spare {
            assert_eq!(ring.send(node, "PUBLISH all plain").await, "6");
            assert_eq!(
                ring.send(node, "PUBSUB NUMSUB all own5").await,
                "all 6 own5 1"
            );
            assert_eq!(
                ring.send(node, "PUBSUB CHANNELS own*").await,
                "own0 own1 own2 own3 own4 own5"
            );
            ring.send(
                node,
                &format!("EVAL redis.call('PUBLISH','all','script') 0;SET k{node} v PX 200"),
            )
            .await;
            sleep(2 * SECOND).await;
            for listener in &mut listeners {
                assert_eq!(
                    listener.received().await,
                    ["plain", "script", &format!("k{node}")]
                );
            }
        }
    });
}

#[test]
fn proxies_of_this_release_and_the_previous_one_exchange_messages() {
    with_ring(5, 3, &[], async |ring| {
        let [first, second] = ring.proxies;
        let version = |node| ring.cluster().status(node).unwrap().replica.versions.own();
        assert_ne!(version(first), version(second));
        assert_delivered(&ring, &[first, 0], second, async {}).await;
        assert_delivered(&ring, &[second, 0], first, async {}).await;
    });
}
