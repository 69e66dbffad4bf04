//! An outdated answer of discovery lets a minority go on alone.

use std::sync::Arc;

use quorate::model::lock;
use tokio::time::sleep;

use super::CONTINUES;
use crate::bystanders::with_ring;
use crate::cluster::Memory;
use crate::decisions::split;
use crate::deployed::{Deployed, SECOND};
use crate::losses::Pods;
use crate::world::gossip::{Contacts, addr};

/// Restarts all nodes with discovery, and without seeds.
async fn use_discovery(ring: &Deployed) -> Arc<Pods> {
    let pods = Arc::<Pods>::default();
    lock(&pods.0).extend(ring.members.clone());
    ring.cluster_mut().contacts = Contacts::new(&[], &[]);
    ring.cluster_mut().contacts.discovery = Some(pods.clone());
    for node in 0..ring.spare {
        ring.restart(node, &Memory::Kept);
        ring.settle().await.unwrap();
    }
    pods
}

#[test]
#[ignore = "slow without optimisation"]
fn the_side_that_kept_a_majority_wins() {
    for (seed, members, minority) in [
        (0, 3, &[0][..]),
        (2, 3, &[2]),
        (3, 5, &[0, 3]),
        (4, 5, &[1, 2]),
    ] {
        with_ring(seed, members, CONTINUES, async move |ring| {
            let pods = use_discovery(&ring).await;
            let [lost, kept] = ring.proxies;
            *lock(&pods.0) = minority.iter().copied().collect();
            let side = [minority, &[lost]].concat();
            ring.write_keys(kept, "kept").await;
            split(&ring.cluster(), &side, true);
            sleep(45 * SECOND).await;
            if members > 3 {
                ring.write_keys(kept, "kept").await;
            }
            ring.write_keys(lost, "lost").await;

            split(&ring.cluster(), &side, false);
            lock(&pods.0).extend(ring.members.clone());
            sleep(40 * SECOND).await;
            for node in 0..ring.spare {
                let status = ring.cluster().status(node).unwrap().clone();
                assert_eq!(
                    status.ring().await.nodes.len(),
                    ring.spare,
                    "{}",
                    ring.cluster().rings_text()
                );
                ring.assert_keys(node, "kept").await;
                assert_eq!(ring.send(node, "INCR count").await, (node + 1).to_string());
            }
            let held = ring
                .members
                .clone()
                .map(|node| ring.cluster().status(node).unwrap().store.keys());
            assert!(
                held.sum::<u64>() >= 3 * super::KEYS as u64,
                "the former minority has its copies"
            );
        });
    }
}

#[test]
fn a_listed_node_outside_the_ring_is_reported_and_greeted() {
    with_ring(0, 3, CONTINUES, async |ring| {
        let pods = use_discovery(&ring).await;
        let strangers = || {
            ring.cluster()
                .status(0)
                .unwrap()
                .membership
                .unknown_addresses()
        };
        lock(&pods.0).insert(ring.spare);
        ring.write_keys(0, "kept").await;
        // It sees only itself, and begins a ring.
        let own = Arc::new(Pods(std::sync::Mutex::new([ring.spare].into())));
        ring.cluster_mut().contacts.discovery = Some(own.clone());
        split(&ring.cluster(), &[ring.spare], true);
        ring.start_spare();
        sleep(35 * SECOND).await;
        assert_eq!(strangers(), [addr(ring.spare)]);
        ring.write_keys(ring.spare, "lost").await;

        split(&ring.cluster(), &[ring.spare], false);
        lock(&own.0).extend(ring.members.clone());
        sleep(25 * SECOND).await;
        assert_eq!(strangers(), []);
        ring.assert_keys(ring.spare, "kept").await;
    });
}
