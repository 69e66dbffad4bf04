//! Requests in unusual situations: no connections yet, a refused clock, many deleted keys, a ring that changes.

#![expect(
    clippy::disallowed_methods,
    reason = "clients of the test end with the runtime of the test"
)]

use std::time::Duration;

use bytes::Bytes;
use quorate::command::{Change, Reply};
use quorate::model::{Body, HlcTime, Millis, NodeTag, Version};

use super::*;
use quorate::node::ring_wide::Keyspace;

#[tokio::test(start_paused = true)]
async fn a_request_without_connections_waits_for_them_until_its_deadline() {
    for is_update in [false, true] {
        let ring = Ring::new(3, 2, 2);
        ring.network.set_connected(ring.nodes[0].tag, false);
        let (network, tag) = (ring.network.clone(), ring.nodes[0].tag);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(300)).await;
            network.set_connected(tag, true);
        });
        let level = if is_update {
            Level::Linearizable
        } else {
            Level::Quorum
        };
        let action = Action::set(Bytes::from_static(b"v"), None);
        assert_eq!(ring.run_at(level, 0, action).await, Outcome::Written);
        // The same for a read, and for a delete, which returns whether the key existed.
        ring.network.set_connected(tag_of(&ring), false);
        let (network, tag) = (ring.network.clone(), ring.nodes[0].tag);
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(300)).await;
            network.set_connected(tag, true);
        });
        assert_eq!(ring.get(0).await, value("v"));
        assert_eq!(ring.run(0, Action::Delete).await, Outcome::Deleted(true));
    }
}

fn tag_of(ring: &Ring) -> NodeTag {
    ring.nodes[0].tag
}

