//! Keys that are written or updated continuously.

use quorate::command::{Change, Reply};
use quorate::model::{HlcTime, Version};

use super::*;

fn request(action: Action) -> Request {
    Request {
        key: Bytes::from_static(b"key"),
        action,
        level: Level::Quorum,
        is_sloppy: true,
    }
}

/// Writes the key through this node in one pipeline after the other.
async fn storm(ring: &Ring, node: usize, pipeline: u64) {
    for round in 0..u64::MAX {
        let set = |number: u64| {
            request(Action::set(
                Bytes::from((round * pipeline + number).to_string()),
                None,
            ))
        };
        let requests = (0..pipeline).map(set).collect();
        // Beside writes without end, a write may fail at its deadline. This test is about reads.
        let _ran = ring.nodes[node].coordinator.run(requests).await;
    }
}

/// For 300 ms, this home takes a newer write whenever one from another home is on its way.
async fn burst(ring: &Ring, home: usize) {
    let Node {
        clock, store, tag, ..
    } = &ring.nodes[home];
    for _ in 0..300 {
        let wall = clock.wall();
        let hlc = HlcTime::from_millis(wall.saturating_add(Duration::from_secs(1)));
        let other = Bytes::from_static(b"other");
        let record = Record::value(Version { hlc, node: *tag }, None, other);
        let _applied = store.apply(ring.key(), (&record).into(), wall);
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
}

/// Regression test: it failed after 32 versions, or waited for the home that was down.
#[tokio::test(start_paused = true)]
async fn a_write_outlasts_a_burst_of_other_writes_while_a_home_is_down() {
    let ring = Ring::new(3, 2, 2);
    ring.isolate(2);
    // The silent home may have made a majority for it. The next write does not ask that home.
    let ((), outcome) = tokio::join!(burst(&ring, 1), ring.set(0, "first"));
    assert_eq!(
        outcome,
        Outcome::Failed(RequestError::Update(UpdateError::Raced))
    );
    assert_ne!(ring.get(1).await, value("first"));
    let ((), outcome) = tokio::join!(burst(&ring, 1), ring.set(0, "last"));
    assert_eq!(outcome, Outcome::Written);
    assert_eq!(ring.get(1).await, value("last"));
    let wall = ring.nodes[0].clock.wall();
    let at = Some(wall.saturating_add(Duration::from_secs(60)));
    let ((), outcome) = tokio::join!(
        burst(&ring, 1),
        ring.run(
            0,
            Action::Expire {
                expiry: at.map(Into::into)
            }
        )
    );
    std::assert_matches!(outcome, Outcome::Expiry { .. });
    assert_eq!(ring.held(1).unwrap().expiry.at, at);
}

/// Regression test: each read repair was superseded by a newer write, until the read failed.
#[tokio::test(start_paused = true)]
async fn a_key_that_is_written_continuously_can_be_read() {
    for action in [Action::Get, Action::Summary] {
        let ring = Ring::with_delay(3, 2, 2, Duration::from_micros(1_500));
        let reads = async {
            settle().await;
            let mut failed = Vec::new();
            for number in 0..90 {
                let read = ring.run(number % 3, action.clone()).await;
                if !matches!(read, Outcome::Value(Some(_)) | Outcome::Summary(Some(_))) {
                    failed.push((number, read));
                }
                tokio::time::sleep(Duration::from_micros(1_000 + 377 * number as u64 % 5_000))
                    .await;
            }
            failed
        };
        let failed = tokio::select! {
            biased;
            failed = reads => failed,
            () = storm(&ring, 0, 7) => Vec::new(),
            () = storm(&ring, 1, 3) => Vec::new(),
            () = storm(&ring, 2, 1) => Vec::new(),
        };
        assert!(failed.is_empty(), "{} failed: {failed:?}", failed.len());
    }
}

/// Regression test: a read chased the newest result from home to home, and then waited for its turn among the updates.
#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn a_linearizable_read_of_a_key_that_is_updated_continuously_takes_few_round_trips() {
    let (delay, jitter) = (Duration::from_millis(1), Duration::from_millis(6));
    let round_trip = 2 * delay + jitter;
    let ring = Ring::in_zones(&[""; 5], Quorum::new(3, 2, 2).unwrap(), delay);
    ring.network.set_jitter(jitter, 1);
    let update = async |node| loop {
        ring.run(node, Action::Update(Change::of("INCR key"))).await;
    };
    let reads = async {
        settle().await;
        let (mut times, mut last) = (Vec::new(), 0);
        for number in 0..2_000 {
            let begun = SystemClock.monotonic();
            let read = ring.run_at(Level::Linearizable, number % 5, Action::Get);
            let Outcome::Value(Some(value)) = read.await else {
                panic!("read {number} has failed");
            };
            times.push(begun.elapsed());
            let count: u64 = str::from_utf8(&value).unwrap().parse().unwrap();
            assert!(count >= last, "{count} after {last}");
            last = count;
        }
        times.sort_unstable();
        times
    };
    let times = tokio::select! {
        biased;
        times = reads => times,
        () = update(0) => Vec::new(),
        () = update(1) => Vec::new(),
    };
    let (p99, longest) = (times[1_980], times[1_999]);
    assert!(p99 < 4 * round_trip, "{p99:?}");
    assert!(longest < 7 * round_trip, "{longest:?}");
}

/// Increments the key from one value to another through this node, one increment after the other.
async fn count(ring: &Ring, node: usize, values: std::ops::Range<i64>) {
    for before in values {
        let outcome = ring.run(node, Action::Update(Change::of("INCR key"))).await;
        assert_eq!(outcome, Outcome::Updated(Reply::Integer(before + 1)));
    }
}

#[tokio::test(start_paused = true)]
async fn a_proposer_that_is_not_interrupted_needs_one_round_trip() {
    for node in 0..3 {
        let ring = Ring::new(3, 2, 2);
        count(&ring, node, 0..200).await;
        let stats = ring.nodes[node].coordinator.updater().proposer().stats();
        assert_eq!(stats.accepts.load(Ordering::Relaxed), 200);
        let prepares = stats.prepares.load(Ordering::Relaxed);
        assert!(prepares <= 1, "{prepares} through node {node}");
        assert_eq!(stats.fast_accepts.load(Ordering::Relaxed), 200 - prepares);
    }
}

#[tokio::test(start_paused = true)]
async fn an_update_in_one_round_hides_no_write_and_no_update_of_another_node() {
    for (node, other) in [(0, 1), (1, 2), (2, 0), (1, 1)] {
        let ring = Ring::new(3, 2, 2);
        count(&ring, node, 0..20).await;
        assert_eq!(ring.set(other, "100").await, Outcome::Written);
        // Less than a promise lasts.
        tokio::time::sleep(Duration::from_millis(3)).await;
        count(&ring, node, 100..120).await;
        count(&ring, other, 120..122).await;
        count(&ring, node, 122..140).await;
    }
}
