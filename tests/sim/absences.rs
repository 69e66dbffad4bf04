//! Scripted runs in which a node or a link is missing: what clients get, how long they wait, and what nodes report.

use std::time::Duration;

use quorate::cluster::status::NotReady;
use quorate::model::{Level, Quorum};
use quorate::node::coordinator::{Action, Outcome, Request};
use tokio::time::sleep;

use crate::cluster::{Cluster, Memory, now};
use crate::decisions::{agree, split, until};
use crate::outages::ring_of;
use crate::run::run_seed;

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
    Action::Set {
        value: value.to_owned().into(),
        expires_at: None,
    }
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
                assert!(matches!(strict, Outcome::Failed(_)), "{key}: {strict:?}");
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

/// In virtual time: half of the simulator's request timeout.
const WAIT_MAX: Duration = Duration::from_millis(250);

const SECOND: Duration = Duration::from_secs(1);
