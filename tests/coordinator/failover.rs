//! Updates of a contended key while its first home stops, returns or dies. All times are virtual.

use quorate::command::{Change, Reply};
use quorate::model::{HlcTime, Version};
use quorate::store::Promised;

use super::*;

/// Three nodes, and their numbers in the order of the key's preference list.
fn ring() -> (Ring, [usize; 3]) {
    ring_with_delay(Duration::from_millis(1))
}

fn ring_with_delay(delay: Duration) -> (Ring, [usize; 3]) {
    let ring = Ring::with_delay(3, 2, 2, delay);
    let homes = ring.view.homes(ring.key().partition);
    let number = |place: usize| ring.nodes.iter().position(|node| node.tag == homes[place]);
    let order = [0, 1, 2].map(|place| number(place).unwrap());
    (ring, order)
}

/// Increments the key through two nodes while `events` runs. Returns how long the longest increment took after the first
/// 200 ms, in which the nodes find out that the key is contended.
async fn longest_during(
    ring: &Ring,
    nodes: [usize; 2],
    events: impl Future<Output = ()>,
) -> Duration {
    let longest = std::sync::Mutex::new(Duration::ZERO);
    let increment = async |node| {
        loop {
            let begun = SystemClock.monotonic();
            let outcome = ring.run(node, Action::Update(Change::of("INCR key"))).await;
            std::assert_matches!(outcome, Outcome::Updated(_));
            let mut longest = longest.lock().unwrap();
            *longest = begun.elapsed().max(*longest);
        }
    };
    let events = async {
        wait(200).await;
        *longest.lock().unwrap() = Duration::ZERO;
        events.await;
    };
    tokio::select! { biased; () = events => {} () = increment(nodes[0]) => {} () = increment(nodes[1]) => {} }
    longest.into_inner().unwrap()
}

async fn wait(ms: u64) {
    tokio::time::sleep(Duration::from_millis(ms)).await;
}

/// The nodes that propose results in the next 100 ms.
async fn proposers(ring: &Ring) -> Vec<usize> {
    let accepts = |node: usize| {
        let stats = ring.nodes[node].coordinator.updater().proposer().stats();
        stats.accepts.load(Ordering::Relaxed)
    };
    let before = [0, 1, 2].map(accepts);
    wait(100).await;
    (0..3)
        .filter(|node| accepts(*node) > before[*node])
        .collect()
}

#[tokio::test(start_paused = true)]
async fn all_nodes_leave_a_first_home_and_return_to_it_at_about_the_same_time() {
    let (ring, [first, second, third]) = ring();
    let proposer = ring.nodes[first].coordinator.updater().proposer();
    let events = async {
        for (is_stopping, expected) in [(false, first), (true, second), (false, first)] {
            proposer.set_stopping(is_stopping);
            wait(100).await;
            assert_eq!(proposers(&ring).await, [expected], "{is_stopping}");
        }
    };
    let longest = longest_during(&ring, [first, third], events).await;
    assert!(longest < STALL_MAX, "{longest:?}");
}

/// Lets gossip show to only one node that another one is down.
fn seems_down(ring: &Ring, down: usize, to: usize) {
    let view = ring.view.with_reachability(|id| *id != ring.nodes[down].id);
    ring.nodes[to].view.send_replace(Arc::new(view));
}

/// Regression test: with round trips as slow as on a busy machine, one of them lost round after round, and paused longer
/// each time.
///
/// This holds for equal round trips of up to 14 ms. With 16 ms, or if they vary, an update can still take ten of them or more.
#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn two_homes_that_both_propose_take_turns() {
    for delay in (1..=7).map(Duration::from_millis) {
        let (ring, [first, second, _]) = ring_with_delay(delay);
        seems_down(&ring, first, second);
        let longest = longest_during(&ring, [first, second], wait(10_000)).await;
        let round_trip = 2 * delay;
        assert!(longest < 5 * round_trip, "{longest:?} with {round_trip:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn the_next_home_replaces_a_proposer_that_has_died() {
    let (ring, [first, second, third]) = ring();
    let events = async {
        let dead = &ring.nodes[first];
        dead.tasks.stop();
        for other in &ring.nodes {
            ring.network.cut(other.tag, dead.tag);
        }
        wait(100).await;
        assert_eq!(proposers(&ring).await, [second]);
    };
    let longest = longest_during(&ring, [second, third], events).await;
    assert!(longest < STALL_MAX, "{longest:?}");
}

/// Regression test: the proposer waited 100 ms for the dead home, whenever the other one had refused its ballot.
#[tokio::test(start_paused = true)]
async fn a_dead_home_does_not_delay_a_proposer_that_is_preempted() {
    let (ring, [first, second, third]) = ring();
    let events = async {
        ring.isolate(third);
        wait(100).await;
        for _ in 0..10 {
            // As for another proposer, which then gives up.
            let home = &ring.nodes[second];
            let wall = home.clock.wall();
            let ballot = Version {
                hlc: HlcTime::from_millis(wall.saturating_add(Duration::from_millis(50))),
                node: home.tag,
            };
            let now = HlcTime::from_millis(wall);
            let promised = home.store.promise(ring.key(), ballot, now, |_, _, _| ());
            std::assert_matches!(promised, Promised::Promised(()));
            wait(150).await;
        }
    };
    let longest = longest_during(&ring, [first, first], events).await;
    assert!(longest < STALL_MAX / 4, "{longest:?}");
}

/// Regression test: each round waited for the dead home, which alone could know the lineage, and was preempted meanwhile.
#[tokio::test(start_paused = true)]
async fn a_dead_home_is_waited_for_only_once_for_a_lineage() {
    let (ring, [first, second, third]) = ring();
    let increment = || ring.run(first, Action::Update(Change::of("INCR key")));
    ring.isolate(third);
    for round in 0..3 {
        // The result of an update that a read has copied.
        let wall = ring.nodes[second].clock.wall();
        let version = Version {
            hlc: HlcTime::from_millis(wall),
            node: ring.nodes[third].tag.of_updates(),
        };
        let record = Record::value(version, None, Bytes::from("10"));
        let _applied = ring.nodes[second]
            .store
            .apply(ring.key(), (&record).into(), wall);
        wait(5).await;
        let begun = SystemClock.monotonic();
        assert_eq!(increment().await, Outcome::Updated(Reply::Integer(11)));
        assert!(
            round == 0 || begun.elapsed() < STALL_MAX / 4,
            "{:?}",
            begun.elapsed()
        );
        wait(200).await;
    }
}

const STALL_MAX: Duration = Duration::from_millis(100);
