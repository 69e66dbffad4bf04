//! FLUSHDB and FLUSHALL: everything acknowledged before the flush is gone and never comes back.

use super::*;
use quorate::command::{Change, Copied, Reply};
use quorate::model::Database;
use quorate::node::ring_wide::Keyspace;

async fn flush(ring: &Ring, node: usize) {
    let all: Vec<Database> = Database::all().collect();
    let flushed = ring.nodes[node].gateway.databases.flush(&all).await;
    assert!(flushed.is_ok(), "{flushed:?}");
}

async fn increment(ring: &Ring, node: usize) -> Outcome {
    ring.run(node, Action::Update(Change::of("INCR key"))).await
}

/// A ring in which one node was cut off while the others flushed, and is reachable again.
async fn one_missed_it(missed: usize) -> Ring {
    let ring = Ring::new(3, 2, 2);
    assert_eq!(ring.set(0, "41").await, Outcome::Written);
    settle().await;
    ring.isolate(missed);
    flush(&ring, (missed + 1) % 3).await;
    ring.heal(missed);
    assert!(ring.held(missed).is_some(), "it has not seen the flush yet");
    ring
}

async fn is_gone(ring: &Ring) {
    for level in [Level::Quorum, Level::Linearizable, Level::All] {
        for node in 0..3 {
            let got = ring.run_at(level, node, Action::Get).await;
            assert_eq!(got, Outcome::Value(None), "{level} through {node}");
        }
    }
    settle().await;
    for node in 0..3 {
        assert_eq!(ring.held(node), None, "node {node}");
        let count = ring.nodes[node]
            .gateway
            .databases
            .count(Database::default())
            .await;
        assert_eq!(count.unwrap(), 0, "through {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn no_read_returns_flushed_keys_although_a_home_missed_the_flush() {
    for missed in 0..3 {
        for node in 0..3 {
            let ring = one_missed_it(missed).await;
            let got = ring.run(node, Action::Get).await;
            assert_eq!(
                got,
                Outcome::Value(None),
                "{missed} missed it, through {node}"
            );
            let look = ring.run(node, Action::Summary).await;
            assert_eq!(look, Outcome::Summary(None));
            is_gone(&ring).await;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_expiry_does_not_bring_back_what_was_flushed() {
    for missed in 0..3 {
        for node in 0..3 {
            let ring = one_missed_it(missed).await;
            let at = Some(Millis(ring.nodes[0].clock.wall().0 + 100_000));
            let outcome = ring
                .run(
                    node,
                    Action::Expire {
                        expiry: at.map(Into::into),
                    },
                )
                .await;
            let nothing = Outcome::Expiry {
                existed: false,
                had_end: false,
            };
            assert_eq!(outcome, nothing, "{missed} missed it, through {node}");
            is_gone(&ring).await;
            assert_eq!(
                ring.run(node, Action::Delete).await,
                Outcome::Deleted(false)
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn an_update_starts_from_an_empty_key_although_a_home_missed_the_flush() {
    for missed in 0..3 {
        for node in 0..3 {
            let ring = one_missed_it(missed).await;
            let outcome = increment(&ring, node).await;
            let one = Outcome::Updated(Reply::Integer(1));
            assert_eq!(outcome, one, "{missed} missed it, through {node}");
            for reader in 0..3 {
                assert_eq!(ring.get(reader).await, value("1"));
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_removes_writes_that_were_stamped_by_a_fast_clock() {
    for node in 0..3 {
        let ring = Ring::new(3, 2, 2);
        let fast = (node + 1) % 3;
        let offset = &ring.nodes[fast].clock.offset_ms;
        offset.store(5_000, Ordering::Relaxed);
        // The node that flushes has not seen the clock of the one that wrote.
        ring.network.cut(ring.nodes[fast].tag, ring.nodes[node].tag);
        ring.network.cut(ring.nodes[node].tag, ring.nodes[fast].tag);
        assert_eq!(ring.set(fast, "ahead").await, Outcome::Written);
        flush(&ring, node).await;
        ring.heal(fast);
        for reader in 0..3 {
            assert_eq!(ring.get(reader).await, None, "through {reader}");
        }
        assert_eq!(ring.set(node, "after").await, Outcome::Written);
        assert_eq!(ring.get(node).await, value("after"));
    }
}

#[tokio::test(start_paused = true)]
async fn a_counter_restarts_at_one_when_it_is_flushed_during_increments() {
    for after_ms in 0..12 {
        let ring = Ring::with_delay(3, 2, 2, Duration::from_millis(3));
        for _ in 0..20 {
            increment(&ring, 0).await;
        }
        let counting = async {
            for number in 0..10 {
                increment(&ring, number % 3).await;
            }
        };
        let flushing = async {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            flush(&ring, 1).await;
        };
        tokio::join!(counting, flushing);
        let Outcome::Updated(Reply::Integer(count)) = increment(&ring, 2).await else {
            panic!("not counted");
        };
        assert!(count <= 11, "{count} after {after_ms} ms");
    }
}

#[tokio::test(start_paused = true)]
async fn a_flush_without_a_majority_fails_and_does_not_block_updates() {
    let ring = Ring::new(3, 2, 2);
    ring.isolate(0);
    let all: Vec<Database> = Database::all().collect();
    let flushed = ring.nodes[0].gateway.databases.flush(&all).await;
    std::assert_matches!(flushed, Err(RequestError::Write(_)));
    ring.heal(0);
    let one = Outcome::Updated(Reply::Integer(1));
    assert_eq!(increment(&ring, 0).await, one);
}

/// A stand-in has a hint on disk from before the flush. Then all nodes restart without their data.
#[tokio::test(start_paused = true)]
async fn hints_do_not_bring_back_flushed_keys_after_a_restart_of_all_nodes() {
    for stand_in_missed_it in [false, true] {
        let zones = vec![""; 4];
        let quorum = Quorum::new(3, 2, 2).unwrap();
        let mut ring = Ring::in_zones(&zones, quorum, Duration::from_millis(1));
        let homes = ring.view.homes(ring.key().partition).to_vec();
        let place = |tag: NodeTag| ring.nodes.iter().position(|node| node.tag == tag);
        let homes: Vec<usize> = homes.into_iter().filter_map(place).collect();
        let stand_in = 6 - homes.iter().sum::<usize>();
        ring.isolate(homes[2]);
        assert_eq!(ring.set(homes[0], "old").await, Outcome::Written);
        settle().await;
        assert_eq!(ring.nodes[stand_in].handoff.count(), 1);
        if stand_in_missed_it {
            // With two unreachable nodes, some other partition would have no majority.
            ring.isolate(stand_in);
            let (home, others) = (ring.nodes[homes[2]].tag, [homes[0], homes[1]]);
            for other in others.map(|other| ring.nodes[other].tag) {
                ring.network.heal(home, other);
                ring.network.heal(other, home);
            }
        }
        flush(&ring, homes[1]).await;
        for node in 0..4 {
            ring.restart(node, None);
        }
        ring.heal(stand_in);
        ring.heal(homes[2]);
        settle().await;
        for &home in &homes {
            let shown = ring.run_at(Level::One, home, Action::Get).await;
            assert_eq!(shown, Outcome::Value(None), "through {home}");
        }
        let counts = ring.nodes.iter().map(|node| node.handoff.count());
        assert_eq!(counts.sum::<u64>(), 0);
    }
}

async fn is_refused(ring: &Ring, node: usize) -> bool {
    let all: Vec<Database> = Database::all().collect();
    let flushed = ring.nodes[node].gateway.databases.flush(&all).await;
    matches!(flushed, Err(RequestError::Write(_)))
}

/// After the unreachable home has returned, a flush succeeds and removes everything. Before, it has to fail: an
/// acknowledged write may have a version from a fast clock that only that home knows.
async fn a_flush_succeeds_once_all_are_back(ring: &Ring, away: usize) {
    ring.heal(away);
    settle().await;
    flush(ring, 0).await;
    settle().await;
    for node in 0..3 {
        assert_eq!(ring.held(node), None, "node {node}");
        assert_eq!(ring.get(node).await, None, "through {node}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_home_that_lost_its_data_is_not_counted_for_a_flush() {
    let mut ring = Ring::new(3, 2, 2);
    let offset = &ring.nodes[2].clock.offset_ms;
    offset.store(5_000, Ordering::Relaxed);
    let (missed, fast) = (ring.nodes[0].tag, ring.nodes[2].tag);
    ring.network.cut(missed, fast);
    ring.network.cut(fast, missed);
    assert_eq!(ring.set(2, "ahead").await, Outcome::Written);
    settle().await;
    ring.isolate(2);
    ring.restart(1, None);
    assert!(
        is_refused(&ring, 0).await,
        "node 1 has lost what it had acknowledged"
    );
    a_flush_succeeds_once_all_are_back(&ring, 2).await;
}

#[tokio::test(start_paused = true)]
async fn with_w_1_a_flush_needs_all_homes() {
    let mut ring = Ring::new(3, 3, 1);
    ring.is_sloppy = false;
    ring.isolate(2);
    let offset = &ring.nodes[2].clock.offset_ms;
    offset.store(5_000, Ordering::Relaxed);
    assert_eq!(ring.set(2, "alone").await, Outcome::Written);
    assert!(
        is_refused(&ring, 0).await,
        "node 2 may have acknowledged writes alone"
    );
    a_flush_succeeds_once_all_are_back(&ring, 2).await;
}

/// A page is collected in rounds: the first homes may reply before they have seen the flush, the last ones after
/// it was acknowledged.
#[tokio::test(start_paused = true)]
async fn no_page_of_keys_contains_keys_flushed_while_it_was_collected() {
    let mut has_overlapped = false;
    for after_ms in 0..10 {
        let ring = Ring::new(3, 2, 2);
        let set = |i: u32| Request {
            key: Bytes::from(format!("k{i}")),
            action: Action::set(Bytes::from_static(b"v"), None),
            level: Level::Quorum,
            is_sloppy: false,
        };
        ring.nodes[0]
            .coordinator
            .run((0..300).map(set).collect())
            .await;
        settle().await;
        let begun = SystemClock.monotonic();
        let flushing = async {
            flush(&ring, 1).await;
            begun.elapsed()
        };
        let listing = async {
            tokio::time::sleep(Duration::from_millis(after_ms)).await;
            let page = Keyspace::of(&ring.nodes[0].coordinator)
                .keys(0, 1_000)
                .await
                .unwrap();
            (page.keys.len(), begun.elapsed())
        };
        let (flushed, (keys, listed)) = tokio::join!(flushing, listing);
        // The last round began after the flush.
        if listed >= flushed + Duration::from_millis(2) {
            assert_eq!(keys, 0, "after {after_ms} ms");
            has_overlapped |= Duration::from_millis(after_ms) < flushed;
        }
    }
    assert!(has_overlapped);
}

/// `RENAME` and `COPY` read one key and write another.
#[tokio::test(start_paused = true)]
async fn a_value_read_before_a_flush_is_not_copied_to_another_key_after_it() {
    for through in 0..3 {
        let ring = Ring::new(3, 2, 2);
        assert_eq!(ring.set(0, "old").await, Outcome::Written);
        let look = ring.run(through, Action::Update(Change::Read)).await;
        let Outcome::Updated(Reply::Seen(Some((value, kind, expires_at)), Some(version))) = look
        else {
            panic!("{look:?}")
        };
        let copy = || {
            let copied = Copied {
                value: value.clone(),
                kind,
                expires_at,
                if_absent: false,
                from: (0, version),
            };
            let action = Action::Update(Change::Put(copied));
            let key = Bytes::from_static(b"other");
            let level = Level::Quorum;
            let request = Request {
                key,
                action,
                level,
                is_sloppy: false,
            };
            ring.nodes[through].coordinator.run(vec![request])
        };
        let one = Outcome::Updated(Reply::Integer(1));
        assert_eq!(copy().await.outcomes, [one]);
        // The coordinator of the copy has not seen the flush.
        ring.isolate(through);
        flush(&ring, (through + 1) % 3).await;
        ring.heal(through);
        let nothing = Outcome::Updated(Reply::Nil);
        assert_eq!(copy().await.outcomes, [nothing], "through {through}");
    }
}
