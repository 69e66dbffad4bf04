//! Restarts from images. In most tests node 2 has missed the delete of a key, and its value must not come back from disk.

use std::time::Duration;

use quorate::cluster::sync::record_pages::PageReader;
use quorate::env::{Clock, Disk, SeededRng};
use quorate::model::{
    Epoch, KeyLock, Kind, Level, LockedValue, NodeTag, Quorum, RecordRef, TransactionId,
};
use quorate::node::coordinator::{Action, Outcome, Request};
use quorate::ring::Difference;
use quorate::store::ScanSlice;
use tokio::time::sleep;

use crate::breakage::Breakage;
use crate::cluster::{Cluster, Membership, Memory, Plan};
use crate::decisions::{agree, check_keys, fill, until};
use crate::merging::plain_plan;
use crate::purges::{held, read, set, write};
use crate::run::run_seed;
use crate::seeds::{Family, series};

#[test]
fn an_image_has_tombstones_and_floors() {
    for is_evicted in [false, true] {
        run_seed(0, async move {
            let mut cluster = with_missed_delete().await;
            if is_evicted {
                evict_tombstone(&cluster);
            }
            cluster.kill(0);
            cluster.crash(1);
            start_without_key(&mut cluster, &[2, 0, 1]).await;
            check_keys(&cluster, 2).await;
        });
    }
}

#[test]
fn a_node_that_stops_while_it_syncs_seals_nothing() {
    run_seed(0, async {
        let mut cluster = with_missed_delete().await;
        (0..2).for_each(|node| cluster.crash(node));
        cluster.start_node(0, &Memory::Kept);
        cluster.kill(0);
        start_without_key(&mut cluster, &[0, 2, 1]).await;
    });
}

#[test]
fn an_epoch_that_is_stored_during_the_stop_voids_no_seal() {
    run_seed(0, async {
        let mut cluster = filled(3).await;
        let keepers = [0, 1, 2].map(|node| cluster.status(node).unwrap().membership.keeper());
        let first = keepers[0].as_ref().unwrap();
        let record = first.record().unwrap();
        let next = record.with_disk(&cluster.nodes[0].id, first.disk_id());
        // No task runs in between, so no node acts by the epoch.
        for (node, keeper) in keepers.into_iter().enumerate() {
            keeper.unwrap().receive(next.clone());
            cluster.kill(node);
        }
        (0..3).for_each(|node| cluster.start_node(node, &Memory::Kept));
        agree(&mut cluster).await;
        for node in 0..3 {
            assert_eq!(cluster.status(node).unwrap().restart.problem(), None);
        }
        check_keys(&cluster, 0).await;
    });
}

#[test]
fn a_partition_that_is_gained_during_the_stop_is_not_sealed() {
    run_seed(0, async {
        let mut cluster = filled(4).await;
        let before = cluster.status(0).unwrap().coordinator.view();
        let keepers = [0, 1, 2, 3].map(|node| cluster.status(node).unwrap().membership.keeper());
        let record = keepers[0].as_ref().unwrap().record().unwrap();
        let leave = Difference {
            leaving: vec![cluster.nodes[3].id.clone()],
            ..Difference::default()
        };
        let next = record.begin(leave).unwrap();
        for (node, keeper) in keepers.into_iter().enumerate() {
            keeper.unwrap().receive(next.clone());
            cluster.kill(node);
        }
        // Alone, it has nobody to copy from.
        cluster.start_node(0, &Memory::Kept);
        sleep(3 * SECOND).await;
        let status = cluster.status(0).unwrap();
        assert_eq!(status.restart.problem(), None);
        let partitions = before.params().partitions.all();
        let gained =
            Vec::from_iter(partitions.filter(|of| !before.homes(*of).contains(&cluster.tag(0))));
        assert!(!gained.is_empty());
        for partition in gained {
            assert!(
                status
                    .coordinator
                    .view()
                    .writers(partition)
                    .contains(&cluster.tag(0))
            );
            assert!(!status.replica.is_complete(partition), "{partition}");
        }
        (1..4).for_each(|node| cluster.start_node(node, &Memory::Kept));
        agree(&mut cluster).await;
        assert_eq!(cluster.difference(), None);
        check_keys(&cluster, 0).await;
    });
}

#[test]
fn a_seal_is_broken_before_the_node_runs() {
    run_seed(0, async {
        let mut cluster = filled(3).await;
        cluster.kill(0);
        let disk = cluster.nodes[0].disk.clone();
        assert!(disk.open_long("image.sealed").unwrap().is_some());
        cluster.start_node(0, &Memory::Kept);
        assert!(disk.open_long("image.sealed").unwrap().is_none());
    });
}

#[test]
fn an_image_from_before_the_last_run_is_no_seal() {
    for name in ["image", "image.new", "image.sealed"] {
        run_seed(0, async move {
            let mut cluster = filled(3).await;
            let earlier = restart_for_image(&mut cluster).await;
            delete_without_last(&mut cluster).await;
            (0..2).for_each(|node| cluster.crash(node));
            cluster.nodes[0].disk.write(name, &earlier).unwrap();
            start_without_key(&mut cluster, &[0, 2, 1]).await;
            assert!(
                cluster
                    .status(0)
                    .unwrap()
                    .restart
                    .problem()
                    .unwrap()
                    .contains(name)
            );
            assert_eq!(
                cluster.nodes[0].disk.read("image.rejected").unwrap(),
                Some(earlier)
            );
        });
    }
}

