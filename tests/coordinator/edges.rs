//! The classical edge cases of r + w > n, at different levels.

use super::*;

const LEVELS: [Level; 2] = [Level::Quorum, Level::Linearizable];

fn set(text: &'static str) -> Action {
    Action::set(Bytes::from_static(text.as_bytes()), None)
}

async fn get(ring: &Ring, level: Level, node: usize) -> Option<Bytes> {
    match ring.run_at(level, node, Action::Get).await {
        Outcome::Value(value) => value,
        other => panic!("{level}: {other:?}"),
    }
}

/// Reads repeatedly through all nodes. Once a read has returned the new value, the old one must not come back.
async fn reads_never_go_back(ring: &Ring, level: Level, new: &'static str) {
    let mut has_seen_new = false;
    for round in 0..4 {
        for node in 0..3 {
            let is_new = get(ring, level, node).await == value(new);
            assert!(
                is_new || !has_seen_new,
                "{level}, round {round}, node {node}"
            );
            has_seen_new |= is_new;
        }
    }
}

#[tokio::test(start_paused = true)]
async fn reads_concurrent_with_a_write_never_go_back_to_the_old_value() {
    for level in LEVELS {
        for after_ms in 0..8 {
            let ring = Ring::new(3, 2, 2);
            assert_eq!(ring.run_at(level, 0, set("old")).await, Outcome::Written);
            let reads = async {
                tokio::time::sleep(Duration::from_millis(after_ms)).await;
                reads_never_go_back(&ring, level, "new").await;
            };
            let (written, ()) = tokio::join!(ring.run_at(level, 0, set("new")), reads);
            assert_eq!(written, Outcome::Written);
            assert_eq!(get(&ring, level, 1).await, value("new"));
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_write_that_reached_fewer_than_w_fails_and_reads_never_go_back() {
    for level in LEVELS {
        let ring = Ring::with_delay(3, 2, 2, Duration::from_millis(10));
        // Through the home that applies the updates of this key.
        let first = ring.first_home();
        let other = (first + 1) % 3;
        assert_eq!(
            ring.run_at(level, first, set("old")).await,
            Outcome::Written
        );
        settle().await;
        // Cut the node off before the write reaches other homes.
        let cut = async {
            tokio::time::sleep(Duration::from_millis(5)).await;
            ring.isolate(first);
        };
        let (outcome, ()) = tokio::join!(ring.run_at(level, first, set("new")), cut);
        let Outcome::Failed(error) = outcome else {
            panic!("{level}: {outcome:?}")
        };
        match error {
            RequestError::Write(quorum) => assert_eq!((quorum.got, quorum.need), (1, 2), "{level}"),
            error => assert_eq!(
                error,
                RequestError::Update(UpdateError::Uncertain),
                "{level}"
            ),
        }
        assert!(error.to_string().contains("take"), "{error}");
        // While the only home with the new value is unreachable, reads return the old value.
        assert_eq!(get(&ring, level, other).await, value("old"), "{level}");
        ring.heal(first);
        reads_never_go_back(&ring, level, "new").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_linearizable_delete_without_a_majority_changes_nothing() {
    let ring = Ring::new(3, 2, 2);
    ring.set(0, "old").await;
    settle().await;
    let first = ring.first_home();
    ring.isolate(first);
    let outcome = ring
        .run_at(Level::Linearizable, first, Action::Delete)
        .await;
    let Outcome::Failed(error @ RequestError::Update(UpdateError::NotApplied(_))) = outcome else {
        panic!("{outcome:?}")
    };
    assert!(error.to_string().contains("nothing was changed"), "{error}");
    ring.heal(first);
    for node in 0..3 {
        assert_eq!(get(&ring, Level::Linearizable, node).await, value("old"));
    }
}

/// `new` was acknowledged by nodes 0 and 1. Then node 1 restarted with the old value.
async fn restored_with_old_data(level: Level) -> Ring {
    let mut ring = Ring::new(3, 2, 2);
    assert_eq!(ring.run_at(level, 0, set("old")).await, Outcome::Written);
    settle().await;
    let old = ring.held(1);
    ring.isolate(2);
    assert_eq!(ring.run_at(level, 0, set("new")).await, Outcome::Written);
    settle().await;
    ring.heal(2);
    ring.restart(1, old.as_ref());
    ring
}

#[tokio::test(start_paused = true)]
async fn a_node_restored_with_old_data_does_not_bring_it_back() {
    for level in LEVELS {
        let ring = restored_with_old_data(level).await;
        for node in [1, 2, 0] {
            assert_eq!(
                get(&ring, level, node).await,
                value("new"),
                "{level} {node}"
            );
        }
    }
}

#[tokio::test(start_paused = true)]
async fn without_the_newest_copy_quorum_returns_the_old_value_and_linearizable_fails() {
    for level in LEVELS {
        let ring = restored_with_old_data(level).await;
        ring.isolate(0);
        let outcome = ring.run_at(level, 2, Action::Get).await;
        match level {
            Level::Linearizable => {
                let Outcome::Failed(RequestError::Read(quorum)) = outcome else {
                    panic!("{outcome:?}")
                };
                assert_eq!((quorum.got, quorum.need), (1, 2));
            }
            _ => assert_eq!(outcome, Outcome::Value(value("old"))),
        }
    }
}

#[tokio::test(start_paused = true)]
async fn of_concurrent_writes_all_nodes_agree_on_one() {
    for level in LEVELS {
        for _ in 0..20 {
            let ring = Ring::new(3, 2, 2);
            let (one, other, third) = tokio::join!(
                ring.run_at(level, 0, set("one")),
                ring.run_at(level, 1, set("other")),
                ring.run_at(level, 2, set("third")),
            );
            assert_eq!([one, other, third], [const { Outcome::Written }; 3]);
            let last = get(&ring, level, 0).await;
            for node in [1, 2, 0] {
                assert_eq!(get(&ring, level, node).await, last, "{level}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_clock_an_hour_wrong_stops_its_own_node_at_most() {
    for level in LEVELS {
        for hours in [1, -1] {
            let ring = Ring::new(3, 2, 2);
            assert_eq!(ring.run_at(level, 0, set("old")).await, Outcome::Written);
            settle().await;
            let offset = &ring.nodes[1].clock.offset_ms;
            offset.store(hours * 3_600_000, Ordering::Relaxed);
            match ring.run_at(level, 1, set("wrong")).await {
                Outcome::Failed(error) => {
                    assert!(error.to_string().contains("clock"), "{level}: {error}");
                }
                // A clock that is set back does not stop the node: its hybrid clock never goes back.
                outcome => assert_eq!((hours, outcome), (-1, Outcome::Written)),
            }
            assert_eq!(ring.run_at(level, 0, set("new")).await, Outcome::Written);
            for node in [0, 2] {
                assert_eq!(get(&ring, level, node).await, value("new"), "{level}");
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn level_one_needs_one_replica_and_all_needs_every_replica() {
    let ring = Ring::new(3, 2, 2);
    assert_eq!(
        ring.run_at(Level::All, 0, set("old")).await,
        Outcome::Written
    );
    ring.isolate(2);
    let outcome = ring.run_at(Level::All, 0, Action::Get).await;
    std::assert_matches!(outcome, Outcome::Failed(RequestError::Read(_)));
    assert_eq!(
        ring.run_at(Level::One, 0, set("new")).await,
        Outcome::Written
    );
    // Cut off from the others, it still returns what it holds.
    assert_eq!(get(&ring, Level::One, 2).await, value("old"));
    assert_eq!(
        ring.run_at(Level::One, 2, set("own")).await,
        Outcome::Written
    );
}

#[tokio::test(start_paused = true)]
async fn reads_through_any_node_repair_a_node_that_lost_its_data() {
    for level in LEVELS {
        for reader in 0..3 {
            let mut ring = Ring::new(3, 2, 2);
            assert_eq!(ring.run_at(level, 0, set("value")).await, Outcome::Written);
            settle().await;
            // Syncing is disabled in this test, so only read repair can restore the record.
            ring.restart(1, None);
            assert_eq!(get(&ring, level, reader).await, value("value"));
            settle().await;
            assert_eq!(ring.held(1), ring.held(0), "{level}, read through {reader}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_local_quorum_needs_its_own_zone_only() {
    let quorum = Quorum::majority(5).unwrap();
    let ring = Ring::in_zones(&["a", "a", "a", "b", "b"], quorum, Duration::from_millis(1));
    let local = Level::LocalQuorum;
    assert_eq!(ring.run_at(local, 0, set("old")).await, Outcome::Written);
    settle().await;
    assert_eq!(
        ring.held(4),
        ring.held(0),
        "other zones receive the write too"
    );
    // Without the other zone and one node of the local zone, two of the three local nodes are left.
    [2, 3, 4].into_iter().for_each(|node| ring.isolate(node));
    assert_eq!(ring.run_at(local, 0, set("new")).await, Outcome::Written);
    assert_eq!(get(&ring, local, 1).await, value("new"));
    let outcome = ring.run_at(Level::Quorum, 0, Action::Get).await;
    std::assert_matches!(outcome, Outcome::Failed(RequestError::Read(_)));
    ring.isolate(1);
    let outcome = ring.run_at(local, 0, Action::Get).await;
    std::assert_matches!(outcome, Outcome::Failed(RequestError::Read(quorum)) if quorum.need == 2);
}
