//! One scripted run for each rule of fill tokens and tags.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::join_all;
use quorate::model::{Database, Epoch, Level, Record};
use quorate::node::coordinator::{Action, Outcome, Request};
use tokio::time::sleep;

use crate::cluster::{Cluster, Memory, now};
use crate::merging::plain_plan;
use crate::native::start;
use crate::purges::{set, write};
use crate::run::run_seed_with;

#[test]
fn whatever_removes_the_key_voids_its_token() {
    on_three_nodes(async |cluster| {
        for key in [
            "deleted",
            "written",
            "flushed",
            "evicted",
            "abandoned",
            "invalidated",
            "outdated",
        ] {
            let token = miss(cluster, 0, key).await;
            match key {
                "deleted" => assert!(write(cluster, 1, key, Action::Delete).await),
                "written" => assert!(write(cluster, 1, key, set("new", None)).await),
                "flushed" => assert!(cluster.door(1).unwrap().flush(Database::default()).await),
                "evicted" => evict(cluster, key.as_bytes()).await,
                "abandoned" => assert!(ask(cluster, 1, &format!("ABANDON {key} {token}")).await),
                "invalidated" => assert!(ask(cluster, 1, "INVALIDATE KEYS invalidated").await),
                _ => assert!(ask(cluster, 1, "INVALIDATE SOFT KEYS outdated").await),
            }
            assert!(!fill(cluster, 0, key, &token).await, "{key}");
        }
    });
}

#[test]
fn a_wrong_or_foreign_token_changes_nothing() {
    on_three_nodes(async |cluster| {
        let (own, foreign) = (
            miss(cluster, 0, "k TAGS 1 red").await,
            miss(cluster, 0, "other").await,
        );
        for token in [&foreign, "", "wrong", &"0".repeat(32)] {
            assert!(!fill(cluster, 1, "k", token).await);
            assert!(!ask(cluster, 1, &format!("ABANDON k {token}")).await);
            assert_eq!(fetch(cluster, 2, "k WAIT 30").await, ["miss", "", ""]);
        }
        assert!(fill(cluster, 1, "k", &own).await && fill(cluster, 1, "other", &foreign).await);
        assert!(!fill(cluster, 1, "k", &own).await);
    });
}

#[test]
fn a_delete_on_two_homes_beats_a_concurrent_fill_at_any_skew() {
    on_three_nodes(async |cluster| {
        split(cluster, &[0], &[2], true);
        let mut stored = 0;
        for round in 0..60_u32 {
            let key = &format!("k{round}");
            let token = miss(cluster, 0, key).await;
            cluster.nodes[[0, 2][round as usize % 2]]
                .clock
                .set_offset(i64::from(round + 1) * 150);
            let delete = async {
                sleep(Duration::from_millis(u64::from(round / 2).pow(2))).await;
                write(cluster, 2, key, Action::Delete).await
            };
            let store = async {
                sleep(Duration::from_millis(20)).await;
                fill(cluster, 0, key, &token).await
            };
            let (is_stored, is_deleted) = tokio::join!(store, delete);
            assert!(is_deleted, "{key}");
            stored += u32::from(is_stored);
            miss(cluster, 1, key).await;
        }
        assert!((1..60).contains(&stored), "{stored}");
    });
}

#[test]
fn an_invalidation_uses_no_stand_ins() {
    run_seed_with(0, async || {
        let cluster = &start(0, 5, plain_plan()).await;
        let mut nodes = [0, 1, 2, 3, 4];
        nodes.sort_by_key(|node| {
            !cluster
                .view()
                .homes(cluster.hashed(b"k").partition)
                .contains(&cluster.tag(*node))
        });
        let token = miss(cluster, nodes[0], "k").await;
        split(cluster, &nodes[..2], &nodes[2..], true);
        let minority = cluster.door(nodes[2]).unwrap();
        let delete = Request {
            key: "k".into(),
            action: Action::Delete,
            level: Level::Quorum,
            is_sloppy: true,
        };
        std::assert_matches!(minority.run(delete).await, Some(Outcome::Deleted(_)));
        assert_eq!(minority.fill_command("INVALIDATE KEYS k").await, None);
        sleep(3 * SECOND).await;
        // This is why: the delete was acknowledged, and the other two homes know nothing of it.
        assert!(fill(cluster, nodes[0], "k", &token).await);
    });
}

