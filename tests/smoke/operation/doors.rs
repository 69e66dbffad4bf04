//! What comes in through a port, a file or a key must not harm the node, other clients or the operator.

use redis::Commands;
use support::{Cluster, LOAD_TIMEOUT, PATIENCE, eventually};

#[test]
fn hints_of_the_longest_keys_are_stored_like_others() {
    let mut cluster = Cluster::start(4, &["w=3", LOAD_TIMEOUT]);
    cluster.kill(3);
    let mut client = cluster.connect(0);
    for length in 65_520..=65_536 {
        assert_eq!(client.set("k".repeat(length), 1), Ok(()));
        assert_eq!(client.set(length, 1), Ok(()));
    }
    let held = cluster.metric(0, "quorate_hints_held");
    assert!(held > Some(0));
    assert!((0..3).all(|node| cluster.metric(node, "quorate_hint_disk_failures_total") == Some(0)));
    cluster.kill(0);
    cluster.restart(0);
    eventually("they are loaded", PATIENCE, || {
        cluster.metric(0, "quorate_hints_held") == held
    });
}
