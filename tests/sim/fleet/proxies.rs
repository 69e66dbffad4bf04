//! Proxies come and go, and the others do not notice.

use std::collections::VecDeque;

use quorate::cluster::change::requests::RingRequest;
use tokio::time::{sleep, timeout};

use super::{CONTINUES, KEYS, Listener};
use crate::bystanders::with_ring;
use crate::cluster::now;
use crate::deployed::{Deployed, SECOND};
use crate::world::sidecars::Sidecars;

/// Replaces one of some pods every 0.8 s.
async fn roll_out(ring: &Deployed) {
    let (sidecars, mut pods) = (Sidecars::of(&ring.cluster()), VecDeque::new());
    for number in 0..1_000 {
        pods.push_back(sidecars.start(number, 0));
        sleep(SECOND * 8 / 10).await;
        if pods.len() > 2
            && let Some(old) = pods.pop_front()
        {
            if number % 2 == 0 {
                sidecars.kill(&old);
            } else {
                sidecars.stop(&old).await;
            }
        }
    }
}

async fn track_keys(ring: &Deployed) -> Listener {
    ring.write_keys(0, "v").await;
    let reads = Vec::from_iter((0..KEYS).map(|key| format!("GET k{key}"))).join(";");
    ring.listen(
        ring.proxies[0],
        &format!("HELLO 3;CLIENT TRACKING ON;{reads}"),
    )
    .await
}

#[test]
fn a_rollout_changes_no_epoch_and_invalidates_no_key() {
    with_ring(0, 3, CONTINUES, async |ring| {
        let (mut tracking, epoch) = (track_keys(&ring).await, ring.epoch());
        timeout(15 * SECOND, Box::pin(roll_out(&ring)))
            .await
            .unwrap_err();
        assert_eq!(ring.epoch(), epoch);
        ring.send(1, "SET k7 changed").await;
        assert_eq!(tracking.received().await, ["k7"]);
    });
}

#[test]
fn a_member_joins_during_a_rollout_and_the_keys_that_move_stay_tracked() {
    with_ring(0, 5, &[], async |ring| {
        let (mut tracking, epoch, begun) = (track_keys(&ring).await, ring.epoch(), now());
        let homes = |key: &String| {
            std::collections::BTreeSet::from_iter(ring.places(key).into_iter().take(3))
        };
        let mut moved = Vec::from_iter(
            (0..KEYS)
                .map(|key| format!("k{key}"))
                .map(|key| (homes(&key), key)),
        );
        ring.start_spare();
        tokio::select! {
            biased;
            joined = ring.settle() => joined.unwrap(),
            () = Box::pin(roll_out(&ring)) => panic!("the join has waited for the rollout"),
        }
        assert!(begun.elapsed() < 5 * SECOND, "{:?}", begun.elapsed());
        assert_eq!(ring.epoch(), epoch + 3, "one change");
        moved.retain(|(before, key)| homes(key) != *before);
        assert!((1..KEYS).contains(&moved.len()));
        assert_eq!(tracking.received().await, [""; 0]);
        for (_, key) in &moved {
            ring.must(0, &format!("SET {key} new")).await;
        }
        let mut invalidated = Vec::new();
        while let Ok(message) = timeout(SECOND, tracking.next()).await {
            invalidated.extend(
                message
                    .split(' ')
                    .filter(|word| word.starts_with('k'))
                    .map(str::to_owned),
            );
        }
        invalidated.sort_by_key(|key| (key.len(), key.clone()));
        assert_eq!(
            invalidated,
            Vec::from_iter(moved.into_iter().map(|(_, key)| key))
        );
    });
}