#[test]
fn an_unsealed_image_only_saves_downloads() {
    run_seed(0, async {
        let mut cluster = filled(3).await;
        add_bulk(&cluster).await;
        let earlier = restart_for_image(&mut cluster).await;
        assert!(write(&cluster, 0, KEY, Action::Delete).await);
        until(&mut cluster, "the tombstone is purged", |cluster| {
            cluster.tombstones() == 0
        })
        .await;
        cluster.crash(0);
        cluster.nodes[0].disk.write("image", &earlier).unwrap();
        start_without_key(&mut cluster, &[0]).await;
        assert_eq!(cluster.difference(), None);
        assert!(cluster.status(0).unwrap().transfers.bytes() < BULK_BYTES / 10);
    });
}

#[test]
fn a_cold_sync_copies_each_record_once() {
    run_seed(0, async {
        let mut cluster = filled(3).await;
        add_bulk(&cluster).await;
        cluster.crash(0);
        cluster.start_node(0, &Memory::Kept);
        agree(&mut cluster).await;
        assert_eq!(cluster.difference(), None);
        let copied = cluster.status(0).unwrap().transfers.bytes();
        assert!(
            (BULK_BYTES..BULK_BYTES * 12 / 10).contains(&copied),
            "{copied}"
        );
    });
}

#[test]
fn one_seal_is_not_trusted() {
    run_seed(0, async {
        let mut cluster = with_missed_delete().await;
        (0..2).for_each(|node| cluster.crash(node));
        start_without_key(&mut cluster, &[0, 1, 2]).await;
        assert!(
            cluster
                .status(2)
                .unwrap()
                .restart
                .problem()
                .unwrap()
                .contains("missed deletes")
        );
    });
}

#[test]
fn a_seal_that_waits_shows_nothing_and_survives_another_stop() {
    run_seed(0, async {
        let mut cluster = filled(3).await;
        (0..2).for_each(|node| cluster.kill(node));
        cluster.crash(2);
        for node in [0, 2] {
            cluster.start_node(node, &Memory::Kept);
        }
        sleep(20 * SECOND).await;
        let slice = ScanSlice {
            partition: cluster.hashed(KEY.as_bytes()).partition,
            after: None,
        };
        assert!(
            PageReader::default()
                .read(&cluster.status(0).unwrap().replica, &[slice], 1)
                .pages
                .is_empty()
        );
        let get = Request {
            key: KEY.into(),
            action: Action::Get,
            level: Level::Quorum,
            is_sloppy: true,
        };
        std::assert_matches!(
            cluster.door(0).unwrap().run(get).await,
            Some(Outcome::Failed(_))
        );
        cluster.kill(0);
        (0..2).for_each(|node| cluster.start_node(node, &Memory::Kept));
        agree(&mut cluster).await;
        check_keys(&cluster, 2).await;
    });
}

#[test]
fn a_locked_key_outlives_the_loss_of_its_decision() {
    for is_lost in [false, true] {
        run_seed(0, async move {
            let mut cluster = filled(5).await;
            let homes = |key: &[u8]| {
                Vec::from_iter((0..5).filter(|node| {
                    cluster
                        .view()
                        .homes(cluster.hashed(key).partition)
                        .contains(&cluster.tag(*node))
                }))
            };
            let of_key = homes(KEY.as_bytes());
            let mut ids = (0..).map(|slot| TransactionId {
                coordinator: NodeTag(1),
                slot,
                number: 1,
            });
            let id = ids.find(|id| homes(&id.decision_key()) != of_key).unwrap();
            let mut crashing = homes(&id.decision_key());
            crashing.sort_by_key(|node| of_key.contains(node));
            lock_key(&cluster, &of_key, id);
            if is_lost {
                crashing[..2].iter().for_each(|node| cluster.crash(*node));
            }
            (0..5).for_each(|node| cluster.kill(node));
            (0..5).for_each(|node| cluster.start_node(node, &Memory::Kept));
            agree(&mut cluster).await;
            sleep(3 * SECOND).await;
            assert_eq!(
                read(&cluster, 0, KEY, Level::Quorum).await,
                Some("old".into())
            );
        });
    }
}

#[test]
#[ignore = "slow: many seeds"]
fn no_order_of_starts_brings_a_deleted_value_back() {
    Family::Images.run_all(series(9), |seed| run(seed, None));
}

/// Node 1 crashes. Node 0 crashes too, or saves the tombstone, or only the floor that its eviction has left.
pub(crate) fn run(seed: u64, breakage: Option<Breakage>) -> Result<(), String> {
    run_seed(seed, async move {
        let mut cluster = filled_with(seed, 3, breakage).await;
        delete_without_last(&mut cluster).await;
        match seed % 3 {
            0 => cluster.crash(0),
            1 => evict_tombstone(&cluster),
            _ => {}
        }
        cluster.kill(0);
        cluster.crash(1);
        let rng = SeededRng::from_seed(seed);
        let mut nodes = [0, 1, 2];
        nodes.sort_by_cached_key(|_| rng.next_u64());
        start_in_turn(&mut cluster, &nodes).await
    })
}

