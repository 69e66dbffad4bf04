//! Scripted runs with the real membership: changes of the ring while a member is down, and changes that are rolled back.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use quorate::cluster::change::error::RingRequestError;
use quorate::cluster::change::requests::RingRequest;
use quorate::model::{Level, MetricValue, Quorum};
use quorate::node::coordinator::{Action, Outcome, Request};
use quorate::ring::{Phase, Share};
use tokio::time::sleep;

use crate::cluster::{Cluster, Memory, Plan};
use crate::decisions::{agree, check_keys, epoch, fill, plan, start, unstarted, until};
use crate::run::run_seed;
use crate::world::gossip::Contacts;

/// Regression test: it was accepted, and all updates failed until the member was back.
#[test]
fn a_leave_that_would_break_the_quorum_is_refused() {
    run_seed(0, async {
        let mut cluster = ring_of(3, majority()).await;
        lose(&mut cluster, 2).await;
        let refusal = RingRequestError::LeaveBreaksQuorum {
            id: cluster.nodes[1].id.clone(),
            down: vec![cluster.nodes[2].id.clone()],
        };
        assert_eq!(ask(&cluster, 0, leave(1)).await, Err(refusal.clone()));
        assert_eq!(
            ask(&cluster, 1, RingRequest::Leave(None)).await,
            Err(refusal)
        );
        rests(&cluster).await;
    });
}

#[test]
fn a_leave_is_rolled_back_when_a_member_dies_and_goes_on_when_it_is_back() {
    run_seed(0, async {
        let mut cluster = ring_of(3, majority()).await;
        ask(&cluster, 0, leave(1)).await.unwrap();
        // It dies so shortly before the change that nobody has noticed.
        sleep(Duration::from_millis(950)).await;
        cluster.kill(2);
        until(&mut cluster, "it begins", is_copying).await;
        until(&mut cluster, "it is taken back", |of| !is_copying(of)).await;
        rests(&cluster).await;
        assert!(stuck(&cluster, 0).contains("waits for n2"));
        assert_eq!(stuck_metric(&cluster, 0), MetricValue::Gauge(1));
        cluster.start_node(2, &Memory::Kept);
        until(&mut cluster, "it has left", |of| members(of) == "n0 n2").await;
        agree(&mut cluster).await;
        assert_eq!(stuck_metric(&cluster, 0), MetricValue::Gauge(0));
        check_keys(&cluster, 0).await;
    });
}

/// Regression test: the join never ended, and the removal waited for it.
#[test]
#[ignore = "slow without optimisation"]
fn a_join_that_needs_a_dead_member_waits_for_its_removal() {
    for (nodes, n, r, w) in [(3, 3, 2, 3), (4, 3, 3, 2), (4, 3, 1, 3), (4, 2, 2, 2)] {
        run_seed(0, async move {
            let mut cluster = ring_of(nodes, Quorum::new(n, r, w).unwrap()).await;
            let (before, new) = (epoch(&cluster, 0), usize::from(nodes));
            lose(&mut cluster, 2).await;
            add(&mut cluster);
            sleep(Duration::from_secs(20)).await;
            assert_eq!(epoch(&cluster, 0), before);
            assert!(stuck(&cluster, 0).contains("waits for n2"));
            ask(&cluster, 0, remove(2)).await.unwrap();
            agree(&mut cluster).await;
            assert_eq!(cluster.view().members().len(), new);
            check_keys(&cluster, new).await;
        });
    }
}

/// Regression test: both requests were refused, and the node joined later.
#[test]
fn a_join_that_waits_can_be_cancelled() {
    for (at, request) in [(0, RingRequest::Abort), (3, RingRequest::Leave(None))] {
        run_seed(0, async move {
            let mut cluster = ring_of(3, Quorum::new(3, 2, 3).unwrap()).await;
            let before = epoch(&cluster, 0);
            lose(&mut cluster, 2).await;
            add(&mut cluster);
            sleep(Duration::from_secs(20)).await;
            ask(&cluster, at, request).await.unwrap();
            sleep(Duration::from_secs(5)).await;
            assert_eq!(stuck(&cluster, 0), "");
            cluster.nodes[2].is_dead = false;
            cluster.start_node(2, &Memory::Kept);
            sleep(Duration::from_secs(20)).await;
            assert_eq!(epoch(&cluster, 0), before);
            ask(&cluster, 3, RingRequest::Join).await.unwrap();
            until(&mut cluster, "it joins", |of| members(of) == "n0 n1 n2 n3").await;
        });
    }
}

