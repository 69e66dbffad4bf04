//! Scripted runs in which a node or a link is missing: what clients get, how long they wait, and what nodes report.

use std::time::Duration;

use quorate::cluster::status::NotReady;
use quorate::model::Quorum;
use tokio::time::sleep;

use crate::cluster::{Cluster, Memory};
use crate::decisions::{agree, split, until};
use crate::outages::ring_of;
use crate::run::run_seed;

async fn ring(nodes: u8) -> Cluster {
    ring_of(nodes, Quorum::majority(3).unwrap()).await
}

#[test]
fn no_node_is_ready_while_a_restarted_home_waits_for_a_missing_one() {
    for nodes in [3, 5] {
        run_seed(0, async move {
            let mut cluster = ring(nodes).await;
            let readiness = |cluster: &Cluster, node| cluster.status(node).unwrap().readiness();
            split(&cluster, &[2], true);
            sleep(20 * SECOND).await;
            assert_eq!(readiness(&cluster, 1), Ok(()));
            cluster.crash(0);
            cluster.start_node(0, &Memory::Kept);
            sleep(90 * SECOND).await;
            let stalled = NotReady::NoVoters {
                short: cluster.status(0).unwrap().syncing_partitions(),
                partitions: 64,
            };
            for node in (0..nodes.into()).filter(|node| *node != 2) {
                assert_eq!(
                    readiness(&cluster, node),
                    Err(stalled.clone()),
                    "{node} of {nodes}"
                );
            }
            assert!(
                cluster.status(0).unwrap().has_joined(),
                "a rollout can go on"
            );
            split(&cluster, &[2], false);
            agree(&mut cluster).await;
            until(&mut cluster, "ready", |cluster| {
                readiness(cluster, 1).is_ok()
            })
            .await;
        });
    }
}

const SECOND: Duration = Duration::from_secs(1);