fn evict_tombstone(cluster: &Cluster) {
    let version = held(cluster, 0, KEY).unwrap().version;
    let store = &cluster.status(0).unwrap().store;
    assert!(store.evict_key(
        cluster.hashed(KEY.as_bytes()),
        version,
        Epoch::of(version.hlc.millis())
    ));
}

fn lock_key(cluster: &Cluster, homes: &[usize], id: TransactionId) {
    let old = held(cluster, homes[0], KEY).unwrap();
    let value = [
        &LockedValue::header(
            &KeyLock {
                id,
                begun: old.version.hlc,
            },
            Some((Kind::String, None)),
        )[..],
        b"old",
    ]
    .concat();
    let mut locked = RecordRef {
        value: Some(&value),
        kind: Kind::Locked,
        ..RecordRef::from(&old)
    };
    locked.version.hlc.0 += 1;
    locked.version.node = locked.version.node.of_updates();
    locked.expiry.version = locked.version;
    for &home in homes {
        cluster
            .status(home)
            .unwrap()
            .replica
            .write(
                cluster.hashed(KEY.as_bytes()),
                locked,
                cluster.nodes[home].clock.wall(),
            )
            .unwrap();
        assert_eq!(
            held(cluster, home, KEY).unwrap().summary().kind,
            Kind::Locked
        );
    }
}

async fn filled(nodes: u8) -> Cluster {
    filled_with(0, nodes, None).await
}

async fn filled_with(seed: u64, nodes: u8, breakage: Option<Breakage>) -> Cluster {
    let plan = Plan {
        quorum: Quorum::majority(3).unwrap(),
        membership: Membership::Gossip,
        partitions: 16,
        breakage,
        ..plain_plan()
    };
    let mut cluster = Cluster::new(seed, nodes, plan).with_sidecars(seed, plan.breakage.is_none());
    // These scenarios decide themselves what becomes of a tombstone.
    cluster.is_scarce = false;
    cluster.more_settings = vec!["persist=shutdown".into()];
    (0..nodes).for_each(|node| cluster.start_node(node.into(), &Memory::Nothing));
    agree(&mut cluster).await;
    sleep(3 * SECOND).await;
    fill(&cluster, 0).await;
    assert!(write(&cluster, 0, KEY, set("old", None)).await);
    until(&mut cluster, "all homes have all keys", |cluster| {
        cluster.difference().is_none()
    })
    .await;
    sleep(SECOND).await;
    cluster
}

async fn add_bulk(cluster: &Cluster) {
    for number in 0..100 {
        assert!(
            write(
                cluster,
                0,
                &format!("bulk:{number}"),
                set(&"v".repeat(2_000), None)
            )
            .await
        );
    }
    sleep(20 * SECOND).await;
}

async fn with_missed_delete() -> Cluster {
    let mut cluster = filled(3).await;
    delete_without_last(&mut cluster).await;
    cluster
}

/// Node 2 stops cleanly with the old value, and no hint will correct it.
async fn delete_without_last(cluster: &mut Cluster) {
    cluster.kill(2);
    assert!(write(cluster, 0, KEY, Action::Delete).await);
    sleep(3 * SECOND).await;
    for handoff in (0..2).map(|node| &cluster.status(node).unwrap().handoff) {
        handoff.drop_all(cluster.tag(2));
        handoff.flush().await;
    }
}

/// Restarts node 0, and returns the image that it had.
async fn restart_for_image(cluster: &mut Cluster) -> Vec<u8> {
    cluster.kill(0);
    let image = cluster.nodes[0].disk.read("image.sealed").unwrap().unwrap();
    cluster.start_node(0, &Memory::Kept);
    agree(cluster).await;
    sleep(3 * SECOND).await;
    image
}

async fn start_without_key(cluster: &mut Cluster, nodes: &[usize]) {
    assert_eq!(start_in_turn(cluster, nodes).await, Ok(()));
}

/// Starts nodes one after the other. None may hold the old value at any time.
async fn start_in_turn(cluster: &mut Cluster, nodes: &[usize]) -> Result<(), String> {
    for &node in nodes {
        cluster.start_node(node, &Memory::Kept);
        for _ in 0..2_000 {
            sleep(SECOND / 200).await;
            if (0..3)
                .filter_map(|node| held(cluster, node, KEY))
                .any(|record| record.whole().is_some())
            {
                return Err(format!(
                    "a deleted value is back after the start of n{node}"
                ));
            }
        }
    }
    agree(cluster).await;
    assert_eq!(read(cluster, 2, KEY, Level::Quorum).await, None);
    Ok(())
}

const KEY: &str = "deleted";
const BULK_BYTES: u64 = 200_000;
const SECOND: Duration = Duration::from_secs(1);
