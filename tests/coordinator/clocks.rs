//! Clocks that are wrong for some time.

use quorate::cluster::workers::clock_probe::ClockProbe;
use quorate::command::Change;
use quorate::model::{Database, HlcTime, Version};
use quorate::node::clock::agreed_clock::AgreedClock;

use super::*;

const AHEAD_MS: i64 = 60_000;

fn probe(ring: &Ring, node: usize) -> Arc<ClockProbe> {
    let machine = Arc::clone(&ring.nodes[node].clock);
    probe_by(ring, node, &AgreedClock::new(machine))
}

fn probe_by(ring: &Ring, node: usize, agreed: &Arc<AgreedClock>) -> Arc<ClockProbe> {
    let Node {
        tag,
        replica,
        coordinator,
        ..
    } = &ring.nodes[node];
    let mut node = coordinator.node().clone();
    node.env.clock = Arc::clone(agreed) as Arc<dyn Clock>;
    node.transport = Arc::new(ring.network.transport(*tag));
    ClockProbe::new(node, Arc::clone(replica), Arc::clone(agreed))
}

fn set_clock(ring: &Ring, node: usize, offset_ms: i64) {
    let clock = &ring.nodes[node].clock;
    clock.offset_ms.store(offset_ms, Ordering::Relaxed);
}

async fn incr(ring: &Ring, node: usize) -> Outcome {
    ring.run(node, Action::Update(Change::of("INCR key"))).await
}

/// Regression test: after the clocks were corrected, each node concluded that the others refused its hybrid
/// clock. It dropped that clock, and with it all writes acknowledged in the meantime.
#[tokio::test(start_paused = true)]
async fn no_acknowledged_write_is_lost_when_several_clocks_were_wrong() {
    for wrong in [2, 3] {
        let ring = Ring::new(3, 2, 2);
        let probes = [0, 1, 2].map(|node| probe(&ring, node));
        (0..wrong).for_each(|node| set_clock(&ring, node, AHEAD_MS));
        assert_eq!(ring.set(0, "kept").await, Outcome::Written, "{wrong}");
        assert_eq!(ring.get(1).await, value("kept"));
        settle().await;
        (0..wrong).for_each(|node| set_clock(&ring, node, 0));
        for _ in 0..3 {
            for probe in &probes {
                probe.probe_all().await;
            }
        }
        for node in 0..wrong {
            assert!(ring.held(node).is_some(), "{node} of {wrong}");
        }
        assert_eq!(ring.get(0).await, value("kept"), "{wrong}");
        if wrong == 3 {
            // All nodes continue to work.
            for node in [0, 1, 2, 0] {
                assert!(ring.nodes[node].replica.clock.refused_ahead_ms().is_none());
                assert_eq!(ring.set(node, "7").await, Outcome::Written, "{node}");
                assert!(!matches!(incr(&ring, node).await, Outcome::Failed(_)));
            }
        }
    }
}

/// Regression test: a peer's time, received before the clock was stepped, was compared with the clock after the
/// step.
#[tokio::test(start_paused = true)]
async fn a_clock_that_is_stepped_during_a_probe_is_corrected() {
    let ring = Ring::new(3, 2, 2);
    let machine = &ring.nodes[0].clock;
    let agreed = AgreedClock::new(Arc::clone(machine) as Arc<dyn Clock>);
    let probe = probe_by(&ring, 0, &agreed);
    probe.probe_all().await;
    // The probe waits for its reply.
    ring.isolate(2);
    let step = async {
        tokio::time::sleep(Duration::from_millis(100)).await;
        set_clock(&ring, 0, AHEAD_MS);
    };
    tokio::join!(probe.probe_all(), step);
    let others = ring.nodes[1].clock.wall();
    assert!(agreed.wall().0.abs_diff(others.0) < 1_000);
    assert_eq!(machine.wall().0.abs_diff(agreed.wall().0), 60_000);
}

/// Regression test: the start time of updates was not reset with the clock, so all updates were refused until
/// the clock had reached it.
#[tokio::test(start_paused = true)]
async fn updates_go_on_after_the_clock_of_their_node_was_dropped() {
    let ring = Ring::new(3, 2, 2);
    let probe = probe(&ring, 0);
    set_clock(&ring, 0, AHEAD_MS);
    std::assert_matches!(incr(&ring, 0).await, Outcome::Failed(_));
    set_clock(&ring, 0, 0);
    probe.probe_all().await;
    let node = &ring.nodes[0];
    assert!(node.replica.clock.ahead(node.clock.wall()).is_none());
    let outcome = incr(&ring, 0).await;
    assert!(!matches!(outcome, Outcome::Failed(_)), "{outcome:?}");
}

/// Regression test: the earlier flush was dropped together with the one from the wrong clock. A home that had
/// missed the flush then returned its old value.
#[tokio::test(start_paused = true)]
async fn an_acknowledged_flush_stays_when_a_later_one_from_a_wrong_clock_is_dropped() {
    for through in [0, 1] {
        let ring = Ring::new(3, 2, 2);
        assert_eq!(ring.set(0, "old").await, Outcome::Written);
        settle().await;
        ring.isolate(2);
        let database = Database::default();
        let flushed = ring.nodes[through]
            .gateway
            .databases
            .flush(&[database])
            .await;
        assert!(flushed.is_ok(), "{flushed:?}");
        set_clock(&ring, 0, AHEAD_MS);
        let node = &ring.nodes[0];
        let wrong = Version {
            hlc: HlcTime::from_millis(node.clock.wall()),
            node: NodeTag(9),
        };
        let flushed = node
            .replica
            .flushes
            .flush(database, wrong, node.clock.wall());
        assert_eq!(flushed, Ok(true));
        set_clock(&ring, 0, 0);
        assert!(node.replica.drop_clock(node.clock.wall()));
        // Two nodes know of the first flush. Only the one whose clock was wrong can be reached.
        ring.heal(2);
        ring.isolate(1);
        assert!(ring.held(2).is_some(), "it has not seen the flush yet");
        assert_eq!(ring.get(0).await, None, "flushed through {through}");
    }
}
