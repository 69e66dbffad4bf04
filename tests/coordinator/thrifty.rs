//! Updates that need a prepare: at first only a majority is asked for its promises.

use quorate::command::{Change, Reply};
use quorate::model::HlcTime;
use quorate::store::Promised;

use super::*;

const DELAY: Duration = Duration::from_millis(1);

/// Three homes, and a proposer that knows how fast they are. It is no home, so it prepares.
struct KnownRing {
    ring: Ring,
    proposer: usize,
    homes: Vec<usize>,
}

impl KnownRing {
    async fn new() -> Self {
        let ring = Ring::in_zones(&[""; 4], Quorum::majority(3).unwrap(), DELAY);
        let tags = ring.view.homes(ring.key().partition);
        let (homes, others): (Vec<_>, Vec<_>) =
            (0..4).partition(|node| tags.contains(&ring.nodes[*node].tag));
        let proposer = others[0];
        assert_eq!(ring.set(proposer, "1").await, Outcome::Written);
        settle().await;
        Self {
            ring,
            proposer,
            homes,
        }
    }

    async fn run(&self, command: &str) -> Outcome {
        let action = Action::Update(Change::of(command));
        self.ring.run(self.proposer, action).await
    }

    fn prepares(&self) -> u64 {
        let updater = self.ring.nodes[self.proposer].coordinator.updater();
        updater.proposer().stats().prepares.load(Ordering::Relaxed)
    }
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
    let known = KnownRing::new().await;
    let KnownRing { ring, homes, .. } = &known;
    let promised = async {
        // The requests have arrived, the result has not.
        tokio::time::sleep(2 * DELAY).await;
        homes
            .iter()
            .filter(|home| has_promised(ring, **home))
            .count()
    };
    let (outcome, promised) = tokio::join!(known.run("INCR key"), promised);
    assert_eq!(outcome, Outcome::Updated(Reply::Integer(2)));
    assert_eq!((promised, known.prepares()), (2, 1));
    settle().await;
    assert!(homes.iter().all(|home| {
        ring.held(*home)
            .is_some_and(|held| held.whole() == value("2").as_ref())
    }));
}

#[tokio::test(start_paused = true)]
async fn a_home_that_has_died_costs_a_few_round_trips_and_is_soon_left_out() {
    let mut most_prepares = 0;
    for dead in 0..3 {
        let known = KnownRing::new().await;
        let KnownRing { ring, homes, .. } = &known;
        ring.isolate(homes[dead]);
        let begun = SystemClock.monotonic();
        assert_eq!(
            known.run("INCR key").await,
            Outcome::Updated(Reply::Integer(2))
        );
        let took = begun.elapsed();
        assert!(took <= 12 * DELAY, "{took:?} of virtual time");
        let before = known.prepares();
        tokio::time::sleep(Duration::from_millis(30)).await;
        assert_eq!(
            known.run("INCR key").await,
            Outcome::Updated(Reply::Integer(3))
        );
        assert_eq!(known.prepares(), before + 1);
        most_prepares = most_prepares.max(before);
    }
    assert_eq!(most_prepares, 2, "one of them was asked first");
}

#[tokio::test(start_paused = true)]
async fn the_last_home_is_asked_at_once_if_another_refuses() {
    for place in 0..3 {
        let known = KnownRing::new().await;
        let KnownRing { ring, homes, .. } = &known;
        let refusing = homes[place];
        let mut ballot = ring.held(refusing).unwrap().version;
        let now = ballot.hlc;
        ballot.hlc = HlcTime::from_millis(now.millis().saturating_add(Duration::from_secs(5)));
        let store = &ring.nodes[refusing].store;
        store.promise(ring.key(), ballot, now, |_, _, _| ());
        let begun = SystemClock.monotonic();
        assert_eq!(
            known.run("INCR key").await,
            Outcome::Updated(Reply::Integer(2))
        );
        let took = begun.elapsed();
        assert!(took <= 6 * DELAY, "{took:?} of virtual time");
    }
}

#[tokio::test(start_paused = true)]
async fn updates_that_change_nothing_count_as_uses_at_all_homes() {
    let known = KnownRing::new().await;
    let KnownRing { ring, homes, .. } = &known;
    for _ in 0..40 {
        let outcome = known.run("SET key 2 NX").await;
        assert_eq!(outcome, Outcome::Updated(Reply::Nil));
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    let is_used = |home: &usize| ring.nodes[*home].store.usage(ring.key()).unwrap().is_used;
    assert!(homes.iter().all(is_used));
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
