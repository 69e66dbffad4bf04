//! Finds out when all publishers know a member that has just started, so that it can confirm subscriptions.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use crate::membership::briefing::{BRIEFING_MAX, Company, ProxyRequest};
use quorate_node::context::NodeContext;

/// Marks the node as arriving now, and until the future ends.
pub(super) fn arrive(node: NodeContext) -> impl Future<Output = ()> {
    let view = node.view.borrow().clone();
    let has_others = view.waits_for_ring() || view.members().len() > 1;
    node.neighbours.is_arriving.send_replace(has_others);
    async move {
        if has_others {
            let _some_are_missing = timeout(ARRIVAL_MAX, meet_all(&node)).await;
            node.neighbours.is_arriving.send_replace(false);
        }
    }
}

/// Resolves when the peers, their peers and all their proxies are connected to this node.
async fn meet_all(node: &NodeContext) {
    let own = node.self_tag;
    let mut awaited = BTreeSet::new();
    let mut met = BTreeSet::from([own]);
    while awaited.is_empty() || !awaited.is_subset(&met) {
        sleep(ARRIVAL_POLL).await;
        let peers = node.neighbours.peers(own, &node.view.borrow());
        awaited.extend(&peers);
        let asked = Vec::from_iter(peers.into_iter().filter(|peer| !met.contains(peer)));
        let replies = Vec::from_iter(
            asked
                .iter()
                .map(|peer| ProxyRequest::Company.send::<Company>(node, *peer, BRIEFING_MAX)),
        );
        for (peer, reply) in asked.into_iter().zip(join_all(replies).await) {
            if let Ok(Company { peers, proxies }) = reply
                && peers.contains(&own)
            {
                met.insert(peer);
                awaited.extend(peers.into_iter().chain(proxies));
            }
        }
        met.extend(node.neighbours.proxies());
    }
}

/// The longest wait for all nodes to connect: some of them may have died.
const ARRIVAL_MAX: Duration = Duration::from_secs(5);
const ARRIVAL_POLL: Duration = Duration::from_millis(100);
