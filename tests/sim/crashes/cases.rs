//! Single cases of the write log.

use quorate::cluster::change::requests::RingRequest;
use quorate::env::Disk;
use tokio::time::sleep;

use super::LOGGED;
use crate::bystanders::with_ring;
use crate::cluster::Memory;
use crate::deployed::{Deployed, SECOND};

pub(super) fn crash(ring: &Deployed, nodes: impl IntoIterator<Item = usize>) {
    nodes
        .into_iter()
        .for_each(|node| ring.cluster_mut().crash(node));
}

pub(super) async fn start(ring: &Deployed, nodes: impl IntoIterator<Item = usize>) {
    nodes
        .into_iter()
        .for_each(|node| ring.cluster_mut().start_node(node, &Memory::Kept));
    sleep(15 * SECOND).await;
}

/// The names and contents of a node's log files.
fn files(ring: &Deployed, node: usize) -> Vec<(String, Vec<u8>)> {
    let disk = &ring.cluster().nodes[node].disk;
    let names = disk
        .names()
        .unwrap()
        .into_iter()
        .filter(|name| name.starts_with("log."));
    Vec::from_iter(names.map(|name| (name.clone(), disk.read(&name).unwrap().unwrap())))
}

#[test]
fn a_majority_of_logs_waits_for_the_home_that_may_have_a_delete() {
    with_ring(0, 3, LOGGED, async |ring| {
        ring.must(0, "SET k old;SET other v").await;
        sleep(2 * SECOND).await;
        crash(&ring, [0]);
        ring.cluster().nodes[1].disk.set_failing(true);
        ring.must(2, "DEL k").await;
        sleep(2 * SECOND).await;
        crash(&ring, [1, 2]);
        start(&ring, [0, 1]).await;
        assert!(ring.send(0, "GET k").await.starts_with('-'));
        start(&ring, [2]).await;
        assert_eq!(
            ring.exchange(0, "EXISTS k;GET other").await.unwrap(),
            ["0", "v"]
        );
    });
}

/// Regression test: `KEYS` listed the cache keys of the last home, which no read found.
#[test]
fn listings_agree_with_reads_after_two_homes_have_lost_their_cache() {
    with_ring(0, 3, &["persist=log", "cache=all"], async |ring| {
        let keys = Vec::from_iter((0..40).map(|key| format!("k{key}")));
        ring.must(0, &format!("MSET {} v", keys.join(" v "))).await;
        sleep(2 * SECOND).await;
        crash(&ring, [1, 2]);
        for node in [1, 2] {
            ring.cluster_mut().start_node(node, &Memory::Kept);
        }
        let exists = format!("EXISTS {}", keys.join(" "));
        while ring.send(0, &exists).await != "0" {
            sleep(SECOND / 10).await;
        }
        for node in 0..3 {
            let listed = ring.send(node, "KEYS *").await;
            assert_eq!(listed, ring.send(node, "KEYS none").await);
        }
    });
}

#[test]
fn removing_a_member_ends_the_wait_for_its_log() {
    with_ring(0, 4, LOGGED, async |ring| {
        let keys = Vec::from_iter((0..40).map(|key| format!("k{key}")));
        ring.must(0, &format!("MSET {} v", keys.join(" v "))).await;
        sleep(2 * SECOND).await;
        crash(&ring, 0..4);
        start(&ring, 0..3).await;
        let status = ring.cluster().status(0).unwrap().clone();
        status
            .ring_admin()
            .change_ring(RingRequest::Remove("n3".into()))
            .await
            .unwrap();
        sleep(90 * SECOND).await;
        assert_eq!(
            ring.send(0, &format!("EXISTS {}", keys.join(" "))).await,
            "40"
        );
    });
}

#[test]
fn no_tombstone_is_purged_before_every_home_has_saved_it() {
    with_ring(0, 3, LOGGED, async |ring| {
        ring.must(0, "SET k old").await;
        sleep(2 * SECOND).await;
        ring.cluster().nodes[0].disk.set_failing(true);
        ring.must(0, "DEL k").await;
        sleep(120 * SECOND).await;
        ring.must(1, "BGSAVE").await;
        ring.must(2, "BGSAVE").await;
        sleep(5 * SECOND).await;
        crash(&ring, 0..3);
        start(&ring, 0..3).await;
        assert_eq!(ring.send(0, "EXISTS k").await, "0");
        ring.until(|cluster| cluster.tombstones() == 0)
            .await
            .unwrap();
    });
}

