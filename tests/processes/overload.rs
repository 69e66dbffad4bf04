//! More than a node can take makes clients wait, or gets an error that names the limit.

use redis::{Commands, RedisResult};
use support::{Cluster, FEW_PARTITIONS, json};

#[test]
#[ignore = "slow: real processes"]
fn hundreds_of_clients_with_long_values_get_no_error() {
    let cluster = Cluster::start_for_all_load(3, &[FEW_PARTITIONS, "max_memory=256MiB"]);
    let targets = Vec::from_iter(cluster.nodes.iter().map(|node| node.resp.as_str())).join(",");
    // Several clients write each key, so some writes collide and are repeated as updates.
    for (bytes, clients, keys) in [(100_000, 600, 200), (16_000, 900, 400)] {
        let load = format!(
            "bench --json --no-populate --warmup 0s --duration 3s --ratio 0:1 --keys {keys} --value-size {bytes} \
             --connections {clients} --target {targets}"
        );
        let report = &json(&Vec::from_iter(load.split_whitespace())).unwrap()["targets"][0];
        assert_eq!(report["failed"], 0, "{report}");
    }
    let admitted = cluster.metric(0, "quorate_admitted_batches_total");
    assert!(admitted > Some(0), "{admitted:?}");
    for node in 0..3 {
        assert!(!cluster.log(node).contains("no response"), "n{node}");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn a_command_with_too_many_arguments_gets_an_error_that_names_the_setting() {
    for (limits, setting) in [
        (["max_memory=64MiB", "max_value_bytes=auto"], "max_memory"),
        (
            ["client_input_bytes_max=8MiB", "max_value_bytes=2MiB"],
            "client_input_bytes_max",
        ),
    ] {
        let cluster = Cluster::start(1, &limits);
        let client = &mut cluster.connect(0);
        let pushed: RedisResult<usize> = client.rpush("list", vec![1; 2_000_000]);
        let error = pushed.unwrap_err();
        assert_eq!(error.code(), Some("TOOBIG"), "{error}");
        assert!(error.to_string().contains(setting), "{error}");
        assert_eq!(client.rpush("list", vec![1; 300_000]), Ok(300_000));
    }
}
