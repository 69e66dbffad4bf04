//! Requests beside other clients and beside faults: they neither fail nor wait without need, and their errors are true.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::model::{Level, Millis};
use quorate::node::coordinator::{Action, Outcome, Request};
use quorate::ring::Role;
use tokio::time::{sleep, timeout};

use crate::cluster::{Memory, REQUEST_MAX, now};
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;

pub(crate) fn with_ring(
    seed: u64,
    members: u8,
    settings: &'static [&str],
    test: impl AsyncFnOnce(Deployed) + Send + 'static,
) {
    run_seed_with(seed, async move || {
        let ring = Box::pin(Deployed::start(seed, members, None, settings)).await;
        Box::pin(test(ring)).await;
    });
}

#[test]
fn a_read_of_a_partition_that_is_syncing_does_not_fail_those_that_share_its_frame() {
    with_ring(0, 3, &[], async |ring| {
        ring.set_delay(1);
        let partition = |key: &String| ring.cluster().hashed(key.as_bytes()).partition;
        let keys = Vec::from_iter((0..20).map(|number| format!("k{number}")));
        for key in &keys {
            ring.must(0, &format!("SET {key} v")).await;
        }
        ring.cluster_mut().crash(2);
        sleep(5 * SECOND).await;
        let syncing = partition(&keys[0]);
        let replica = Arc::clone(&ring.cluster().status(1).unwrap().replica);
        replica.set_complete(syncing, false, Millis(0));
        let read = |key: &String| Request {
            key: key.clone().into(),
            action: Action::Get,
            level: Level::Linearizable,
            is_sloppy: false,
        };
        let door = ring.cluster().door(0).unwrap();
        let outcomes = door.run_all(keys.iter().map(read).collect()).await.unwrap();
        for (key, outcome) in keys.iter().zip(outcomes) {
            let is_read = outcome == Outcome::Value(Some("v".into()));
            assert_eq!(is_read, partition(key) != syncing, "{key}: {outcome:?}");
        }
    });
}

/// Repeats commands for a while. Returns the longest wait.
async fn repeat(ring: &Deployed, node: usize, commands: &str, time: Duration) -> Duration {
    let end = now() + time;
    let mut longest = Duration::ZERO;
    while now() < end {
        let begun = now();
        let reply = ring.send(node, commands).await;
        assert!(!reply.starts_with('-'), "n{node}, {commands}: {reply}");
        longest = longest.max(begun.elapsed());
        if begun.elapsed().is_zero() {
            sleep(SECOND / 100).await;
        }
    }
    longest
}

async fn assert_refused(ring: &Deployed, node: usize, command: &str, within: Duration) {
    let begun = now();
    let reply = ring.send(node, command).await;
    assert!(
        reply.starts_with("-NOQUORUM") && !reply.contains("of 1 "),
        "n{node}, {command}: {reply}"
    );
    assert!(
        begun.elapsed() < within,
        "n{node}, {command}: {:?}",
        begun.elapsed()
    );
}

#[test]
fn a_script_runs_once_whatever_its_error_says() {
    let error = "ERR~the~script~uses~keys~that~are~not~in~KEYS";
    let failing = "EVAL redis.call('INCR',KEYS[1])~return~redis.error_reply(ARGV[1]) 1 a";
    let both = "EVAL return~{redis.call('INCR',KEYS[1]),redis.call('GET','a')} 1 b";
    // The second seed has nodes of the previous release.
    for seed in [0, 5] {
        with_ring(seed, 3, &[], async move |ring| {
            for node in 0..ring.spare {
                assert_eq!(
                    ring.send(node, &format!("{failing} {error}")).await,
                    format!("-{}", error.replace('~', " "))
                );
                assert_eq!(ring.send(node, both).await, format!("{0} {0}", node + 1));
            }
        });
    }
}

#[test]
#[ignore = "slow without optimisation"]
fn pollers_of_a_lock_starve_no_writer() {
    with_ring(0, 3, &[], async |ring| {
        for key in 0..60 {
            let commands = ["SET @ a;SET @ b;GET @", "EXPIRE @ 100", "APPEND @ a"][key % 3];
            let clients = (0..ring.spare).map(async |node| {
                let commands = if node == key % 4 {
                    commands
                } else {
                    "SET @ x NX"
                }
                .replace('@', &key.to_string());
                let longest = repeat(&ring, node, &commands, SECOND / 2).await;
                assert!(
                    longest < REQUEST_MAX / 2,
                    "n{node}, {commands}: {longest:?}"
                );
            });
            join_all(clients).await;
        }
    });
}

