//! Nodes that have nothing to say to each other, and what must still work then.

use std::ops::Range;

use redis::Commands;
use support::{
    Cluster, FEW_PARTITIONS, LOAD_TIMEOUT, PATIENCE, QUICK_RESTART, eventually, signal, suspend,
};

fn start() -> Cluster {
    Cluster::start(3, &[FEW_PARTITIONS, QUICK_RESTART, LOAD_TIMEOUT])
}

fn await_all(cluster: &Cluster) {
    let count = cluster.nodes.len();
    eventually(
        "all nodes are members and reach each other",
        PATIENCE,
        || {
            (0..count).all(|node| {
                let status = cluster.ring_status(node);
                let rows = status["nodes"].as_array().into_iter().flatten();
                rows.filter(|row| row["state"] == "up" && row["reachable"] == true)
                    .count()
                    == count
            })
        },
    );
}

/// Each round publishes to a new channel before and just after a subscription to it.
pub(crate) fn subscriptions_count_at_once(
    cluster: &Cluster,
    from: usize,
    to: usize,
    rounds: Range<u32>,
) {
    let (mut publisher, mut connection) = (cluster.connect(from), cluster.connect(to));
    let mut subscriber = connection.as_pubsub();
    for round in rounds {
        let channel = format!("{round}:news");
        for _ in 0..=round % 3 {
            assert_eq!(publisher.publish(&channel, "early"), Ok(0));
        }
        if round % 2 == 0 {
            subscriber.subscribe(&channel).unwrap();
        } else {
            subscriber.psubscribe(format!("{round}:*")).unwrap();
        }
        assert_eq!(publisher.publish(&channel, round), Ok(1), "{channel}");
        assert_eq!(subscriber.get_message().unwrap().get_payload(), Ok(round));
    }
}

/// Waits until node 0 sends far fewer packets to node 1 than it publishes messages.
fn await_skipping(cluster: &Cluster) {
    let sent = || cluster.metric(0, "quorate_peer_packets_sent_total{peer=\"node-1\"}");
    let mut publisher = cluster.connect(0);
    eventually("a node without subscribers is skipped", PATIENCE, || {
        let before = sent();
        for _ in 0..300 {
            let _: u64 = publisher.publish("0:news", "unwanted").unwrap();
        }
        before
            .zip(sent())
            .is_some_and(|(before, after)| (before..before + 100).contains(&after))
    });
}

#[test]
#[ignore = "waits for a restart and a pause"]
fn messages_skip_nodes_without_subscribers_and_miss_no_subscriber() {
    let mut cluster = start();
    await_skipping(&cluster);
    subscriptions_count_at_once(&cluster, 0, 1, 0..100);
    await_skipping(&cluster);
    // The new process does not know who holds the filter of the old one.
    cluster.kill(1);
    cluster.restart(1);
    await_all(&cluster);
    subscriptions_count_at_once(&cluster, 0, 1, 100..110);
    await_skipping(&cluster);
    // A publisher that is paused cannot acknowledge the recall.
    suspend(cluster.nodes[0].pid);
    let mut connection = cluster.connect(1);
    let mut subscriber = connection.as_pubsub();
    let subscribed = subscriber.subscribe("late");
    signal(cluster.nodes[0].pid, "-CONT");
    subscribed.unwrap();
    await_all(&cluster);
    assert_eq!(cluster.connect(0).publish("late", "news"), Ok(1));
}

#[test]
#[ignore = "waits for restarts"]
fn proxies_exchange_messages_through_members_and_a_dead_one_is_shown_as_down() {
    let mut cluster = start();
    let epoch = cluster.metric(0, "quorate_ring_epoch");
    let host = "h".repeat(200);
    let proxy = [("QUORATE_ROLE", "proxy"), ("QUORATE_ZONE", &host)];
    cluster.join_with(2, &proxy);
    await_all(&cluster);
    subscriptions_count_at_once(&cluster, 3, 4, 0..30);
    subscriptions_count_at_once(&cluster, 0, 4, 30..60);
    assert_eq!(
        cluster.metric(3, "quorate_peer_packets_sent_total{peer=\"node-4\"}"),
        None
    );
    cluster.kill(4);
    eventually("it is down", PATIENCE, || {
        (0..4).all(|node| cluster.reachable(node) == [true, true, true, true, false])
    });
    let (report, is_healthy) = cluster.doctor(0);
    assert!(is_healthy && report.contains("node-4 at"), "{report}");
    assert_eq!(report.matches("warning nodes").count(), 1, "{report}");
    // A proxy does not depend on other proxies.
    let (report, is_healthy) = cluster.doctor(3);
    assert!(is_healthy && !report.contains("node-4"), "{report}");
    // Its only seed is down, so it needs the addresses that it has stored.
    cluster.end(0);
    cluster.restart_with(4, &proxy);
    eventually("it is back", PATIENCE, || {
        cluster.reachable(4) == [false, true, true, true, true]
    });
    subscriptions_count_at_once(&cluster, 3, 4, 60..70);
    assert_eq!(cluster.metric(4, "quorate_ring_epoch"), epoch);

    cluster.restart(0);
    let seed = cluster.nodes[3].quic.clone();
    for role in ["proxy", "member"] {
        cluster.join_with(1, &[("QUORATE_ROLE", role), ("QUORATE_SEEDS", &seed)]);
        await_all(&cluster);
    }
}
