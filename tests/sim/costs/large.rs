//! Large values that many nodes use, while messages overtake each other and homes are away.

use std::cell::Cell;

use futures_util::future::join_all;
use quorate::model::Millis;
use tokio::time::sleep;

use super::repeated;
use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::deployed::{Deployed, SECOND};

/// The command that makes a value, one that increments a number in it, and one that reads the number.
const COUNTERS: [[&str; 3]; 2] = [
    ["HSET k n 0 $fields", "HINCRBY k n 1", "HGET k n"],
    [
        "SETRANGE k 900000 end",
        "BITFIELD k INCRBY u32 80000 1",
        "BITFIELD_RO k GET u32 80000",
    ],
];
const VALUE_BYTES: usize = 900_000;

#[test]
fn readers_and_writers_on_all_nodes_never_move_the_value() {
    for (seed, [make, increment, read]) in crate::seeds::series(4).zip(COUNTERS.into_iter().cycle())
    {
        with_ring(seed, 4, &[], async move |ring| {
            ring.make(make).await;
            ring.cluster().network.lock().longest_call = 0;
            let latest = Cell::new(0);
            let client = async |node| {
                for turn in 0..20 {
                    let (before, in_multi) =
                        (latest.get(), format!("MULTI;SET other 1;{increment};EXEC"));
                    let reply = ring
                        .must(
                            node,
                            [increment, read, increment, read, &in_multi][turn % 5],
                        )
                        .await;
                    let count: u32 = reply.rsplit(' ').next().unwrap().parse().unwrap();
                    assert!(count >= before, "{count} after {before} through n{node}");
                    latest.set(latest.get().max(count));
                }
            };
            let (cost, _) = ring.cost(join_all((0..6).map(client))).await;
            assert_eq!(latest.get(), 6 * 12);
            let longest = ring.cluster().network.lock().longest_call;
            assert!(longest < VALUE_BYTES / 50, "{make}: {longest}");
            // Ballots, lineages and reports of these contended commands take up to 9 kB for each.
            assert!(cost.sent < 6 * 20 * 11_000, "{make}: {cost:?}");
        });
    }
}

#[test]
fn a_home_that_lags_gets_the_differences_or_one_copy() {
    for (seed, [make, increment, _]) in (0..).zip(COUNTERS) {
        with_ring(seed, 4, &[], async move |ring| {
            ring.make(make).await;
            let homes = ring.places("k");
            let held = |node| {
                ring.cluster()
                    .status(node)
                    .unwrap()
                    .store
                    .summary(ring.cluster().hashed(b"k"), Millis(0))
            };
            let write = async || {
                for _ in 0..30 {
                    ring.must(homes[0], increment).await;
                }
                sleep(SECOND / 5).await;
            };
            for copies in [0, 1] {
                ring.cluster().cut(homes[0], homes[2], true);
                if copies == 1 {
                    ring.must(homes[0], "DELEX k").await;
                    ring.must(homes[0], &with_fields(make)).await;
                }
                write().await;
                assert_ne!(held(homes[0]), held(homes[2]));
                ring.cluster().cut(homes[0], homes[2], false);
                let (cost, ()) = ring.cost(write()).await;
                assert_eq!(held(homes[0]), held(homes[2]));
                assert_eq!(cost.sent / VALUE_BYTES, copies, "{make}: {cost:?}");
            }
        });
    }
}

/// Regression test: the whole value moved before the next update, because only the lost proposer had kept the difference.
#[test]
fn homes_that_differ_when_their_proposer_fails_exchange_only_the_difference() {
    for (lagging, [make, increment, _]) in [1, 2]
        .into_iter()
        .flat_map(|home| COUNTERS.map(|of| (home, of)))
    {
        with_ring(0, 4, &["max_value_bytes=16MiB"], async move |ring| {
            // A proposer fetches a shorter value rather than give way.
            let longer = make
                .replace("900000", "1200000")
                .replace("$fields", &format!("$fields long {}", "x".repeat(300_000)));
            ring.make(&longer).await;
            let homes = ring.places("k");
            let proxy = ring.proxies[0];
            ring.must(proxy, increment).await;
            ring.cluster().cut(homes[0], homes[lagging], true);
            ring.must(homes[0], increment).await;
            ring.cluster()
                .network
                .set_paused(ring.cluster().tag(homes[0]), true);
            let begun = now();
            let (cost, reply) = ring
                .cost(async { (ring.must(proxy, increment).await, begun.elapsed()) })
                .await;
            assert!(
                reply.0 == "3" && reply.1 <= SECOND * 3 / 10,
                "{make}: {reply:?}"
            );
            assert!(
                cost.sent < VALUE_BYTES / 20,
                "{make}, home {lagging}: {cost:?}"
            );
        });
    }
}

#[test]
fn a_script_may_follow_its_replies_through_a_value_of_other_nodes() {
    with_ring(0, 4, &[], async |ring| {
        ring.make(COUNTERS[0][0]).await;
        let chain = "for~i=1,ARGV[1]~do~redis.call('hset',KEYS[1],'n',redis.call('hget',KEYS[1],'n')+1)~end";
        let independent = "for~i=1,ARGV[1]~do~redis.call('hincrby',KEYS[1],'n',1)~end";
        let mut sum = 0;
        // A long chain fetches the value, which takes fewer round trips.
        for (script, calls, copies) in [(independent, 500, 0), (chain, 5, 0), (chain, 200, 1)] {
            let commands = format!("EVAL {script} 2 k other {calls};HGET k n");
            let (cost, reply) = ring.cost(ring.must(ring.proxies[0], &commands)).await;
            sum += calls;
            assert_eq!(
                (reply, cost.sent / VALUE_BYTES),
                (sum.to_string(), copies),
                "{commands}"
            );
        }
    });
}

#[test]
fn a_partial_read_at_level_all_repairs_a_stale_home() {
    with_ring(0, 4, &[], async |ring| {
        ring.make(COUNTERS[0][0]).await;
        let homes = ring.places("k");
        ring.cluster().cut(homes[0], homes[2], true);
        ring.must(homes[0], "HSET k n 7").await;
        assert_eq!(
            ring.must(homes[2], "QUORATE LEVEL READ one;HGET k n").await,
            "0"
        );
        assert_eq!(
            ring.must(ring.proxies[0], "QUORATE LEVEL READ all;HGET k n")
                .await,
            "7"
        );
        assert_eq!(
            ring.must(homes[2], "QUORATE LEVEL READ one;HMGET k n f000001")
                .await,
            format!("7 {}", "v".repeat(300))
        );
    });
}

impl Deployed {
    async fn make(&self, command: &str) {
        self.must(0, &with_fields(command)).await;
        sleep(SECOND).await;
    }
}

fn with_fields(command: &str) -> String {
    command.replace(
        "$fields",
        &repeated(
            &format!("f# {}", "v".repeat(300)),
            0..VALUE_BYTES / 300,
            " ",
        ),
    )
}
