//! What must hold beside a busy queue, one thing at a time.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use super::{LOGS, MILLI, STALL_MAX, World, numbers};
use crate::cluster::now;
use crate::deployed::SECOND;
use crate::run::run_seed_with;

/// Runs a test while so many workers on each proxy keep two keys busy.
fn beside_workers(seed: u64, workers: usize, test: impl AsyncFnOnce(&World) + Send + 'static) {
    run_seed_with(seed, async move || {
        let world = &Box::pin(World::start(seed, 5, &[])).await;
        let work = async |worker: usize| {
            while !world.is_over.get() {
                let node = world.ring.proxies[worker % 2];
                world.ring.must(node, "MULTI;INCR a;INCR b;EXEC").await;
            }
        };
        let test = async {
            sleep(SECOND / 5).await;
            Box::pin(test(world)).await;
            world.is_over.set(true);
        };
        tokio::join!(biased; Box::pin(test), join_all((0..2 * workers).map(work)));
    });
}

async fn longest_wait(world: &World, node: usize, commands: &str) -> Duration {
    let mut longest = Duration::ZERO;
    for _ in 0..10 {
        let begun = now();
        world.ring.must(node, commands).await;
        longest = longest.max(begun.elapsed());
        sleep(7 * MILLI).await;
    }
    longest
}

#[test]
fn readers_and_single_writers_get_their_turns() {
    beside_workers(0, 4, async |world| {
        for node in [0, 1, world.ring.proxies[0]] {
            for commands in [
                "GET a",
                "INCR a",
                "SET b 0",
                "EXPIRE a 100",
                "WATCH c;MULTI;INCR a;INCR b;EXEC",
            ] {
                let longest = longest_wait(world, node, commands).await;
                assert!(
                    longest < 100 * MILLI,
                    "{commands} through n{node}: {longest:?}"
                );
            }
        }
    });
}

#[test]
fn the_groups_of_a_queue_share_their_locks() {
    beside_workers(0, 4, async |world| {
        let names = [
            "transaction_groups",
            "transaction_terms",
            "transactions",
            "transactions_sent",
        ];
        let before = names.map(|name| world.sum(name));
        sleep(SECOND / 2).await;
        let [groups, terms, all, sent] = [0, 1, 2, 3].map(|of| world.sum(names[of]) - before[of]);
        assert!(
            groups >= 12 * terms && sent + 8 >= all && all > 400,
            "{groups} {terms} {all} {sent}"
        );
    });
}

#[test]
fn a_listing_fails_rather_than_miss_the_writes_of_a_term_that_cannot_end() {
    run_seed_with(0, async move || {
        let ring = &Box::pin(World::start(0, 5, &[])).await.ring;
        let [writer, reader] = ring.proxies;
        let work = async |worker: usize| loop {
            ring.send(ring.proxies[worker % 2], "MULTI;INCR a;INCR b;EXEC")
                .await;
        };
        let create = async {
            sleep(SECOND / 5).await;
            ring.must(writer, "MULTI;INCR a;INCR b;SET new 1;EXEC")
                .await;
        };
        tokio::select! {
            biased;
            () = create => {}
            _ = join_all((0..4).map(work)) => {}
        }
        let cut_members = |is_cut| {
            for from in ring.members.clone() {
                for to in ring.members.clone().filter(|to| *to != from) {
                    let cluster = ring.cluster();
                    cluster
                        .network
                        .cut(cluster.tag(from), cluster.tag(to), is_cut);
                }
            }
        };
        cut_members(true);
        for listing in [
            "KEYS new",
            "DBSIZE",
            "SCAN 0 MATCH new COUNT 1000",
            "KEYS new",
        ] {
            let reply = ring.send(reader, listing).await;
            // A page may end before the partition that it cannot list.
            let is_unfinished = listing.starts_with("SCAN") && !reply.starts_with("0 ");
            assert!(
                reply.starts_with('-') || is_unfinished,
                "{listing}: {reply}"
            );
        }
        assert_eq!(ring.must(reader, "SELECT 1;DBSIZE").await, "0");
        cut_members(false);
        sleep(3 * SECOND).await;
        assert_eq!(ring.must(reader, "KEYS new").await, "new");
    });
}

#[test]
fn listings_show_what_a_term_has_acknowledged() {
    beside_workers(0, 2, async |world| {
        let [writer, reader] = world.ring.proxies;
        for turn in 0..12 {
            let (change, count) = if turn % 2 == 0 {
                ("SET new 1", 4)
            } else {
                ("DEL new", 3)
            };
            world
                .ring
                .must(writer, &format!("MULTI;INCR a;{change};EXEC"))
                .await;
            let listing = ["KEYS *", "DBSIZE", "INFO keyspace"][turn / 2 % 3];
            let reply = world.ring.must(reader, listing).await;
            let is_right = match listing {
                "KEYS *" => reply.split(' ').count() == count && reply.contains(LOGS[2]),
                "DBSIZE" => reply == count.to_string(),
                _ => reply.contains(&format!("keys={count},")),
            };
            assert!(is_right, "{listing} after {change}: {reply}");
        }
    });
}

