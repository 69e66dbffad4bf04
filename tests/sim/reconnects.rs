//! Scripted runs with the real membership: one node is cut off, and its links come back one by one.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::command::Change;
use quorate::model::{Level, Quorum};
use quorate::node::coordinator::{Action, Outcome, Request};
use tokio::time::sleep;

use crate::cluster::{Cluster, Door};
use crate::decisions::split;
use crate::outages::ring_of;
use crate::run::run_seed;

#[test]
#[ignore = "slow without optimisation"]
fn a_node_that_was_cut_off_returns_no_old_value_while_it_reconnects() {
    check("missed");
}

#[test]
#[ignore = "slow without optimisation"]
fn a_node_that_was_cut_off_returns_no_old_mergeable_value_while_it_reconnects() {
    check("counter:");
}

fn check(prefix: &'static str) {
    for nodes in [4, 5, 8] {
        for cut_ms in [1_000, 4_000, 20_000] {
            for is_busy in [true, false] {
                let cut = Duration::from_millis(cut_ms);
                let stale = run_seed(0, stale_reads(prefix, nodes, cut, is_busy));
                assert_eq!(stale, 0, "{nodes} nodes, {cut:?}, busy: {is_busy}");
            }
        }
    }
}

/// The first node misses an update of each key, and stays cut off for `cut` more. `is_busy`: it gets reads meanwhile.
async fn stale_reads(prefix: &str, nodes: u8, cut: Duration, is_busy: bool) -> usize {
    let cluster = ring_of(nodes, Quorum::majority(3).unwrap()).await;
    let (reader, writer) = (cluster.door(0).unwrap(), cluster.door(1).unwrap());
    update_all(&reader, prefix).await;
    split(&cluster, &[0], true);
    update_all(&writer, prefix).await;
    let first = if is_busy { Duration::ZERO } else { cut };
    let end = cut + LINK_GAP * nodes.into() + Duration::from_secs(1);
    let times = (0..).map(|round| first + READ_GAP * round);
    let rounds = times.take_while(|at| *at < end).map(async |at| {
        sleep(at).await;
        for_all_keys(&reader, prefix, Action::Get).await
    });
    let (rounds, ()) = tokio::join!(join_all(rounds), reconnect(&cluster, nodes, cut));
    let fresh = Outcome::Value(Some("2".into()));
    assert_eq!(rounds.last(), Some(&vec![fresh.clone(); KEYS]));
    let is_stale = |read: &&Outcome| **read != fresh && !matches!(read, Outcome::Failed(_));
    rounds.iter().flatten().filter(is_stale).count()
}

async fn reconnect(cluster: &Cluster, nodes: u8, after: Duration) {
    sleep(after).await;
    for peer in 1..nodes.into() {
        cluster.cut(0, peer, false);
        cluster.cut(peer, 0, false);
        sleep(LINK_GAP).await;
    }
}

/// Unlike a `SET`, an update of an ordinary key leaves no hint.
async fn update_all(door: &Door, prefix: &str) {
    let update = Action::Update(Change::of("INCR key"));
    for outcome in for_all_keys(door, prefix, update).await {
        assert!(!matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
    }
}

async fn for_all_keys(door: &Door, prefix: &str, action: Action) -> Vec<Outcome> {
    join_all((0..KEYS).map(async |key| {
        let request = Request {
            key: format!("{prefix}-{key}").into(),
            action: action.clone(),
            level: Level::Quorum,
            is_sloppy: false,
        };
        door.run(request).await.unwrap()
    }))
    .await
}

const KEYS: usize = 32;
const LINK_GAP: Duration = Duration::from_millis(250);
const READ_GAP: Duration = Duration::from_millis(50);
