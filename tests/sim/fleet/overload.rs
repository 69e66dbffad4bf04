//! More requests than the ring can serve make it slower, and fail nothing. Neither does a slow writer beside a quick one.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::Listener;
use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::deployed::{Deployed, SECOND};
use crate::world::capacity::Capacity;
use crate::world::sidecars::Sidecars;

fn limit(ring: &Deployed, capacity: Capacity) {
    let capacities = ring.cluster().network.capacities();
    for member in ring.members.clone() {
        capacities.set(ring.cluster().tag(member), capacity);
    }
}

/// Each client sends one `SET` after the other. Returns how many were done in a second, and the longest wait of a bystander.
async fn flood(
    ring: &Deployed,
    clients: Vec<Listener>,
    bytes: usize,
    time: Duration,
) -> (f64, Duration) {
    let (begun, done, value) = (now(), Cell::new(0), "x".repeat(bytes));
    let write = async |(number, mut client): (usize, Listener)| {
        while now() < begun + time {
            let replies = client.pipeline(&format!("SET key{number} {value}")).await;
            assert_eq!(replies, ["OK"], "after {:?}", now() - begun);
            done.set(done.get() + u32::from(now() <= begun + time));
        }
    };
    let bystander = async {
        let mut longest = Duration::ZERO;
        while now() < begun + time {
            let sent = now();
            ring.must(ring.proxies[0], "INCR bystander").await;
            longest = longest.max(now() - sent);
            sleep(SECOND / 50).await;
        }
        longest
    };
    let writers = join_all(clients.into_iter().enumerate().map(write));
    let (_, longest) = tokio::join!(biased; writers, Box::pin(bystander));
    (f64::from(done.get()) / time.as_secs_f64(), longest)
}

fn assert_keeps_its_goodput(capacity: Capacity, bytes: usize, clients: usize, has_proxies: bool) {
    with_ring(0, 3, SETTINGS, async move |ring| {
        limit(&ring, capacity);
        let nodes = match has_proxies {
            true => ring.proxies.to_vec(),
            false => Vec::from_iter(ring.members.clone()),
        };
        let (epoch, mut results) = (ring.epoch(), Vec::new());
        for count in [12, clients] {
            let connect = |number: usize| ring.listen(nodes[number % nodes.len()], "PING");
            let clients = join_all((0..count).map(connect)).await;
            results.push(flood(&ring, clients, bytes, 4 * SECOND).await);
        }
        let (peak, (goodput, longest)) = (results[0].0, results[1]);
        assert!(
            goodput > 0.8 * peak && longest < SECOND / 4,
            "{bytes} bytes: {results:?}"
        );
        assert_eq!((ring.epoch(), ring.cluster().hints()), (epoch, 0));
    });
}

#[test]
fn a_full_link_fails_no_request() {
    assert_keeps_its_goodput(NARROW, 16_000, 1_000, false);
}

#[test]
#[ignore = "slow without optimisation"]
fn overload_of_links_or_processors_keeps_the_goodput() {
    for (bytes, clients) in [(16_000, 2_000), (60_000, 600)] {
        assert_keeps_its_goodput(NARROW, bytes, clients, false);
        assert_keeps_its_goodput(WEAK, bytes, clients, false);
        assert_keeps_its_goodput(WEAK, bytes, clients, true);
    }
}

#[test]
#[ignore = "slow: hundreds of nodes"]
fn hundreds_of_proxies_share_three_members() {
    with_ring(0, 3, SETTINGS, async |ring| {
        let (sidecars, settings) = (Sidecars::of(&ring.cluster()), ring.cluster().settings(0));
        let pods = Vec::from_iter((0..200).map(|number| sidecars.start(number, 0)));
        sleep(SECOND).await;
        let (mut servers, mut clients) = (Vec::new(), Vec::new());
        for pod in &pods {
            let server = servers.push_mut(Box::pin(pod.serve_resp(&settings)).await.unwrap());
            for _ in 0..20 {
                clients.push(Listener::after(server, "PING").await);
            }
        }
        let processor = 30_000_000;
        limit(&ring, Capacity { processor, ..WEAK });
        let (goodput, _) = flood(&ring, clients, 16_000, 4 * SECOND).await;
        assert!(goodput > 0.8 * f64::from(processor) / 16_500.0, "{goodput}");
    });
}