#[tokio::test(start_paused = true)]
async fn a_request_fails_at_once_after_seconds_without_connections() {
    let ring = Ring::new(3, 2, 2);
    ring.network.set_connected(ring.nodes[0].tag, false);
    for _ in 0..8 {
        std::assert_matches!(ring.set(0, "v").await, Outcome::Failed(_));
    }
    let begun = SystemClock.monotonic();
    std::assert_matches!(ring.set(0, "v").await, Outcome::Failed(_));
    assert!(begun.elapsed() < Duration::from_millis(100));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow without optimisation"]
async fn a_page_of_keys_is_limited_by_the_keys_scanned_not_by_the_keys_found() {
    let ring = Ring::new(3, 2, 2);
    let key = |i: usize| Bytes::from(format!("{i}:{}", "k".repeat(30_000)));
    for i in 0..400 {
        let request = |action| Request {
            key: key(i),
            action,
            level: Level::Quorum,
            is_sloppy: false,
        };
        let set = request(Action::set(Bytes::from_static(b"v"), None));
        let mut requests = vec![set];
        if i != 234 {
            requests.push(request(Action::Delete));
        }
        for request in requests {
            ring.nodes[0].coordinator.run(vec![request]).await;
        }
    }
    let (mut cursor, mut pages, mut found) = (0, 0, Vec::new());
    loop {
        let page = Keyspace::of(&ring.nodes[1].coordinator)
            .keys(cursor, 1_000)
            .await
            .unwrap();
        pages += 1;
        found.extend(page.keys.into_iter().map(|found| found.key));
        cursor = page.next;
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(found, [key(234)]);
    // 12 MB of keys, returned by at least two homes; slightly more than 4 MB per page at most.
    assert!(pages >= 4, "{pages} pages");
}

#[tokio::test(start_paused = true)]
async fn a_node_whose_clock_is_refused_does_not_coordinate_and_returns_an_error() {
    let ring = Ring::new(3, 2, 2);
    let replica = &ring.nodes[0].replica;
    assert!(replica.clock.set_refused(Some(60_000)));
    let Outcome::Failed(error) = ring.set(0, "v").await else {
        panic!("it must not be written");
    };
    assert!(
        error.to_string().contains("clock is 60000 ms ahead"),
        "{error}"
    );
    assert!(replica.clock.set_refused(None));
    assert_eq!(ring.set(0, "v").await, Outcome::Written);
}

#[tokio::test(start_paused = true)]
async fn dropping_a_wrong_clock_removes_the_versions_that_it_created() {
    let ring = Ring::new(3, 2, 2);
    assert_eq!(ring.set(1, "right").await, Outcome::Written);
    settle().await;
    let node = &ring.nodes[0];
    let hour = 3_600_000_u64;
    let future = Version {
        hlc: HlcTime::from_millis(Millis(node.clock.wall().0 + hour)),
        node: NodeTag(1),
    };
    let record = Record::value(future, None, Bytes::from_static(b"wrong"));
    node.store.apply(ring.key(), (&record).into(), Millis(0));
    // Its clock is an hour ahead for a moment, and then correct again.
    let ahead = i64::try_from(hour).unwrap();
    node.clock.offset_ms.store(ahead, Ordering::Relaxed);
    let before = node.replica.clock.writer(NodeTag(7));
    std::assert_matches!(ring.set(0, "wrong").await, Outcome::Failed(_));
    node.clock.offset_ms.store(0, Ordering::Relaxed);
    assert!(node.replica.clock.ahead(node.clock.wall()).is_some());
    std::assert_matches!(ring.set(0, "refused").await, Outcome::Failed(_));
    assert!(node.replica.drop_clock(node.clock.wall()));
    assert!(node.replica.clock.ahead(node.clock.wall()).is_none());
    assert_ne!(
        node.replica.clock.writer(NodeTag(7)),
        before,
        "no version is used twice"
    );
    assert_eq!(ring.held(0), None);
    assert_eq!(ring.get(0).await, value("right"));
    assert_eq!(ring.set(0, "again").await, Outcome::Written);
    assert_eq!(ring.get(2).await, value("again"));
}

/// Regression test: when the new home had already copied the partition from another home, it missed writes that
/// still went to the old homes.
#[tokio::test(start_paused = true)]
async fn a_write_to_the_old_homes_is_repeated_at_the_new_homes_after_a_join() {
    let quorum = Quorum::new(3, 2, 2).unwrap();
    let ring = Ring::in_zones(&[""; 4], quorum, Duration::from_millis(1));
    let homes = ring.view.homes(ring.key().partition);
    let number = |tag| ring.nodes.iter().position(|node| node.tag == tag).unwrap();
    let joining = number(homes[0]);
    let former = (0..4)
        .find(|&node| !homes.contains(&ring.nodes[node].tag))
        .unwrap();
    let mut members = ring.view.members().to_vec();
    members.retain(|member| member.tag != homes[0]);
    let before = Arc::new(View::new(ring.view.params().clone(), members));
    let after = Arc::new(before.update(ring.view.members().to_vec()));
    for node in &ring.nodes {
        node.view.send_replace(Arc::clone(&after));
    }
    // The node that is no longer a home does not know that yet.
    ring.nodes[former].view.send_replace(Arc::clone(&before));
    let Outcome::Failed(error) = ring.set(former, "v").await else {
        panic!("the old homes must not acknowledge it");
    };
    assert!(error.to_string().contains("another ring"), "{error}");
    let (view, news) = (ring.nodes[former].view.clone(), Arc::clone(&after));
    tokio::spawn(async move {
        tokio::time::sleep(Duration::from_millis(300)).await;
        view.send_replace(news);
    });
    assert_eq!(ring.set(former, "w").await, Outcome::Written);
    settle().await;
    let held = ring.held(joining).expect("the new home has it");
    assert_eq!(held.body, Body::Value(Bytes::from_static(b"w")));
    // A node that has not seen the join yet accepts writes from nodes that have.
    ring.nodes[joining].view.send_replace(before);
    assert_eq!(ring.set(former, "x").await, Outcome::Written);
}

/// The old homes have not seen the writes that the new homes acknowledged. Regression test: for a node that has
/// not seen the join yet, two old homes formed a quorum.
#[tokio::test(start_paused = true)]
async fn the_old_homes_are_not_counted_for_a_read_after_a_join() {
    let quorum = Quorum::new(3, 2, 2).unwrap();
    for joined in [2, 3] {
        let ring = Ring::in_zones(&vec![""; 3 + joined], quorum, Duration::from_millis(1));
        let homes = ring.view.homes(ring.key().partition).to_vec();
        let number = |tag| ring.nodes.iter().position(|node| node.tag == tag).unwrap();
        let mut members = ring.view.members().to_vec();
        members.retain(|member| !homes[..joined].contains(&member.tag));
        let before = Arc::new(View::new(ring.view.params().clone(), members));
        let after = Arc::new(before.update(ring.view.members().to_vec()));
        let see = |view: &Arc<View>| {
            for node in &ring.nodes {
                node.view.send_replace(Arc::clone(view));
            }
        };
        see(&before);
        let late = number(homes[0]);
        assert_eq!(ring.set(late, "old").await, Outcome::Written);
        settle().await;
        see(&after);
        assert_eq!(ring.set(late, "new").await, Outcome::Written);
        settle().await;
        // It has not seen the join yet, although it is one of the joining nodes.
        ring.nodes[late].view.send_replace(Arc::clone(&before));
        let read = ring.run(late, Action::Get).await;
        std::assert_matches!(read, Outcome::Failed(_));
        let view = ring.nodes[late].view.clone();
        tokio::spawn(async move {
            tokio::time::sleep(Duration::from_millis(300)).await;
            view.send_replace(after);
        });
        assert_eq!(ring.get(late).await, value("new"));
    }
}

/// Regression test: if one home refused the result of an update because the ring had changed, the node waited a third of
/// the timeout for the vote of its own copy.
#[tokio::test(start_paused = true)]
async fn an_update_goes_on_at_once_when_the_ring_changes_meanwhile() {
    let ring = Ring::with_delay(3, 2, 2, Duration::from_millis(10));
    let mut members = ring.view.members().to_vec();
    members[0].zone = "elsewhere".to_owned();
    let later = Arc::new(ring.view.update(members));
    let begun = SystemClock.monotonic();
    let change = async {
        // The promises arrive after 20 ms, and the other homes receive the result after 30.
        for (node, ms) in [(0, 15), (1, 15), (2, 32)] {
            tokio::time::sleep_until(begun + Duration::from_millis(ms)).await;
            ring.nodes[node].view.send_replace(Arc::clone(&later));
        }
    };
    let update = ring.run(0, Action::Update(Change::of("INCR key")));
    let (outcome, ()) = tokio::join!(update, change);
    assert_eq!(outcome, Outcome::Updated(Reply::Integer(1)));
    assert!(begun.elapsed() < Duration::from_millis(200));
}

/// Regression test: if the coordinator had the record itself, it waited 200 ms for a home that had just died, however
/// fast that had been. Only then was the answer of a home that is still copying its data enough.
#[tokio::test(start_paused = true)]
async fn a_read_waits_for_a_dead_home_only_as_long_as_its_latency_requires() {
    let mut ring = Ring::new(3, 2, 2);
    assert_eq!(ring.set(0, "v").await, Outcome::Written);
    for _ in 0..30 {
        assert_eq!(ring.get(0).await, value("v"));
    }
    ring.restart(1, None);
    ring.network.cut(ring.nodes[0].tag, ring.nodes[2].tag);
    let begun = SystemClock.monotonic();
    assert_eq!(ring.get(0).await, value("v"));
    let took = begun.elapsed();
    assert!(took < Duration::from_millis(100), "{took:?}");
}
