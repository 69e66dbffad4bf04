//! Commands on several keys beside writers: the reads of a pipeline keep their order, and each command and `MULTI` is whole.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::{Memory, now};
use crate::costs::repeated;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};

#[test]
fn reads_keep_their_order_and_show_one_moment() {
    // The ring of the last seed has nodes of the previous release, which report no ages.
    for (seed, members) in [(0, 3), (1, 5), (5, 4)] {
        race(seed, members, 0, 12);
    }
}

#[test]
#[ignore = "slow: many seeds"]
fn reads_keep_their_order_with_long_values_and_in_all_rings() {
    for seed in support::scale::part_of(crate::seeds::series(9), 3) {
        race(
            seed,
            3 + (seed % 3) as u8,
            [0, 0, 9_000, 140_000][seed as usize % 4],
            24,
        );
    }
}

#[test]
fn concurrent_writes_of_several_keys_do_not_mix() {
    for (seed, members) in [(2, 3), (3, 5)] {
        with_ring(seed, members, &[], async move |ring| {
            ring.cluster().network.lock().weather.jitter_ms = 12;
            let write = async |node: usize| {
                for round in 0..6 {
                    let pairs = repeated(&format!("m# {node}{round}"), 0..KEYS, " ");
                    ring.must(node, &format!("MSET {pairs}")).await;
                    let keys = repeated("m#", 0..KEYS, " ");
                    let found = ring.exchange(node, &format!("MGET {keys}")).await.unwrap();
                    let found = Vec::from_iter(found[0].split(' '));
                    assert_eq!(found, [found[0]; KEYS], "n{node}");
                }
            };
            join_all((0..ring.spare).map(write)).await;
        });
    }
}

#[test]
fn commands_on_all_keys_take_their_place_in_a_transaction() {
    with_ring(4, 5, &[], async move |ring| {
        ring.cluster().network.lock().weather.jitter_ms = 12;
        ring.must(0, "SET rates 0").await;
        let is_over = Cell::new(false);
        let writer = async {
            for node in 0..ring.spare {
                let commands = format!(
                    "SET old 1;MULTI;DBSIZE;FLUSHDB;SET half 1;KEYS *;SCAN 0;RANDOMKEY;DBSIZE;DEL half;SET rates {node};DBSIZE;EXEC"
                );
                let replies = ring.exchange(node, &commands).await.unwrap();
                assert_eq!(replies.last().unwrap(), "2 OK OK half 0 half half 1 1 OK 1");
            }
            is_over.set(true);
        };
        let readers = (0..ring.spare).map(async |node| {
            while !is_over.get() {
                let found = ring.exchange(node, "EXISTS rates;EXISTS half").await;
                assert_eq!(found.unwrap(), ["1", "0"], "n{node}");
                sleep(Duration::from_millis(20)).await;
            }
        });
        tokio::join!(biased; Box::pin(writer), join_all(readers));
    });
}

#[test]
fn a_transaction_with_several_mergeable_keys_is_refused_whole() {
    with_ring(6, 3, &[], async move |ring| {
        for (commands, reply) in [
            ("INCR counter:a;INCR counter:b", "WRONGTYPE"),
            ("INCR counter:a;SET plain 1", "WRONGTYPE"),
            ("INCR counter:a;EXPIRE counter:a 100", "1 1"),
            ("GET counter:a;GET counter:b", "1 nil"),
        ] {
            let replies = ring.exchange(0, &format!("MULTI;{commands};EXEC")).await;
            let found = replies.unwrap().pop().unwrap();
            assert!(found.contains(reply), "{commands}: {found}");
        }
    });
}

#[test]
fn a_proxy_that_fails_within_a_command_leaves_nothing_mixed_or_locked() {
    interrupt(0, 5);
}

#[test]
#[ignore = "slow: many rounds"]
fn so_does_one_that_fails_at_any_moment_among_nodes_of_two_releases() {
    interrupt(5, 1);
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Pause,
    Cut,
}

impl Fault {
    fn set(self, ring: &Deployed, node: usize, is_on: bool) {
        let mut cluster = ring.cluster_mut();
        match self {
            Self::Kill if is_on => cluster.kill(node),
            Self::Kill => cluster.start_node(node, &Memory::Kept),
            Self::Pause => cluster.network.set_paused(cluster.tag(node), is_on),
            Self::Cut => split(&cluster, &[node], is_on),
        }
    }
}