#[test]
fn a_syncing_home_does_not_confirm_an_invalidated_value() {
    run_seed_with(0, async || {
        let mut cluster = start(0, 3, plain_plan()).await;
        assert!(fill(&cluster, 0, "k", &miss(&cluster, 0, "k").await).await);
        sleep(SECOND).await;
        split(&cluster, &[0], &[1, 2], true);
        assert!(ask(&cluster, 1, "INVALIDATE KEYS k").await);
        sleep(30 * SECOND).await;
        cluster.crash(1);
        split(&cluster, &[0], &[1], false);
        split(&cluster, &[1], &[2], true);
        cluster
            .network
            .believe_away(cluster.tag(0), cluster.tag(2), true);
        cluster.start_node(1, &Memory::Nothing);
        let door = cluster.door(0).unwrap();
        assert_eq!(door.fill_command("FETCH k").await, None);
        let get = Request {
            key: "k".into(),
            action: Action::Get,
            level: Level::Quorum,
            is_sloppy: true,
        };
        let found = door.run(get).await;
        std::assert_matches!(
            found,
            Some(Outcome::Collection(..)),
            "a sloppy read finds it: {found:?}"
        );
    });
}

#[test]
fn a_tag_that_is_missing_or_was_created_again_validates_nothing() {
    on_three_nodes(async |cluster| {
        for key in ["one", "other"] {
            assert!(
                fill(
                    cluster,
                    0,
                    key,
                    &miss(cluster, 0, &format!("{key} TAGS 2 green red")).await
                )
                .await
            );
            for round in 0..20 {
                let begun = now();
                assert_eq!(fetch(cluster, 1, key).await, ["hit", "old", ""]);
                assert!(round < 10 || now() == begun, "it is not local");
            }
        }
        assert!(ask(cluster, 2, "INVALIDATE TAGS red").await);
        evict(cluster, &Database::default().tags().key(b"red")).await;
        miss(cluster, 1, "one TAGS 1 red").await;
        miss(cluster, 1, "other TAGS 1 red").await;
    });
}

#[test]
fn tags_are_captured_at_the_fetch() {
    on_three_nodes(async |cluster| {
        let token = miss(cluster, 0, "k TAGS 1 red").await;
        ask(cluster, 1, "INVALIDATE TAGS red").await;
        miss(cluster, 1, "other TAGS 1 red").await;
        assert!(!fill(cluster, 0, "k", &token).await);
        miss(cluster, 2, "k TAGS 1 red").await;
    });
}

#[test]
fn a_token_is_passed_on_unless_its_tags_have_changed() {
    on_three_nodes(async |cluster| {
        let args = "k LEASE 1000 TAGS 1 red";
        let first = miss(cluster, 0, args).await;
        assert_eq!(fetch(cluster, 1, args).await, ["miss", "", &first]);
        assert!(ask(cluster, 1, "INVALIDATE TAGS red").await);
        let second = miss(cluster, 2, args).await;
        assert!(!fill(cluster, 0, "k", &first).await);
        sleep(5 * SECOND).await;
        assert!(fill(cluster, 2, "k", &second).await);
    });
}

#[test]
fn all_get_a_stale_value_and_one_a_token() {
    on_three_nodes(async |cluster| {
        let revalidate = async || {
            let mut replies = join_all((0..30).map(|client| fetch(cluster, client % 3, "k"))).await;
            assert!(
                replies.iter().all(|reply| reply[..2] == ["stale", "old"]),
                "{replies:?}"
            );
            replies.retain(|reply| !reply[2].is_empty());
            let [[.., token]] = <[_; 1]>::try_from(replies).unwrap();
            token
        };
        let token = miss(cluster, 0, "k").await;
        assert!(
            ask(
                cluster,
                0,
                &format!("FILL k {token} old PX 500 STALE 60000")
            )
            .await
        );
        sleep(SECOND).await;
        let token = revalidate().await;
        assert!(ask(cluster, 1, "INVALIDATE SOFT KEYS k").await);
        assert!(!fill(cluster, 0, "k", &token).await);
        assert!(fill(cluster, 0, "k", &revalidate().await).await);
        assert!(ask(cluster, 1, "INVALIDATE SOFT KEYS k").await);
        revalidate().await;
        assert!(ask(cluster, 1, "INVALIDATE KEYS k").await);
        miss(cluster, 2, "k").await;
    });
}

