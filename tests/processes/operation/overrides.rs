//! What `CONFIG SET` changes for the ring, with real processes and files.

use support::{Cluster, FEW_PARTITIONS, PATIENCE, eventually, signal};

#[test]
#[ignore = "waits for a take-over"]
fn an_override_outlives_a_take_over_and_is_named_until_the_configuration_changes() {
    let mut cluster = Cluster::start(1, &[FEW_PARTITIONS]);
    let policy = |cluster: &Cluster| {
        redis::cmd("CONFIG")
            .arg(&["GET", "maxmemory-policy"])
            .query::<(String, String)>(&mut cluster.connect(0))
            .unwrap()
            .1
    };
    redis::cmd("CONFIG")
        .arg(&["SET", "maxmemory-policy", "noeviction"])
        .exec(&mut cluster.connect(0))
        .unwrap();
    let old = cluster.nodes[0].pid;
    cluster.take_over(0);
    let process = format!("process_id:{}", cluster.nodes[0].pid);
    eventually(&format!("{old} is replaced"), PATIENCE, || {
        redis::cmd("INFO")
            .query::<String>(&mut cluster.connect(0))
            .is_ok_and(|info| info.contains(&process))
    });
    assert_eq!(policy(&cluster), "noeviction");
    assert!(cluster.doctor(0).0.contains("maxmemory-policy"));

    let config = &cluster.nodes[0].config;
    std::fs::write(
        config,
        format!(
            "eviction = \"volatile\"\n{}",
            std::fs::read_to_string(config).unwrap()
        ),
    )
    .unwrap();
    signal(cluster.nodes[0].pid, "-HUP");
    eventually("the configuration applies", PATIENCE, || {
        policy(&cluster) == "volatile-lru"
    });
    assert!(!cluster.doctor(0).0.contains("maxmemory-policy"));
}