#[test]
fn a_flush_counts_although_it_cannot_reach_the_runner() {
    beside_workers(0, 2, async |world| {
        let ring = &world.ring;
        for turn in 0..6 {
            let runner = world.runner().await;
            let flusher = (runner + 1) % 5;
            let tags = [flusher, runner].map(|node| ring.cluster().tag(node));
            ring.cluster().network.cut(tags[0], tags[1], turn % 2 == 0);
            ring.must(ring.proxies[0], "MULTI;INCRBY a 1000000;INCR b;EXEC")
                .await;
            ring.must(flusher, "FLUSHALL").await;
            let reply = ring.must(ring.proxies[0], "MULTI;INCR a;INCR b;EXEC").await;
            assert!(
                numbers(&reply).unwrap()[0] < 1_000_000,
                "turn {turn}: {reply}"
            );
            ring.cluster().network.cut(tags[0], tags[1], false);
        }
    });
}

#[test]
fn holders_are_not_aborted_under_load_or_far_apart() {
    for (workers, delay_ms) in [(40, 1), (4, 22)] {
        beside_workers(0, workers, async move |world| {
            world.ring.set_delay(delay_ms);
            // Until the nodes have learned their round trips.
            sleep(SECOND * delay_ms as u32 / 4).await;
            let names = [
                "transactions_repeated",
                "transaction_runners_lost",
                "transactions",
            ];
            let before = names.map(|name| world.sum(name));
            sleep(SECOND * delay_ms as u32 / 4).await;
            let [repeated, freezes, done] = [0, 1, 2].map(|of| world.sum(names[of]) - before[of]);
            assert!(
                repeated + freezes == 0 && done > 100,
                "{delay_ms} ms: {repeated} {freezes} {done}"
            );
        });
    }
}

#[test]
fn a_lost_runner_or_sender_stalls_the_others_only_briefly() {
    for turn in 0..9 {
        beside_workers(0, 0, async move |world| {
            let ring = &world.ring;
            let [first, second] = ring.proxies;
            let longest = Cell::new(Duration::ZERO);
            let work = async |node| {
                while !world.is_over.get() {
                    let begun = now();
                    let reply = ring
                        .send(node, "MULTI;INCR a;INCR b;PUBLISH done 1;EXEC")
                        .await;
                    if node == first {
                        assert!(!reply.starts_with('-'), "turn {turn}: {reply}");
                        longest.set(longest.get().max(begun.elapsed()));
                    }
                }
            };
            let fault = async {
                sleep(SECOND / 2 + 7 * MILLI * turn).await;
                let victim = if turn % 3 == 0 {
                    second
                } else {
                    world.runner().await
                };
                let tag = ring.cluster().tag(victim);
                match turn % 3 {
                    1 => ring.cluster_mut().crash(victim),
                    _ => ring.cluster().network.set_paused(tag, true),
                }
                sleep(SECOND * 3 / 4).await;
                ring.cluster().network.set_paused(tag, false);
                sleep(SECOND / 4).await;
                world.is_over.set(true);
            };
            tokio::join!(biased; Box::pin(fault), join_all([first, first, second, second].map(work)));
            println!("turn {turn}: {:?}", longest.get());
            assert!(longest.get() <= 300 * MILLI, "turn {turn}");
        });
    }
}

/// Such a transaction does not go to a runner, so its own node holds the locks.
#[test]
fn a_paused_node_holds_its_locks_only_briefly() {
    beside_workers(0, 0, async |world| {
        let ring = &world.ring;
        let [paused, other] = ring.proxies;
        let (network, tag) = (ring.cluster().network.clone(), ring.cluster().tag(paused));
        for turn in 0..16 {
            let wait = async {
                sleep(MILLI * turn).await;
                network.set_paused(tag, true);
                let begun = now();
                ring.must(other, "MULTI;INCR a;INCR b;EXEC").await;
                network.set_paused(tag, false);
                begun.elapsed()
            };
            let held = ring.send(paused, "WATCH c;MULTI;INCR a;INCR b;EXEC");
            let (_, waited) = tokio::join!(biased; Box::pin(held), Box::pin(wait));
            assert!(waited <= STALL_MAX, "turn {turn}: {waited:?}");
            sleep(SECOND).await;
        }
    });
}
