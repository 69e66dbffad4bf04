//! `--follow` while the cluster loses keys, has keys of its own, or nobody reads the output.

use std::io::{BufRead, BufReader};
use std::process::Stdio;
use std::time::Duration;

use support::redis_server::Redis;
use support::transfer::{NO_REDIS, run, succeeds};
use support::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, QUICK_RESTART, connect, eventually, program,
    signal, skipped,
};

use super::{Follower, SOURCE, assert_equal, overfill, run_all, set_keys};

#[test]
#[ignore = "slow: real processes"]
fn a_node_that_has_restarted_or_was_flushed_gets_everything_again() {
    let Some(redis) = Redis::start_with(SOURCE) else {
        return skipped("following into a node that restarts", NO_REDIS);
    };
    let mut cluster = Cluster::start(1, &[FEW_PARTITIONS, LOAD_TIMEOUT, "persist=off"]);
    let source = &mut connect(&redis.address);
    set_keys(source, 0..1000, "500");
    let follower = Follower::following(&redis, &cluster, &[]);
    cluster.end(0);
    cluster.restart(0);
    eventually("it is back", PATIENCE, || cluster.settled());
    run::<()>(source, "INCR k500");
    follower.assert_complete(source, &cluster);

    let follower = Follower::following(&redis, &cluster, &[]);
    run::<()>(&mut cluster.connect(0), "FLUSHALL");
    follower.assert_complete(source, &cluster);
}

#[test]
#[ignore = "slow: real processes"]
fn a_ring_that_was_killed_behind_a_proxy_gets_everything_again() {
    let Some(redis) = Redis::start_with(SOURCE) else {
        return skipped("following into a ring that restarts", NO_REDIS);
    };
    let settings = [FEW_PARTITIONS, QUICK_RESTART, "persist=off"];
    let mut cluster = Cluster::start_dev(4, &["--nodes=3", "--proxies=1"], &settings);
    let is_proxy = |node: &usize| cluster.log(*node).contains("attached to a ring");
    let proxy = (0..4).find(is_proxy).unwrap();
    cluster.nodes.swap(0, proxy);
    let source = &mut connect(&redis.address);
    set_keys(source, 0..1000, "1");
    let follower = Follower::following(&redis, &cluster, &[]);
    (1..4).for_each(|member| cluster.kill(member));
    (1..4).for_each(|member| cluster.restart(member));
    eventually("it is back", PATIENCE, || cluster.settled());
    run::<()>(source, "INCR k500");
    follower.assert_complete(source, &cluster);
}

#[test]
#[ignore = "slow: real processes"]
fn evictions_end_it_at_once() {
    let Some(redis) = Redis::start_with(SOURCE) else {
        return skipped("following into a full node", NO_REDIS);
    };
    let cluster = Cluster::start(
        1,
        &[
            "max_memory=64MiB",
            "cache=all",
            FEW_PARTITIONS,
            LOAD_TIMEOUT,
        ],
    );
    run::<()>(&mut connect(&redis.address), "DEBUG POPULATE 800 k 100000");
    Follower::start(&redis, &cluster, &[]).assert_fails("has evicted keys");
}

#[test]
#[ignore = "slow: real processes"]
fn no_write_arrives_after_it_has_failed() {
    let Some(redis) = Redis::start_with(SOURCE) else {
        return skipped("the writes of a failed import", NO_REDIS);
    };
    let cluster = Cluster::start(
        3,
        &[
            "max_memory=64MiB",
            "cache=all",
            FEW_PARTITIONS,
            LOAD_TIMEOUT,
        ],
    );
    let [own, other] = &mut [0, 1].map(|node| cluster.connect(node));
    let mut follower = Follower::following(&redis, &cluster, &[]);
    run::<()>(own, "CLIENT PAUSE 60000 WRITE");
    run::<()>(&mut connect(&redis.address), "INCR late");
    overfill(other);
    // It looks for evictions twice a second.
    std::thread::sleep(Duration::from_millis(1500));
    let has_ended = follower.process.try_wait().unwrap().is_some();
    assert!(!has_ended, "its write still waits: {}", follower.text());
    run::<()>(own, "CLIENT UNPAUSE");
    follower.assert_fails("has evicted keys");
    assert_eq!(run::<u64>(other, "GET late"), 1);
}

#[test]
#[ignore = "slow: real processes"]
fn it_catches_up_although_its_output_is_closed() {
    let Some(redis) = Redis::start_with(SOURCE) else {
        return skipped("following into a pipe", NO_REDIS);
    };
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LOAD_TIMEOUT]);
    let (reader, writer) = std::io::pipe().unwrap();
    let mut follower = program()
        .args(["import", &format!("redis://{}", redis.address), "--follow"])
        .args(["--node", &cluster.nodes[0].resp])
        .stdout(writer.try_clone().unwrap())
        .stderr(Stdio::from(writer))
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(reader).lines();
    assert!(lines.any(|line| line.unwrap().starts_with("following")));
    drop(lines);
    let source = &mut connect(&redis.address);
    set_keys(source, 0..2000, "1");
    signal(follower.id(), "-INT");
    assert!(follower.wait().unwrap().success());
    assert_equal(source, &mut cluster.connect(0), "");
}

#[test]
#[ignore = "slow: real processes"]
fn keys_of_an_earlier_run_are_named_and_deleted_on_request() {
    let Some(redis) = Redis::start_with(SOURCE) else {
        return skipped("following twice", NO_REDIS);
    };
    let cluster = Cluster::start(1, &[FEW_PARTITIONS, LOAD_TIMEOUT]);
    let (source, node) = (&mut connect(&redis.address), &mut cluster.connect(0));
    set_keys(source, 0..100, "7");
    succeeds(&cluster, 0, &format!("import redis://{}", redis.address));
    run_all(source, "DEL k1 k2 k3;SET k4 new");
    let follower = Follower::following(&redis, &cluster, &[]);
    run::<()>(source, "INCR k3");
    let (text, is_complete) = follower.finish();
    for part in ["has 2 keys from before", "\"k1\" in", "--delete-extra"] {
        assert!(is_complete && text.contains(part), "{part}: {text}");
    }
    assert_eq!(run::<Vec<String>>(node, "MGET k1 k3 k4"), ["7", "1", "new"]);

    run::<()>(node, "SET other 1");
    let follower = Follower::following(&redis, &cluster, &["--delete-extra", "--match=k*"]);
    run::<()>(source, "SET other 1");
    let text = follower.assert_complete(source, &cluster);
    assert!(!text.contains("warning"), "{text}");
}
