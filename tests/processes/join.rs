//! Nodes that join a ring that already holds data.

use support::{Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, eventually};

/// Regression test: when all homes of a partition were new, the partition stayed empty, and the new nodes reported
/// it as complete.
#[test]
#[ignore = "slow: real processes"]
fn no_key_is_lost_when_three_nodes_join_three_at_once() {
    let mut cluster = Cluster::start_for_load(3, &[FEW_PARTITIONS, LOAD_TIMEOUT]);
    let mut connection = cluster.connect(0);
    let mut pipeline = redis::pipe();
    (0..KEYS).for_each(|key| _ = pipeline.set(format!("key:{key}"), key).ignore());
    let () = pipeline.query(&mut connection).unwrap();
    eventually("all homes hold everything", PATIENCE, || {
        (0..3).all(|node| cluster.metric(node, "quorate_store_keys") == Some(KEYS))
    });
    cluster.join(3);
    eventually("all six are complete", 2 * PATIENCE, || {
        cluster.settled() && (0..6).all(|node| cluster.ring_status(node)["change"].is_null())
    });
    for node in 0..6 {
        let mut connection = cluster.connect(node);
        let mut pipeline = redis::pipe();
        (0..KEYS).for_each(|key| _ = pipeline.get(format!("key:{key}")));
        let got: Vec<Option<u64>> = pipeline.query(&mut connection).unwrap();
        let wrong = got.iter().zip(0..).filter(|(got, key)| **got != Some(*key));
        assert_eq!(wrong.count(), 0, "missing through node {node}");
    }
}

const KEYS: u64 = 5_000;