#[test]
fn waiters_share_their_reads() {
    on_three_nodes(async |cluster| {
        let (computations, begun) = (Cell::new(0), now());
        let client = async |node| {
            let [_, value, token] = fetch(cluster, node, "k TAGS 1 red").await;
            if value != "old" {
                computations.update(|count| count + 1);
                sleep(SECOND).await;
                assert!(fill(cluster, node, "k", &token).await);
            }
        };
        join_all((0..300).map(|number| client(number % 3))).await;
        assert!(computations.get() == 1 && begun.elapsed() < 2 * SECOND);
        let reads = cluster
            .status(0)
            .unwrap()
            .coordinator
            .stats()
            .reads
            .met
            .load(std::sync::atomic::Ordering::Relaxed);
        assert!(reads < 60, "{reads}");
    });
}

#[test]
fn nothing_is_left_of_the_tags_of_expired_entries() {
    on_three_nodes(async |cluster| {
        for nodes in [1, 3] {
            let client = async |number: usize| {
                let key = number / 3;
                let [.., token] = fetch(
                    cluster,
                    number % nodes,
                    &format!("{key} TAGS 2 all of{key}"),
                )
                .await;
                ask(
                    cluster,
                    0,
                    &format!("FILL {key} {token} v PX 2000 STALE 1000"),
                )
                .await;
            };
            let token = miss(cluster, 0, "failed TAGS 2 all unused").await;
            join_all((0..60).map(client)).await;
            assert!(ask(cluster, 0, &format!("ABANDON failed {token}")).await);
            miss(cluster, 0, "forgotten LEASE 300 TAGS 1 lost").await;
            assert!(tag_records(cluster).len() > 60);
            // Time to sweep, but less than the life of a token.
            sleep(60 * SECOND).await;
            let mut left = tag_records(cluster);
            // If nodes race to create a tag, a tombstone may have to hide the losing ID.
            left.retain(|record| nodes == 1 || record.is_value());
            assert_eq!(left, []);
        }
    });
}

pub(super) fn on_three_nodes(script: impl AsyncFnOnce(&Cluster) + Send + 'static) {
    run_seed_with(0, async move || {
        Box::pin(script(&start(0, 3, plain_plan()).await)).await;
    });
}

async fn fetch(cluster: &Cluster, node: usize, args: &str) -> [String; 3] {
    super::fetch(&cluster.door(node).unwrap(), args)
        .await
        .expect(args)
}

/// The token of a fetch that must miss and get one at once.
async fn miss(cluster: &Cluster, node: usize, args: &str) -> String {
    let [state, value, token] = fetch(cluster, node, &format!("{args} WAIT 0")).await;
    assert_eq!((&*state, &*value, token.len()), ("miss", "", 32), "{args}");
    token
}

async fn fill(cluster: &Cluster, node: usize, key: &str, token: &str) -> bool {
    ask(cluster, node, &format!("FILL {key} {token} old PX 600000")).await
}

/// Whether the reply is 1.
async fn ask(cluster: &Cluster, node: usize, line: &str) -> bool {
    cluster
        .door(node)
        .unwrap()
        .fill_command(line)
        .await
        .expect(line)
        == true.into()
}

fn tag_records(cluster: &Cluster) -> Vec<Record> {
    let mut found = Vec::new();
    for status in (0..3).filter_map(|node| cluster.status(node)) {
        for partition in cluster.view().params().partitions.all() {
            status.store.scan(partition, None, |key, record| {
                found.extend(
                    Database::split(key)
                        .0
                        .is_hidden()
                        .then(|| record.to_record()),
                );
                true
            });
        }
    }
    found
}

async fn evict(cluster: &Cluster, key: &[u8]) {
    sleep(20 * SECOND).await;
    for status in (0..3).filter_map(|node| cluster.status(node)) {
        let version = status
            .replica
            .read(cluster.hashed(key), |record| record.unwrap().version);
        assert!(status.store.evict_key(
            cluster.hashed(key),
            version,
            Epoch::of(version.hlc.millis())
        ));
    }
}

fn split(cluster: &Cluster, ones: &[usize], others: &[usize], is_cut: bool) {
    for (&one, &other) in ones
        .iter()
        .flat_map(|one| others.iter().map(move |other| (one, other)))
    {
        cluster.cut(one, other, is_cut);
        cluster.cut(other, one, is_cut);
    }
}

const SECOND: Duration = Duration::from_secs(1);