/// The slow writer's value takes long to travel, so it would be preempted in each round.
#[test]
#[ignore = "slow without optimisation"]
fn a_slow_writer_gets_its_turn_beside_a_quick_one() {
    with_ring(0, 3, SETTINGS, async |ring| {
        limit(&ring, NARROW);
        let slow = format!("APPEND page {}", "x".repeat(200_000));
        for (slow_node, quick_node) in [(3, 4), (0, 1), (1, 3), (4, 2)] {
            let is_over = Cell::new(false);
            let quick = async {
                while !is_over.get() {
                    ring.must(quick_node, "DEL page").await;
                    sleep(SECOND / 100).await;
                }
            };
            let slow = async {
                for _ in 0..5 {
                    ring.must(slow_node, &slow).await;
                    sleep(2 * SECOND).await;
                }
                is_over.set(true);
            };
            tokio::join!(biased; Box::pin(quick), Box::pin(slow));
        }
    });
}

#[test]
#[ignore = "slow without optimisation"]
fn busy_members_stay_in_a_ring_that_continues_and_a_dead_one_is_removed() {
    const SETTINGS: &[&str] = &[
        "request_timeout=1s",
        "on_loss=continue",
        "auto_remove_after=10s",
    ];
    with_ring(0, 4, SETTINGS, async |ring| {
        ring.write_keys(0, "kept").await;
        limit(
            &ring,
            Capacity {
                link: 500_000,
                processor: 500_000,
            },
        );
        let connect = |number: usize| ring.listen(ring.proxies[number % 2], "PING");
        let clients = join_all((0..300).map(connect)).await;
        let epoch = ring.epoch();
        let kill = async {
            sleep(40 * SECOND).await;
            assert_eq!((ring.epoch(), ring.cluster().hints()), (epoch, 0));
            ring.cluster_mut().crash(3);
            sleep(30 * SECOND).await;
            assert!(ring.epoch() > epoch, "the dead member was not noticed");
        };
        let flood = flood(&ring, clients, 8_000, 70 * SECOND);
        tokio::join!(biased; Box::pin(flood), Box::pin(kill));
        ring.assert_keys(0, "kept").await;
    });
}

#[test]
fn a_far_member_that_reads_does_not_slow_the_writes_of_near_ones() {
    with_ring(0, 3, SETTINGS, async |ring| {
        let one_way = SECOND * 15 / 1_000;
        for near in [0, 1] {
            let cluster = ring.cluster();
            cluster
                .network
                .set_delay(cluster.tag(near), cluster.tag(2), one_way);
            cluster
                .network
                .set_delay(cluster.tag(2), cluster.tag(near), one_way);
        }
        let mut times = Vec::new();
        for round in 0..100 {
            let begun = now();
            ring.must(0, &format!("SET k {round}")).await;
            times.push(now() - begun);
            for _ in 0..5 {
                assert_eq!(ring.must(2, "GET k").await, round.to_string());
            }
        }
        times.sort_unstable();
        assert!(times[90] < 2 * one_way, "{times:?}");
    });
}

/// The defaults of a real node.
const SETTINGS: &[&str] = &["request_timeout=1s", "max_value_bytes=16MiB"];
/// 40 Mbit/s.
const NARROW: Capacity = Capacity {
    link: 5_000_000,
    processor: u32::MAX,
};
const WEAK: Capacity = Capacity {
    link: u32::MAX,
    processor: 8_000_000,
};
