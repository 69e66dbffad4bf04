//! Siblings, counters and sets, as Redis clients see them.

use std::collections::BTreeSet;

use redis::Commands;
use support::siblings::{KEYSPACES, number, run, siblings};
use support::{Cluster, PATIENCE, eventually, signal};

#[test]
#[ignore = "slow: real processes"]
fn what_nodes_write_without_each_other_is_merged() {
    let cluster = Cluster::start(3, &[KEYSPACES, "resp_level=one"]);
    let on = &mut cluster.connect(0);
    run::<()>(on, "QUORATE LEVEL READ all WRITE all").unwrap();
    number(on, "SADD tags:1 old");
    // Each node in turn is the only one that runs.
    cluster
        .nodes
        .iter()
        .for_each(|node| signal(node.pid, "-STOP"));
    for node in 0..3 {
        signal(cluster.nodes[node].pid, "-CONT");
        eventually("it is alone", PATIENCE, || {
            cluster.reachable(node).into_iter().filter(|is| *is).count() == 1
        });
        let alone = &mut cluster.connect(node);
        number(alone, "INCRBY views:1 10");
        number(alone, &format!("SADD tags:1 {node}"));
        run::<()>(alone, &format!("SET cart:1 {node}")).unwrap();
        if node == 0 {
            assert_eq!(number(alone, "SREM tags:1 old"), 1);
        }
        signal(cluster.nodes[node].pid, "-STOP");
    }
    cluster
        .nodes
        .iter()
        .for_each(|node| signal(node.pid, "-CONT"));
    for node in 0..3 {
        let on = &mut cluster.connect(node);
        eventually("anti-entropy has merged them", PATIENCE, || {
            let tags: BTreeSet<String> = on.smembers("tags:1").unwrap();
            tags.iter().eq(["0", "1", "2"])
                && number(on, "GET views:1") == 30
                && siblings(on, "cart:1").1.len() == 3
        });
    }
}
