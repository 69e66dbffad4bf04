//! Keys are written, deleted and left to expire on nodes that purge tombstones at once, while links are cut and nodes restart.
//! Nothing is evicted, so in the end every node must return exactly the last write of each key, and hold no tombstone.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use quorate::env::{Clock, SeededRng};
use quorate::model::{Level, Millis, Quorum, Record};
use quorate::node::coordinator::{Action, Outcome, Request};
use tokio::time::sleep;

use crate::cluster::{Cluster, Memory, Plan};
use crate::merging::plain_plan;
use crate::run::run_seed;
use crate::seeds::series;

#[test]
#[ignore = "slow: many seeds"]
fn purges_undo_no_delete_and_lose_no_write() {
    for seed in series(SEEDS) {
        run_seed(seed, churn(seed));
    }
}

#[test]
fn a_late_write_does_not_undo_a_purged_delete() {
    run_seed(0, async {
        let cluster = start(0, 3).await;
        assert!(write(&cluster, 0, "key", set("old", None)).await);
        sleep(SECOND).await;
        let key = cluster.hashed(b"key");
        let old = held(&cluster, 0, "key").unwrap();
        assert!(write(&cluster, 0, "key", Action::Delete).await);
        sleep(3 * SECOND).await;
        assert_eq!(cluster.tombstones(), 0);
        for node in 0..3 {
            let (replica, wall) = (
                &cluster.status(node).unwrap().replica,
                cluster.nodes[node].clock.wall(),
            );
            replica.write(key, (&old).into(), wall).unwrap();
            sleep(SECOND).await;
            assert_eq!(held(&cluster, node, "key"), None);
        }
    });
}

#[test]
fn a_write_that_a_home_has_missed_is_read_below_its_purge_floor() {
    run_seed(0, async {
        let mut cluster = start(0, 3).await;
        isolate(&cluster, 2, true);
        assert!(write(&cluster, 0, "key", set("value", None)).await);
        sleep(SECOND).await;
        isolate(&cluster, 2, false);
        for other in 0..20 {
            write(&cluster, 0, &other.to_string(), set("other", None)).await;
            write(&cluster, 0, &other.to_string(), Action::Delete).await;
        }
        sleep(2 * SECOND).await;
        let floor = cluster
            .status(2)
            .unwrap()
            .store
            .purge_floor(cluster.hashed(b"key").partition);
        assert!(floor > held(&cluster, 0, "key").unwrap().version);
        assert_eq!(held(&cluster, 2, "key"), None);
        cluster.kill(1);
        assert_eq!(
            read(&cluster, 2, "key", Level::Quorum).await.unwrap(),
            "value"
        );
    });
}

async fn churn(seed: u64) {
    let rng = SeededRng::from_seed(seed ^ 0x7075_7267);
    let below = |bound: usize| usize::try_from(rng.next_u64()).unwrap() % bound;
    let nodes = 3 + below(3);
    let mut cluster = start(seed, u8::try_from(nodes).unwrap()).await;
    let mut expected = BTreeMap::new();
    for round in 0..8 {
        // With two of them away, stand-ins take part in the quorum.
        let first = below(nodes);
        let away: Vec<_> = (0..below(nodes.min(4) - 1))
            .map(|next| (first + next) % nodes)
            .collect();
        for node in &away {
            isolate(&cluster, *node, true);
        }
        let node = (first + 2) % nodes;
        for number in 0..12 {
            let (key, value) = (format!("key-{}", below(40)), format!("{round}.{number}"));
            let soon = cluster.nodes[node].clock.wall().saturating_add(SECOND);
            let (action, left) = match below(4) {
                0 if away.is_empty() => (set(&value, Some(soon)), None),
                0 | 1 => (Action::Delete, None),
                _ => (set(&value, None), Some(Bytes::from(value))),
            };
            if write(&cluster, node, &key, action).await {
                expected.insert(key, left);
            } else {
                expected.remove(&key);
            }
            sleep(SECOND / 10).await;
        }
        // A sloppy write may lose to an update that is still under way.
        sleep(2 * SECOND).await;
        for node in &away {
            isolate(&cluster, *node, false);
        }
        if away.is_empty() && below(2) == 0 {
            cluster.kill(first);
            cluster.start_node(first, &Memory::Kept);
        }
        settle(&cluster).await;
    }
    sleep(60 * SECOND).await;
    assert_eq!(
        (cluster.difference(), cluster.tombstones()),
        (None, 0),
        "seed {seed}"
    );
    for (key, value) in expected {
        assert_eq!(
            read(&cluster, below(nodes), &key, Level::One).await,
            value,
            "{key} in seed {seed}"
        );
    }
}

/// Until hints are replayed, a delete may miss a sloppy write.
async fn settle(cluster: &Cluster) {
    for _ in 0..60 {
        sleep(SECOND).await;
        if cluster.hints() == 0 && cluster.is_complete() {
            break;
        }
    }
}

async fn start(seed: u64, nodes: u8) -> Cluster {
    let plan = Plan {
        quorum: Quorum::majority(3).unwrap(),
        hint_window: 3_600 * SECOND,
        ..plain_plan()
    };
    let mut cluster = Cluster::new(seed, nodes, plan);
    cluster.is_scarce = true;
    for node in 0..nodes {
        cluster.start_node(node.into(), &Memory::Nothing);
    }
    sleep(5 * SECOND).await;
    cluster
}

fn isolate(cluster: &Cluster, node: usize, is_cut: bool) {
    for other in (0..cluster.nodes.len()).filter(|other| *other != node) {
        cluster.cut(node, other, is_cut);
        cluster.cut(other, node, is_cut);
    }
}

pub(crate) fn set(value: &str, expires_at: Option<Millis>) -> Action {
    let value = Bytes::from(value.to_owned());
    Action::set(value, expires_at.map(Into::into))
}

pub(crate) fn held(cluster: &Cluster, node: usize, key: &str) -> Option<Record> {
    let replica = &cluster.status(node)?.replica;
    replica.read(cluster.hashed(key.as_bytes()), |record| {
        Some(record?.to_record())
    })
}

fn request(key: &str, action: Action, level: Level) -> Request {
    let key = Bytes::from(key.to_owned());
    Request {
        key,
        action,
        level,
        is_sloppy: true,
    }
}

/// Returns whether it was acknowledged.
pub(crate) async fn write(cluster: &Cluster, node: usize, key: &str, action: Action) -> bool {
    let outcome = cluster
        .door(node)
        .unwrap()
        .run(request(key, action, Level::Quorum))
        .await;
    matches!(outcome, Some(Outcome::Written | Outcome::Deleted(_)))
}

/// Retries, because the network sometimes loses a message.
pub(crate) async fn read(cluster: &Cluster, node: usize, key: &str, level: Level) -> Option<Bytes> {
    for _ in 0..5 {
        let outcome = cluster
            .door(node)
            .unwrap()
            .run(request(key, Action::Get, level))
            .await;
        if let Some(Outcome::Value(value)) = outcome {
            return value;
        }
    }
    panic!("{key} cannot be read");
}

const SEEDS: u64 = 30;
const SECOND: Duration = Duration::from_secs(1);