#[test]
#[ignore = "slow without optimisation"]
fn a_flush_fails_no_update() {
    with_ring(0, 3, &["request_timeout=1s"], async |ring| {
        let [holder, proxy] = ring.proxies;
        let pause = |is_paused| {
            ring.cluster()
                .network
                .set_paused(ring.cluster().tag(holder), is_paused);
        };
        for round in 0..40 {
            ring.send(0, "SET leased v").await;
            repeat(&ring, holder, "GET leased", SECOND / 2).await;
            pause(round % 4 == 0);
            let clients = [
                (proxy, "INCR a"),
                (proxy, "INCR b"),
                (0, "INCR b"),
                (1, "INCR c"),
                (2, "INCR d;EXPIRE d 9;DEL d"),
                (proxy, "SET e 1;EXPIRE e 9;DEL e"),
            ];
            let clients =
                clients.map(|(node, commands)| repeat(&ring, node, commands, SECOND * 2 / 3));
            let flush = async {
                sleep(Duration::from_millis(
                    if round % 4 == 0 { 20 } else { 200 } + round,
                ))
                .await;
                assert_eq!(ring.send(proxy, "FLUSHALL").await, "OK");
            };
            tokio::join!(biased; join_all(clients), flush);
            pause(false);
        }
    });
}

#[test]
#[ignore = "slow without optimisation"]
fn keys_whose_homes_are_up_do_not_stay_locked() {
    with_ring(0, 5, &[], async |ring| {
        let survives = |key: &String| {
            ring.places(key)[..3]
                .iter()
                .filter(|home| **home > 1)
                .count()
                >= 2
        };
        let keys = Vec::from_iter(
            (0..1_000)
                .map(|number| format!("k{number}"))
                .filter(survives)
                .take(96),
        );
        let clients = keys.chunks(2).enumerate().map(async |(number, pair)| {
            let commands = if number % 3 == 0 {
                "EVAL redis.call('INCR','@1')~redis.call('INCR','@2') 0"
            } else {
                "MULTI;INCR @1;INCR @2;EXEC"
            };
            repeat(
                &ring,
                number % 2,
                &commands.replace("@1", &pair[0]).replace("@2", &pair[1]),
                2 * SECOND,
            )
            .await
        });
        assert!(timeout(SECOND, join_all(clients)).await.is_err());
        (0..2).for_each(|node| ring.cluster_mut().kill(node));
        assert!(ring.cluster().locked() > 24);
        sleep(2 * SECOND).await;
        for pair in keys.chunks(2) {
            let one = ring
                .send(ring.proxies[0], &format!("INCR {}", pair[0]))
                .await;
            assert!(one.parse::<u32>().is_ok(), "{pair:?}: {one}");
            assert_eq!(ring.send(2, &format!("INCR {}", pair[1])).await, one);
        }
    });
}

#[test]
fn updates_without_voters_are_refused_and_not_uncertain() {
    for is_restarted in [true, false] {
        with_ring(0, 3, &[], async move |ring| {
            for node in [0, 2] {
                ring.cluster_mut().crash(node);
            }
            if is_restarted {
                ring.cluster()
                    .network
                    .refuse_calls_to(ring.cluster().tag(2));
                ring.cluster_mut().start_node(0, &Memory::Kept);
            }
            for within in [3 * REQUEST_MAX, REQUEST_MAX / 2] {
                for (key, node) in (0..12).zip([ring.proxies[0], 1].into_iter().cycle()) {
                    assert_refused(&ring, node, &format!("INCR k{key}"), within).await;
                    assert_refused(
                        &ring,
                        node,
                        &format!("EVAL redis.call('INCR',KEYS[1]) 1 k{key}"),
                        within,
                    )
                    .await;
                }
                sleep(20 * SECOND).await;
            }
        });
    }
}

#[test]
#[ignore = "slow without optimisation"]
fn the_side_that_a_ring_has_left_behind_refuses_at_once() {
    for members in [3, 5] {
        with_ring(
            0,
            members,
            &["on_loss=continue", "auto_remove_after=30s"],
            async move |ring| {
                let side = Vec::from_iter((0..usize::from(members / 2)).chain([ring.proxies[0]]));
                split(&ring.cluster(), &side, true);
                for node in (0..ring.spare).filter(|node| !side.contains(node)) {
                    for &own in &side {
                        let cluster = ring.cluster();
                        cluster
                            .network
                            .believe_away(cluster.tag(own), cluster.tag(node), true);
                    }
                }
                sleep(20 * SECOND).await;
                for (key, &node) in (0..12).zip(side.iter().cycle()) {
                    for command in ["GET @", "SET @ v", "INCR @", "DEL @"] {
                        assert_refused(
                            &ring,
                            node,
                            &command.replace('@', &key.to_string()),
                            REQUEST_MAX * 2 / 3,
                        )
                        .await;
                    }
                }
            },
        );
    }
}

#[test]
fn only_a_proxy_counts_as_joined_during_an_outage() {
    for (role, lost) in [
        (Role::Proxy, 1..3),
        (Role::Proxy, 0..5),
        (Role::Member, 1..3),
    ] {
        with_ring(0, 3, &[], async move |ring| {
            lost.for_each(|node| ring.cluster_mut().kill(node));
            sleep(10 * SECOND).await;
            ring.cluster_mut().nodes[ring.spare].role = role;
            ring.cluster_mut().start_node(ring.spare, &Memory::Nothing);
            let status = ring.cluster().status(ring.spare).unwrap().clone();
            assert!(!status.has_joined());
            status.clone().finish_start().await;
            assert_eq!(status.has_joined(), role == Role::Proxy);
            assert!(status.readiness().is_err());
        });
    }
}
