//! The reply to an update that was decided survives the loss of its proposer, however long it is.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::{Memory, now};
use crate::deployed::{Deployed, SECOND};
use support::scale::scaled;

/// Takes a member away for a while, at a moment that depends on `turn`.
async fn interrupt(ring: &Deployed, member: usize, is_killed: bool, turn: u64) {
    sleep(Duration::from_millis(200 + turn)).await;
    let network = ring.cluster().network.clone();
    let tag = ring.cluster().tag(member);
    if is_killed {
        ring.cluster_mut().crash(member);
    } else {
        network.set_paused(tag, true);
    }
    sleep(SECOND * 3 / 4).await;
    if is_killed {
        ring.cluster_mut().start_node(member, &Memory::Kept);
    } else {
        network.set_paused(tag, false);
    }
    sleep(SECOND / 4).await;
}

/// Eight workers on two proxies take jobs with `take`, and put each back with `give`, while a member is away. Returns their
/// longest wait.
async fn circulate(
    ring: &Deployed,
    take: &str,
    give: &str,
    fault: impl Future<Output = ()>,
) -> Duration {
    let is_over = Cell::new(false);
    let longest = Cell::new(Duration::ZERO);
    let in_hand = RefCell::new(Vec::new());
    let work = async |worker: usize| {
        let timed = async |command: &str| {
            let begun = now();
            let reply = ring.send(ring.proxies[worker % 2], command).await;
            longest.set(longest.get().max(now() - begun));
            assert!(!reply.starts_with('-'), "{command:.20}: {reply}");
            reply
        };
        while !is_over.get() {
            let reply = timed(take).await;
            let job = reply.rsplit(' ').next().unwrap();
            if job != "nil" {
                let name = job.trim_end_matches('x').to_owned();
                assert!(!in_hand.borrow().contains(&name), "{name} was taken twice");
                in_hand.borrow_mut().push(name.clone());
                sleep(Duration::from_millis(10)).await;
                in_hand.borrow_mut().retain(|other| *other != name);
                timed(&format!("{give} {job}")).await;
            }
        }
    };
    let fault = async {
        fault.await;
        is_over.set(true);
    };
    tokio::join!(biased; Box::pin(fault), join_all((0..8).map(work)));
    longest.get()
}

fn assert_no_job_is_lost(seed: u64, bytes: usize, jobs: usize, turns: u64) {
    with_ring(seed, 3, SETTINGS, async move |ring| {
        for job in 0..jobs {
            ring.must(0, &format!("RPUSH jobs {job}{}", "x".repeat(bytes)))
                .await;
        }
        let first = ring.places("jobs")[0];
        // The limit is for short jobs. A large one adds its time on the simulated links.
        ring.must(0, "RPUSH short 0 1 2 3 4 5 6 7 8 9").await;
        let short = circulate(&ring, "BLPOP short 0", "RPUSH short", sleep(SECOND)).await;
        let usual = circulate(&ring, "BLPOP jobs 0", "RPUSH jobs", sleep(SECOND)).await;
        let wait_max = STALL_MAX + usual.saturating_sub(short);
        for member in ring.members.clone() {
            for turn in 0..if member == first { turns } else { 2 } {
                let fault = interrupt(&ring, member, turn % 2 == 0, turn / 2 * 3);
                let longest = circulate(&ring, "BLPOP jobs 0", "RPUSH jobs", fault).await;
                assert!(
                    longest <= wait_max,
                    "seed {seed}, {bytes} bytes, n{member}, turn {turn}: {longest:?}, usually {usual:?}"
                );
                ring.settle().await.unwrap();
                assert_eq!(ring.send(0, "LLEN jobs").await, jobs.to_string());
            }
        }
    });
}

#[test]
fn a_worker_gets_its_job_although_a_member_is_lost() {
    assert_no_job_is_lost(0, 3_000, 20, 2);
}

#[test]
#[ignore = "slow without optimisation"]
fn jobs_of_any_size_survive_the_loss_of_a_member_at_any_moment() {
    for seed in 0..scaled(1) {
        assert_no_job_is_lost(seed, 900, 20, 8);
        assert_no_job_is_lost(seed, 3_000, 200, 8);
        assert_no_job_is_lost(seed, 300_000, 10, 8);
    }
}

#[test]
#[ignore = "slow without optimisation"]
fn an_element_of_the_greatest_size_survives_the_loss_of_its_home() {
    with_ring(0, 3, SETTINGS, async move |ring| {
        let job = "x".repeat(12 << 20);
        let first = ring.places("jobs")[0];
        let worker = ring.proxies[0];
        ring.must(0, &format!("RPUSH jobs {job};RPUSH jobs last"))
            .await;
        ring.settle().await.unwrap();
        assert_eq!(ring.must(worker, "RPUSH jobs more").await, "3");
        // The home gets the pop and decides it, but its reply goes nowhere.
        let lose_home = async {
            let other = ring.places("jobs")[1];
            let bytes = || ring.cluster().status(other).unwrap().store.bytes();
            while bytes() > 1 << 20 {
                sleep(Duration::from_micros(100)).await;
            }
            ring.cluster_mut().crash(first);
        };
        let (popped, ()) = tokio::join!(biased; ring.send(worker, "LPOP jobs"), lose_home);
        assert!(popped == job, "{popped:.80}");
        assert_eq!(ring.must(worker, "LRANGE jobs 0 -1").await, "last more");
    });
}

#[test]
#[ignore = "slow without optimisation"]
fn getdel_set_get_and_scripts_return_a_long_value_although_a_member_is_lost() {
    let mut takes = vec!["GETDEL token", "SET token nil GET"];
    takes.extend(
        cfg!(feature = "scripts").then_some("EVAL return~redis.call('GETDEL',KEYS[1]) 1 token"),
    );
    for take in takes {
        with_ring(0, 3, SETTINGS, async move |ring| {
            let first = ring.places("token")[0];
            let token = format!("0{}", "x".repeat(1 << 20));
            for turn in 0..6 {
                ring.must(0, &format!("SET token {token}")).await;
                // `SET ... GET` would overwrite a token that another worker has just put back, but returns it.
                circulate(
                    &ring,
                    take,
                    "SET token",
                    interrupt(&ring, first, turn % 2 == 0, turn * 3),
                )
                .await;
                ring.settle().await.unwrap();
                assert_eq!(
                    ring.send(0, "STRLEN token").await,
                    token.len().to_string(),
                    "{take}"
                );
            }
        });
    }
}

/// The defaults of a real node.
const SETTINGS: &[&str] = &["request_timeout=1s", "max_value_bytes=16MiB"];
const STALL_MAX: Duration = Duration::from_millis(350);