/// A voter whose disk was restored from a backup can help to decide an epoch a second time.
#[test]
fn two_values_of_one_epoch_are_reported_and_can_be_mended() {
    run_seed(0, async {
        let cluster = ring_of(4, majority()).await;
        let keeper = |node| cluster.status(node).unwrap().membership.keeper().unwrap();
        let mut one = (*keeper(0).record().unwrap()).clone();
        one.past.insert(0, (one.epoch, one.members.clone()));
        one.epoch += 1;
        let mut other = one.clone();
        other.members[3].weight = 3;
        (0..3).for_each(|node| keeper(node).receive(one.clone()));
        keeper(3).receive(other);
        sleep(Duration::from_secs(10)).await;
        assert!(stuck(&cluster, 0).contains("and n3 have different rings"));
        assert!(stuck(&cluster, 3).contains("and n0, n1, n2 have different rings"));
        let force = || ask(&cluster, 0, RingRequest::RemoveForced(Vec::new()));
        force().await.unwrap();
        sleep(Duration::from_secs(20)).await;
        for node in 0..4 {
            assert_eq!(keeper(node).record(), keeper(0).record());
            assert_eq!(stuck(&cluster, node), "");
            check_keys(&cluster, node).await;
        }
        assert_eq!(force().await, Err(RingRequestError::ForceNotNeeded));
    });
}

#[test]
#[ignore = "slow without optimisation"]
fn a_removal_gets_past_a_change_that_needs_the_dead_member() {
    for (r, is_aborted) in [(1, false), (2, false), (2, true)] {
        run_seed(0, async move {
            let mut cluster = ring_of(4, Quorum::new(3, r, 3).unwrap()).await;
            add(&mut cluster);
            until(&mut cluster, "it begins", is_copying).await;
            lose(&mut cluster, 2).await;
            assert!(is_copying(&cluster));
            ask(&cluster, 0, remove(2)).await.unwrap();
            if is_aborted {
                ask(&cluster, 0, RingRequest::Abort).await.unwrap();
            }
            agree(&mut cluster).await;
            let expected = if is_aborted {
                "n0 n1 n3"
            } else {
                "n0 n1 n3 n4"
            };
            assert_eq!(members(&cluster), expected);
            check_keys(&cluster, 0).await;
        });
    }
}

/// Regression test: they were gone when the node was stopped.
#[test]
#[ignore = "slow without optimisation"]
fn a_node_that_leaves_passes_on_its_hints_for_a_home_that_is_down() {
    run_seed(0, async {
        let mut cluster = ring_of(5, majority()).await;
        lose(&mut cluster, 2).await;
        // Its partition does not move, so no copy of the change carries the write.
        let view = cluster.view();
        let key = (0..1_000).map(|key| format!("hinted-{key}")).find(|key| {
            let partition = cluster.hashed(key.as_bytes()).partition;
            let has = |node| view.homes(partition).contains(&cluster.tag(node));
            has(2) && view.stand_ins(partition).next() == Some(cluster.tag(4))
        });
        let key = Bytes::from(key.expect("there are enough partitions"));
        let door = cluster.door(0).unwrap();
        let outcome = door.run(sloppy_set(key.clone())).await;
        std::assert_matches!(outcome, Some(Outcome::Written));
        let handoff = Arc::clone(&cluster.status(4).unwrap().handoff);
        until(&mut cluster, "it has the hint", |_| {
            handoff.summary(&key).is_some()
        })
        .await;
        ask(&cluster, 4, RingRequest::Leave(None)).await.unwrap();
        // New hints arrive all the time.
        for number in 0.. {
            assert!(number < 6_000, "the leave does not end");
            door.run(sloppy_set(Bytes::from(format!("load-{number}"))))
                .await;
            sleep(Duration::from_millis(20)).await;
            cluster.note_epochs();
            if !cluster.is_member(4) {
                break;
            }
        }
        assert_eq!(handoff.count(), 0);
        let stats = handoff.stats();
        let count = |of: &AtomicU64| of.load(Ordering::Relaxed);
        assert!(count(&stats.readdressed) > 0);
        assert!(count(&stats.replayed) >= 2 * count(&stats.readdressed));
    });
}

/// Regression test: a hint went back and forth between a home that was down and the others, and the change never ended.
#[test]
#[ignore = "slow without optimisation"]
fn a_leave_ends_although_a_next_home_or_a_removed_one_is_down() {
    for is_removed in [false, true] {
        run_seed(0, async move {
            let mut cluster = ring_of(6, majority()).await;
            lose(&mut cluster, 2).await;
            // Each write of a key of the dead member leaves a hint.
            let door = cluster.door(0).unwrap();
            let write_all = async || {
                let keys = (0..200).map(|key| sloppy_set(format!("hinted-{key}").into()));
                door.run_all(keys.collect()).await;
            };
            write_all().await;
            if is_removed {
                ask(&cluster, 0, remove(2)).await.unwrap();
            }
            for node in [3, 4] {
                ask(&cluster, 0, leave(node)).await.unwrap();
            }
            for round in 0.. {
                assert!(round < 100, "it does not end:{}", cluster.rings_text());
                write_all().await;
                sleep(Duration::from_secs(1)).await;
                cluster.note_epochs();
                if !cluster.is_member(3) && !cluster.is_member(4) {
                    break;
                }
            }
        });
    }
}

