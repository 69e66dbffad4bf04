//! Updates of large values over links with the minimum supported bandwidth.

use quorate::command::{Change, Reply};

use super::*;

async fn update(ring: &Ring, node: usize, words: &[&str]) -> Outcome {
    let change = Change::of_words(words).unwrap();
    ring.run(node, Action::Update(change)).await
}

/// Five nodes, so that two of them are not homes of the key.
fn slow_ring() -> Ring {
    let quorum = Quorum::new(3, 2, 2).unwrap();
    let ring = Ring::in_zones(&[""; 5], quorum, Duration::from_millis(1));
    // The bandwidth that the time budget assumes, and a little more.
    ring.network.set_rate(5 * 1024 * 1024);
    ring
}

/// Regression test: the time budget of an update did not depend on the size of the value.
#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn an_update_of_a_large_value_has_enough_time_through_any_node() {
    const LONG: usize = 12 << 20;
    let ring = slow_ring();
    let value = Bytes::from(vec![b'v'; LONG]);
    let action = Action::set(value, None);
    assert_eq!(ring.run(0, action).await, Outcome::Written);
    let mut long = i64::try_from(LONG).unwrap();
    for node in 0..5 {
        long += 1;
        let outcome = update(&ring, node, &["APPEND", "key", "x"]).await;
        assert_eq!(
            outcome,
            Outcome::Updated(Reply::Integer(long)),
            "node {node}"
        );
        let outcome = update(&ring, node, &["SETRANGE", "key", "9", "x"]).await;
        assert_eq!(
            outcome,
            Outcome::Updated(Reply::Integer(long)),
            "node {node}"
        );
    }
    settle().await;
    let Outcome::Updated(Reply::Bulk(value)) = update(&ring, 4, &["GETDEL", "key"]).await else {
        panic!("GETDEL returns the value");
    };
    assert_eq!(i64::try_from(value.len()).unwrap(), long);
}

/// The home that missed the value must be repaired first. That read was repeated as one of the value itself.
#[tokio::test(start_paused = true)]
async fn the_length_of_a_large_value_is_read_although_a_home_missed_it() {
    let ring = slow_ring();
    let missed = ring.first_home();
    ring.isolate(missed);
    let set = Action::set(Bytes::from(vec![b'v'; 4 << 20]), None);
    let node = (0..5).find(|&node| node != missed).unwrap();
    assert_eq!(ring.run(node, set).await, Outcome::Written);
    settle().await;
    ring.heal(missed);
    let Outcome::Summary(Some(read)) = ring.run(missed, Action::Summary).await else {
        panic!("the key exists");
    };
    assert_eq!(read.value_bytes, Some(4 << 20));
}

/// The value is fetched from a home that has it.
#[tokio::test(start_paused = true)]
async fn a_home_that_missed_a_large_value_can_update_it() {
    let ring = slow_ring();
    let missed = ring.first_home();
    ring.isolate(missed);
    let value = Bytes::from(vec![b'v'; 4 << 20]);
    let action = Action::set(value, None);
    let node = (0..5).find(|&node| node != missed).unwrap();
    assert_eq!(ring.run(node, action).await, Outcome::Written);
    settle().await;
    ring.heal(missed);
    assert_eq!(ring.held(missed), None);
    let outcome = update(&ring, missed, &["APPEND", "key", "x"]).await;
    let long = i64::from((4 << 20) + 1);
    assert_eq!(outcome, Outcome::Updated(Reply::Integer(long)));
}
