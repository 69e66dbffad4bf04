//! Updates that need a prepare: at first only a majority is asked for its promises.

use quorate::command::{Change, Reply};
use quorate::model::HlcTime;
use quorate::store::Promised;

use super::*;

const DELAY: Duration = Duration::from_millis(1);

/// A ring in which node 0 knows how fast its peers are. It takes them for the previous release, so it prepares.
async fn known_ring() -> Ring {
    let ring = Ring::with_delay(3, 2, 2, DELAY);
    ring.nodes[0].replica.versions.set_oldest_peer(13);
    assert_eq!(ring.set(0, "1").await, Outcome::Written);
    settle().await;
    ring
}

async fn increment(ring: &Ring) -> Outcome {
    ring.run(0, Action::Update(Change::of("INCR key"))).await
}

fn prepares(ring: &Ring) -> u64 {
    let stats = ring.nodes[0].coordinator.updater().proposer().stats();
    stats.prepares.load(Ordering::Relaxed)
}

/// Whether a home has promised a ballot: it refuses one that is only just newer than its record.
fn has_promised(ring: &Ring, home: usize) -> bool {
    let mut ballot = ring.held(home).unwrap().version;
    ballot.hlc.0 += 1;
    let store = &ring.nodes[home].store;
    let promised = store.promise(ring.key(), ballot, ballot.hlc, |_, _, _| ());
    store.release(ring.key(), ballot);
    matches!(promised, Promised::Refused { .. })
}

#[tokio::test(start_paused = true)]
async fn a_majority_promises_and_all_homes_get_the_result() {
    let ring = known_ring().await;
    let promised = async {
        // The requests have arrived, the result has not.
        tokio::time::sleep(2 * DELAY).await;
        (1..3).filter(|home| has_promised(&ring, *home)).count()
    };
    let (outcome, promised) = tokio::join!(increment(&ring), promised);
    assert_eq!(outcome, Outcome::Updated(Reply::Integer(2)));
    assert_eq!((promised, prepares(&ring)), (1, 1));
    settle().await;
    assert!((1..3).all(|home| ring.held(home) == ring.held(0)));
}

#[tokio::test(start_paused = true)]
async fn a_home_that_has_died_costs_a_few_round_trips_and_is_soon_left_out() {
    let mut most_prepares = 0;
    for dead in 1..3 {
        let ring = known_ring().await;
        ring.isolate(dead);
        let begun = SystemClock.monotonic();
        assert_eq!(increment(&ring).await, Outcome::Updated(Reply::Integer(2)));
        let took = begun.elapsed();
        assert!(took <= 12 * DELAY, "{took:?} of virtual time");
        let before = prepares(&ring);
        tokio::time::sleep(Duration::from_millis(30)).await;
        assert_eq!(increment(&ring).await, Outcome::Updated(Reply::Integer(3)));
        assert_eq!(prepares(&ring), before + 1);
        most_prepares = most_prepares.max(before);
    }
    assert_eq!(most_prepares, 2, "one of them was asked first");
}

#[tokio::test(start_paused = true)]
async fn the_other_home_is_asked_at_once_if_the_first_refuses() {
    for refusing in 1..3 {
        let ring = known_ring().await;
        let mut ballot = ring.held(refusing).unwrap().version;
        let now = ballot.hlc;
        ballot.hlc = HlcTime::from_millis(now.millis().saturating_add(Duration::from_secs(5)));
        let store = &ring.nodes[refusing].store;
        store.promise(ring.key(), ballot, now, |_, _, _| ());
        let begun = SystemClock.monotonic();
        assert_eq!(increment(&ring).await, Outcome::Updated(Reply::Integer(2)));
        let took = begun.elapsed();
        assert!(took <= 6 * DELAY, "{took:?} of virtual time");
    }
}

#[tokio::test(start_paused = true)]
async fn updates_that_change_nothing_count_as_uses_at_all_homes() {
    let ring = known_ring().await;
    for _ in 0..40 {
        let outcome = ring
            .run(0, Action::Update(Change::of("SET key 2 NX")))
            .await;
        assert_eq!(outcome, Outcome::Updated(Reply::Nil));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let is_used = |node: &Node| node.store.usage(ring.key()).unwrap().is_used;
    assert!(ring.nodes.iter().all(is_used));
}

/// Regression test: a home whose offer was declined left a forwarded update to the next one, which fared no better.
#[tokio::test(start_paused = true)]
async fn a_declined_offer_is_followed_by_a_prepare() {
    let ring = Ring::in_zones(&[""; 4], Quorum::majority(3).unwrap(), DELAY);
    for node in 0..4 {
        assert_eq!(ring.set(node, "1").await, Outcome::Written);
        settle().await;
    }
    let outsider = (0..4).find(|node| ring.held(*node).is_none()).unwrap();
    // A proposer has died after its prepare.
    for home in (0..4).filter(|node| *node != outsider) {
        let mut ballot = ring.held(home).unwrap().version;
        (ballot.hlc.0, ballot.node) = (ballot.hlc.0 + 1, NodeTag(9));
        ring.nodes[home]
            .store
            .promise(ring.key(), ballot, ballot.hlc, |_, _, _| ());
    }
    // A script is forwarded at once.
    let script = Change::of("EVAL return(redis.call('INCR',KEYS[1])) 1 key");
    assert_eq!(
        ring.run(outsider, Action::Update(script)).await,
        Outcome::Updated(Reply::Integer(2))
    );
}
