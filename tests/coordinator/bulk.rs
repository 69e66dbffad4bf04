//! Updates with so many entries that their home needs long to apply them. All times are virtual.

use std::sync::mpsc;

use futures_util::future::join_all;
use quorate::command::{Change, Reply};
use quorate::env::pool_threads;

use super::*;

/// Five nodes, so that two of them are not homes of the key.
fn ring() -> Ring {
    let quorum = Quorum::new(3, 2, 2).unwrap();
    Ring::in_zones(&[""; 5], quorum, Duration::from_millis(1))
}

/// Adds so many members of a kilobyte each.
async fn add(ring: &Ring, node: usize, count: i64) {
    let members: Vec<_> = (0..count).map(|member| format!("{member:01000}")).collect();
    let mut words = vec!["SADD", "key"];
    words.extend(members.iter().map(String::as_str));
    let change = Change::of_words(&words).unwrap();
    assert_eq!(
        ring.run(node, Action::Update(change)).await,
        Outcome::Updated(Reply::Integer(count)),
        "through node {node}"
    );
}

/// Occupies all threads for slow work. Virtual time does not pass by itself meanwhile.
async fn delay_evaluations(ring: &Ring, ms: u32) {
    let (ends, waits): (Vec<_>, Vec<_>) = (0..pool_threads())
        .map(|_| mpsc::sync_channel::<()>(0))
        .unzip();
    let work = waits
        .into_iter()
        .map(|wait| ring.tasks.compute(move || wait.recv().unwrap_err()));
    tokio::join!(join_all(work), async move {
        for _ in 0..ms {
            tokio::time::advance(Duration::from_millis(1)).await;
        }
        drop(ends);
    });
}

#[tokio::test(start_paused = true)]
async fn a_home_that_is_still_applying_an_update_gets_no_rival() {
    for (node, count) in (0..5).flat_map(|node| [(node, 40), (node, 200)]) {
        let ring = ring();
        tokio::join!(delay_evaluations(&ring, 700), add(&ring, node, count));
        let proposers = ring.nodes.iter().filter(|node| {
            let stats = node.coordinator.updater().proposer().stats();
            stats.prepares.load(Ordering::Relaxed) + stats.accepts.load(Ordering::Relaxed) > 0
        });
        assert_eq!(proposers.count(), 1, "{count} members through node {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_long_update_may_take_longer_than_the_timeout_of_short_ones() {
    for node in 0..5 {
        let ring = ring();
        tokio::join!(delay_evaluations(&ring, 1_300), add(&ring, node, 1_000));
        for home in &ring.nodes {
            let stats = home.coordinator.updater().proposer().stats();
            assert_eq!(stats.not_applied.load(Ordering::Relaxed), 0, "node {node}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_home_applies_a_long_update_if_the_first_is_silent() {
    for (after, count) in (1..5).flat_map(|after| [(after, 40), (after, 1_000)]) {
        let ring = ring();
        ring.isolate(ring.first_home());
        add(&ring, (ring.first_home() + after) % 5, count).await;
    }
}
