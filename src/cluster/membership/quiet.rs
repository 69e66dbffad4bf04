//! Gossip without news: what it costs, and how fast it wakes up. On virtual time.

use std::time::Duration;

use tokio::time::sleep;

use super::tests::{Node, known_to_chitchat, new_disk};
use super::{Directory, Load};
use crate::anti_entropy::DigestGossip;
use quorate_core::model::NodeTag;
use quorate_net::MemoryGossip;

async fn quiet_ring(network: &MemoryGossip, count: u16) -> Vec<Node> {
    let mut nodes = Vec::new();
    for number in 0..count {
        nodes.push(Node::start(network, number, new_disk()).await);
    }
    sleep(Duration::from_secs(20)).await;
    assert!(nodes.iter().all(|node| reachable(node) == nodes.len()));
    nodes
}

fn reachable(node: &Node) -> usize {
    node.sees()
        .split(' ')
        .filter(|name| !name.ends_with('-'))
        .count()
}

#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn a_quiet_node_gossips_as_seldom_in_a_large_ring_as_in_a_small_one() {
    for count in [3, 40] {
        let network = MemoryGossip::default();
        let nodes = quiet_ring(&network, count).await;
        let views: Vec<_> = nodes.iter().map(|node| node.membership.view()).collect();
        let sent = || -> u64 { nodes.iter().map(|node| network.sent_bytes(&node.id)).sum() };
        let before = sent();
        sleep(Duration::from_secs(60)).await;
        // Two lists of all nodes, and the headers.
        let exchange_bytes = 2 * 52 * u64::from(count) + 24;
        let exchanges = (sent() - before) / u64::from(count) / exchange_bytes;
        assert!((35..50).contains(&exchanges), "{count} nodes: {exchanges}");
        assert!(views.iter().all(|view| !view.has_changed().unwrap()));
        for node in nodes {
            assert_eq!(known_to_chitchat(&node).await, usize::from(count));
            node.kill(&network).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn news_reach_a_quiet_ring_within_a_second() {
    let nodes = quiet_ring(&MemoryGossip::default(), 8).await;
    let load = Load {
        hints_for: vec![NodeTag(7)],
        ..Load::at_start()
    };
    assert!(!nodes[1].membership.set_comparing(false));
    nodes[0].membership.publish_load(load.clone());
    nodes[0].membership.set_comparing(true);
    sleep(Duration::from_secs(1)).await;
    for node in &nodes[1..] {
        assert_eq!(node.membership.loads()[&nodes[0].id], load);
        assert!(node.membership.set_comparing(false));
    }
}

#[tokio::test(start_paused = true)]
async fn all_nodes_of_a_quiet_ring_notice_a_failure() {
    let network = MemoryGossip::default();
    let mut nodes = quiet_ring(&network, 8).await;
    nodes.remove(3).kill(&network).await;
    sleep(Duration::from_millis(3_600)).await;
    assert_eq!(nodes.iter().map(reachable).collect::<Vec<_>>(), [7; 7]);
}