#[test]
fn producers_are_refused_while_most_homes_cannot_save() {
    with_ring(0, 4, &["persist=log", "cache=1"], async |ring| {
        ring.must(0, "RPUSH queue a b c d e f").await;
        sleep(2 * SECOND).await;
        let homes = ring.places("queue");
        let set_failing =
            |home: usize, fails| ring.cluster().nodes[homes[home]].disk.set_failing(fails);
        for home in 0..2 {
            set_failing(home, true);
            ring.must(0, "RPUSH queue g").await;
            sleep(6 * SECOND).await;
        }
        for node in [homes[0], homes[3], ring.proxies[0]] {
            for producer in [
                "RPUSH queue h",
                "SET queue h",
                "EVAL return~redis.call('rpush',KEYS[1],'h') 1 queue",
            ] {
                let reply = ring.send(node, producer).await;
                assert!(
                    reply.starts_with("-MISCONF"),
                    "{producer} through n{node}: {reply}"
                );
            }
            ring.must(node, "LPOP queue;LLEN queue;SELECT 1;SET queue cached")
                .await;
        }
        (0..2).for_each(|home| set_failing(home, false));
        sleep(20 * SECOND).await;
        assert_eq!(ring.send(ring.proxies[0], "RPUSH queue h").await, "6");
        sleep(SECOND).await;
        crash(&ring, 0..4);
        start(&ring, 0..4).await;
        assert_eq!(ring.send(0, "LRANGE queue 0 -1").await, "d e f g g h");
    });
}

#[test]
fn what_waitaof_confirms_outlives_a_crash_at_that_moment() {
    with_ring(0, 4, &["persist=log", "cache=1"], async |ring| {
        for node in [0, ring.proxies[0]] {
            assert_eq!(
                ring.send(node, "SELECT 1;SET k cached;WAITAOF 1 0 3000")
                    .await,
                "0 0"
            );
            assert_eq!(
                ring.send(node, &format!("SET k {node};WAITAOF 1 1 3000"))
                    .await,
                "1 1"
            );
            crash(&ring, 0..4);
            start(&ring, 0..4).await;
            assert_eq!(ring.send(1, "GET k").await, node.to_string());
            assert_eq!(ring.send(1, "SELECT 1;EXISTS k").await, "0");
        }
    });
}

#[test]
fn a_clean_stop_keeps_the_cache_for_a_while_and_other_keys_for_ever() {
    with_ring(0, 3, &["persist=log", "cache=1"], async |ring| {
        ring.must(0, "SET flushed v;FLUSHDB;SET k kept;SELECT 1;SET k cached")
            .await;
        for (hours, cached) in [(0, "1"), (24 * 30, "0")] {
            (0..3).for_each(|node| ring.cluster_mut().kill(node));
            for node in &ring.cluster().nodes {
                node.clock.set_offset(hours * 3_600_000);
            }
            start(&ring, 0..3).await;
            let replies = ring
                .exchange(0, "GET k;EXISTS flushed;SELECT 1;EXISTS k")
                .await;
            assert_eq!(replies.unwrap(), ["kept", "0", "OK", cached]);
        }
    });
}

#[test]
fn a_single_node_keeps_its_keys_if_its_clock_is_behind_at_a_start() {
    with_ring(0, 1, LOGGED, async |ring| {
        ring.lose_proxies().await;
        for (round, is_clean) in [(1, true), (2, false)] {
            assert_eq!(ring.send(0, "INCR count").await, round.to_string());
            sleep(SECOND).await;
            if is_clean {
                ring.cluster_mut().kill(0);
            } else {
                crash(&ring, [0]);
            }
            ring.cluster().nodes[0].clock.set_offset(round * -60_000);
            start(&ring, [0]).await;
        }
        assert_eq!(ring.send(0, "INCR count").await, "3");
    });
}

