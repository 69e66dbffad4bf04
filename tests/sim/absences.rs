//! Scripted runs in which a node or a link is missing: what clients get, how long they wait, and what nodes report.

use std::time::Duration;

use quorate::cluster::status::NotReady;
use quorate::model::{Level, Quorum};
use quorate::node::coordinator::{Action, Outcome, Request};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::sleep;

use crate::cluster::{Cluster, Memory, now};
use crate::decisions::{agree, split, until};
use crate::outages::ring_of;
use crate::run::{run_seed, run_seed_with};

async fn run(
    cluster: &Cluster,
    node: usize,
    key: &str,
    action: Action,
    is_sloppy: bool,
) -> Outcome {
    let request = Request {
        key: key.to_owned().into(),
        action,
        level: Level::Quorum,
        is_sloppy,
    };
    cluster.door(node).unwrap().run(request).await.unwrap()
}

fn set(value: &str) -> Action {
    Action::set(value.to_owned().into(), None)
}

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

#[test]
fn a_read_does_not_wait_for_a_broken_link() {
    for nodes in [3, 5] {
        run_seed(0, async move {
            let cluster = ring(nodes).await;
            for (from, to) in [(0, 1), (1, 0)] {
                cluster
                    .network
                    .believe_away(cluster.tag(from), cluster.tag(to), true);
            }
            for key in (0..32).map(|number| format!("key-{number}")) {
                assert_eq!(
                    run(&cluster, 0, &key, set("new"), true).await,
                    Outcome::Written
                );
                let begun = now();
                let read = run(&cluster, 1, &key, Action::Get, true).await;
                assert_eq!(read, Outcome::Value(Some("new".into())));
                assert!(begun.elapsed() < WAIT_MAX, "{key}: {:?}", begun.elapsed());
            }
        });
    }
}

#[test]
fn an_empty_home_and_an_outdated_one_are_no_strict_quorum() {
    for key in ["session", "siblings:session"] {
        run_seed(0, async move {
            let mut cluster = ring(3).await;
            assert_eq!(
                run(&cluster, 2, key, set("ann"), false).await,
                Outcome::Written
            );
            sleep(SECOND).await;
            split(&cluster, &[2], true);
            assert_eq!(
                run(&cluster, 1, key, Action::Delete, false).await,
                Outcome::Deleted(true)
            );
            sleep(2 * SECOND).await;
            cluster.crash(0);
            split(&cluster, &[2], false);
            split(&cluster, &[1], true);
            cluster.start_node(0, &Memory::Nothing);
            sleep(10 * SECOND).await;
            for node in [0, 2] {
                let strict = run(&cluster, node, key, Action::Get, false).await;
                std::assert_matches!(strict, Outcome::Failed(_), "{key}: {strict:?}");
                let sloppy = run(&cluster, node, key, Action::Get, true).await;
                assert_eq!(sloppy, Outcome::Value(Some("ann".into())), "{key}");
            }
            split(&cluster, &[1], false);
            agree(&mut cluster).await;
            assert_eq!(
                run(&cluster, 2, key, Action::Get, false).await,
                Outcome::Value(None)
            );
        });
    }
}

#[test]
fn commands_on_the_whole_ring_do_not_wait_for_a_silent_node() {
    let numsub = |count| format!("*2\r\n$1\r\nc\r\n:{count}\r\n");
    for (request, of_all, without_one) in [
        (
            "PUBLISH c m\r\n".repeat(5),
            ":2\r\n".repeat(5),
            ":1\r\n".repeat(5),
        ),
        ("PUBSUB NUMSUB c\r\n".into(), numsub(2), numsub(1)),
        ("DBSIZE\r\n".into(), ":32\r\n".into(), ":32\r\n".into()),
    ] {
        run_seed_with(0, async move || {
            let cluster = ring(5).await;
            let mut clients = Vec::new();
            for node in 0..3 {
                let server = Box::pin(cluster.serve_resp(node)).await;
                clients.push(server.connect().await);
            }
            for client in &mut clients[1..] {
                exchange(
                    client,
                    "SUBSCRIBE c\r\n",
                    "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n",
                )
                .await;
            }
            exchange(&mut clients[0], &request, &of_all).await;
            split(&cluster, &[2], true);
            let begun = now();
            exchange(&mut clients[0], &request, &without_one).await;
            assert!(
                begun.elapsed() < WAIT_MAX,
                "{request}: {:?}",
                begun.elapsed()
            );
            split(&cluster, &[2], false);
            sleep(2 * SECOND).await;
            // A node that is only slow still counts.
            cluster.network.set_slow(cluster.tag(2), SECOND / 25);
            exchange(&mut clients[0], &request, &of_all).await;
        });
    }
}

async fn exchange(
    client: &mut (impl AsyncRead + AsyncWrite + Unpin),
    request: &str,
    expected: &str,
) {
    client.write_all(request.as_bytes()).await.unwrap();
    let mut reply = vec![0; expected.len()];
    client.read_exact(&mut reply).await.unwrap();
    assert_eq!(String::from_utf8_lossy(&reply), expected, "{request}");
}

/// In virtual time: half of the simulator's request timeout.
const WAIT_MAX: Duration = Duration::from_millis(250);

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_member_whose_copying_stalls_is_not_ready_although_all_others_are_up() {
    run_seed(0, async {
        let mut cluster = ring(3).await;
        for key in 0..64 {
            let written = run(
                &cluster,
                1,
                &format!("long-{key}"),
                set(&"x".repeat(64 << 10)),
                false,
            )
            .await;
            std::assert_matches!(written, Outcome::Written);
        }
        cluster.crash(0);
        cluster.start_node(0, &Memory::Kept);
        let status = cluster.status(0).unwrap();
        status.transfers.set_pace(1);
        sleep(150 * SECOND).await;
        std::assert_matches!(status.readiness(), Err(NotReady::Syncing { .. }));
        assert!(!status.has_joined(), "a rollout must wait");
    });
}
