//! What a loan may take of a keeper's memory.

use tokio::time::sleep;

use crate::bystanders::with_ring;
use crate::cluster::Memory;
use crate::crashes::LOGGED;
use crate::deployed::{Deployed, SECOND};

#[test]
#[ignore = "slow: large values"]
fn keepers_give_a_quarter_of_their_memory_and_lose_nothing_if_they_restart_with_less() {
    with_ring(0, 5, LOGGED, async |ring| {
        ring.cluster_mut().limit_memory(AMPLE);
        let (places, proxy) = (ring.places("k"), ring.proxies[0]);
        let twins = (0..).map(|number| format!("j{number}"));
        let keys = Vec::from_iter(twins.filter(|key| ring.places(key) == places).take(40));
        ring.must(proxy, "SET k old").await;
        places[..2]
            .iter()
            .for_each(|home| ring.cluster_mut().kill(*home));
        sleep(10 * SECOND).await;
        let value = "v".repeat(1 << 20);
        let set = async |key: &str| ring.send(proxy, &format!("SET {key} {value}")).await;
        for key in &keys[..32] {
            assert_eq!(set(key).await, "OK");
        }
        assert!(set(&keys[32]).await.starts_with("-OOM"));
        let in_transaction = format!("SET {} {value} GET", keys[32]);
        assert!(ring.send(proxy, &in_transaction).await.starts_with('-'));
        ring.must(proxy, &format!("DEL {}", keys[0])).await;
        sleep(2 * SECOND).await;
        assert_eq!(set(&keys[32]).await, "OK");

        restart(&ring, &places[3..], AMPLE / 8).await;
        let is_full = |node: &usize| {
            ring.cluster()
                .status(*node)
                .unwrap()
                .replica
                .is_waiting_for_room()
        };
        assert!(places[3..].iter().all(is_full));
        restart(&ring, &places[3..], AMPLE).await;
        restart(&ring, &places[..2], AMPLE).await;
        ring.settle().await.unwrap();
        assert_eq!(ring.send(proxy, "GET k").await, "old");
        assert_eq!(
            ring.send(proxy, &format!("EXISTS {}", keys.join(" ")))
                .await,
            "32"
        );
    });
}

async fn restart(ring: &Deployed, nodes: &[usize], memory: u64) {
    sleep(2 * SECOND).await;
    ring.cluster_mut().plan.memory = Some(memory);
    nodes.iter().for_each(|node| ring.cluster_mut().kill(*node));
    nodes
        .iter()
        .for_each(|node| ring.cluster_mut().start_node(*node, &Memory::Kept));
    sleep(15 * SECOND).await;
}

const AMPLE: u64 = 128 << 20;
