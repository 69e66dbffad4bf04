//! Machines whose clocks are set back, or whose disks stop taking writes.

use std::time::Duration;

use quorate::cluster::status::NotReady;
use quorate::env::Clock;
use tokio::time::sleep;

use crate::cluster::{Memory, now};
use crate::deployed::{Deployed, SECOND};
use crate::run::run_seed_with;

/// All clocks go ahead, and are corrected one after the other while a lock is held.
async fn set_back(ring: &Deployed, by_ms: i64, apart: Duration) {
    let set = async |offset_ms| {
        for node in 0..=ring.spare {
            ring.cluster().nodes[node].clock.set_offset(offset_ms);
            sleep(apart).await;
        }
    };
    set(by_ms).await;
    sleep(5 * SECOND).await;
    let taken = now();
    assert_eq!(ring.send(0, "SET lock first NX PX 30000").await, "OK");
    let rival = async {
        for node in (0..ring.spare).cycle() {
            let reply = ring.send(node, "SET lock second NX PX 1").await;
            assert!(!reply.starts_with('-'), "n{node}: {reply}");
            if reply == "OK" || now() > taken + 40 * SECOND {
                break;
            }
            sleep(SECOND / 10).await;
        }
    };
    tokio::join!(biased; set(0), Box::pin(rival));
    let lasted = now() - taken;
    assert!((29 * SECOND..32 * SECOND).contains(&lasted), "{lasted:?}");
}

/// Every node is ready, shows the time of the machines, and means that time in commands.
async fn check_times(ring: &Deployed) {
    let true_ms = || ring.cluster().nodes[0].clock.wall().0;
    let is_now = |ms: u64| ms.abs_diff(true_ms()) < 200;
    let nodes = Vec::from_iter((0..ring.spare).filter(|node| ring.cluster().is_up(*node)));
    for (place, &node) in nodes.iter().enumerate() {
        assert_eq!(ring.cluster().status(node).unwrap().readiness(), Ok(()));
        for command in [
            "TIME",
            "EVAL return~redis.call('time') 0",
            "EVAL return~redis.call('time') 2 a b",
        ] {
            let time = ring.send(node, command).await;
            let (seconds, micros) = time.split_once(' ').expect(&time);
            assert!(
                is_now(
                    seconds.parse::<u64>().unwrap() * 1_000
                        + micros.parse::<u64>().unwrap() / 1_000
                ),
                "{command}: {time}"
            );
        }
        let id = ring.send(node, "DEL log;XADD log * f v").await;
        assert!(
            is_now(id.split('-').next().unwrap().parse().expect(&id)),
            "{id}"
        );
        let reader = nodes[(place + 1) % nodes.len()];
        check_expiries(ring, node, reader).await;
    }
}

/// An expiry that is set through one node is the same through another, and ends the key at that time.
async fn check_expiries(ring: &Deployed, node: usize, reader: usize) {
    let true_ms = || ring.cluster().nodes[0].clock.wall().0;
    for (write, read) in WRITES {
        let at = true_ms() + 2_000;
        let written = ring
            .send(
                node,
                &format!("DEL k;{}", write.replace("AT_MS", &at.to_string())),
            )
            .await;
        assert!(!written.starts_with('-'), "{write}: {written}");
        assert_eq!(ring.send(reader, read).await, at.to_string(), "{write}");
        sleep(Duration::from_millis(at - 200 - true_ms())).await;
        assert_eq!(ring.send(reader, "EXISTS k").await, "1", "{write}");
        sleep(Duration::from_millis(400)).await;
        assert_eq!(ring.send(reader, "EXISTS k").await, "0", "{write}");
    }
    let past = format!("SET k v;PEXPIREAT k {};EXISTS k", true_ms() - 500);
    assert_eq!(ring.send(node, &past).await, "0");
}

#[test]
fn a_single_node_follows_a_clock_that_is_set_back_and_keeps_its_image() {
    run_seed_with(0, async move || {
        let mut ring = Box::pin(Deployed::start(0, 1, None, &["persist=shutdown"])).await;
        ring.lose_proxies().await;
        ring.spare = 1;
        Box::pin(async {
            set_back(&ring, 3_600_000, Duration::ZERO).await;
            check_times(&ring).await;
            restart_all(&ring).await;
        })
        .await;
    });
}

#[test]
fn a_ring_follows_clocks_that_are_set_back_and_no_lock_ends_early() {
    ring_goes_back(0, 3, 600_000, SECOND / 3);
}

