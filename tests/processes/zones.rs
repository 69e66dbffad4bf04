//! Reads through a proxy stay in its zone, and the metrics show that.

use std::ops::Range;

use redis::Commands;
use support::{Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, eventually};

/// The member in the zone of the proxy.
const NEAR: usize = 2;
const PROXY: usize = 3;
const KEYS: u64 = 200;
const VALUE_BYTES: u64 = 4_000;

fn value_of(key: u64) -> String {
    format!(
        "{key:0width$}",
        width = usize::try_from(VALUE_BYTES).unwrap()
    )
}

fn write(cluster: &Cluster, keys: Range<u64>) {
    let mut writer = cluster.connect(0);
    keys.for_each(|key| writer.set(key, value_of(key)).unwrap());
}

/// Reads keys through the proxy. Returns how many of these reads were final, and how many have left the zone.
fn read(cluster: &Cluster, keys: Range<u64>) -> [u64; 2] {
    let counts = || {
        [
            "quorate_final_reads_total",
            "quorate_cross_zone_reads_total",
        ]
        .map(|name| cluster.metric(PROXY, name).unwrap())
    };
    let before = counts();
    let mut reader = cluster.connect(PROXY);
    keys.for_each(|key| assert_eq!(reader.get::<_, String>(key).unwrap(), value_of(key)));
    let after = counts();
    [0, 1].map(|at| after[at] - before[at])
}

/// The bytes that a node has sent to its own zone, and to others.
fn sent(cluster: &Cluster, node: usize) -> [u64; 2] {
    ["own", "other"].map(|zone| {
        let series = format!("quorate_peer_sent_bytes_total{{zone=\"{zone}\"}}");
        cluster.metric(node, &series).unwrap()
    })
}

#[test]
#[ignore = "slow: real processes"]
fn values_reach_a_proxy_from_its_own_zone_for_as_long_as_a_home_is_there() {
    let zones = [
        "--set-on=node-0:zone=a",
        "--set-on=node-1:zone=b",
        "--set-on=node-2:zone=c",
    ];
    let mut cluster = Cluster::start_dev(3, &zones, &[LOAD_TIMEOUT, FEW_PARTITIONS]);
    cluster.join_with(1, &[("QUORATE_ROLE", "proxy"), ("QUORATE_ZONE", "c")]);
    eventually("the proxy has started", PATIENCE, || {
        cluster.metric(PROXY, "quorate_final_reads_total").is_some()
    });
    let mut keys = 0..0;
    eventually("first reads stay in the zone", PATIENCE, || {
        keys = keys.end..keys.end + KEYS;
        write(&cluster, keys.clone());
        let before = sent(&cluster, NEAR);
        let [finals, crossed] = read(&cluster, keys.clone());
        let after = sent(&cluster, NEAR);
        assert!(after[0] - before[0] >= finals * VALUE_BYTES, "{after:?}");
        let is_little = after[1] - before[1] < KEYS * VALUE_BYTES / 4;
        finals >= KEYS * 9 / 10 && crossed <= KEYS / 10 && is_little
    });

    let before = sent(&cluster, PROXY);
    cluster.kill(NEAR);
    keys = keys.end..keys.end + KEYS;
    write(&cluster, keys.clone());
    assert_eq!(read(&cluster, keys)[1], KEYS);
    let after = sent(&cluster, PROXY);
    assert!(after[0] >= before[0] && after[1] > before[1], "{after:?}");
}
