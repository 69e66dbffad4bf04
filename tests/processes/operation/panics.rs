//! A node never runs on half dead, and a command never takes a node down.

use std::path::PathBuf;

use redis::{Commands, Value};
use support::{Cluster, FEW_PARTITIONS, PATIENCE, QUICK_RESTART, eventually, signal};

/// A test build panics at this argument of `APPEND` and `HGET`, after it has deleted the key.
const PROVOKING: &str = "provoke-a-panic";
const KEYS: usize = 500;

/// Returns the log of a node and empties it, because a cluster fails its test if it finds a panic there.
fn take_log(cluster: &Cluster, node: usize) -> String {
    let log = cluster.log(node);
    cluster.log_file(node).set_len(0).unwrap();
    log
}

fn image(cluster: &Cluster, node: usize) -> PathBuf {
    let data = cluster.nodes[node].config.with_file_name("data");
    data.join("image.sealed")
}

#[test]
#[ignore = "slow: real processes"]
fn a_panic_of_the_evictor_ends_the_node_without_an_image_and_the_ring_loses_nothing() {
    let mut cluster = Cluster::start(3, &[FEW_PARTITIONS, QUICK_RESTART, "persist=shutdown"]);
    let pairs = Vec::from_iter((0..KEYS).map(|number| (number, number)));
    let () = cluster.connect(0).mset(&pairs).unwrap();

    signal(cluster.nodes[2].pid, "-USR2");
    cluster.await_end(2);
    let log = take_log(&cluster, 2);
    assert!(
        log.contains("a panic in the evictor has ended the node"),
        "{log}"
    );
    assert!(!image(&cluster, 2).exists());

    cluster.restart(2);
    eventually("all are ready", PATIENCE, || cluster.settled());
    cluster.end(1);
    assert!(image(&cluster, 1).exists());
    let found: Vec<usize> = cluster.connect(2).mget(Vec::from_iter(0..KEYS)).unwrap();
    assert_eq!(found, Vec::from_iter(0..KEYS));
}

#[test]
#[ignore = "slow: real processes"]
fn a_panic_in_a_command_changes_nothing_and_leaves_all_nodes_serving() {
    for nodes in [1, 4] {
        let cluster = Cluster::start(nodes, &[FEW_PARTITIONS]);
        let nodes = 0..usize::from(nodes);
        // So large that its homes evaluate reads.
        let fields = Vec::from_iter((0..2_000).map(|number| (number, "x".repeat(100))));
        let () = cluster.connect(0).hset_multiple("hash", &fields).unwrap();
        let () = cluster.connect(0).set("text", "a").unwrap();
        for node in nodes.clone() {
            let append = cluster
                .connect(node)
                .append::<_, _, Value>("text", PROVOKING);
            let read = cluster.connect(node).hget::<_, _, Value>("hash", PROVOKING);
            let mut transaction = redis::pipe();
            transaction
                .atomic()
                .incr("count", 1)
                .append("text", PROVOKING);
            let committed = transaction.query::<Value>(&mut cluster.connect(node));
            for result in [append, read, committed] {
                assert!(result.and_then(Value::extract_error).is_err());
            }
        }
        let mut counted = 0;
        for node in nodes.clone() {
            let mut client = cluster.connect(node);
            assert_eq!(client.append("text", "b"), Ok(2 + node));
            assert_eq!(client.hlen("hash"), Ok(fields.len()));
            assert_eq!(client.exists("count"), Ok(false));
            counted += cluster.metric(node, "quorate_panics_total").unwrap();
            take_log(&cluster, node);
        }
        assert!(counted >= 3 * nodes.len() as u64, "{counted}");
    }
}

#[test]
#[ignore = "slow: real processes"]
fn the_commands_that_share_an_update_with_one_that_panics_succeed() {
    let cluster = Cluster::start(3, &[FEW_PARTITIONS]);
    let mut pipeline = redis::pipe();
    for word in ["a", PROVOKING, "b", PROVOKING, "c"] {
        pipeline.append("text", word);
    }
    let replies: Vec<redis::RedisResult<usize>> = pipeline
        .ignore_errors()
        .query(&mut cluster.connect(0))
        .unwrap();
    let lengths = Vec::from_iter(replies.into_iter().map(Result::ok));
    assert_eq!(lengths, [Some(1), None, Some(2), None, Some(3)]);
    assert_eq!(cluster.connect(1).get("text"), Ok("abc".to_owned()));
    for node in 0..3 {
        take_log(&cluster, node);
    }
}