/// Lets a proxy fail at moments `step_ms` apart, from the start of an `MSET`, a `DEL` or a pipeline to its end.
fn interrupt(seed: u64, step_ms: usize) {
    with_ring(seed, 5, &[], async move |ring| {
        ring.set_delay(1);
        let [proxy, other] = ring.proxies;
        let keys = repeated("m#", 0..KEYS, " ");
        let mset = |value: &str| format!("MSET {}", repeated(&format!("m# {value}"), 0..KEYS, " "));
        let value = async |node| {
            let reads = format!("{};MGET {keys}", repeated("GET m#", 0..KEYS, ";"));
            let found = ring.exchange(node, &reads).await.unwrap().join(" ");
            let found = Vec::from_iter(found.split(' '));
            assert_eq!(found, [found[0]; 2 * KEYS], "n{node}");
            found[0].to_owned()
        };
        for fault in [Fault::Kill, Fault::Pause, Fault::Cut] {
            let mut shown = BTreeSet::new();
            for (round, ms) in (0..=15).step_by(step_ms).enumerate() {
                ring.must(0, &mset("old")).await;
                let commands = [
                    (mset("new"), "new"),
                    (format!("DEL {keys}"), "nil"),
                    (repeated("APPEND m# er", 0..KEYS, ";"), "older"),
                ];
                let (command, new) = commands[round % 3].clone();
                let fail = async {
                    sleep(Duration::from_millis(ms)).await;
                    fault.set(&ring, proxy, true);
                    sleep(SECOND / 10).await;
                    let meanwhile = value(other).await;
                    fault.set(&ring, proxy, false);
                    meanwhile
                };
                let (reply, meanwhile) = tokio::join!(biased; ring.send(proxy, &command), fail);
                ring.settle().await.unwrap();
                sleep(2 * SECOND).await;
                let begun = now();
                let last = value(1).await;
                let case = format!("{fault:?} after {ms} ms: {reply}, {meanwhile}, {last}");
                assert!(now() < begun + SECOND / 10, "{case}");
                let may_be_old = meanwhile == "old" && reply.starts_with('-');
                assert!(last == new || (last == "old" && may_be_old), "{case}");
                ring.assert_unpinned().await;
                shown.insert(meanwhile == new);
            }
            assert_eq!(
                shown.len(),
                2,
                "{fault:?} always came early, or always late"
            );
        }
    });
}

/// Each round raises all `t` keys together, and then the `s` keys one after the other. Values begin with `padding` zeros.
fn race(seed: u64, members: u8, padding: usize, rounds: u64) {
    with_ring(seed, members, &[], async move |ring| {
        ring.cluster().network.lock().weather.jitter_ms = 12;
        let is_over = Cell::new(false);
        let writer = async {
            for round in 1..=rounds {
                let node = (seed + round) as usize % ring.spare;
                let value = format!("{}{round}", "0".repeat(padding));
                let sets = repeated(&format!("SET t# {value}"), 0..KEYS, ";");
                let flips = ["DEL e0 e1 e2", "MSET e0 1 e1 1 e2 1"][round as usize % 2];
                let pairs = repeated(&format!("t# {value}"), 0..KEYS, " ");
                let writes = match round % 4 {
                    0 | 1 => format!("MULTI;{sets};{flips};EXEC"),
                    _ => format!("MSET {pairs};{flips}"),
                };
                ring.must(node, &writes).await;
                for key in 0..KEYS {
                    ring.must(
                        node,
                        &repeated(&format!("SET s# {value}"), key..key + 1, ""),
                    )
                    .await;
                }
                // Long enough, now and then, for readers to take leases and for keys to grow old.
                sleep(Duration::from_millis([0, 0, 400][round as usize % 3])).await;
            }
            is_over.set(true);
        };
        let readers = (0..ring.spare).map(async |node| {
            let mut turns = 0;
            while !is_over.get() {
                check(&ring, node, turns + node).await;
                sleep(Duration::from_millis(5 + padding as u64 / 2_000)).await;
                turns += 1;
            }
            assert!(turns >= 5, "n{node} has read only {turns} times");
        });
        tokio::join!(biased; Box::pin(writer), join_all(readers));
    });
}

async fn check(ring: &Deployed, node: usize, turn: usize) {
    let numbers = async |commands: String| {
        let mut replies = ring.exchange(node, &commands).await.unwrap();
        replies.retain(|reply| reply != "OK" && reply != "QUEUED");
        let replies = replies.join(" ");
        let number = |word: &str| word.replace("nil", "0").parse::<u64>();
        let numbers = Result::<Vec<_>, _>::from_iter(replies.split(' ').map(number));
        numbers.unwrap_or_else(|_| panic!("{commands} through n{node}: {replies:.200}"))
    };
    let together = repeated("t#", 0..KEYS, " ");
    let backwards = (0..KEYS)
        .rev()
        .map(|key| repeated("GET s#", key..key + 1, ""));
    let backwards = Vec::from_iter(backwards).join(";");
    match turn % 5 {
        0 => {
            let found = numbers(format!("MGET {together}")).await;
            assert!(
                found.iter().all(|one| *one == found[0]),
                "n{node}: {found:?}"
            );
        }
        1 => {
            let found = numbers("EXISTS e0 e1 e2".to_owned()).await;
            assert!(matches!(found[..], [0 | 3]), "n{node}: {found:?}");
        }
        2 => {
            let found = numbers(format!("{backwards};MGET {together}")).await;
            let is_whole = found[KEYS..].iter().all(|one| *one == found[KEYS]);
            assert!(is_whole && found.is_sorted(), "n{node}: {found:?}");
        }
        3 => {
            // With so many keys, a transaction reads them as a pipeline does.
            let others = repeated("other#", 0..16, " ");
            let found = numbers(format!("MULTI;MGET {together} {others};EXEC")).await;
            assert!(
                found[..KEYS].iter().all(|one| *one == found[0]),
                "n{node}: {found:?}"
            );
        }
        _ => {
            let twice = repeated("GET t#", 0..KEYS, ";");
            let found = numbers(format!("{twice};MGET {together};{twice}")).await;
            assert!(found.is_sorted(), "n{node}: {found:?}");
        }
    }
}

const KEYS: usize = 5;