#[test]
fn another_weight_is_aborted_until_the_settings_change_again() {
    run_seed(0, async {
        let mut cluster = ring_of(4, majority()).await;
        let reload = |cluster: &Cluster, weight| {
            let membership = &cluster.status(3).unwrap().membership;
            membership.set_share(Share::of("", weight));
        };
        let weight = |cluster: &Cluster| cluster.view().member(cluster.tag(3)).unwrap().weight;
        reload(&cluster, 3);
        until(&mut cluster, "it begins", is_copying).await;
        ask(&cluster, 0, RingRequest::Abort).await.unwrap();
        agree(&mut cluster).await;
        assert_eq!(weight(&cluster), 1);
        reload(&cluster, 3);
        rests(&cluster).await;
        reload(&cluster, 2);
        agree(&mut cluster).await;
        assert_eq!(weight(&cluster), 2);
        check_keys(&cluster, 0).await;
    });
}

fn sloppy_set(key: Bytes) -> Request {
    Request {
        key,
        action: Action::set(Bytes::from_static(b"value"), None),
        level: Level::Quorum,
        is_sloppy: true,
    }
}

fn majority() -> Quorum {
    Quorum::majority(3).unwrap()
}

/// A ring with some keys. One more node can be started.
pub(crate) async fn ring_of(nodes: u8, quorum: Quorum) -> Cluster {
    let plan = Plan {
        quorum,
        partitions: 64,
        ..plan()
    };
    let mut cluster = unstarted(nodes + 1, plan, Contacts::new(&[0, 1], &[0, 1, 2]));
    let spare = usize::from(nodes);
    start(&mut cluster, 0..spare);
    // Otherwise the cluster would wait for it.
    cluster.nodes[spare].is_dead = true;
    agree(&mut cluster).await;
    fill(&cluster, 0).await;
    // A node that has just started does not vote.
    sleep(Duration::from_secs(5)).await;
    cluster
}

/// Starts the last node.
fn add(cluster: &mut Cluster) {
    let spare = cluster.nodes.len() - 1;
    cluster.nodes[spare].is_dead = false;
    start(cluster, spare..spare + 1);
}

/// Kills a node for good, and waits until all have noticed that.
async fn lose(cluster: &mut Cluster, node: usize) {
    cluster.kill(node);
    cluster.nodes[node].is_dead = true;
    let is_noticed = |cluster: &Cluster| {
        let mut all = (0..cluster.nodes.len()).filter_map(|other| cluster.status(other));
        all.all(|status| !status.coordinator.view().is_whole())
    };
    until(cluster, "its death is noticed", is_noticed).await;
}

/// No change begins, and requests that need consensus work.
async fn rests(cluster: &Cluster) {
    let before = epoch(cluster, 0);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(epoch(cluster, 0), before);
    let read = Request {
        key: Bytes::from_static(b"key-0"),
        action: Action::Get,
        level: Level::Linearizable,
        is_sloppy: false,
    };
    let outcome = cluster.door(0).unwrap().run(read).await;
    std::assert_matches!(outcome, Some(Outcome::Value(Some(_))));
}

async fn ask(cluster: &Cluster, at: usize, request: RingRequest) -> Result<(), RingRequestError> {
    cluster
        .status(at)
        .unwrap()
        .ring_admin()
        .change_ring(request)
        .await
}

fn leave(node: usize) -> RingRequest {
    RingRequest::Leave(Some(format!("n{node}")))
}

fn remove(node: usize) -> RingRequest {
    RingRequest::Remove(format!("n{node}"))
}

fn is_copying(cluster: &Cluster) -> bool {
    cluster.view().phase() == Phase::Copying
}

fn members(cluster: &Cluster) -> String {
    let members = cluster.view().members().iter();
    Vec::from_iter(members.map(|member| member.id.as_str())).join(" ")
}

fn stuck_metric(cluster: &Cluster, node: usize) -> MetricValue {
    let mut rows = cluster.status(node).unwrap().metrics().into_iter();
    rows.find(|row| row.name == "ring_stuck").unwrap().value
}

/// What `doctor` says about the ring.
fn stuck(cluster: &Cluster, node: usize) -> String {
    let stuck = cluster.status(node).unwrap().ring_admin().stuck_change();
    stuck.map_or_default(|stuck| stuck.why)
}