#[test]
fn a_silent_proxy_is_shown_as_down_under_both_policies_and_may_come_back() {
    for settings in [&[], CONTINUES] {
        with_ring(0, 3, settings, async |ring| {
            let mut listener = ring.listen(4, "SUBSCRIBE news").await;
            for is_paused in [true, false] {
                ring.cluster()
                    .network
                    .set_paused(ring.cluster().tag(4), is_paused);
                sleep(SECOND * 11 / 2).await;
                for node in 0..4 {
                    let status = ring.cluster().status(node).unwrap().clone();
                    let nodes = status.ring().await.nodes;
                    let reachable = Vec::from_iter(nodes.iter().map(|row| row.reachable));
                    assert_eq!(reachable, [true, true, true, true, !is_paused]);
                }
            }
            assert_eq!(ring.send(3, "PUBLISH news back").await, "1");
            assert_eq!(listener.received().await, ["back"]);
        });
    }
}

#[test]
fn a_proxy_passes_changes_of_the_ring_on_to_a_member() {
    with_ring(0, 4, &[], async |ring| {
        let proxy = ring.cluster().status(ring.proxies[0]).unwrap().clone();
        let refused = proxy
            .ring_admin()
            .change_ring(RingRequest::Remove("n3".into()))
            .await;
        assert!(refused.unwrap_err().to_string().contains("n3"));
        proxy
            .ring_admin()
            .change_ring(RingRequest::Leave(Some("n3".into())))
            .await
            .unwrap();
        assert_eq!(proxy.ring().await.nodes[3].leaves, Some(true));
        ring.until(|cluster| !cluster.is_member(3)).await.unwrap();
    });
}

#[test]
fn local_quorum_needs_only_the_homes_in_the_zone_of_a_proxy() {
    with_ring(0, 3, &[], async |ring| {
        for (node, zone) in ["a", "b", "c", "a", "b"].into_iter().enumerate() {
            ring.cluster()
                .status(node)
                .unwrap()
                .membership
                .set_share(quorate::ring::Share::of(zone, 1));
        }
        ring.settle().await.unwrap();
        (1..3).for_each(|node| ring.cluster_mut().kill(node));
        let commands =
            "QUORATE LEVEL WRITE local_quorum;QUORATE LEVEL READ local_quorum;SET a v;GET a";
        assert_eq!(ring.send(3, commands).await, "v");
        assert!(ring.send(4, commands).await.starts_with('-'));
    });
}

#[test]
fn a_single_member_waits_for_the_leases_of_its_proxies() {
    with_ring(0, 1, &[], async |ring| {
        for number in 0..20 {
            ring.send(0, &format!("SET key {number}")).await;
            for _ in 0..20 {
                assert_eq!(ring.send(1, "GET key").await, number.to_string());
            }
        }
        let proxy = ring.cluster().status(1).unwrap().coordinator.clone();
        assert!(
            proxy
                .node()
                .leases()
                .unwrap()
                .stats()
                .local_reads
                .load(std::sync::atomic::Ordering::Relaxed)
                > 0
        );
    });
}

#[test]
#[ignore = "slow: a thousand nodes"]
fn a_thousand_proxies_each_cost_what_one_of_ten_does() {
    with_ring(0, 3, &[], async |ring| {
        let (sidecars, epoch) = (Sidecars::of(&ring.cluster()), ring.epoch());
        let (mut pods, mut costs) = (Vec::new(), Vec::new());
        for count in [10, 1_000] {
            pods.extend((pods.len()..count).map(|number| sidecars.start(number, 0)));
            sleep(SECOND * 3 / 10).await;
            assert!(pods.iter().all(|pod| pod.status.has_joined()));
            let before = ring.cluster().network.lock().messages;
            sleep(12 * SECOND).await;
            costs.push((ring.cluster().network.lock().messages - before) / (count as u64 + 2));
        }
        assert!(costs[1] <= costs[0], "{costs:?}");
        assert_eq!(
            (ring.epoch(), pods[0].status.ring().await.nodes.len()),
            (epoch, 1_005)
        );
        let (settings, mut listeners) = (ring.cluster().settings(0), Vec::new());
        for pod in &pods {
            let server = Box::pin(pod.serve_resp(&settings)).await.unwrap();
            listeners.push((Listener::after(&server, "SUBSCRIBE news").await, server));
        }
        assert_eq!(ring.send(3, "PUBLISH news all").await, "1000");
        for (listener, _) in &mut listeners {
            assert_eq!(listener.next().await, "message news all");
        }
    });
}