#[test]
#[ignore = "slow: many seeds"]
fn rings_of_any_size_follow_any_step_back() {
    let steps = [2_500, 9_000, 599_905, 86_400_000];
    for (seed, by_ms) in (0..).step_by(28).zip(steps.into_iter().cycle().take(16)) {
        let members = 2 + u8::try_from(seed / 28 / 4).unwrap();
        // Two members cannot tell which of their clocks is wrong.
        let apart = if members > 2 {
            SECOND * u32::try_from(seed % 3).unwrap()
        } else {
            Duration::ZERO
        };
        ring_goes_back(seed, members, by_ms, apart);
    }
}

fn ring_goes_back(seed: u64, members: u8, by_ms: i64, apart: Duration) {
    run_seed_with(seed, async move || {
        let mut ring = Box::pin(Deployed::start(seed, members, None, &["persist=shutdown"])).await;
        Box::pin(async {
            set_back(&ring, by_ms, apart).await;
            check_times(&ring).await;
            for member in ring.members.clone() {
                assert_eq!(
                    ring.send(ring.proxies[0], "INCR count").await,
                    (member + 1).to_string()
                );
                ring.cluster_mut().crash(member);
                ring.cluster_mut().start_node(member, &Memory::Kept);
                ring.settle().await.unwrap();
                sleep(3 * SECOND).await;
            }
            restart_all(&ring).await;
            // A new member has never seen the clocks go back.
            ring.cluster_mut().nodes[ring.spare].is_dead = false;
            ring.cluster_mut().start_node(ring.spare, &Memory::Nothing);
            sleep(10 * SECOND).await;
            ring.settle().await.unwrap();
            ring.spare += 1;
            check_times(&ring).await;
        })
        .await;
    });
}

async fn restart_all(ring: &Deployed) {
    assert_eq!(ring.send(0, "SET kept v EX 100").await, "OK");
    sleep(SECOND).await;
    (0..ring.spare).for_each(|node| ring.cluster_mut().kill(node));
    sleep(9 * SECOND).await;
    (0..ring.spare).for_each(|node| ring.cluster_mut().start_node(node, &Memory::Kept));
    sleep(10 * SECOND).await;
    assert_eq!(ring.send(0, "TTL kept").await, "80");
    check_times(ring).await;
}

#[test]
fn a_member_that_cannot_store_an_epoch_is_not_ready_until_it_can() {
    run_seed_with(0, async move || {
        let ring = Box::pin(Deployed::start(0, 3, None, &[])).await;
        let readiness = || ring.cluster().status(1).unwrap().readiness();
        ring.cluster().nodes[1].disk.set_failing(true);
        sleep(5 * SECOND).await;
        assert_eq!(
            (readiness(), &*ring.send(1, "INCR count").await),
            (Ok(()), "1")
        );
        ring.cluster_mut().nodes[ring.spare].is_dead = false;
        ring.cluster_mut().start_node(ring.spare, &Memory::Nothing);
        for _ in 0..20 {
            sleep(SECOND).await;
            let reply = ring.send(1, "INCR count").await;
            assert!(!reply.starts_with('-') || readiness().is_err(), "{reply}");
        }
        std::assert_matches!(readiness(), Err(NotReady::Disk(_)), "{:?}", readiness());
        let loads = ring.cluster().status(0).unwrap().membership.loads();
        assert!(loads[&ring.cluster().nodes[1].id].details.cannot_store);
        ring.cluster().nodes[1].disk.set_failing(false);
        ring.settle().await.unwrap();
        assert_eq!(
            (readiness(), ring.cluster().view().members().len()),
            (Ok(()), 4)
        );
    });
}

/// Commands that let `k` expire at a point in time, and that show it.
const WRITES: [(&str, &str); 6] = [
    ("SET k v PXAT AT_MS", "PEXPIRETIME k"),
    (
        "SET k v NX PXAT AT_MS",
        "EVAL return~redis.call('pexpiretime',KEYS[1]) 1 k",
    ),
    ("SET k v;PEXPIREAT k AT_MS", "PEXPIRETIME k"),
    ("SET k v;GETEX k PXAT AT_MS", "MULTI;PEXPIRETIME k;EXEC"),
    (
        "HSET k f v;HPEXPIREAT k AT_MS FIELDS 1 f",
        "HPEXPIRETIME k FIELDS 1 f",
    ),
    ("MULTI;SET k v PXAT AT_MS;SET other v;EXEC", "PEXPIRETIME k"),
];
