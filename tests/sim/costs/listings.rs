//! Commands without keys, and scans.

use std::collections::BTreeSet;

use quorate::command::commands;
use tokio::time::sleep;

use super::repeated;
use crate::bystanders::with_ring;
use crate::deployed::{Deployed, SECOND};

#[test]
#[ignore = "slow: many keys"]
fn no_command_without_keys_costs_more_in_a_larger_ring() {
    with_ring(0, 4, &[], async |ring| {
        ring.set_delay(0);
        // Redis is linear in a flush too.
        let keyless = commands().filter(|facts| {
            (facts.first_key == 0 || facts.group == "pubsub") && !facts.name.starts_with("flush")
        });
        let mut all = Vec::from_iter(keyless.map(|facts| {
            facts.name.to_owned() + &" 0".repeat(usize::from(facts.arity.unsigned_abs()) - 1)
        }));
        all.extend(
            [
                "SCAN 0 MATCH none*",
                "SCAN 0 TYPE hash",
                "SELECT 1;KEYS *",
                "SELECT 1;SCAN 0",
                "SELECT 1;RANDOMKEY",
                "EVAL return~redis.call('keys','none*') 0",
                "WATCH key000001",
            ]
            .map(str::to_owned),
        );
        ring.must(0, "SELECT 1;SET only one").await;
        let mut costs = Vec::new();
        for keys in [400, 40_000] {
            ring.must(0, &format!("MSET {}", repeated("key# value", 0..keys, " ")))
                .await;
            for node in [0, ring.proxies[0]] {
                // A scan sorts the hashes of a group of partitions for all its pages.
                assert_eq!(ring.scan(node, "SCAN $ COUNT 1000").await.len(), keys);
                for command in &all {
                    let cost = async || ring.cost(ring.send(node, command)).await.0;
                    costs.push((command, cost().await.least(cost().await)));
                }
            }
        }
        let (small, large) = costs.split_at(costs.len() / 2);
        let grown = Vec::from_iter(
            small
                .iter()
                .zip(large)
                .filter(|(small, large)| !large.1.is_near(small.1)),
        );
        assert!(grown.is_empty(), "{grown:?}");
    });
}

#[test]
fn scans_return_each_entry_once_while_others_come_and_go() {
    with_ring(1, 4, &[], async |ring| {
        for (add, entry, remove, scan) in [
            (
                "MSET",
                "stays# 1",
                "DEL",
                "SCAN $ COUNT 40 MATCH stays* TYPE string",
            ),
            (
                "HSET h",
                "stays# 1",
                "HDEL h",
                "HSCAN h $ COUNT 40 NOVALUES",
            ),
            ("SADD s", "stays#", "SREM s", "SSCAN s $ COUNT 40"),
            ("ZADD z", "1# stays#", "ZREM z", "ZSCAN z $ COUNT 40"),
        ] {
            ring.must(0, &format!("{add} {}", repeated(entry, 0..800, " ")))
                .await;
            let churn = async {
                for round in 0..10 {
                    ring.must(
                        round % 4,
                        &format!(
                            "{add} {}",
                            repeated(&entry.replace("stays", "goes"), round..round + 20, " ")
                        ),
                    )
                    .await;
                    ring.must(
                        round % 3,
                        &format!("{remove} {}", repeated("goes#", 0..round + 20, " ")),
                    )
                    .await;
                }
            };
            let (mut found, ()) = tokio::join!(ring.scan(ring.proxies[0], scan), churn);
            found.retain(|name| name.starts_with("stays"));
            assert_eq!(
                (found.len(), BTreeSet::from_iter(&found).len()),
                (800, 800),
                "{scan}"
            );
            for node in 0..4 {
                assert!(
                    !ring
                        .scan(node, scan)
                        .await
                        .iter()
                        .any(|name| name.starts_with("goes")),
                    "{scan} through n{node}"
                );
            }
        }
    });
}

#[test]
fn a_scan_by_type_is_not_misled_by_a_stale_home() {
    with_ring(2, 4, &["keyspace_sloppy=k=false"], async |ring| {
        ring.must(0, "SADD k member").await;
        sleep(SECOND).await;
        let homes = ring.places("k");
        ring.cluster().cut(homes[0], homes[2], true);
        ring.must(homes[0], "SET k string").await;
        assert!(ring.scan(homes[2], "SCAN $ TYPE set").await.is_empty());
        assert_eq!(ring.scan(homes[2], "SCAN $ TYPE string").await, ["k"]);
    });
}

impl Deployed {
    /// The words of all pages. `$` stands for the cursor.
    async fn scan(&self, node: usize, command: &str) -> Vec<String> {
        let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
        loop {
            let page = self.must(node, &command.replace('$', &cursor)).await;
            let mut words = page
                .split(' ')
                .filter(|word| *word != "nil")
                .map(str::to_owned);
            cursor = words.next().unwrap();
            found.extend(words);
            if cursor == "0" {
                return found;
            }
        }
    }
}