/// Regression test: a single node logged the whole list for each frame.
#[test]
fn a_single_node_logs_only_the_changes_of_large_values() {
    with_ring(0, 1, LOGGED, async |ring| {
        ring.lose_proxies().await;
        ring.cluster()
            .status(0)
            .unwrap()
            .restart
            .log
            .compact_from(u64::MAX);
        let element = "e".repeat(1_000);
        ring.must(
            0,
            &format!(
                "RPUSH list{};SETRANGE text 500000 end",
                format!(" {element}").repeat(500)
            ),
        )
        .await;
        sleep(SECOND).await;
        let bytes = || {
            files(&ring, 0)
                .iter()
                .map(|(_, content)| content.len())
                .sum::<usize>()
        };
        let before = bytes();
        for step in 0..100 {
            // The last change of the list finds nothing to change.
            ring.must(
                0,
                &format!(
                    "RPUSH list {step};LPOP list;LINSERT list BEFORE none x;APPEND text {step}"
                ),
            )
            .await;
            ring.must(0, "LTRIM list 0 -1").await;
            sleep(SECOND / 30).await;
        }
        sleep(SECOND).await;
        assert!(bytes() - before < 200_000, "{} bytes", bytes() - before);
        let reads = "LRANGE list 399 -1;LLEN list;GETRANGE text 500000 -1";
        let held = ring.exchange(0, reads).await.unwrap();
        crash(&ring, [0]);
        start(&ring, [0]).await;
        assert_eq!(ring.exchange(0, reads).await.unwrap(), held);
    });
}

#[test]
fn a_damaged_log_is_reported_and_kept() {
    for is_header in [true, false] {
        with_ring(0, 3, LOGGED, async move |ring| {
            ring.must(0, "SET k precious").await;
            sleep(3 * SECOND).await;
            crash(&ring, 0..3);
            let holds = |content: &[u8]| content.windows(8).position(|bytes| bytes == b"precious");
            let (name, mut content) = files(&ring, 0)
                .into_iter()
                .rfind(|(_, content)| holds(content).is_some())
                .unwrap();
            let place = if is_header {
                20
            } else {
                holds(&content).unwrap()
            };
            content[place] ^= 1;
            ring.cluster().nodes[0].disk.write(&name, &content).unwrap();
            start(&ring, 0..3).await;
            assert_eq!(ring.send(0, "GET k").await, "precious");
            assert!(
                ring.cluster()
                    .status(0)
                    .unwrap()
                    .restart
                    .problem()
                    .is_some()
            );
            assert!(files(&ring, 0).contains(&(format!("{name}.rejected"), content)));
        });
    }
}

#[test]
fn an_idle_node_writes_nothing_and_deleted_values_leave_its_disk() {
    with_ring(0, 3, LOGGED, async |ring| {
        ring.must(0, "SET k secret;DEL k;SET other v").await;
        sleep(120 * SECOND).await;
        ring.must(0, "BGSAVE").await;
        sleep(5 * SECOND).await;
        let before = files(&ring, 0);
        assert!(
            before
                .iter()
                .all(|(_, content)| !content.windows(6).any(|bytes| bytes == b"secret"))
        );
        sleep(300 * SECOND).await;
        assert_eq!(files(&ring, 0), before);
    });
}

#[test]
fn a_member_that_is_down_is_removed_before_tombstones_fill_the_memory() {
    is_removed_for_tombstones(|ring| crash(ring, [3]));
}

#[test]
fn a_member_that_cannot_save_leaves_before_tombstones_fill_the_memory() {
    is_removed_for_tombstones(|ring| ring.cluster().nodes[3].disk.set_failing(true));
}

fn is_removed_for_tombstones(fail: fn(&Deployed)) {
    with_ring(
        0,
        4,
        &["persist=log", "cache=none", "keyspace_evict="],
        async move |ring| {
            ring.cluster_mut().limit_memory(3 << 19);
            fail(&ring);
            sleep(70 * SECOND).await;
            let name = "k".repeat(500);
            for key in 0..5_000 {
                ring.must(0, &format!("SET {key}{name} v;DEL {key}{name}"))
                    .await;
                sleep(SECOND / 4).await;
                if ring
                    .cluster()
                    .status(0)
                    .unwrap()
                    .coordinator
                    .view()
                    .member(ring.cluster().tag(3))
                    .is_none()
                {
                    assert!(key > 300, "it was removed after {key} keys");
                    return;
                }
            }
            panic!("it is still a member");
        },
    );
}
